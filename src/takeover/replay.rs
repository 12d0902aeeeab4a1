//! Makes one database file of rqlite's snapshot and log. SQLite changes what it opens, so it only gets copies.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::Path;

use super::Error;
use super::entry::{Content, Entry, in_entry};
use super::snapshot::{Part, Snapshot, with_suffix};
use super::survey::Survey;
use rqlite_base::escape;
use rqlite_base::world::disk::FREE_MIN;
use rqlite_base::world::{Disk, File, Open, World};
use rqlite_storage::db::check::{self, CheckError};
use rqlite_storage::db::rqlite::{self, Replay, Rules};

/// Errors that rqlite may not have had: a replay can't tell a misspelled name from one that an extension provided.
const MISSING: [&str; 4] =
    ["no such function: ", "not authorized to use function: ", "no such module: ", "no such collation sequence: "];
const MISSING_SHOWN_MAX: usize = 10;

const BY_SNAPSHOT: &str = "No entry is replayed that a snapshot covers, and rqlite v10 takes one when it gets SIGTERM";

/// What a replay has done.
#[derive(Debug, Default)]
pub struct Replayed {
    /// Size of the database.
    pub bytes: u64,
    /// Number of SQL texts that have failed.
    pub failed: u64,
    pub warnings: Vec<String>,
}

impl Replayed {
    /// Describes the replay of `survey` in a part of a sentence.
    pub fn summary(&self, survey: &Survey) -> String {
        let Self { bytes, failed, .. } = self;
        let start =
            survey.snapshot().map_or("no snapshot".into(), |(position, _)| format!("a snapshot up to {position}"));
        format!(
            "{start}; writes after it: {}; statements that fail: {failed}; the database has {bytes} bytes",
            survey.writes
        )
    }
}

/// Writes the database as of the end of the log to `file`, ready for the store. What is there is overwritten.
pub fn replay(world: &World, survey: &Survey, foreign_keys: bool, file: &Path) -> Result<Replayed, Error> {
    let disk = &*world.disk;
    let rules = Rules { foreign_keys, is_v10: survey.is_v10 };
    let mut replayed = Replayed::default();
    create(disk, &with_suffix(file, "-wal"))?;
    create(disk, file)?;
    if let (Some(snapshot), None) = (&survey.snapshot, survey.last_load) {
        replayed.warnings = restore(disk, snapshot, rules, file)?;
    }
    apply_log(world, survey, rules, file, &mut replayed)?;
    check::prepare(disk, file).map_err(|error| Error::io(file)(io::Error::other(error)))?;
    replayed.bytes = disk.stat(file).map_err(Error::io(file))?.size;
    Ok(replayed)
}

/// Copies the snapshot's database to `file`, and applies its WALs. Returns the warnings of the check.
fn restore(disk: &dyn Disk, snapshot: &Snapshot, rules: Rules, file: &Path) -> Result<Vec<String>, Error> {
    let directory = file.parent().expect("a file has a directory");
    let needed = snapshot.database.bytes + FREE_MIN;
    if let Some(free) = disk.free_space(directory).ok().filter(|free| *free < needed) {
        let (directory, needed, free) = (directory.display(), needed.div_ceil(1 << 20), free >> 20);
        return Err(Error::Refused(format!(
            "a copy of the database needs {needed} MB in {directory}, which has {free} MB free"
        )));
    }
    copy(disk, &snapshot.database, file)?;
    for wal in &snapshot.wals {
        copy(disk, wal, &with_suffix(file, "-wal"))?;
        Replay::open(disk, file, rules).and_then(Replay::close).map_err(failed(&wal.path, file, None))?;
    }
    let is_intact = snapshot.parts().all(|part| part.crc32c.is_some());
    check::adapt(disk, file, is_intact).map_err(|error| refused(error, &snapshot.database.path, file))
}

