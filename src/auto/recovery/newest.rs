//! Decides which state in a store is the newest one of the database that the settings mean.
//!
//! Every cluster that ever had these settings has left its log archive there: predecessors, copies for tests, and the successor of a lost
//! cluster, which makes its first whole backup only after five minutes. So the newest whole backup says whose database it is, and another
//! cluster counts only if it was recovered from the very end of that one.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::TryStreamExt;

use super::timeline::{self, Timeline};
use super::whole::{self, WholeBackup};
use super::{Source, text};
use crate::auto::config::Restore;
use crate::auto::fetch::Error;
use crate::auto::history::lines::{self, Line};
use crate::auto::history::restore::Tell;
use crate::auto::home::{LINE, sign_of};
use crate::auto::identity::{self, CLUSTER, Origin};
use crate::objects::{self, Bucket, split};
use crate::store::history::Base;

pub struct Newest {
    pub backup: Option<WholeBackup>,
    pub timeline: Option<Timeline>,
    /// Which of the two has the newest state.
    pub source: Source,
    /// Whether both have it.
    pub are_equal: bool,
    /// See [`super::Recovered::doubts`].
    pub doubts: Vec<String>,
}

/// What the heartbeat beside the backups says.
#[derive(Default)]
struct Heartbeat {
    cluster: Option<String>,
    line: Option<String>,
    /// By the store's clock.
    written: Duration,
}

/// A cluster with a log archive that may go on from the newest state so far.
struct Candidate {
    id: String,
    /// When its oldest base backup was written, by the store's clock.
    began: Duration,
    base: Result<Base, Error>,
}

/// The timelines in a store, by their clusters.
type Archives = BTreeMap<String, Vec<Line>>;

impl Newest {
    pub async fn find(bucket: &dyn Bucket, settings: &Restore, tell: Tell<'_>) -> Result<Self, String> {
        let backup = whole::find(bucket, settings).await?;
        let maker = backup.as_ref().and_then(WholeBackup::state).map(|state| state.cluster_id);
        let is_foreign = maker.is_none() && backup.as_ref().is_some_and(|backup| backup.labels.is_some());
        let mut newest = Self { backup, timeline: None, source: Source::Backup, are_equal: false, doubts: Vec::new() };
        // The log archive keeps the name from the settings when the whole backups move to `NAME.CLUSTER`.
        let name = settings.place.name();
        let shared_name = maker.as_ref().and_then(|id| name.strip_suffix(&format!(".{id}")));
        let (mut root, mut chosen) = (lines::root_of(name), Some(settings.cluster.clone()).filter(|id| !id.is_empty()));
        let mut listed = archives(bucket, &root).await;
        if let Some(shared_name) = shared_name
            && listed.as_ref().is_ok_and(Archives::is_empty)
        {
            (root, chosen) = (lines::root_of(shared_name), maker.clone());
            listed = archives(bucket, &root).await;
        }
        let archives = match listed {
            Ok(archives) if archives.is_empty() => return Ok(newest),
            Ok(archives) => archives,
            Err(error) => {
                let why = format!("cannot look for a log archive in {root}: {error}");
                // Whole backups need neither the right to list objects, nor a store that can list them.
                let is_optional = is_foreign || matches!(error, Error::Store(objects::Error::Forbidden(_)));
                if !is_optional || settings.has_history || Heartbeat::look(bucket, name).await?.line.is_some() {
                    return Err(why);
                }
                tell(&why);
                return Ok(newest);
            }
        };
        let heartbeat = Heartbeat::read(bucket, name).await?;
        if let Some(cluster) = chosen {
            newest.take(bucket, &archives, &cluster, &heartbeat).await?;
            return Ok(newest);
        }
        let owner = maker.or(heartbeat.cluster.clone().filter(|id| is_foreign || archives.contains_key(id)));
        let mut others = candidates(bucket, name, &archives, owner.as_deref()).await?;
        let is_known = owner.is_some();
        let Some(mut cluster) = owner.or_else(|| (!others.is_empty()).then(|| others.remove(0).id)) else {
            return Ok(newest);
        };
        if is_foreign && is_known {
            newest.doubts.extend(archives.contains_key(&cluster).then(|| {
                format!(
                    "another program has replaced {name}, so the log archive isn't used; to recover from that, set \"cluster\": \
                     \"{cluster}\""
                )
            }));
        } else {
            newest.take(bucket, &archives, &cluster, &heartbeat).await?;
        }
        while let Some(successor) = newest.successor(&cluster, &mut others, &heartbeat)? {
            tell(&format!("cluster {successor} has gone on from the end of cluster {cluster}"));
            cluster = successor;
            newest.take(bucket, &archives, &cluster, &heartbeat).await?;
        }
        if !is_known && !others.is_empty() {
            return Err(unclear(&cluster, others.iter()));
        }
        newest.check_others(&cluster, &others, &heartbeat, tell)?;
        Ok(newest)
    }

