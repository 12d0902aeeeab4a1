//! Reads what `GET /backups` and `-history` call restorable, and compares that with the ledger.
//!
//! Source: `docs/reference/backup-overview.md`, `docs/reference/log-archive.md#what--history-checks`.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use rqlite::backup::archive::restorable::Restorable;
use rqlite::backup::archive::restore::RecoveryPoint;
use rqlite::backup::manifest;
use rqlite::objects::{Bucket, Http};
use rqlite::world::World;
use serde_json::Value;

use super::location;
use crate::checks::ledger::timeline::{Timeline, View, stretches};
use crate::checks::operations::Index;
use crate::clients::http::Client;

/// A node gives the object store ten seconds for `GET /backups`.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// An element of `ranges` in `GET /backups`.
#[derive(Clone, Debug)]
pub struct Offer {
    pub timeline: String,
    pub indexes: RangeInclusive<Index>,
    /// The last time that it includes.
    pub until_ms: u64,
}

/// Returns the `ranges` in `GET /backups`.
pub async fn offers(client: &mut Client) -> Result<Vec<Offer>, String> {
    let reply = client.get("/backups", CALL_TIMEOUT).await;
    let answer = reply.as_ref().ok().and_then(|answer| answer.json()).filter(|answer| answer["store"]["error"] == "");
    let offers = answer.and_then(|answer| answer["store"]["ranges"].as_array()?.iter().map(offer).collect());
    offers.ok_or_else(|| format!("archive: /backups answers {:?}", reply.map(|answer| answer.text())))
}

fn offer(range: &Value) -> Option<Offer> {
    let (timeline, from) = range["from"]["at"].as_str()?.split_once('/')?;
    let (_, to) = range["to"]["at"].as_str()?.split_once('/')?;
    let RecoveryPoint::Time { time, .. } = range["to"]["time"].as_str()?.parse::<RecoveryPoint>().ok()? else {
        return None;
    };
    Some(Offer {
        timeline: timeline.into(),
        indexes: from.parse().ok()?..=to.parse().ok()?,
        until_ms: time.as_millis(),
    })
}

/// Checks that none of the `offers` needs an object that is gone. A node needn't know of damage in older objects,
/// because it doesn't read them all.
pub fn check_offers_are_true(offers: &[Offer], timelines: &[Timeline]) -> Result<(), String> {
    for offer in offers {
        let timeline = timelines.iter().find(|timeline| timeline.name() == offer.timeline);
        let points = timeline.map(|timeline| timeline.points(View::Possible)).unwrap_or_default();
        if let Some(index) = offer.indexes.clone().find(|index| !points.contains(index)) {
            return Err(format!("archive: /backups offers {offer:?}, but entry {index} isn't in {timeline:?}"));
        }
    }
    Ok(())
}

/// Checks that the `offers` have the `current` timeline up to the last change, which is at `changed`. A gap reaches
/// from one base backup to another, so this begins with the first base backup after all losses.
pub fn check_offers_are_complete(offers: &[Offer], current: &Timeline, changed: Index) -> Result<(), String> {
    let last_loss = current.last_loss();
    let Some(first) = current.roots().find(|root| Some(root.index) > last_loss) else { return Ok(()) };
    let is_offered =
        |index: &Index| offers.iter().any(|offer| offer.timeline == current.name() && offer.indexes.contains(index));
    match (first.index..=changed.max(first.index)).find(|index| !is_offered(index)) {
        Some(index) => Err(format!("archive: /backups leaves out entry {index} of {current:?}, and has {offers:?}")),
        None => Ok(()),
    }
}

/// Returns the recovery points that `-history` lists for the timeline with this `name`.
pub async fn history(world: &World, name: &str) -> Result<BTreeSet<Index>, String> {
    let failed = |error: &dyn std::fmt::Display| format!("archive: -history fails: {error}");
    let location = location(world);
    let http = Http::new(world).expect("the nodes have such a client");
    let bucket: Arc<dyn Bucket> = location.open(&http).map_err(|error| failed(&error))?.into();
    let all = manifest::all_timelines(&*bucket, location.name()).await.map_err(|error| failed(&error))?;
    let mut points = BTreeSet::new();
    for described in all.iter().filter(|described| described.timeline.name == name) {
        let found = Restorable::find(world, &bucket, &described.timeline).await.map_err(|error| failed(&error))?;
        for line in found.stretches.iter().map(ToString::to_string).chain(found.kept.iter().cloned()) {
            points.extend(indexes_in(&line).ok_or_else(|| format!("archive: -history prints {line}"))?);
        }
    }
    Ok(points)
}

/// Reads a line of `-history`, as a script does.
fn indexes_in(line: &str) -> Option<RangeInclusive<Index>> {
    if let Some(kept) = line.strip_prefix("  kept: ") {
        let index = kept.split(['/', ',']).nth(1)?.parse().ok()?;
        return Some(index..=index);
    }
    let mut indexes = line.split("(entry ").skip(1).map(|rest| rest.split(')').next()?.parse::<Index>().ok());
    Some(indexes.next()??..=indexes.next()??)
}

/// Checks that `-history` has `listed` all that was certain in a timeline both `before` and `after` it ran. It may
/// leave out a base backup that has no log around it.
pub fn check_history_is_complete(listed: &BTreeSet<Index>, [before, after]: [&Timeline; 2]) -> Result<(), String> {
    let certain = &before.points(View::Certain) & &after.points(View::Certain);
    let is_root = |index: Index| after.roots().any(|root| root.index == index);
    match certain.difference(listed).find(|index| !is_root(**index)) {
        Some(index) => {
            Err(format!("archive: -history leaves out {index} of {after:?}, and has {:?}", stretches(listed)))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_the_history_are_read() {
        let stretch = "line ab from 2025-06-15T15:06:40Z (entry 3) to 2025-06-15T15:06:41Z (entry 17)";
        assert_eq!(indexes_in(stretch), Some(3..=17));
        assert_eq!(indexes_in("  kept: ab/5, the state of 2025-06-15T15:06:40Z"), Some(5..=5));
    }
}
