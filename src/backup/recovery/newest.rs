//! Decides which state in a store is the newest one of the database that the settings mean.
//!
//! Every cluster that ever had these settings has left its log archive there: predecessors, copies for tests, and the successor of a
//! lost cluster, which makes its first full backup only after five minutes. So the newest full backup identifies the cluster, and
//! another cluster counts only if it was recovered from that cluster's very last state.

use std::time::Duration;

use super::clusters::{Archives, OtherCluster, StoredHeartbeat, archives, first_base};
use super::full_backup::{self, FullBackup};
use super::tail::{self, TimelineEnd};
use crate::archive::restore::OnProgress;
use crate::archive::timelines;
use crate::config::Restore;
use crate::error::RestoreError;
use crate::fetch::Error;
use crate::identity::{self, Origin};
use crate::prefix::LOST_AFTER;
use crate::target::RecoverySource;
use rqlite_base::go::time::rfc3339;
use rqlite_net::objects::{self, Bucket};

pub(crate) struct Newest {
    pub backup: Option<FullBackup>,
    pub(crate) tail: Option<TimelineEnd>,
    /// Which of the two has the newest state.
    pub source: RecoverySource,
    /// Whether both have it.
    pub(crate) are_equal: bool,
    /// See [`super::Recovered::warnings`].
    pub warnings: Vec<String>,
}

impl Newest {
    pub(crate) async fn find(
        bucket: &dyn Bucket,
        settings: &Restore,
        on_progress: OnProgress<'_>,
    ) -> Result<Self, RestoreError> {
        let backup = full_backup::find(bucket, settings).await?;
        let maker = backup.as_ref().and_then(FullBackup::state).map(|state| state.cluster_id);
        let is_foreign = maker.is_none() && backup.as_ref().is_some_and(|backup| backup.labels.is_some());
        let mut newest =
            Self { backup, tail: None, source: RecoverySource::Backup, are_equal: false, warnings: Vec::new() };
        // The log archive keeps the name from the settings when the full backups move to `NAME.CLUSTER`.
        let name = settings.location.name();
        let shared_name = maker.as_ref().and_then(|id| name.strip_suffix(&format!(".{id}")));
        let mut root = timelines::root_of(name);
        let mut chosen = Some(settings.cluster.clone()).filter(|id| !id.is_empty());
        let mut listed = archives(bucket, &root).await;
        if let Some(shared_name) = shared_name
            && listed.as_ref().is_ok_and(Archives::is_empty)
        {
            (root, chosen) = (timelines::root_of(shared_name), maker.clone());
            listed = archives(bucket, &root).await;
        }
        let archives = match listed {
            Ok(archives) if archives.is_empty() => return Ok(newest),
            Ok(archives) => archives,
            Err(error) => {
                // Full backups need neither the right to list objects, nor a store that can list them.
                let is_optional = is_foreign || matches!(error, Error::Store(objects::Error::Forbidden(_)));
                let error = RestoreError::context(format!("cannot look for a log archive in {root}"), error);
                if !is_optional || settings.has_archive || StoredHeartbeat::head(bucket, name).await?.timeline.is_some()
                {
                    return Err(error);
                }
                on_progress(&error.to_string());
                return Ok(newest);
            }
        };
        // An account that may list objects is told if one is missing.
        if let Some(FullBackup { name, labels: None }) = &newest.backup {
            newest.warnings.push(format!("the account may not read {name}, which may be newer than the log archive"));
        }
        let heartbeat = StoredHeartbeat::read(bucket, name).await?;
        if let Some(cluster) = chosen {
            newest.take(bucket, &archives, &cluster, &heartbeat).await?;
            return Ok(newest);
        }
        let owner = maker.or(heartbeat.cluster.clone().filter(|id| is_foreign || archives.contains_key(id)));
        let mut others = OtherCluster::all(bucket, name, &archives, owner.as_deref()).await?;
        let is_known = owner.is_some();
        let oldest = || others.extract_if(.., |other| !other.has_moved).next().map(|other| other.id);
        let Some(mut cluster) = owner.or_else(oldest) else { return Ok(newest) };
        if !is_foreign || !is_known {
            newest.take(bucket, &archives, &cluster, &heartbeat).await?;
        } else if archives.contains_key(&cluster) {
            let advice = format!("to recover from the log archive, set \"cluster\": \"{cluster}\"");
            let labels = newest.backup.as_ref().and_then(|backup| backup.labels.as_ref());
            if !labels.is_some_and(|labels| labels.contains_key(settings.location.index_label())) {
                let why = format!("{name} has lost its metadata, or somebody has replaced it; {advice}");
                return Err(RestoreError::Ambiguous(why));
            }
            newest.warnings.push(format!("rqlite has replaced {name}, so the log archive isn't used; {advice}"));
        }
        while let Some(successor) = newest.successor(&cluster, &mut others, &heartbeat)? {
            on_progress(&format!("cluster {successor} has continued from the end of cluster {cluster}"));
            cluster = successor;
            newest.take(bucket, &archives, &cluster, &heartbeat).await?;
        }
        if !is_known && others.iter().any(|other| !other.has_moved) {
            return Err(ambiguous(&cluster, others.iter().filter(|other| !other.has_moved)));
        }
        let alive = newest.alive(&cluster, &heartbeat);
        let origin = match archives.get(&cluster) {
            Some(timelines) if others.iter().any(|other| other.ended() > alive) => {
                first_base(bucket, timelines).await.ok()
            }
            _ => None,
        };
        let origin = origin.and_then(|base| Origin::parse(base.origin()).end);
        for other in &others {
            let fork =
                origin.as_ref().filter(|(timeline, _)| archives[&other.id].iter().any(|its| its.name == *timeline));
            let advice = format!("to recover that one, set \"cluster\": \"{}\"", other.id);
            match newest.check_other(&cluster, alive, other, fork)? {
                Some(warning) => newest.warnings.push(format!("{warning}; {advice}")),
                None => on_progress(&format!("cluster {} has a log archive here too; {advice}", other.id)),
            }
        }
        Ok(newest)
    }

