//! Uploads one full backup. It becomes visible atomically, and never replaces a newer backup, or another cluster's by
//! mistake.
//!
//! ```text
//! compare the old backup ─► send the new one ─► still the leader? ─► replace the old one, if nobody else has
//!           └► same state: nothing to do
//! ```

use bytes::Bytes;
use futures::{Stream, stream};
use tokio::time::sleep_until;

use super::backup_state::{AutoBackups, BackupMemory};
use super::catalogue::with_time;
use super::duties::QUORUM_TIMEOUT;
use super::embedded;
use super::failure::Failure;
use super::identity::{self, Owner};
use super::prefix::{self, Heartbeat};
use super::publish::{Capabilities, publish, sweep};
use rqlite_base::world::UnixTime;
use rqlite_db::backup::Format;
use rqlite_objects::{Bucket, Error, Labels, ObjectInfo};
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
    /// Names the cluster and its backup prefix.
    pub heartbeat: Heartbeat,
    /// Whether this attempt could read the old backup's metadata.
    pub has_read: bool,
    /// Current time since 1970.
    now: UnixTime,
}

/// The state of the cluster, and the newest backup in the object store.
struct Comparison {
    state: DatabaseState,
    /// Whether the cluster's database was loaded from a file.
    is_loaded: bool,
    name: String,
    /// `None` if there is no backup.
    owner: Option<Owner>,
    /// The object that is going to be replaced, if there is one.
    found: Option<ObjectInfo>,
}

impl<'a> Upload<'a> {
    /// Finds out where the next backup of `cluster` goes.
    pub(crate) async fn prepare(
        backups: &'a AutoBackups,
        bucket: &'a dyn Bucket,
        memory: &'a mut BackupMemory,
        cluster: String,
    ) -> Result<Self, Failure> {
        let world = backups.world.clone();
        let name = backups.location.name();
        let process = backups.store.members().identity().hello().run;
        let name = memory.prefix.find(bucket, name, &cluster).await.map_err(Failure::Head)?.ok_or(Failure::Early)?;
        backups.health().has_seen_owner = memory.prefix.has_seen_owner;
        let now = world.clock.now();
        Ok(Self {
            backups,
            bucket,
            memory,
            heartbeat: Heartbeat { world, name, cluster, process, timeline: backups.timeline() },
            has_read: false,
            now,
        })
    }

