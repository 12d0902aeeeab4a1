//! Finds the files of rqlite's newest snapshot.
//!
//! v10 has `wsnapshots/`: a database in one snapshot, and WALs in the later ones, each with a checksum. v8 and v9 have
//! `rsnapshots/`, with one database beside the newest snapshot.

use std::io;
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Deserialize;
use serde_json::Value;

use super::Error;
use super::entry::{Configuration, LogPosition, Member};
use super::error::invalid;
use rqlite_base::world::disk::read_small;
use rqlite_base::world::{Disk, Open};

pub(crate) const V10: &str = "wsnapshots";
pub(crate) const V8: &str = "rsnapshots";

const CHECKSUM: &str = ".crc32";

/// The file in which rqlite lists the steps of a merge of snapshots, in JSON. It exists until the last step is done.
pub(crate) const MERGE_PLAN: &str = "REAP_PLAN";

/// The newest snapshot.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub position: LogPosition,
    pub members: Vec<Member>,
    pub database: Part,
    /// To be applied to the database in this order.
    pub wals: Vec<Part>,
    /// Checksum files beside the database whose WALs are missing. These WALs are assumed to have been merged into the
    /// database (see [`files_of_v10`]).
    leftovers: Vec<String>,
    /// Whether rqlite stopped in the middle of merging its snapshots. In that case no checksum covers the files.
    pub is_merging: bool,
}

/// A file of a snapshot.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub path: PathBuf,
    pub bytes: u64,
    pub crc32c: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Meta {
    term: u64,
    index: u64,
    configuration: Configuration,
}

#[derive(Deserialize)]
struct Checksum {
    #[serde(default)]
    crc: String,
    #[serde(default, rename = "type")]
    kind: String,
    #[serde(default)]
    disabled: bool,
}

impl Snapshot {
    /// Returns the newest snapshot in the data directory `data`, if there is one. Its files exist, but aren't read yet.
    pub(crate) fn newest(disk: &dyn Disk, data: &Path) -> Result<Option<Self>, Error> {
        let new = directories(disk, &data.join(V10))?;
        let old = directories(disk, &data.join(V8))?;
        let plan = data.join(V10).join(MERGE_PLAN);
        if let Some(plan) = read_small(disk, &plan).map_err(Error::io(&plan))? {
            return Self::half_merged(disk, &new, &plan)?.map(Some).ok_or_else(|| unfinished_merge(data));
        }
        let (database, wals) = match (new.is_empty(), old.is_empty()) {
            (true, true) => return Ok(None),
            (false, true) => parts_of_v10(disk, &new)?,
            (true, false) => parts_of_v8(disk, &old)?,
            (false, false) => return Err(unfinished(&data.join(V8))),
        };
        let (position, directory) = new.last().or(old.last()).expect("one list isn't empty");
        let mut leftovers = names(disk, database.path.parent().expect("a file has a directory"))?;
        let is_used = |name: &String| wals.iter().any(|wal| with_suffix(&wal.path, CHECKSUM).ends_with(name));
        leftovers
            .retain(|name| name.strip_suffix(CHECKSUM).is_some_and(|file| file.ends_with(".wal")) && !is_used(name));
        let path = directory.join("meta.json");
        let members = json::<Meta>(disk, &path).and_then(|Meta { term, index, configuration }| {
            if *position != (LogPosition { term, index }) {
                return Err(invalid("it belongs to another snapshot"));
            }
            configuration.members()
        });
        Ok(Some(Self {
            position: *position,
            members: members.map_err(Error::reading(&path))?,
            database,
            wals,
            leftovers,
            is_merging: false,
        }))
    }

