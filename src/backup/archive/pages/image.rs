//! Presents a base backup as a database file without downloading it: a page is fetched when SQLite reads it.
//!
//! ```text
//! page ─► its link ─┬─ the local file has a page with this hash
//!                   ├─ the cache has it, in memory or in a [`Spill`]
//!                   └─ a task fetches it, and what will probably be read next, while the lane waits
//! ```

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use hashlink::LruCache;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::download::{MISMATCH, PagedBase};
use super::siblings::Families;
use super::spill::Spill;
use super::stopping;
use super::tree::{LINK_BYTES, Link, Unpacker, hash};
use crate::access::unpack::Error;
use crate::archive::timelines::damaged;
use rqlite_base::world::lanes::Lanes;
use rqlite_base::world::panics::spawn_contained;
use rqlite_base::world::{Disk, spawn};
use rqlite_db::image::Image;
use rqlite_objects::{self as objects, Bucket};

/// Size of the cache in bytes. Each item counts as `ITEM_OVERHEAD` more than its size.
const CACHE_BYTES: usize = 16 << 20;
const ITEM_OVERHEAD: usize = 100;

/// Maximum number of bytes of pages that are fetched at once.
const FETCH_BYTES: u32 = 4 << 20;

/// Maximum number of bytes of pages that are prefetched because a replay is likely to read them.
const EXPECTED_BYTES: u32 = 64 << 20;

/// Once a reader has waited for this many fetches, the pages that it is likely to read are prefetched.
const EXPECTED_AFTER: u32 = 8;

/// After this many round trips of any kind, a reader probably walks a whole b-tree.
const ROUND_TRIPS_MAX: u64 = 100;

/// Once a reader has waited for `SPILL_AFTER` fetches, pages are fetched in blocks of `BLOCK_BYTES`, and kept on the
/// disk. Transferring such a block takes about as long as a round trip.
const SPILL_AFTER: u32 = 100;
const BLOCK_BYTES: u32 = 1 << 20;

/// Longest wait for a part of an object, with all retries. SQLite can't be interrupted meanwhile.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// Reads count as a sequential scan while they skip at most this many pages. A scan reads ahead by as many pages as it
/// has read so far.
const SCAN_GAP_MAX: u32 = 64;

/// Maximum number of concurrent requests.
const REQUESTS_MAX: usize = 128;

/// Frames that are at most `GAP_BYTES_MAX` apart are read with one request, of at most `REQUEST_BYTES_MAX`.
const GAP_BYTES_MAX: u64 = 4 << 10;
const REQUEST_BYTES_MAX: u64 = 512 << 10;

/// Fills a buffer with the bytes that a local database file has at an offset. Returns whether the file has any.
pub type LocalPages = Arc<dyn Fn(&mut [u8], u64) -> bool + Send + Sync>;

/// The local resources that an image uses.
pub(crate) struct Place {
    /// The lanes of its readers.
    pub lanes: Arc<dyn Lanes>,
    pub local: Option<LocalPages>,
    pub disk: Arc<dyn Disk>,
    /// The path for its [`Spill`].
    pub spill: PathBuf,
}

pub(crate) struct StoredImage {
    base: PagedBase,
    place: Place,
    requests: mpsc::UnboundedSender<Request>,
    state: Mutex<State>,
}

struct State {
    /// Nodes, and the frames of pages, by level and number.
    cache: LruCache<(usize, u32), Bytes>,
    bytes: usize,
    spill: Option<Spill>,
    /// The pages that a replay is likely to read, and how often a reader has waited for a page.
    expected: Vec<u32>,
    waits: u32,
    /// How often a reader has waited for anything, also for the links of pages that the local file has.
    round_trips: u64,
    families: Families,
    /// The page that the current scan has read last. This is kept apart from `previous`, because reads of the b-tree's
    /// interior pages interrupt a scan.
    scan_last: u32,
    /// How many pages the current scan has read.
    scan_length: u32,
    previous: u32,
}

struct Request {
    parts: Vec<(String, Range<u64>)>,
    answer: oneshot::Sender<Vec<Result<Bytes, Error>>>,
    _done: oneshot::Sender<()>,
}

/// Neighbouring frames in one object, with the numbers of their items.
struct Part {
    object: u32,
    range: Range<u64>,
    items: Vec<(u32, Link)>,
}