fn apply_log(world: &World, survey: &Survey, rules: Rules, file: &Path, replayed: &mut Replayed) -> Result<(), Error> {
    let disk = &*world.disk;
    let (bolt, path) = (survey.open_log(disk)?, survey.log_path());
    let reading = Error::reading(&path);
    let first = survey.last_load.unwrap_or(survey.snapshot().map_or(0, |(position, _)| position.index) + 1);
    let mut entries = bolt.logs().map_err(&reading)?;
    let mut replay = None;
    let (mut missing, mut violations) = (BTreeSet::new(), 0);
    while let Some((index, value)) = entries.next().map_err(&reading)? {
        if !(first..=survey.position.index).contains(&index) {
            continue;
        }
        let Entry { time_ms, content, .. } = Entry::decode(index, value).map_err(&reading)?;
        let request = match content {
            Content::Request(request) => request,
            Content::Load(load) if Some(index) == survey.last_load => {
                write(disk, load, file, |error| reading(in_entry(index, error)))?;
                replayed.warnings = check::adapt(disk, file, false).map_err(|error| refused(error, &path, file))?;
                continue;
            }
            _ => continue,
        };
        let failed = failed(&path, file, Some(index));
        let replay = match &mut replay {
            Some(replay) => replay,
            None => replay.insert(Replay::open(disk, file, rules).map_err(&failed)?),
        };
        // rqlite has replaced most uses of time and chance by values. The rest, such as defaults of columns, are computed anew.
        let mut seed = [0; 16];
        world.entropy.fill(&mut seed);
        let time_ms = time_ms.unwrap_or_else(|| world.clock.unix_now().as_millis() as u64);
        for error in replay.run(&request, time_ms, &seed).map_err(failed)? {
            replayed.failed += 1;
            violations += u64::from(error.message.starts_with("FOREIGN KEY constraint failed"));
            if MISSING.iter().any(|start| error.message.starts_with(start)) && missing.len() < MISSING_SHOWN_MAX {
                missing.insert(escape::line(&error.message).replace(MISSING[1], MISSING[0]));
            }
        }
    }
    if !missing.is_empty() {
        let missing = Vec::from_iter(missing).join(", ");
        let warning =
            format!("statements in the log have failed ({missing}); if rqlite had these, their writes are missing");
        replayed.warnings.push(warning);
    }
    if violations > 0 {
        let warning = format!(
            "statements in the log that violate a foreign key: {violations}; if rqlite ran without -fk, their writes are missing"
        );
        replayed.warnings.push(warning);
    }
    let Some(replay) = replay else { return Ok(()) };
    if replay.has_uncommitted() {
        let why = "a client has sent BEGIN and writes, but neither COMMIT nor ROLLBACK, so they are acknowledged and not committed; \
                   start rqlite, send one of the two to /db/execute, and stop it again";
        return Err(Error::Refused(why.into()));
    }
    replay.close().map_err(failed(&path, file, None))
}

/// Makes an empty file at `path`. What is there is removed, and not truncated: the store installs the result by renaming it into another
/// directory, and after a power failure the installed database can have its old name too.
fn create(disk: &dyn Disk, path: &Path) -> Result<Box<dyn File>, Error> {
    match disk.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::io(path)(error)),
        _ => disk.open(path, Open::CreateNew).map_err(Error::io(path)),
    }
}

fn copy(disk: &dyn Disk, part: &Part, to: &Path) -> Result<(), Error> {
    let file = create(disk, to)?;
    part.read(disk, |piece, offset| {
        file.write_at(piece, offset).map_err(Error::io(to))?;
        file.begin_write(offset, piece.len() as u64);
        Ok(())
    })
}

fn write(disk: &dyn Disk, mut from: impl Read, to: &Path, reading: impl Fn(io::Error) -> Error) -> Result<(), Error> {
    let file = create(disk, to)?;
    let (mut piece, mut offset) = (vec![0; 256 << 10], 0);
    loop {
        let length = from.read(&mut piece).map_err(&reading)?;
        if length == 0 {
            return Ok(());
        }
        file.write_at(&piece[..length], offset).map_err(Error::io(to))?;
        offset += length as u64;
    }
}

/// Returns a function that converts an error while something from `source` is applied to `file`.
fn failed(source: &Path, file: &Path, index: Option<u64>) -> impl Fn(rqlite::Error) -> Error {
    move |error| match (error, index) {
        (rqlite::Error::Fault(fault), _) => Error::io(file)(io::Error::other(fault)),
        (error, Some(index)) => {
            Error::Unprovable(format!("entry {index} of its log can't be replayed: {error}. {BY_SNAPSHOT}"))
        }
        (error, None) => Error::damaged(source, error.to_string()),
    }
}

fn refused(error: CheckError, source: &Path, file: &Path) -> Error {
    match error {
        CheckError::Invalid(why) => Error::damaged(source, why),
        CheckError::Unreadable(why) => Error::io(file)(io::Error::other(why)),
    }
}
