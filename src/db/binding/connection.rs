//! A connection to SQLite. All connections are set up here, in the way that checkpoints and determinism need.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use rusqlite::config::DbConfig;
use rusqlite::hooks::Wal;
use rusqlite::pages::PageReader;
use rusqlite::statements::{self, Pragmas};
use rusqlite::types::FromSql;
use rusqlite::{OpenFlags, Switch, ffi};

use super::cache::StatementCache;
use super::statement::{Prepared, Statement};
use crate::SqlError;
use crate::command::RowCounts;
use crate::semantics::authorizer::{Authorizer, Role, seen};
use crate::semantics::budget::Budget;
use crate::semantics::{added_functions, determinism, entry, pragmas, text_functions};
use rqlite_base::sql::Pragma;
use rqlite_base::sql::dump::TextEncoding;

/// Size in bytes of a connection's page cache.
pub(crate) const CACHE_BYTES: i64 = 8 << 20;

/// Limits in bytes on the statement cache. Each reader and each overlay gets a smaller cache than the writer, because
/// there are many of them.
const WRITER_STATEMENT_BYTES: usize = 16 << 20;
const READER_STATEMENT_BYTES: usize = 1 << 20;

/// All of SQLite's limits. They are set explicitly, so that the defaults of a build can't decide whether a statement
/// succeeds.
///
/// ATTACHED isn't 0 because VACUUM attaches a database. LIKE patterns must be short, because LIKE compares the whole
/// pattern at each character of the string, and nothing can interrupt it. A statement within these limits must fit into
/// a thread's stack: see `src/base/world/stack.rs`.
const LIMITS: &[(i32, i32)] = &[
    (ffi::SQLITE_LIMIT_LENGTH, determinism::LENGTH_MAX as i32),
    (ffi::SQLITE_LIMIT_SQL_LENGTH, 1_000_000_000),
    (ffi::SQLITE_LIMIT_COLUMN, 2_000),
    (ffi::SQLITE_LIMIT_EXPR_DEPTH, 1_000),
    (ffi::SQLITE_LIMIT_PARSER_DEPTH, 2_500),
    (ffi::SQLITE_LIMIT_COMPOUND_SELECT, 500),
    (ffi::SQLITE_LIMIT_VDBE_OP, 250_000_000),
    (ffi::SQLITE_LIMIT_FUNCTION_ARG, 1_000),
    (ffi::SQLITE_LIMIT_ATTACHED, 10),
    (ffi::SQLITE_LIMIT_LIKE_PATTERN_LENGTH, 4_096),
    (ffi::SQLITE_LIMIT_VARIABLE_NUMBER, 32_766),
    (ffi::SQLITE_LIMIT_TRIGGER_DEPTH, 1_000),
    (ffi::SQLITE_LIMIT_TRIGGER_STEPS, 65_000),
    (ffi::SQLITE_LIMIT_SCHEMA, 10_000_000),
    (ffi::SQLITE_LIMIT_WORKER_THREADS, 0),
];

/// A connection and its prepared statements. The statements are dropped before the connection.
pub struct Connection {
    pub(crate) statements: StatementCache,
    /// Public for the crate `undo`, which runs its own SQL on connections of its own.
    pub raw: rusqlite::Connection,
    pub(crate) authorizer: Arc<Authorizer>,
    pub(crate) budget: Arc<Budget>,
    /// The part of `sqlite3_total_changes64` that `total_changes()` leaves out, such as earlier requests.
    pub(crate) total_before: Arc<AtomicI64>,
    /// The part of `total_changes()` that a Hrana stream has carried over from its earlier requests.
    pub(crate) total_carried: AtomicI64,
    /// Number of transactions that a writer has committed.
    pub(crate) commits: Arc<AtomicU64>,
}

/// Opens the file at `path` to read its pages, without SQL.
pub(crate) fn open_page_reader(path: &Path, vfs: &str) -> Result<PageReader, SqlError> {
    Ok(PageReader::new(open_unread(path, vfs)?)?)
}

