//! Provides what the log archive (`src/backup/archive`) needs from the leader: the applied log entries, and from time
//! to time a *base backup* of the whole database. A base backup and the entries after it allow point-in-time recovery.
//! A *timeline* is one unbroken sequence of base backups and entries in the archive.
//!
//! The index of the last archived entry is replicated, so that every voter keeps the part of the log that isn't
//! archived yet.

mod stop;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use prost::Message;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use super::ids::{ClusterId, TimelineId};
use super::origin::Origin;
use super::points::EntryId;
use super::points::{DatedEntry, TimelineEntry};
use super::timeline::TimelineState;
use crate::Error;
use crate::leadership::role::Leadership;
use crate::lifecycle::core::Core;
use crate::statements::consistency::Consistency;
use crate::statements::proposer::Proposer;
use crate::transfers::backup::{self, Backups, DatabaseState};
use rqlite_base::version;
use rqlite_base::world::{Lane, UnixTime};
use rqlite_db::command::{Kind, Saved, Settings, for_archive};
use rqlite_db::free_pages::{self, FreePages};
use rqlite_db::past::{Changes, RecentPast};
use rqlite_db::pin::RunningBackup;
use rqlite_raft::applied::{Applied, Times};
use rqlite_raft::convert::{self, log_id};
use rqlite_raft::machine::{Machine, Pinned};
use rqlite_raft::runs;
use rqlite_raft::types::proto;

pub use super::logged_file::LoggedFile;
pub use rqlite_raft::archive::{Archived, Damaged, Decoder};
pub use rqlite_raft::attestation::IndexedDigest;
pub use rqlite_raft::network::elsewhere::may_be_fetched_later;
pub use rqlite_raft::runs::{Run, UNNAMED, is_maintenance};
pub use stop::Debt;
use stop::Stage;

/// How often a boot or a stop checks whether the archive has caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How often a time-travel query asks for an upload while the archive lacks its entry.
const ASK_INTERVAL: Duration = Duration::from_millis(50);

/// Pause before retrying the proposal that ends the archive.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the stored [`TimelineState`] names a timeline that exists in the archive.
pub fn has_begun(timeline: &TimelineId) -> bool {
    matches!(TimelineState::decode(timeline), TimelineState::Begun(_))
}

/// Fills a buffer with the page of this number, counted from 0. Pages are read in ascending order.
pub type ReadPage = Box<dyn FnMut(u32, &mut [u8]) -> io::Result<()> + Send>;

/// The pages of the database, for a base backup.
pub struct BasePages {
    pub page_size: u32,
    pub page_count: u32,
    pub read_page: ReadPage,
    /// Set if the pages come from the log, from which they have to be fetched before they are read.
    pub logged: Option<LoggedFile>,
    /// The pages that have changed since the last base backup that this process began.
    pub changes: Changes,
    pub running: RunningBackup,
}

/// What there is to archive, and how far the archive has got.
#[derive(Clone, Debug)]
pub struct ArchiveProgress {
    /// The term in which this was read.
    pub term: u64,
    pub cluster_id: ClusterId,
    /// The timeline that this database continues; empty if there is none.
    pub timeline: TimelineId,
    /// Index of the last archived entry, as far as the cluster knows.
    pub archived: u64,
    /// Index of the last entry that changed the database.
    pub changed: u64,
    /// Index of the entry that switched the cluster to another SQLite fingerprint. A timeline that began before that
    /// entry ends there.
    pub fingerprint_since: u64,
    /// Indexes of the entries that an operator wants skipped.
    pub skipped: Vec<u64>,
}

/// What a cluster's database began with, and what clients have written to it since.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Descent {
    pub cluster: ClusterId,
    pub origin: Origin,
    /// The newest runs, the oldest first. `None` before format version 9.
    pub runs: Option<Vec<Run>>,
    /// The last entry that was applied.
    pub applied: EntryId,
    /// The location that has had backups of this cluster; empty if none is known.
    pub backup_location: String,
}

impl Descent {
    pub(crate) fn of(applied: &Applied) -> Option<Self> {
        let last = applied.last_change.and(applied.last_applied)?;
        Some(Self {
            cluster: ClusterId::parse(&applied.cluster_id)?,
            origin: Origin::parse(applied.origin()),
            runs: (applied.format_version >= runs::FORMAT_VERSION).then(|| applied.runs.to_vec()),
            applied: EntryId { term: last.leader_id.term, index: last.index },
            backup_location: applied.backup_location.clone(),
        })
    }
}