impl StoredImage {
    pub(crate) fn open(base: PagedBase, place: Place) -> Self {
        let (requests, received) = mpsc::unbounded_channel();
        spawn(serve(base.bucket.clone(), received));
        let state = State {
            cache: LruCache::new_unbounded(),
            bytes: 0,
            spill: None,
            expected: Vec::new(),
            waits: 0,
            round_trips: 0,
            families: Families::default(),
            scan_last: 0,
            scan_length: 0,
            previous: 0,
        };
        Self { base, place, requests, state: Mutex::new(state) }
    }

    /// Announces a replay that will change about the same pages as the base backup `similar` lists as changed, so that
    /// they can be prefetched. `None` announces that the replay has ended.
    pub(crate) fn expect_replay(&self, similar: Option<&PagedBase>) {
        let shape = self.base.root.shape;
        let pages = similar.into_iter().flat_map(|base| &base.root.changed).filter(|page| **page < shape.page_count);
        self.state.lock().expected = pages.copied().take((EXPECTED_BYTES / shape.page_size) as usize).collect();
    }

    fn read_page(&self, number: u32, out: &mut [u8]) -> Result<(), Error> {
        let before = self.state.lock().round_trips;
        self.find_page(number, out)?;
        let mut siblings = {
            let mut state = self.state.lock();
            let wants_siblings =
                state.round_trips > before && (state.waits > EXPECTED_AFTER || before > ROUND_TRIPS_MAX);
            state.families.note(number, out, wants_siblings)
        };
        let shape = self.base.root.shape;
        siblings.retain(|sibling| *sibling < shape.page_count);
        siblings.truncate((FETCH_BYTES / shape.page_size) as usize);
        self.fetch(0, &siblings, None);
        Ok(())
    }

    fn find_page(&self, number: u32, out: &mut [u8]) -> Result<(), Error> {
        let shape = self.base.root.shape;
        let ahead = self.state.lock().note_read(number).min(FETCH_BYTES / shape.page_size);
        let link = self.link(0, number, ahead)?;
        if self.read_local(number, &link, out) {
            return Ok(());
        }
        if self.state.lock().spill.as_ref().is_some_and(|spill| spill.read(number, out)) && hash(out) == link.hash {
            return Ok(());
        }
        let cached = self.state.lock().cache.get(&(0, number)).cloned();
        let frame = match cached {
            Some(frame) => frame,
            None => {
                let (expected, in_blocks) = self.note_wait();
                for pages in expected.chunks((FETCH_BYTES / shape.page_size) as usize) {
                    self.fetch(0, pages, None).transpose()?;
                }
                let block = if in_blocks { BLOCK_BYTES / shape.page_size } else { 1 };
                let first = number - number % block;
                self.fetch_around(0, number, link, first..(first + block).max(number + 1 + ahead))?
            }
        };
        self.unpack(&frame, &link, out).inspect_err(|_| self.state.lock().remove((0, number)))
    }

    /// Counts a wait for a page. Returns the pages to prefetch now, and whether pages are to be fetched in blocks.
    fn note_wait(&self) -> (Vec<u32>, bool) {
        let mut state = self.state.lock();
        state.waits = state.waits.saturating_add(1);
        let mut expected = if state.waits >= EXPECTED_AFTER { std::mem::take(&mut state.expected) } else { Vec::new() };
        let cached_max = CACHE_BYTES / self.page_size();
        if state.spill.is_none() && (state.waits == SPILL_AFTER || expected.len() > cached_max) {
            state.spill = Spill::create(&self.place.disk, self.place.spill.clone());
        }
        let has_room = state.spill.as_ref().is_some_and(Spill::has_room);
        if !has_room {
            expected.truncate(cached_max);
        }
        (expected, has_room && state.waits >= SPILL_AFTER)
    }

    fn read_local(&self, number: u32, link: &Link, out: &mut [u8]) -> bool {
        let offset = u64::from(number) * out.len() as u64;
        self.place.local.as_ref().is_some_and(|read| read(out, offset)) && hash(out) == link.hash
    }

    /// Returns the link to an item. If that needs the object store, also fetches the links to `ahead` more items.
    fn link(&self, level: usize, number: u32, ahead: u32) -> Result<Link, Error> {
        if let Some(link) = self.known_link(level, number) {
            return Ok(link);
        }
        let fan_out = self.base.root.shape.fan_out;
        // Nodes are small, so they are read further ahead than their pages.
        let above = number / fan_out;
        let ahead = ahead * 4 / fan_out;
        let node =
            self.fetch_around(level + 1, above, self.link(level + 1, above, ahead)?, above..above + 1 + ahead)?;
        Ok(Link::decode(&node[(number % fan_out) as usize * LINK_BYTES..]))
    }

