//! Uploads one backup. It becomes visible whole or not at all, and never replaces a newer backup, or another cluster's
//! by mistake.
//!
//! ```text
//! look at the old backup ─► send the new one ─► still the leader? ─► replace the old one, if nobody else has
//!           └► same state: nothing to do
//! ```

use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, stream};

use super::catalogue::with_time;
use super::copies::{Backups, Memory};
use super::failure::Failure;
use super::home::{self, Sign};
use super::identity::{self, Owner};
use super::publish::{Abilities, publish, sweep};
use super::publisher::QUORUM_TIMEOUT;
use rqlite_net::objects::{Bucket, Error, Found, Labels};
use rqlite_storage::db::backup::Format;
use rqlite_store::backup::{Backup, Options, Sealed, State};

/// Label of a copy: the version of the object that was copied.
const COPY_OF: &str = "rqlite-copy-of";

/// A backup that holds the current state, or one that is recent enough.
pub(crate) struct Current {
    pub name: String,
    pub state: State,
    /// When it was made, as time since 1970, if that is known.
    pub(crate) made_at: Option<Duration>,
    /// Bytes that were sent, so after compression. `None` if the backup was there already.
    pub bytes: Option<u64>,
}

/// An attempt to make a backup.
pub(crate) struct Upload<'a> {
    backups: &'a Backups,
    bucket: &'a dyn Bucket,
    memory: &'a mut Memory,
    /// The cluster, and where its backups go.
    pub sign: Sign,
    /// Whether the store has shown the old backup to this attempt.
    pub has_read: bool,
    /// Current time since 1970.
    now: Duration,
}

/// The state of the cluster, and the newest backup in the store.
struct Look {
    state: State,
    /// Whether the cluster's database was loaded from a file.
    is_loaded: bool,
    name: String,
    /// `None` if there is no backup.
    whose: Option<Owner>,
    /// The object that is going to be replaced, if there is one.
    found: Option<Found>,
}

impl<'a> Upload<'a> {
    /// Finds out where the next backup of `cluster` goes.
    pub(crate) async fn prepare(
        backups: &'a Backups,
        bucket: &'a dyn Bucket,
        memory: &'a mut Memory,
        cluster: String,
    ) -> Result<Self, Failure> {
        let (world, name, process) =
            (backups.world.clone(), backups.place.name(), backups.store.identity().hello().run);
        let name = memory.home.find(bucket, name, &cluster).await.map_err(Failure::Look)?.ok_or(Failure::Early)?;
        let now = world.clock.unix_now();
        Ok(Self {
            backups,
            bucket,
            memory,
            sign: Sign { world, name, cluster, process, line: backups.line() },
            has_read: false,
            now,
        })
    }

    /// Makes the backup, unless the newest one holds the same state. Returns `None` if nothing was ever written to the database.
    pub(crate) async fn run(&mut self) -> Result<Option<Current>, Failure> {
        let (looked, store, settings) = (self.look().await, &self.backups.store, &self.backups.own.settings);
        // Other members would notice a copy of this node.
        if store.is_alone().await == Ok(true) {
            match self.memory.home.wait_for_twin(self.bucket, &self.sign, home::every(settings.interval)).await {
                // Another failure is told meanwhile.
                Err(Failure::Early) if looked.is_err() => {}
                waited => waited?,
            }
        }
        let Some(Look { state, is_loaded, name, whose, found }) = looked? else { return Ok(None) };
        if whose == Some(Owner::Ours(state.clone())) && !self.memory.is_damaged {
            self.claim().await?;
            let made_at = self.made_at(&name).await?;
            return Ok(Some(Current { name, state, made_at, bytes: None }));
        }
        if let Some(Owner::Ours(there)) = whose.as_ref().filter(|_| !self.memory.is_damaged)
            && let made_at = self.made_at(&name).await?
            && self.backups.is_recent(there, made_at, &state)
        {
            self.claim().await?;
            return Ok(Some(Current { name, state: there.clone(), made_at, bytes: None }));
        }

        let format = if settings.vacuum { Format::Vacuumed } else { Format::Binary };
        let options = Options { format, compress: settings.compress, noleader: false, timeout: QUORUM_TIMEOUT };
        let Some(sealed) = store.sealed_backup(options).await? else { return Ok(None) };
        if let (Some(found), Some(whose)) = (&found, &whose) {
            self.prepare_replacement(found, whose, is_loaded).await?;
        }
        self.claim().await?;
        let replaced = found.as_ref().map_or(0, |found| identity::number(&found.labels));
        // An account that may not list objects doesn't know the other numbers. In one cluster, the index of an entry is higher.
        let number = self.memory.catalogue.next_number().max(replaced + 1).max(sealed.state.changed.1);
        let labels = identity::labels(&settings.place, &sealed.state, &sealed.seal, number, self.now);
        let name = &self.sign.name;
        let name = if settings.timestamp { with_time(name, self.now) } else { name.clone() };
        let Sealed { state, seal, backup } = sealed;
        // Only the leader uploads, so nobody will finish what others have begun.
        sweep(self.bucket, &self.sign.name, self.now).await;
        let (abilities, content) = (self.backups.abilities(), content(backup));
        let bytes = publish(self.bucket, &name, labels.clone(), found, abilities, seal.size, content).await?;
        if settings.timestamp {
            self.memory.catalogue.add(name.clone(), &labels);
        }
        Ok(Some(Current { name, state, made_at: Some(self.now), bytes: Some(bytes) }))
    }

