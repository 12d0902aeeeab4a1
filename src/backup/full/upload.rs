//! Uploads one full backup. It becomes visible atomically, and never replaces a newer backup, or another cluster's by
//! mistake.
//!
//! ```text
//! compare the old backup ─► send the new one ─► still the leader? ─► replace the old one, if nobody else has
//!           └► same state: nothing to do
//! ```

use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, stream};
use parking_lot::Mutex;
use tokio::time::sleep_until;

use super::catalogue::stamp;
use super::memory::{AutoBackups, BackupMemory, UploadProgress};
use crate::access::embedded;
use crate::access::identity;
use crate::access::pending_object::{Capabilities, publish, sweep};
use crate::leader::prefix::Choice;
use crate::leader::publisher_status::QUORUM_TIMEOUT;
use crate::leader::round_error::RoundError;
use crate::lineage::record::{Place, Status};
use crate::lineage::recorder::View;
use crate::recovery::full_backup::{self, FullBackup};
use rqlite_base::world::UnixTime;
use rqlite_db::backup::Format;
use rqlite_objects::{Bucket, Error, Labels, ObjectInfo, remove_unless_locked};
use rqlite_store::Store;
use rqlite_store::backup::{Backup, DatabaseState, Options, SealedBackup};

/// Label of a copy: the version of the object that was copied.
pub(crate) const COPY_OF: &str = "rqlite-copy-of";

/// Number of rounds in which the object store must forbid copying the old backup before it is replaced without a copy.
/// Replacing it can't be undone, and a short burst of 403 responses doesn't prove that a permission is missing.
const COPY_ROUNDS: u32 = 3;

/// A backup that holds the current state, or one that is recent enough.
pub(crate) struct Current {
    pub name: String,
    pub state: DatabaseState,
    /// When it was made, if that is known.
    pub(crate) made_at: Option<UnixTime>,
    /// Compressed size of the upload. `None` if the backup was there already.
    pub bytes: Option<u64>,
}

/// An attempt to make a backup.
pub(crate) struct Upload<'a> {
    backups: &'a AutoBackups,
    bucket: &'a dyn Bucket,
    memory: &'a mut BackupMemory,
    /// The name of the backup, without a time.
    pub prefix: String,
    /// Whether this attempt could read the old backup's metadata.
    pub has_read: bool,
    /// Current time since 1970.
    now: UnixTime,
}

/// Where a backup goes, and the newest backup that is there.
struct Target {
    place: Place,
    newest: Option<(FullBackup, ObjectInfo)>,
    /// Whether this node's own log has led to that backup.
    is_own: bool,
}

impl<'a> Upload<'a> {
    pub(crate) fn new(backups: &'a AutoBackups, bucket: &'a dyn Bucket, memory: &'a mut BackupMemory) -> Self {
        let prefix = backups.location.name().into();
        Self { backups, bucket, memory, prefix, has_read: false, now: backups.world.clock.now() }
    }

