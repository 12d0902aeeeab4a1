//! The *recent past* lets a node read earlier states of its database. It consists of the pages that checkpoints have
//! overwritten in the main file, and of the log segments that were purged since.
//!
//! ```text
//! oldest point ─ run ─► point ─ run ─► point ─ run ─► the main file
//! ```
//!
//! Before a checkpoint overwrites pages of the main file, it saves their old content in a file called a
//! [run](super::run). A *point* is an earlier checkpoint that can still be read. Each of its pages is in the first
//! later run that has this page, or else is still unchanged in the main file. The runs form a chain: each run names the
//! previous one, and `db.state` names the newest. After a restart, the chain is used only as far back as it is
//! unbroken.
//!
//! No error here stops the node. If a run can't be saved, the recent past is discarded and starts over.

mod image;
mod trim;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::run::Run;
use crate::binding::connection::Connection;
use crate::binding::fault;
use crate::files::image::Image;
use crate::files::main_file::{self, MainFile};
use crate::files::page_set::PageSet;
use crate::semantics::authorizer::Role;
use image::RecentImage;
use rqlite_base::world::{UnixTime, World};

/// Returns the position in the log that an encoded replicated state has reached.
pub type Describe = fn(&[u8]) -> Point;

/// The recent past of one node.
pub struct RecentPast {
    world: World,
    directory: PathBuf,
    /// How long a run is kept.
    keep: Duration,
    describe: Describe,
    /// Held while a run is saved.
    saving: Mutex<()>,
    state: Mutex<State>,
}

/// A checkpoint whose state can still be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// Index of the first entry that the checkpoint doesn't contain.
    pub next: u64,
    /// When its last entry was proposed.
    pub time: UnixTime,
}

/// The pages that have changed since [`RecentPast::take_changes`] was called last.
#[derive(Default)]
pub struct Changes {
    /// Numbers that identify the previous call and this one.
    pub since: u64,
    pub until: u64,
    /// `None`: they aren't known.
    pub pages: Option<PageSet>,
}

/// What a round of a checkpoint is about to do.
pub(crate) struct Overwrite {
    /// Id of its run.
    pub id: u64,
    pub generation: u64,
    /// The pages that the round writes, or cuts off the end of the file.
    pub pages: PageSet,
}

/// The files of a database that the next generation has replaced.
pub(crate) struct Replaced {
    pub main: PathBuf,
    /// `None`: the file's checksums weren't complete yet.
    pub checksums: Option<PathBuf>,
}

#[derive(Default)]
struct State {
    /// Oldest first. They are numbered from `first` on.
    runs: VecDeque<Kept>,
    first: u64,
    /// Number of the oldest run from which the log can be replayed up to the present. Earlier runs are only kept for
    /// images that are already open.
    floor: u64,
    /// For each run's number, how many open images have it as their first run.
    images: BTreeMap<u64, usize>,
    /// Oldest first.
    segments: VecDeque<Segment>,
    /// The main file. `None` if it could not be opened.
    main: Option<Main>,
    /// The replicated state of the main file. `None` while a checkpoint changes it.
    applied: Option<Bytes>,
    /// The pages that the running checkpoint has saved.
    saved: PageSet,
    changed: Option<PageSet>,
    changes_taken: u64,
}

struct Kept {
    run: Run,
    bytes: u64,
    point: Option<Point>,
}

struct Segment {
    entries: RangeInclusive<u64>,
    bytes: u64,
}

struct Main {
    generation: u64,
    /// Only used for SQLite's descriptor of the main file (`src/db/files/main_file.rs`).
    connection: Connection,
    page_size: u32,
    /// As of the last checkpoint.
    page_count: u32,
}

impl State {
    /// Returns the number of the next run.
    fn end(&self) -> u64 {
        self.first + self.runs.len() as u64
    }
}

