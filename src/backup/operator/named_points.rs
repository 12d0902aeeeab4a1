//! Implements `/recovery-points`: gives a state a name, and lists and removes such names.
//! [`crate::archive::names`] stores them.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::on_demand::DEPOSED;
use crate::access::unpack;
use crate::archive::names::{NamedPoint, Names};
use crate::archive::restoring::recovery_point::RecoveryPoint;
use crate::archive::timelines;
use crate::archive::writing::archiver::Archiver;
use crate::full::memory::AutoBackups;
use crate::leader::publisher_status::QUORUM_TIMEOUT;
use crate::past::ancestry::Ancestry;
use crate::past::time_travel::PITR_OFF;
use rqlite_base::go::time::rfc3339;
use rqlite_objects::Bucket;

/// Pause before asking for the base backup again. It avoids a busy loop: after a failed base backup, rounds succeed
/// immediately for a while, without retrying it.
const PAUSE: Duration = Duration::from_secs(1);

const OTHER_CLUSTER: &str = "another cluster uses the same settings, or has done so in the last five minutes. If it has stopped, ask \
                             again after that time";

const NO_BASE: &str = "at: an earlier recovery point can be named only if it has a base backup of its own. GET /backups lists \
                       these under base_backups and kept";

/// Why a request about names has failed. The messages are written for the client.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The same request would fail again.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Unavailable(String),
}

impl From<unpack::Error> for Error {
    fn from(error: unpack::Error) -> Self {
        Self::Unavailable(error.to_string())
    }
}

fn unavailable(why: impl ToString) -> Error {
    Error::Unavailable(why.to_string())
}

impl AutoBackups {
    /// Gives this `name` to the base backup `at` a recovery point, or else to one with every write that was
    /// acknowledged before the call. Returns when the object store has both. Only the leader may call this.
    pub async fn give_name(
        &self,
        name: &str,
        at: Option<&RecoveryPoint>,
        deadline: Instant,
    ) -> Result<NamedPoint, Error> {
        if let Some(existing) = self.find_name(name).await? {
            return Err(taken(&existing));
        }
        let archiver = self.required_archiver()?;
        let progress = self.store.archive().archive_progress(QUORUM_TIMEOUT).await.map_err(unavailable)?;
        if progress.changed == 0 {
            return Err(Error::Refused("nothing has been written yet, so there is no state to name".into()));
        }
        let stored = async {
            match at {
                Some(at) => self.find_base(archiver, name, at).await,
                None => self.store_base(archiver, name, progress.changed, deadline).await,
            }
        };
        let point = tokio::select! {
            biased;
            () = self.until_deposed() => return Err(unavailable(DEPOSED)),
            stored = timeout_at(deadline, Box::pin(stored)) => stored.map_err(|_| {
                let why = archiver.failure().unwrap_or("its base backup is still being uploaded".into());
                unavailable(format!("no name was given, because the store doesn't have the state yet: {why}"))
            })??,
        };
        // All clusters with these settings share the names, but only the cluster that a recovery would take is sure to
        // keep its base backups. Other clusters therefore can't give names.
        if self.is_contested().await {
            return Err(unavailable(format!("no name was given, because {OTHER_CLUSTER}")));
        }
        let stored = self.open_names()?.add(&point).await?;
        if stored != point {
            return Err(taken(&stored));
        }
        tracing::info!("the recovery point {}/{} is now named {name}", point.timeline, point.index);
        Ok(point)
    }

    /// Returns the base backup `at` a recovery point of this cluster's past, as a point with this `name`.
    async fn find_base(&self, archiver: &Archiver, name: &str, at: &RecoveryPoint) -> Result<NamedPoint, Error> {
        let RecoveryPoint::Entry { timeline, index } = at else { return Err(Error::Refused(NO_BASE.into())) };
        let bucket: Arc<dyn Bucket> = self.bucket().map_err(unavailable)?.into();
        let ancestry = Ancestry::outline(&*bucket, archiver).await?;
        let own = ancestry.past.iter().filter(|own| own.range.timeline.name == *timeline && own.shares(*index));
        let mut roots = own.flat_map(|own| own.range.timeline.roots());
        let root = roots.find(|root| root.index == *index && timelines::is_paged(&root.object.name));
        let point = NamedPoint::new(name, &root.ok_or(Error::Refused(NO_BASE.into()))?.object.name, *index);
        match point.loss(&bucket, &timelines::root(&self.location)).await? {
            Some(loss) => Err(Error::Refused(format!("no name was given, because this state is lost: {loss}"))),
            None => Ok(point),
        }
    }

    /// Waits until the object store has a whole base backup with the change at the index `changed`, and returns it as a
    /// point with this `name`.
    async fn store_base(
        &self,
        archiver: &Archiver,
        name: &str,
        changed: u64,
        deadline: Instant,
    ) -> Result<NamedPoint, Error> {
        archiver.want_base(changed);
        loop {
            archiver.rounds.ask().await;
            if let Some((root, index)) = archiver.base_with(changed) {
                // The base backup may be old, and somebody may have removed its objects since it was made.
                let point = NamedPoint::new(name, &root, index);
                let bucket = self.bucket().map_err(unavailable)?.into();
                if point.loss(&bucket, &timelines::root(&self.location)).await?.is_none() {
                    return Ok(point);
                }
                self.back_up_now(false, deadline).await.map_err(Error::Unavailable)?;
            } else if self.store.damage().is_damaged() {
                return Err(unavailable("the database of this node is damaged, so it makes no base backup"));
            }
            sleep(PAUSE).await;
        }
    }

    pub async fn find_name(&self, name: &str) -> Result<Option<NamedPoint>, Error> {
        Ok(self.open_names()?.find(name).await?)
    }

    /// Returns all named points, the oldest first.
    pub async fn list_names(&self) -> Result<Vec<NamedPoint>, Error> {
        Ok(self.open_names()?.list().await?)
    }

    /// Removes a name. Retention then treats its base backup like any other.
    pub async fn remove_name(&self, name: &str) -> Result<(), Error> {
        let names = self.open_names()?;
        // A test copy of a cluster sees the names that production has given. It must not remove them, because
        // production would then delete their base backups.
        let cluster = self.store.archive().archive_progress(QUORUM_TIMEOUT).await.map_err(unavailable)?.cluster_id;
        let is_foreign = !names.find(name).await.is_ok_and(|found| found.is_none_or(|point| point.cluster == cluster));
        if is_foreign && (self.is_contested().await || !self.job.prefix.is_held()) {
            return Err(unavailable(format!(
                "the name stays, because this cluster hasn't given it, and {OTHER_CLUSTER}"
            )));
        }
        if !names.remove(name).await? {
            return Err(Error::Refused(format!("no recovery point is named {name}")));
        }
        tracing::info!("the name {name} of a recovery point was removed");
        Ok(())
    }

    fn required_archiver(&self) -> Result<&Archiver, Error> {
        self.archiver().ok_or_else(|| Error::Refused(PITR_OFF.into()))
    }

    fn open_names(&self) -> Result<Names, Error> {
        self.required_archiver()?;
        Ok(Names::open(&self.http, &self.location)?)
    }
}

fn taken(point: &NamedPoint) -> Error {
    let name = &point.name;
    let time = rfc3339(Some(point.time()));
    Error::Refused(format!("the name {name} was given to the state of {time}; choose another one, or remove it first"))
}
