//! The scrubber: repeatedly reads all pages of the main file in the background, to verify their checksums.
//!
//! A page that no query needs can stay corrupt for months. If the corruption is noticed only when a new node or a
//! backup needs the page, the other nodes' copies may be corrupt too by then, or the last good backup may have expired.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Damage;
use rqlite_base::world::{Lane, UnixTime};
use rqlite_db::checksums::{Scrub, Scrubbed};
use rqlite_db::database::Fault;

/// After each step, the scrubber pauses this many times as long as the step took, so that it takes a tenth of the
/// disk's time at most.
const PAUSE_FACTOR: u32 = 9;

/// Average read rate, which determines the rest between two passes. A database of 1 GB is thus scrubbed about every
/// hour. A small database, whose pass costs nearly nothing, is scrubbed much more often.
const BYTES_PER_SECOND: u64 = 256 << 10;

/// Minimum and maximum rest between two passes. The first pass begins after the minimum, because a node that has just
/// started has other work.
const REST_MIN: Duration = Duration::from_secs(10);
const REST_MAX: Duration = Duration::from_secs(24 * 3600);

/// Pages count as lost after this many failed attempts to read them, with [`RETRY_PAUSE`] in between.
const READ_ATTEMPTS: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// What operators are told about the scrubber.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScrubStatus {
    /// When a pass of this process last found all pages intact.
    pub sound_at: Option<UnixTime>,
    /// Whether some pages have no checksums yet, because an earlier release has written them.
    pub is_computing: bool,
    /// Whether a pass has examined the known corruption, and has found that the node can't repair it by itself.
    is_hopeless: bool,
}

impl Damage {
    pub fn scrub_status(&self) -> ScrubStatus {
        *self.scrubbing.lock()
    }

    /// Whether the corruption is outside the pages of the main file, so that the node may still be able to rebuild the
    /// database from that file and the log.
    pub fn may_rebuild(&self) -> bool {
        self.report().get().is_some_and(|evidence| evidence.page.is_none()) && !self.scrub_status().is_hopeless
    }

    /// Whether the node has stopped in order to restart, which repairs its database.
    pub fn needs_restart(&self) -> bool {
        self.needs_restart.load(Ordering::Relaxed)
    }

    pub(super) async fn scrub_always(&self) {
        let started = Instant::now();
        if let Some(scrub) = self.begin_scrub().await.filter(|scrub| !scrub.has_all_checksums()) {
            self.scrubbing.lock().is_computing = true;
            self.scrub(scrub, started).await;
        }
        // A standby can repair itself only until its promotion, for which it may just have been started.
        let mut rest = if self.core.options.follows { Duration::ZERO } else { REST_MIN };
        let mut known = None;
        loop {
            // Newly found corruption starts the next pass at once, because the pass may show that the node can repair
            // itself.
            let _ = timeout(self.at_most_attest_interval(rest), self.report().other_than(known.as_ref())).await;
            let before = std::mem::replace(&mut known, self.report().get());
            // A file that has just replaced a damaged one needs no pass.
            if (before.is_none() || known.is_some())
                && let Some(scrub) = self.begin_scrub().await
            {
                self.scrub(scrub, started).await;
            }
            self.scrubbing.lock().is_hopeless = known.is_some() && !self.needs_restart();
            // While there is corruption, a pass stops at the known bad page. It is then cheap, and the shortest rest is
            // used.
            let bytes = if self.is_damaged() { 0 } else { self.size() };
            rest = Duration::from_secs(bytes / BYTES_PER_SECOND).clamp(REST_MIN, REST_MAX);
        }
    }

    /// Returns the size of the main file in bytes, or 0 if that isn't known.
    fn size(&self) -> u64 {
        self.core.world.disk.stat(&self.core.paths.main(self.core.readers.generation())).map_or(0, |stat| stat.size)
    }

    /// Limits `rest` to `-attest-int`. An operator who has the nodes compared often wants corruption to be found just
    /// as quickly.
    fn at_most_attest_interval(&self, rest: Duration) -> Duration {
        let interval = self.core.options.maintenance.attest;
        if interval.is_zero() { rest } else { rest.min(interval) }
    }

    async fn begin_scrub(&self) -> Option<Scrub> {
        self.core.raft.machine.call(|machine| machine.scrub()).await
    }

    /// Makes one pass, and acts on its result. `started` is when the process started.
    async fn scrub(&self, scrub: Scrub, started: Instant) {
        let generation = scrub.generation();
        let before = self.report().get();
        let lane = Lane::background(&*self.core.world.lanes, "scrub", scrub);
        let scrubbed = self.read_all(&lane, generation).await;
        // If the file was replaced during the pass, the new file already has all its checksums.
        let is_complete = scrubbed.is_none() || lane.call(|scrub| scrub.has_all_checksums()).await;
        if is_complete && std::mem::take(&mut self.scrubbing.lock().is_computing) {
            self.store_checksums();
        }
        if scrubbed != Some(Scrubbed::All) || !is_complete {
            return;
        }
        self.scrubbing.lock().sound_at = Some(self.core.world.clock.now());
        if let Some(before) = before {
            self.recover(generation, &before.text, started).await;
        }
    }

    /// Returns `None` if the file was replaced meanwhile.
    async fn read_all(&self, lane: &Lane<Scrub>, generation: u64) -> Option<Scrubbed> {
        let mut failures = 0;
        while self.core.readers.generation() == generation {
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

    /// Recovers without another node's database, because the main file is intact in spite of the `finding`. That
    /// happens if the corruption was in the WAL, if a checkpoint has overwritten the bad page, or if the error came
    /// from a cable or a cache.
    async fn recover(&self, generation: u64, finding: &str, started: Instant) {
        let decided = self.core.raft.machine.call(move |machine| {
            let is_same = machine.current().generation() == generation;
            (is_same && machine.forget_damage(), is_same && machine.can_rebuild())
        });
        match decided.await {
            (true, _) => {
                tracing::warn!(
                    "all pages match their checksums again, after this: {finding}; check the disk and the memory"
                )
            }
            // Restart only if no other node can help. A repair by another node is better, because it interrupts no
            // client.
            (false, true) if !self.may_be_repaired() => {
                // Limit the rate of restarts, in case the disk corrupts every new WAL.
                sleep_until(started + REST_MIN).await;
                if self.core.readers.generation() != generation {
                    return;
                }
                self.needs_restart.store(true, Ordering::Relaxed);
                let why = format!(
                    "{finding}, but the main file is undamaged, and the log has all writes since; check the disk"
                );
                self.core.fatal.stop(Fault(why));
            }
            _ => {}
        }
    }
}
