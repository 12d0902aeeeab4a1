//! Writes the archive while this node leads.
//!
//! ```text
//! look where the line ends ─► same entry in the log? ─┬─ yes ► packs, and now and then a base
//!                                                     └─ no ─► new line: base, then packs
//! ```

use std::iter;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::Settings;
pub use super::beginning::has_begun;
use super::lines::{self, Line};
use super::ranges::range;
use crate::failure::Failure;
use crate::publisher::{Publisher, QUORUM_TIMEOUT, Work};
use rqlite_base::go::time::rfc3339;
use rqlite_store::history::Progress;

/// Bytes of entries in a pack, before compression. A pack ends with the entry that reaches this size.
pub const PACK: usize = 8 << 20;

/// Longest time between two looks at what the archive has. Then also goes what isn't kept any more.
const LOOK: Duration = Duration::from_secs(3600);

/// The store is asked after this many uploads whether it still has the newest objects.
pub(super) const SEEN: u32 = 3;

/// The log is looked at this often while a pack fills.
const SECOND: Duration = Duration::from_secs(1);

/// After a base has failed, the next attempt waits this many times as long as the failed one took. It waits less for the first base
/// of a line, because nothing can be restored before that.
const REST: u32 = 10;
pub const FIRST_REST: u32 = 1;

/// A new base is due after this time if the database has changed, or after entries that took [`APPLYING_MAX`] to apply.
const BASE_AGE: Duration = Duration::from_secs(24 * 3600);
const APPLYING_MAX: f64 = 3600.0;

/// The archive, as one node writes it.
pub type Archiver = Publisher<Archive>;

/// What only the archive has.
pub struct Archive {
    pub(crate) settings: Settings,
    shown: Mutex<Shown>,
}

/// Values for /status.
#[derive(Clone, Default)]
struct Shown {
    line: String,
    directory: String,
    index: u64,
    /// The first and the last moment that can be restored, and the last one that was proved.
    first: Option<Duration>,
    last: Option<Duration>,
    proved: Option<Duration>,
    gaps: Gaps,
}

impl Shown {
    /// Returns the first and the last time between which everything can be restored.
    fn unbroken(&self) -> [Option<Duration>; 2] {
        let first = self.first.max(self.gaps.unbroken_from);
        [first, self.gaps.unhealed.map_or(self.last, |(_, last)| last.or(first))]
    }
}

/// What the last check has found in the timeline.
#[derive(Clone, Default)]
pub(crate) struct Gaps {
    /// Why recovery points can't be restored, oldest first.
    pub(crate) reasons: Vec<String>,
    /// The newest base backup, if the last of the gaps is behind it: its index, and the last time that can be restored.
    pub(crate) unhealed: Option<(u64, Option<Duration>)>,
    /// The time from which on there is no gap, except for an unhealed one.
    pub(crate) unbroken_from: Option<Duration>,
}

/// What a leader remembers from turn to turn.
pub struct Memory {
    position: Option<Position>,
    /// No base is made before this time, because the last attempt has failed. The second one is for the first base of a line.
    base_after: Instant,
    pub line_after: Instant,
    /// Whether this leader has begun to upload a first base before.
    pub has_tried: bool,
}

/// Where this leader goes on.
pub(crate) struct Position {
    pub line: String,
    pub directory: String,
    /// The first entry that isn't in the archive, and when the one before it was proposed.
    pub next: u64,
    pub time: Duration,
    /// The latest time of an entry since the newest base.
    pub(crate) latest: Duration,
    /// See `Base::previous`.
    pub previous: (String, u64),
    /// Index of the newest base, and when it was made, as time since 1970.
    pub base: (u64, Duration),
    /// Seconds that this process had spent on applying entries when the last base was made.
    pub(crate) applying: f64,
    /// When the end of the line was last compared with this node's log, as time since 1970.
    pub(crate) compared: Duration,
    /// First entry of the newest pack, if there is one.
    pub(crate) pack: Option<u64>,
    /// Number of the next pack.
    pub number: u64,
}

