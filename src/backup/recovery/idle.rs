//! A time after the end of the log archive. Either nothing was written since, or the archive lacks writes. Only the
//! heartbeat can tell which.

use super::restore_error::RestoreError;
use crate::archive::restoring::recovery_point::RecoveryPoint;
use crate::archive::view::ranges::ranges_of;
use crate::leader::prefix::{head_if_allowed, heartbeat_name, last_change};
use crate::manifest;
use rqlite_objects::{Bucket, Location};

/// Returns the end of a timeline, if the database is known to have stayed as it was from there until `point`.
pub(super) async fn end_before(
    bucket: &dyn Bucket,
    location: &Location,
    point: &RecoveryPoint,
) -> Result<Option<RecoveryPoint>, RestoreError> {
    let RecoveryPoint::Time { timeline: named, time } = point else { return Ok(None) };
    let heartbeat = head_if_allowed(bucket, &heartbeat_name(location.name())).await?;
    let Some((change, known_at)) = heartbeat.and_then(|heartbeat| last_change(&heartbeat.labels)) else {
        return Ok(None);
    };
    if known_at < *time || named.as_ref().is_some_and(|named| *named != change.timeline) {
        return Ok(None);
    }
    let all = manifest::all_timelines(bucket, location.name()).await?.into_iter().map(|described| described.timeline);
    let (ranges, _) = ranges_of(bucket, all.filter(|timeline| timeline.name == change.timeline).collect()).await?;
    let end = ranges.first().map(|range| range.last).filter(|end| end.index >= change.index && end.time < *time);
    Ok(end.map(|end| RecoveryPoint::Entry { timeline: change.timeline, index: end.index }))
}
