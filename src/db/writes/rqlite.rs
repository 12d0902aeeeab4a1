//! Runs the requests from rqlite's Raft log exactly as rqlite ran them. A takeover uses this to rebuild rqlite's
//! database.
//!
//! This server's own rules ([`super::execute`]) would give other results: rqlite lets a transaction last from one
//! request to the next, allows temporary tables, and refuses no function. rqlite's log also contains the statements
//! that failed, and these have to fail again.

mod contents;
mod functions;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
pub use contents::{Contents, Difference};
use rusqlite::hooks::{AuthAction, AuthContext, Authorization, Wal};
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
use rqlite_base::sql::{Class, classify, statements};
use rqlite_base::world::{Disk, File};

/// Pragmas that the replay ignores. They change no data, but would affect this process, or the safety and the resource
/// use of the replay.
const IGNORED_PRAGMAS: [&str; 13] = [
    "cache_size",
    "cache_spill",
    "data_store_directory",
    "hard_heap_limit",
    "journal_mode",
    "locking_mode",
    "mmap_size",
    "soft_heap_limit",
    "synchronous",
    "temp_store",
    "temp_store_directory",
    "threads",
    "wal_autocheckpoint",
];

/// Pragmas that may be given a value without keeping the replay from moving to another connection. They leave either no
/// state on the connection, or only state that a [`Session`] carries.
const CARRIED_PRAGMAS: [&str; 10] = [
    "application_id",
    "defer_foreign_keys",
    "foreign_key_list",
    "foreign_keys",
    "index_info",
    "index_list",
    "optimize",
    "table_info",
    "table_xinfo",
    "user_version",
];

/// Converts a request's timeout into VM steps. rqlite's log doesn't say whether a statement timed out. The rate is far
/// above that of any machine, and half a second is added to the timeout, so the replay stops only a statement that must
/// have timed out in rqlite too.
const STEPS_PER_SECOND: f64 = 1e9;
const STEPS_PER_CALL: i32 = 10_000;

/// The WAL is checkpointed when it has this many frames, as by SQLite's default.
const CHECKPOINT_FRAMES: i32 = 1000;

/// A request to `/db/execute` or `/db/request`, or an SQL text for `/db/load`.
#[derive(Debug, Default)]
pub struct Request {
    pub texts: Vec<Text>,
    pub is_transaction: bool,
    /// The request is for `/db/request`.
    pub may_read: bool,
    /// Whether an error ends the request, and rolls back any transaction that the request's SQL has begun.
    pub rolls_back: bool,
    /// The timeout for each of the `texts`. Zero means no timeout.
    pub timeout: Duration,
}

/// One or more statements.
#[derive(Debug, Default)]
pub struct Text {
    pub sql: Bytes,
    pub parameters: Vec<Parameter>,
    /// The text runs as a query, because it has RETURNING.
    pub is_query: bool,
}

impl Request {
    /// Splits the request into the smallest requests that have the same effect when they run in order.
    pub fn split(self) -> Vec<Self> {
        if self.is_transaction || self.rolls_back {
            return vec![self];
        }
        let Self { texts, may_read, timeout, .. } = self;
        texts.into_iter().map(|text| Self { texts: vec![text], may_read, timeout, ..Self::default() }).collect()
    }

    /// Returns an upper bound on the number of transactions that the request can have committed. The bound holds for
    /// any content of the database, and whichever statements have failed.
    pub fn commits_max(&self) -> u64 {
        let mut count = 0;
        let mut is_one = self.is_transaction;
        for text in &self.texts {
            for statement in statements(&String::from_utf8_lossy(&text.sql)) {
                match classify(statement) {
                    Class::Empty | Class::Select | Class::Explain => {}
                    Class::Write(..) => count += 1,
                    _ => {
                        count += 1;
                        is_one = false;
                    }
                }
            }
        }
        if is_one { count.min(1) } else { count }
    }
}

/// Why the replay can't go on.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Fault(#[from] Fault),
    #[error("the database is damaged: {0}")]
    Damaged(String),
}

/// The flags and the version of the rqlite that wrote the log.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub foreign_keys: bool,
    /// Only v10 binds NULL to the parameters of a write without any arguments, and is known to lack the math functions.
    pub is_v10: bool,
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
    rules: Rules,
    /// Whether the authorizer has refused a file since this was last cleared.
    has_refused_file: Arc<AtomicBool>,
    has_refused_attach: bool,
    /// Whether a statement was prepared that [`leaves_state`].
    has_state: Arc<AtomicBool>,
    steps_left: Arc<AtomicU64>,
}

impl Replay {
    /// Opens the temporary database at `path`, which must exist. If it has a WAL, the frames in that WAL count as a
    /// part of the database.
    pub fn open(disk: &dyn Disk, path: &Path, rules: Rules) -> Result<Self, Error> {
        fault::clear();
        Self::connect(disk, path, rules).map_err(|error| fatal(&error).unwrap_or(Error::Damaged(error.message)))
    }

