//! Keeps two running clusters from overwriting one full backup. This has no part in what a recovery takes.
//!
//! The cluster that makes its full backups under the name in the settings, `NAME`, *holds* that name, and keeps
//! rewriting a small object beside them: the *heartbeat*. Any other cluster makes its backups under `NAME.CLUSTER`. The
//! name is free when its holder has stopped cleanly, or when the heartbeat has stayed the same for a while. Times of
//! different machines are never compared, because clocks may be wrong.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::round_error::RoundError;
use crate::access::identity::{self, CLUSTER, TIME};
use crate::config;
use crate::lineage::record::Place;
use crate::lineage::recorder::{Change, Recorder, View};
use crate::lineage::rule::Role;
use rqlite_base::go;
use rqlite_base::world::{UnixTime, World};
use rqlite_objects::{Bucket, Condition, Error, Labels, ObjectInfo, put_versioned};
use rqlite_store::Store;
use rqlite_store::archive::has_begun;
use rqlite_store::ids::ClusterId;
use rqlite_store::points::TimelineEntry;

/// The heartbeat is rewritten as often as backups are made, within these limits.
const HEARTBEAT_INTERVAL_MIN: Duration = Duration::from_secs(1);
pub(crate) const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(55);

/// The name is free if the heartbeat stays the same for this long. That is longer than a restart or a short outage.
pub(crate) const FREE_AFTER: Duration = Duration::from_secs(5 * 60);

/// That time after a leader with other members has stopped cleanly. One of them may be about to take over.
const HAND_OVER_TIME: Duration = Duration::from_secs(30);

/// Labels of a heartbeat: a text that differs each time, the holder's timeline, and after how many seconds a stop
/// of the holder frees the name.
const NONCE: &str = "rqlite-sign";
pub(crate) const TIMELINE: &str = "rqlite-line";
const RELEASED: &str = "rqlite-released";

/// Label with the index of the last entry that had changed the database when the heartbeat was written.
const CHANGED: &str = "rqlite-changed";

/// Label with the Raft addresses of some voters, if the cluster has several members. Labels have to be short.
const VOTERS: &str = "rqlite-voters";
const VOTERS_MAX: usize = 3;

/// Returns how often the heartbeat is rewritten if a backup is made in each `interval`.
pub(crate) fn heartbeat_interval(interval: Duration) -> Duration {
    interval.clamp(HEARTBEAT_INTERVAL_MIN, HEARTBEAT_INTERVAL_MAX)
}

/// Returns the name of the heartbeat beside the backups of `name`.
///
/// The heartbeat has a directory of its own. If the object store is a file system, one file holds the labels of all
/// objects in a directory, and not every file system has the locks that protect this file. In the directory of the
/// backups, the frequent writes of the heartbeat could therefore overwrite a backup's labels.
pub(crate) fn heartbeat_name(name: &str) -> String {
    format!("{name}.owner/sign")
}

/// Returns what a heartbeat with these `labels` says about the database: its last change, as of which time.
pub(crate) fn last_change(labels: &Labels) -> Option<(TimelineEntry, UnixTime)> {
    let entry =
        TimelineEntry { timeline: labels.get(TIMELINE)?.as_str().into(), index: labels.get(CHANGED)?.parse().ok()? };
    Some((entry, identity::time(labels)?))
}

/// If the holder has stopped, returns for how long another node of its cluster may still take over.
pub(crate) fn released_after(labels: &Labels) -> Option<Duration> {
    labels.get(RELEASED)?.parse().ok().map(Duration::from_secs)
}