    /// Returns when the backup `name` was made, if backups are daily. Otherwise that doesn't matter.
    async fn made_at(&mut self, name: &str) -> Result<Option<Duration>, Failure> {
        if !self.backups.own.settings.is_daily {
            return Ok(None);
        }
        match self.bucket.look(name).await {
            Err(Error::Forbidden(_)) => Ok(None),
            found => Ok(found.map_err(Failure::Look)?.and_then(|found| identity::time(&found.labels))),
        }
    }

    /// Leaves a sign of life in the place, if this leader hasn't done so yet.
    async fn claim(&mut self) -> Result<(), Failure> {
        self.memory.home.claim(self.bucket, &self.sign, self.backups.abilities()).await?;
        self.backups.standing().sign = Some(self.sign.clone());
        Ok(())
    }

    /// Returns the state of the database, and the newest backup if there is one. Returns `None` if nothing was ever
    /// written to the database, so there is nothing to back up.
    async fn look(&mut self) -> Result<Option<Look>, Failure> {
        let (backups, name, memory) = (self.backups, &self.sign.name, &mut *self.memory);
        let (place, is_timed) = (&backups.place, backups.own.settings.timestamp);
        let found = match is_timed {
            true => memory.catalogue.refresh(self.bucket, name, self.now).await.map(|()| None),
            false => self.bucket.look(name).await,
        };
        let Abilities { is_conditional, may_read } = backups.abilities();
        let found = match found {
            // S3 also answers this if there is no object and the account may not list objects. If there is an object
            // after all, the conditional write fails.
            Err(Error::Forbidden(_)) if is_conditional || !may_read => None,
            found => found.map_err(Failure::Look)?,
        };
        self.has_read = found.is_some();
        // Read the state only after looking at the backup: otherwise another leader may have written and uploaded in between,
        // and its backup would seem to be newer than this node's data.
        let Some((state, origin)) = backups.store.state(QUORUM_TIMEOUT).await? else { return Ok(None) };
        let (name, whose) = match is_timed {
            true => {
                let newest = memory.catalogue.newest_of(&state.cluster_id);
                let there = newest.and_then(|name| memory.catalogue.state(name)).cloned();
                (newest.unwrap_or_default().into(), there.map(Owner::Ours))
            }
            false => {
                let whose = |found: &Found| identity::whose(place, &found.labels, &state.cluster_id, &origin);
                (name.clone(), found.as_ref().map(whose))
            }
        };
        // A backup that was newer once is never replaced from here: since then, this node has written another history.
        if let Some(Owner::Ours(there)) = &whose
            && (is_ahead(there, &state) || memory.ahead.as_ref() == Some(there))
        {
            return Err(Failure::Ahead(there.clone(), place.clone()));
        }
        Ok(Some(Look { state, is_loaded: !origin.is_empty(), name, whose, found }))
    }

