//! GET /backups: how safe the data is, what can be restored, and when many rows were changed. Each node answers itself.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::timeout;

use super::recovery_points::describe;
use crate::api::{Call, Failure, Params, Permission, Response};
use crate::requests::params::{Layout, parameters};
use crate::responses::error::cause;
use crate::responses::response;
use rqlite_backup::backups::AutoBackups;
use rqlite_backup::overview::{Extent, Overview, StoredBackup};
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::UnixTime;
use rqlite_store::activity::{CountedWrite, Period};
use rqlite_store::ids::TimelineId;
use rqlite_store::points::DatedEntry;

/// After this time, the answer comes without what only the object store knows.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// Memory for a request: the names of the base backups, the beginning of a log segment, and the response.
const MEMORY_BYTES: usize = 4 << 20;

parameters! {
    pub(crate) struct Wanted {
        /// Returns only the size of the log archive, for which all its objects are listed.
        size: bool,
        layout: Layout,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Wanted>) -> Result<Response, Failure> {
    let store = call.store()?;
    let _held = call.api.memory.reserve(MEMORY_BYTES)?;
    let backups = call.api.backups().filter(|_| !store.is_standby());
    if params.size {
        let backups = backups.ok_or_else(|| Failure::invalid("size: this node makes no automatic backups"))?;
        let (objects, bytes) = Box::pin(backups.archive_size()).await.map_err(|why| Failure::Archive(cause(why)))?;
        return Ok(response::json(params.layout, &json!({"archive_bytes": bytes, "archive_objects": objects})));
    }
    // The other routes that reveal these names and counts need the same permissions.
    let sees_names = call.has_permission(Permission::Backup).await? || call.has_permission(Permission::History).await?;
    let sees_counts = call.has_permission(Permission::Query).await?;
    let (overview, error) = match &backups {
        Some(backups) => read_store(backups).await,
        None => Default::default(),
    };
    let activity = store.observed().applied.activity.clone();
    let restored_ms = store.observed().applied.times.restored_ms;
    let recoveries =
        overview.recoveries.iter().map(|time| time.as_millis()).chain((restored_ms > 0).then_some(restored_ms));
    let loads = activity.loads_ms().iter().map(|ms| (*ms, "load"));
    let events = BTreeSet::from_iter(recoveries.map(|ms| (ms, "recovery")).chain(loads));
    let periods = activity.periods();
    let counted_from = periods.first().map(|period| time_at(period.from_ms));
    // The recent past of a new cluster begins before its first entry, which has no time.
    let recent_from = store
        .time_travel()
        .recent_past_time()
        .filter(|_| !store.is_standby())
        .and_then(|time| if time.is_epoch() { counted_from.clone() } else { Some(rfc3339(Some(time))) });
    let answer = json!({
        "now": rfc3339(Some(call.api.world.clock.now())),
        "recent_from": recent_from,
        "store": backups.map(|backups| describe_store(&backups, &overview, &error, sees_names)),
        "events": Vec::from_iter(events.into_iter().map(|(ms, kind)| json!({"kind": kind, "time": time_at(ms)}))),
        "changes": sees_counts.then(|| {
            json!({"from": counted_from, "periods": Vec::from_iter(periods.iter().map(describe_period))})
        }),
    });
    Ok(response::json(params.layout, &answer))
}

/// Returns what the object store has, or an empty overview and the reason.
async fn read_store(backups: &AutoBackups) -> (Overview, String) {
    match timeout(STORE_TIMEOUT, Box::pin(backups.overview())).await {
        Ok(Ok(overview)) => (overview, String::new()),
        Ok(Err(error)) => (Overview::default(), error.to_string()),
        Err(_) => (Overview::default(), format!("the store hasn't answered within {STORE_TIMEOUT:?}")),
    }
}

fn describe_store(backups: &AutoBackups, overview: &Overview, error: &str, sees_names: bool) -> Value {
    let time = |time: UnixTime| rfc3339(Some(time));
    let point = |timeline: &TimelineId, entry: &DatedEntry| json!({"at": format!("{timeline}/{}", entry.index), "time": time(entry.time)});
    let range =
        |Extent { timeline, from, to }: &Extent| json!({"from": point(timeline, from), "to": point(timeline, to)});
    let gap = |gap: &Extent| json!({"from": time(gap.from.time), "to": time(gap.to.time)});
    let full =
        |backup: &StoredBackup| json!({"name": backup.name, "time": backup.time.map(time), "bytes": backup.bytes});
    let (checked_at, check_error) = backups.last_check();
    json!({
        "location": backups.destination(),
        "has_archive": backups.archiver().is_some(),
        "unsaved_seconds": backups.age_of_unsaved_writes().as_secs_f64(),
        "checked_at": checked_at.map(time),
        "check_error": check_error,
        "error": error,
        "ranges": Vec::from_iter(overview.ranges.iter().map(range)),
        "gaps": Vec::from_iter(overview.gaps.iter().map(gap)),
        "base_backups": Vec::from_iter(overview.base_backups.iter().map(|(timeline, entry)| point(timeline, entry))),
        "kept": Vec::from_iter(overview.kept.iter().map(|(timeline, entry)| point(timeline, entry))),
        "points": sees_names.then(|| Vec::from_iter(overview.points.iter().map(describe))),
        "full_backups": Vec::from_iter(overview.full_backups.iter().map(full)),
        "full_backup_count": overview.full_backup_count,
    })
}

fn describe_period(period: &Period) -> Value {
    let write = |write: CountedWrite| json!({"index": write.index, "time": time_at(write.time_ms), "rows": write.rows});
    json!({
        "from": time_at(period.from_ms),
        "to": time_at(period.to_ms),
        "writes": period.writes,
        "changed": period.changed,
        "deleted": period.deleted,
        "largest": period.largest.map(write),
        "largest_deletion": period.largest_deletion.map(write),
    })
}

fn time_at(ms: u64) -> String {
    rfc3339(Some(UnixTime::from_millis(ms)))
}
