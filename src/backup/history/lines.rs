//! The objects of the archive: their names, and how they are read.

use std::fmt::Display;
use std::io::Write;
use std::mem;
use std::pin::Pin;
use std::time::Duration;

use flate2::read::GzDecoder;
use flate2::write::{GzEncoder, MultiGzDecoder};
use flate2::{Compression, GzBuilder};
use futures::future::ready;
use futures::stream::{BoxStream, Peekable};
use futures::{StreamExt, TryStreamExt};

use crate::fetch::Error;
use rqlite_net::objects::encrypted::{NO_KEY, is_encrypted};
use rqlite_net::objects::{self, Bucket, Content, Listed, Listing, Place};
use rqlite_store::history::{Archived, Base, Decoder};

/// Marks our data in the header of a gzip file.
const FIELD: [u8; 2] = *b"rq";

/// Most bytes of a base that are read to find its header.
const HEAD_MAX: usize = 1 << 20;

/// An object, and the index in its name.
pub type Numbered = (u64, Listed);

/// Packs, oldest first.
pub type Packs = Peekable<BoxStream<'static, Result<Numbered, objects::Error>>>;

/// The last entry of a pack or a base.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Last {
    pub term: u64,
    pub index: u64,
    /// When it, or the last entry before it with a command, was proposed, as time since 1970.
    pub time: Duration,
}

/// One unbroken history. It may have millions of packs, so they aren't here.
#[derive(Clone, Debug)]
pub struct Line {
    /// The part of the names that all its objects share. It ends with a slash.
    pub(crate) directory: String,
    pub name: String,
    /// Oldest first.
    pub bases: Vec<Numbered>,
    /// The bases that a replay was equal to.
    pub(crate) proofs: Vec<Numbered>,
}

/// Returns the directory of the archive that belongs to the backups at `place`.
pub fn root(place: &Place) -> String {
    root_of(place.name())
}

/// Returns the directory of the archive that belongs to the backups with this name.
pub(crate) fn root_of(name: &str) -> String {
    format!("{name}.history/")
}

/// Returns the directory of a line.
pub(crate) fn directory(place: &Place, cluster: &str, line: &str) -> String {
    format!("{}{cluster}/{line}/", root(place))
}

/// Returns the name of a base or a pack of the line in `directory`.
pub(crate) fn base_name(directory: &str, index: u64) -> String {
    format!("{directory}base/{index:020}.sqlite.gz")
}

pub(crate) fn pack_name(directory: &str, first: u64) -> String {
    format!("{directory}log/{first:020}.gz")
}

/// Says that the line in `directory` lacks the pack that begins at `first`.
pub(crate) fn missing(directory: &str, first: u64) -> String {
    format!("{}, with the log from entry {first} on, is missing", pack_name(directory, first))
}

/// Says that the line in `directory` has no base.
pub(crate) fn no_base(directory: &str) -> String {
    format!("the base backup in {directory}base/ is missing")
}

/// Returns the name of the object that says that the base at `index` was proved.
pub(crate) fn proof_name(directory: &str, index: u64) -> String {
    format!("{directory}proof/{index:020}.txt")
}

/// Returns all lines below `directory`.
pub async fn lines(bucket: &dyn Bucket, directory: &str) -> Result<Vec<Line>, Error> {
    let (mut lines, mut after) = (Vec::new(), String::new());
    loop {
        let found = bucket.below(directory, &after);
        let found = found.try_filter_map(|listed| ready(Ok(parse(&listed.name).map(|(line, ..)| line.to_string()))));
        let Some(line) = Box::pin(found).try_next().await? else { return Ok(lines) };
        // `0` follows the slash, so this is behind the whole line.
        after = format!("{}0", line.trim_end_matches('/'));
        lines.push(Line::open(bucket, &line).await?);
    }
}

/// Returns the last pack that begins at `index` or before it. Passes over all packs up to there.
pub async fn pack_at(packs: &mut Packs, index: u64) -> Result<Option<Listed>, Error> {
    let mut found = None;
    let is_behind = |next: &Result<Numbered, _>| next.as_ref().is_ok_and(|(first, _)| *first > index);
    while let Some(next) = Pin::new(&mut *packs).next_if(|next| !is_behind(next)).await {
        found = Some(next?.1);
    }
    Ok(found)
}

/// Splits the name of an object into the directory of its line, its kind and its index.
fn parse(name: &str) -> Option<(&str, &str, u64)> {
    let (rest, file) = name.rsplit_once('/')?;
    let at = rest.rfind('/')? + 1;
    let (line, kind) = rest.split_at(at);
    let index = match kind {
        "base" => file.strip_suffix(".sqlite.gz")?,
        "log" => file.strip_suffix(".gz")?,
        "proof" => file.strip_suffix(".txt")?,
        _ => return None,
    };
    Some((line, kind, index.parse().ok().filter(|_| index.len() == 20)?))
}

