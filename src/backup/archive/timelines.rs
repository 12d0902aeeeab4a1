//! The objects of the archive: their names, and how they are read.

use std::fmt::Display;
use std::io::Write;
use std::mem;
use std::pin::Pin;

use bytes::Bytes;
use flate2::read::GzDecoder;
use flate2::write::{GzEncoder, MultiGzDecoder};
use flate2::{Compression, GzBuilder, GzHeader};
use futures::future::{ready, try_join3};
use futures::stream::{BoxStream, Peekable};
use futures::{StreamExt, TryStreamExt};

use crate::access::unpack::Error;
use rqlite_base::world::UnixTime;
use rqlite_objects::encrypted::{NO_KEY, is_encrypted};
use rqlite_objects::{self as objects, Bucket, Content, ListedObject, Listing, Location};
use rqlite_store::archive::{Archived, BaseBackup, Decoder, IndexedDigest};
use rqlite_store::ids::{ClusterId, TimelineId};
use rqlite_store::points::{DatedEntry, EntryId};
use rqlite_store::writes::{Outcome, READ_BYTES_MAX};

/// Marks our data in the header of a gzip file.
const GZIP_FIELD_ID: [u8; 2] = *b"rq";

/// Maximum number of bytes of a base backup that are read to find its header.
const HEADER_BYTES_MAX: usize = 1 << 20;

/// Number of compressed bytes that are inflated at once by a reader that truncates large commands. It is small, because
/// the output can be a thousand times as large.
const INFLATE_BYTES: usize = 4 << 10;

/// An object, and the index in its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Indexed {
    /// The last entry of a base backup, or the first entry of a segment.
    pub index: u64,
    pub object: ListedObject,
}

/// Segments, oldest first.
pub type Segments = Peekable<BoxStream<'static, Result<Indexed, objects::Error>>>;

/// Describes the lack of the base backup that stands for the load at `index`.
pub(crate) fn missing_load(directory: &str, index: u64) -> String {
    format!(
        "the database that log entry {index} has loaded is only in the base backup of that entry in {directory}base/"
    )
}

/// The last entry of a segment or a base backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LastEntry {
    pub term: u64,
    pub index: u64,
    /// When the entry was proposed. An entry without a command has the time of the last entry with a
    /// command.
    pub time: UnixTime,
}

impl LastEntry {
    pub(crate) fn id(self) -> EntryId {
        EntryId { term: self.term, index: self.index }
    }

    pub(crate) fn dated(self) -> DatedEntry {
        DatedEntry { index: self.index, time: self.time }
    }
}

/// One unbroken sequence of base backups and log segments. It may have millions of segments, so these are listed on
/// demand.
#[derive(Clone, Debug)]
pub struct Timeline {
    /// The prefix of all its objects. It ends with a slash.
    pub(crate) directory: String,
    pub name: TimelineId,
    /// Oldest first.
    pub bases: Vec<Indexed>,
    /// Older base backups that are kept without their log, oldest first.
    pub kept: Vec<Indexed>,
    /// Markers of the base backups that `-prove` has reproduced by a replay.
    pub(crate) proofs: Vec<Indexed>,
    /// Expired base backups in their grace period, which new restores don't use. Only retention lists them.
    pub(crate) retired: Vec<Indexed>,
    /// The first entry of a segment that is known to exist, even if listings don't show it yet.
    pub(crate) known_segment: Option<u64>,
    /// An entry that the timeline is known to have had, or 0. If its log ends earlier, the last segments are lost.
    pub(crate) reached: u64,
}

/// Returns the directory of the archive that belongs to the backups at `location`.
pub fn root(location: &Location) -> String {
    root_of(location.name())
}

/// Returns the directory of the archive that belongs to the backups with this name.
pub(crate) fn root_of(name: &str) -> String {
    format!("{name}.history/")
}

/// Returns the directory of a timeline.
pub(crate) fn directory(location: &Location, cluster: &ClusterId, timeline: &TimelineId) -> String {
    format!("{}{cluster}/{timeline}/", root(location))
}