    fn known_link(&self, level: usize, number: u32) -> Option<Link> {
        let shape = self.base.root.shape;
        if level == shape.top() {
            return Some(self.base.root.top[number as usize]);
        }
        let mut state = self.state.lock();
        let node = state.cache.get(&(level + 1, number / shape.fan_out))?;
        Some(Link::decode(&node[(number % shape.fan_out) as usize * LINK_BYTES..]))
    }

    /// Fetches an item and the others in `around`. Returns the node, or the frame of the page.
    fn fetch_around(&self, level: usize, number: u32, link: Link, around: Range<u32>) -> Result<Bytes, Error> {
        if let Some(cached) = self.state.lock().cache.get(&(level, number)) {
            return Ok(cached.clone());
        }
        let others: Vec<u32> = (around.start..around.end.min(self.base.root.shape.count(level)))
            .filter(|other| *other != number)
            .collect();
        self.fetch(level, &others, Some((number, link))).unwrap_or_else(|| Err(stopping()))
    }

    /// Fetches the `optional` items into the cache, ignoring failures. Their numbers must be in ascending order. Also
    /// fetches the `needed` item, and returns it.
    fn fetch(&self, level: usize, optional: &[u32], needed: Option<(u32, Link)>) -> Option<Result<Bytes, Error>> {
        let root = &self.base.root;
        let shape = self.base.root.shape;
        let optional: Vec<u32> =
            optional.iter().copied().filter(|number| !self.state.lock().has(level, *number)).collect();
        if level < shape.top() && !optional.is_empty() {
            let mut above: Vec<u32> = optional.iter().map(|number| number / shape.fan_out).collect();
            above.dedup();
            self.fetch(level + 1, &above, None);
        }
        let mut page = vec![0; shape.page_size as usize];
        let optional = optional.into_iter().filter_map(|number| Some((number, self.known_link(level, number)?)));
        let items = optional.filter(|(number, link)| level > 0 || !self.read_local(*number, link, &mut page));
        let parts = parts(items.chain(needed).collect());
        let names = parts.iter().map(|part| Some((root.objects.get(&part.object)?.name(), part.range.clone())));
        let Some(names) = names.collect() else { return Some(Err(damaged(&self.base.name, &"it lacks an object"))) };
        let mut found = None;
        for (part, content) in parts.iter().zip(self.request(names)) {
            for (number, link) in &part.items {
                let item =
                    content.clone().and_then(|content| self.keep(level, *number, link, &content, part.range.start));
                if needed.is_some_and(|(needed, _)| needed == *number) {
                    found = Some(item.inspect_err(|error| self.note_failure(link, error)));
                }
            }
        }
        found
    }

    /// Returns the content of each part, or nothing if the node is stopping.
    fn request(&self, parts: Vec<(String, Range<u64>)>) -> Vec<Result<Bytes, Error>> {
        let (answer, mut answered) = oneshot::channel();
        let (done, signal) = oneshot::channel();
        if !parts.is_empty() && self.requests.send(Request { parts, answer, _done: done }).is_ok() {
            self.place.lanes.wait(signal);
            self.state.lock().round_trips += 1;
        }
        answered.try_recv().unwrap_or_default()
    }

    /// Caches an item whose frame is in `content`, which begins at `start` in its object.
    fn keep(&self, level: usize, number: u32, link: &Link, content: &[u8], start: u64) -> Result<Bytes, Error> {
        let frame =
            content.get((link.range().start - start) as usize..(link.range().end - start) as usize).unwrap_or_default();
        let mut item = vec![0; self.base.root.shape.bytes(level, number)];
        if level > 0 {
            self.unpack(frame, link, &mut item)?;
            let node = Bytes::from(item);
            self.state.lock().insert((level, number), node.clone());
            return Ok(node);
        }
        let has_room = self.state.lock().spill.as_ref().is_some_and(Spill::has_room);
        let is_unpacked = has_room && Unpacker::new().unpack(frame, link, &mut item);
        let frame = Bytes::copy_from_slice(frame);
        let mut state = self.state.lock();
        if !(is_unpacked && state.spill.as_mut().is_some_and(|spill| spill.add(number, &item))) {
            state.insert((0, number), frame.clone());
        }
        Ok(frame)
    }