impl Line {
    /// Looks up the line in `directory`. One that doesn't exist has no bases.
    pub(crate) async fn open(bucket: &dyn Bucket, directory: &str) -> Result<Self, Error> {
        let name = directory.trim_end_matches('/').rsplit('/').next().unwrap_or_default().into();
        let bases = numbered(bucket.below(&format!("{directory}base/"), "")).try_collect().await?;
        let proofs = numbered(bucket.below(&format!("{directory}proof/"), "")).try_collect().await?;
        Ok(Self { directory: directory.into(), name, bases, proofs })
    }

    /// Returns the packs that have the entries from `index` on. Some others may come before them.
    pub fn packs(&self, bucket: &dyn Bucket, index: u64) -> Packs {
        // Before a base is uploaded, a pack has ended behind it. So an entry behind two bases is in a pack that begins behind the
        // older one.
        let before = self.bases.iter().rev().filter(|(base, _)| *base < index).nth(1).map_or(0, |(base, _)| *base);
        let listed = bucket.below(&format!("{}log/", self.directory), &pack_name(&self.directory, before));
        numbered(listed).peekable()
    }

    /// Returns the packs since the last base but one, at least.
    pub(crate) async fn newest_packs(&self, bucket: &dyn Bucket) -> Result<Vec<Numbered>, Error> {
        Ok(self.packs(bucket, u64::MAX).try_collect().await?)
    }

    /// Describes the oldest base that can be read. The leader may have removed some since the line was opened.
    pub(crate) async fn beginning(&self, bucket: &dyn Bucket) -> Result<Base, Error> {
        let mut found = Err(Error::Damaged(no_base(&self.directory)));
        for (_, base) in &self.bases {
            found = describe(bucket, &base.name).await;
            if !found.as_ref().is_err_and(Error::is_of_object) {
                break;
            }
        }
        found
    }

    /// Returns up to when the line was proved.
    pub(crate) async fn proved(&self, bucket: &dyn Bucket) -> Option<Duration> {
        let (proved, _) = self.proofs.last()?;
        let (_, base) = self.bases.iter().find(|(base, _)| base == proved)?;
        Some(describe(bucket, &base.name).await.ok()?.time)
    }
}

fn numbered(listing: Listing) -> BoxStream<'static, Result<Numbered, objects::Error>> {
    let numbered = |listed: Listed| {
        let index = parse(&listed.name).map(|(.., index)| index);
        ready(Ok(index.map(|index| (index, listed))))
    };
    listing.try_filter_map(numbered).boxed()
}

/// Returns the first bytes of a base: an empty gzip file with the description in its header. The database follows as a
/// second gzip file, and programs that unpack both see only the database.
pub(crate) fn head(base: &Base) -> Vec<u8> {
    encoder(&base.encode()).finish().expect("writing to memory can't fail")
}

/// Returns the encoder for a pack. `number` is one higher than that of the pack before (see [`super::spans`]).
pub(crate) fn pack_encoder(number: u64) -> GzEncoder<Vec<u8>> {
    encoder(&number.to_le_bytes())
}

fn encoder(description: &[u8]) -> GzEncoder<Vec<u8>> {
    let field = [&FIELD[..], &(description.len() as u16).to_le_bytes(), description].concat();
    GzBuilder::new().extra(field).write(Vec::new(), Compression::fast())
}

/// Reads the description of a base.
pub(crate) async fn describe(bucket: &dyn Bucket, name: &str) -> Result<Base, Error> {
    let description = read_header(bucket, name).await?.ok_or_else(|| damaged(name, &"its header isn't ours"))?;
    Base::decode(&description).map_err(|why| damaged(name, &why))
}

/// Reads the number of a pack. Older versions gave none.
pub(crate) async fn number(bucket: &dyn Bucket, name: &str) -> Result<Option<u64>, Error> {
    Ok(read_header(bucket, name).await?.and_then(|number| Some(u64::from_le_bytes(*number.first_chunk()?))))
}

/// Returns our data in the gzip header of an object, if it has any.
async fn read_header(bucket: &dyn Bucket, name: &str) -> Result<Option<Vec<u8>>, Error> {
    let unread = |error| Error::from(error).naming(name);
    let (_, mut content) = bucket.read(name).await.map_err(unread)?;
    let mut bytes = Vec::new();
    while bytes.len() < HEAD_MAX {
        let Some(more) = content.next().await else { break };
        bytes.extend_from_slice(&more.map_err(unread)?);
        if is_encrypted(&bytes) {
            return Err(damaged(name, &NO_KEY));
        }
        if let Some(header) = GzDecoder::new(&bytes[..]).header() {
            let description = header.extra().and_then(|field| field.strip_prefix(&FIELD[..])?.get(2..));
            return Ok(description.map(<[u8]>::to_vec));
        }
    }
    Err(damaged(name, &"it has no header"))
}