impl RecentPast {
    /// Opens the chain that ends with the run `newest`. Removes the runs that aren't in that chain, and all scratch
    /// files, from `directory`.
    pub(crate) fn open(world: &World, directory: PathBuf, keep: Duration, describe: Describe, newest: u64) -> Self {
        let past =
            Self { world: world.clone(), directory, keep, describe, saving: Mutex::new(()), state: Mutex::default() };
        let disk = &*world.disk;
        let mut state = State::default();
        let mut id = newest;
        while id != 0
            && let Some(run) = Run::open(disk, &past.directory, id)
        {
            id = run.previous;
            state.runs.push_front(past.kept(run));
        }
        let ids: Vec<u64> = state.runs.iter().map(|kept| kept.run.id).collect();
        for name in disk.list(&past.directory).unwrap_or_default() {
            let path = past.directory.join(&name);
            match parse_name(&name) {
                None => {}
                Some(Name::Run(id)) if ids.contains(&id) => {}
                Some(Name::Segment(entries)) => {
                    state.segments.push_back(Segment { entries, bytes: disk.stat(&path).map_or(0, |stat| stat.size) });
                }
                // What can't be removed now is removed at the next start.
                Some(_) => drop(disk.remove(&path)),
            }
        }
        *past.state.lock() = state;
        past
    }

    fn kept(&self, run: Run) -> Kept {
        Kept { bytes: run.bytes(), point: run.applied.as_deref().map(|applied| self.point(applied)), run }
    }

    fn point(&self, applied: &[u8]) -> Point {
        (self.describe)(applied)
    }

    /// Whether the operator has enabled the recent past. If not, runs are saved only while open images need them.
    pub fn is_kept(&self) -> bool {
        !self.keep.is_zero()
    }

    /// Returns the id for the next run.
    pub(crate) fn draw_id(&self) -> u64 {
        self.world.entropy.next_u64().max(1)
    }

    /// Notes that the main file of `generation`, at `path`, has the state `applied`.
    pub(crate) fn checkpointed(&self, generation: u64, path: &Path, applied: Bytes) {
        let known = self.state.lock().main.as_ref().is_some_and(|main| main.generation == generation);
        let opened = (!known).then(|| Connection::open(path, self.world.disk.sqlite_vfs(), Role::Reader).ok());
        let mut state = self.state.lock();
        let connection = opened.unwrap_or_else(|| state.main.take().map(|main| main.connection));
        state.main = connection.and_then(|connection| Main::measure(generation, connection).ok());
        state.applied = Some(applied);
        state.saved = PageSet::default();
        fault::clear();
    }

    /// Saves the pages that `overwrite` is about to change in the main file, which `connection` has open. Returns false
    /// if that file has been replaced in the meantime; the checkpoint must not write to it then.
    pub(crate) fn save(&self, overwrite: &Overwrite, connection: &Connection) -> bool {
        let _saving = self.saving.lock();
        if self.state.lock().main.as_ref().is_some_and(|main| main.generation != overwrite.generation) {
            return false;
        }
        let saved = self.plan(overwrite).inspect_err(|_| self.state.lock().changed = None);
        let saved = saved.and_then(|run| self.append(run, |run| self.write(run, connection)));
        self.end_unless(saved);
        true
    }

    /// Returns the run for `overwrite`, and notes its pages as changed.
    fn plan(&self, overwrite: &Overwrite) -> io::Result<Run> {
        let mut state = self.state.lock();
        let mut run = self.head(&state, overwrite.id)?;
        if let Some(changed) = &mut state.changed {
            changed.extend(overwrite.pages.iter());
        }
        run.pages =
            overwrite.pages.iter().filter(|page| *page <= run.page_count && state.saved.insert(*page)).collect();
        Ok(run)
    }

    /// Returns the next run, without pages.
    fn head(&self, state: &State, id: u64) -> io::Result<Run> {
        let main = state.main.as_ref().ok_or_else(|| io::Error::other("the database file could not be opened"))?;
        Ok(Run {
            id,
            previous: state.runs.back().filter(|_| state.end() > state.floor).map_or(0, |kept| kept.run.id),
            saved_ms: self.world.clock.now().as_millis(),
            applied: state.applied.clone(),
            page_count: main.page_count,
            page_size: main.page_size,
            ..Run::default()
        })
    }