/// Returns the name of a base backup that is a single object, as before format version 6.
#[cfg(test)]
pub(crate) fn base_name(directory: &str, index: u64) -> String {
    format!("{directory}base/{index:020}.sqlite.gz")
}

/// Returns the name of the root of a base backup of pages. The name contains the times, so that a restore can choose
/// its base backup from a listing alone.
pub(crate) fn root_name(directory: &str, base: &BaseBackup) -> String {
    format!("{directory}base/{:020}.{}.{}.root.gz", base.index, base.time.as_millis(), base.latest.as_millis())
}

/// The two times by which a restore chooses its base backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BaseTimes {
    /// [`BaseBackup::time`]
    pub time: UnixTime,
    /// [`BaseBackup::latest`]
    pub latest: UnixTime,
}

impl BaseTimes {
    /// Returns the first time that can be restored from the base backup, in a timeline that reaches to `end`. It may
    /// contain entries that are dated later than itself, because the previous leader's clock was ahead, so the latest
    /// time counts. A time after `end` is certainly wrong, and is ignored.
    pub(crate) fn first(self, end: UnixTime) -> UnixTime {
        if self.latest <= end { self.time.max(self.latest) } else { self.time }
    }
}

/// Returns the times in the name of a root, or `None` if `name` isn't the name of a root.
pub(crate) fn times(name: &str) -> Option<BaseTimes> {
    let (time, latest) = objects::split(name).1.strip_suffix(".root.gz")?.split_once('.')?.1.split_once('.')?;
    Some(BaseTimes {
        time: UnixTime::from_millis(time.parse().ok()?),
        latest: UnixTime::from_millis(latest.parse().ok()?),
    })
}

/// Whether the base backup with this name consists of pages.
pub(crate) fn is_paged(name: &str) -> bool {
    times(name).is_some()
}

/// Returns the directory of the timeline that has the object `name`.
pub(crate) fn directory_of(name: &str) -> &str {
    objects::split(objects::split(name).0.trim_end_matches('/')).0
}

/// Splits the directory of a timeline into the directory of the archive, and `CLUSTER/TIMELINE/`.
pub(crate) fn split_directory(directory: &str) -> (&str, &str) {
    directory.split_at(directory.rmatch_indices('/').nth(2).map_or(0, |(at, _)| at + 1))
}