    /// Takes the newest timeline of `cluster`, and compares it with the whole backup.
    async fn take(
        &mut self,
        bucket: &dyn Bucket,
        archives: &Archives,
        cluster: &str,
        heartbeat: &Heartbeat,
    ) -> Result<(), String> {
        let lines = archives.get(cluster).map_or(&[][..], Vec::as_slice);
        self.timeline = timeline::newest(bucket, cluster, lines, heartbeat.line.as_deref()).await?;
        let Some(timeline) = &self.timeline else { return Ok(()) };
        (self.source, self.are_equal) = (Source::Archive, false);
        let Some(backup) = &self.backup else { return Ok(()) };
        let Some(state) = backup.state().filter(|state| state.cluster_id == cluster) else { return Ok(()) };
        let has_all = match &timeline.last {
            Ok(last) => {
                self.are_equal = state.changed == (last.term, last.index) || timeline.state.as_ref() == Some(&state);
                // As in Raft, the later term wins: indexes may go back in a recovery with `peers.json`.
                self.are_equal || state.changed > (last.term, last.index)
            }
            // The object that can't be read begins before the end of the whole backup, and probably ends there too.
            Err(why) if timeline.highest <= state.changed.1 => {
                if self.time() < timeline.written {
                    self.doubts.push(format!("a few writes after {} may be lost: {why}", backup.name));
                }
                true
            }
            Err(_) => false,
        };
        if has_all {
            self.source = Source::Backup;
        }
        Ok(())
    }

    /// Removes the cluster from `others` that was recovered from the newest state of `cluster`, and returns it.
    fn successor(
        &self,
        cluster: &str,
        others: &mut Vec<Candidate>,
        heartbeat: &Heartbeat,
    ) -> Result<Option<String>, String> {
        // A cluster that began while the first one still lived is a copy for tests.
        let succeeds = |other: &mut Candidate| {
            other.began >= heartbeat.of(cluster) && other.base.as_ref().is_ok_and(|base| self.is_origin(base.origin()))
        };
        let mut found: Vec<Candidate> = others.extract_if(.., succeeds).collect();
        if found.len() > 1 {
            return Err(unclear(cluster, found.iter()));
        }
        Ok(found.pop().map(|successor| successor.id))
    }

    fn is_origin(&self, origin: &str) -> bool {
        match (Origin::parse(origin), &self.timeline) {
            (Origin { end: Some((line, index)), .. }, Some(timeline)) => {
                line == timeline.line.name && index >= timeline.highest
            }
            (Origin { sha256, .. }, _) => {
                self.source == Source::Backup && self.backup.as_ref().and_then(WholeBackup::sha256) == Some(sha256)
            }
        }
    }