    /// Takes the newest timeline of `cluster`, and compares it with the full backup.
    async fn take(
        &mut self,
        bucket: &dyn Bucket,
        archives: &Archives,
        cluster: &str,
        heartbeat: &StoredHeartbeat,
    ) -> Result<(), RestoreError> {
        let timelines = archives.get(cluster).map_or(&[][..], Vec::as_slice);
        self.tail = tail::newest(bucket, cluster, timelines, heartbeat.timeline.as_deref()).await?;
        let Some(tail) = &self.tail else { return Ok(()) };
        (self.source, self.are_equal) = (RecoverySource::Archive, false);
        let Some(backup) = &self.backup else { return Ok(()) };
        let Some(state) = backup.state().filter(|state| state.cluster_id == cluster) else { return Ok(()) };
        let has_all = match &tail.last {
            Ok(last) => {
                self.are_equal = state.changed == (last.term, last.index) || tail.state.as_ref() == Some(&state);
                // As in Raft, the later term wins: indexes may go back in a recovery with `peers.json`.
                self.are_equal || state.changed > (last.term, last.index)
            }
            // The object that can't be read begins before the end of the full backup, and probably ends there too.
            Err(why) if tail.highest <= state.changed.1 => {
                if self.time() < tail.written {
                    self.warnings.push(format!("a few writes after {} may be lost: {why}", backup.name));
                }
                true
            }
            Err(_) => false,
        };
        if has_all {
            self.source = RecoverySource::Backup;
        }
        Ok(())
    }

