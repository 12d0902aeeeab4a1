//! Applies rqlite's log to a copy of its snapshot. SQLite modifies the files that it opens, so it never gets rqlite's
//! originals.
//!
//! A [`Pass`] goes through the log once. It can pause after a given number of commits, so that [`super::comparison`]
//! can compare its state with rqlite's own file.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::Path;
use std::vec;

use super::Error;
use super::bolt::{Bolt, Cursor};
use super::entry::{Content, Entry, in_entry};
use super::snapshot::{Part, Snapshot, with_suffix};
use super::survey::Survey;
use rqlite_base::escape;
use rqlite_base::world::{Disk, File, Open, World};
use rqlite_db::check::CheckError;
use rqlite_db::rqlite::{self, Contents, Replay, Request, Rules, Seed, Session};

/// Prefixes of errors that may not have occurred in rqlite. A replay can't tell whether a name is misspelled, or was
/// known to rqlite's SQLite but isn't to ours.
const MISSING: [&str; 3] = ["no such function: ", "no such module: ", "no such collation sequence: "];
const MISSING_SHOWN_MAX: usize = 10;

/// An offset for the times that the log lacks. It changes every timestamp, whether that is in seconds or in
/// milliseconds.
pub(crate) const SHIFT_MS: u64 = 1001;

/// The requests after the snapshot and after the last load, each [split](Request::split).
pub(crate) struct Requests<'a> {
    survey: &'a Survey,
    entries: Cursor<'a>,
    /// The remaining parts of the current entry, the entry's index, and the time at which it was appended.
    parts: vec::IntoIter<Request>,
    index: u64,
    time_ms: Option<u64>,
    /// Number of requests that have been returned.
    pub count: u64,
}

/// One replay of the log.
pub(crate) struct Pass<'a> {
    world: &'a World,
    file: &'a Path,
    requests: Requests<'a>,
    replay: Replay,
    substitutes: Substitutes,
    pub failures: Failures,
    /// For each request that has run, whether it has failed or found no row.
    pub idle: Vec<bool>,
}

/// What a replay uses in place of the times and the seeds that the log lacks. Replays with equal substitutes give equal
/// results.
#[derive(Clone, Copy)]
pub(crate) struct Substitutes {
    /// Offset that is added to the time at which an entry was appended.
    pub shift_ms: u64,
    pub salt: [u8; 16],
}

/// What has failed in a replay, and may have succeeded in rqlite.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    missing: BTreeSet<String>,
    violations: u64,
    /// Whether a statement has failed after a refused `ATTACH` of a file, possibly because that file wasn't attached.
    pub follow_attach: bool,
}

impl Substitutes {
    /// Returns the seed for the request with this `number`.
    fn seed(&self, number: u64) -> Seed {
        let mut seed = [0; 32];
        seed[..16].copy_from_slice(&self.salt);
        seed[16..24].copy_from_slice(&self.shift_ms.to_le_bytes());
        seed[24..].copy_from_slice(&number.to_le_bytes());
        seed
    }
}

impl<'a> Requests<'a> {
    pub(crate) fn new(survey: &'a Survey, bolt: &'a Bolt) -> Result<Self, Error> {
        let entries = bolt.logs().map_err(Error::reading(&survey.log_path()))?;
        Ok(Self { survey, entries, parts: Vec::new().into_iter(), index: 0, time_ms: None, count: 0 })
    }

    pub(crate) fn next(&mut self) -> Result<Option<Request>, Error> {
        let reading = Error::reading(&self.survey.log_path());
        let start = self.survey.last_load.unwrap_or(self.survey.snapshot().map_or(0, |(position, _)| position.index));
        loop {
            if let Some(request) = self.parts.next() {
                self.count += 1;
                return Ok(Some(request));
            }
            let Some((index, value)) = self.entries.next().map_err(&reading)? else { return Ok(None) };
            if (start + 1..=self.survey.position.index).contains(&index)
                && let Entry { content: Content::Request(request), time_ms, .. } =
                    Entry::decode(index, value).map_err(&reading)?
            {
                self.parts = request.split().into_iter();
                self.index = index;
                self.time_ms = time_ms;
            }
        }
    }
}

impl<'a> Pass<'a> {
    /// Opens `file`, which has the state before the next of the `requests`.
    pub(crate) fn open(
        world: &'a World,
        file: &'a Path,
        rules: Rules,
        requests: Requests<'a>,
        substitutes: Substitutes,
    ) -> Result<Self, Error> {
        let replay = Replay::open(&*world.disk, file, rules).map_err(failed(&requests.survey.log_path(), file))?;
        Ok(Self { world, file, requests, replay, substitutes, failures: Failures::default(), idle: Vec::new() })
    }

