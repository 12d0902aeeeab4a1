//! Reads a base backup of pages completely, object by object. Each page and each node is checked against its link.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::TryStreamExt;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::map::{Map, NewPath};
use super::root::{Object, ObjectId, ROOT_BYTES_MAX, Root};
use super::tree::{LINK_BYTES, Link, Unpacker, frames, shorten};
use super::{Task, resume};
use crate::access::unpack::{Error, OnProgress};
use crate::access::window::Window;
use crate::archive::timelines::{self, damaged};
use crate::archive::view::{self, Presence};
use rqlite_base::progress::Meter;
use rqlite_base::world::disk::ensure_space;
use rqlite_base::world::{Lane, World};
use rqlite_db::checksums::incoming::IncomingPages;
use rqlite_objects::encrypted::{NO_KEY, is_encrypted};
use rqlite_objects::{self as objects, Bucket};
use rqlite_store::archive::BaseBackup;

/// Maximum number of objects that are being downloaded or unpacked at the same time. A [`Window`] limits their bytes.
const DOWNLOADS_MAX: usize = 64;

/// From this size on, a download first checks that all its objects exist.
const LONG_DOWNLOAD_BYTES: u64 = 64 << 20;

/// Maximum number of lanes that unpack.
const UNPACKERS_MAX: usize = 8;

/// Maximum number of bytes of neighbouring items that are written at once.
const WRITE_BYTES: usize = 1 << 20;

/// Maximum number of lost objects that are remembered.
const LOST_MAX: usize = 1024;

pub(super) const MISMATCH: &str = "its content doesn't match its checksum";
const LACKS_PAGES: &str = "its objects lack some pages";

/// A base backup of pages, whose root was read.
#[derive(Clone)]
pub(crate) struct PagedBase {
    pub(super) bucket: Arc<dyn Bucket>,
    pub(super) name: String,
    pub description: BaseBackup,
    pub(super) root: Arc<Root>,
    /// Receives the objects that turn out to be unreadable.
    pub lost: LostObjects,
}

/// The objects that reads have found missing or damaged. Clones share them.
#[derive(Clone, Default)]
pub struct LostObjects(Arc<Mutex<BTreeSet<ObjectId>>>);

impl LostObjects {
    pub(super) fn add(&self, id: ObjectId) {
        let mut lost = self.0.lock();
        lost.insert(id);
        if lost.len() > LOST_MAX {
            lost.pop_first();
        }
    }
}

/// Receives the items of a level. Its arguments are the number of the first item, and the bytes of consecutive items.
type Output = Arc<dyn Fn(u32, &[u8]) -> io::Result<()> + Send + Sync>;

impl PagedBase {
    pub(crate) async fn open(bucket: &Arc<dyn Bucket>, name: &str) -> Result<Self, Error> {
        let bytes = read(&**bucket, name, ROOT_BYTES_MAX).await?;
        let why = if bytes.len() >= 3 && is_encrypted(&bytes) { NO_KEY } else { MISMATCH };
        let (description, root) =
            Root::decode(&bytes, timelines::directory_of(name)).ok_or_else(|| damaged(name, &why))?;
        let description = BaseBackup::decode(&description).map_err(|why| damaged(name, &why))?;
        Ok(Self {
            bucket: bucket.clone(),
            name: name.into(),
            description,
            root: Arc::new(root),
            lost: LostObjects::default(),
        })
    }

    /// Returns the objects that this base backup needs.
    pub(crate) fn objects(&self) -> impl Iterator<Item = &Object> {
        self.root.objects.values()
    }

    /// Returns an object that this base backup needs, and that is known to be [lost](PagedBase::lost).
    pub(crate) fn lost_object(&self) -> Option<&Object> {
        let lost = self.lost.0.lock();
        self.objects().find(|object| lost.contains(&object.id))
    }

    pub(crate) fn is_incomplete(&self) -> bool {
        self.lost_object().is_some()
    }

    /// Before a long download, checks with a listing that all objects can be read. Otherwise a missing object might
    /// only be noticed at the very end.
    pub(crate) async fn check_listed(&self) -> Result<(), Error> {
        if self.objects().map(|object| u64::from(object.size)).sum::<u64>() < LONG_DOWNLOAD_BYTES {
            return Ok(());
        }
        self.check_objects(self.objects().collect()).await
    }

    /// Finds out whether an object that this base backup has added is [lost](PagedBase::lost). The base backup before
    /// it needs none of these. If the listing fails, the reads will tell.
    pub(crate) async fn look_for_lost_additions(&self) {
        let directory = timelines::directory_of(&self.name);
        let mut added = Vec::from_iter(self.objects());
        added.retain(|object| object.id.index == self.description.index && *object.directory == *directory);
        drop(self.check_objects(added).await);
    }