/// Opens the file at `path` only to get SQLite's file descriptor for it. This reads no page, so it also works if the
/// file is damaged.
pub(crate) fn open_unread(path: &Path, vfs: &str) -> Result<rusqlite::Connection, SqlError> {
    open_raw(path, vfs, OpenFlags::SQLITE_OPEN_READ_ONLY)
}

fn open_raw(path: &Path, vfs: &str, flags: OpenFlags) -> Result<rusqlite::Connection, SqlError> {
    let flags = flags | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let raw = entry::without_chance(|| rusqlite::Connection::open_with_flags_and_vfs(path, flags, vfs))?;
    // Only `checkpoint` may write to the main file, so closing a connection must not (`docs/design/hazards.md#h3`).
    raw.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    // SQLite never waits for a lock. Other processes are locked out anyway, and a thread of the simulation must not
    // block.
    raw.busy_timeout(std::time::Duration::ZERO)?;
    Ok(raw)
}

impl Connection {
    /// Opens the file at `path` through the VFS named `vfs`. A writer creates the file if it doesn't exist, and sets
    /// WAL mode. A reader is read-only.
    pub fn open(path: &Path, vfs: &str, role: Role) -> Result<Self, SqlError> {
        let flags = match role {
            Role::Writer => OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE,
            Role::Internal | Role::Overlay => OpenFlags::SQLITE_OPEN_READ_WRITE,
            Role::Reader => OpenFlags::SQLITE_OPEN_READ_ONLY,
        };
        let mut raw = open_raw(path, vfs, flags)?;
        // The bundled SQLite enforces foreign keys by default. They start switched off here, because the replicated
        // state decides whether they are enforced.
        raw.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false)?;
        raw.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, role != Role::Internal)?;
        for &(limit, value) in LIMITS {
            // SAFETY: the connection is open.
            unsafe { ffi::sqlite3_limit(raw.handle(), limit, value) };
        }
        text_functions::install(&raw)?;
        // Read to the end and not only the first row: `PRAGMA journal_mode` returns its row before it commits, and the
        // commit can fail.
        let set = |pragma: &str| -> Result<Option<String>, SqlError> {
            let mut statement = raw.prepare(&format!("PRAGMA {pragma}"))?;
            let mut rows = statement.raw_query();
            let mut answer = None;
            while let Some(row) = rows.next()? {
                answer = row.get_ref(0)?.as_str().ok().map(String::from);
            }
            Ok(answer)
        };
        set(&format!("cache_size={}", -CACHE_BYTES / 1024))?;
        set("wal_autocheckpoint=0")?;
        if role == Role::Writer {
            // This must come before the switch to WAL mode, which would otherwise sync the file several times. The
            // caller syncs the file once it is complete.
            set("synchronous=OFF")?;
            let mode = set("journal_mode=wal")?;
            if mode.as_deref() != Some("wal") {
                let message = format!("cannot switch the database to WAL mode: its journal mode is {mode:?}");
                return Err(SqlError::generic(message));
            }
            // This fills the unused parts of pages with zeros. The files of two nodes are then identical byte for byte,
            // except for the change counters.
            set("secure_delete=ON")?;
        }
        if role == Role::Overlay {
            // An overlay needs its journal only to roll back statements that fail. If the journal grows large, the
            // overlay's VFS moves it to a temporary file.
            set("journal_mode=memory")?;
            set("synchronous=OFF")?;
        }
        rusqlite::set_switch(&raw, Switch::PragmaSetsErasure, role != Role::Internal)?;
        let total_before = Arc::new(AtomicI64::new(0));
        let commits = Arc::<AtomicU64>::default();
        if role.runs_entries() {
            determinism::install(&raw, &total_before)?;
        }
        if role == Role::Writer {
            let counted = commits.clone();
            raw.wal_hook(Some(move |_: &mut Wal, _| {
                counted.fetch_add(1, Ordering::Relaxed);
                Ok(())
            }))?;
        }
        let authorizer = Authorizer::install(&raw, role);
        let budget = Budget::install(&mut raw)?;
        added_functions::install_with(&raw, Some(budget.clone()))?;
        let statements =
            StatementCache::new(if role == Role::Writer { WRITER_STATEMENT_BYTES } else { READER_STATEMENT_BYTES });
        Ok(Self { statements, raw, authorizer, budget, total_before, total_carried: AtomicI64::new(0), commits })
    }

    /// Returns SQLite's handle, for calls that rusqlite doesn't offer.
    pub(crate) fn handle(&self) -> *mut ffi::sqlite3 {
        // SAFETY: the handle is used only while `self` is borrowed, on the lane that owns it.
        unsafe { self.raw.handle() }
    }

    /// Runs statements of our own without asking the authorizer.
    pub fn run(&self, sql: &str) -> Result<(), SqlError> {
        Ok(self.authorizer.internally(|| self.raw.execute_batch(sql))?)
    }

    /// Runs a query of our own without asking the authorizer. Returns its only value.
    pub fn value<T: FromSql>(&self, sql: &str) -> Result<T, SqlError> {
        Ok(self.authorizer.internally(|| self.raw.query_row(sql, [], |row| row.get(0)))?)
    }

    /// Runs a pragma of our own without asking the authorizer. Returns its value, if that is a number.
    pub fn pragma(&self, pragma: &str) -> Result<Option<i64>, SqlError> {
        self.authorizer.internally(|| {
            let mut statement = self.raw.prepare(&format!("PRAGMA {pragma}"))?;
            let mut rows = statement.raw_query();
            let value = rows.next()?.and_then(|row| row.get(0).ok());
            // The pragma commits its change only after the last row.
            while rows.next()?.is_some() {}
            Ok(value)
        })
    }

    /// Returns the database's text encoding.
    pub(crate) fn encoding(&self) -> Result<TextEncoding, SqlError> {
        // SQLite knows the encoding only after it has read the schema.
        self.run("SELECT 1 FROM sqlite_schema WHERE 0")?;
        Ok(TextEncoding::named(&self.value::<String>("PRAGMA encoding")?).expect("SQLite has three encodings"))
    }

    /// Returns the pragmas that decide how SQLite compiles a write.
    pub(crate) fn pragmas(&self) -> Pragmas {
        statements::pragmas(&self.raw)
    }

    /// Sets the pragmas that decide how SQLite compiles a write. The statement cache needn't be cleared, because each
    /// cached statement is only used under the pragmas for which it was prepared.
    pub(crate) fn set_pragmas(&self, pragmas: Pragmas) {
        statements::set_pragmas(&self.raw, pragmas);
    }

    /// Whether foreign keys are enforced.
    pub fn foreign_keys(&self) -> bool {
        self.pragmas().foreign_keys
    }

    /// Sets whether foreign keys are enforced.
    pub(crate) fn set_foreign_keys(&self, foreign_keys: bool) {
        self.set_pragmas(Pragmas { foreign_keys, ..self.pragmas() });
    }

    /// Whether SQLite is in defensive mode, in which it refuses statements that could damage the database. Without this
    /// mode, a client could write to the shadow tables in which a virtual table keeps its data, such as the index of a
    /// full-text search.
    pub fn is_defensive(&self) -> Result<bool, SqlError> {
        Ok(self.raw.db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE)?)
    }

    /// Switches defensive mode on or off.
    pub(crate) fn set_defensive(&self, on: bool) -> Result<(), SqlError> {
        self.raw.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, on)?;
        Ok(())
    }

    /// Prepares the first statement of `sql`. Also returns what the authorizer saw (bits of
    /// [`crate::semantics::authorizer::seen`]).
    pub(crate) fn prepare(&self, sql: &str, flags: u32) -> Result<(Prepared, u32), SqlError> {
        self.prepare_bytes(sql.as_bytes(), flags)
    }

    /// Does the same as [`Connection::prepare`] for text that may not be UTF-8: the literals in a dump contain whatever
    /// the database contained.
    pub(crate) fn prepare_bytes(&self, sql: &[u8], flags: u32) -> Result<(Prepared, u32), SqlError> {
        let prepared = self.prepare_as_written(sql, flags);
        let Some(pragma) = self.authorizer.take_refused_pragma() else { return prepared };
        if !self.holds_already(&pragma)? {
            return prepared;
        }
        let (mut prepared, mut seen) = self.authorizer.ignoring_pragmas(|| self.prepare_as_written(sql, flags))?;
        let is_explain = prepared.statement.as_ref().is_some_and(Statement::is_explain);
        if pragmas::is_in(pragmas::ECHOING_PRAGMAS, &pragma.name) && !is_explain {
            let question;
            (question, seen) = self.prepare_as_written(format!("PRAGMA {}", pragma.name).as_bytes(), flags)?;
            prepared.statement = question.statement;
        }
        Ok((prepared, seen))
    }

    fn prepare_as_written(&self, sql: &[u8], flags: u32) -> Result<(Prepared, u32), SqlError> {
        self.authorizer.take_seen();
        // SAFETY: the connection is open. Statements are dropped before it: those in the cache because of the order of
        // the fields, others by their owners (see `Cursor`).
        let prepared = unsafe { Statement::prepare(self.handle(), sql, flags) };
        let prepared = prepared.map_err(|error| match self.authorizer.take_refusal() {
            Some(message) => SqlError { message, ..error },
            None => error,
        });
        Ok((prepared?, self.authorizer.take_seen()))
    }

    /// Whether a pragma only sets the value that is already in force. Applications and migrations send such pragmas as
    /// a precaution, so they must not be refused.
    fn holds_already(&self, Pragma { name, value }: &Pragma) -> Result<bool, SqlError> {
        let Some(value) = value else { return Ok(false) };
        Ok(match name.as_str() {
            "auto_vacuum" => self.pragma(name)? == Some(pragmas::auto_vacuum_mode(value)),
            "encoding" => TextEncoding::named(value) == Some(self.encoding()?),
            "page_size" => {
                // SQLite knows the page size only after it has read the file.
                self.run("SELECT 1 FROM sqlite_schema WHERE 0")?;
                self.pragma(name)? == value.parse().ok()
            }
            _ => pragmas::sets_what_always_holds(name, value),
        })
    }

    /// Whether a read has changed how this connection runs later statements.
    pub(crate) fn has_reader_settings(&self) -> bool {
        self.authorizer.seen_in_request() & seen::READER_SETTING != 0
    }

    /// Marks the start of a request: `changes()`, `total_changes()` and `last_insert_rowid()` count from here
    /// (`docs/design/hazards.md#h11`).
    pub(crate) fn begin_request(&self) {
        self.authorizer.take_seen_in_request();
        self.set_row_counts(RowCounts { last_insert_rowid: determinism::NO_ROWID, ..RowCounts::default() });
    }

    /// Sets what `last_insert_rowid()`, `changes()` and `total_changes()` return.
    pub(crate) fn set_row_counts(&self, counts: RowCounts) {
        // A reader uses SQLite's own `total_changes()`, so SQLite's counter is set directly. On a writer, the
        // simulation needs that counter to only increase. It is left alone there, and our `total_changes()` subtracts
        // `total_before` from it.
        let total =
            if self.authorizer.role.runs_entries() { self.raw.total_changes() as i64 } else { counts.total_changes };
        rusqlite::set_changes(&self.raw, counts.changes, total);
        // SAFETY: the connection is open.
        unsafe { ffi::sqlite3_set_last_insert_rowid(self.handle(), counts.last_insert_rowid) };
        self.total_before.store(total - counts.total_changes, Ordering::Relaxed);
        self.total_carried.store(counts.total_changes, Ordering::Relaxed);
    }

    /// Returns the current values of `last_insert_rowid()`, `changes()` and `total_changes()`.
    pub(crate) fn row_counts(&self) -> RowCounts {
        let rowid = self.raw.last_insert_rowid();
        RowCounts {
            last_insert_rowid: if rowid == determinism::NO_ROWID { 0 } else { rowid },
            changes: self.raw.changes() as i64,
            total_changes: self.raw.total_changes() as i64 - self.total_before.load(Ordering::Relaxed),
        }
    }

    /// Returns how many rows the request has changed, and what `last_insert_rowid()` returns.
    pub(crate) fn counts(&self) -> [i64; 2] {
        let RowCounts { last_insert_rowid, total_changes, .. } = self.row_counts();
        [total_changes - self.total_carried.load(Ordering::Relaxed), last_insert_rowid]
    }

    /// Called before a statement runs, with the bits that the authorizer has `seen` in it. If the statement is a
    /// DELETE, returns the number of rows changed so far, for [`Connection::deleted_since`].
    pub(crate) fn begin_deletion(&self, seen: u32) -> Option<i64> {
        (seen & seen::DELETE != 0).then(|| self.counts()[0])
    }

    /// Returns how many rows a DELETE has changed, and 0 for any other statement. `deletion` is the result of
    /// [`Connection::begin_deletion`].
    pub(crate) fn deleted_since(&self, deletion: Option<i64>) -> u64 {
        deletion.map_or(0, |before| (self.counts()[0] - before).max(0) as u64)
    }

    /// Empties the page cache.
    pub(crate) fn release_memory(&self) {
        // SAFETY: the connection is open.
        unsafe { ffi::sqlite3_db_release_memory(self.handle()) };
    }

    /// Returns a handle with which another thread can interrupt the connection's statement.
    pub fn interrupt_handle(&self) -> rusqlite::InterruptHandle {
        self.raw.get_interrupt_handle()
    }

    /// Whether no transaction is open.
    pub(crate) fn is_autocommit(&self) -> bool {
        self.raw.is_autocommit()
    }

    /// Ends a read transaction that SQLite has left open after a failed write, although it reports autocommit mode.
    /// With that transaction open, a checkpoint fails with `SQLITE_LOCKED`, and the connection keeps using its cached
    /// pages even if the database has changed.
    ///
    /// An R-tree reads its nodes through a blob handle. If a write fails while the handle is open, SQLite's automatic
    /// rollback keeps a read transaction for the handle, and closes the handle only afterwards. The transaction then
    /// lasts until another statement has read the database, so this function runs such a statement.
    pub(crate) fn end_leftover_read(&self) -> Result<(), SqlError> {
        let is_reading = || matches!(self.raw.transaction_state(Some(c"main")), Ok(rusqlite::TransactionState::Read));
        if self.is_autocommit() && is_reading() {
            self.pragma("schema_version")?;
        }
        Ok(())
    }

    /// Runs `work` on the raw connection, with the authorizer's checks switched off. The simulation uses this to
    /// inspect the database's content: see [`rqlite_base::world::Chaos::applied`].
    pub fn inspect<R>(&self, work: impl FnOnce(&rusqlite::Connection) -> R) -> R {
        self.authorizer.internally(|| work(&self.raw))
    }

    /// Whether the open transaction can't be committed now because it violates deferred foreign keys.
    pub(crate) fn has_deferred_violations(&self) -> bool {
        let mut current = 0;
        let mut highest = 0;
        // SAFETY: the connection is open, and both numbers outlive the call.
        let code = unsafe {
            ffi::sqlite3_db_status(self.handle(), ffi::SQLITE_DBSTATUS_DEFERRED_FKS, &mut current, &mut highest, 0)
        };
        assert_eq!(code, ffi::SQLITE_OK, "the status of an open connection can be read");
        current != 0
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.statements.clear();
        Authorizer::remove(&self.raw);
    }
}
