//! The file `db/N.sqlite-sums`. It has one little-endian checksum of four bytes for each page of the main file, and
//! nothing else. Checksums beyond its end count as 0.
//!
//! The file has a thousandth of the database's size, which can be too much for memory, so only a part of it is cached.

use std::io;

use parking_lot::Mutex;

use rqlite_base::world::File;

const CHECKSUM_BYTES: usize = size_of::<u32>();

/// Number of checksums that are read and written together.
const BLOCK_PAGES: u32 = 1024;

/// Number of blocks in the cache. They take 2 MiB, and cover a database of 2 GiB with the usual page size. The cache is
/// direct-mapped: a block can only be in the slot given by its number modulo this constant.
const CACHED_BLOCKS: u32 = 512;

pub(super) struct Table {
    file: Box<dyn File>,
    cache: Mutex<Cache>,
}

struct Cache {
    places: Vec<Option<Block>>,
    /// Whether the file was changed since its last sync.
    is_unsynced: bool,
}

struct Block {
    number: u32,
    checksums: Vec<u32>,
    /// Whether some of these checksums haven't been written to the file yet.
    is_dirty: bool,
}

impl Table {
    pub(super) fn new(file: Box<dyn File>) -> Self {
        let places = std::iter::repeat_with(|| None).take(CACHED_BLOCKS as usize).collect();
        Self { file, cache: Mutex::new(Cache { places, is_unsynced: false }) }
    }

    /// Returns the checksum of `page`. This never writes, not even to evict a dirty block, so that reads keep working
    /// when the disk is full.
    pub(super) fn get(&self, page: u32) -> io::Result<u32> {
        let (number, at) = locate(page);
        let mut cache = self.cache.lock();
        match cache.place(number) {
            Some(block) if block.number == number => Ok(block.checksums[at]),
            Some(Block { is_dirty: true, .. }) => Ok(read(&*self.file, page, 1)?[0]),
            place => Ok(place.insert(self.load(number)?).checksums[at]),
        }
    }

    pub(super) fn set(&self, page: u32, checksum: u32) -> io::Result<()> {
        let (number, at) = locate(page);
        let mut cache = self.cache.lock();
        cache.is_unsynced = true;
        let block = match cache.place(number) {
            Some(block) if block.number == number => block,
            place => {
                place.iter_mut().try_for_each(|other| self.store(other))?;
                place.insert(self.load(number)?)
            }
        };
        block.checksums[at] = checksum;
        // Mark the block dirty even if the value is unchanged. After a failed fsync, the operating system's cache may
        // have a value that isn't on the disk.
        block.is_dirty = true;
        Ok(())
    }

    /// Sets the checksums of all pages after the first `pages` to 0.
    pub(super) fn truncate(&self, pages: u32) -> io::Result<()> {
        let mut cache = self.cache.lock();
        for place in &mut cache.places {
            place.take_if(|block| block.number * BLOCK_PAGES >= pages);
            if let Some(block) = place {
                block.checksums.iter_mut().skip((pages - block.number * BLOCK_PAGES) as usize).for_each(|sum| *sum = 0);
            }
        }
        let length = u64::from(pages) * CHECKSUM_BYTES as u64;
        if self.file.len()? > length {
            cache.is_unsynced = true;
            self.file.set_len(length)?;
        }
        Ok(())
    }

    /// Makes all checksums durable. The lock is released before the fsync, so that reads don't have to wait for it.
    pub(super) fn sync(&self) -> io::Result<()> {
        let is_unsynced = {
            let mut cache = self.cache.lock();
            cache.places.iter_mut().flatten().try_for_each(|block| self.store(block))?;
            std::mem::take(&mut cache.is_unsynced)
        };
        if is_unsynced { self.file.sync() } else { Ok(()) }
    }

    fn load(&self, number: u32) -> io::Result<Block> {
        let checksums = read(&*self.file, number * BLOCK_PAGES + 1, BLOCK_PAGES as usize)?;
        Ok(Block { number, checksums, is_dirty: false })
    }

    fn store(&self, block: &mut Block) -> io::Result<()> {
        if block.is_dirty {
            let bytes: Vec<u8> = block.checksums.iter().flat_map(|checksum| checksum.to_le_bytes()).collect();
            self.file.write_at(&bytes, u64::from(block.number) * bytes.len() as u64)?;
            block.is_dirty = false;
        }
        Ok(())
    }
}

impl Cache {
    fn place(&mut self, block: u32) -> &mut Option<Block> {
        &mut self.places[(block % CACHED_BLOCKS) as usize]
    }
}

/// Returns the number of the block that has the checksum of `page`, and its position there.
fn locate(page: u32) -> (u32, usize) {
    ((page - 1) / BLOCK_PAGES, ((page - 1) % BLOCK_PAGES) as usize)
}

/// Reads `count` checksums, beginning with that of the page `first`.
pub(super) fn read(file: &dyn File, first: u32, count: usize) -> io::Result<Vec<u32>> {
    let mut bytes = vec![0; count * CHECKSUM_BYTES];
    file.read_at(&mut bytes, u64::from(first - 1) * CHECKSUM_BYTES as u64)?;
    Ok(bytes.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use rqlite_base::world::Open;

    use super::*;

    /// Pages at the boundaries of blocks. Some of these blocks share a slot in the cache.
    fn page() -> impl Strategy<Value = u32> {
        (0..3_u32, 0..2_u32, prop::sample::select(vec![1, 2, BLOCK_PAGES]))
            .prop_map(|(round, block, page)| (round * CACHED_BLOCKS + block) * BLOCK_PAGES + page)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn it_is_a_map_that_survives_a_sync(steps in prop::collection::vec((0..8, page(), any::<u32>(), page()), 1..40)) {
            let directory = tempfile::tempdir().unwrap();
            let open = || Table::new(rqlite_os::world().disk.open(&directory.path().join("sums"), Open::Create).unwrap());
            let mut table = open();
            let mut model = BTreeMap::new();
            for (step, page, checksum, asked) in steps {
                match step {
                    0 => {
                        table.truncate(page).unwrap();
                        model.retain(|other, _| *other <= page);
                    }
                    1 => {
                        table.sync().unwrap();
                        table = open();
                    }
                    _ => {
                        table.set(page, checksum).unwrap();
                        model.insert(page, checksum);
                    }
                }
                prop_assert_eq!(table.get(asked).unwrap(), model.get(&asked).copied().unwrap_or(0));
            }
        }
    }
}