/// Whether a string can be the id of a cluster or of a timeline.
pub(crate) fn is_id(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

pub(crate) fn segment_name(directory: &str, first: u64) -> String {
    format!("{directory}log/{first:020}.gz")
}

/// Returns the message for a missing segment that begins at `first`.
pub(crate) fn missing(directory: &str, first: u64) -> String {
    format!("{}, with the log from entry {first} on, is missing", segment_name(directory, first))
}

/// Returns the message for a timeline without a base backup.
pub(crate) fn no_base(directory: &str) -> String {
    format!("the base backup in {directory}base/ is missing")
}

/// Returns the message for a missing `root` that no older base backup can replace.
pub(crate) fn missing_beginning(root: &Indexed) -> String {
    format!("{}, the oldest base backup of its timeline, is missing", root.object.name)
}

/// Returns the name of the object that says that the base backup at `index` was proved.
pub(crate) fn proof_name(directory: &str, index: u64) -> String {
    format!("{directory}proof/{index:020}.txt")
}

/// Returns all timelines below `directory`.
pub async fn list(bucket: &dyn Bucket, directory: &str) -> Result<Vec<Timeline>, Error> {
    let mut timelines = Vec::new();
    let mut after = String::new();
    loop {
        let found = bucket.list_under(directory, &after);
        let found =
            found.try_filter_map(|listed| ready(Ok(parse(&listed.name).map(|(timeline, ..)| timeline.to_string()))));
        let Some(timeline) = Box::pin(found).try_next().await? else { return Ok(timelines) };
        // `0` sorts right after the slash, so this skips the whole timeline.
        after = format!("{}0", timeline.trim_end_matches('/'));
        timelines.push(Timeline::open(bucket, &timeline).await?);
    }
}

/// Returns the last segment that begins at or before `index`, and consumes all segments up to it.
pub async fn segment_at(segments: &mut Segments, index: u64) -> Result<Option<ListedObject>, Error> {
    let mut found = None;
    let is_behind = |next: &Result<Indexed, _>| next.as_ref().is_ok_and(|listed| listed.index > index);
    while let Some(next) = Pin::new(&mut *segments).next_if(|next| !is_behind(next)).await {
        found = Some(next?.object);
    }
    Ok(found)
}

/// Splits the name of an object into the directory of its timeline, its kind and its index.
fn parse(name: &str) -> Option<(&str, &str, u64)> {
    let (rest, file) = name.rsplit_once('/')?;
    let at = rest.rfind('/')? + 1;
    let (timeline, kind) = rest.split_at(at);
    let index = match kind {
        "base" | "kept" | "retired" if is_paged(file) => file.split_once('.')?.0,
        "base" => file.strip_suffix(".sqlite.gz")?,
        "log" => file.strip_suffix(".gz")?,
        "proof" => file.strip_suffix(".txt")?,
        _ => return None,
    };
    if index.len() == 20 { Some((timeline, kind, index.parse().ok()?)) } else { None }
}

impl Timeline {
    /// Returns the timeline in `directory`, without any objects.
    pub(crate) fn new(directory: &str) -> Self {
        let name = directory.trim_end_matches('/').rsplit('/').next().unwrap_or_default().into();
        Self {
            directory: directory.into(),
            name,
            bases: Default::default(),
            kept: Default::default(),
            proofs: Default::default(),
            retired: Default::default(),
            known_segment: None,
            reached: 0,
        }
    }

    /// Looks up the timeline in `directory`. If it doesn't exist, the result has no base backups.
    pub(crate) async fn open(bucket: &dyn Bucket, directory: &str) -> Result<Self, Error> {
        let list = |kind| list_kind(bucket, directory, kind);
        let (bases, kept, proofs) = try_join3(list("base"), list("kept"), list("proof")).await?;
        Ok(Self { bases, kept, proofs, ..Self::new(directory) })
    }

    /// Returns the id of the cluster that has written it.
    pub(crate) fn cluster(&self) -> ClusterId {
        split_directory(&self.directory).1.split('/').next().unwrap_or_default().into()
    }

    /// Whether its base backups have their log. In a [`Range`](super::view::ranges::Range), a kept one may stand in for
    /// them.
    pub(crate) fn has_log(&self) -> bool {
        self.bases.iter().any(|base| objects::split(&base.object.name).0.ends_with("/base/"))
    }

    /// Returns all its roots: in `base/`, `kept/` and `retired/`.
    pub(crate) fn roots(&self) -> impl Iterator<Item = &Indexed> {
        self.bases.iter().chain(&self.kept).chain(&self.retired)
    }

    /// Adds the root with this relative `name`, unless it is there already. Its size and its time are 0.
    pub(crate) fn add_name(&mut self, name: &str) {
        self.add(ListedObject { name: format!("{}{name}", self.directory), ..ListedObject::default() });
    }

    /// Adds a root, unless it is there already. Ignores any other object.
    pub(crate) fn add(&mut self, root: ListedObject) {
        let Some((_, kind, index)) = parse(&root.name).filter(|(directory, ..)| *directory == self.directory) else {
            return;
        };
        let roots = match kind {
            "base" => &mut self.bases,
            "kept" => &mut self.kept,
            "retired" => &mut self.retired,
            _ => return,
        };
        if let Err(at) = roots.binary_search_by(|other| other.object.name.cmp(&root.name)) {
            roots.insert(at, Indexed { index, object: root });
        }
    }

    /// Returns the base backups that are older than all of [`Timeline::bases`], each with its index and its time.
    pub fn kept_points(&self) -> impl Iterator<Item = (&Indexed, DatedEntry)> {
        let older = self.kept.iter().filter(|kept| self.bases.first().is_none_or(|first| kept.index < first.index));
        older.filter_map(|base| Some((base, DatedEntry { index: base.index, time: times(&base.object.name)?.time })))
    }

    /// Returns the segments that have the entries from `index` on. The stream may begin with some earlier segments.
    pub fn segments(&self, bucket: &dyn Bucket, index: u64) -> Segments {
        // The listing starts at the second base backup before `index`. That is early enough: a segment is closed before
        // each base backup is uploaded, so an entry after two base backups is in a segment that begins after the older
        // of the two.
        let before = self.bases.iter().rev().filter(|base| base.index < index).nth(1).map_or(0, |base| base.index);
        let listed = bucket.list_under(&format!("{}log/", self.directory), &segment_name(&self.directory, before));
        indexed(listed).peekable()
    }

    /// Returns at least the segments since the second newest base backup.
    pub(crate) async fn newest_segments(&self, bucket: &dyn Bucket) -> Result<Vec<Indexed>, Error> {
        Ok(self.segments(bucket, u64::MAX).try_collect().await?)
    }

    /// Describes the oldest base backup that can be read. The leader may have removed some since the timeline was
    /// opened.
    pub(crate) async fn beginning(&self, bucket: &dyn Bucket) -> Result<BaseBackup, Error> {
        let mut found = Err(Error::Damaged(no_base(&self.directory)));
        for Indexed { object: base, .. } in &self.bases {
            found = describe(bucket, &base.name).await;
            if !found.as_ref().is_err_and(Error::affects_one_object) {
                break;
            }
        }
        found
    }

    /// Returns the time up to which `-prove` has verified the timeline.
    pub(crate) async fn proved(&self, bucket: &dyn Bucket) -> Option<UnixTime> {
        let Indexed { index: proved, .. } = self.proofs.last()?;
        let Indexed { object: base, .. } = self.bases.iter().find(|base| base.index == *proved)?;
        Some(times_of(bucket, &base.name).await.ok()?.time)
    }
}

/// Lists the objects in the directory `kind` of a timeline, oldest first.
pub(crate) async fn list_kind(
    bucket: &dyn Bucket,
    directory: &str,
    kind: &str,
) -> Result<Vec<Indexed>, objects::Error> {
    indexed(bucket.list_under(&format!("{directory}{kind}/"), "")).try_collect().await
}

/// Returns the objects in a listing whose names have an index.
pub(crate) fn indexed(listing: Listing) -> BoxStream<'static, Result<Indexed, objects::Error>> {
    let indexed = |listed: ListedObject| {
        let index = parse(&listed.name).map(|(.., index)| index);
        ready(Ok(index.map(|index| Indexed { index, object: listed })))
    };
    listing.try_filter_map(indexed).boxed()
}

