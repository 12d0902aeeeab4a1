//! Sends the objects of a new base backup, while lanes find and pack the next pages.

use std::any::Any;
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Task;
use super::build::{BATCH_BYTES, Batch, Builder, Filled, Plan};
use super::download::PagedBase;
use super::map::{Map, NewPath};
use super::root::{Object, ObjectId, Root};
use super::tree::{FAN_OUT, Packer, hash};
use crate::access::unpack::Error;
use crate::access::window::Window;
use crate::archive::view;
use rqlite_base::world::lanes::result_of;
use rqlite_base::world::panics::spawn_contained;
use rqlite_base::world::{Lane, World};
use rqlite_db::page_set::PageSet;
use rqlite_objects::{Bucket, Condition, Labels};
use rqlite_store::archive::{BaseBackup, LoggedFile, ReadPage};

/// Size of an object. An object of this size is sent in one request, even after encryption has made it larger.
const OBJECT_BYTES: usize = 4 << 20;

/// Maximum number of lanes that compress.
const PACKERS_MAX: usize = 4;

/// Smaller values for the simulation. Its databases are small, but with these values their trees still have several
/// levels and objects.
const SMALL_FAN_OUT: u32 = 2;
const SMALL_OBJECT_BYTES: usize = 32 << 10;

/// A base backup that the next one can share pages with.
pub(crate) struct Predecessor {
    root: Root,
    map: Map,
}

impl Predecessor {
    /// Describes a base backup whose links were downloaded for a recovery, and moves them to new paths.
    pub(crate) fn of_download(base: &PagedBase, mut map: Map, new_path: NewPath) -> io::Result<Self> {
        map.move_to(new_path)?;
        Ok(Self { root: Root::clone(&base.root), map })
    }

    /// Downloads the links of the base backup `name`.
    pub(crate) async fn load(
        world: &World,
        bucket: &Arc<dyn Bucket>,
        name: &str,
        new_path: NewPath,
    ) -> Result<Self, Error> {
        let base = PagedBase::open(bucket, name).await?;
        let map = base.load_map(world, new_path, &mut 0, &mut |_| ()).await?;
        Ok(Self { root: Arc::unwrap_or_clone(base.root), map })
    }
}

/// The database that a base backup is made of.
pub(crate) struct Source {
    pub page_size: u32,
    pub page_count: u32,
    /// The pages that may differ from those of the predecessor, counted from 0. `None`: all.
    pub changed: Option<PageSet>,
    /// Whether the pages that aren't in `changed` are read and compared too.
    pub reads_all: bool,
    pub read_page: ReadPage,
    pub logged: Option<LoggedFile>,
}

/// The inputs of a base backup other than the database.
pub(crate) struct Request<'a> {
    /// The directory of the timeline.
    pub directory: &'a str,
    pub index: u64,
    pub predecessor: Option<Predecessor>,
    /// The public keys for new objects. Nothing is shared with a base backup that was encrypted for other keys, because
    /// these keys alone must be enough to restore the new one.
    pub encrypt_to: &'a [String],
    /// Objects that are known to be damaged.
    pub unsound: BTreeSet<ObjectId>,
    pub renew_after: Duration,
    pub new_path: NewPath,
}

/// A base backup whose objects are being sent.
pub(crate) struct Upload {
    builder: Lane<Option<Builder>>,
    logged: Option<LoggedFile>,
    /// The most bytes of pages that one batch reads.
    batch_bytes: usize,
    packers: VecDeque<Lane<Packer>>,
    packing: VecDeque<oneshot::Receiver<Batch>>,
    sender: Sender,
}

struct Sender {
    bucket: Arc<dyn Bucket>,
    directory: String,
    /// Each upload returns its size and its duration.
    running: VecDeque<Task<(u64, Duration)>>,
    window: Window,
    begun: Vec<ObjectId>,
    bytes: usize,
    /// Makes the requests wait for the end of an outage. It is set once so much was sent that starting over would be
    /// expensive.
    transfer: Option<Box<dyn Any + Send + Sync>>,
}

