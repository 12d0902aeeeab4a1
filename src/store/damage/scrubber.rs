//! The scrubber: reads all pages of the main file in the background, again and again.
//!
//! A page that no query needs can be damaged for months. If that shows only when a new node or a backup needs the page, the other copies
//! may be damaged too by then, or the last sound backup may have expired.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};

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
    /// Whether a pass has looked at the damage that is known, and has found no way to mend it.
    is_hopeless: bool,
}

impl Damage {
    pub fn scrub_status(&self) -> ScrubStatus {
        *self.scrubbing.lock()
    }

    /// Whether the damage is outside of the pages of the main file, and the node may yet rebuild the database from that file and the log.
    pub fn may_rebuild(&self) -> bool {
        self.report().get().is_some_and(|evidence| evidence.page.is_none()) && !self.scrub_status().is_hopeless
    }

    /// Whether the node has stopped in order to start again, which mends its database.
    pub fn needs_restart(&self) -> bool {
        self.needs_restart.load(Ordering::Relaxed)
    }

    pub(super) async fn scrub_always(&self) {
        let started = Instant::now();
        if let Some(scrub) = self.begin_scrub().await.filter(|scrub| !scrub.has_all_checksums()) {
            self.scrubbing.lock().is_computing = true;
            self.scrub(scrub, started).await;
        }
        let (mut rest, mut known) = (REST_MIN, None);
        loop {
            // New damage ends the rest, because a pass may show that the node can mend it by itself.
            let _ = timeout(self.at_most_attest_interval(rest), self.report().other_than(known.as_ref())).await;
            let before = std::mem::replace(&mut known, self.report().get());
            // A file that has just replaced a damaged one needs no pass.
            if (before.is_none() || known.is_some())
                && let Some(scrub) = self.begin_scrub().await
            {
                self.scrub(scrub, started).await;
            }
            self.scrubbing.lock().is_hopeless = known.is_some() && !self.needs_restart();
            // While there is damage, a pass ends at the page that is known.
            let bytes = if self.is_damaged() { 0 } else { self.size() };
            rest = Duration::from_secs(bytes / BYTES_PER_SECOND).clamp(REST_MIN, REST_MAX);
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

    /// Makes one pass, and acts on its result. The process has `started` at that time.
    async fn scrub(&self, scrub: Scrub, started: Instant) {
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
            self.recover(generation, &before.text, started).await;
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
    async fn recover(&self, generation: u64, finding: &str, started: Instant) {
        let decided = self.raft.machine.call(move |machine| {
            let is_same = machine.current().generation() == generation;
            (is_same && machine.forget_damage(), is_same && machine.can_rebuild())
        });
        match decided.await {
            (true, _) => {
                tracing::warn!("all pages are sound again, after this: {finding}; check the disk and the memory")
            }
            // A repair by another node is better, since it interrupts no client.
            (false, true) if !self.may_be_repaired() => {
                // A disk that damages each new WAL must not keep the process restarting without a pause.
                sleep_until(started + REST_MIN).await;
                if self.readers.generation() != generation {
                    return;
                }
                self.needs_restart.store(true, Ordering::Relaxed);
                let why =
                    format!("{finding}, but the main file is sound, and the log has all writes since; check the disk");
                self.fatal.stop(Fault(why));
            }
            _ => {}
        }
    }
}
