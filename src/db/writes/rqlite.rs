//! Runs the requests from rqlite's Raft log exactly as rqlite ran them. A takeover uses this to rebuild rqlite's
//! database.
//!
//! This server's own rules ([`super::execute`]) would give other results: rqlite lets a transaction last from one
//! request to the next, allows temporary tables, and refuses no function. rqlite's log also contains the statements
//! that failed, and these have to fail again.

mod authorizer;
mod contents;
mod functions;
mod random;
mod release;
mod request;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub use contents::{Contents, Difference};
use parking_lot::Mutex;
pub use random::Seed;
pub use release::{Guess, Release, Rule, Stamp};
pub use request::{Request, Text};
use rusqlite::{TransactionState, ffi};

use super::execute::{check_names, too_few_arguments};
use crate::SqlError;
use crate::binding::connection::Connection;
use crate::binding::fault::{self, Fault};
use crate::binding::statement::{Prepared, Statement};
use crate::command::Parameter;
use crate::files::frames::{NOOP, checkpoint};
use crate::files::wal;
pub use crate::files::wal::copy_commit;
use crate::semantics::authorizer::Role;
use crate::semantics::entry;
use authorizer::Notes;
use random::Stream;
use rqlite_base::sql::{Class, classify};
use rqlite_base::world::{Disk, File};

/// Converts a request's timeout into VM steps. rqlite's log doesn't say whether a statement timed out. The rate is far
/// above that of any machine, and half a second is added to the timeout, so the replay stops only a statement that must
/// have timed out in rqlite too.
const STEPS_PER_SECOND: f64 = 1e9;
const STEPS_PER_CALL: i32 = 10_000;

/// The WAL is checkpointed when it has this many frames, as by SQLite's default.
const CHECKPOINT_FRAMES: u64 = 1000;

/// The bit of `SQLITE_Stat4` among SQLite's optimisations. rqlite's SQLite lacks STAT4. With it, `ANALYZE` would create
/// another table, which can add a commit, and queries could get other plans, and so return rows in another order.
const STAT4: u64 = 1 << 11;

/// Why the replay can't go on.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Fault(#[from] Fault),
    #[error("the database is damaged: {0}")]
    Damaged(String),
}

/// The flags and the release of the rqlite that wrote the log. The default serves where no request runs.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    pub foreign_keys: bool,
    pub guess: Guess,
}

/// The state that requests have left on the connection, and that later requests may depend on. With it, the replay can
/// continue on another connection.
#[derive(Clone, Copy, Debug)]
pub struct Session {
    foreign_keys: bool,
    last_insert_rowid: i64,
}

/// Plays the part of the single connection on which rqlite runs its writes.
pub struct Replay {
    connection: Connection,
    guess: Guess,
    notes: Arc<Mutex<Notes>>,
    has_refused_attach: bool,
    random: Arc<Mutex<Stream>>,
    steps_left: Arc<AtomicU64>,
    /// Number of committed frames in the WAL after the last statement, and the number at which it is checkpointed.
    frames: u64,
    frames_max: u64,
    commits: u64,
    /// See [`Replay::watch`].
    watched_commit: Option<u64>,
    watched: Option<Contents>,
}

impl Replay {
    /// Opens the temporary database at `path`, which must exist. If it has a WAL, the frames in that WAL count as a
    /// part of the database.
    pub fn open(disk: &dyn Disk, path: &Path, rules: Rules) -> Result<Self, Error> {
        Self::open_with_vfs(disk.sqlite_vfs(), path, rules)
    }

    fn open_with_vfs(vfs: &str, path: &Path, rules: Rules) -> Result<Self, Error> {
        fault::clear();
        let mut replay =
            Self::connect(vfs, path, rules).map_err(|error| fatal(&error).unwrap_or(Error::Damaged(error.message)))?;
        replay.frames = checkpoint(&replay.connection, NOOP)?.log;
        Ok(replay)
    }

