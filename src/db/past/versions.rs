//! Many states of one database, each stored as the pages in which it differs from the state before it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::file::DatabaseFile;
use crate::files::image::Image;
use crate::files::page_set::PageSet;
use rqlite_base::world::disk::FREE_MIN;
use rqlite_base::world::{Disk, File, Open};

/// Maximum number of pages of all versions together. Their index then takes about 20 MB.
const PAGES_MAX: usize = 1 << 19;

/// The versions are numbered from 0, which is the file that they begin with.
pub struct Versions {
    disk: Arc<dyn Disk>,
    first: OpenFile,
    page_size: usize,
    /// The file with the pages of all later versions.
    path: PathBuf,
    pages: Box<dyn File>,
    index: Mutex<Index>,
}

struct Index {
    /// For a page and a version that has changed it: its position in the file of pages.
    positions: BTreeMap<(u32, u32), u32>,
    /// For each version: its number of pages, and those that it has changed.
    versions: Vec<(u32, Vec<u32>)>,
}

/// A database that is read without SQLite.
struct OpenFile(DatabaseFile, Box<dyn File>);

impl OpenFile {
    fn page_size(&self) -> io::Result<usize> {
        let mut page = vec![0; self.0.layer.as_ref().map_or(512, |layer| layer.image.page_size())];
        self.read(1, &mut page)?;
        // The header has 1 for 65,536.
        Ok(usize::from(page[16]) << 8 | usize::from(page[17]) << 16)
    }

    fn read(&self, number: u32, page: &mut [u8]) -> io::Result<()> {
        let offset = u64::from(number - 1) * page.len() as u64;
        match &self.0.layer {
            Some(layer) if !layer.extent(offset, page.len()).0 => layer.image.read(number, page),
            _ => self.1.read_at(page, offset).map(|length| page[length..].fill(0)),
        }
    }
}

impl Index {
    /// Returns the pages that the versions after `earlier` have changed, up to the version `later`.
    fn changed(&self, earlier: usize, later: usize) -> PageSet {
        self.versions[earlier + 1..=later].iter().flat_map(|(_, pages)| pages).copied().collect()
    }
}

impl Versions {
    /// Begins with the database `first`, which nobody else may use. Works in `directory`.
    pub fn new(disk: Arc<dyn Disk>, first: DatabaseFile, directory: &Path) -> io::Result<Arc<Self>> {
        let file = disk.open(&first.path, Open::Write)?;
        let first = OpenFile(first, file);
        let page_size = first.page_size()?;
        let page_count = first.1.len()?.checked_div(page_size as u64).ok_or(io::ErrorKind::InvalidData)?;
        let index = Mutex::new(Index { positions: BTreeMap::new(), versions: vec![(page_count as u32, Vec::new())] });
        let path = directory.join("versions");
        Ok(Arc::new(Self { pages: disk.open(&path, Open::CreateNew)?, disk, first, page_size, path, index }))
    }

    pub fn last(&self) -> usize {
        self.index.lock().versions.len() - 1
    }

    /// Creates a layer over the version `number`. It may only be compared with layers that have the same `reference`:
    /// an earlier version, which takes the place of the node's main file in [`Image::changed_since`].
    pub fn open(self: &Arc<Self>, number: usize, reference: usize, path: PathBuf) -> io::Result<DatabaseFile> {
        assert!(reference <= number, "changes are known only since an earlier version");
        DatabaseFile::over(Arc::new(Version { all: self.clone(), number, reference }), &*self.disk, path)
    }

    /// Adds the content of `file`, which began as a layer over the version `parent`. Returns false if it has too little
    /// in common with the other versions.
    pub fn add(&self, file: &DatabaseFile, parent: usize) -> io::Result<bool> {
        let Some(mut changed) = file.own_pages() else { return Ok(false) };
        let source = OpenFile(file.clone(), self.disk.open(&file.path, Open::Read)?);
        let page_count = (source.1.len()? / self.page_size as u64) as u32;
        let last = self.last();
        let stored = {
            let index = self.index.lock();
            changed.extend(index.changed(parent, last).iter().chain(index.versions[last].0 + 1..=page_count));
            index.positions.len()
        };
        if source.page_size()? != self.page_size || stored + changed.len() > PAGES_MAX {
            return Ok(false);
        }
        if self.disk.free_space(&self.path)? < 2 * (changed.len() * self.page_size) as u64 + FREE_MIN {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let changed: Vec<u32> = changed.iter().filter(|page| *page <= page_count).collect();
        let mut page = vec![0; self.page_size];
        for (position, number) in (stored as u32..).zip(&changed) {
            source.read(*number, &mut page)?;
            self.pages.write_at(&page, self.offset(position))?;
            self.index.lock().positions.insert((*number, last as u32 + 1), position);
        }
        self.index.lock().versions.push((page_count, changed));
        Ok(true)
    }

    /// Writes the last version into the first file, and returns that file. No version can be read afterwards.
    pub fn finish(&self) -> io::Result<DatabaseFile> {
        let OpenFile(first, file) = &self.first;
        let last = self.last();
        let page_count = self.index.lock().versions[last].0;
        let changed = self.index.lock().changed(0, last);
        let mut page = vec![0; self.page_size];
        for number in changed.iter().filter(|page| *page <= page_count) {
            self.read(last, number, &mut page)?;
            file.write_at(&page, self.offset(number - 1))?;
            first.layer.iter().for_each(|layer| layer.note_write(page.len(), self.offset(number - 1)));
        }
        file.set_len(self.offset(page_count))?;
        first.layer.iter().for_each(|layer| layer.note_truncation(self.offset(page_count)));
        self.disk.remove(&self.path)?;
        Ok(first.clone())
    }

    fn offset(&self, pages: u32) -> u64 {
        u64::from(pages) * self.page_size as u64
    }

    fn read(&self, version: usize, number: u32, page: &mut [u8]) -> io::Result<()> {
        let found =
            self.index.lock().positions.range((number, 0)..=(number, version as u32)).next_back().map(|(_, at)| *at);
        match found {
            Some(position) => self.pages.read_at(page, self.offset(position)).map(drop),
            None => self.first.read(number, page),
        }
    }
}

struct Version {
    all: Arc<Versions>,
    number: usize,
    reference: usize,
}

impl Image for Version {
    fn page_size(&self) -> usize {
        self.all.page_size
    }

    fn page_count(&self) -> u32 {
        self.all.index.lock().versions[self.number].0
    }

    fn read(&self, first: u32, out: &mut [u8]) -> io::Result<()> {
        (first..)
            .zip(out.chunks_mut(self.page_size()))
            .try_for_each(|(number, page)| self.all.read(self.number, number, page))
    }

    fn may_wait(&self) -> bool {
        self.all.first.0.layer.as_ref().is_some_and(|layer| layer.image.may_wait())
    }

    fn changed_since(&self) -> Option<PageSet> {
        Some(self.all.index.lock().changed(self.reference, self.number))
    }
}