    async fn check_objects(&self, objects: Vec<&Object>) -> Result<(), Error> {
        let listed = view::pages(&*self.bucket, objects.clone()).await?;
        // Objects in cold storage aren't checked. Somebody may have restored them for this download, which a listing
        // doesn't show.
        let mut warm = objects.into_iter().filter(|object| !matches!(listed[&object.id], Presence::Cold(_)));
        warm.try_for_each(|object| object.check_listed(&listed).inspect_err(|_| self.lost.add(object.id)))
    }

    /// Downloads the nodes of the tree into a local [`Map`]. Adds the number of downloaded bytes to `received`.
    pub(super) async fn load_map(
        &self,
        world: &World,
        new_path: NewPath,
        received: &mut u64,
        on_progress: OnProgress<'_>,
    ) -> Result<Map, Error> {
        let shape = self.root.shape;
        let top = Link::encode_all(&self.root.top);
        let mut map = Map::new(world.disk.clone(), new_path);
        let begun = Lane::start(&*world.lanes, "fetch", ())
            .call(move |()| {
                map.grow(shape.top())?;
                map.write(shape.top(), 0, &top).map(|()| map)
            })
            .await;
        let map = Arc::new(begun?);
        for level in (1..=shape.top()).rev() {
            let below = map.clone();
            let output = Arc::new(move |first, nodes: &[u8]| below.write(level - 1, first * shape.fan_out, nodes));
            let items = self.read_objects(world, &map, self.keys(level), output, received, on_progress).await?;
            self.check_count(level, items)?;
        }
        Ok(Arc::into_inner(map).expect("all jobs have ended"))
    }

    /// Makes `target` the database, with its checksums. If the file exists, only the objects with pages that it lacks
    /// are fetched. Returns the links, whose files are in the same directory.
    pub(crate) async fn download(
        &self,
        world: &World,
        target: &Path,
        received: &mut u64,
        on_progress: OnProgress<'_>,
    ) -> Result<Map, Error> {
        let page_size = self.root.shape.page_size as usize;
        let page_count = u64::from(self.root.shape.page_count);
        let size = page_count * page_size as u64;
        let (disk, path) = (world.disk.clone(), target.to_path_buf());
        let lane = Lane::start(&*world.lanes, "fetch", ());
        let opening = lane.call(move |()| {
            let pages = IncomingPages::open(&*disk, &path)?;
            let length = pages.file.len()?.min(size);
            pages.file.set_len(length)?;
            ensure_space(&*disk, &path, size - length + page_count * (LINK_BYTES + size_of::<u32>()) as u64)?;
            Ok::<_, io::Error>((Arc::new(pages), length))
        });
        let (pages, length) = opening.await?;
        let path = target.to_path_buf();
        let count = AtomicUsize::new(0);
        let random = world.entropy.next_u64();
        let new_path =
            move || Ok(path.with_extension(format!("{random:x}-{}.map", count.fetch_add(1, Ordering::Relaxed))));
        let map = Arc::new(self.load_map(world, Arc::new(new_path), received, on_progress).await?);
        let all = self.keys(0);
        let keys = if length == 0 {
            all.clone()
        } else {
            resume::lacking(&lane, &self.root, &map, &pages, length, on_progress).await?
        };
        if !keys.is_subset(&all) {
            return Err(damaged(&self.name, &LACKS_PAGES));
        }
        let is_whole = keys == all;
        if !is_whole {
            *received += all.difference(&keys).map(|key| u64::from(self.root.objects[key].size)).sum::<u64>();
            on_progress(&format!(
                "continuing with the pages that are here: {} of {} objects are left",
                keys.len(),
                all.len()
            ));
        }
        let output =
            Arc::new(move |first, bytes: &[u8]| pages.write(bytes, u64::from(first) * page_size as u64, page_size));
        let items = self.read_objects(world, &map, keys, output, received, on_progress).await?;
        if is_whole {
            self.check_count(0, items)?;
        }
        Ok(Arc::into_inner(map).expect("all jobs have ended"))
    }

    /// Returns the keys of the objects of a level.
    fn keys(&self, level: usize) -> BTreeSet<u32> {
        self.root.objects.iter().filter(|(_, object)| object.level == level).map(|(key, _)| *key).collect()
    }

    fn check_count(&self, level: usize, items: u32) -> Result<(), Error> {
        if items == self.root.shape.count(level) { Ok(()) } else { Err(damaged(&self.name, &LACKS_PAGES)) }
    }