    fn write(&self, run: &Run, connection: &Connection) -> io::Result<()> {
        run.write(&*self.world.disk, &self.directory, &MainFile::of(connection))
    }

    /// Writes a run with `write` and adds it to the chain, unless the run isn't needed or would take too much space.
    /// Returns whether it was added.
    fn append(&self, run: Run, write: impl FnOnce(&Run) -> io::Result<()>) -> io::Result<bool> {
        if !self.make_room(&run) {
            return Ok(false);
        }
        write(&run).inspect_err(|_| self.remove_run(&run))?;
        let kept = self.kept(run);
        let mut state = self.state.lock();
        state.runs.push_back(kept);
        state.applied = None;
        Ok(true)
    }

    /// Discards the recent past, unless the run was `saved`. With a gap in the chain no earlier state can be read, so
    /// all open images become unreadable too.
    fn end_unless(&self, saved: io::Result<bool>) {
        if let Err(error) = &saved {
            tracing::warn!(
                "the recent past begins anew, because old pages can't be saved in {}: {error}",
                self.directory.display()
            );
            fault::clear();
        }
        if !saved.unwrap_or(false) {
            self.state.lock().applied = None;
            self.clear();
        }
    }

    /// Keeps the `old` main file, which the next generation has replaced, as the run `id`. If there is no `old` file,
    /// the recent past is discarded.
    ///
    /// `continues` says whether replaying the log leads from the old generation to the new one. `next` is called at the
    /// end, to announce the new generation.
    pub(crate) fn replaced(&self, id: u64, old: Option<Replaced>, continues: bool, next: impl FnOnce()) {
        let _saving = self.saving.lock();
        let head = self.head(&self.state.lock(), id);
        let run = head.map(|run| Run { is_whole: true, ..run });
        let saved = run.and_then(|run| {
            let Some(Replaced { main, checksums }) = old else { return Ok(false) };
            self.append(run, |run| {
                let state = self.state.lock();
                self.write(run, &state.main.as_ref().expect("it was there for the head").connection)?;
                if let Some(checksums) = checksums {
                    self.world.disk.rename(&checksums, &run.checksums_path(&self.directory))?;
                }
                self.world.disk.rename(&main, &run.whole_path(&self.directory))
            })
        });
        self.end_unless(saved);
        {
            let mut state = self.state.lock();
            state.changed = None;
            if !continues {
                state.floor = state.end();
            }
        }
        next();
    }

    /// Returns the points from which the log can be replayed up to the present, oldest first.
    pub fn points(&self) -> Vec<Point> {
        self.numbered_points(&self.state.lock()).map(|(_, point)| point).collect()
    }

    /// Returns each point with the number of the run that follows it.
    fn numbered_points<'a>(&'a self, state: &'a State) -> impl Iterator<Item = (u64, Point)> + 'a {
        let now = self.world.clock.now();
        let runs = (state.first..).zip(&state.runs);
        let runs = runs.skip_while(move |(number, kept)| *number < state.floor || self.is_expired(kept, now));
        let current = state.applied.as_ref().filter(|_| state.main.is_some());
        let current = current.map(|applied| (state.end(), self.point(applied)));
        runs.filter_map(|(number, kept)| Some((number, kept.point?))).chain(current)
    }

    fn is_expired(&self, kept: &Kept, now: UnixTime) -> bool {
        // Use the absolute difference. Otherwise, if the clock was set back, the run would be kept longer by that
        // amount.
        now.abs_diff(UnixTime::from_millis(kept.run.saved_ms)) >= self.keep
    }

    /// Opens the newest point that has no entry after `index`. Also returns its replicated state.
    pub fn image_before(self: &Arc<Self>, index: u64) -> Option<(Arc<dyn Image>, Bytes)> {
        let mut state = self.state.lock();
        let (number, _) =
            self.numbered_points(&state).filter(|(_, point)| point.next <= index.saturating_add(1)).last()?;
        let (applied, page_size, page_count) = match state.runs.get((number - state.first) as usize) {
            Some(Kept { run, .. }) => (run.applied.clone()?, run.page_size, run.page_count),
            None => {
                state.main.as_ref().and_then(|main| Some((state.applied.clone()?, main.page_size, main.page_count)))?
            }
        };
        *state.images.entry(number).or_default() += 1;
        Some((Arc::new(RecentImage::new(self.clone(), number, page_size, page_count)), applied))
    }

