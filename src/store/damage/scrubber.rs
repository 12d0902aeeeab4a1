//! The scrubber: reads all pages of the main file in the background, again and again.
//!
//! A page that no query needs can be damaged for months. If that shows only when a new node or a backup needs the page, the other copies
//! may be damaged too by then, or the last sound backup may have expired.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Damage;
use rqlite_base::world::Lane;
use rqlite_storage::db::checksums::{Scrub, Scrubbed};
use rqlite_storage::db::database::Fault;

/// After each step, the scrubber pauses this many times as long as the step took, so that it takes a tenth of the disk's time at most.
const PAUSE_FACTOR: u32 = 9;

/// The rest after a pass is so long that the scrubber reads this many bytes in a second on average. So a database of 1 GB is scrubbed
/// about every hour, and a small one, whose pass costs nearly nothing, much more often.
const BYTES_PER_SECOND: u64 = 256 << 10;

/// Bounds of that rest. The first pass begins after the shortest one, since a node that has just started has other work.
const REST_MIN: Duration = Duration::from_secs(10);
const REST_MAX: Duration = Duration::from_secs(24 * 3600);

/// A disk that fails to read the same pages this often, with [`RETRY_PAUSE`] in between, has lost them.
const READ_ATTEMPTS: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// What operators are told about the scrubber.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScrubStatus {
    /// When a pass of this process has last found all pages sound, as time since 1970.
    pub sound_at: Option<Duration>,
    /// Whether some pages have no checksums yet, because an earlier release has written them.
    pub is_computing: bool,
}

impl Damage {
    pub fn scrub_status(&self) -> ScrubStatus {
        *self.scrubbing.lock()
    }

    /// Whether the node has stopped in order to start again, which mends its database.
    pub fn needs_restart(&self) -> bool {
        self.needs_restart.load(Ordering::Relaxed)
    }

    pub(super) async fn scrub_always(&self) {
        if let Some(scrub) = self.begin_scrub().await.filter(|scrub| !scrub.has_all_checksums()) {
            self.scrubbing.lock().is_computing = true;
            self.scrub(scrub).await;
        }
        let mut rest = REST_MIN;
        loop {
            let began = Instant::now();
            // Damage shortens the rest, because the next pass may show that it is gone.
            tokio::select! {
                biased;
                () = sleep(self.at_most_attest_interval(rest)) => {}
                _ = self.report().other_than(None) => sleep(REST_MIN.saturating_sub(began.elapsed())).await,
            }
            if let Some(scrub) = self.begin_scrub().await {
                self.scrub(scrub).await;
            }
            rest = Duration::from_secs(self.size() / BYTES_PER_SECOND).clamp(REST_MIN, REST_MAX);
        }
    }

    /// Returns the size of the main file in bytes, or 0 if that isn't known.
    fn size(&self) -> u64 {
        self.world.disk.stat(&self.paths.main(self.readers.generation())).map_or(0, |stat| stat.size)
    }

    /// An operator who has the nodes compared often wants to know of damage as soon.
    fn at_most_attest_interval(&self, rest: Duration) -> Duration {
        let interval = self.options.maintenance.attest;
        if interval.is_zero() { rest } else { rest.min(interval) }
    }

    async fn begin_scrub(&self) -> Option<Scrub> {
        self.raft.machine.call(|machine| machine.scrub()).await
    }

    /// Makes one pass, and acts on its result.
    async fn scrub(&self, scrub: Scrub) {
        let (generation, before) = (scrub.generation(), self.report().get());
        let lane = Lane::background(&*self.world.lanes, "scrub", scrub);
        let scrubbed = self.read_all(&lane, generation).await;
        // The file that replaces another one has all its checksums from the beginning.
        let is_complete = scrubbed.is_none() || lane.call(|scrub| scrub.has_all_checksums()).await;
        if is_complete && std::mem::take(&mut self.scrubbing.lock().is_computing) {
            self.store_checksums();
        }
        if scrubbed != Some(Scrubbed::All) || !is_complete {
            return;
        }
        self.scrubbing.lock().sound_at = Some(self.world.clock.unix_now());
        if let Some(before) = before {
            self.recover(generation, &before.text).await;
        }
    }

    /// Returns `None` if the file was replaced meanwhile.
    async fn read_all(&self, lane: &Lane<Scrub>, generation: u64) -> Option<Scrubbed> {
        let mut failures = 0;
        while self.readers.generation() == generation {
            let began = Instant::now();
            match lane.call(Scrub::step).await {
                Ok(Scrubbed::More) => {
                    failures = 0;
                    sleep(began.elapsed() * PAUSE_FACTOR).await;
                }
                Ok(end) => return Some(end),
                Err(error) => {
                    failures += 1;
                    if failures == READ_ATTEMPTS {
                        lane.call(move |scrub| scrub.give_up(&error)).await;
                        return Some(Scrubbed::Damaged);
                    }
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
        None
    }

    /// Goes on without a repair, because the main file is sound in spite of the `finding`. The damage was in the WAL, a checkpoint has
    /// overwritten the page, or the fault was in a cable or a cache.
    async fn recover(&self, generation: u64, finding: &str) {
        let decided = self.raft.machine.call(move |machine| {
            let is_same = machine.current().generation() == generation;
            (is_same && machine.forget_damage(), is_same && machine.can_rebuild())
        });
        match decided.await {
            (true, _) => {
                tracing::warn!("all pages are sound again, after this: {finding}; check the disk and the memory")
            }
            // A follower is repaired by its leader, which doesn't interrupt its clients.
            (false, true) if !self.follows() => {
                self.needs_restart.store(true, Ordering::Relaxed);
                let why =
                    format!("{finding}, but the main file is sound, and the log has all writes since; check the disk");
                self.fatal.stop(Fault(why));
            }
            _ => {}
        }
    }
}
