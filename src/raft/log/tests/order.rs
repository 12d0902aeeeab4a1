//! The order of disk operations: a vote is written after earlier appends are synced (docs/design/hazards.md#h6), and
//! many appends share one sync. The lanes run only when a test says so.

use std::any::Any;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use futures::FutureExt;
use openraft::storage::IOFlushed;
use openraft::type_config::TypeConfigExt;
use parking_lot::Mutex;

use super::*;
use crate::log::HOLD_BYTES_MIN;
use crate::types::{TypeConfig, Vote};
use rqlite_base::world::lanes::{Job, Jobs, Lanes};
use rqlite_base::world::{Disk, File, Open, Stat};

const REPLACE_VOTE: &str = "remove vote.tmp, write vote.tmp, sync vote.tmp, rename vote, sync raft";

/// Records the operations that change a disk.
#[derive(Clone)]
struct Recorder {
    disk: Arc<dyn Disk>,
    seen: Arc<Mutex<Vec<String>>>,
}

struct Recorded {
    file: Box<dyn File>,
    name: String,
    seen: Arc<Mutex<Vec<String>>>,
}

impl Recorder {
    fn note(&self, what: &str, path: &Path) {
        self.seen.lock().push(format!("{what} {}", short(path)));
    }

    fn take(&self) -> String {
        std::mem::take(&mut *self.seen.lock()).join(", ")
    }
}

/// Returns the file's name. The name of a segment loses its leading zeros.
fn short(path: &Path) -> String {
    let name = path.file_name().unwrap().to_string_lossy();
    crate::log::segment::parse_name(&name).map_or(name.to_string(), |first| format!("{first}.seg"))
}

impl Recorded {
    fn note(&self, what: &str) {
        self.seen.lock().push(format!("{what} {}", self.name));
    }
}

impl Disk for Recorder {
    fn open(&self, path: &Path, mode: Open) -> io::Result<Box<dyn File>> {
        let file = self.disk.open(path, mode)?;
        Ok(Box::new(Recorded { file, name: short(path), seen: self.seen.clone() }))
    }
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir(path)
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Any + Send + Sync>> {
        self.disk.lock(path)
    }
    fn stat(&self, path: &Path) -> io::Result<Stat> {
        self.disk.stat(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.note("rename", to);
        self.disk.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.note("remove", path);
        self.disk.remove(path)
    }
    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_dir(path)
    }
    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        self.note("sync", directory);
        self.disk.sync_dir(directory)
    }
    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.disk.list(directory)
    }
    fn free_space(&self, path: &Path) -> io::Result<u64> {
        self.disk.free_space(path)
    }
    fn sqlite_vfs(&self) -> &str {
        self.disk.sqlite_vfs()
    }
}

impl File for Recorded {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.note("write");
        self.file.write_at(bytes, offset)
    }
    fn sync(&self) -> io::Result<()> {
        self.note("sync");
        self.file.sync()
    }
    fn set_len(&self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }
    fn allocate(&self, length: u64) -> io::Result<()> {
        self.note("allocate");
        self.file.allocate(length)
    }
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
}

/// Lanes whose jobs run only in [`ManualLanes::run_jobs`].
#[derive(Clone, Default)]
struct ManualLanes(Arc<Mutex<VecDeque<Job>>>);

impl Lanes for ManualLanes {
    fn start(&self, _name: &str) -> Arc<dyn Jobs> {
        Arc::new(self.clone())
    }
}

impl Jobs for ManualLanes {
    fn submit(&self, job: Job) {
        self.0.lock().push_back(job);
    }
}

impl ManualLanes {
    fn run_jobs(&self) {
        while let Some(job) = { self.0.lock().pop_front() } {
            job();
        }
    }
}

struct Watched {
    fixture: Fixture,
    log: Log,
    lanes: ManualLanes,
    recorder: Recorder,
}

/// A log with entry 0 in its first segment.
fn watched() -> Watched {
    watched_at(Fixture::new())
}

fn watched_at(mut fixture: Fixture) -> Watched {
    fixture.options.cache_bytes = 1 << 20;
    let recorder = Recorder { disk: fixture.world.disk.clone(), seen: Arc::default() };
    let lanes = ManualLanes::default();
    fixture.world = World { disk: Arc::new(recorder.clone()), lanes: Arc::new(lanes.clone()), ..fixture.world.clone() };
    let mut log = fixture.opened();
    push(&mut log, entries(1, 0..=0));
    lanes.run_jobs();
    recorder.take();
    Watched { fixture, log, lanes, recorder }
}

