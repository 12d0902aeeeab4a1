//! The content of a simulated file: the bytes that a read sees now, the durable bytes, and the unsynced changes between
//! the two versions.
//!
//! Both versions consist of shared 4 KiB pages, so a sync copies references and no bytes. A page that was never written
//! is missing (a hole). A page that was only allocated refers to one shared page of zeros, and counts as used space.

use std::sync::{Arc, LazyLock};

use crate::random::Random;

const PAGE: usize = 4096;
/// A disk writes a sector completely or not at all. A longer write can be torn between two sectors.
const SECTOR: usize = 512;
/// When a file has more unsynced bytes than this, the older half of its changes is written back, as a kernel does.
const UNSYNCED_MAX: usize = 16 << 20;

type Page = Arc<[u8; PAGE]>;

static ZEROS: LazyLock<Page> = LazyLock::new(|| Arc::new([0; PAGE]));

/// The bytes of a file, in pages.
#[derive(Clone, Default)]
pub struct Pages {
    pages: Vec<Option<Page>>,
    length: u64,
    present: u64,
}

impl Pages {
    pub fn len(&self) -> u64 {
        self.length
    }

    /// Space taken, in bytes: whole pages, without the holes.
    pub fn used(&self) -> u64 {
        self.present * PAGE as u64
    }

    pub fn read(&self, buffer: &mut [u8], offset: u64) -> usize {
        let start = offset.min(self.length) as usize;
        let count = buffer.len().min(self.length as usize - start);
        let mut done = 0;
        while done < count {
            let at = start + done;
            let page = at / PAGE;
            let within = at % PAGE;
            let part = (PAGE - within).min(count - done);
            match &self.pages[page] {
                Some(bytes) => buffer[done..done + part].copy_from_slice(&bytes[within..within + part]),
                None => buffer[done..done + part].fill(0),
            }
            done += part;
        }
        count
    }

    pub fn write(&mut self, bytes: &[u8], offset: u64) {
        self.extend(offset + bytes.len() as u64);
        let mut done = 0;
        while done < bytes.len() {
            let at = offset as usize + done;
            let page = at / PAGE;
            let within = at % PAGE;
            let part = (PAGE - within).min(bytes.len() - done);
            let slot = &mut self.pages[page];
            if slot.is_none() {
                self.present += 1;
            }
            let page = Arc::make_mut(slot.get_or_insert_with(|| ZEROS.clone()));
            page[within..within + part].copy_from_slice(&bytes[done..done + part]);
            done += part;
        }
    }

    pub fn set_len(&mut self, length: u64) {
        if length >= self.length {
            return self.extend(length);
        }
        let count = (length as usize).div_ceil(PAGE);
        self.present -= self.pages[count..].iter().flatten().count() as u64;
        self.pages.truncate(count);
        // Zero the rest of the last page. If the file grows again, reads must return zeros there, and not the old
        // bytes.
        if let Some(Some(last)) = self.pages.last_mut()
            && !(length as usize).is_multiple_of(PAGE)
        {
            Arc::make_mut(last)[length as usize % PAGE..].fill(0);
        }
        self.length = length;
    }

    /// Fills the holes below `length`.
    pub fn allocate(&mut self, length: u64) {
        self.extend(length);
        for slot in &mut self.pages[..(length as usize).div_ceil(PAGE)] {
            if slot.is_none() {
                *slot = Some(ZEROS.clone());
                self.present += 1;
            }
        }
    }

    fn extend(&mut self, length: u64) {
        if length > self.length {
            self.pages.resize((length as usize).div_ceil(PAGE), None);
            self.length = length;
        }
    }

    /// Replaces the pages that hold the `length` bytes at `offset` with the same pages of `newer`.
    fn take(&mut self, newer: &Pages, offset: u64, length: usize) {
        let end = (offset as usize + length).div_ceil(PAGE).min(newer.pages.len());
        for page in offset as usize / PAGE..end {
            self.present -= u64::from(self.pages[page].is_some());
            self.pages[page].clone_from(&newer.pages[page]);
            self.present += u64::from(self.pages[page].is_some());
        }
    }
}

/// A change that no sync has covered yet.
#[derive(Clone)]
enum Change {
    Write { offset: u64, bytes: Box<[u8]> },
    Length(u64),
    Allocate(u64),
}

/// A file's present bytes, and those that are sure to survive a power failure.
#[derive(Clone, Default)]
pub struct Content {
    pub now: Pages,
    durable: Pages,
    unsynced: Vec<Change>,
    unsynced_bytes: usize,
}

/// The part of a file's unsynced changes that survives a power failure or a failed sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survivors {
    Nothing,
    /// The oldest changes. The last of them may be torn.
    Prefix,
    /// Each sector with a chance of one half, so that changes are reordered and torn.
    Half,
    /// All but a few sectors.
    Most,
    Everything,
}

