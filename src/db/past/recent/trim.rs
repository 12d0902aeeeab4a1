//! Decides how much of the recent past is kept. The oldest runs are removed first, together with the log segments that
//! only they need.

use super::{Kept, RecentPast, Run, State};
use crate::files::temporary::COPY_FREE_MIN;

/// The recent past takes at most 1/`SHARE` of the disk space that would be free without it.
const SHARE: u64 = 20;

/// Limits that keep the memory of the recent past small. It needs 4 bytes for each page, and about 1 KiB for each run.
const PAGES_MAX: usize = 1 << 20;
const RUNS_MAX: usize = 4096;

/// While an open image needs the oldest run, the recent past may exceed [`PAGES_MAX`] and [`RUNS_MAX`] by this factor,
/// and may take half of the free space.
const IMAGE_FACTOR: usize = 2;

/// The resources that runs and log segments use, or a limit on them.
#[derive(Clone, Copy, Default)]
struct Usage {
    bytes: u64,
    pages: usize,
    runs: usize,
}

impl Usage {
    fn of(state: &State) -> Self {
        let runs = || state.runs.iter();
        let bytes = runs().map(|kept| kept.bytes).chain(state.segments.iter().map(|segment| segment.bytes)).sum();
        Self { bytes, pages: runs().map(|kept| kept.run.pages.len()).sum(), runs: state.runs.len() }
    }

    fn fits(self, limit: Self) -> bool {
        self.bytes <= limit.bytes && self.pages <= limit.pages && self.runs <= limit.runs
    }
}

impl RecentPast {
    /// Returns the disk space that the recent past takes.
    pub fn bytes(&self) -> u64 {
        Usage::of(&self.state.lock()).bytes
    }

    /// Removes what is too old, or takes too much space.
    pub fn trim(&self) {
        self.shrink(None, self.is_kept());
    }

    /// Removes everything that no open image needs. Called when the disk space is needed for something else.
    pub fn give_up(&self) {
        self.shrink(None, false);
    }

    /// Trims the recent past so that `run` fits into it. Returns false if it doesn't, or isn't wanted.
    pub(super) fn make_room(&self, run: &Run) -> bool {
        self.shrink(Some(run), self.is_kept())
    }

    fn shrink(&self, incoming: Option<&Run>, has_share: bool) -> bool {
        let is_idle = |state: &State| state.runs.is_empty() && state.segments.is_empty();
        if incoming.is_none() && is_idle(&self.state.lock()) {
            return true;
        }
        // If the free space isn't known, runs are saved until a write fails.
        let free = self.world.disk.free_space(self.directory.parent().unwrap_or(&self.directory)).unwrap_or(u64::MAX);
        let now = self.world.clock.now();
        let mut state = self.state.lock();
        let mut usage = Usage::of(&state);
        let room = free.saturating_add(usage.bytes).saturating_sub(COPY_FREE_MIN);
        let share = Usage { bytes: if has_share { room / SHARE } else { 0 }, pages: PAGES_MAX, runs: RUNS_MAX };
        let for_images = Usage { bytes: room / 2, pages: PAGES_MAX * IMAGE_FACTOR, runs: RUNS_MAX * IMAGE_FACTOR };
        if let Some(run) = incoming {
            usage =
                Usage { bytes: usage.bytes + run.bytes(), pages: usage.pages + run.pages.len(), runs: usage.runs + 1 };
        }
        let mut runs = Vec::new();
        let mut segments = Vec::new();
        let fits = loop {
            let needed = self.numbered_points(&state).next().map_or(u64::MAX, |(_, oldest)| oldest.next);
            while let Some(segment) = state.segments.pop_front_if(|segment| *segment.entries.end() < needed) {
                usage.bytes -= segment.bytes;
                segments.push(segment);
            }
            let is_held = state.images.contains_key(&state.first);
            let fits = usage.fits(if is_held { for_images } else { share });
            let is_useful =
                |kept: &Kept| kept.point.is_some() && state.first >= state.floor && !self.is_expired(kept, now);
            if state.runs.front().is_none_or(|oldest| fits && (is_held || is_useful(oldest))) {
                break fits;
            }
            let Kept { run, bytes, .. } = state.runs.pop_front().expect("there is an oldest one");
            usage = Usage { bytes: usage.bytes - bytes, pages: usage.pages - run.pages.len(), runs: usage.runs - 1 };
            state.first += 1;
            runs.push(run);
        };
        // Release the lock first, because removing a large file takes long.
        drop(state);
        runs.iter().for_each(|run| self.remove_run(run));
        // What can't be removed now is removed after the next start.
        segments.iter().for_each(|segment| drop(self.world.disk.remove(&self.segment_path(&segment.entries))));
        fits
    }

    /// Removes all runs. All open images become unreadable.
    pub(crate) fn clear(&self) {
        let runs = {
            let mut state = self.state.lock();
            state.first = state.end() + 1;
            std::mem::take(&mut state.runs)
        };
        runs.iter().for_each(|kept| self.remove_run(&kept.run));
        self.trim();
    }

    pub(super) fn remove_run(&self, run: &Run) {
        // What can't be removed now is removed at the next start.
        let _ = self.world.disk.remove(&Run::path(&self.directory, run.id));
        if run.is_whole {
            let _ = self.world.disk.remove(&run.whole_path(&self.directory));
            let _ = self.world.disk.remove(&run.checksums_path(&self.directory));
        }
    }
}