impl Upload {
    pub(crate) async fn begin(
        world: &World,
        bucket: Arc<dyn Bucket>,
        request: Request<'_>,
        source: Source,
    ) -> Result<Self, Error> {
        let Request { directory, index, predecessor, encrypt_to, unsound, renew_after, new_path } = request;
        let keys = hash(encrypt_to.iter().cloned().collect::<BTreeSet<_>>().into_iter().collect::<String>().as_bytes());
        let Source { page_size, page_count, changed, reads_all, read_page, logged } = source;
        let is_small = world.chaos.should_inject("history: small objects");
        let (fan_out, object_bytes) =
            if is_small { (SMALL_FAN_OUT, SMALL_OBJECT_BYTES) } else { (FAN_OUT, OBJECT_BYTES) };
        let Predecessor { root, map } = predecessor
            .filter(|old| (old.root.keys, old.root.shape.page_size) == (keys, page_size))
            .unwrap_or_else(|| Predecessor {
                root: Root::empty(keys, page_size, fan_out),
                map: Map::new(world.disk.clone(), new_path),
            });
        let listed = view::pages(&*bucket, root.objects.values().collect()).await?;
        let is_unsound = |object: &Object| object.check_listed(&listed).is_err() || unsound.contains(&object.id);
        let evacuated = root.objects.iter().filter(|(_, object)| is_unsound(object)).map(|(key, _)| *key).collect();
        let id = ObjectId { index, random: world.entropy.next_u64() };
        let now = world.clock.now();
        let mut plan =
            Plan { page_count, changed, reads_all, evacuated, id, directory: directory.into(), now, object_bytes };
        plan.compact(&root, renew_after);
        let batch_bytes = BATCH_BYTES + (root.shape.fan_out * page_size) as usize;
        let builder = Lane::background(&*world.lanes, "backup", None);
        builder.call(move |builder| Builder::new(root, map, plan, read_page).map(|new| *builder = Some(new))).await?;
        let packers =
            (0..world.lanes.cores().min(PACKERS_MAX)).map(|_| Lane::background(&*world.lanes, "pack", Packer::new()));
        let sender = Sender {
            bucket,
            directory: directory.into(),
            running: VecDeque::new(),
            begun: Vec::new(),
            window: Window::new(world),
            bytes: 0,
            transfer: None,
        };
        Ok(Self { builder, logged, batch_bytes, packers: packers.collect(), packing: VecDeque::new(), sender })
    }

    async fn build<T: Send + 'static>(
        &mut self,
        job: impl FnOnce(&mut Builder) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.builder.call(|builder| job(builder.as_mut().expect("it is there until the end"))).await
    }

    async fn examine(&mut self) -> io::Result<Option<Batch>> {
        if let Some(logged) = &mut self.logged {
            logged.fetch(self.batch_bytes).await?;
        }
        self.build(Builder::examine).await
    }

    /// Does a small part of the work. Returns false once the object store has all objects.
    pub(crate) async fn step(&mut self) -> Result<bool, Error> {
        while self.packing.len() <= self.packers.len()
            && let Some(batch) = self.examine().await?
        {
            self.packers.rotate_left(1);
            self.packing.push_back(self.packers[0].begin(|packer| batch.pack(packer)));
        }
        let (filled, goes_on) = match self.packing.pop_front() {
            Some(packing) => {
                let batch = result_of(packing.await);
                (self.build(|builder| builder.place(batch)).await?, true)
            }
            None => self.build(Builder::end_level).await.map(|(last, goes_on)| (Vec::from_iter(last), goes_on))?,
        };
        for object in filled {
            self.sender.send(object).await?;
        }
        if !goes_on {
            self.sender.wait_until_at_most(0).await?;
        }
        Ok(goes_on)
    }

    /// Returns the bytes of the root, which the caller has to write, and what the next base backup needs. The third
    /// value is a guard: while the caller holds it, requests keep waiting for the end of an outage.
    pub(crate) async fn finish(
        mut self,
        base: &BaseBackup,
    ) -> Result<(Vec<u8>, Predecessor, impl Send + use<>), Error> {
        let (root, map) =
            self.builder.call(|builder| builder.take().expect("it is there until the end").finish()).await?;
        Ok((
            root.encode(&base.encode(), &self.sender.directory),
            Predecessor { root, map },
            self.sender.transfer.take(),
        ))
    }

    /// Gives up, and removes in the background what was sent. Garbage collection finds what is left after a failure.
    pub(crate) fn abandon(self) {
        let Sender { bucket, directory, begun, .. } = self.sender;
        spawn_contained(async move {
            for id in begun {
                bucket.remove(&id.name(&directory)).await.ok()?;
            }
            Some(())
        });
    }
}

impl Sender {
    async fn send(&mut self, (id, content): Filled) -> Result<(), Error> {
        self.bytes += content.len();
        if self.bytes >= OBJECT_BYTES {
            self.transfer.get_or_insert_with(|| self.bucket.begin_transfer());
        }
        self.wait_until_at_most(self.window.bytes as usize / OBJECT_BYTES - 1).await?;
        self.begun.push(id);
        self.running.push_back(Task::start(put(self.bucket.clone(), id.name(&self.directory), content.into())));
        Ok(())
    }

    async fn wait_until_at_most(&mut self, running: usize) -> Result<(), Error> {
        while self.running.len() > running {
            let (size, took) = self.running.pop_front().expect("there are some").outcome().await?;
            self.window.note(size, took);
        }
        Ok(())
    }
}

/// Writes an object. Nobody else uses its name, so it needs no condition.
async fn put(bucket: Arc<dyn Bucket>, name: String, content: Bytes) -> Result<(u64, Duration), Error> {
    let (size, began) = (content.len() as u64, Instant::now());
    let mut upload = bucket.write(&name, &Labels::new(), Condition::None, size).await?;
    let written = async {
        upload.push(content).await?;
        loop {
            match upload.finish().await {
                Err(_) if upload.wait_for_retry().await => {}
                finished => return finished,
            }
        }
    };
    let written = written.await;
    if written.is_err() {
        upload.abort().await;
    }
    written?;
    Ok((size, began.elapsed()))
}