    fn connect(vfs: &str, path: &Path, Rules { foreign_keys, guess }: Rules) -> Result<Self, SqlError> {
        let mut connection = Connection::open(path, vfs, Role::Internal)?;
        // SAFETY: the connection is open, and this operation takes a connection and a mask of 64 bits.
        unsafe { ffi::sqlite3_test_control(ffi::SQLITE_TESTCTRL_OPTIMIZATIONS, connection.handle(), STAT4) };
        for pragma in ["synchronous=OFF", "journal_mode=wal"] {
            connection.pragma(pragma)?;
        }
        functions::remove_others(&connection, guess.release() != Release::V9)?;
        let random = random::install(&connection)?;
        for switch in [rusqlite::Switch::LacksAddedFunctions, rusqlite::Switch::OnlyDeclaredShadows] {
            rusqlite::set_switch(&connection.raw, switch, true)?;
        }
        connection.set_foreign_keys(foreign_keys);
        // These are SQLite's defaults, with which rqlite runs. Our own limit for LIKE patterns is lower.
        for (limit, value) in
            [(ffi::SQLITE_LIMIT_LENGTH, 1_000_000_000), (ffi::SQLITE_LIMIT_LIKE_PATTERN_LENGTH, 50_000)]
        {
            // SAFETY: the connection is open.
            unsafe { ffi::sqlite3_limit(connection.handle(), limit, value) };
        }
        let notes = authorizer::install(&mut connection, guess.clone())?;
        let steps_left = Arc::new(AtomicU64::new(u64::MAX));
        let left = steps_left.clone();
        let charge = |left: u64| left.checked_sub(STEPS_PER_CALL as u64);
        let is_over = move || left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, charge).is_err();
        connection.raw.progress_handler(STEPS_PER_CALL, Some(is_over))?;
        Ok(Self {
            connection,
            guess,
            notes,
            has_refused_attach: false,
            random,
            steps_left,
            frames: 0,
            frames_max: CHECKPOINT_FRAMES,
            commits: 0,
            watched_commit: None,
            watched: None,
        })
    }

    /// Runs a request, and returns the errors of its texts. `now_ms` and `seed` stand in for a time and a seed that the
    /// log doesn't have.
    pub fn run(&mut self, request: &Request, now_ms: u64, seed: &Seed) -> Result<Vec<SqlError>, Error> {
        fault::clear();
        let Ok(key) = Seed::try_from(request.seed.as_deref().unwrap_or(&seed[..])) else {
            return Ok(vec![SqlError::generic("the seed doesn't have 32 bytes")]);
        };
        self.notes.lock().stamp = request.stamp;
        *self.random.lock() = Stream::for_functions(&key);
        let mut rowids = Stream::for_rowids(&key);
        entry::scope(now_ms, seed, || {
            entry::set_zone(entry::Zone::OfMachine);
            rusqlite::rowids::choosing(Some(&mut rowids), || self.request(request, now_ms))
        })
    }

    /// Returns how many transactions have changed the database since it was opened. Each would have ended with a commit
    /// frame in rqlite's WAL.
    pub fn commits(&self) -> u64 {
        self.commits
    }

    /// Asks for the tables as they are after the commit with this number, which may be in the middle of a request.
    pub fn watch(&mut self, commit: u64) {
        self.watched_commit = Some(commit);
    }

    /// Returns the tables that [`Self::watch`] has asked for, if the replay has made that commit since.
    pub fn take_watched(&mut self) -> Option<Contents> {
        self.watched.take()
    }

    /// Returns how many rows were written since the database was opened. This includes rows that were rewritten with
    /// unchanged values.
    pub fn changes(&self) -> u64 {
        self.connection.raw.total_changes()
    }

    /// Returns the connection's [`Session`]. Returns `None` if later requests may depend on state that a session can't
    /// carry: an open transaction, a temporary table or a pragma.
    pub fn session(&self) -> Option<Session> {
        let connection = &self.connection;
        let has_temporary: bool = connection.value("SELECT count(*) > 0 FROM temp.sqlite_schema").ok()?;
        let foreign_keys = connection.value("PRAGMA foreign_keys").ok()?;
        let is_plain = connection.is_autocommit() && !has_temporary && !self.notes.lock().has_state;
        is_plain.then(|| Session { foreign_keys, last_insert_rowid: connection.raw.last_insert_rowid() })
    }

    /// Restores the `session` of another connection on this connection.
    pub fn resume(&mut self, session: Session) -> Result<(), Error> {
        // SAFETY: the connection is open.
        unsafe { ffi::sqlite3_set_last_insert_rowid(self.connection.handle(), session.last_insert_rowid) };
        self.own(if session.foreign_keys { "PRAGMA foreign_keys=ON" } else { "PRAGMA foreign_keys=OFF" }).map(drop)
    }

    /// Stops checkpointing. All further changes stay in the WAL, so that they can be undone by removing the WAL.
    pub fn keep_main_file(&mut self) {
        self.frames_max = u64::MAX;
    }

    /// Returns the number of transactions in `wal`, which is the WAL that the database was opened with.
    pub fn commits_in(&self, wal: &dyn File) -> Result<u64, Error> {
        let frames = checkpoint(&self.connection, NOOP)?.log;
        Ok(wal::commits(wal, frames).map_err(Fault::io("cannot read the WAL"))?)
    }

    /// Reads all tables.
    pub fn contents(&self) -> Result<Contents, Error> {
        fault::clear();
        Contents::read(&self.connection).map_err(|error| fatal(&error).unwrap_or(Error::Damaged(error.message)))
    }

    /// Whether the replay has refused to ATTACH a file. The log doesn't say whether that ATTACH succeeded in rqlite.
    pub fn has_refused_attach(&self) -> bool {
        self.has_refused_attach
    }

    /// Whether a transaction is open that has written.
    pub fn has_uncommitted(&self) -> bool {
        self.connection.raw.transaction_state(Some("main")).is_ok_and(|state| state == TransactionState::Write)
    }

    /// Rolls back what is uncommitted, and leaves the database complete without its WAL, which is empty.
    pub fn close(mut self) -> Result<(), Error> {
        self.own("ROLLBACK")?;
        let frames = checkpoint(&self.connection, ffi::SQLITE_CHECKPOINT_TRUNCATE)?;
        if frames.log == 0 { Ok(()) } else { Err(Fault("the WAL could not be checkpointed".into()).into()) }
    }

    fn request(&mut self, request: &Request, now_ms: u64) -> Result<Vec<SqlError>, Error> {
        let mut errors = Vec::new();
        if request.is_transaction
            && let Some(error) = self.own("BEGIN")?
        {
            return Ok(vec![error]);
        }
        // Writes have had no timeout since v10.7.3, which is before any stamp.
        let timeout = if request.stamp == Stamp::Nothing { request.timeout } else { Duration::ZERO };
        for text in request.texts.iter().filter(|text| !text.sql.is_empty()) {
            entry::set_now_ms(text.time_ms.unwrap_or(now_ms));
            // Without a zero byte at the end, SQLite would copy the rest of the text for each statement.
            let sql = [&text.sql[..], &[0]].concat();
            let mut is_query = text.is_query;
            if request.may_read {
                let is_read =
                    |first: Statement| first.is_readonly() || (first.is_explain() && request.stamp != Stamp::Nothing);
                match self.prepare(&sql)? {
                    Ok(first) => is_query |= first.statement.is_none_or(is_read),
                    Err(error) => {
                        errors.push(error);
                        if request.is_transaction && self.follows(Rule::RollsBackUnprepared) {
                            self.own("ROLLBACK")?;
                            return Ok(errors);
                        }
                        continue;
                    }
                }
            }
            let steps = (timeout.as_secs_f64() + 0.5) * STEPS_PER_SECOND;
            self.steps_left.store(if timeout.is_zero() { u64::MAX } else { steps as u64 }, Ordering::Relaxed);
            let ran = self.text(&sql, &text.parameters, is_query, timeout);
            self.steps_left.store(u64::MAX, Ordering::Relaxed);
            let Err(error) = ran? else { continue };
            errors.push(error);
            if request.is_transaction || request.rolls_back {
                self.own("ROLLBACK")?;
                return Ok(errors);
            }
        }
        if request.is_transaction
            && let Some(error) = self.own("COMMIT")?
        {
            errors.push(error);
            self.own("ROLLBACK")?;
        }
        Ok(errors)
    }

    /// Runs the statements of a SQL string up to the first error.
    fn text(
        &mut self,
        mut rest: &[u8],
        parameters: &[Parameter],
        is_query: bool,
        timeout: Duration,
    ) -> Result<Result<(), SqlError>, Error> {
        if let Err(error) = check_names(parameters) {
            return Ok(Err(error));
        }
        let may_bind_nulls = parameters.is_empty() && !is_query && timeout.is_zero();
        let mut steps_to_end = is_query;
        let mut is_first = true;
        let mut bound = 0;
        while !is_end(rest) {
            let Prepared { statement, tail } = match self.prepare(rest)? {
                Ok(prepared) => prepared,
                Err(error) => return Ok(Err(error)),
            };
            let sql = &rest[..tail];
            rest = rest[tail..].trim_ascii_start();
            let Some(mut statement) = statement else { continue };
            // A write with RETURNING does all its work in its first step, so the rule matters only for what follows it.
            if is_first && !is_query && !is_end(rest) && has_returning(&statement, sql) {
                steps_to_end = self.follows(Rule::FindsReturning);
            }
            is_first = false;
            let wanted = statement.parameter_count();
            if bound + wanted > parameters.len() && (!may_bind_nulls || self.follows(Rule::NeedsArguments)) {
                return Ok(Err(too_few_arguments(wanted, parameters.len())));
            }
            let mut ran = statement.bind(parameters, bound).map(drop);
            bound += wanted;
            if !is_query || is_end(rest) || self.follows(Rule::RunsWholeQuery) {
                ran = ran.and_then(|()| run(&mut statement, steps_to_end));
            }
            drop(statement);
            if let Some(fatal) = ran.as_ref().err().and_then(fatal) {
                return Err(fatal);
            }
            // A statement that fails can commit too, under `OR FAIL`.
            self.count_commit()?;
            if ran.is_err() {
                return Ok(ran);
            }
        }
        Ok(Ok(()))
    }

    fn follows(&self, rule: Rule) -> bool {
        let stamp = self.notes.lock().stamp;
        self.guess.follows(rule, stamp)
    }

    /// Counts a commit if the last statement has added one to the WAL. SQLite's WAL hook won't do for this: it isn't
    /// called if a statement commits when it is reset, or when it fails.
    fn count_commit(&mut self) -> Result<(), Error> {
        if !self.connection.is_autocommit() {
            return Ok(());
        }
        // This work must not count against the request's timeout.
        let steps_left = self.steps_left.swap(u64::MAX, Ordering::Relaxed);
        let frames = checkpoint(&self.connection, NOOP)?.log;
        if frames != self.frames {
            self.frames = frames;
            self.commits += 1;
            if self.watched_commit == Some(self.commits) {
                self.watched = Some(self.contents()?);
            }
            if frames >= self.frames_max {
                self.frames = checkpoint(&self.connection, ffi::SQLITE_CHECKPOINT_TRUNCATE)?.log;
            }
        }
        self.steps_left.store(steps_left, Ordering::Relaxed);
        Ok(())
    }

    fn prepare(&mut self, sql: &[u8]) -> Result<Result<Prepared, SqlError>, Error> {
        self.notes.lock().has_refused_file = false;
        match self.connection.prepare_bytes(sql, 0) {
            Ok((prepared, _)) => Ok(Ok(prepared)),
            Err(error) => {
                // Only an ATTACH gets here. The file of a VACUUM INTO is refused later, while the statement runs. That
                // needn't be recorded, because a VACUUM INTO doesn't change the database, whether it fails or not.
                self.has_refused_attach |= self.notes.lock().has_refused_file;
                fatal(&error).map_or(Ok(Err(error)), Err)
            }
        }
    }

    /// Runs a statement that rqlite itself issues, such as the BEGIN of a request's transaction. Returns its error, if
    /// any.
    fn own(&mut self, sql: &str) -> Result<Option<SqlError>, Error> {
        let error = self.connection.run(sql).err();
        if let Some(fatal) = error.as_ref().and_then(fatal) {
            return Err(fatal);
        }
        self.count_commit()?;
        Ok(error)
    }
}