impl Survivors {
    pub fn draw(random: &mut Random) -> Self {
        random.one_of([Self::Nothing, Self::Prefix, Self::Half, Self::Most, Self::Everything])
    }
}

impl Content {
    pub fn write(&mut self, bytes: &[u8], offset: u64) {
        self.now.write(bytes, offset);
        self.unsynced.push(Change::Write { offset, bytes: bytes.into() });
        self.unsynced_bytes += bytes.len();
        if self.unsynced_bytes > UNSYNCED_MAX {
            self.write_back();
        }
    }

    pub fn set_len(&mut self, length: u64) {
        self.now.set_len(length);
        self.unsynced.push(Change::Length(length));
    }

    pub fn allocate(&mut self, length: u64) {
        self.now.allocate(length);
        self.unsynced.push(Change::Allocate(length));
    }

    /// Makes every page durable that has changed since the last sync. Changes that an earlier, failed sync has marked
    /// clean are not written, unless their page has changed again. A kernel does the same.
    pub fn sync(&mut self) {
        for change in std::mem::take(&mut self.unsynced) {
            match change {
                Change::Write { offset, bytes } => {
                    self.durable.extend(offset + bytes.len() as u64);
                    self.durable.take(&self.now, offset, bytes.len());
                }
                Change::Length(length) => self.durable.set_len(length),
                Change::Allocate(length) => self.durable.allocate(length),
            }
        }
        self.unsynced_bytes = 0;
        self.durable.set_len(self.now.len());
    }

    /// Returns the offset of the first byte whose current value differs from its durable value.
    pub fn first_volatile(&self) -> Option<u64> {
        let in_page = |(number, page): (usize, &Option<Page>)| {
            let pages = [page.as_ref(), self.durable.pages.get(number).and_then(Option::as_ref)];
            let [now, durable] = pages.map(|page| page.unwrap_or(&ZEROS));
            let differs = || now.iter().zip(durable.iter()).position(|(now, durable)| now != durable);
            Some((number * PAGE + (!Arc::ptr_eq(now, durable)).then(differs)??) as u64)
        };
        self.now.pages.iter().enumerate().find_map(in_page).filter(|offset| *offset < self.now.len())
    }

    /// Applies a power failure: only the durable bytes, and `survivors` of the other changes, are left.
    pub fn power_fail(&mut self, survivors: Survivors, random: &mut Random) {
        self.fail_sync(survivors, random);
        self.now = self.durable.clone();
    }

    /// Flips one bit on the medium.
    pub fn flip(&mut self, bit: u64) {
        for pages in [&mut self.now, &mut self.durable] {
            let mut byte = [0];
            if pages.read(&mut byte, bit / 8) == 1 {
                pages.write(&[byte[0] ^ (1 << (bit % 8))], bit / 8);
            }
        }
    }

    /// Fails a sync: `survivors` of the unsynced changes become durable, the others are marked clean. These can still
    /// be read, but no later sync writes them.
    pub fn fail_sync(&mut self, survivors: Survivors, random: &mut Random) {
        let changes = std::mem::take(&mut self.unsynced);
        self.unsynced_bytes = 0;
        let cut = random.below(changes.len() as u64 + 1) as usize;
        for (number, change) in changes.iter().enumerate() {
            let mut survives = || match survivors {
                Survivors::Nothing => false,
                Survivors::Prefix => number < cut || (number == cut && random.chance(1, 2)),
                Survivors::Half => random.chance(1, 2),
                Survivors::Most => random.chance(15, 16),
                Survivors::Everything => true,
            };
            match change {
                Change::Write { offset, bytes } => {
                    for (at, sector) in sectors(*offset, bytes) {
                        if survives() {
                            self.durable.write(sector, at);
                        }
                    }
                }
                Change::Length(length) if survives() => self.durable.set_len(*length),
                Change::Allocate(length) if survives() => self.durable.allocate(*length),
                Change::Length(_) | Change::Allocate(_) => {}
            }
        }
    }

    fn write_back(&mut self) {
        let half = self.unsynced.len() / 2;
        for change in self.unsynced.drain(..half) {
            match change {
                Change::Write { offset, bytes } => {
                    self.durable.write(&bytes, offset);
                    self.unsynced_bytes -= bytes.len();
                }
                Change::Length(length) => self.durable.set_len(length),
                Change::Allocate(length) => self.durable.allocate(length),
            }
        }
    }
}

/// Splits a write at the borders of sectors.
pub fn sectors(offset: u64, bytes: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let mut done = 0;
    std::iter::from_fn(move || {
        if done == bytes.len() {
            return None;
        }
        let at = offset + done as u64;
        let part = (SECTOR - at as usize % SECTOR).min(bytes.len() - done);
        let sector = &bytes[done..done + part];
        done += part;
        Some((at, sector))
    })
}
