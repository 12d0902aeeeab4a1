//! Finds out which recovery points of a timeline can really be restored. A recovery point needs a readable base backup,
//! and all segments from there to the point.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use futures::TryStreamExt;
use futures::future::ready;

use super::pages::{ObjectId, PagedBase, list_needed, list_objects, verify};
use super::ranges::{describe_kept, describe_points, first_time};
use super::spans::{Extent, Spans};
use super::timelines::{self, Indexed, LastEntry, Timeline, list_kind};
use crate::fetch::{Error, fetch};
use rqlite_base::go::bytes::friendly;
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::{UnixTime, World};
use rqlite_objects::{Bucket, ListedObject};
use rqlite_store::archive::BaseBackup;
use rqlite_store::points::DatedEntry;

/// Up to these sizes, a timeline's segments and a base backup are read completely. Reading more would take minutes,
/// while an operator waits.
const SEGMENTS_READ_MAX: usize = 10_000;
pub(super) const BYTES_READ_MAX: u64 = 256 << 20;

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
    timeline: String,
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

impl Restorable {
    pub async fn find(world: &World, bucket: &Arc<dyn Bucket>, timeline: &Timeline) -> Result<Self, Error> {
        let add = |(count, bytes): (usize, u64), segment: Indexed| ready(Ok((count + 1, bytes + segment.object.size)));
        let (count, log_bytes) = timeline.segments(&**bucket, 0).try_fold((0, 0), add).await?;
        let reads_log = count <= SEGMENTS_READ_MAX && log_bytes <= BYTES_READ_MAX;
        let mut pages = Pages { listed: list_objects(&**bucket, &timeline.directory, 0).await?, ..Pages::default() };
        let page_bytes = pages.listed.values().map(|object| object.size).sum();
        let content = describe_content(timeline, page_bytes, log_bytes, timeline.proved(&**bucket).await);
        let mut found = Self {
            stretches: Vec::new(),
            kept: Vec::new(),
            unreadable: Vec::new(),
            passed_over: Vec::new(),
            content,
            is_read: reads_log,
        };
        let has_lost_its_bases =
            timeline.roots().next().is_none() && list_kind(&**bucket, &timeline.directory, "retired").await?.is_empty();
        found.unreadable.extend(has_lost_its_bases.then(|| timelines::no_base(&timeline.directory)));
        let mut spans = Spans::new(&**bucket, timeline, &timeline.bases);
        while let Some(span) = spans.next().await? {
            if found.stretches.last().is_none_or(|stretch| stretch.gap.is_some()) {
                match found.read_base(world, bucket, span.base, &mut pages).await {
                    Ok(base) => {
                        let last = base.last_entry();
                        found.stretches.push(Stretch { timeline: timeline.name.clone(), base, last, gap: None });
                    }
                    Err(error) if error.affects_one_object() => {
                        found.unreadable.push(error.to_string());
                        continue;
                    }
                    Err(error) => return Err(error),
                }
            } else if timelines::is_paged(&span.base.object.name) {
                match async { pages.check(&**bucket, &PagedBase::open(bucket, &span.base.object.name).await?).await }
                    .await
                {
                    Err(error) if error.affects_one_object() => found.passed_over.push(error.to_string()),
                    checked => drop(checked?),
                }
            }
            let Extent { last, gap } = if reads_log { span.read(bucket, 0).await? } else { span.count(bucket).await? };
            let stretch = found.stretches.last_mut().expect("it was there, or has just begun");
            stretch.last = last.map_or(stretch.last, LastEntry::dated);
            stretch.gap = gap;
        }
        for (base, point) in timeline.kept_points() {
            match found.read_base(world, bucket, base, &mut pages).await {
                Ok(_) => found.kept.push(describe_kept(&timeline.name, point)),
                Err(error) if error.affects_one_object() => found.unreadable.push(error.to_string()),
                Err(error) => return Err(error),
            }
        }
        found.unreadable.dedup();
        found.passed_over.dedup();
        Ok(found)
    }

    async fn read_base(
        &mut self,
        world: &World,
        bucket: &Arc<dyn Bucket>,
        Indexed { object, .. }: &Indexed,
        pages: &mut Pages,
    ) -> Result<BaseBackup, Error> {
        if timelines::is_paged(&object.name) {
            let base = PagedBase::open(bucket, &object.name).await?;
            self.is_read &= pages.check(&**bucket, &base).await?;
            return Ok(base.description);
        }
        let base = timelines::describe(&**bucket, &object.name).await?;
        if object.size <= BYTES_READ_MAX {
            fetch(world, &**bucket, &object.name, None, &mut 0).await?;
        } else {
            self.is_read = false;
        }
        Ok(base)
    }
}

/// The objects of pages in a timeline. Base backups share them, so each is read only once.
#[derive(Default)]
struct Pages {
    listed: BTreeMap<ObjectId, ListedObject>,
    read: BTreeMap<ObjectId, Result<(), Error>>,
    bytes: u64,
}

impl Pages {
    /// Fails if an object of `base` is missing or damaged. Returns whether all of them were read.
    async fn check(&mut self, bucket: &dyn Bucket, base: &PagedBase) -> Result<bool, Error> {
        let unlisted = base.objects().filter(|object| !self.listed.contains_key(&object.id)).collect();
        self.listed.extend(list_needed(bucket, unlisted).await?);
        base.objects().try_for_each(|object| object.check_listed(&self.listed))?;
        base.objects().filter_map(|object| self.read.get(&object.id)).try_for_each(Clone::clone)?;
        let unread: Vec<_> = base.objects().filter(|object| !self.read.contains_key(&object.id)).collect();
        if self.bytes + unread.iter().map(|object| u64::from(object.size)).sum::<u64>() > BYTES_READ_MAX {
            return Ok(false);
        }
        for object in unread {
            self.bytes += u64::from(object.size);
            let read = verify(bucket, object).await;
            self.read.insert(object.id, read.clone());
            read?;
        }
        Ok(true)
    }
}

fn describe_content(timeline: &Timeline, page_bytes: u64, log_bytes: u64, proved: Option<UnixTime>) -> String {
    let size =
        friendly(page_bytes + timeline.bases.iter().chain(&timeline.kept).map(|base| base.object.size).sum::<u64>());
    let proved = proved.map_or("not verified yet".into(), |time| format!("verified up to {}", rfc3339(Some(time))));
    let log = friendly(log_bytes);
    format!("base backups: {} ({size}); log: {log}; {proved}; in {}", timeline.bases.len(), timeline.directory)
}