/// Appends without waiting for the disk.
fn push(log: &mut Log, some: Vec<Entry>) {
    log.append(some, IOFlushed::noop()).now_or_never().expect("an append never waits").expect("appended");
}

#[test]
fn a_vote_is_written_after_everything_queued_before_it_is_synced() {
    let Watched { fixture: _fixture, mut log, lanes, recorder } = watched();
    let (sender, receiver) = TypeConfig::oneshot();
    log.append(entries(1, 1..=2), IOFlushed::signal(sender)).now_or_never().unwrap().unwrap();
    let vote = Vote::new(2, "b".into());
    let mut other = log.clone();
    let mut saved = Box::pin(other.save_vote(&vote));
    assert!(saved.as_mut().now_or_never().is_none());
    push(&mut log, entries(2, 3..=3));
    assert_eq!(recorder.take(), "", "the lane has not run");
    lanes.run_jobs();
    assert_eq!(recorder.take(), format!("write 0.seg, sync 0.seg, {REPLACE_VOTE}, write 0.seg, sync 0.seg"));
    receiver.now_or_never().unwrap().unwrap().unwrap();
    saved.now_or_never().unwrap().unwrap();
}

#[test]
fn all_that_is_queued_shares_one_sync() {
    let Watched { fixture: _fixture, mut log, lanes, recorder } = watched();
    push(&mut log, entries(1, 1..=1));
    push(&mut log, entries(1, 2..=3));
    log.save_committed(Some(log_id(1, 1))).now_or_never().unwrap().unwrap();
    push(&mut log, entries(1, 4..=4));
    lanes.run_jobs();
    assert_eq!(recorder.take(), "write 0.seg, sync 0.seg");
}

#[test]
fn held_appends_share_one_sync() {
    let Watched { fixture: _fixture, mut log, lanes, recorder } = watched();
    log.hold(HOLD_BYTES_MIN);
    push(&mut log, entries(1, 1..=1));
    log.save_committed(Some(log_id(1, 0))).now_or_never().unwrap().unwrap();
    push(&mut log, entries(1, 2..=2));
    lanes.run_jobs();
    assert_eq!(recorder.take(), "");
    log.release();
    push(&mut log, entries(1, 3..=3));
    lanes.run_jobs();
    assert_eq!(recorder.take(), "write 0.seg, sync 0.seg");
    push(&mut log, entries(1, 4..=4));
    lanes.run_jobs();
    assert_eq!(recorder.take(), "write 0.seg, sync 0.seg", "the log is no longer held");
    log.release();
    assert!(lanes.0.lock().is_empty(), "no append waits");
    log.hold(HOLD_BYTES_MIN);
    push(&mut log, entries(1, 5..=5));
    log.hold(HOLD_BYTES_MIN - 1);
    lanes.run_jobs();
    assert!(recorder.take().ends_with("sync 5.seg"), "the log isn't held while little is applied");
}

#[test]
fn votes_and_large_appends_are_not_held() {
    let Watched { fixture: _fixture, mut log, lanes, recorder } = watched();
    log.hold(HOLD_BYTES_MIN);
    push(&mut log, entries(1, 1..=1));
    let vote = Vote::new(2, "b".into());
    let mut other = log.clone();
    let mut saved = Box::pin(other.save_vote(&vote));
    assert!(saved.as_mut().now_or_never().is_none());
    lanes.run_jobs();
    saved.now_or_never().unwrap().unwrap();
    assert_eq!(recorder.take(), format!("write 0.seg, sync 0.seg, {REPLACE_VOTE}"));

    let large = Entry { log_id: log_id(2, 3), payload: EntryPayload::Normal(Payload(Bytes::from(vec![7; 256 << 10]))) };
    push(&mut log, entries(2, 2..=2));
    lanes.run_jobs();
    assert_eq!(recorder.take(), "");
    push(&mut log, vec![large]);
    lanes.run_jobs();
    assert!(recorder.take().ends_with("sync 3.seg"));
}