    /// Fails if another cluster may have taken the place of `cluster`, although it didn't begin with its newest state.
    fn check_others(
        &mut self,
        cluster: &str,
        others: &[Candidate],
        heartbeat: &Heartbeat,
        tell: Tell<'_>,
    ) -> Result<(), String> {
        let ended =
            self.timeline.as_ref().map_or(Duration::ZERO, |timeline| timeline.written).max(heartbeat.of(cluster));
        let last = self.timeline.as_ref().and_then(|timeline| timeline.last.as_ref().ok());
        let time = self.time().max(last.map_or(Duration::ZERO, |last| last.time));
        for other @ Candidate { id, began, base } in others {
            let advice = format!("to recover that one, set \"cluster\": \"{id}\"");
            match base {
                // In a copy of the store, the times of the objects may be in any order. So the clocks of the nodes have to agree.
                Ok(base) if *began >= ended && base.time > time && base.origin().is_empty() => {
                    self.doubts.push(format!("cluster {id} began later with the same settings, but empty; {advice}"));
                }
                Ok(base) if *began >= ended && base.time > time => return Err(unclear(cluster, [other].into_iter())),
                Err(error) if *began >= ended && !error.is_of_object() => return Err(text(error)),
                Err(error) if *began >= ended => {
                    self.doubts.push(format!("cluster {id} began later, but its log archive can't be read: {error}"));
                }
                _ => tell(&format!("cluster {id} has a log archive here too; {advice}")),
            }
        }
        Ok(())
    }

    /// Returns when the whole backup was made, or 0.
    fn time(&self) -> Duration {
        self.backup.as_ref().and_then(|backup| identity::time(backup.labels.as_ref()?)).unwrap_or_default()
    }
}

fn unclear<'a>(cluster: &str, others: impl Iterator<Item = &'a Candidate>) -> String {
    let others = others.map(|other| other.id.as_str()).collect::<Vec<_>>().join(", ");
    format!(
        "several clusters may have the newest state: {cluster} and, later, {others}. Choose one with \"cluster\" in the configuration \
         file; -history shows what each has"
    )
}

async fn archives(bucket: &dyn Bucket, root: &str) -> Result<Archives, Error> {
    let mut archives = Archives::new();
    for line in lines::lines(bucket, root).await? {
        let cluster = line.directory[root.len()..].split('/').next().unwrap_or_default().to_string();
        archives.entry(cluster).or_default().push(line);
    }
    Ok(archives)
}

/// Returns all clusters but `owner` and those whose whole backups have a name of their own, the oldest first.
async fn candidates(
    bucket: &dyn Bucket,
    name: &str,
    archives: &Archives,
    owner: Option<&str>,
) -> Result<Vec<Candidate>, String> {
    let mut found = Vec::new();
    for (id, lines) in archives.iter().filter(|(id, _)| Some(id.as_str()) != owner) {
        if Heartbeat::find(bucket, &format!("{name}.{id}")).await?.is_some() {
            continue;
        }
        let oldest = lines.iter().min_by_key(|line| line.bases.first().map_or(u64::MAX, |(index, _)| *index));
        let oldest = oldest.expect("a cluster is known by its timelines");
        let began = oldest.bases.first().map_or(Duration::ZERO, |(_, base)| base.written);
        found.push(Candidate { id: id.clone(), began, base: oldest.beginning(bucket).await });
    }
    found.sort_by_key(|candidate| candidate.base.as_ref().map_or(candidate.began, |base| base.time));
    Ok(found)
}

impl Heartbeat {
    /// Returns when the heartbeat beside the backups of `name` was written, if there is one.
    async fn find(bucket: &dyn Bucket, name: &str) -> Result<Option<Duration>, String> {
        let sign = sign_of(name);
        let listed: Vec<_> = bucket.below(split(&sign).0, "").try_collect().await.map_err(text)?;
        Ok(listed.into_iter().find(|object| object.name == sign).map(|object| object.written))
    }

    async fn look(bucket: &dyn Bucket, name: &str) -> Result<Self, String> {
        let mut labels = match bucket.look(&sign_of(name)).await {
            Err(objects::Error::Forbidden(_)) => return Ok(Self::default()),
            found => found.map_err(text)?.map(|found| found.labels).unwrap_or_default(),
        };
        Ok(Self { cluster: labels.remove(CLUSTER), line: labels.remove(LINE), written: Duration::ZERO })
    }

    async fn read(bucket: &dyn Bucket, name: &str) -> Result<Self, String> {
        let Some(written) = Self::find(bucket, name).await? else { return Ok(Self::default()) };
        Ok(Self { written, ..Self::look(bucket, name).await? })
    }

    /// Returns when `cluster` was last known to live, or 0.
    fn of(&self, cluster: &str) -> Duration {
        if self.cluster.as_deref() == Some(cluster) { self.written } else { Duration::ZERO }
    }
}
