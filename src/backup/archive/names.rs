//! Named recovery points: base backups that stay until somebody removes their names.
//!
//! Each name is a small object, `NAME.history/names/POINT.point`, that says which base backup it stands for. A name can
//! therefore be found with one request, and created with a conditional write. It depends neither on a cluster nor on
//! the manifest, either of which may be lost before the name is needed.
//!
//! The object isn't encrypted, because retention has to read it even after the keys were changed. It reveals no more
//! than the name of the base backup's root does.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};

use super::pages::PagedBase;
use super::restoring::recovery_point::RecoveryPoint;
use super::timelines;
use super::view;
use crate::access::unpack::Error;
use rqlite_base::point_name;
use rqlite_base::world::UnixTime;
use rqlite_objects::{self as objects, Bucket, Condition, Http, Labels, Location, put};
use rqlite_store::ids::{ClusterId, TimelineId};

const SUFFIX: &str = ".point";

/// Largest object that is read. A real one has about 160 bytes.
const BYTES_MAX: u64 = 4096;

/// Number of objects that are read at the same time.
const READS_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedPoint {
    #[serde(skip)]
    pub name: String,
    #[serde(deserialize_with = "rqlite_store::ids::unchecked")]
    pub(crate) cluster: ClusterId,
    #[serde(deserialize_with = "rqlite_store::ids::unchecked")]
    pub timeline: TimelineId,
    /// The last log entry in the base backup.
    pub index: u64,
    /// The file name of the base backup's root, which is the same in `base/` and in `kept/`.
    root: String,
}

impl NamedPoint {
    /// Returns the point with this `name` for the base backup of pages whose root is the object `root`.
    pub(crate) fn new(name: &str, root: &str, index: u64) -> Self {
        let (_, path) = timelines::split_directory(timelines::directory_of(root));
        let (cluster, timeline) = path.trim_end_matches('/').split_once('/').unwrap_or_default();
        Self {
            name: name.into(),
            cluster: cluster.into(),
            timeline: timeline.into(),
            index,
            root: objects::split(root).1.into(),
        }
    }

    pub fn entry(&self) -> RecoveryPoint {
        RecoveryPoint::Entry { timeline: self.timeline.clone(), index: self.index }
    }

    /// Returns the Unix time of its last log entry.
    pub fn time(&self) -> UnixTime {
        timelines::times(&self.root).map_or(UnixTime::EPOCH, |times| times.time)
    }

    /// Returns the directory of its timeline in the `archive`.
    fn directory(&self, archive: &str) -> String {
        format!("{archive}{}/{}/", self.cluster, self.timeline)
    }