/// Returns the address of a node that still runs in the cluster whose heartbeat is beside the backups of `name`.
pub(crate) async fn find_survivor(bucket: &dyn Bucket, name: &str, store: &Store) -> Result<Option<String>, Error> {
    let labels = head_if_allowed(bucket, &heartbeat_name(name)).await?.map(|found| found.labels).unwrap_or_default();
    for address in labels.get(VOTERS).map_or("", String::as_str).split_terminator(',').take(VOTERS_MAX) {
        let hello = store.members().client().probe(address).await;
        if hello.is_some_and(|hello| labels.get(CLUSTER) == Some(&hello.cluster_id)) {
            return Ok(Some(address.into()));
        }
    }
    Ok(None)
}

/// Returns the metadata of a heartbeat or a backup.
pub(crate) async fn head_if_allowed(bucket: &dyn Bucket, name: &str) -> Result<Option<ObjectInfo>, Error> {
    match bucket.head(name).await {
        // The account may not read, or the object doesn't exist: S3 gives the same answer to accounts that may not list
        // objects.
        Err(Error::Forbidden(_)) => Ok(None),
        found => found,
    }
}

/// Who holds the name, by the heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holder {
    This,
    /// There is no heartbeat, or a person has set its cluster aside.
    Nobody,
    /// Another cluster, which has released the name or fallen silent.
    Gone,
    /// Another cluster, which may be running.
    Other,
}

/// What decides where a cluster's full backups go.
#[derive(Clone, Copy, Debug)]
struct Facts {
    holder: Holder,
    role: Role,
    /// Whether this cluster has ever seen the heartbeat of another one change.
    ran_beside: bool,
    /// Whether clients have written to it.
    is_written: bool,
    /// Whether `adopt` is set, and is no leftover.
    may_adopt: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Choice {
    Hold,
    /// Promote this cluster, and then hold the name.
    Adopt,
    StayBeside,
    /// The name will probably be free soon.
    Wait,
}

fn choose(Facts { holder, role, ran_beside, is_written, may_adopt }: Facts) -> Choice {
    // A test copy must not take the name, nor promote itself, because production restarts.
    let may_be_restart = holder == Holder::Gone && ran_beside;
    match (holder, role) {
        (_, Role::SetAside) => Choice::StayBeside,
        (Holder::Other, _) if !ran_beside && (role == Role::Current || may_adopt) => Choice::Wait,
        (Holder::Other, _) => Choice::StayBeside,
        (_, Role::Current) if is_written || !may_be_restart => Choice::Hold,
        _ if may_adopt && !may_be_restart => Choice::Adopt,
        (Holder::This, _) => Choice::Hold,
        _ => Choice::StayBeside,
    }
}

/// Writes or watches the heartbeat.
pub(crate) struct Prefix {
    world: World,
    store: Store,
    settings: config::Backup,
    recorder: Arc<Recorder>,
    /// The last choice, and the term in which it was made.
    choice: Mutex<Option<(u64, Choice)>>,
    watch: tokio::sync::Mutex<Watch>,
}

#[derive(Default)]
struct Watch {
    /// The version of the heartbeat that this process has written last.
    written: Option<String>,
    /// The heartbeat of another cluster, and since when it has been the same.
    seen: Option<(Labels, Instant)>,
    is_released: bool,
}

impl Prefix {
    pub(crate) fn new(world: &World, store: &Store, settings: &config::Backup, recorder: Arc<Recorder>) -> Self {
        let (world, store, settings) = (world.clone(), store.clone(), settings.clone());
        Self { world, store, settings, recorder, choice: Mutex::default(), watch: Default::default() }
    }

    /// Returns this leader's last choice.
    pub(crate) fn choice(&self) -> Option<Choice> {
        let (term, choice) = (*self.choice.lock())?;
        (term == self.store.leadership().term()).then_some(choice)
    }

    pub(crate) fn is_held(&self) -> bool {
        self.choice() == Some(Choice::Hold)
    }

    /// Returns the name of the full backups that `cluster` makes in `place`.
    pub(crate) fn name(&self, place: &Place, cluster: &ClusterId) -> String {
        let name = self.settings.location.name();
        if *place == Place::SideBackups { format!("{name}.{cluster}") } else { name.into() }
    }

