//! Describes the sources between which a person has to choose.

use std::fmt;

use futures::TryStreamExt;
use serde::Serialize;

use super::evidence::Evidence;
use super::history::Writes;
use super::record::{Place, Source};
use super::rule::{Verdict, decide};
use crate::access::identity;
use crate::access::unpack::Error;
use crate::archive::timelines::{Indexed, SegmentReader};
use crate::archive::view::tail::TimelineEnd;
use crate::recovery::full_backup;
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::UnixTime;
use rqlite_db::command::writes::{Origin, Write};
use rqlite_objects::Bucket;
use rqlite_store::archive::is_maintenance;

/// Number of segments that are read to count the writes of a source. Somebody is waiting for the answer.
const SEGMENTS_MAX: usize = 100;

/// A source with writes that others lack.
#[derive(Clone, Debug, Serialize)]
pub struct Candidate {
    /// Whose source it is.
    pub name: String,
    /// When the last write was made, and how many writes the others lack, in words: neither is always known exactly.
    pub last_write: String,
    pub writes: String,
    /// What makes a recovery take this source.
    pub setting: String,
}

impl fmt::Display for Candidate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, last_write, writes, setting } = self;
        write!(f, "{name}: last write {last_write}; the others lack {writes}; take it with {setting}")
    }
}

/// The writes in a part of a timeline.
#[derive(Default)]
struct Counted {
    writes: u64,
    last: Option<UnixTime>,
    is_complete: bool,
}

impl Evidence {
    /// Describes `source` as against the `others`. With `by_point`, the setting is one that also takes a source that is
    /// set aside.
    pub(crate) async fn describe(
        &self,
        bucket: &dyn Bucket,
        source: &Source,
        others: &[Writes],
        by_point: bool,
    ) -> Candidate {
        let cluster = &source.cluster;
        let last = source.uploaded().last.filter(|last| source.history.inherited.last.as_ref() != Some(last));
        let last = last.map_or(0, |last| last.entry.index);
        let first = others.iter().map(|other| first_lacking(source, other)).max().unwrap_or(0);
        let mut candidate = Candidate {
            name: format!("cluster {cluster}"),
            last_write: "unknown".into(),
            writes: if last < first { "what it began with".into() } else { writes("up to ", last + 1 - first) },
            setting: format!("\"cluster\": \"{cluster}\""),
        };
        let of_cluster = decide(self.record.open().filter(|other| other.cluster == *cluster));
        let by_point = by_point || !matches!(of_cluster, Verdict::Take(_)) || self.record.successor(source).is_some();
        if let Some(tail) = self.tail_of(source) {
            candidate.name += &format!(", timeline {}", tail.timeline.name);
            if by_point {
                candidate.setting = format!("\"at\": \"{}/{}\"", tail.timeline.name, tail.end());
            }
            let counted = count(bucket, tail, first, last).await.unwrap_or_default();
            if let Some(time) = counted.last {
                candidate.last_write = format!("at {}", rfc3339(Some(time)));
                candidate.writes = writes(if counted.is_complete { "" } else { "at least " }, counted.writes);
            } else if let Ok(last) = &tail.last {
                candidate.last_write = format!("by {}", rfc3339(Some(last.time)));
            }
        } else if let Some(backup) = self.backup_of(source) {
            if by_point {
                candidate.setting = format!("\"at\": \"backup\", and {}", setting_for(source, &backup.name, others));
            }
            if let Some(time) = backup.labels.as_ref().and_then(identity::time) {
                candidate.last_write = format!("by {}", rfc3339(Some(time)));
            }
            if full_backup::is_foreign(source) {
                candidate.name = format!("{}, which rqlite or another program has written", backup.name);
                candidate.writes = "an unknown number of its writes".into();
            }
        } else {
            candidate.setting = "its objects, which are missing".into();
        }
        candidate
    }

    /// Returns the message that asks a person to choose one of `sources`.
    pub(crate) async fn question(&self, bucket: &dyn Bucket, sources: &[&Source]) -> String {
        let mut text = String::from(
            "several clusters may have the newest state, because each has writes that the others lack. If the right one \
             is running, promote it (POST /auto-backup?promote). Otherwise choose one, with -at, with ?cluster=ID in \
             the URL, or in the configuration file:",
        );
        for source in sources {
            let others: Vec<Writes> =
                sources.iter().filter(|other| *other != source).map(|other| other.uploaded()).collect();
            text += &format!("\n  {}", self.describe(bucket, source, &others, false).await);
        }
        text
    }
}

/// Returns the setting that selects the full backup `name` of `source`, even after one of the `others` has taken its
/// place.
fn setting_for(source: &Source, name: &str, others: &[Writes]) -> String {
    let cluster = &source.cluster;
    let shares_id = others.iter().any(|other| other.reach.last().is_some_and(|mark| mark.run.stands_for(cluster)));
    if source.place != Place::Backups || source.backups.iter().any(|stamp| !stamp.is_empty()) {
        format!("{name} as the name in \"sub\"")
    } else if shares_id || full_backup::is_foreign(source) {
        format!("{name} as the name in \"sub\" (after a promotion, its copy, which the leader's log names)")
    } else {
        format!("\"cluster\": \"{cluster}\"")
    }
}

fn writes(bound: &str, count: u64) -> String {
    format!("{bound}{count} of its writes")
}

/// Returns the index from which `other` lacks the writes of `source`.
fn first_lacking(source: &Source, other: &Writes) -> u64 {
    let after = |run| other.of_run(run).map(|mark| mark.entry.index + 1);
    let runs = &source.history.runs;
    let shared = runs.iter().rev().find_map(|run| after(&run.id));
    shared.or(after(&source.history.log)).or(runs.first().map(|run| run.first)).unwrap_or(0).max(1)
}

/// Counts the requests that have written to the entries `first..=last`, the newest first.
async fn count(bucket: &dyn Bucket, tail: &TimelineEnd, first: u64, last: u64) -> Result<Counted, Error> {
    let mut counted = Counted::default();
    let mut newest = std::collections::VecDeque::new();
    // Base backups are an hour apart, so this lists a day of segments at most.
    let recent = tail.timeline.bases.iter().rev().filter(|base| base.index < last).nth(24).map_or(0, |base| base.index);
    let mut segments = tail.timeline.segments(bucket, first.max(recent));
    while let Some(segment) = segments.try_next().await?
        && segment.index <= last
    {
        newest.push_front(segment);
        newest.truncate(SEGMENTS_MAX);
    }
    for Indexed { index, object } in newest {
        let mut segment = SegmentReader::open(bucket, &object.name).await?.truncating();
        while let Some(entry) = segment.next().await? {
            if (first..=last).contains(&entry.index)
                && let Some(write) = entry.command.as_deref().and_then(Write::of)
                && write.origin != Origin::Vacuum
                && !write.statements().next().is_some_and(|statement| is_maintenance(&statement.sql))
            {
                counted.writes += 1 + write.borders().len() as u64;
                counted.last = counted.last.max(entry.time());
            }
        }
        counted.is_complete = index <= first;
        if counted.is_complete {
            break;
        }
    }
    Ok(counted)
}