#[test]
fn a_commit_index_alone_is_not_synced() {
    let Watched { fixture: _fixture, mut log, lanes, recorder } = watched();
    log.save_committed(Some(log_id(1, 0))).now_or_never().unwrap().unwrap();
    lanes.run_jobs();
    assert_eq!(recorder.take(), "", "it waits for entries that it can be written with");
    log.write_commit_index();
    lanes.run_jobs();
    assert_eq!(recorder.take(), "write 0.seg");
    log.save_committed(Some(log_id(1, 0))).now_or_never().unwrap().unwrap();
    log.write_commit_index();
    lanes.run_jobs();
    assert_eq!(recorder.take(), "", "the commit index is the same as before");
}

#[test]
fn entries_are_readable_before_they_are_on_the_disk() {
    let Watched { fixture: _fixture, mut log, lanes, recorder } = watched();
    push(&mut log, entries(1, 1..=9));
    assert_eq!(log.try_get_log_entries(1..=9).now_or_never().unwrap().unwrap(), entries(1, 1..=9));
    assert_eq!(recorder.take(), "");
    lanes.run_jobs();
    assert_eq!(log.try_get_log_entries(1..=9).now_or_never().unwrap().unwrap(), entries(1, 1..=9));
}

/// The old segment must be durable first, since later syncs cover only the new one.
#[test]
fn a_segment_is_synced_before_the_next_is_begun() {
    let Watched { fixture: _fixture, mut log, lanes, recorder } = watched();
    push(&mut log, entries(1, 1..=6));
    lanes.run_jobs();
    assert_eq!(
        recorder.take(),
        "write 0.seg, sync 0.seg, allocate 6.seg, write 6.seg, sync 6.seg, sync log, write 6.seg, sync 6.seg"
    );
}

/// A new segment takes three syncs in a row. If segments didn't grow, a load on a slow disk would wait for these syncs
/// at each segment.
#[test]
fn a_segment_grows_for_large_entries_without_a_sync() {
    let mut fixture = Fixture::new();
    fixture.options.bulk_bytes = 20;
    let Watched { fixture: _fixture, mut log, lanes, recorder } = watched_at(fixture);
    push(&mut log, entries(1, 1..=6));
    lanes.run_jobs();
    assert_eq!(recorder.take(), "allocate 0.seg, write 0.seg, sync 0.seg");
    push(&mut log, entries(1, 7..=26));
    lanes.run_jobs();
    assert_eq!(recorder.take(), "allocate 0.seg, allocate 0.seg, write 0.seg, sync 0.seg");
    assert_eq!(log.stats().bytes, 4 * 512);
    push(&mut log, entries(1, 27..=27));
    lanes.run_jobs();
    assert_eq!(recorder.take(), "allocate 27.seg, write 27.seg, sync 27.seg, sync log, write 27.seg, sync 27.seg");
}

#[test]
fn a_truncation_goes_from_the_highest_segment_down() {
    let Watched { fixture: _fixture, mut log, lanes, recorder } = watched();
    push(&mut log, entries(1, 1..=20));
    lanes.run_jobs();
    recorder.take();
    let mut cut = Box::pin(log.truncate_after(Some(log_id(1, 3))));
    assert!(cut.as_mut().now_or_never().is_none(), "not durable yet");
    lanes.run_jobs();
    cut.now_or_never().unwrap().unwrap();
    let gone = "remove 18.seg, remove 12.seg, remove 6.seg, sync log, write 0.seg, sync 0.seg";
    assert_eq!(recorder.take(), format!("{REPLACE_VOTE}, {gone}, {REPLACE_VOTE}"));
}

#[test]
fn a_purge_goes_from_the_lowest_segment_up() {
    let Watched { fixture: _fixture, mut log, lanes, recorder } = watched();
    push(&mut log, entries(1, 1..=20));
    lanes.run_jobs();
    recorder.take();
    let mut purge = Box::pin(log.purge_durably(log_id(1, 12)));
    assert!(purge.as_mut().now_or_never().is_none(), "not durable yet");
    lanes.run_jobs();
    purge.now_or_never().unwrap().unwrap();
    assert_eq!(recorder.take(), format!("{REPLACE_VOTE}, remove 0.seg, remove 6.seg, sync log"));
}
