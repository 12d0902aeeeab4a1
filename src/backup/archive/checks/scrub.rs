//! Reads each object of pages once a week, to find bit rot.
//!
//! Every object has a fixed moment in the week, which follows from its name. A run reads the objects whose moments have
//! passed since the last run. All that the next leader needs to know is therefore a time, and neither new nor removed
//! objects disturb the order.

use std::time::Duration;

use super::gaps::SharedWatch;
use crate::access::unpack::Error;
use crate::archive::pages::{Object, ObjectId, verify};
use crate::archive::view::soundness::BYTES_READ_MAX;
use crate::archive::writing::archiver::Archiver;
use rqlite_store::schedule::Progress;

pub(crate) const INTERVAL: Duration = Duration::from_secs(3600);
const WEEK_MS: u64 = 7 * 24 * 3_600_000;

impl Archiver {
    /// Reads the objects that have become due since the time `position`.
    pub(crate) async fn scrub(&self, watch: &SharedWatch, position: u64) -> Result<Progress, Error> {
        let now_ms = self.world.clock.now().as_millis();
        let from = if position == 0 { self.store.observed().applied.times.scheduled_ms } else { position };
        let (objects, position) = due(watch.lock().await.soundness.objects(), from, now_ms, BYTES_READ_MAX);
        let bucket = self.background_bucket()?;
        let mut suspects = Vec::new();
        for object in objects {
            match verify(&*bucket, &object).await {
                Err(error) if error.affects_one_object() => suspects.push(object.id),
                verified => verified?,
            }
        }
        // Retention may have removed an object meanwhile, so the search for gaps has the last word.
        let mut watch = watch.lock().await;
        if !suspects.is_empty() && watch.has_checked() {
            watch.soundness.suspects.extend(suspects);
            self.check(&mut watch, Some(u64::MAX)).await?;
        }
        let findings = watch.soundness.unsound().into_iter().rev().map(|id| id.name("/")).collect();
        let error = watch.soundness.refusal().map(Error::to_string);
        Ok(Progress { position, is_unfinished: position != now_ms, findings, error })
    }
}

/// Returns the `objects` whose moments lie between the times `from` and `now`, as far as they fit into `bytes_max`, and
/// the time with which the next run begins.
fn due<'a>(objects: impl Iterator<Item = &'a Object>, from: u64, now: u64, bytes_max: u64) -> (Vec<Object>, u64) {
    // Whole weeks are skipped, so that a scrub that can't keep up still reads all objects in turn.
    let from = from.min(now) + (now.saturating_sub(from) / WEEK_MS).saturating_sub(1) * WEEK_MS;
    // The objects of one base backup have consecutive numbers, which the factor spreads over the week.
    let moment =
        |id: ObjectId| ((u128::from(id.random.wrapping_mul(0x9e37_79b9_7f4a_7c15)) * u128::from(WEEK_MS)) >> 64) as u64;
    let next_time = |object: &Object| from + (moment(object.id) + WEEK_MS - from % WEEK_MS) % WEEK_MS;
    let mut waiting: Vec<&Object> = objects.filter(|object| next_time(object) < now).collect();
    waiting.sort_by_key(|object| next_time(object));
    let mut due = Vec::new();
    let mut bytes = 0;
    for object in waiting {
        if bytes >= bytes_max && next_time(object) > from {
            return (due, next_time(object));
        }
        bytes += u64::from(object.size);
        due.push(object.clone());
    }
    (due, now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_object_is_read_once_a_week_however_the_runs_fall() {
        let objects = Vec::from_iter((0..700).map(|random| Object::sample("/", ObjectId { index: 1, random })));
        for runs in [1, 7, 168] {
            let began = 1_800_000_000_000;
            let mut position = began;
            let mut read = Vec::new();
            for run in 1..=runs {
                let now = began + run * WEEK_MS / runs;
                while position != now {
                    let (some, next) = due(objects.iter(), position, now, 30);
                    assert!(some.len() <= 30);
                    read.extend(some.iter().map(|object| object.id.random));
                    position = next;
                }
                assert!((read.len() as u64).abs_diff(700 * run / runs) < 5, "{} after {run} of {runs}", read.len());
            }
            read.sort_unstable();
            assert_eq!(read, Vec::from_iter(0..700));
        }
    }

    #[test]
    fn a_position_from_a_wrong_clock_costs_one_run() {
        let object = [Object::sample("/", ObjectId { index: 1, random: 5 })];
        assert_eq!(due(object.iter(), 900 * WEEK_MS, 50 * WEEK_MS, 30), (Vec::new(), 50 * WEEK_MS));
        assert_eq!(due(object.iter(), 7, 50 * WEEK_MS, 30), (object.to_vec(), 50 * WEEK_MS));
    }
}