    /// Returns how many transactions have changed the database so far.
    pub(crate) fn commits(&self) -> u64 {
        self.replay.commits()
    }

    /// Returns how many of the [`Requests`] have run.
    pub(crate) fn requests(&self) -> u64 {
        self.requests.count
    }

    /// Returns the index of the entry that the last request belongs to.
    pub(crate) fn index(&self) -> u64 {
        self.requests.index
    }

    /// See [`Replay::session`].
    pub(crate) fn session(&self) -> Option<Session> {
        self.replay.session()
    }

    pub(crate) fn resume(&mut self, session: Session) -> Result<(), Error> {
        self.replay.resume(session).map_err(self.failed())
    }

    /// See [`Replay::keep_main_file`].
    pub(crate) fn keep_main_file(&mut self) {
        self.replay.keep_main_file();
    }

    /// Closes the file without a checkpoint, and returns the requests that are left.
    pub(crate) fn abandon(self) -> Requests<'a> {
        self.requests
    }

    pub(crate) fn has_refused_attach(&self) -> bool {
        self.replay.has_refused_attach()
    }

    /// Like [`Self::advance`], and returns the tables as they were after that many commits, or else at the end of the
    /// log.
    pub(crate) fn contents_after(&mut self, commits: u64) -> Result<Contents, Error> {
        self.replay.watch(commits);
        self.advance(commits)?;
        self.replay.take_watched().map_or_else(|| self.contents(), Ok)
    }

    /// Runs requests until there were at least `commits` commits, or the log ends.
    pub(crate) fn advance(&mut self, commits: u64) -> Result<(), Error> {
        while self.commits() < commits
            && let Some(request) = self.requests.next()?
        {
            // Releases that logged no time and no seed replaced most calls of time and random functions by values. The
            // remaining calls, such as those in the defaults of columns, get the substitutes.
            let seed = self.substitutes.seed(self.requests.count);
            let time_ms = self.requests.time_ms.unwrap_or_else(|| self.world.clock.now().as_millis());
            let time_ms = time_ms + self.substitutes.shift_ms;
            let had_attach = self.has_refused_attach();
            let commits_before = self.commits();
            let changes_before = self.replay.changes();
            let errors = self.replay.run(&request, time_ms, &seed).map_err(self.failed())?;
            self.idle.push(
                self.commits() == commits_before && (self.replay.changes() == changes_before || !errors.is_empty()),
            );
            for error in errors {
                let has_more = request.commits_max() > 1;
                self.failures.follow_attach |= had_attach || (self.has_refused_attach() && has_more);
                self.failures.add(&error.message);
            }
        }
        Ok(())
    }

    /// Runs the rest of the log.
    pub(crate) fn finish(&mut self) -> Result<(), Error> {
        self.advance(u64::MAX)?;
        if self.replay.has_uncommitted() {
            let why = "a client has sent BEGIN and writes, but neither COMMIT nor ROLLBACK, so they are acknowledged and not \
                       committed; start rqlite, send one of the two to /db/execute, and stop it again";
            return Err(Error::Refused(why.into()));
        }
        Ok(())
    }

    /// Reads all tables as they are now.
    pub(crate) fn contents(&self) -> Result<Contents, Error> {
        self.replay.contents().map_err(self.failed())
    }

    /// Checkpoints and closes the file, so that it is complete without its WAL.
    pub(crate) fn close(self) -> Result<Failures, Error> {
        let failed = self.failed();
        self.replay.close().map(|()| self.failures).map_err(failed)
    }

    fn failed(&self) -> impl Fn(rqlite::Error) -> Error + use<> {
        failed(&self.requests.survey.log_path(), self.file)
    }
}

impl Failures {
    fn add(&mut self, message: &str) {
        self.violations += u64::from(message.starts_with("FOREIGN KEY constraint failed"));
        if MISSING.iter().any(|start| message.starts_with(start)) && self.missing.len() < MISSING_SHOWN_MAX {
            self.missing.insert(escape::line(message).to_string());
        }
    }

    /// Whether a statement has failed that may have succeeded in rqlite, even if rqlite ran with the same flags.
    pub(crate) fn may_have_succeeded(&self) -> bool {
        self.follow_attach || !self.missing.is_empty()
    }

