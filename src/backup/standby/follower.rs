//! Brings the database of a standby up to date.
//!
//! ```text
//! survey, as a recovery does ─┬─ the log leads on ─► read a segment ─► apply what is due ─► compare the digest
//!                             └─ no database, another timeline, a gap, a load, damage ─► install a base backup
//! ```

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::sleep;

use super::context::{Settings, Standby};
use super::route::{self, Route};
use super::survey::Survey;
use crate::access::unpack::Error;
use crate::archive::restoring::log_reader::LogReader;
use crate::archive::restoring::restore::{Access, Replaying};
use crate::archive::timelines::{self, Indexed, Timeline};
use crate::recovery::restore_error::RestoreError;
use rqlite_base::format_version;
use rqlite_base::world::{Event, UnixTime};
use rqlite_db::command::{format_version_of, is_archived_as_base};
use rqlite_db::database::Replacement;
use rqlite_objects::{self as objects, Bucket};
use rqlite_store::archive::{Archived, IndexedDigest};
use rqlite_store::points::{EntryId, TimelineEntry};
use rqlite_store::standby::Position;

/// How often a standby asks for the next segment, for the heartbeat, and whether its [`Survey`] still holds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
const VERSIONS_INTERVAL: Duration = Duration::from_secs(10);

/// Longest pause after a failure.
const BACKOFF_MAX: Duration = Duration::from_secs(10);

impl Standby {
    /// Follows the log archive. Returns after the promotion.
    pub fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let position = self.store.standby().position().await;
            position.iter().for_each(|position| self.store.standby().note_current_at(position.time));
            self.known.lock().position = position;
            let watching = async {
                loop {
                    let _ = self.read_heartbeat().await;
                    sleep(HEARTBEAT_INTERVAL).await;
                }
            };
            let following = async {
                loop {
                    let _turn = self.turn.lock().await;
                    tokio::select! {
                        biased;
                        () = self.store.standby().wait_for_promotion() => return,
                        () = self.turn_wanted.notified() => {}
                        () = self.follow() => {}
                    }
                }
            };
            tokio::select! {
                biased;
                () = watching => {}
                () = following => {}
            }
        })
    }

    /// Never returns. After a failure, a new follower begins where the database is.
    async fn follow(&self) {
        let mut backoff = POLL_INTERVAL;
        loop {
            let error = match Follower::begin(self, self.settings(), self.delay).await {
                Err(error) => error,
                Ok(mut follower) => loop {
                    if let Err(error) = follower.catch_up().await {
                        break error;
                    }
                    backoff = POLL_INTERVAL;
                    sleep(POLL_INTERVAL).await;
                },
            };
            let failure = self.explain(error);
            self.known.lock().failure = Some(failure);
            sleep(backoff).await;
            backoff = BACKOFF_MAX.min(2 * backoff);
            self.reload().await;
        }
    }
}

pub(super) struct Follower<'a> {
    standby: &'a Standby,
    settings: Settings,
    bucket: Arc<dyn Bucket>,
    delay: Duration,
    pub survey: Survey,
    log: Log,
}

/// How far the log of the database's timeline was read.
#[derive(Default)]
struct Log {
    reader: Option<LogReader>,
    /// The entry after the last segment.
    next: Option<u64>,
    /// The entries of that segment that aren't applied yet.
    waiting: VecDeque<Archived>,
    /// A digest of production that the database hasn't reached yet.
    digest: Option<IndexedDigest>,
    /// Why only a base backup leads on from here.
    dead_end: Option<String>,
}

impl<'a> Follower<'a> {
    pub(super) async fn begin(standby: &'a Standby, settings: Settings, delay: Duration) -> Result<Self, RestoreError> {
        let survey = Survey::make(standby, &settings).await?;
        Ok(Self { standby, bucket: settings.bucket()?, settings, delay, survey, log: Log::default() })
    }

    /// Applies everything that the archive has, and that is due.
    pub(super) async fn catch_up(&mut self) -> Result<(), RestoreError> {
        let Standby { world, store, known, .. } = self.standby;
        self.refresh(VERSIONS_INTERVAL).await?;
        let before = store.observed().command_bytes;
        let mut stepped = Ok(true);
        while let Ok(true) = stepped {
            let position = store.standby().position().await;
            known.lock().position.clone_from(&position);
            stepped = Box::pin(self.step(position)).await;
        }
        if store.observed().command_bytes != before && !world.chaos.should_inject("standby: a late checkpoint") {
            store.standby().checkpoint().await?;
        }
        let mut known = known.lock();
        known.download = None;
        // A round that fails has seen the archive too. The way out may be a base backup that only this makes due.
        known.sightings.note(self.ends(), self.standby.delay);
        stepped?;
        known.failure = None;
        known.confirmation().into_iter().for_each(|heartbeat| store.standby().note_current_at(heartbeat.time));
        Ok(())
    }

    /// Reads the segments that no base backup can stand in for, without applying them.
    pub(super) async fn check_log(mut self) -> Result<(), RestoreError> {
        let applied = self.standby.store.standby().position().await.map_or(0, |position| position.index());
        let first = 1 + self.survey.own.bases.iter().map(|base| base.index).fold(applied, u64::max);
        while self.survey.route == Route::Stay && self.read(first.max(self.log.next.unwrap_or(0))).await? {}
        Ok(())
    }

