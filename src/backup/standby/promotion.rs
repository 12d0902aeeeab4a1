//! Makes a standby production.
//!
//! ```text
//! is production gone? ─► read the rest of the archive ─► has the store other writes? ─► begin a cluster in place
//! ```
//!
//! A *doubt* at any step refuses the promotion. With `force`, it becomes a warning.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::context::{Settings, Standby};
use super::follower::Follower;
use crate::lineage::record::Record;
use crate::lineage::rule::ends;
use crate::recovery::newest::Newest;
use crate::recovery::restore_error::RestoreError;
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::{Event, spawn};
use rqlite_store::ids::{ClusterId, ProcessId, TimelineId};
use rqlite_store::origin::Origin;
use rqlite_store::points::TimelineEntry;

/// How often the rest of the archive is tried, before a forced promotion does without it.
const ATTEMPTS: usize = 3;

/// The state with which the new cluster begins.
#[derive(Debug, Serialize)]
pub struct Promoted {
    /// Its recovery point.
    pub at: String,
    /// It has every write that production has acknowledged before this time.
    pub current_at: String,
    pub warnings: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("this standby isn't promoted: {0}. To promote it anyway, add force (.promote force, or ?promote&force)")]
    Doubt(String),
    #[error("this standby can't be promoted: it has no intact database yet")]
    NoDatabase,
    #[error("another request has promoted this standby")]
    Overtaken,
    #[error("the node has stopped during the promotion; after its restart, ask again: {0}")]
    Failed(String),
}

struct Doubts {
    is_forced: bool,
    warnings: Vec<String>,
}

impl Doubts {
    fn raise(&mut self, doubt: String) -> Result<(), Refusal> {
        if !self.is_forced {
            return Err(Refusal::Doubt(doubt));
        }
        self.warnings.push(doubt);
        Ok(())
    }
}

impl Standby {
    /// A dry run only finds out whether production is gone. Beyond that step, the promotion goes on without its caller.
    pub async fn promote(self: &Arc<Self>, is_forced: bool, is_dry_run: bool) -> Result<Promoted, Refusal> {
        let position = self.known.lock().position.clone().ok_or(Refusal::NoDatabase)?;
        let mut doubts = Doubts { is_forced, warnings: Vec::from_iter(self.backup_warning().await) };
        let settings = Box::pin(self.check_production(&position.descent.cluster, &mut doubts)).await?;
        if is_dry_run {
            return Ok(self.describe(&position.timeline, position.index(), doubts));
        }
        let this = self.clone();
        let taking_over = spawn(Box::pin(async move { this.take_over(settings, doubts).await }));
        taking_over.await.map_err(|error| Refusal::Failed(error.to_string()))?
    }

    /// Returns the settings with which the rest of the archive is read, if the object store answers.
    async fn check_production(&self, cluster: &ClusterId, doubts: &mut Doubts) -> Result<Option<Settings>, Refusal> {
        const UNKNOWN: &str = "it is unknown whether production still runs, and which writes this standby lacks";
        if let Err(why) = self.read_heartbeat().await {
            return doubts.raise(format!("{UNKNOWN}: {why}")).map(|()| None);
        }
        let mut settings = self.settings();
        match async { Newest::find(&*settings.bucket()?, &settings.restore).await }.await {
            Ok(ref newest @ Newest { tail: Some(ref tail), .. }) => {
                let age = self.world.clock.now().since(tail.last.as_ref().map_or(tail.written, |last| last.time));
                let heartbeat = self.known.lock().heartbeat.clone().expect("it was just read");
                match newest.left_behind() {
                    Some(why) => doubts.raise(why)?,
                    None => doubts.warnings.extend(newest.known_loss(&heartbeat.labels)),
                }
                let (wait, why) = heartbeat.silence_needed(&tail.cluster, age);
                if !wait.is_zero() {
                    let seconds = wait.as_secs() + 1;
                    doubts.raise(format!(
                        "{why}, so it counts as gone only if it stays silent for {seconds} more seconds"
                    ))?;
                }
            }
            Ok(_) => doubts.raise(format!("{UNKNOWN}: the store has no log archive"))?,
            Err(error) => {
                // Whoever forces the promotion wants all that is left of the cluster which this standby has followed.
                settings.restore.copy = true;
                if matches!(error, RestoreError::Undecided(_)) {
                    settings.restore.cluster = cluster.clone();
                }
                doubts.raise(self.explain(error))?;
            }
        }
        Ok(Some(settings))
    }