/// Describes a base backup in the archive.
#[derive(Clone, Debug, Default)]
pub struct BaseBackup {
    /// Term and index of the last entry that the file contains.
    pub term: u64,
    pub index: u64,
    /// Index of the last entry that changed the database.
    pub changed: u64,
    /// The timeline that this database continues.
    pub timeline: TimelineId,
    /// When the entry at `index` was proposed. If that entry has no command, this is the time of
    /// the last earlier entry that has one.
    pub time: UnixTime,
    /// Fingerprint of the SQLite that applies the entries after this base backup.
    pub fingerprint: String,
    /// See [`ArchiveProgress::fingerprint_since`].
    pub fingerprint_since: u64,
    /// Release of rqlited that made the file.
    pub version: String,
    /// The previous timeline, and the index of the last entry that both timelines share. Empty if there is no previous
    /// timeline.
    pub previous: TimelineEntry,
    /// The highest timestamp of any entry since the previous base backup. It can be later than `time`, because
    /// timestamps go backwards after a clock was wrong.
    pub latest: UnixTime,
    /// Whether it stands for a load, so that no replay leads to it.
    pub is_of_load: bool,
    pub(crate) applied: Applied,
}

/// Why the description of a base backup can't be used.
#[derive(Debug, thiserror::Error)]
pub enum InvalidDescription {
    #[error("{0}")]
    Encoding(#[from] prost::DecodeError),
    #[error("{0}")]
    State(#[from] convert::Error),
    #[error("it has no replicated state")]
    NoState,
    #[error("nothing was applied yet")]
    NothingApplied,
}

impl BaseBackup {
    /// Encodes the description for the archive.
    pub fn encode(&self) -> Vec<u8> {
        let message = proto::Base {
            applied: Some((&self.applied).into()),
            version: self.version.clone(),
            previous: self.previous.timeline.to_string(),
            previous_end: self.previous.index,
            latest_ms: self.latest.as_millis(),
            is_of_load: self.is_of_load,
        };
        message.encode_to_vec()
    }

    /// Decodes what [`BaseBackup::encode`] returned.
    pub fn decode(bytes: &[u8]) -> Result<Self, InvalidDescription> {
        let message = proto::Base::decode(bytes)?;
        let applied = Applied::try_from(message.applied.ok_or(InvalidDescription::NoState)?)?;
        let base = Self::new(applied, message.version).ok_or(InvalidDescription::NothingApplied)?;
        let latest = base.latest.max(UnixTime::from_millis(message.latest_ms));
        let previous = TimelineEntry { timeline: message.previous.into(), index: message.previous_end };
        Ok(Self { previous, latest, is_of_load: message.is_of_load, ..base })
    }

    /// Returns the last entry that the file contains.
    pub fn last_entry(&self) -> DatedEntry {
        DatedEntry { index: self.index, time: self.time }
    }

    /// Returns which state of which cluster the file holds.
    pub fn state(&self) -> Option<DatabaseState> {
        backup::state(&self.applied)
    }

    /// Returns what the cluster's database began with.
    pub fn origin(&self) -> Origin {
        Origin::parse(self.applied.origin())
    }

    pub fn times(&self) -> Times {
        self.applied.times
    }

    /// Whether the entries after this base backup are still applied as they were when it was made: neither the SQLite
    /// fingerprint nor the list of skipped entries has changed.
    pub fn fits(&self, progress: &ArchiveProgress) -> bool {
        self.fingerprint_since == progress.fingerprint_since && self.applied.skipped == progress.skipped
    }

    /// Returns `None` if nothing was applied yet.
    pub(crate) fn new(applied: Applied, version: String) -> Option<Self> {
        let last = applied.last_applied?;
        Some(Self {
            term: last.leader_id.term,
            index: last.index,
            changed: applied.last_change.map_or(0, |id| id.index),
            timeline: applied.timeline.clone(),
            time: UnixTime::from_millis(applied.time_ms),
            fingerprint: applied.fingerprint.clone(),
            fingerprint_since: applied.fingerprint_since,
            version,
            previous: Default::default(),
            latest: UnixTime::from_millis(applied.time_ms),
            is_of_load: false,
            applied: Applied { unarchived_loads: Arc::default(), ..applied },
        })
    }
}

/// See [`BaseBackup::version`].
fn release() -> String {
    format!("{} (commit {})", version::RELEASE, version::COMMIT)
}

/// The store's side of the log archive: what the archiver reads, and how far it has got.
pub struct Archive {
    pub(crate) core: Arc<Core>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) consistency: Arc<Consistency>,
    pub(crate) backups: Arc<Backups>,
    /// Notified while a caller waits for the archive to catch up, so that the archiver uploads at once.
    pub(crate) archive_wanted: Notify,
    pub(crate) stage: watch::Sender<Stage>,
    /// Index of the last entry that the log had when this process began.
    pub(crate) inherited_end: u64,
}

impl Archive {
    /// Whether this node knows what there is to archive. A node that skips entries doesn't know, unless it skips them
    /// only because it has abandoned a corrupt database. The entries of old data also wait for the format version to rise.
    pub fn follows_log(&self) -> bool {
        self.proposer.has_writable_format()
            && (self.proposer.applies_all_entries() || self.proposer.has_only_abandoned())
    }

