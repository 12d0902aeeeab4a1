//! The main file as it was at an earlier checkpoint.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Kept, RecentPast, State};
use crate::files::image::Image;
use crate::files::main_file::MainFile;
use crate::files::page_set::PageSet;

const ENDED: &str = "this node has given up that state, because disk space is short or its disk has failed";

/// An image of an earlier checkpoint. While it is open, the runs that it needs are kept, as long as the disk has space
/// for them.
pub(super) struct RecentImage {
    past: Arc<RecentPast>,
    /// Number of the first run after this state.
    first: u64,
    page_size: u32,
    page_count: u32,
    since: Mutex<Since>,
}

/// The set of pages in all runs after the image's state. Most reads are of other pages, and needn't search the runs.
struct Since {
    pages: PageSet,
    /// Number of the first run that isn't in `pages`.
    next: u64,
}

impl RecentImage {
    /// The caller has counted the image in [`State::images`].
    pub(super) fn new(past: Arc<RecentPast>, first: u64, page_size: u32, page_count: u32) -> Self {
        Self { past, first, page_size, page_count, since: Mutex::new(Since { pages: PageSet::default(), next: first }) }
    }

    /// Adds the pages of new runs to `since`. If the main file has been replaced, stops at the run that holds the whole
    /// old file, and returns that run.
    fn follow<'a>(&self, state: &'a State, since: &mut Since) -> io::Result<Option<&'a Kept>> {
        if self.first < state.first {
            return Err(io::Error::other(ENDED));
        }
        for kept in state.runs.range((since.next - state.first) as usize..) {
            if kept.run.is_whole {
                return Ok(Some(kept));
            }
            since.pages.extend(kept.run.pages.iter().copied());
            since.next += 1;
        }
        Ok(None)
    }

    fn read_in(&self, state: &State, first: u32, out: &mut [u8]) -> io::Result<()> {
        let disk = &*self.past.world.disk;
        let directory = &self.past.directory;
        let size = self.page_size as usize;
        let mut since = self.since.lock();
        let whole = self.follow(state, &mut since)?;
        let mut done = 0;
        while done < out.len() {
            let number = first + (done / size) as u32;
            let unchanged =
                (number..).take((out.len() - done) / size).take_while(|page| !since.pages.contains(*page)).count();
            let part = &mut out[done..done + unchanged.max(1) * size];
            done += part.len();
            let offset = u64::from(number - 1) * size as u64;
            if unchanged == 0 {
                let mut runs = state.runs.range((self.first - state.first) as usize..).map(|kept| &kept.run);
                let found = runs.find_map(|run| Some((run, run.pages.binary_search(&number).ok()?)));
                let (run, at) = found.expect("one of the runs has the page");
                run.read_page(disk, directory, at, part)?;
            } else if let Some(Kept { run, .. }) = whole {
                run.read_whole(disk, directory, number, part)?;
            } else {
                let main = state.main.as_ref().ok_or_else(|| io::Error::other(ENDED))?;
                MainFile::of(&main.connection).read_at(part, offset)?;
            }
        }
        Ok(())
    }
}

impl Image for RecentImage {
    fn page_size(&self) -> usize {
        self.page_size as usize
    }

    fn page_count(&self) -> u32 {
        self.page_count
    }

    fn name(&self) -> Option<String> {
        Some(format!("before run {}", self.first))
    }

    fn read(&self, first: u32, out: &mut [u8]) -> io::Result<()> {
        // Holding this lock makes it safe to read the main file: a checkpoint overwrites pages only after it has added
        // their run, for which it needs the lock.
        let mut state = self.past.state.lock();
        let read = self.read_in(&state, first, out);
        if read.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidData) {
            // A run is damaged, so stop offering this point and all earlier ones. The next request gets the state from
            // another source, or is told where the recent past begins.
            state.floor = state.floor.max(self.first + 1);
        }
        read
    }

    fn changed_since(&self) -> Option<PageSet> {
        let state = self.past.state.lock();
        let mut since = self.since.lock();
        matches!(self.follow(&state, &mut since), Ok(None)).then(|| since.pages.clone())
    }
}

impl Drop for RecentImage {
    fn drop(&mut self) {
        let images = &mut self.past.state.lock().images;
        match images.get_mut(&self.first) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(images.remove(&self.first)),
        }
    }
}
