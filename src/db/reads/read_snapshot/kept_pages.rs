//! Stores the old content of pages for read snapshots.
//!
//! All snapshots of a database share one [`KeptPages`], so that many long reads need no more space than one, and only
//! one file. It is an array of *slots*, each with the size of a page. The first slots are in memory, which is enough
//! for the short reads that happen to be running during a checkpoint. The other slots are in a temporary file. A slot
//! is reused once the last snapshot that refers to it has ended.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::files::temporary::{COPY_FREE_MIN, TemporaryFile};
use rqlite_base::world::{Disk, File, Open};

/// Bytes of the slots that are in memory.
const MEMORY_BYTES: usize = 4 << 20;

/// The free space of the disk is checked each time that the file has grown by this many slots.
const SPACE_CHECK_SLOTS: usize = 64;

/// Approximate bytes of memory for one entry in a snapshot's map from pages to slots.
const REFERENCE_BYTES: u64 = 24;

/// How much all snapshots together may keep.
#[derive(Clone, Copy, Debug)]
pub struct KeptLimits {
    /// Limit in bytes on the temporary file.
    pub disk: u64,
    /// Limit in bytes on the snapshots' maps from pages to slots.
    pub memory: u64,
}

impl Default for KeptLimits {
    fn default() -> Self {
        Self { disk: u64::MAX, memory: u64::MAX }
    }
}

/// The slots with the kept pages of one database file.
pub(super) struct KeptPages {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    page_size: usize,
    limits: KeptLimits,
    slots: Mutex<Slots>,
}

#[derive(Default)]
struct Slots {
    /// For each slot, the number of snapshots that refer to it.
    references: Vec<u32>,
    total_references: u64,
    /// The slots without a reference.
    free: BTreeSet<u32>,
    in_memory: Vec<Box<[u8]>>,
    file: Option<(Box<dyn File>, TemporaryFile)>,
}

/// The kept pages of one snapshot. Dropping this value releases their slots.
#[derive(Default)]
pub(super) struct OldPages {
    store: Option<Arc<KeptPages>>,
    slot_by_page: BTreeMap<u32, u32>,
}

impl KeptPages {
    /// Starts without any slots. The file at `path` is created when it is first needed.
    pub(super) fn new(disk: Arc<dyn Disk>, path: PathBuf, page_size: usize, limits: KeptLimits) -> Self {
        Self { disk, path, page_size, limits, slots: Mutex::default() }
    }

    /// Releases the space of the free slots at the end. This is needed because overlapping reads may keep this value
    /// alive for ever.
    pub(super) fn shrink(&self) {
        let slots = &mut *self.slots.lock();
        let used = slots.references.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1);
        if used == slots.references.len() {
            return;
        }
        slots.references.truncate(used);
        slots.free.split_off(&(used as u32));
        slots.in_memory.truncate(used);
        if let Some((file, _)) = &slots.file {
            // An error is ignored, because a file that is too long only wastes space.
            let _ = file.set_len(self.offset(used).unwrap_or(0));
        }
    }

    /// Returns where a slot is in the file. `None`: it is in memory.
    fn offset(&self, slot: usize) -> Option<u64> {
        (slot as u64 * self.page_size as u64).checked_sub(MEMORY_BYTES as u64)
    }

    /// Writes `page` to the first free slot, and returns the slot's number. The slot still counts as free until a
    /// snapshot refers to it.
    fn write(&self, slots: &mut Slots, page: Box<[u8]>) -> io::Result<u32> {
        let slot = slots.free.first().map_or(slots.references.len(), |free| *free as usize);
        let is_new = slot == slots.references.len();
        match self.offset(slot) {
            None if is_new => slots.in_memory.push(page),
            None => slots.in_memory[slot] = page,
            Some(offset) => {
                if is_new {
                    self.check_space(slot, offset)?;
                }
                if slots.file.is_none() {
                    let temporary = TemporaryFile::new(self.disk.clone(), self.path.clone());
                    slots.file = Some((self.disk.open(&self.path, Open::Create)?, temporary));
                }
                slots.file.as_ref().expect("it was just opened").0.write_at(&page, offset)?;
            }
        }
        if is_new {
            slots.references.push(0);
            slots.free.insert(slot as u32);
        }
        Ok(slot as u32)
    }

    fn check_space(&self, slot: usize, offset: u64) -> io::Result<()> {
        if offset >= self.limits.disk {
            let limit = self.limits.disk >> 20;
            return Err(io::Error::other(format!("more than {limit} MiB have changed under the reads that still run")));
        }
        // The read fails early, so that the remaining space is left for writes.
        let directory = self.path.parent().expect("the file is in a directory");
        if slot.is_multiple_of(SPACE_CHECK_SLOTS) && self.disk.free_space(directory)? < COPY_FREE_MIN {
            return Err(io::Error::other("the disk is nearly full"));
        }
        Ok(())
    }

    fn refer(&self, slots: &mut Slots, slot: u32) -> io::Result<()> {
        if slots.total_references * REFERENCE_BYTES >= self.limits.memory {
            return Err(io::Error::other("too many pages have changed under the reads that still run"));
        }
        slots.total_references += 1;
        slots.references[slot as usize] += 1;
        slots.free.remove(&slot);
        Ok(())
    }
}