    /// Returns the snapshot that an interrupted merge with this `plan` would have produced, or `None` if the files
    /// don't determine it.
    ///
    /// rqlite checkpoints the WALs of all `snapshots` into the database, the oldest first, and then removes their
    /// directories. Applying a WAL twice does no harm, so the database and all remaining WALs give the newest state, no
    /// matter where the merge has stopped. The result is accepted only if `db.sqlite` confirms it.
    fn half_merged(disk: &dyn Disk, snapshots: &[(LogPosition, PathBuf)], plan: &[u8]) -> Result<Option<Self>, Error> {
        let mut database = None;
        let mut wals = Vec::new();
        for (_, directory) in snapshots {
            let names = names(disk, directory)?;
            if names.iter().any(|name| name == "data.db") {
                database = Some(Part::new(disk, directory.join("data.db"), None)?);
                wals = Vec::new();
            }
            // `data.db-wal` is the WAL that was being applied when rqlite stopped, so it comes first.
            for name in names
                .iter()
                .filter(|name| *name == "data.db-wal")
                .chain(names.iter().filter(|name| name.ends_with(".wal")))
            {
                wals.push(Part::new(disk, directory.join(name), None)?);
            }
        }
        // The directory of the newest snapshot may be gone already. The plan still contains that directory's name, and
        // the metadata for the merged snapshot.
        let mut texts = Vec::new();
        collect_texts(&serde_json::from_slice(plan).unwrap_or_default(), &mut texts);
        let planned = texts.iter().filter_map(|text| serde_json::from_slice(&BASE64_STANDARD.decode(text).ok()?).ok());
        let present =
            snapshots.iter().filter_map(|(_, directory)| json::<Meta>(disk, &directory.join("meta.json")).ok());
        let newest = present.chain(planned).max_by_key(|meta| (meta.term, meta.index));
        let named = texts
            .iter()
            .filter_map(|text| position_in(text.rsplit_once(&format!("{V10}/"))?.1.split('/').next()?))
            .chain(snapshots.iter().map(|it| it.0))
            .max();
        let (Some(database), Some(Meta { term, index, configuration })) = (database, newest) else { return Ok(None) };
        let position = LogPosition { term, index };
        let members = configuration.members().ok().filter(|_| Some(position) >= named);
        Ok(members.map(|members| Self { position, members, database, wals, leftovers: Vec::new(), is_merging: true }))
    }

    /// Returns a warning if WALs may be missing from this snapshot. The warning is needed only if `db.sqlite` doesn't
    /// confirm the result.
    pub(crate) fn doubt(&self) -> Option<String> {
        (!self.leftovers.is_empty()).then(|| {
            format!(
                "{} has {} beside it, but no WAL. rqlite leaves such checksums behind when it merges a snapshot's WALs, and that is \
                 assumed here; if somebody has deleted a WAL instead, its writes are missing",
                self.database.path.display(),
                self.leftovers.join(", ")
            )
        })
    }

    pub(crate) fn parts(&self) -> impl Iterator<Item = &Part> {
        [&self.database].into_iter().chain(&self.wals)
    }
}

impl Part {
    pub(crate) fn new(disk: &dyn Disk, path: PathBuf, crc32c: Option<u32>) -> Result<Self, Error> {
        let bytes = disk.stat(&path).map_err(Error::reading(&path))?.size;
        Ok(Self { path, bytes, crc32c })
    }

    /// Reads the file in chunks, and passes each chunk with its offset to `take`. Fails at the end if the checksum is
    /// wrong.
    pub(crate) fn read(
        &self,
        disk: &dyn Disk,
        mut take: impl FnMut(&[u8], u64) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let file = disk.open(&self.path, Open::Read).map_err(Error::reading(&self.path))?;
        let mut piece = vec![0; self.bytes.clamp(1, 1 << 20) as usize];
        let mut offset = 0;
        let mut crc32c = 0;
        loop {
            let length = file.read_at(&mut piece, offset).map_err(Error::reading(&self.path))?;
            if length == 0 {
                break;
            }
            crc32c = crc32c::crc32c_append(crc32c, &piece[..length]);
            take(&piece[..length], offset)?;
            offset += length as u64;
        }
        match self.crc32c {
            Some(wanted) if wanted != crc32c => Err(Error::damaged(&self.path, "its checksum is wrong")),
            _ => Ok(()),
        }
    }
}

/// Returns the error for the case that `path` shows an interrupted operation that only rqlite can finish.
pub(crate) fn unfinished(path: &Path) -> Error {
    let path = path.display();
    Error::Refused(format!(
        "rqlite has unfinished work ({path}); start rqlite v10 and stop it again, which finishes that"
    ))
}

/// Returns the [`unfinished`] error for an interrupted merge of the snapshots in the data directory `data`.
pub(crate) fn unfinished_merge(data: &Path) -> Error {
    unfinished(&data.join(V10).join(MERGE_PLAN))
}

/// Adds all strings in `value` to `texts`.
fn collect_texts(value: &Value, texts: &mut Vec<String>) {
    match value {
        Value::String(text) => texts.push(text.clone()),
        Value::Array(values) => values.iter().for_each(|value| collect_texts(value, texts)),
        Value::Object(fields) => fields.values().for_each(|value| collect_texts(value, texts)),
        _ => {}
    }
}

/// Returns the names in `directory`; none if it doesn't exist.
pub(crate) fn names(disk: &dyn Disk, directory: &Path) -> Result<Vec<String>, Error> {
    match disk.list(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => names.map_err(Error::io(directory)),
    }
}

/// Parses the `name` of a snapshot's directory, which is `TERM-INDEX-MILLISECONDS`, and returns the position of the
/// snapshot's last entry.
pub(crate) fn position_in(name: &str) -> Option<LogPosition> {
    let numbers: Vec<u64> = name.split('-').map(|number| number.parse().ok()).collect::<Option<_>>()?;
    let [term, index, _] = numbers[..] else { return None };
    Some(LogPosition { term, index })
}