    /// Fills `out` with the current bytes of the main file at `offset`. Returns whether they could be read. A
    /// checkpoint may be writing there at the same time, so the caller has to verify that it got the content it
    /// expected.
    pub fn peek(&self, out: &mut [u8], offset: u64) -> bool {
        let state = self.state.lock();
        let is_read =
            state.main.as_ref().is_some_and(|main| MainFile::of(&main.connection).read_at(out, offset).is_ok());
        if !is_read {
            fault::clear();
        }
        is_read
    }

    /// Returns the pages that checkpoints have changed since the last call. No checkpoint may be running.
    pub fn take_changes(&self) -> Changes {
        let mut state = self.state.lock();
        let since = state.changes_taken;
        state.changes_taken = self.draw_id();
        Changes { since, until: state.changes_taken, pages: state.changed.replace(PageSet::default()) }
    }

    /// Begins to collect changes. The next [`RecentPast::take_changes`] returns them with `mark` as their `since`.
    pub(crate) fn count_changes_from(&self, mark: u64) {
        let mut state = self.state.lock();
        state.changes_taken = mark;
        state.changed = Some(PageSet::default());
    }

    /// Moves the log segment at `path`, which has these `entries` and is being purged, into the recent past. Returns
    /// false if no point needs the segment, or if it couldn't be moved.
    pub fn keep_segment(&self, path: &Path, entries: RangeInclusive<u64>, bytes: u64) -> bool {
        let is_wanted = self.points().first().is_some_and(|oldest| oldest.next <= *entries.end());
        let is_moved =
            is_wanted && !entries.is_empty() && self.world.disk.rename(path, &self.segment_path(&entries)).is_ok();
        if is_moved {
            self.state.lock().segments.push_back(Segment { entries, bytes });
        }
        is_moved
    }

    /// Returns the path of the purged log segment that has the entry at `index`.
    pub fn segment(&self, index: u64) -> Option<PathBuf> {
        let state = self.state.lock();
        state
            .segments
            .iter()
            .rfind(|segment| segment.entries.contains(&index))
            .map(|segment| self.segment_path(&segment.entries))
    }

    fn segment_path(&self, entries: &RangeInclusive<u64>) -> PathBuf {
        self.directory.join(format!("{:020}-{:020}.seg", entries.start(), entries.end()))
    }

    /// Returns a new path for a file that another part of the node keeps here. The next start removes it.
    pub fn scratch_path(&self) -> io::Result<PathBuf> {
        self.world.disk.create_dir(&self.directory)?;
        Ok(self.directory.join(format!("{:016x}.map", self.world.entropy.next_u64())))
    }
}

impl Main {
    fn measure(generation: u64, connection: Connection) -> io::Result<Self> {
        let file = MainFile::of(&connection);
        let mut header = [0; 100];
        file.read_at(&mut header, 0)?;
        let page_size = main_file::page_size(&header) as u32;
        let page_count = (file.size()? / u64::from(page_size)) as u32;
        Ok(Self { generation, connection, page_size, page_count })
    }
}

/// A file that a node makes in `past/`.
enum Name {
    Run(u64),
    Segment(RangeInclusive<u64>),
    Scratch,
}

fn parse_name(name: &str) -> Option<Name> {
    let (stem, extension) = name.split_once('.')?;
    let id = || u64::from_str_radix(stem, 16).ok().filter(|id| format!("{id:016x}") == stem);
    let index = |digits: &str| digits.parse().ok().filter(|index: &u64| format!("{index:020}") == digits);
    match extension {
        "run" | "sqlite" | "sqlite-sums" => id().map(Name::Run),
        "map" => id().map(|_| Name::Scratch),
        "seg" => stem.split_once('-').and_then(|(first, last)| Some(Name::Segment(index(first)?..=index(last)?))),
        _ => None,
    }
}