/// Runs a statement to its end, as rqlite runs a query, or else to its first row.
fn run(statement: &mut Statement, steps_to_end: bool) -> Result<(), SqlError> {
    while statement.step()? && steps_to_end {}
    statement.reset()
}

/// Returns an error that ends the replay, if `error` is one that rqlite can't have had: a fault of this node, or a
/// damaged database.
fn fatal(error: &SqlError) -> Option<Error> {
    if let Some(recorded) = fault::take() {
        return Some(Fault(recorded).into());
    }
    let is_damage = matches!(error.primary(), ffi::SQLITE_CORRUPT | ffi::SQLITE_NOTADB);
    // `SQLITE_CORRUPT_VTAB` doesn't prove damage. A client can cause it by making a full-text index disagree with its
    // table.
    (is_damage && error.code != ffi::SQLITE_CORRUPT_VTAB).then(|| Error::Damaged(error.message.clone()))
}

/// Whether `rest` is the end of a text.
fn is_end(rest: &[u8]) -> bool {
    matches!(rest, [] | [0, ..])
}

/// Whether `statement`, which was prepared from `sql`, is a write with RETURNING.
fn has_returning(statement: &Statement, sql: &[u8]) -> bool {
    !statement.is_read()
        && statement.column_count() > 0
        && !matches!(classify(&String::from_utf8_lossy(sql)), Class::Pragma(_))
}