fn damaged(name: &str, why: &dyn Display) -> Error {
    Error::Damaged(format!("{name} is damaged: {why}"))
}

/// Reads the entries of a pack.
pub(crate) struct Pack {
    name: String,
    content: Content,
    /// `None` after the end.
    gunzip: Option<MultiGzDecoder<Vec<u8>>>,
    decoder: Decoder,
}

impl Pack {
    pub(crate) async fn open(bucket: &dyn Bucket, name: &str) -> Result<Self, Error> {
        let (_, content) = bucket.read(name).await.map_err(|error| Error::from(error).naming(name))?;
        Ok(Self::new(name, content))
    }

    pub(crate) fn new(name: &str, content: Content) -> Self {
        Self { name: name.into(), content, gunzip: Some(MultiGzDecoder::new(Vec::new())), decoder: Decoder::default() }
    }

    /// Reads the whole pack, and returns its last entry. `before` is that of an earlier pack.
    pub(crate) async fn last(mut self, before: Option<Last>) -> Result<Last, Error> {
        let mut last = None;
        while let Some(entry) = self.next().await? {
            let time = entry.time().or(last.or(before).map(|last: Last| last.time)).unwrap_or_default();
            last = Some(Last { term: entry.term, index: entry.index, time });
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
            let unpacked = match self.content.next().await {
                Some(bytes) => {
                    let bytes = bytes.map_err(|error| Error::from(error).naming(name))?;
                    gunzip
                        .write_all(&bytes)
                        .map_err(|why| damaged(if is_encrypted(&bytes) { &NO_KEY } else { &why }))?;
                    let unpacked = mem::take(gunzip.get_mut());
                    self.gunzip = Some(gunzip);
                    unpacked
                }
                None => gunzip.finish().map_err(|why| damaged(&why))?,
            };
            self.decoder.push(&unpacked);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rqlite_base::world::Open;
    use rqlite_net::objects::folder::Folder;
    use rqlite_os as os;

    /// A line may have a million packs, and only those that are needed are listed.
    #[tokio::test]
    async fn packs_are_found_from_the_base_before() {
        let (root, world) = (tempfile::tempdir().unwrap(), os::world());
        let create = |name: String| {
            let path = root.path().join(name);
            world.disk.create_dir(path.parent().unwrap()).unwrap();
            world.disk.open(&path, Open::CreateNew).unwrap();
        };
        for line in ["h/c1/l1/", "h/c1/l2/", "h/c1.copy/l1/"] {
            (0..4).for_each(|base| create(base_name(line, base * 1000)));
            (0..4000).step_by(10).for_each(|first| create(pack_name(line, first + 1)));
            create(proof_name(line, 3000));
        }
        create("h/c1/notes.txt".into());
        let bucket = Folder::open(&world, root.path());

        let lines = lines(&bucket, "h/").await.unwrap();
        let names = lines.iter().map(|line| (&*line.directory, &*line.name, line.bases.len(), line.proofs.len()));
        assert!(names.eq([("h/c1.copy/l1/", "l1", 4, 1), ("h/c1/l1/", "l1", 4, 1), ("h/c1/l2/", "l2", 4, 1)]));
        for (index, begins, found) in [(0, 1, None), (5, 1, Some(1)), (1001, 1, Some(1001)), (2017, 1001, Some(2011))] {
            let packs: Vec<Numbered> = lines[2].packs(&bucket, index).try_collect().await.unwrap();
            assert_eq!((packs[0].0, packs.last().unwrap().0), (begins, 3991), "{index}");
            let pack = pack_at(&mut lines[2].packs(&bucket, index), index).await.unwrap();
            assert_eq!(pack.map(|pack| pack.name), found.map(|first| pack_name("h/c1/l2/", first)), "{index}");
        }
        assert_eq!(lines[2].newest_packs(&bucket).await.unwrap().len(), 200);
    }

    #[test]
    fn names_are_read_as_they_are_written() {
        let directory = "a/db.gz.history/c1/l1/";
        assert_eq!(base_name(directory, 17), "a/db.gz.history/c1/l1/base/00000000000000000017.sqlite.gz");
        assert_eq!(parse(&base_name(directory, 17)), Some((directory, "base", 17)));
        assert_eq!(parse(&pack_name(directory, 18)), Some((directory, "log", 18)));
        assert_eq!(parse(&proof_name(directory, 17)), Some((directory, "proof", 17)));
        for other in
            ["x", "a/b", "a/base/17.sqlite.gz", "a/log/00000000000000000017.sqlite.gz", "a/b/00000000000000000017.gz"]
        {
            assert_eq!(parse(other), None, "{other}");
        }
    }
}