    /// Fails if the old backup must not be replaced. Otherwise copies it, unless this cluster made it: the other one may only be down, and
    /// have no other backup.
    async fn prepare_replacement(&self, found: &Found, whose: &Owner, is_loaded: bool) -> Result<(), Failure> {
        let place = &self.backups.place;
        let cluster = || identity::state(&found.labels).map_or("before".into(), |state| state.cluster_id);
        match whose {
            Owner::Ours(_) => Ok(()),
            Owner::Origin => match self.set_aside(found, &cluster()).await {
                // The account may only write the backup itself.
                Err(Failure::Store(Error::Forbidden(why))) => {
                    tracing::warn!(
                        "replacing the backup that this cluster was loaded from, without a copy of it: {why}"
                    );
                    Ok(())
                }
                copied => copied,
            },
            _ if self.backups.own.is_restore_source && !is_loaded => Err(Failure::Refused(format!(
                "this node was to start from the backup in {place}, but did not: that backup is not replaced; load it, \
                 or choose another name"
            ))),
            Owner::Rqlite => self.set_aside(found, "rqlite").await,
            Owner::Foreign if self.backups.own.settings.adopt => self.set_aside(found, &cluster()).await,
            Owner::Foreign => Err(Failure::Refused(format!(
                "{place} is not a backup of this cluster: choose another name, or set \"adopt\": true to have it \
                 copied and replaced"
            ))),
        }
    }

    /// Copies the old backup to a name of its own, before it is replaced. Of each cluster, only the newest copy stays.
    async fn set_aside(&self, found: &Found, whose: &str) -> Result<(), Failure> {
        let name = &self.sign.name;
        let aside = format!("{name}.{whose}");
        let mut labels = found.labels.clone();
        labels.insert(COPY_OF.into(), found.version.trim_matches('"').into());
        let there = match self.bucket.look(&aside).await {
            // S3 also answers this if there is no such object and the account may not list objects. The write has a condition.
            Err(Error::Forbidden(_)) if self.backups.abilities().is_conditional => None,
            there => there?,
        };
        if let Some(there) = &there {
            // An earlier attempt has made the copy, or that cluster has come back and made a newer backup there.
            if there.labels == labels || is_newer(&there.labels, &labels) {
                return Ok(());
            }
            if !is_older_copy(&there.labels, &labels) {
                return Err(Failure::Refused(format!(
                    "cannot copy {name} to {aside}, which exists already: rename one of them"
                )));
            }
        }
        let (read, content) = self.bucket.read(name).await?;
        if read.version != found.version {
            return Err(Error::Changed.into());
        }
        publish(self.bucket, &aside, labels, there, self.backups.abilities(), found.size, content).await?;
        tracing::warn!("{name} was not written by this cluster; copied it to {aside} before replacing it");
        Ok(())
    }
}

/// Returns the bytes of a backup. At the end, fails if this node hasn't led all the time: another leader may have acknowledged writes that
/// the backup lacks.
fn content(backup: Backup) -> impl Stream<Item = Result<Bytes, Failure>> + Send {
    stream::try_unfold(backup, |mut backup| async move {
        match backup.next().await? {
            Some(piece) => Ok(Some((Bytes::from(piece), backup))),
            None if backup.is_current(QUORUM_TIMEOUT).await => Ok(None),
            None => Err(Failure::LeadershipLost),
        }
    })
}

/// Whether the state `there` has a change that `other` lacks, in the same log. Neither terms nor indexes go back in a log.
fn is_ahead(there: &State, other: &State) -> bool {
    let is_same_log = there.cluster_id == other.cluster_id && there.incarnation == other.incarnation;
    is_same_log && (there.changed.0 > other.changed.0 || there.changed.1 > other.changed.1)
}

/// Whether the object with the labels `there` holds a newer state than `other`, in the same log.
fn is_newer(there: &Labels, other: &Labels) -> bool {
    identity::state(there).zip(identity::state(other)).is_some_and(|(there, other)| is_ahead(&there, &other))
}

/// Whether the object with the labels `there` is a copy that was made earlier, of another backup of the same cluster. What the cluster
/// itself has uploaded is no copy.
fn is_older_copy(there: &Labels, new: &Labels) -> bool {
    let cluster = |labels: &Labels| identity::state(labels).map(|state| state.cluster_id);
    there.contains_key(COPY_OF) && cluster(there).is_some() && cluster(there) == cluster(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node that runs from an old disk has a higher term after some restarts.
    #[test]
    fn a_restart_brings_no_lost_change_back() {
        let state = |changed| State { cluster_id: "c".into(), incarnation: String::new(), changed };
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
            // The cluster itself has made these.
            (backup("c", 5), false, false),
            (backup("c", 9), true, false),
            (Labels::new(), false, false),
        ] {
            let new = copy("c", 7);
            assert_eq!((is_newer(&there, &new), is_older_copy(&there, &new)), (is_kept, is_replaced), "{there:?}");
        }
    }
}