    /// Passes the items in the objects with these `keys` to `output`, in any order, and returns their number. `map` has
    /// their links.
    async fn read_objects(
        &self,
        world: &World,
        map: &Arc<Map>,
        keys: BTreeSet<u32>,
        output: Output,
        received: &mut u64,
        on_progress: OnProgress<'_>,
    ) -> Result<u32, Error> {
        let size_of = |key: &u32| u64::from(self.root.objects[key].size);
        let lanes = 0..world.lanes.cores().min(UNPACKERS_MAX).min(keys.len());
        let lanes: Vec<_> = lanes.map(|_| Lane::start(&*world.lanes, "fetch", Some(Unpacker::new()))).collect();
        let _transfer = (keys.len() > 1).then(|| self.bucket.begin_transfer());
        let mut meter = Meter::of_bytes("downloading", keys.iter().map(size_of).sum());
        let mut window = Window::new(world);
        let mut waiting = keys.into_iter().zip(lanes.iter().cycle());
        let mut running = VecDeque::new();
        let (mut begun, mut done, mut items) = (0, 0, 0);
        let (key, error) = loop {
            while running.len() < DOWNLOADS_MAX
                && begun - done < window.bytes
                && let Some((key, lane)) = waiting.next()
            {
                begun += size_of(&key);
                running.push_back((
                    key,
                    Task::start(self.clone().read_object(key, lane.clone(), map.clone(), output.clone())),
                ));
            }
            let Some((key, task)) = running.pop_front() else { return Ok(items) };
            match task.outcome().await {
                Ok((count, took)) => {
                    items += count;
                    window.note(size_of(&key), took);
                }
                Err(error) => break (key, error),
            }
            done += size_of(&key);
            *received += size_of(&key);
            meter.note(done, &mut *on_progress);
        };
        if error.affects_one_object() {
            self.lost.add(self.root.objects[&key].id);
        }
        // The next download may use the same file, so nothing must be written to it any more.
        for lane in &lanes {
            lane.call(|unpacker| *unpacker = None).await;
        }
        Err(error)
    }

    /// Returns the number of items in an object, and how long it took to fetch and unpack them.
    async fn read_object(
        self,
        key: u32,
        lane: Lane<Option<Unpacker>>,
        map: Arc<Map>,
        output: Output,
    ) -> Result<(u32, Duration), Error> {
        let began = Instant::now();
        let object = &self.root.objects[&key];
        let content = match read(&*self.bucket, &object.name(), object.size.into()).await {
            Err(Error::Store(objects::Error::Missing(_))) => return Err(object.missing()),
            content => content?,
        };
        let unpacking = lane.call(move |unpacker| {
            self.unpack(key, &content, &map, unpacker.as_mut().ok_or_else(super::stopping)?, output)
        });
        Ok((unpacking.await?, began.elapsed()))
    }

    /// Passes the items that the root uses in the object `key` to `output`. Returns their number.
    fn unpack(
        &self,
        key: u32,
        content: &[u8],
        map: &Map,
        unpacker: &mut Unpacker,
        output: Output,
    ) -> Result<u32, Error> {
        let object = &self.root.objects[&key];
        let shape = self.root.shape;
        let damaged = || damaged(&object.name(), &MISMATCH);
        let mut count = 0;
        let mut live = 0;
        let mut group = u32::MAX;
        let mut links = Vec::new();
        let mut numbers = 0..0;
        let mut items = Vec::new();
        for (number, offset, frame) in frames(content) {
            if group != number / shape.fan_out {
                group = number / shape.fan_out;
                links = map.group(&self.root, object.level, group)?;
            }
            let link = links.get((number % shape.fan_out) as usize);
            let Some(link) = link.filter(|link| (link.object, link.offset) == (key, offset)) else { continue };
            if numbers.end != number || items.len() >= WRITE_BYTES {
                output(numbers.start, &items)?;
                numbers = number..number;
                items.clear();
            }
            let start = items.len();
            items.resize(start + shape.bytes(object.level, number), 0);
            if !unpacker.unpack(frame, link, &mut items[start..]) {
                return Err(damaged());
            }
            numbers.end += 1;
            count += 1;
            live += link.length;
        }
        output(numbers.start, &items)?;
        if live == object.live { Ok(count) } else { Err(damaged()) }
    }
}

/// Reads an object, and fails unless it is what was uploaded.
pub(crate) async fn verify(bucket: &dyn Bucket, object: &Object) -> Result<(), Error> {
    let name = object.name();
    let unread = |error| Error::from(error).naming(&name);
    let (_, mut content) = bucket.read(&name).await.map_err(unread)?;
    let mut hasher = blake3::Hasher::new();
    while let Some(bytes) = content.try_next().await.map_err(unread)? {
        hasher.update(&bytes);
    }
    if shorten(hasher.finalize()) == object.hash { Ok(()) } else { Err(damaged(&name, &MISMATCH)) }
}

/// Returns the content of an object. Stops reading once it has more than `size` bytes, so a larger object may be
/// truncated.
async fn read(bucket: &dyn Bucket, name: &str, size: u64) -> Result<Vec<u8>, Error> {
    let unread = |error| Error::from(error).naming(name);
    let (found, mut content) = bucket.read(name).await.map_err(unread)?;
    let mut bytes = Vec::with_capacity(found.size.min(size) as usize);
    while bytes.len() as u64 <= size
        && let Some(more) = content.try_next().await.map_err(unread)?
    {
        bytes.extend_from_slice(&more);
    }
    Ok(bytes)
}