    async fn refresh(&mut self, interval: Duration) -> Result<(), RestoreError> {
        // The name of the next segment is known only from the one before. Until there is one, a listing has to find it.
        if self.survey.refresh(self.standby, &self.settings, interval).await? && self.log.next.is_none() {
            self.log.reader = None;
        }
        Ok(())
    }

    /// Does the next thing that brings the database closer to production. Returns false if there is none.
    async fn step(&mut self, position: Option<Position>) -> Result<bool, RestoreError> {
        if let Some(position) = &position {
            self.compare(position);
        }
        if let Some(timeline) = self.wanted_bases(position.as_ref()) {
            return self.install(timeline, position).await.map(|()| true);
        }
        let position = position.expect("without a database, a base backup is wanted");
        if self.survey.route == Route::Leave || self.standby.store.damage().is_damaged() {
            return Ok(false);
        }
        if let Some(why) = &self.log.dead_end {
            let has_later_base = self.survey.own.bases.iter().any(|base| base.index > position.index());
            let awaits_delay = has_later_base || self.survey.route == Route::Move;
            return if awaits_delay { Ok(false) } else { Err(RestoreError::NotFound(why.clone())) };
        }
        while self.log.waiting.pop_front_if(|entry| entry.index <= position.index()).is_some() {}
        let stepped = if self.log.waiting.is_empty() {
            self.read(position.index() + 1).await
        } else {
            self.apply(position).await
        };
        match stepped {
            Err(RestoreError::Read(
                why @ (Error::Damaged(_) | Error::Store(objects::Error::Missing(_) | objects::Error::Cold(_))),
            )) => {
                self.log.dead_end = Some(why.to_string());
                self.survey = Survey::make(self.standby, &self.settings).await?;
                Ok(true)
            }
            stepped => stepped,
        }
    }

    fn compare(&mut self, position: &Position) {
        let expected = self.log.digest.take_if(|expected| expected.index <= position.index());
        let Some(IndexedDigest { index, digest }) = expected.filter(|it| it.index == position.index()) else { return };
        let mut known = self.standby.known.lock();
        if position.digest == Some(digest) {
            self.standby.world.chaos.note(Event::StandbyChecked);
            (known.checked_index, known.differs_at) = (index, None);
        } else if known.differs_at.is_none() {
            self.standby.world.chaos.note(Event::AttestationFoundWrongData);
            known.differs_at = Some(index);
        }
    }

    /// Returns entries that the archive is known to have.
    fn ends(&self) -> Vec<TimelineEntry> {
        let Survey { own, chosen, end, .. } = &self.survey;
        let read = self.log.waiting.back().map_or(0, |entry| entry.index);
        let base = chosen.bases.last().map_or(0, |base| base.index);
        [(own, read.max(*end)), (chosen, base)]
            .map(|(of, index)| TimelineEntry { timeline: of.name.clone(), index })
            .into()
    }

    fn is_due(&self, timeline: &Timeline, index: u64, time: UnixTime) -> bool {
        self.delay.is_zero()
            || self.standby.world.clock.now().since(time) >= self.delay
            || self.standby.known.lock().sightings.is_old(&timeline.name, index)
    }

    /// If a base backup has to replace the database now, returns its timeline, with only the base backups that would do.
    fn wanted_bases(&self, position: Option<&Position>) -> Option<Timeline> {
        let Survey { route, chosen, own, .. } = &self.survey;
        let is_due = |timeline: &Timeline, Indexed { index, object }: &Indexed| {
            self.is_due(timeline, *index, timelines::times(&object.name).map_or(object.written, |times| times.time))
        };
        let only = |timeline: &Timeline, fits: &dyn Fn(&Indexed) -> bool| {
            let bases: Vec<Indexed> = timeline.bases.iter().filter(|base| fits(base)).cloned().collect();
            (!bases.is_empty()).then(|| Timeline { bases, ..timeline.clone() })
        };
        let Some(position) = position else {
            // If the timeline is younger than the delay, its oldest state comes closest.
            let oldest = || Timeline { bases: Vec::from_iter(chosen.bases.first().cloned()), ..chosen.clone() };
            return Some(only(chosen, &|base| is_due(chosen, base)).unwrap_or_else(oldest));
        };
        let is_damaged = self.standby.store.damage().is_damaged();
        let helps = |base: &Indexed| {
            let known = self.standby.known.lock();
            let is_untried = Some(&base.object.name) > known.repaired_from.as_ref();
            is_damaged
                || known.differs_at.is_some() && is_untried
                || self.log.dead_end.is_some() && base.index > position.index()
        };
        only(chosen, &|base| *route != Route::Stay && is_due(chosen, base))
            .or_else(|| only(own, &|base| helps(base) && (base.index <= position.shown.index || is_due(own, base))))
    }