    fn unpack(&self, frame: &[u8], link: &Link, out: &mut [u8]) -> Result<(), Error> {
        if Unpacker::new().unpack(frame, link, out) {
            return Ok(());
        }
        let error = damaged(&self.base.root.objects[&link.object].name(), &MISMATCH);
        self.note_failure(link, &error);
        Err(error)
    }

    fn note_failure(&self, link: &Link, error: &Error) {
        if error.affects_one_object() {
            self.base.lost.add(self.base.root.objects[&link.object].id);
        }
    }
}

impl Image for StoredImage {
    fn page_size(&self) -> usize {
        self.base.root.shape.page_size as usize
    }

    fn page_count(&self) -> u32 {
        self.base.root.shape.page_count
    }

    fn name(&self) -> Option<String> {
        Some(self.base.name.clone())
    }

    fn read(&self, first: u32, out: &mut [u8]) -> io::Result<()> {
        let mut pages = (first - 1..).zip(out.chunks_mut(self.page_size()));
        pages.try_for_each(|(number, page)| self.read_page(number, page)).map_err(io::Error::other)
    }

    fn may_wait(&self) -> bool {
        true
    }
}

impl State {
    /// Returns how many pages to read ahead of this one.
    fn note_read(&mut self, number: u32) -> u32 {
        let follows = |last: u32| number > last && number - last <= SCAN_GAP_MAX;
        let previous = std::mem::replace(&mut self.previous, number);
        if follows(self.scan_last) {
            self.scan_length = self.scan_length.saturating_add(1);
        } else if follows(previous) {
            self.scan_length = 1;
        } else {
            return 0;
        }
        self.scan_last = number;
        self.scan_length - 1
    }

    fn has(&mut self, level: usize, number: u32) -> bool {
        self.cache.get(&(level, number)).is_some()
            || level == 0 && self.spill.as_ref().is_some_and(|spill| spill.has(number))
    }

    fn insert(&mut self, key: (usize, u32), item: Bytes) {
        self.remove(key);
        self.bytes += item.len() + ITEM_OVERHEAD;
        self.cache.insert(key, item);
        while self.bytes > CACHE_BYTES
            && let Some((_, oldest)) = self.cache.remove_lru()
        {
            self.bytes -= oldest.len() + ITEM_OVERHEAD;
        }
    }

    fn remove(&mut self, key: (usize, u32)) {
        self.bytes -= self.cache.remove(&key).map_or(0, |item| item.len() + ITEM_OVERHEAD);
    }
}

/// Groups frames into requests.
fn parts(mut items: Vec<(u32, Link)>) -> Vec<Part> {
    items.sort_unstable_by_key(|(_, link)| (link.object, link.offset));
    let mut parts = Vec::<Part>::new();
    for (number, link) in items {
        let range = link.range();
        let fits = |part: &&mut Part| {
            part.object == link.object
                && range.start <= part.range.end + GAP_BYTES_MAX
                && range.end - part.range.start <= REQUEST_BYTES_MAX
        };
        match parts.last_mut().filter(fits) {
            Some(part) => {
                part.range.end = range.end;
                part.items.push((number, link));
            }
            None => parts.push(Part { object: link.object, range, items: vec![(number, link)] }),
        }
    }
    parts
}

/// Answers the requests of an image until it is dropped.
async fn serve(bucket: Arc<dyn Bucket>, mut requests: mpsc::UnboundedReceiver<Request>) {
    while let Some(request) = requests.recv().await {
        spawn_contained(answer(bucket.clone(), request));
    }
}

async fn answer(bucket: Arc<dyn Bucket>, Request { parts, answer, _done }: Request) {
    let failure = Arc::new(Mutex::new(None::<Error>));
    let reads = stream::iter(parts).map(move |(name, range)| {
        let bucket = bucket.clone();
        let failure = failure.clone();
        async move {
            // After a failure of the whole object store, the remaining requests fail at once. Otherwise each of them
            // would be retried in turn during the outage.
            failure.lock().clone().map_or(Ok(()), Err)?;
            let silent = |_| Err(objects::Error::Failed(format!("the store hasn't answered within {READ_TIMEOUT:?}")));
            let read = timeout(READ_TIMEOUT, bucket.read_part(&name, range)).await.unwrap_or_else(silent);
            read.map_err(|error| Error::from(error).naming(&name)).inspect_err(|error| {
                if !error.affects_one_object() {
                    *failure.lock() = Some(error.clone());
                }
            })
        }
    });
    // The lane may have given up.
    let _ = answer.send(reads.buffered(REQUESTS_MAX).collect().await);
}