/// Returns the encoder for a segment. `number` is one higher than the number of the previous segment (see
/// [`crate::archive::view::spans`]).
pub(crate) fn segment_encoder(number: u64) -> GzEncoder<Vec<u8>> {
    encoder(&number.to_le_bytes())
}

/// Returns an encoder that puts `description` into the gzip header.
pub(crate) fn encoder(description: &[u8]) -> GzEncoder<Vec<u8>> {
    GzBuilder::new().extra(gzip_field(description)).write(Vec::new(), Compression::fast())
}

/// Returns the extra field of a gzip header that has this `description`.
pub(crate) fn gzip_field(description: &[u8]) -> Vec<u8> {
    [&GZIP_FIELD_ID[..], &(description.len() as u16).to_le_bytes(), description].concat()
}

/// Reads the description of a base backup.
pub(crate) async fn describe(bucket: &dyn Bucket, name: &str) -> Result<BaseBackup, Error> {
    let description = read_header(bucket, name).await?.ok_or_else(|| damaged(name, &"its header isn't ours"))?;
    BaseBackup::decode(&description).map_err(|why| damaged(name, &why))
}

/// Returns the [`times`] of a base backup of either kind.
pub(crate) async fn times_of(bucket: &dyn Bucket, name: &str) -> Result<BaseTimes, Error> {
    match times(name) {
        Some(times) => Ok(times),
        None => describe(bucket, name).await.map(|base| BaseTimes { time: base.time, latest: base.latest }),
    }
}

/// Reads the sequence number of a segment. Returns `None` for segments of older releases, which have none.
pub(crate) async fn number(bucket: &dyn Bucket, name: &str) -> Result<Option<u64>, Error> {
    Ok(read_header(bucket, name).await?.and_then(|number| Some(u64::from_le_bytes(*number.first_chunk()?))))
}