    /// Makes the backup, unless the newest one holds the same state. Returns `None` if nothing was ever written to the
    /// database.
    pub(crate) async fn run(&mut self) -> Result<Option<Current>, RoundError> {
        let Target { place, newest, is_own } = self.target().await?;
        let AutoBackups { store, recorder, .. } = self.backups;
        let settings = &self.backups.job.settings;
        let Some(state) = store.backups().state(QUORUM_TIMEOUT).await? else { return Ok(None) };
        let settings_labels = identity::settings_labels(&settings.location, settings.history.is_some());
        if let Some((backup, ObjectInfo { labels, .. })) = &newest
            && let Some(there) = backup.state()
            && is_own
            && !self.memory.is_damaged
            && !identity::is_outdated(labels, &settings_labels)
            && (there == state || self.backups.is_recent(&there, identity::time(labels), &state))
        {
            recorder.explain(&place, there.changed.index).await?;
            let made_at = identity::time(labels);
            return Ok(Some(Current { name: backup.name.clone(), state: there, made_at, bytes: None }));
        }

        let format = if settings.vacuum { Format::Vacuumed } else { Format::Binary };
        let options = Options { format, compress: settings.compress, noleader: false, timeout: QUORUM_TIMEOUT };
        if let Some(rested_at) = self.memory.rested_at.take()
            && !self.backups.rounds.is_open()
        {
            sleep_until(rested_at).await;
        }
        let checks_all =
            !settings.vacuum && self.backups.capabilities().may_read && self.backups.verifies_next(self.memory);
        let progress = Arc::new(Mutex::new(UploadProgress::default()));
        self.backups.backup_status().upload = Arc::downgrade(&progress);
        let Some(SealedBackup { state, seal, checked, backup }) =
            store.backups().sealed_backup(options, checks_all).await?
        else {
            return Ok(None);
        };
        self.memory.checked = checked.map(|outcome| (seal.sha256.clone(), outcome));
        let (stamp, replaced) = if settings.timestamp { (stamp(self.now), None) } else { (String::new(), newest) };
        if let Some((old, found)) = &replaced
            && !is_own
        {
            self.save(old, found, &state).await?;
        }
        let view =
            recorder.update(&|record, leader| record.announce_backup(leader, &place, state.changed, &stamp)).await?;
        // An account that may not read doesn't know the numbers of other backups. The log index is therefore a lower
        // bound: within one cluster, it exceeds the earlier numbers.
        let number = state.changed.index.max(view.record.number + 1);
        let mut labels = identity::labels(&settings.location, &state, &seal, number, self.now);
        labels.extend(settings_labels);
        labels.extend(identity::lineage_labels(view.leader.history.at(state.changed).last, &view.leader.origin));
        let name = full_backup::stamped(&self.prefix, &stamp);
        // Only the leader uploads, so unfinished uploads of other nodes are abandoned.
        sweep(self.bucket, &self.prefix, self.now).await;
        let capabilities = self.backups.capabilities();
        progress.lock().total_bytes = seal.size;
        let content = content(&self.backups.store, backup, labels.clone(), progress.clone());
        let replaced = replaced.map(|(_, found)| found);
        let bytes = publish(self.bucket, &name, labels.clone(), replaced, capabilities, seal.size, content).await?;
        // A recovery also finds a backup that isn't confirmed, and the recorder reports its failure.
        drop(
            recorder
                .update(&|record, leader| record.confirm_backup(leader, &place, state.changed, &stamp, number))
                .await,
        );
        if settings.timestamp {
            self.memory.catalogue.add(name.clone(), &labels);
        } else if place == Place::Backups && !is_own {
            self.remove_side_backup(&view).await;
        }
        Ok(Some(Current { name, state, made_at: Some(self.now), bytes: Some(bytes) }))
    }

    async fn target(&mut self) -> Result<Target, RoundError> {
        let backups = self.backups;
        // A timestamped backup replaces nothing, so only a listing shows what others have added.
        if backups.job.settings.timestamp {
            backups.recorder.look_at_others().await?;
        }
        let choice = match backups.job.prefix.choice() {
            Some(Choice::Hold) => Choice::Hold,
            _ => backups.beat().await?,
        };
        // The log archive protects the writes meanwhile.
        if choice == Choice::Wait && backups.archiver().is_some() && !backups.rounds.is_open() {
            return Err(RoundError::Early);
        }
        if choice == Choice::Hold
            && let Some(target) = self.examine(Place::Backups).await?
        {
            return Ok(target);
        }
        self.examine(Place::SideBackups).await?.ok_or(RoundError::Forked)
    }