impl OldPages {
    pub(super) fn len(&self) -> usize {
        self.slot_by_page.len()
    }

    pub(super) fn contains(&self, page: u32) -> bool {
        self.slot_by_page.contains_key(&page)
    }

    /// Adds `page`, with the content that `read` provides. Returns its slot.
    pub(super) fn add(
        &mut self,
        store: &Arc<KeptPages>,
        page: u32,
        read: impl FnOnce(&mut [u8]) -> io::Result<()>,
    ) -> io::Result<u32> {
        let mut content = vec![0; store.page_size].into_boxed_slice();
        read(&mut content)?;
        let slots = &mut *store.slots.lock();
        let slot = store.write(slots, content)?;
        store.refer(slots, slot)?;
        self.note(store, page, slot);
        Ok(slot)
    }

    /// Adds `page`, with the content that another snapshot has in `slot`.
    pub(super) fn share(&mut self, store: &Arc<KeptPages>, page: u32, slot: u32) -> io::Result<()> {
        store.refer(&mut store.slots.lock(), slot)?;
        self.note(store, page, slot);
        Ok(())
    }

    fn note(&mut self, store: &Arc<KeptPages>, page: u32, slot: u32) {
        let own = self.store.get_or_insert_with(|| store.clone());
        assert!(Arc::ptr_eq(own, store), "a snapshot has pages in two stores");
        self.slot_by_page.insert(page, slot);
    }

    /// Copies `page` to `out`. Returns false if the page isn't kept.
    pub(super) fn read(&self, page: u32, out: &mut [u8]) -> io::Result<bool> {
        let (Some(store), Some(slot)) = (&self.store, self.slot_by_page.get(&page)) else { return Ok(false) };
        let slots = store.slots.lock();
        match store.offset(*slot as usize) {
            None => out.copy_from_slice(&slots.in_memory[*slot as usize]),
            Some(offset) => {
                let (file, _) = slots.file.as_ref().expect("the slot was written");
                if file.read_at(out, offset)? < out.len() {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
        }
        Ok(true)
    }
}

impl Drop for OldPages {
    fn drop(&mut self) {
        let Some(store) = &self.store else { return };
        let slots = &mut *store.slots.lock();
        slots.total_references -= self.slot_by_page.len() as u64;
        for slot in self.slot_by_page.values() {
            let count = &mut slots.references[*slot as usize];
            *count -= 1;
            if *count == 0 {
                slots.free.insert(*slot);
            }
        }
    }
}