/// Returns our data in the gzip header of an object, if it has any.
pub(crate) async fn read_header(bucket: &dyn Bucket, name: &str) -> Result<Option<Vec<u8>>, Error> {
    let unread = |error| Error::from(error).naming(name);
    let (_, mut content) = bucket.read(name).await.map_err(unread)?;
    let mut bytes = Vec::new();
    while bytes.len() < HEADER_BYTES_MAX {
        let Some(more) = content.next().await else { break };
        bytes.extend_from_slice(&more.map_err(unread)?);
        if is_encrypted(&bytes) {
            return Err(damaged(name, &NO_KEY));
        }
        if let Some(header) = GzDecoder::new(&bytes[..]).header() {
            return Ok(description(header).map(<[u8]>::to_vec));
        }
    }
    Err(damaged(name, &"it has no header"))
}

/// Returns our data in a gzip header.
pub(crate) fn description(header: &GzHeader) -> Option<&[u8]> {
    header.extra()?.strip_prefix(&GZIP_FIELD_ID[..])?.get(2..)
}

pub(crate) fn damaged(name: &str, why: &dyn Display) -> Error {
    Error::Damaged(format!("{name} is damaged: {why}"))
}

/// Reads the entries of a segment.
pub(crate) struct SegmentReader {
    name: String,
    content: Content,
    /// Downloaded bytes that aren't decompressed yet, and how many of them are decompressed at once.
    compressed: Bytes,
    step_bytes: usize,
    /// `None` after the end of the segment.
    gunzip: Option<MultiGzDecoder<Vec<u8>>>,
    decoder: Decoder,
}

impl SegmentReader {
    pub(crate) async fn open(bucket: &dyn Bucket, name: &str) -> Result<Self, Error> {
        let (_, content) = bucket.read(name).await.map_err(|error| Error::from(error).naming(name))?;
        Ok(Self::new(name, content))
    }

    pub(crate) fn new(name: &str, content: Content) -> Self {
        let gunzip = Some(MultiGzDecoder::new(Vec::new()));
        Self {
            name: name.into(),
            content,
            compressed: Bytes::new(),
            step_bytes: usize::MAX,
            gunzip,
            decoder: Decoder::default(),
        }
    }

    /// Makes the reader truncate large commands, so that it needs little memory.
    pub(crate) fn truncating(self) -> Self {
        Self { step_bytes: INFLATE_BYTES, decoder: Decoder::cutting(READ_BYTES_MAX), ..self }
    }

    pub(crate) fn digest(&self) -> Option<IndexedDigest> {
        self.decoder.digest()
    }

    pub(crate) fn outcome(&self) -> Outcome {
        self.decoder.outcome()
    }

    /// Reads the whole segment, and returns its last entry. `before` is the last entry of an earlier segment, whose
    /// time is used if no entry of this segment has a time.
    pub(crate) async fn last(self, before: Option<LastEntry>) -> Result<LastEntry, Error> {
        self.visit(before, |_| ()).await
    }

    /// Does the same as [`Self::last`], and shows each entry to `visitor`.
    pub(crate) async fn visit(
        mut self,
        before: Option<LastEntry>,
        mut visitor: impl FnMut(&Archived),
    ) -> Result<LastEntry, Error> {
        let mut last = None;
        while let Some(entry) = self.next().await? {
            visitor(&entry);
            let time = entry.time().or(last.or(before).map(|last: LastEntry| last.time)).unwrap_or_default();
            last = Some(LastEntry { term: entry.term, index: entry.index, time });
        }
        last.ok_or_else(|| damaged(&self.name, &"it is empty"))
    }