    /// Returns the warnings for the operator, for use when nothing confirms that these statements failed in rqlite too.
    pub(crate) fn warnings(self) -> impl Iterator<Item = String> {
        let Self { missing, violations, .. } = self;
        let missing = Vec::from_iter(missing).join(", ");
        let missing = (!missing.is_empty()).then(|| {
            format!("statements in the log have failed ({missing}); if rqlite had these, their writes are missing")
        });
        let violations = (violations > 0).then(|| {
            format!("statements in the log that violate a foreign key: {violations}; if rqlite ran without -fk, their writes are missing")
        });
        missing.into_iter().chain(violations)
    }
}

/// Writes the starting point of the [`Requests`] to `file`: the database of the last load, or else the snapshot, or
/// else an empty file.
pub(crate) fn write_start(disk: &dyn Disk, survey: &Survey, bolt: &Bolt, file: &Path) -> Result<(), Error> {
    create(disk, &with_suffix(file, "-wal"))?;
    match (survey.last_load, &survey.snapshot) {
        (Some(index), _) => write_load(disk, survey, bolt, index, file),
        (None, Some(snapshot)) => write_snapshot(disk, snapshot, file),
        (None, None) => create(disk, file).map(drop),
    }
}

/// Copies the snapshot's database to `file`, and applies its WALs.
pub(crate) fn write_snapshot(disk: &dyn Disk, snapshot: &Snapshot, file: &Path) -> Result<(), Error> {
    copy(disk, &snapshot.database, file)?;
    for wal in &snapshot.wals {
        copy(disk, wal, &with_suffix(file, "-wal"))?;
        Replay::open(disk, file, Rules::default()).and_then(Replay::close).map_err(failed(&wal.path, file))?;
    }
    Ok(())
}

fn write_load(disk: &dyn Disk, survey: &Survey, bolt: &Bolt, wanted: u64, file: &Path) -> Result<(), Error> {
    let reading = Error::reading(&survey.log_path());
    let mut entries = bolt.logs().map_err(&reading)?;
    while let Some((index, value)) = entries.next().map_err(&reading)? {
        if index == wanted
            && let Content::Load(load) = Entry::decode(index, value).map_err(&reading)?.content
        {
            return write(disk, load, file, |error| reading(in_entry(index, error)));
        }
    }
    Err(Error::damaged(&survey.log_path(), "it has changed while it was read"))
}

/// Creates an empty file at `path`. An existing file is removed instead of truncated. The store installs the rebuilt
/// database by renaming it into another directory, and after a power failure the file can exist under both names.
/// Truncating the old name would then destroy the installed database.
pub(crate) fn create(disk: &dyn Disk, path: &Path) -> Result<Box<dyn File>, Error> {
    match disk.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::io(path)(error)),
        _ => disk.open(path, Open::CreateNew).map_err(Error::io(path)),
    }
}

pub(crate) fn copy(disk: &dyn Disk, part: &Part, to: &Path) -> Result<(), Error> {
    let file = create(disk, to)?;
    part.read(disk, |piece, offset| {
        file.write_at(piece, offset).map_err(Error::io(to))?;
        file.begin_write(offset, piece.len() as u64);
        Ok(())
    })
}

fn write(disk: &dyn Disk, mut from: impl Read, to: &Path, reading: impl Fn(io::Error) -> Error) -> Result<(), Error> {
    let file = create(disk, to)?;
    let mut piece = vec![0; 256 << 10];
    let mut offset = 0;
    loop {
        let length = from.read(&mut piece).map_err(&reading)?;
        if length == 0 {
            return Ok(());
        }
        file.write_at(&piece[..length], offset).map_err(Error::io(to))?;
        offset += length as u64;
    }
}

/// Returns a function that converts an error that occurs while data from `source` is applied to `file`. A fault is
/// reported as an I/O error of `file`, and anything else as damage in `source`.
pub(crate) fn failed(source: &Path, file: &Path) -> impl Fn(rqlite::Error) -> Error + use<> {
    let source = source.to_path_buf();
    let file = file.to_path_buf();
    move |error| match error {
        rqlite::Error::Fault(fault) => Error::io(&file)(io::Error::other(fault)),
        error => Error::damaged(&source, error.to_string()),
    }
}

/// Like [`failed`], for an error from the check of `file`.
pub(crate) fn refused(error: CheckError, source: &Path, file: &Path) -> Error {
    match error {
        CheckError::Invalid(why) => Error::damaged(source, why),
        CheckError::Unreadable(why) => Error::io(file)(io::Error::other(why)),
    }
}