    /// Looks at the newest backup in `place`. Returns `None` if it has writes that this cluster lacks, and that nobody
    /// has set aside.
    async fn examine(&mut self, place: Place) -> Result<Option<Target>, RoundError> {
        let backups = self.backups;
        let mut view = backups.recorder.refresh().await?;
        self.prefix = backups.job.prefix.name(&place, &view.leader.cluster);
        let Ok(own) = view.record.own_source(&view.leader, &place) else { return Ok(None) };
        let mut stamps = vec![String::new()];
        if backups.job.settings.timestamp {
            stamps = own.map(|own| view.record.sources[own].backups.clone()).unwrap_or_default();
            stamps.retain(|stamp| !stamp.is_empty());
        }
        let Capabilities { is_conditional, may_read } = backups.capabilities();
        for name in stamps.iter().rev().map(|stamp| full_backup::stamped(&self.prefix, stamp)) {
            let found = match embedded::head(self.bucket, &name).await {
                // S3 also answers "forbidden" if there is no object and the account may not list objects. It is safe to
                // assume that there is none: if there is an object after all, the conditional write fails.
                Err(Error::Forbidden(_)) if is_conditional || !may_read => None,
                found => found.map_err(RoundError::Head)?,
            };
            let Some(found) = found else { continue };
            self.has_read = true;
            let backup = FullBackup::new(name, &found);
            let is_own = |View { record, leader, .. }: &View| {
                let has_source = matches!(record.own_source(leader, &place), Ok(Some(_)));
                has_source && backup.maker() == leader.cluster && leader.writes.contains(&backup.writes())
            };
            if !is_own(&view) {
                backups.recorder.look_again();
                view = backups.recorder.refresh().await?;
            }
            let mut sources =
                view.record.sources.iter().filter(|source| source.place == place && source.status == Status::Open);
            let lacks = |writes| !view.leader.writes.contains(&writes);
            let is_needed = lacks(backup.writes())
                && sources.any(|source| backup.belongs_to(source) && lacks(source.history.at(backup.entry())));
            let is_own = is_own(&view);
            return Ok((!is_needed).then_some(Target { place, is_own, newest: Some((backup, found)) }));
        }
        Ok(Some(Target { place, newest: None, is_own: false }))
    }

    /// Removes the backup that this cluster has made while it waited for the name. A failure only leaves it there.
    async fn remove_side_backup(&self, View { record, leader, .. }: &View) {
        if let Ok(Some(_)) = record.own_source(leader, &Place::SideBackups) {
            let name = self.backups.job.prefix.name(&Place::SideBackups, &leader.cluster);
            if let Err(error) = remove_unless_locked(self.bucket, &name).await {
                tracing::info!("{name} isn't needed any more, but can't be removed: {error}");
            }
        }
    }

    /// Copies a backup that somebody else has made to another name, before this cluster replaces it with its `state`.
    async fn save(&mut self, old: &FullBackup, found: &ObjectInfo, state: &DatabaseState) -> Result<(), RoundError> {
        let owner = match old.state() {
            Some(old) if old.cluster_id == state.cluster_id => format!("{}.{}", old.cluster_id, old.changed.index),
            Some(old) => old.cluster_id.to_string(),
            None if found.labels.contains_key(self.backups.location.index_label()) => "rqlite".into(),
            None => "before".into(),
        };
        let is_contained = self.backups.recorder.view().is_some_and(|view| view.leader.writes.contains(&old.writes()));
        match self.keep_copy(found, &owner).await {
            // An earlier cluster has used that name, for example before the operator went back to rqlite.
            Err(RoundError::Refused(_)) => self.keep_copy(found, &format!("{owner}.{}", state.cluster_id)).await,
            // The account may only write the backup itself.
            Err(RoundError::Store(Error::Forbidden(why))) if is_contained && old.state().is_some() => {
                self.memory.forbidden_copies += 1;
                if self.memory.forbidden_copies < COPY_ROUNDS {
                    return Err(Error::Forbidden(why).into());
                }
                tracing::warn!("replacing the backup that this cluster was loaded from, without a copy of it: {why}");
                Ok(())
            }
            copied => copied,
        }
    }

    /// Copies the old backup to a name of its own before it is replaced. Only the newest copy of each cluster is kept.
    async fn keep_copy(&self, found: &ObjectInfo, owner: &str) -> Result<(), RoundError> {
        let name = &self.prefix;
        let copy = format!("{name}.{owner}");
        let mut labels = found.labels.clone();
        labels.insert(COPY_OF.into(), found.version.trim_matches('"').into());
        let there = match self.bucket.head(&copy).await {
            // S3 also answers "forbidden" if there is no such object and the account may not list objects. It is safe
            // to assume that there is none, because the write is conditional.
            Err(Error::Forbidden(_)) if self.backups.capabilities().is_conditional => None,
            there => there?,
        };
        if let Some(there) = &there {
            // An earlier attempt has made the copy, or the other cluster has come back and uploaded a newer backup
            // under that name.
            if there.labels == labels || is_newer(&there.labels, &labels) {
                return Ok(());
            }
            if !is_older_copy(&there.labels, &labels) {
                return Err(RoundError::Refused(format!(
                    "cannot copy {name} to {copy}, which exists already: rename one of them"
                )));
            }
        }
        let (read, content) = self.bucket.read(name).await?;
        if read.version != found.version {
            return Err(Error::Changed.into());
        }
        publish(self.bucket, &copy, labels, there, self.backups.capabilities(), found.size, content).await?;
        tracing::warn!("{name} was not written by this cluster; copied it to {copy} before replacing it");
        Ok(())
    }
}