    /// Reads the heartbeat, chooses by the `view`, and renews the heartbeat if this cluster holds the name. If the
    /// object store `enforces_conditions`, the holder needn't read its own heartbeat.
    pub(crate) async fn beat(
        &self,
        bucket: &dyn Bucket,
        mut view: Arc<View>,
        enforces_conditions: bool,
    ) -> Result<Choice, RoundError> {
        let mut watch = self.watch.lock().await;
        if watch.is_released {
            return Err(RoundError::Early);
        }
        let term = self.store.leadership().term();
        let cluster = view.leader.cluster.clone();
        let (holder, condition) = match watch.written.take() {
            Some(version) if enforces_conditions && self.is_held() => (Holder::This, Condition::Matches(version)),
            _ => self.find_holder(bucket, &mut watch, &mut view).await?,
        };
        let View { record, leader, .. } = &*view;
        let adopt = self.settings.adopt;
        let mut choice = choose(Facts {
            holder,
            role: leader.role,
            ran_beside: record.ran_beside.contains(&cluster),
            is_written: leader.writes.last != leader.history.inherited.last,
            may_adopt: adopt && record.may_adopt(leader),
        });
        if matches!(choice, Choice::Hold | Choice::Adopt) {
            watch.seen = None;
            watch.written = self.write(bucket, &cluster, condition, false).await?;
            if record.clone().note_holder(leader, adopt) {
                let note: Change<'_> = &|record, leader| {
                    if choice == Choice::Adopt {
                        tracing::warn!("\"adopt\" is set, so this cluster sets the other clusters in the store aside");
                        record.promote(leader);
                    }
                    Ok(record.note_holder(leader, adopt))
                };
                self.recorder.update(note).await?;
            }
            choice = Choice::Hold;
        }
        *self.choice.lock() = Some((term, choice));
        Ok(choice)
    }

    /// Returns the holder, and the condition for replacing its heartbeat.
    async fn find_holder(
        &self,
        bucket: &dyn Bucket,
        watch: &mut Watch,
        view: &mut Arc<View>,
    ) -> Result<(Holder, Condition), RoundError> {
        let name = heartbeat_name(self.settings.location.name());
        let (found, if_missing) = match bucket.head(&name).await {
            // The account can't tell whether there is one.
            Err(Error::Forbidden(_)) => (None, Condition::None),
            found => (found.map_err(RoundError::Head)?, Condition::Absent),
        };
        let Some(ObjectInfo { labels, version, .. }) = found else {
            // A cluster doesn't lose the name because somebody has removed its heartbeat.
            let is_own = view.record.last_named().is_some_and(|source| source.cluster == view.leader.cluster);
            return Ok((if is_own { Holder::This } else { Holder::Nobody }, if_missing));
        };
        let holder = match labels.get(CLUSTER) {
            Some(holder) if *holder == view.leader.cluster => return Ok((Holder::This, Condition::None)),
            Some(holder) if view.record.is_set_aside(&holder.as_str().into()) => Holder::Nobody,
            None => Holder::Nobody,
            Some(_) => {
                let released = released_after(&labels);
                let has_changed = watch.seen.take_if(|(seen, _)| *seen != labels).is_some();
                if has_changed && released.is_none() && !view.record.ran_beside.contains(&view.leader.cluster) {
                    *view = self
                        .recorder
                        .update(&|record, leader| Ok(record.ran_beside.insert(leader.cluster.clone())))
                        .await?;
                }
                let (_, since) = watch.seen.get_or_insert((labels, Instant::now()));
                if since.elapsed() >= released.unwrap_or(FREE_AFTER) { Holder::Gone } else { Holder::Other }
            }
        };
        Ok((holder, Condition::Matches(version)))
    }