    /// Removes the cluster from `others` that was recovered from the newest state of `cluster`, and returns it.
    fn successor(
        &self,
        cluster: &str,
        others: &mut Vec<OtherCluster>,
        heartbeat: &StoredHeartbeat,
    ) -> Result<Option<String>, RestoreError> {
        // A cluster that began while the first one was still running is a copy for tests.
        let succeeds = |other: &mut OtherCluster| {
            let base = other.first_base.as_ref().ok().filter(|_| !other.has_moved);
            base.is_some_and(|base| base.time >= heartbeat.of(cluster) && self.is_origin(base.origin()))
        };
        let mut found: Vec<OtherCluster> = others.extract_if(.., succeeds).collect();
        if found.len() > 1 {
            return Err(ambiguous(cluster, found.iter()));
        }
        Ok(found.pop().map(|successor| successor.id))
    }

    fn is_origin(&self, origin: &str) -> bool {
        match (Origin::parse(origin), &self.tail) {
            (Origin { end: Some((timeline, index)), .. }, Some(tail)) => {
                timeline == tail.timeline.name && index >= tail.highest
            }
            (Origin { sha256, .. }, _) => {
                self.source == RecoverySource::Backup
                    && self.backup.as_ref().and_then(FullBackup::sha256) == Some(sha256)
            }
        }
    }

    /// Returns when `cluster`, whose state this is, was last known to be running.
    fn alive(&self, cluster: &str, heartbeat: &StoredHeartbeat) -> Duration {
        heartbeat.of(cluster).max(self.time()).max(self.tail.as_ref().map_or(Duration::ZERO, TimelineEnd::ended))
    }

    /// Fails if `other` has probably replaced `cluster`, which ran until `alive`. Returns a warning if it may have. `fork` is the entry
    /// of `other` that `cluster` was recovered from, if it was.
    fn check_other(
        &self,
        cluster: &str,
        alive: Duration,
        other: &OtherCluster,
        fork: Option<&(String, u64)>,
    ) -> Result<Option<String>, RestoreError> {
        let id = &other.id;
        let ended = other.ended();
        if let Some((fork, tail)) = fork.zip(other.newest.as_ref()) {
            // The predecessor was only down, and has outlived what was recovered from it.
            let has_gone_on = tail.timeline.name != fork.0 || tail.highest > fork.1;
            return if has_gone_on && ended > alive { Err(ambiguous(cluster, [other])) } else { Ok(None) };
        }
        let is_written_later = other.written() >= self.tail.as_ref().map_or(alive, |tail| tail.written);
        match &other.first_base {
            _ if other.has_moved => {}
            Ok(base) if base.time <= alive => {}
            Ok(base) if base.origin().is_empty() => {
                return Ok(Some(format!("cluster {id} began later with the same settings, but empty")));
            }
            Ok(_) => return Err(ambiguous(cluster, [other])),
            Err(error) if ended > alive => {
                return Err(RestoreError::Ambiguous(format!(
                    "cluster {id} has later writes than cluster {cluster}, but {error}. To recover without them, set \"cluster\": \
                     \"{cluster}\""
                )));
            }
            Err(error) if is_written_later && !error.affects_one_object() => return Err(error.clone().into()),
            Err(error) if is_written_later && ended.is_zero() => {
                return Ok(Some(format!(
                    "cluster {id} may have later writes, but its log archive can't be read: {error}"
                )));
            }
            Err(_) => {}
        }
        // Either this is a copy for tests that has outlived production, or it is production, and was taken for such a copy.
        Ok((ended > alive + LOST_AFTER).then(|| {
            let alive = rfc3339(Some(alive));
            let ended = rfc3339(Some(ended));
            format!("cluster {cluster} was last alive at {alive}, but cluster {id} has written until {ended}")
        }))
    }

    /// Returns when the full backup was made, or 0.
    fn time(&self) -> Duration {
        self.backup.as_ref().and_then(|backup| identity::time(backup.labels.as_ref()?)).unwrap_or_default()
    }
}

fn ambiguous<'a>(cluster: &str, others: impl IntoIterator<Item = &'a OtherCluster>) -> RestoreError {
    let others = others.into_iter().map(|other| other.id.as_str()).collect::<Vec<_>>().join(", ");
    RestoreError::Ambiguous(format!(
        "several clusters may have the newest state: {cluster} and, later, {others}. Choose one with \"cluster\" in the configuration \
         file; -history shows what each has"
    ))
}
