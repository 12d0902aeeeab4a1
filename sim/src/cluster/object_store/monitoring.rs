//! Polls the leader's `/status`, as an operator's monitoring does. What it calls saved must be in the object store.
//!
//! Source: `docs/reference/monitoring.md#the-age-of-unsaved-writes`.

use std::time::Duration;

use rqlite::world::Event;
use serde_json::Value;

use super::{Store, is_own};
use crate::checks::clocks;
use crate::checks::history::History;
use crate::checks::invariants::uploads::{self, Upload};
use crate::checks::operations::{Index, Outcome};
use crate::clients::http::Client;
use crate::cluster::shared::{Phase, Shared};
use crate::world::clock;

const INTERVAL: Duration = Duration::from_secs(1);

/// By how much the age of unsaved writes may be too low, because an upload reads its state and the clock one after the
/// other.
const AGE_TOLERANCE: Duration = Duration::from_secs(2);

/// Returns `age_of_unsaved_writes` in `auto_backups` of `/status`.
pub fn age_of_unsaved_writes(status: &Value) -> Option<Duration> {
    Some(rqlite::go::Duration::parse(status["age_of_unsaved_writes"].as_str()?).ok()?.to_std())
}

impl Store {
    /// Checks and records what the leader reports as backed up, until the chaos phase ends.
    pub async fn watch(&self, mut client: Client, shared: &Shared) {
        // The leader, the number of its process, and the last entry that was applied when that process was first seen.
        let mut watched = (String::new(), 0, 0);
        while shared.phase() < Phase::Draining {
            tokio::time::sleep(INTERVAL).await;
            let Some(leader) = shared.history().leader().filter(|leader| client.knows(leader)).map(String::from) else {
                continue;
            };
            let starts = shared.history().starts(&leader);
            if (&watched.0, watched.1) != (&leader, starts) {
                watched = (leader.clone(), starts, shared.history().operations().applied());
            }
            let writes = acknowledged_by(&leader, watched.2, &shared.history());
            let asked = clock::elapsed();
            client.switch_to_machine(&leader);
            let Some(status) =
                client.get("/status?key=auto_backups", INTERVAL).await.ok().and_then(|status| status.json())
            else {
                continue;
            };
            let backups = self.backups(shared);
            let stored = Vec::from_iter(backups.iter().filter_map(|(_, object)| uploads::read(&object.metadata).ok()));
            let archived = self.check_reports(&leader, &status, &stored, shared);

            let saved = stored.iter().map(|upload| upload.changed.1).fold(archived, Index::max);
            let mut history = shared.history();
            let oldest = writes.into_iter().find(|(index, _)| *index > saved);
            let oldest = oldest.filter(|(_, at)| *at + AGE_TOLERANCE < asked && history.starts(&leader) == starts);
            let Some(((index, applied), age)) = oldest.zip(age_of_unsaved_writes(&status)) else { continue };
            let is_true = age + AGE_TOLERANCE >= asked - applied;
            let is_excused = !is_true && clocks::may_mislead(&history, &leader, clock::elapsed());
            let result = is_true.then_some(()).ok_or_else(|| {
                format!(
                    "uploads: at {asked:?}, {leader} calls its unsaved writes {age:?} old. But the store ends at \
                     {saved}, and the write at {index} is of {applied:?}: {status}"
                )
            });
            history.judge("uploads: the age of unsaved writes", is_excused, result);
        }
    }

    /// Checks that the object store has got the full backup and the entry that the `leader` reports in its `status`.
    /// Returns the last entry that the cluster's log archive has got.
    fn check_reports(&self, leader: &str, status: &Value, stored: &[Upload], shared: &Shared) -> Index {
        let mut timelines = self.timelines();
        timelines.retain(|timeline| is_own(&timeline.directory, shared));
        let mut history = shared.history();
        let archived = status["history"]["line"].as_str().zip(status["history"]["index"].as_u64());
        if let Some((name, index)) = archived.filter(|(name, index)| !name.is_empty() && *index > 0) {
            let result = self.ledger().has_received(name, index).then_some(()).ok_or_else(|| {
                format!("archive: {leader} reports {name}/{index}, which the store has never got: {timelines:?}")
            });
            history.judge("archive: /status is true", false, result);
            history.promised.archived = Some((name.into(), index));
        }
        let full = status["last_index"].as_str().and_then(|index| index.parse::<Index>().ok());
        if let Some(index) = full.filter(|index| *index > 0) {
            history.reached.note(Event::UploadReported);
            history.record_check(uploads::check_reported(leader, index, stored));
            history.promised.full = index;
            history.keeps_data = false;
        }
        timelines.iter().map(|timeline| timeline.end()).max().unwrap_or(0)
    }
}

/// Returns the writes after the index `after` that `leader` has proposed and acknowledged, each with the time at which
/// it was first applied.
fn acknowledged_by(leader: &str, after: Index, history: &History) -> Vec<(Index, Duration)> {
    let operations = history.operations();
    let is_acknowledged =
        |op: &u64| operations.by_id.get(op).is_some_and(|operation| operation.outcome == Outcome::Acknowledged);
    let is_proposed = |index: Index| history.proposers(index).next_back().is_some_and(|node| node == leader);
    let writes = operations.by_index.range(after + 1..);
    let writes = writes.filter(|(index, ops)| ops.iter().any(is_acknowledged) && is_proposed(**index));
    writes.filter_map(|(index, _)| Some((*index, *history.applied_at.get(index)?))).collect()
}