    /// Frees the name because this node stops. If the cluster goes on, its next leader holds the name again.
    pub(crate) async fn release(&self, bucket: &dyn Bucket) -> Result<(), Error> {
        let mut watch = self.watch.lock().await;
        if !std::mem::replace(&mut watch.is_released, true)
            && let Some(view) = self.recorder.view()
            && self.is_held()
            && let Some(found) = head_if_allowed(bucket, &heartbeat_name(self.settings.location.name())).await?
            && found.labels.get(CLUSTER).is_some_and(|holder| *holder == view.leader.cluster)
        {
            self.write(bucket, &view.leader.cluster, Condition::Matches(found.version), true).await?;
        }
        Ok(())
    }

    /// Writes the heartbeat, and returns its version.
    async fn write(
        &self,
        bucket: &dyn Bucket,
        cluster: &ClusterId,
        condition: Condition,
        releases: bool,
    ) -> Result<Option<String>, Error> {
        let name = self.settings.location.name();
        let nonce = format!("{}{:016x}", self.store.members().identity().process(), self.world.entropy.next_u64());
        // The ETag of an object depends only on its body, so the body contains the nonce too.
        let text = format!(
            "Cluster {cluster} makes backups to {name}. It rewrites this heartbeat periodically, so that no other cluster takes \
             over that name while it is running.\n{nonce}\n"
        );
        let time = go::time::rfc3339(Some(self.world.clock.now()));
        let mut labels =
            Labels::from([(CLUSTER.into(), cluster.to_string()), (NONCE.into(), nonce), (TIME.into(), time)]);
        let timeline = self.store.log().applied_end().timeline;
        if has_begun(&timeline) {
            labels.insert(TIMELINE.into(), timeline.into());
            // Only with a lease does this node know that no other leader has accepted a write.
            if self.store.leadership().has_read_lease() && self.store.archive().follows_log() {
                labels.insert(CHANGED.into(), self.store.archive().last_change().to_string());
            }
        }
        let members = self.store.members().list();
        if members.len() > 1 {
            let voters = members.iter().filter(|member| member.is_voter).map(|member| &*member.node.raft_addr);
            let voters: Vec<&str> = voters.filter(|address| address.is_ascii()).take(VOTERS_MAX).collect();
            labels.insert(VOTERS.into(), voters.join(","));
        }
        if releases {
            let wait = if members.len() > 1 { HAND_OVER_TIME } else { Duration::ZERO };
            labels.insert(RELEASED.into(), wait.as_secs().to_string());
        }
        match put_versioned(bucket, &heartbeat_name(name), &labels, condition, text.into()).await {
            // The account may only write the backups.
            Err(Error::Forbidden(_)) => Ok(None),
            written => written,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_goes_to_a_successor_and_not_to_a_test_copy() {
        let successor = Facts {
            holder: Holder::Other,
            role: Role::Current,
            ran_beside: false,
            is_written: false,
            may_adopt: false,
        };
        let copy = Facts { holder: Holder::Gone, ran_beside: true, ..successor };
        let earlier = Facts { holder: Holder::Gone, role: Role::Conflict, ..successor };
        for (facts, want) in [
            (successor, Choice::Wait),
            (Facts { holder: Holder::Gone, ..successor }, Choice::Hold),
            (Facts { holder: Holder::Other, is_written: true, ..copy }, Choice::StayBeside),
            (copy, Choice::StayBeside),
            (Facts { role: Role::Conflict, may_adopt: true, ..copy }, Choice::StayBeside),
            // The clients have moved, and the old cluster has stopped.
            (Facts { is_written: true, ..copy }, Choice::Hold),
            (earlier, Choice::StayBeside),
            (Facts { may_adopt: true, ..earlier }, Choice::Adopt),
            (Facts { holder: Holder::This, ..earlier }, Choice::Hold),
            (Facts { holder: Holder::This, role: Role::SetAside, may_adopt: true, ..earlier }, Choice::StayBeside),
        ] {
            assert_eq!(choose(facts), want, "{facts:?}");
        }
    }
}