/// Returns the end of a pause that is `times` as long as the time since `began`.
pub(crate) fn rest(began: Instant, times: u32) -> Instant {
    Instant::now() + began.elapsed() * times
}

impl Archive {
    pub(crate) fn new(settings: Settings) -> Self {
        Self { settings, shown: Mutex::default() }
    }
}

impl Archiver {
    /// Goes on with the archive forever.
    pub(crate) async fn watch(&self) {
        let (every, now) = (self.own.settings.every, Instant::now());
        let memory = Memory { position: None, base_after: now, line_after: now, has_tried: false };
        tokio::join!(self.run(every, every * SEEN, memory), self.tidy(), self.watch_gaps());
    }

    fn shown(&self) -> MutexGuard<'_, Shown> {
        self.own.shown.lock()
    }

    /// Returns the directory of the line, while this node writes it.
    pub(super) fn directory(&self) -> Option<String> {
        Some(self.shown().directory.clone()).filter(|directory| !directory.is_empty() && self.age().is_some())
    }

    pub(super) fn show_gaps(&self, gaps: Gaps) {
        self.shown().gaps = gaps;
    }

    /// Returns the number of gaps in the line.
    pub fn gaps(&self) -> usize {
        self.shown().gaps.reasons.len()
    }

    /// Notes that the archive has everything that was written until `time`.
    pub(super) fn show_complete(&self, at: &Position, time: Duration) {
        let mut shown = self.shown();
        if shown.line != at.line {
            shown.gaps = Gaps::default();
        }
        shown.gaps.unhealed.take_if(|(base, _)| *base < at.base.0);
        (shown.line, shown.directory) = (at.line.clone(), at.directory.clone());
        (shown.index, shown.last) = (at.next - 1, Some(at.time));
        let (base, pack) = (lines::base_name(&at.directory, at.base.0), at.pack);
        let mut standing = self.standing();
        standing.complete_at = Some(time);
        standing.newest = iter::once(base).chain(pack.map(|first| lines::pack_name(&at.directory, first))).collect();
    }

    /// Archives what is new. `progress` was read after the time `now`. After a failure, the next turn looks again where the line ends.
    async fn archive(&self, progress: &Progress, now: Duration, memory: &mut Memory) -> Result<(), Failure> {
        let bucket = self.bucket()?;
        let mut at = match memory.position.take().filter(|at| at.line == progress.line) {
            Some(at) if now.abs_diff(at.compared) < self.look_pause() => at,
            known => {
                let mut found = self.find(&*bucket, progress, memory).await?;
                if let Some(known) = known.filter(|at| at.line == found.line) {
                    (found.applying, found.latest) = (known.applying, found.latest.max(known.latest));
                }
                found
            }
        };
        if progress.engine_since > at.base.0 {
            // What follows can't be applied to the bases of this line.
            self.upload_log(&*bucket, &mut at, progress.engine_since).await?;
            at = self.begin(&*bucket, progress, (at.line, at.next - 1), memory).await?;
        }
        if at.next > progress.changed && progress.archived < progress.changed {
            // The answer to the last upload was lost, so the cluster doesn't know of it. Reads of the past wait for that.
            self.store.set_archived(None, at.next - 1).await?;
        }
        self.upload_log(&*bucket, &mut at, progress.changed).await?;
        self.show_complete(&at, now);
        let began = Instant::now();
        if began >= memory.base_after && self.needs_base(&at, progress) {
            let added = self.add_base(&*bucket, &mut at).await;
            if !added.inspect_err(|_| memory.base_after = rest(began, REST))? {
                return Ok(());
            }
        }
        memory.position = Some(at);
        Ok(())
    }

    fn needs_base(&self, at: &Position, progress: &Progress) -> bool {
        if self.shown().gaps.unhealed.is_some() {
            return true;
        }
        // If the clock was wrong, a base too many does no harm.
        let age = self.world.clock.unix_now().abs_diff(at.base.1);
        let is_due = age >= BASE_AGE || self.applying() - at.applying >= APPLYING_MAX;
        progress.changed > at.base.0 && (is_due || self.world.chaos.should_inject("history: another base"))
    }

    /// Looks through the line now and then, while this node writes it. Uploads go on meanwhile, because it takes minutes to
    /// remove what a whole day has left.
    async fn tidy(&self) {
        let (pause, mut last) = (self.look_pause(), None);
        loop {
            sleep(self.own.settings.every).await;
            let Some(directory) = self.directory() else { continue };
            let is_due =
                last.as_ref().is_none_or(|(seen, at): &(_, Instant)| *seen != directory || at.elapsed() >= pause);
            if !is_due {
                continue;
            }
            if let Err(failure) = self.look(&directory).await {
                tracing::warn!("cannot look through the history in {directory} and remove what isn't kept: {failure}");
            }
            last = Some((directory, Instant::now()));
        }
    }

    /// Time between two looks at what the archive has. If a cluster from a copy of this disk goes on with the line, this one
    /// notices it before what shows it is removed.
    fn look_pause(&self) -> Duration {
        self.own.settings.keep.map_or(LOOK, |keep| LOOK.min(keep / 10))
    }

    /// Removes what isn't kept any more, and finds out what can be restored.
    async fn look(&self, directory: &str) -> Result<(), Failure> {
        let bucket = self.bucket()?;
        let mut line = Line::open(&*bucket, directory).await?;
        let cleaned = match self.own.settings.keep {
            Some(keep) => line.clean_up(&*bucket, keep).await,
            None => Ok(()),
        };
        let range = range(&*bucket, line).await?;
        let mut shown = self.shown();
        (shown.first, shown.proved) = range.map_or((None, None), |range| (Some(range.first.1), range.proved));
        Ok(cleaned?)
    }

    /// Returns for how many seconds this process has applied entries.
    pub(super) fn applying(&self) -> f64 {
        self.metrics.times.apply.times.sum()
    }

    /// Returns the first and the last moment that can be restored, and up to when the history was proved, since 1970. 0: not
    /// known.
    pub fn restorable(&self) -> [Duration; 3] {
        let shown = self.shown();
        let [first, last] = shown.unbroken();
        [first, last, shown.proved].map(Option::unwrap_or_default)
    }

    /// Returns `history` in /status.
    pub(crate) fn status(&self) -> Value {
        let (shown, standing) = (self.shown().clone(), self.standing().clone());
        let [first, last] = shown.unbroken();
        let unhealed = shown.gaps.unhealed.and(shown.gaps.reasons.last()).cloned();
        json!({
            "line": shown.line,
            "index": shown.index,
            "complete_at": rfc3339(standing.complete_at),
            "restorable_from": rfc3339(first),
            "restorable_to": rfc3339(last),
            "proved_up_to": rfc3339(shown.proved),
            "gaps": shown.gaps.reasons,
            "last_error": standing.error.or(unhealed).unwrap_or_default(),
        })
    }
}

impl Work for Archiver {
    type Memory = Memory;

    const FAILED: &'static str = "cannot add to the history beside";

    async fn turn(&self, memory: &mut Memory) -> Result<(), Failure> {
        if !self.store.is_able() {
            Self::forget(memory);
            return Err(Failure::Early);
        }
        let now = self.world.clock.unix_now();
        let progress = self.store.archive_progress(QUORUM_TIMEOUT).await?;
        if progress.changed > 0 {
            self.archive(&progress, now, memory).await?;
        }
        let mut standing = self.standing();
        (standing.complete_at, standing.error) = (Some(now), None);
        Ok(())
    }

    /// Returns when a pack is full, or somebody waits for the archive.
    async fn wanted(&self) {
        let before = self.store.command_bytes();
        while self.store.command_bytes() - before < PACK as u64
            && timeout(SECOND, self.store.archive_wanted()).await.is_err()
        {}
    }

    fn forget(memory: &mut Memory) {
        (memory.position, memory.has_tried) = Default::default();
    }

    fn lost(name: &str) -> String {
        format!("somebody has removed {name}, so moments of the history are lost")
    }
}