    /// Returns what there is to archive. Fails unless this node [may upload](Self::may_upload).
    pub async fn archive_progress(&self, timeout: Duration) -> Result<ArchiveProgress, Error> {
        let term = self.leadership.term();
        self.unless_alone(self.consistency.log_index(timeout)).await?;
        let applied = self.core.raft.machine.call(|machine| machine.applied().clone()).await;
        let (timeline, archived) = self.position_or(applied.timeline, applied.archived);
        Ok(ArchiveProgress {
            term,
            timeline,
            archived,
            changed: applied.last_change.map_or(0, |id| id.index),
            fingerprint_since: applied.fingerprint_since,
            skipped: applied.skipped,
            cluster_id: applied.cluster_id,
        })
    }

    /// Returns the descent of this node's database, or `None` if nothing was ever written to it.
    pub async fn descent(&self) -> Option<Descent> {
        let descent = self.core.raft.machine.call(|machine| Descent::of(machine.applied())).await;
        // Only the leader of a term may describe it in the object store.
        descent.filter(|descent| !self.is_alone() || descent.applied.term == self.led_term())
    }

    /// Returns this node's digest after the entry at `index`, or after a later one, for standbys to compare theirs with.
    pub fn digest_from(&self, index: u64) -> Option<IndexedDigest> {
        self.core.raft.network.attestation.first_from(index).filter(|_| self.proposer.applies_all_entries())
    }

    /// Replicates that `location` has backups of this cluster.
    pub async fn set_backup_location(&self, location: String) -> Result<(), Error> {
        if !self.is_alone() {
            let settings = Settings { backup_location: Some(location), ..Settings::default() };
            self.proposer.propose(Kind::Settings(settings)).await?;
        }
        Ok(())
    }

    /// Returns the applied entries `from..=upto` in the archive's format. Entries that this node has already purged are
    /// fetched from other voters. The stream yields an error for an entry that no voter has, or that a boot has
    /// discarded.
    pub async fn archived(
        &self,
        from: u64,
        upto: u64,
    ) -> impl Stream<Item = io::Result<Archived>> + Send + Unpin + use<> {
        let stored = |entry: Archived| Archived { command: entry.command.map(for_archive), ..entry };
        self.entries(from, upto).await.map(move |entry| entry.map(stored))
    }

    /// Like [`Self::archived`], but all chunks of loads have their data.
    async fn entries(&self, from: u64, upto: u64) -> impl Stream<Item = io::Result<Archived>> + Send + Unpin + use<> {
        let applied = self.core.raft.machine.call(|machine| machine.applied().clone()).await;
        let discarded = applied.discarded_by_boot.filter(|void| void.index >= from);
        let error =
            discarded.map(|void| Err(io::Error::other(format!("/boot has discarded entries up to {}", void.index))));
        // An empty range makes the stream end after the error.
        let upto = if error.is_some() { 0 } else { upto };
        let skipped: Arc<[u64]> = applied.skipped.into();
        let purged = self.core.raft.state().purged().unwrap_or(log_id(0, 0));
        let here = self.core.raft.log.archived(from.max(purged.index + 1), upto, skipped.clone());
        let elsewhere = self.core.raft.fetch_entries(from, upto, purged);
        let elsewhere = elsewhere.map(move |entry| entry.map(|entry| Archived::of(entry, &skipped)));
        stream::iter(error).chain(elsewhere).chain(here)
    }

    /// Returns the [archived](Self::archived) entry at `index`, or `None` if it is lost. Fails while that is unknown.
    pub async fn entry(&self, index: u64) -> io::Result<Option<Archived>> {
        match self.archived(index, index).await.next().await.transpose() {
            Err(error) if !may_be_fetched_later(&error) => Ok(None),
            entry => entry,
        }
    }

