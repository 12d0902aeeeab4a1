//! Describes for operators which recovery points of a timeline can really be restored.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use futures::TryStreamExt;
use futures::future::ready;

use crate::access::unpack::{Error, unpack};
use crate::archive::timelines::{self, Indexed, LastEntry, Timeline, list_kind};
use crate::archive::view::coverage::{Coverage, SpanFacts};
use crate::archive::view::ranges::{beginnings, describe_kept, describe_points, first_time, known_ends};
use crate::archive::view::soundness::{BYTES_READ_MAX, Soundness};
use crate::archive::view::spans::{Extent, Spans};
use crate::archive::view::{list_objects, lost_beginning};
use crate::manifest::{self, Described};
use rqlite_base::go::bytes::friendly;
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::{UnixTime, World};
use rqlite_objects::{Bucket, ListedObject};
use rqlite_store::archive::BaseBackup;
use rqlite_store::ids::TimelineId;
use rqlite_store::points::DatedEntry;

/// Up to this number, a timeline's segments are read completely.
const SEGMENTS_READ_MAX: usize = 10_000;

/// What can be restored from a timeline.
pub struct Restorable {
    /// Oldest first.
    pub stretches: Vec<Stretch>,
    /// Describes the older base backups that are kept without their log, oldest first.
    pub kept: Vec<String>,
    /// Errors of unreadable base backups that cost recovery points: kept base backups, and those with which a stretch
    /// would begin.
    pub unreadable: Vec<String>,
    /// Errors of the other unreadable base backups. A restore skips these and begins with an older one, which only
    /// takes longer.
    pub passed_over: Vec<String>,
    /// Describes the timeline's objects for operators.
    pub content: String,
    /// Whether all objects that the stretches need were read. If not, they are known to exist, but their content may be
    /// damaged.
    pub is_read: bool,
}

/// Recovery points without a gap between them.
pub struct Stretch {
    timeline: TimelineId,
    base: BaseBackup,
    pub(crate) last: DatedEntry,
    gap: Option<Error>,
}

impl Stretch {
    /// Returns the time of the first recovery point.
    pub fn began(&self) -> UnixTime {
        first_time(&self.base, self.last.time)
    }
}

impl fmt::Display for Stretch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = DatedEntry { index: self.base.index, time: self.began() };
        let gap = self.gap.as_ref().map(Error::to_string);
        f.write_str(&describe_points(&self.timeline, first, self.last, gap.as_deref()))
    }
}

/// Returns the timelines beside the backups of `name`, each with the end that its successors know of. Also describes the
/// losses that only the manifest shows: the beginning of a timeline, or all of it.
pub async fn timelines_and_losses(
    world: &World,
    bucket: &dyn Bucket,
    name: &str,
) -> Result<(Vec<Described>, Vec<String>), Error> {
    let mut all = manifest::all_timelines(bucket, name).await?;
    let found = Vec::from_iter(all.iter().map(|described| described.timeline.clone()));
    let mut losses = Vec::new();
    for recorded in manifest::read_if_sound(bucket, name).await?.timelines {
        let named = recorded.objects(&timelines::root_of(name));
        let empty = Timeline::new(&named.directory);
        let left = found.iter().find(|timeline| timeline.directory == named.directory).unwrap_or(&empty);
        if let Some(root) = lost_beginning(bucket, left, &named).await?.first() {
            let why = timelines::missing_beginning(root);
            losses.push(format!("timeline {} has lost recovery points: {why}", named.name));
        }
    }
    let ends = known_ends(&beginnings(bucket, found, world.clock.now()).await?);
    for Described { timeline, .. } in &mut all {
        timeline.reached = timeline.reached.max(ends.get(&timeline.name).copied().unwrap_or(0));
    }
    Ok((all, losses))
}