    /// Makes the backup, unless the newest one holds the same state. Returns `None` if nothing was ever written to the
    /// database.
    pub(crate) async fn run(&mut self) -> Result<Option<Current>, Failure> {
        let compared = self.compare().await;
        let store = &self.backups.store;
        let settings = &self.backups.job.settings;
        // Only a single-node cluster has to watch for a twin. In a larger cluster, the other members would notice a
        // copy of this node.
        if store.members().is_alone().await == Ok(true) {
            let interval = prefix::heartbeat_interval(settings.interval);
            let capabilities = self.backups.capabilities();
            match self.memory.prefix.wait_for_twin(self.bucket, &self.heartbeat, interval, capabilities).await {
                // If the comparison has failed, report that failure instead of waiting silently.
                Err(Failure::Early) if compared.is_err() => {}
                waited => waited?,
            }
        }
        let Some(Comparison { state, is_loaded, name, owner, found }) = compared? else { return Ok(None) };
        let there = match &owner {
            Some(Owner::Ours(_)) if found.is_none() => self.head(&name).await?,
            _ => found.clone(),
        };
        let settings_labels = identity::settings_labels(&settings.location, settings.history.is_some());
        let is_outdated = there.as_ref().is_some_and(|there| identity::is_outdated(&there.labels, &settings_labels));
        let made_at = there.and_then(|there| identity::time(&there.labels)).filter(|_| settings.is_daily);
        let is_usable = !self.memory.is_damaged && !is_outdated;
        if owner == Some(Owner::Ours(state.clone())) && is_usable {
            self.claim().await?;
            return Ok(Some(Current { name, state, made_at, bytes: None }));
        }
        if let Some(Owner::Ours(there)) = owner.as_ref().filter(|_| is_usable)
            && self.backups.is_recent(there, made_at, &state)
        {
            self.claim().await?;
            return Ok(Some(Current { name, state: there.clone(), made_at, bytes: None }));
        }

        let format = if settings.vacuum { Format::Vacuumed } else { Format::Binary };
        let options = Options { format, compress: settings.compress, noleader: false, timeout: QUORUM_TIMEOUT };
        if let Some(rested_at) = self.memory.rested_at.take().filter(|_| !self.backups.rounds.is_open()) {
            sleep_until(rested_at).await;
        }
        let Some(sealed) = store.backups().sealed_backup(options).await? else { return Ok(None) };
        if let (Some(found), Some(owner)) = (&found, &owner) {
            self.prepare_replacement(found, owner, &state, is_loaded).await?;
        }
        self.claim().await?;
        let replaced = found.as_ref().map_or(0, |found| identity::number(&found.labels));
        // An account that may not list objects doesn't know the numbers of other backups. The log index is therefore a
        // lower bound: within one cluster, it exceeds the earlier numbers.
        let number = self.memory.catalogue.next_number().max(replaced + 1).max(sealed.state.changed.index);
        let mut labels = identity::labels(&settings.location, &sealed.state, &sealed.seal, number, self.now);
        labels.extend(settings_labels);
        let name = &self.heartbeat.name;
        let name = if settings.timestamp { with_time(name, self.now) } else { name.clone() };
        let SealedBackup { state, seal, backup } = sealed;
        // Only the leader uploads, so unfinished uploads of other nodes are abandoned.
        sweep(self.bucket, &self.heartbeat.name, self.now).await;
        let capabilities = self.backups.capabilities();
        let content = content(backup, labels.clone());
        let bytes = publish(self.bucket, &name, labels.clone(), found, capabilities, seal.size, content).await?;
        if settings.timestamp {
            self.memory.catalogue.add(name.clone(), &labels);
        }
        Ok(Some(Current { name, state, made_at: Some(self.now), bytes: Some(bytes) }))
    }

    async fn head(&self, name: &str) -> Result<Option<ObjectInfo>, Failure> {
        prefix::head_if_allowed(self.bucket, name).await.map_err(Failure::Head)
    }

    /// Writes this leader's first heartbeat, unless it has done so already.
    async fn claim(&mut self) -> Result<(), Failure> {
        self.memory.prefix.claim(self.bucket, &self.heartbeat, self.backups.capabilities()).await?;
        self.backups.health().heartbeat = Some(self.heartbeat.clone());
        Ok(())
    }

    /// Returns the state of the database, and the newest backup if there is one. Returns `None` if nothing was ever
    /// written to the database, so there is nothing to back up.
    async fn compare(&mut self) -> Result<Option<Comparison>, Failure> {
        let backups = self.backups;
        let name = &self.heartbeat.name;
        let memory = &mut *self.memory;
        let location = &backups.location;
        let is_timed = backups.job.settings.timestamp;
        let found = if is_timed {
            memory.catalogue.refresh(self.bucket, name, self.now).await.map(|()| None)
        } else {
            embedded::head(self.bucket, name).await
        };
        let Capabilities { is_conditional, may_read } = backups.capabilities();
        let found = match found {
            // S3 also answers "forbidden" if there is no object and the account may not list objects. It is safe to
            // assume that there is none: if there is an object after all, the conditional write fails.
            Err(Error::Forbidden(_)) if is_conditional || !may_read => None,
            found => found.map_err(Failure::Head)?,
        };
        self.has_read = found.is_some();
        // Read the state after the backup's metadata. Otherwise another leader may have written and uploaded in
        // between, and its backup would seem newer than this node's data.
        let Some((state, origin)) = backups.store.backups().state(QUORUM_TIMEOUT).await? else { return Ok(None) };
        let (name, owner) = if is_timed {
            let newest = memory.catalogue.newest_of(&state.cluster_id);
            let there = newest.and_then(|name| memory.catalogue.state(name)).cloned();
            (newest.unwrap_or_default().into(), there.map(Owner::Ours))
        } else {
            let owner = |found: &ObjectInfo| identity::owner(location, &found.labels, &state.cluster_id, &origin);
            (name.clone(), found.as_ref().map(owner))
        };
        // This node never replaces a backup that was once newer than its data. Even if its index has caught up since,
        // its log has diverged from the backup's log.
        if let Some(Owner::Ours(there)) = &owner
            && (is_ahead(there, &state) || memory.ahead.as_ref() == Some(there))
        {
            return Err(Failure::Ahead(there.clone(), location.to_string()));
        }
        Ok(Some(Comparison { state, is_loaded: !origin.is_empty(), name, owner, found }))
    }