/// Returns the snapshots in `folder`, the oldest first.
fn directories(disk: &dyn Disk, folder: &Path) -> Result<Vec<(LogPosition, PathBuf)>, Error> {
    let parse = |name: &String| Some((position_in(name)?, folder.join(name)));
    let mut found: Vec<_> = names(disk, folder)?.iter().filter_map(parse).collect();
    found.sort();
    Ok(found)
}

fn parts_of_v10(disk: &dyn Disk, snapshots: &[(LogPosition, PathBuf)]) -> Result<(Part, Vec<Part>), Error> {
    let mut wals = Vec::new();
    for (_, directory) in snapshots.iter().rev() {
        let files = files_of_v10(names(disk, directory)?);
        if files.is_empty() {
            return Err(Error::damaged(directory, "this snapshot has neither a database nor a WAL"));
        }
        for name in files.iter().rev().filter(|name| name.ends_with(".wal")) {
            wals.push(checked_part(disk, directory.join(name))?);
        }
        if files.iter().any(|name| name == "data.db") {
            wals.reverse();
            return Ok((checked_part(disk, directory.join("data.db"))?, wals));
        }
    }
    Err(Error::damaged(&snapshots[0].1, "neither this snapshot nor a later one has a database"))
}

/// Returns the sorted names of the database and the WALs that a snapshot must have, given the `names` in its directory.
///
/// A file is also expected if only its checksum file exists, so that a missing file is noticed. There is one exception.
/// A node that joins a cluster can receive a database with WALs. When rqlite later merges these WALs into the database,
/// it removes all of them, but leaves their checksum files behind.
fn files_of_v10(names: Vec<String>) -> Vec<String> {
    let is_merged = names.iter().any(|name| name == "data.db") && !names.iter().any(|name| name.ends_with(".wal"));
    let mut files: Vec<_> = names.iter().map(|name| name.replace(CHECKSUM, "")).collect();
    files.retain(|name| name == "data.db" || (name.ends_with(".wal") && !is_merged));
    files.sort();
    files.dedup();
    files
}

pub(crate) fn checked_part(disk: &dyn Disk, path: PathBuf) -> Result<Part, Error> {
    let sidecar = with_suffix(&path, CHECKSUM);
    let crc32c =
        json(disk, &sidecar).and_then(|Checksum { crc, kind, disabled }| match u32::from_str_radix(&crc, 16) {
            _ if disabled => Ok(None),
            Ok(crc32c) if kind == "castagnoli" => Ok(Some(crc32c)),
            _ => Err(invalid("it has no CRC-32C")),
        });
    Part::new(disk, path, crc32c.map_err(Error::reading(&sidecar))?)
}

fn parts_of_v8(disk: &dyn Disk, snapshots: &[(LogPosition, PathBuf)]) -> Result<(Part, Vec<Part>), Error> {
    let exists = |path: &PathBuf| disk.exists(path).map_err(Error::io(path));
    let ((_, newest), older) = snapshots.split_last().expect("there is a snapshot");
    let mut database = with_suffix(newest, ".db");
    let wal = with_suffix(newest, ".db-wal");
    if !exists(&wal)? {
        return Ok((Part::new(disk, database, None)?, Vec::new()));
    }
    // If rqlite crashed before it renamed the database, the file still has the name of the previous snapshot.
    if let (false, Some((_, previous))) = (exists(&database)?, older.last()) {
        database = with_suffix(previous, ".db");
    }
    Ok((Part::new(disk, database, None)?, vec![Part::new(disk, wal, None)?]))
}

pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

fn json<T: for<'a> Deserialize<'a>>(disk: &dyn Disk, path: &Path) -> io::Result<T> {
    let bytes = read_small(disk, path)?.ok_or(io::ErrorKind::NotFound)?;
    serde_json::from_slice(&bytes).map_err(|error| invalid(format!("it is damaged ({error})")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(names: &str) -> String {
        files_of_v10(names.split(' ').map(String::from).collect()).join(" ")
    }

    #[test]
    fn checksums_of_merged_wals_are_ignored() {
        assert_eq!(files("meta.json data.db data.db.crc32 data-0.wal.crc32 data-1.wal.crc32"), "data.db");
    }

    #[test]
    fn any_other_checksum_asks_for_its_file() {
        assert_eq!(files("meta.json 7.wal.crc32"), "7.wal");
        assert_eq!(files("meta.json data.db.crc32"), "data.db");
        assert_eq!(files("data.db data-0.wal.crc32 data-1.wal data-1.wal.crc32"), "data-0.wal data-1.wal data.db");
    }
}