/// Returns the bytes of a backup with these `labels`. Fails at the end if this node lost leadership meanwhile: another
/// leader may have acknowledged writes that the backup lacks.
fn content(
    store: &Store,
    backup: Backup,
    labels: Labels,
    progress: Arc<Mutex<UploadProgress>>,
) -> impl Stream<Item = Result<Bytes, RoundError>> + Send {
    stream::try_unfold((backup, Some(labels), progress), move |(mut backup, labels, progress)| async move {
        // The log archive has a stop's last writes sooner, and needs the link for them.
        if store.archive().is_wanted() && store.archive().is_stopping() {
            return Err(RoundError::Early);
        }
        match backup.next().await? {
            Some(piece) => {
                let piece = if let Some(labels) = labels { embedded::embed(&labels, piece) } else { piece };
                progress.lock().bytes = backup.read_bytes;
                Ok(Some((Bytes::from(piece), (backup, None, progress))))
            }
            None if backup.is_current(QUORUM_TIMEOUT).await => Ok(None),
            None => Err(RoundError::LeadershipLost),
        }
    })
}

/// Whether the state `there` has a change that `other` lacks, in the same log. Terms and indexes never decrease in a
/// log.
fn is_ahead(there: &DatabaseState, other: &DatabaseState) -> bool {
    let is_same_log = there.cluster_id == other.cluster_id && there.incarnation == other.incarnation;
    is_same_log && (there.changed.term > other.changed.term || there.changed.index > other.changed.index)
}

/// Whether the object with the labels `there` holds a newer state than `other`, in the same log.
fn is_newer(there: &Labels, other: &Labels) -> bool {
    identity::state(there).zip(identity::state(other)).is_some_and(|(there, other)| is_ahead(&there, &other))
}

/// Whether the object with the labels `there` is an earlier copy of a backup of the same cluster. A backup that the
/// cluster uploaded itself is not a copy.
fn is_older_copy(there: &Labels, new: &Labels) -> bool {
    let cluster = |labels: &Labels| identity::state(labels).map(|state| state.cluster_id);
    there.contains_key(COPY_OF) && cluster(there).is_some() && cluster(there) == cluster(new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rqlite_store::points::EntryId;

    /// A node that runs from an old disk has a higher term after some restarts.
    #[test]
    fn a_restart_brings_no_lost_change_back() {
        let state = |(term, index)| DatabaseState {
            cluster_id: "c".into(),
            incarnation: String::new(),
            changed: EntryId { term, index },
        };
        for (there, ours, is_newer) in [((3, 9), (3, 9), false), ((3, 9), (5, 7), true), ((3, 9), (5, 12), false)] {
            assert_eq!(is_ahead(&state(there), &state(ours)), is_newer, "{there:?} {ours:?}");
        }
    }

    #[test]
    fn only_older_copies_of_the_same_cluster_are_replaced() {
        let backup = |cluster: &str, index: u64| {
            Labels::from([
                (identity::CLUSTER.to_string(), cluster.to_string()),
                ("rqlite-changed".to_string(), format!("1-{index}")),
            ])
        };
        let copy = |cluster, index| {
            let mut labels = backup(cluster, index);
            labels.insert(COPY_OF.into(), "version".into());
            labels
        };
        for (there, is_kept, is_replaced) in [
            (copy("c", 5), false, true),
            (copy("c", 9), true, true),
            (copy("d", 5), false, false),
            // The cluster itself has uploaded these, so they aren't copies.
            (backup("c", 5), false, false),
            (backup("c", 9), true, false),
            (Labels::new(), false, false),
        ] {
            let new = copy("c", 7);
            assert_eq!((is_newer(&there, &new), is_older_copy(&there, &new)), (is_kept, is_replaced), "{there:?}");
        }
    }
}