impl Restorable {
    pub async fn find(world: &World, bucket: &Arc<dyn Bucket>, timeline: &Timeline) -> Result<Self, Error> {
        let add = |(count, bytes): (usize, u64), segment: Indexed| ready(Ok((count + 1, bytes + segment.object.size)));
        let (count, log_bytes) = timeline.segments(&**bucket, 0).try_fold((0, 0), add).await?;
        let reads_log = count <= SEGMENTS_READ_MAX && log_bytes <= BYTES_READ_MAX;
        let mut soundness = Soundness::thorough();
        soundness.check(bucket, timeline, true, BYTES_READ_MAX).await?;
        let mut faults = soundness.faults(timeline);
        let page_bytes =
            list_objects(&**bucket, &timeline.directory, 0).await?.values().map(|object| object.size).sum();
        let content = describe_content(timeline, page_bytes, log_bytes, timeline.proved(&**bucket).await);
        let mut found = Self {
            stretches: Vec::new(),
            kept: Vec::new(),
            unreadable: Vec::new(),
            passed_over: Vec::new(),
            content,
            is_read: reads_log && soundness.has_read_all(),
        };
        let has_lost_its_bases =
            timeline.roots().next().is_none() && list_kind(&**bucket, &timeline.directory, "retired").await?.is_empty();
        found.unreadable.extend(has_lost_its_bases.then(|| timelines::no_base(&timeline.directory)));
        let mut spans = Spans::new(&**bucket, timeline, &timeline.bases);
        let mut coverage = Coverage::default();
        let mut bases = BTreeMap::new();
        while let Some(span) = spans.next().await? {
            let index = span.base.index;
            let mut fault = faults.remove(&index);
            if fault.is_none() && coverage.needs_base() {
                match found.read_base(world, &**bucket, &span.base.object).await {
                    Err(error) if error.affects_one_object() => fault = Some(error),
                    base => _ = bases.insert(index, base?),
                }
            }
            let mut extent = if reads_log { span.read(bucket, 0).await? } else { span.count(bucket).await? };
            if extent.last.is_none() && fault.is_none() && coverage.is_at_load() {
                let BaseBackup { term, time, .. } = timelines::describe(&**bucket, &span.base.object.name).await?;
                extent.last = Some(LastEntry { term, index, time });
            }
            coverage.add(SpanFacts { index, fault, extent });
        }
        for (first, Extent { last, gap, .. }) in coverage.stretches {
            let base = bases.remove(&first).expect("a stretch begins with a base backup that was read");
            let last = last.map_or(base.last_entry(), LastEntry::dated);
            found.stretches.push(Stretch { timeline: timeline.name.clone(), base, last, gap });
        }
        found.unreadable.extend(coverage.unreadable.iter().map(Error::to_string));
        found.passed_over.extend(coverage.passed_over.iter().map(Error::to_string));
        for (_, point) in timeline.kept_points() {
            match faults.get(&point.index) {
                Some(fault) => found.unreadable.push(fault.to_string()),
                None => found.kept.push(describe_kept(&timeline.name, point)),
            }
        }
        found.unreadable.dedup();
        found.passed_over.dedup();
        Ok(found)
    }

    /// Reads the description of a base backup. One that is a single object is read completely, unless it is large.
    async fn read_base(
        &mut self,
        world: &World,
        bucket: &dyn Bucket,
        object: &ListedObject,
    ) -> Result<BaseBackup, Error> {
        let base = timelines::describe(bucket, &object.name).await?;
        if object.size > BYTES_READ_MAX {
            self.is_read = false;
        } else if !timelines::is_paged(&object.name) {
            unpack(world, bucket, &object.name, None, &mut 0).await?;
        }
        Ok(base)
    }
}

fn describe_content(timeline: &Timeline, page_bytes: u64, log_bytes: u64, proved: Option<UnixTime>) -> String {
    let size =
        friendly(page_bytes + timeline.bases.iter().chain(&timeline.kept).map(|base| base.object.size).sum::<u64>());
    let proved = proved.map_or("not verified yet".into(), |time| format!("verified up to {}", rfc3339(Some(time))));
    let log = friendly(log_bytes);
    format!("base backups: {} ({size}); log: {log}; {proved}; in {}", timeline.bases.len(), timeline.directory)
}