    /// Replaces the database at `position` with the newest base backup of `timeline` that can be read.
    async fn install(&mut self, timeline: Timeline, position: Option<Position>) -> Result<(), RestoreError> {
        let Standby { world, store, known, .. } = self.standby;
        let database = store.standby();
        let differs = known.lock().differs_at.is_some();
        if differs {
            database.suspend_reads();
        }
        self.log = Log::default();
        let path = database.prepare_download().await?;
        let on_progress = &mut |progress: &str| {
            tracing::info!("standby: {progress}");
            known.lock().download = Some(progress.into());
        };
        let directory = path.parent().expect("it is in the data directory");
        let mut restore =
            Replaying { world, bucket: &self.bucket, directory, access: &Access::Whole, received: &mut 0, on_progress };
        let base = restore.download(&timeline, &timeline.bases, &path).await?;

        let entry = EntryId { term: base.term, index: base.index };
        let shown = position
            .as_ref()
            .map_or(entry, |old| route::first_readable(&self.survey.record, &timeline.name, entry, old));
        let is_repair = differs || store.damage().is_damaged();
        let replacement = if is_repair { Replacement::Repair } else { Replacement::Snapshot };
        database.install(path, timeline.name.clone(), base, shown, replacement).await?;
        tracing::info!("standby: following the log archive from {}/{}", timeline.name, entry.index);
        position.inspect(|_| world.chaos.note(Event::StandbyReplacedDatabase));
        let position = database.position().await;
        {
            let mut known = known.lock();
            known.position = position;
            known.repaired_from = timeline.bases.last().filter(|_| differs).map(|base| base.object.name.clone());
            (known.checked_index, known.differs_at, known.download, known.failure) = (entry.index, None, None, None);
        }
        self.survey = Survey::make(self.standby, &self.settings).await?;
        Ok(())
    }

    /// Reads the next segment on the way to the entry at `wanted`. Returns false at the end of the timeline.
    async fn read(&mut self, wanted: u64) -> Result<bool, RestoreError> {
        let Survey { own, end, .. } = &self.survey;
        let reader = match &mut self.log.reader {
            Some(reader) => reader,
            none => {
                self.standby.store.standby().check_extensions().await?;
                none.insert(LogReader::open(&self.bucket, own, wanted, u64::MAX).await?)
            }
        };
        let first = self.log.next.unwrap_or(wanted);
        let opened = match reader.listed(first).await? {
            Some(listed) => Some(listed?),
            None => reader.unlisted(first).await?,
        };
        let missing = |first| Err(RestoreError::damaged(timelines::missing(&own.directory, first)));
        let Some(mut segment) = opened else { return if wanted <= *end { missing(first) } else { Ok(false) } };
        // Nothing is applied before the end of the segment, because its checksum comes last.
        let mut entries = VecDeque::new();
        while let Some(entry) = segment.next().await? {
            self.log.next = Some(entry.index + 1);
            if entry.index >= wanted {
                entries.push_back(entry);
            }
        }
        if self.log.next.is_none() || (wanted..).zip(&entries).any(|(index, entry)| entry.index != index) {
            return missing(wanted);
        }
        self.log.waiting = entries;
        self.log.digest = self.log.digest.or(segment.digest());
        // A leader changes the record before an upload that changes what a recovery would take.
        self.refresh(POLL_INTERVAL).await.map(|()| true)
    }

    /// Applies the waiting entries that are due. Returns whether there were any.
    async fn apply(&mut self, position: Position) -> Result<bool, RestoreError> {
        let entries = self.due_entries(&position)?;
        if entries.is_empty() {
            return Ok(false);
        }
        self.standby.store.standby().apply(position, entries).await?;
        self.standby.known.lock().failure = None;
        Ok(true)
    }

    /// Returns the waiting entries that are due, up to the next digest. Fails if the first of them can't be applied.
    fn due_entries(&self, position: &Position) -> Result<Vec<Archived>, RestoreError> {
        let database = self.standby.store.standby();
        let upto = self.log.digest.map_or(u64::MAX, |digest| digest.index);
        let is_due = |entry: &Archived| {
            entry.index <= position.shown.index
                || entry.time().is_none_or(|time| self.is_due(&self.survey.own, entry.index, time))
        };
        let obstacle = |Archived { index, command, .. }: &Archived| match command.as_ref()? {
            command if is_archived_as_base(command) => {
                Some(RestoreError::damaged(timelines::missing_load(&self.survey.own.directory, *index)))
            }
            command => (format_version_of(command)? > format_version::LATEST).then(|| {
                RestoreError::Incompatible("production runs a later release of rqlited; upgrade this standby".into())
            }),
        };
        let next = &self.log.waiting[0];
        if !is_due(next) {
            // An entry from a clock that was ahead says nothing about the lag.
            next.time()
                .filter(|time| *time <= self.standby.world.clock.now())
                .inspect(|time| database.note_current_at(*time));
            return Ok(Vec::new());
        }
        obstacle(next).map_or(Ok(()), Err)?;
        let fits = |entry: &&Archived| entry.index <= upto && is_due(entry) && obstacle(entry).is_none();
        Ok(self.log.waiting.iter().take_while(fits).cloned().collect())
    }
}