    fn connect(disk: &dyn Disk, path: &Path, rules: Rules) -> Result<Self, SqlError> {
        let mut connection = Connection::open(path, disk.sqlite_vfs(), Role::Internal)?;
        for pragma in ["synchronous=OFF", "journal_mode=wal"] {
            connection.pragma(pragma)?;
        }
        count_commits(&mut connection, CHECKPOINT_FRAMES)?;
        functions::remove_others(&connection, rules.is_v10)?;
        for switch in [rusqlite::Switch::LacksAddedFunctions, rusqlite::Switch::OnlyDeclaredShadows] {
            rusqlite::set_switch(&connection.raw, switch, true)?;
        }
        connection.set_foreign_keys(rules.foreign_keys);
        // These are SQLite's defaults, with which rqlite runs. Our own limit for LIKE patterns is lower.
        for (limit, value) in
            [(ffi::SQLITE_LIMIT_LENGTH, 1_000_000_000), (ffi::SQLITE_LIMIT_LIKE_PATTERN_LENGTH, 50_000)]
        {
            // SAFETY: the connection is open.
            unsafe { ffi::sqlite3_limit(connection.handle(), limit, value) };
        }
        let has_refused_file = Arc::<AtomicBool>::default();
        let has_state = Arc::<AtomicBool>::default();
        let refused = has_refused_file.clone();
        let left_state = has_state.clone();
        connection.raw.authorizer(Some(move |context: AuthContext<'_>| {
            let verdict = authorize(context.action);
            refused.fetch_or(verdict == Authorization::Deny, Ordering::Relaxed);
            left_state.fetch_or(leaves_state(context.action), Ordering::Relaxed);
            verdict
        }))?;
        let steps_left = Arc::new(AtomicU64::new(u64::MAX));
        let left = steps_left.clone();
        let charge = |left: u64| left.checked_sub(STEPS_PER_CALL as u64);
        let is_over = move || left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, charge).is_err();
        connection.raw.progress_handler(STEPS_PER_CALL, Some(is_over))?;
        Ok(Self { connection, rules, has_refused_file, has_refused_attach: false, has_state, steps_left })
    }

    /// Runs a request at the time `now_ms`, with random numbers from `seed`. Returns the errors of its texts.
    pub fn run(&mut self, request: &Request, now_ms: u64, seed: &[u8]) -> Result<Vec<SqlError>, Error> {
        fault::clear();
        entry::scope(now_ms, seed, || {
            entry::set_zone(entry::Zone::OfMachine);
            self.request(request)
        })
    }

    /// Returns how many transactions have changed the database since it was opened. Each would have ended with a commit
    /// frame in rqlite's WAL.
    pub fn commits(&self) -> u64 {
        self.connection.commits.load(Ordering::Relaxed)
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
        let is_plain = connection.is_autocommit() && !has_temporary && !self.has_state.load(Ordering::Relaxed);
        is_plain.then(|| Session { foreign_keys, last_insert_rowid: connection.raw.last_insert_rowid() })
    }

    /// Restores the `session` of another connection on this connection.
    pub fn resume(&mut self, session: Session) -> Result<(), Error> {
        // SAFETY: the connection is open.
        unsafe { ffi::sqlite3_set_last_insert_rowid(self.connection.handle(), session.last_insert_rowid) };
        self.own(if session.foreign_keys { "PRAGMA foreign_keys=ON" } else { "PRAGMA foreign_keys=OFF" }).map(drop)
    }

    /// Stops checkpointing. All further changes stay in the WAL, so that they can be undone by removing the WAL.
    pub fn keep_main_file(&mut self) -> Result<(), Error> {
        Ok(count_commits(&mut self.connection, i32::MAX).map_err(Fault::of)?)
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

    fn request(&mut self, request: &Request) -> Result<Vec<SqlError>, Error> {
        let mut errors = Vec::new();
        if request.is_transaction
            && let Some(error) = self.own("BEGIN")?
        {
            return Ok(vec![error]);
        }
        for text in request.texts.iter().filter(|text| !text.sql.is_empty()) {
            // Without a zero byte at the end, SQLite would copy the rest of the text for each statement.
            let sql = [&text.sql[..], &[0]].concat();
            let mut is_query = text.is_query;
            if request.may_read {
                match self.prepare(&sql)? {
                    Ok(first) => is_query |= first.statement.is_none_or(|statement| statement.is_readonly()),
                    // The transaction goes on without this text.
                    Err(error) => {
                        errors.push(error);
                        continue;
                    }
                }
            }
            let steps = (request.timeout.as_secs_f64() + 0.5) * STEPS_PER_SECOND;
            self.steps_left.store(if request.timeout.is_zero() { u64::MAX } else { steps as u64 }, Ordering::Relaxed);
            let binds_nulls = self.rules.is_v10 && !is_query && request.timeout.is_zero();
            let ran = self.text(&sql, &text.parameters, is_query, binds_nulls);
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

    /// Runs the statements of a SQL string up to the first error. If the string is a query, all statements are
    /// prepared, but only the last one runs.
    fn text(
        &mut self,
        mut rest: &[u8],
        parameters: &[Parameter],
        is_query: bool,
        binds_nulls: bool,
    ) -> Result<Result<(), SqlError>, Error> {
        if let Err(error) = check_names(parameters) {
            return Ok(Err(error));
        }
        let mut bound = 0;
        while !matches!(rest, [] | [0, ..]) {
            let Prepared { statement, tail } = match self.prepare(rest)? {
                Ok(prepared) => prepared,
                Err(error) => return Ok(Err(error)),
            };
            rest = rest[tail..].trim_ascii_start();
            let Some(mut statement) = statement else { continue };
            let wanted = statement.parameter_count();
            if bound + wanted > parameters.len() && !(binds_nulls && parameters.is_empty()) {
                return Ok(Err(too_few_arguments(wanted, parameters.len())));
            }
            let mut ran = statement.bind(parameters, bound).map(drop);
            bound += wanted;
            if !is_query || matches!(rest, [] | [0, ..]) {
                ran = ran.and_then(|()| run(&mut statement, is_query));
            }
            if let Err(error) = ran {
                return fatal(&error).map_or(Ok(Err(error)), Err);
            }
        }
        Ok(Ok(()))
    }

    fn prepare(&mut self, sql: &[u8]) -> Result<Result<Prepared, SqlError>, Error> {
        self.has_refused_file.store(false, Ordering::Relaxed);
        match self.connection.prepare_bytes(sql, 0) {
            Ok((prepared, _)) => Ok(Ok(prepared)),
            Err(error) => {
                // Only an ATTACH gets here. The file of a VACUUM INTO is refused later, while the statement runs. That
                // needn't be recorded, because a VACUUM INTO doesn't change the database, whether it fails or not.
                self.has_refused_attach |= self.has_refused_file.load(Ordering::Relaxed);
                fatal(&error).map_or(Ok(Err(error)), Err)
            }
        }
    }

    /// Runs a statement that rqlite itself issues, such as the BEGIN of a request's transaction. Returns its error, if
    /// any.
    fn own(&mut self, sql: &str) -> Result<Option<SqlError>, Error> {
        let error = self.connection.run(sql).err();
        error.as_ref().and_then(fatal).map_or(Ok(error), Err)
    }
}

/// Runs a query to its end, and any other statement to its first row.
fn run(statement: &mut Statement, is_query: bool) -> Result<(), SqlError> {
    while statement.step()? && is_query {}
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

/// Counts the commits of `connection`, and checkpoints its WAL whenever that has at least `frames_max` frames.
fn count_commits(connection: &mut Connection, frames_max: i32) -> Result<(), SqlError> {
    let commits = connection.commits.clone();
    connection.raw.wal_hook(Some(move |wal: &mut Wal, frames| {
        commits.fetch_add(1, Ordering::Relaxed);
        if frames >= frames_max {
            // An error is ignored: the transaction has committed anyway, and `close` checkpoints whatever is left.
            let _ = wal.checkpoint();
        }
        Ok(())
    }))?;
    Ok(())
}

/// Whether this action can change the connection in a way that a [`Session`] doesn't carry.
fn leaves_state(action: AuthAction<'_>) -> bool {
    let is_among = |names: &[&str], name: &str| names.iter().any(|one| one.eq_ignore_ascii_case(name));
    match action {
        AuthAction::Pragma { pragma_name, .. } if is_among(&["wal_checkpoint"], pragma_name) => true,
        AuthAction::Pragma { pragma_name, pragma_value: Some(_) } => {
            !is_among(&IGNORED_PRAGMAS, pragma_name) && !is_among(&CARRIED_PRAGMAS, pragma_name)
        }
        AuthAction::Attach { filename: ":memory:" } => true,
        _ => false,
    }
}

/// The replay's authorizer. It denies access to all files other than the database, and ignores the [`IGNORED_PRAGMAS`].
fn authorize(action: AuthAction<'_>) -> Authorization {
    match action {
        AuthAction::Attach { filename: "" | ":memory:" } => Authorization::Allow,
        AuthAction::Attach { .. } | AuthAction::Unknown { code: ffi::SQLITE_ATTACH, .. } => Authorization::Deny,
        AuthAction::Pragma { pragma_name, pragma_value: Some(_) }
            if IGNORED_PRAGMAS.iter().any(|name| name.eq_ignore_ascii_case(pragma_name)) =>
        {
            Authorization::Ignore
        }
        _ => Authorization::Allow,
    }
}
