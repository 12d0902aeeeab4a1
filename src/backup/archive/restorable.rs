//! Finds out which recovery points of a timeline can really be restored: those that a readable base backup and the segments after it
//! lead to.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::ready;

use super::ranges::{describe_points, first_time};
use super::spans::{Extent, Spans};
use super::timelines::{self, Indexed, Timeline};
use crate::fetch::{Error, fetch};
use rqlite_base::go::bytes::friendly;
use rqlite_base::go::time::rfc3339;
use rqlite_base::world::World;
use rqlite_net::objects::Bucket;
use rqlite_store::archive::BaseBackup;

/// Up to these sizes, a timeline's segments and a base backup are read completely. More would take minutes, while an operator waits.
const SEGMENTS_READ_MAX: usize = 10_000;
pub(super) const BYTES_READ_MAX: u64 = 256 << 20;

/// What can be restored from a timeline.
pub struct Restorable {
    /// Oldest first.
    pub stretches: Vec<Stretch>,
    /// Base backups that can't be read, although a stretch would begin with them.
    pub unreadable: Vec<String>,
    /// Describes the timeline's objects for operators.
    pub content: String,
    /// Whether everything was read that the stretches need. Otherwise it is there, but its content may be damaged.
    pub is_read: bool,
}

/// Recovery points without a gap between them.
pub struct Stretch {
    timeline: String,
    base: BaseBackup,
    pub(crate) last: (u64, Duration),
    gap: Option<Error>,
}

impl Stretch {
    /// Returns the time of the first recovery point.
    pub fn began(&self) -> Duration {
        first_time(&self.base, self.last.1)
    }
}

impl fmt::Display for Stretch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = (self.base.index, self.began());
        let gap = self.gap.as_ref().map(Error::to_string);
        f.write_str(&describe_points(&self.timeline, first, self.last, gap.as_deref()))
    }
}

impl Restorable {
    pub async fn find(world: &World, bucket: &Arc<dyn Bucket>, timeline: &Timeline) -> Result<Self, Error> {
        let add = |(count, bytes): (usize, u64), (_, segment): Indexed| ready(Ok((count + 1, bytes + segment.size)));
        let (count, log_bytes) = timeline.segments(&**bucket, 0).try_fold((0, 0), add).await?;
        let reads_log = count <= SEGMENTS_READ_MAX && log_bytes <= BYTES_READ_MAX;
        let content = describe_content(timeline, log_bytes, timeline.proved(&**bucket).await);
        let mut found = Self { stretches: Vec::new(), unreadable: Vec::new(), content, is_read: reads_log };
        found.unreadable.extend(timeline.bases.is_empty().then(|| timelines::no_base(&timeline.directory)));
        let mut spans = Spans::new(&**bucket, timeline, &timeline.bases);
        while let Some(span) = spans.next().await? {
            if found.stretches.last().is_none_or(|stretch| stretch.gap.is_some()) {
                match found.read_base(world, &**bucket, span.base).await {
                    Ok(base) => {
                        let last = (base.index, base.time);
                        found.stretches.push(Stretch { timeline: timeline.name.clone(), base, last, gap: None });
                    }
                    Err(error) if error.affects_one_object() => {
                        found.unreadable.push(error.to_string());
                        continue;
                    }
                    Err(error) => return Err(error),
                }
            }
            let Extent { last, gap } = if reads_log { span.read(bucket, 0).await? } else { span.count(bucket).await? };
            let stretch = found.stretches.last_mut().expect("it was there, or has just begun");
            stretch.last = last.map_or(stretch.last, |last| (last.index, last.time));
            stretch.gap = gap;
        }
        Ok(found)
    }

    async fn read_base(
        &mut self,
        world: &World,
        bucket: &dyn Bucket,
        (_, object): &Indexed,
    ) -> Result<BaseBackup, Error> {
        let base = timelines::describe(bucket, &object.name).await?;
        if object.size <= BYTES_READ_MAX {
            fetch(world, bucket, &object.name, None, &mut 0).await?;
        } else {
            self.is_read = false;
        }
        Ok(base)
    }
}

fn describe_content(timeline: &Timeline, log_bytes: u64, proved: Option<Duration>) -> String {
    let size = friendly(timeline.bases.iter().map(|(_, base)| base.size).sum());
    let proved = proved.map_or("not verified yet".into(), |time| format!("verified up to {}", rfc3339(Some(time))));
    let log = friendly(log_bytes);
    format!("base backups: {} ({size}); log: {log}; {proved}; in {}", timeline.bases.len(), timeline.directory)
}