    async fn take_over(&self, settings: Option<Settings>, mut doubts: Doubts) -> Result<Promoted, Refusal> {
        let _promoting = self.promoting.lock().await;
        // The lock is fair, so the follower gets its turn back only after this one.
        let (_turn, ()) = tokio::join!(biased; self.turn.lock(), async { self.turn_wanted.notify_one() });
        if !self.store.is_standby() {
            return Err(Refusal::Overtaken);
        }
        let mut record = Record::default();
        if let Some(settings) = settings {
            match self.read_rest(settings, doubts.is_forced).await {
                Ok(found) => record = found,
                Err(error) => {
                    doubts.raise(format!("the rest of the log archive can't be read: {}", self.explain(error)))?
                }
            }
        }
        let position = self.store.standby().position().await.filter(|_| !self.store.damage().is_damaged());
        let position = position.ok_or(Refusal::NoDatabase)?;
        if let Some(index) = self.report().differs_at {
            doubts.raise(format!("its data differs from production's at log entry {index}"))?;
        }
        if position.index() < position.shown.index {
            doubts.raise(format!("it has shown log entry {}, but has lost it in a restart", position.shown.index))?;
        }
        let own = record.leader(&position.descent, &ProcessId::default());
        let others = record.beyond(&own.writes);
        let passed_over = BTreeSet::from_iter(others.iter().map(|source| source.cluster.clone()).chain([own.cluster]));
        for source in ends(others) {
            let place = source.timeline().map_or("the full backup".into(), |timeline| format!("timeline {timeline}"));
            doubts.raise(format!("{place} of cluster {} has writes that this standby lacks", source.cluster))?;
        }
        let origin = Origin {
            end: Some(TimelineEntry { timeline: position.timeline.clone(), index: position.index() }),
            marks: own.history.marks(position.descent.applied),
            passed_over: Vec::from_iter(passed_over),
            ..Origin::default()
        };
        let promoted = self.describe(&position.timeline, position.index(), doubts);
        let location = self.settings().restore.location.to_string();
        let promoting = self.store.standby().promote(&position, &origin, location);
        promoting.await.map_err(|error| Refusal::Failed(error.to_string()))?;
        self.world.chaos.note(Event::StandbyPromoted);
        let Promoted { at, current_at, warnings } = &promoted;
        tracing::info!(
            "this standby was promoted at {at}, with all writes of the former production until {current_at}"
        );
        warnings.iter().for_each(|warning| tracing::warn!("it was promoted although {warning}"));
        Ok(promoted)
    }

    /// Applies the rest of the archive without the delay. Returns the record.
    async fn read_rest(&self, settings: Settings, is_forced: bool) -> Result<Record, RestoreError> {
        let mut retries = 1..ATTEMPTS;
        loop {
            let reading = async {
                // A promotion that is refused for a gap must not have used up the delay.
                if !is_forced && !self.delay.is_zero() {
                    Follower::begin(self, settings.clone(), self.delay).await?.check_log().await?;
                }
                let mut follower = Follower::begin(self, settings.clone(), Duration::ZERO).await?;
                follower.catch_up().await.map(|()| follower.survey.record)
            };
            match reading.await {
                Err(_) if retries.next().is_some() => {}
                read => return read,
            }
        }
    }

    fn describe(&self, timeline: &TimelineId, index: u64, Doubts { warnings, .. }: Doubts) -> Promoted {
        Promoted { at: format!("{timeline}/{index}"), current_at: rfc3339(self.store.standby().current_at()), warnings }
    }
}