    /// Returns why the point's base backup can't be restored, if a listing shows that objects are lost. This reads only
    /// the root. If the key for the root is missing, no loss is reported, because an operator may keep old keys in a
    /// safe.
    pub(crate) async fn loss(&self, bucket: &Arc<dyn Bucket>, archive: &str) -> Result<Option<Error>, Error> {
        // Retention copies a root to `kept/` before it removes it from `base/`, so in this order one of the two is
        // always found.
        let roots = ["base", "kept"].map(|kind| format!("{}{kind}/{}", self.directory(archive), self.root));
        let mut opened = PagedBase::open(bucket, &roots[0]).await;
        if matches!(opened, Err(Error::Store(objects::Error::Missing(_)))) {
            opened = PagedBase::open(bucket, &roots[1]).await;
        }
        match opened {
            Ok(base) => {
                let listed = view::pages(&**bucket, base.objects().collect()).await?;
                Ok(base.objects().find_map(|object| object.check_listed(&listed).err()))
            }
            Err(error @ Error::Store(objects::Error::Missing(_) | objects::Error::Cold(_))) => Ok(Some(error)),
            Err(error) if error.affects_one_object() => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// The base backups that have a name, each as the directory of its timeline and its index.
#[derive(Default)]
pub(crate) struct NamedBases(BTreeSet<(String, u64)>);

impl NamedBases {
    pub(crate) fn new(points: &[NamedPoint], archive: &str) -> Self {
        Self(points.iter().map(|point| (point.directory(archive), point.index)).collect())
    }

    pub(crate) fn has(&self, directory: &str, index: u64) -> bool {
        self.0.contains(&(directory.into(), index))
    }
}

/// The names in one log archive.
pub struct Names {
    /// The bucket without encryption.
    bucket: Box<dyn Bucket>,
    archive: String,
}

impl Names {
    /// Opens the names in the archive beside the backups at `location`.
    pub fn open(http: &Http, location: &Location) -> Result<Self, Error> {
        Ok(Self { bucket: location.unencrypted().open(http)?, archive: timelines::root(location) })
    }

    fn directory(&self) -> String {
        format!("{}names/", self.archive)
    }

    fn object(&self, name: &str) -> String {
        format!("{}{name}{SUFFIX}", self.directory())
    }

    pub async fn find(&self, name: &str) -> Result<Option<NamedPoint>, Error> {
        let object = self.object(name);
        let unread = |error| Error::from(error).naming(&object);
        let (found, content) = match self.bucket.read(&object).await {
            Err(objects::Error::Missing(_)) => return Ok(None),
            read => read.map_err(unread)?,
        };
        if found.size > BYTES_MAX {
            return Err(timelines::damaged(&object, &"it is too large"));
        }
        let bytes = content.try_collect::<Vec<_>>().await.map_err(unread)?.concat();
        let point: NamedPoint = serde_json::from_slice(&bytes).map_err(|why| timelines::damaged(&object, &why))?;
        Ok(Some(NamedPoint { name: name.into(), ..point }))
    }

    /// Returns all named points, the oldest first. Fails if any of them can't be read.
    pub async fn list(&self) -> Result<Vec<NamedPoint>, Error> {
        let directory = self.directory();
        let listed: Vec<_> = self.bucket.list_under(&directory, "").try_collect().await?;
        let name = |object: objects::ListedObject| {
            Some(object.name.strip_prefix(&directory)?.strip_suffix(SUFFIX)?.to_string())
        };
        let names: Vec<String> =
            listed.into_iter().filter_map(name).filter(|name| point_name::is_valid(name)).collect();
        let found = stream::iter(names).map(|name| async move { self.find(&name).await }).buffered(READS_MAX);
        // A listing that lags may still show a name that was removed.
        let mut points: Vec<NamedPoint> = found.try_collect::<Vec<_>>().await?.into_iter().flatten().collect();
        points.sort_by_key(NamedPoint::time);
        Ok(points)
    }

    /// Adds a name unless it exists. Returns the point that has the name afterwards.
    pub(crate) async fn add(&self, point: &NamedPoint) -> Result<NamedPoint, Error> {
        // Some object stores ignore the condition of the write, so look for the name first.
        if let Some(existing) = self.find(&point.name).await? {
            return Ok(existing);
        }
        let content = serde_json::to_vec(point).expect("a named point can be written as JSON");
        match put(&*self.bucket, &self.object(&point.name), &Labels::new(), Condition::Absent, content.into()).await {
            Ok(()) => Ok(point.clone()),
            // Somebody else was faster, or the answer to this write was lost.
            Err(error) => self.find(&point.name).await?.ok_or(error.into()),
        }
    }

    /// Removes a name, also one that is damaged. Returns whether it existed.
    pub(crate) async fn remove(&self, name: &str) -> Result<bool, Error> {
        let object = self.object(name);
        let exists = self.bucket.head(&object).await?.is_some();
        if exists {
            self.bucket.remove(&object).await?;
        }
        Ok(exists)
    }
}

/// Returns the message for a `name` that no recovery point has. It also mentions times, because `name` may be a
/// mistyped time. `examples` shows the forms of a time that the caller accepts.
pub fn unknown(name: &str, examples: &str) -> String {
    format!("{name} is neither a time such as {examples}, nor TIMELINE/INDEX, nor the name of a recovery point")
}