    /// Returns the next entry, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Archived>, Error> {
        let name = &self.name;
        let damaged = |why: &dyn Display| damaged(name, why);
        loop {
            if let Some(entry) = self.decoder.take().map_err(|why| damaged(&why))? {
                return Ok(Some(entry));
            }
            let Some(mut gunzip) = self.gunzip.take() else {
                return if self.decoder.is_empty() { Ok(None) } else { Err(damaged(&"its last entry isn't complete")) };
            };
            if self.compressed.is_empty() {
                let Some(bytes) = self.content.next().await else {
                    self.decoder.push(&gunzip.finish().map_err(|why| damaged(&why))?);
                    continue;
                };
                self.compressed = bytes.map_err(|error| Error::from(error).naming(name))?;
            }
            let bytes = self.compressed.split_to(self.compressed.len().min(self.step_bytes));
            gunzip.write_all(&bytes).map_err(|why| damaged(if is_encrypted(&bytes) { &NO_KEY } else { &why }))?;
            self.decoder.push(&mem::take(gunzip.get_mut()));
            self.gunzip = Some(gunzip);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rqlite_base::world::Open;
    use rqlite_objects::folder::Folder;
    use rqlite_os as os;

    /// A timeline may have a million segments, and only those that are needed are listed.
    #[tokio::test]
    async fn segments_are_found_from_the_base_backup_before() {
        let root = tempfile::tempdir().unwrap();
        let world = os::world();
        let create = |name: String| {
            let path = root.path().join(name);
            world.disk.create_dir(path.parent().unwrap()).unwrap();
            world.disk.open(&path, Open::CreateNew).unwrap();
        };
        for timeline in ["h/c1/l1/", "h/c1/l2/", "h/c1.copy/l1/"] {
            (0..4).for_each(|base| create(base_name(timeline, base * 1000)));
            (0..4000).step_by(10).for_each(|first| create(segment_name(timeline, first + 1)));
            create(proof_name(timeline, 3000));
        }
        create("h/c1/notes.txt".into());
        let bucket = Folder::open(&world, root.path());

        let timelines = list(&bucket, "h/").await.unwrap();
        let names = timelines
            .iter()
            .map(|timeline| (&*timeline.directory, &*timeline.name, timeline.bases.len(), timeline.proofs.len()));
        assert!(names.eq([("h/c1.copy/l1/", "l1", 4, 1), ("h/c1/l1/", "l1", 4, 1), ("h/c1/l2/", "l2", 4, 1)]));
        for (index, begins, found) in [(0, 1, None), (5, 1, Some(1)), (1001, 1, Some(1001)), (2017, 1001, Some(2011))] {
            let segments: Vec<Indexed> = timelines[2].segments(&bucket, index).try_collect().await.unwrap();
            assert_eq!((segments[0].index, segments.last().unwrap().index), (begins, 3991), "{index}");
            let segment = segment_at(&mut timelines[2].segments(&bucket, index), index).await.unwrap();
            let want = found.map(|first| segment_name("h/c1/l2/", first));
            assert_eq!(segment.map(|segment| segment.name), want, "{index}");
        }
        assert_eq!(timelines[2].newest_segments(&bucket).await.unwrap().len(), 200);
    }

    #[test]
    fn names_are_read_as_they_are_written() {
        let directory = "a/db.gz.history/c1/l1/";
        assert_eq!(base_name(directory, 17), "a/db.gz.history/c1/l1/base/00000000000000000017.sqlite.gz");
        assert_eq!(parse(&base_name(directory, 17)), Some((directory, "base", 17)));
        assert_eq!(parse(&segment_name(directory, 18)), Some((directory, "log", 18)));
        assert_eq!(parse(&proof_name(directory, 17)), Some((directory, "proof", 17)));
        let mut base = BaseBackup::default();
        base.index = 17;
        base.time = UnixTime::from_millis(1500);
        base.latest = UnixTime::from_millis(2001);
        let root = root_name(directory, &base);
        assert_eq!(root, "a/db.gz.history/c1/l1/base/00000000000000000017.1500.2001.root.gz");
        assert_eq!(parse(&root), Some((directory, "base", 17)));
        assert_eq!(times(&root), Some(BaseTimes { time: base.time, latest: base.latest }));
        assert_eq!((directory_of(&root), times(&base_name(directory, 17))), (directory, None));
        for other in [
            "x",
            "a/base/00000000000000000017.root.gz",
            "a/b",
            "a/base/17.sqlite.gz",
            "a/log/00000000000000000017.sqlite.gz",
            "a/b/00000000000000000017.gz",
        ] {
            assert_eq!(parse(other), None, "{other}");
        }
    }
}