    /// Fails if the old backup must not be replaced. Otherwise copies it to another name, unless this cluster has made
    /// it. The cluster that has made it may only be down temporarily, and may have no other backup.
    async fn prepare_replacement(
        &mut self,
        found: &ObjectInfo,
        owner: &Owner,
        state: &DatabaseState,
        is_loaded: bool,
    ) -> Result<(), Failure> {
        let location = &self.backups.location;
        let cluster = || identity::state(&found.labels).map_or("before".into(), |state| state.cluster_id);
        match owner {
            Owner::Ours(_) => Ok(()),
            Owner::Origin => match self.keep_copy(found, &cluster()).await {
                // The account may only write the backup itself.
                Err(Failure::Store(Error::Forbidden(why))) => {
                    self.memory.forbidden_copies += 1;
                    if self.memory.forbidden_copies < COPY_ROUNDS {
                        return Err(Error::Forbidden(why).into());
                    }
                    tracing::warn!(
                        "replacing the backup that this cluster was loaded from, without a copy of it: {why}"
                    );
                    Ok(())
                }
                copied => copied,
            },
            _ if self.backups.job.is_restore_source && !is_loaded => Err(Failure::Refused(format!(
                "this node was to start from the backup in {location}, but did not: that backup is not replaced; load it, \
                 or choose another name"
            ))),
            Owner::Rqlite => match self.keep_copy(found, "rqlite").await {
                // A copy named `NAME.rqlite` exists already: an earlier cluster has made it, and the operator has gone
                // back to rqlite since.
                Err(Failure::Refused(_)) if is_loaded => {
                    self.keep_copy(found, &format!("rqlite.{}", state.cluster_id)).await
                }
                copied => copied,
            },
            Owner::Foreign if self.backups.job.settings.adopt => self.keep_copy(found, &cluster()).await,
            Owner::Foreign => Err(Failure::Refused(format!(
                "{location} is not a backup of this cluster: choose another name, or set \"adopt\": true to have it \
                 copied and replaced"
            ))),
        }
    }

    /// Copies the old backup to a name of its own before it is replaced. Only the newest copy of each cluster is kept.
    async fn keep_copy(&self, found: &ObjectInfo, owner: &str) -> Result<(), Failure> {
        let name = &self.heartbeat.name;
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
                return Err(Failure::Refused(format!(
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
fn content(backup: Backup, labels: Labels) -> impl Stream<Item = Result<Bytes, Failure>> + Send {
    stream::try_unfold((backup, Some(labels)), |(mut backup, labels)| async move {
        match backup.next().await? {
            Some(piece) => {
                let piece = if let Some(labels) = labels { embedded::embed(&labels, piece) } else { piece };
                Ok(Some((Bytes::from(piece), (backup, None))))
            }
            None if backup.is_current(QUORUM_TIMEOUT).await => Ok(None),
            None => Err(Failure::LeadershipLost),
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