    /// Whether this node's log, or another voter's, has the entry at `index` that was proposed in `term`.
    pub async fn has_entry(&self, term: u64, index: u64) -> io::Result<bool> {
        let purged = self.core.raft.state().purged();
        Ok(purged == Some(log_id(term, index)) || self.entry(index).await?.is_some_and(|entry| entry.term == term))
    }

    /// Waits until the archive, if there is one, has everything that was written before the call. After the timeout,
    /// logs a warning that the archive lacks the last entries.
    pub(crate) async fn wait_for_archive(&self, timeout: Duration) {
        if let Err(lacking) = self.flush(timeout).await {
            tracing::warn!("the log archive will lack {lacking}: the upload didn't finish in time");
        }
    }

    /// Makes the archiver upload now, and waits until the archive has everything that was written before the call.
    /// Returns at once if there is no archive. The error describes what the archive still lacks after the timeout.
    pub async fn flush(&self, timeout: Duration) -> Result<(), String> {
        let wanted = self.last_change();
        let began = Instant::now();
        while let Some(lacking) = self.lacking_up_to(wanted) {
            if began.elapsed() >= timeout {
                return Err(lacking);
            }
            self.archive_wanted.notify_one();
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Describes the writes that the archive doesn't have yet. Returns `None` if it has all writes, or if there is no
    /// archive.
    pub fn lacking(&self) -> Option<String> {
        self.lacking_up_to(self.last_change())
    }

    fn lacking_up_to(&self, wanted: u64) -> Option<String> {
        if self.awaits_first_base() {
            return Some("the first base backup of this timeline, and the writes since".into());
        }
        let (timeline, archived) = self.position();
        (has_begun(&timeline) && archived < wanted).then(|| format!("the log entries {} to {wanted}", archived + 1))
    }

    /// Returns the timeline that this database continues, and the index of its last archived entry.
    pub fn position(&self) -> (TimelineId, u64) {
        let observed = self.core.observed.get();
        self.position_or(observed.applied.timeline.clone(), observed.applied.archived)
    }

    /// Returns the index of the last entry that has changed the database, or 0.
    pub fn last_change(&self) -> u64 {
        self.core.observed.get().applied.last_change.map_or(0, |id| id.index)
    }

    /// Whether the settings of this node ask for an archive.
    pub fn is_wanted(&self) -> bool {
        self.core.options.archives.load(Ordering::Relaxed)
    }

    /// Whether the database has data and is to be archived, but its timeline has no base backup yet.
    pub fn awaits_first_base(&self) -> bool {
        self.is_wanted() && self.last_change() > 0 && !has_begun(&self.position().0)
    }

    /// Returns a value that changes when the database is written to, or the archive advances.
    pub fn activity(&self) -> [u64; 2] {
        [self.last_change(), self.core.observed.get().applied.archived]
    }

    /// See [`Descent::origin`]. This doesn't wait for the writer.
    pub fn origin(&self) -> Origin {
        Origin::parse(self.core.observed.get().applied.origin())
    }

    /// Waits until another task asks for an immediate upload.
    pub async fn archive_wanted(&self) {
        self.archive_wanted.notified().await;
    }

    /// Replicates the index of the last archived entry. `timeline` is `Some` if the database continues a different
    /// timeline from here on. An empty name means that the archive has ended.
    ///
    /// `saved` is a time before which no later write was made. It is `None` if the archive doesn't have the entries,
    /// but merely doesn't need them.
    pub async fn set_archived(
        &self,
        timeline: Option<TimelineId>,
        archived: u64,
        saved: Option<UnixTime>,
    ) -> Result<(), Error> {
        let saved = saved.map(|time| Saved { index: archived, time_ms: time.as_millis() });
        let settings = Settings {
            timeline: timeline.as_deref().map(String::from),
            archived: Some(archived),
            saved,
            ..Settings::default()
        };
        self.unless_alone(async { self.proposer.propose(Kind::Settings(settings)).await.map(drop) }).await?;
        self.note_position(timeline, archived);
        Ok(())
    }

    /// Commits an entry that [ends a segment](rqlite_db::command::ends_segment), and returns its index. `archived` is
    /// the index of the last archived entry.
    pub async fn end_segment(&self, archived: u64) -> Result<u64, Error> {
        let settings = Settings { archived: Some(archived), ..Settings::default() };
        Ok(self.proposer.propose(Kind::Settings(settings)).await?.index)
    }

    /// Records whether this node's reloaded configuration asks for an archive. If it doesn't and this node leads, ends
    /// the archive, so that the nodes stop keeping their logs for it.
    pub async fn set_archives(&self, archives: bool) {
        self.core.options.archives.store(archives, Ordering::Relaxed);
        let has_timeline = || !self.core.observed.get().applied.timeline.is_empty();
        while !archives && self.leadership.is_leader() && has_timeline() {
            let settings = Settings { timeline: Some(String::new()), ..Settings::default() };
            match self.proposer.propose(Kind::Settings(settings)).await {
                Ok(_) => tracing::info!(
                    "the log archive ends here: the configuration file of -auto-backup asks for none any more"
                ),
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Returns the node's recent past: the pages that its recent checkpoints have overwritten.
    pub fn recent_past(&self) -> &Arc<RecentPast> {
        &self.core.past
    }

    /// Starts a base backup of the leader's database. The caller fills in the fields that only the archive knows, such
    /// as the previous timeline.
    pub async fn base_backup(&self, timeout: Duration) -> Result<(BaseBackup, BasePages), Error> {
        let deadline = Instant::now() + timeout;
        self.unless_alone(self.consistency.read_index(timeout)).await?;
        let past = self.core.past.clone();
        let with = move |machine: &Machine| (machine.applied().clone(), past.take_changes());
        let (Pinned { pin, .. }, (applied, mut changes), running) = self.backups.pin_with(deadline, with).await?;

        let page_size = pin.page_size as u32;
        let page_count = (pin.size / u64::from(page_size)) as u32;
        let listed = pin.clone();
        let listing = Lane::background(&*self.core.world.lanes, "backup", ());
        let erases = applied.format_version >= free_pages::FORMAT_VERSION;
        let list = move |_: &mut ()| if erases { FreePages::of(&listed) } else { Ok(FreePages::default()) };
        let free = listing.call(list).await.map_err(Error::io("reading the freelist"))?;
        // A page becomes free without being written.
        changes.pages.iter_mut().for_each(|pages| pages.extend(free.all.iter()));
        let read_page: ReadPage = Box::new(move |number, page| {
            let offset = u64::from(number) * u64::from(page_size);
            pin.read_at(page, offset).map(|()| free.erase(page, offset))
        });
        let pages = BasePages { page_size, page_count, read_page, logged: None, changes, running };
        let base = BaseBackup::new(applied, release()).ok_or(Error::NotReady)?;
        Ok((BaseBackup { timeline: self.position_or(base.timeline.clone(), 0).0, ..base }, pages))
    }

    /// Starts a base backup of the state right after the load at `index`. Fails if no voter's log has that load any more.
    pub async fn base_backup_of_load(&self, index: u64) -> io::Result<(BaseBackup, BasePages)> {
        let loads = self.core.raft.machine.call(|machine| machine.applied().unarchived_loads.clone()).await;
        let unknown = || io::Error::other("the cluster has no record of that load");
        let load = loads.iter().find(|load| load.index == index).ok_or_else(unknown)?;
        let applied = Applied::decode(&load.applied).map_err(io::Error::other)?;
        let base = BaseBackup { is_of_load: true, ..BaseBackup::new(applied, release()).ok_or_else(unknown)? };
        let mut file = LoggedFile::new(load, self.entries(load.load_id, index).await.boxed());
        let (page_size, page_count) = file.begin().await?;
        let pages = BasePages {
            page_size,
            page_count,
            read_page: Box::new(file.reader()),
            logged: Some(file),
            changes: Changes::default(),
            running: self.backups.pins.begin_backup(),
        };
        Ok((base, pages))
    }

    /// Waits until the archive has every change of the database up to the entry at `index`. Returns the index up to
    /// which the archive must be replayed to reach that state, or `None` if the wait takes longer than `timeout`.
    pub async fn wait_until_archived(&self, index: u64, timeout: Duration) -> Option<u64> {
        let reached = || {
            let observed = self.core.observed.get();
            let wanted = index.min(observed.applied.last_change.map_or(0, |id| id.index));
            (observed.applied.archived >= wanted).then_some(wanted)
        };
        let mut end = None;
        let waiting = self.core.observed.wait_or_poll(ASK_INTERVAL, || {
            end = reached();
            if end.is_none() {
                // Only the leader uploads. On other nodes, this has no effect.
                self.wake();
            }
            end.is_some()
        });
        let _ = tokio::time::timeout(timeout, waiting).await;
        end
    }

    /// Makes the archiver upload now instead of after its interval.
    pub fn wake(&self) {
        self.archive_wanted.notify_one();
    }
}
