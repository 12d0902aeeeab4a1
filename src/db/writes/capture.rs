//! Records which rows an entry changes, for change data capture. SQLite's preupdate hook reports each change before
//! SQLite makes it, including the changes by triggers and foreign key actions.
//!
//! Whether changes are recorded is replicated state, because it must be the same on all nodes. A DELETE of all rows
//! takes more steps if SQLite has to report each row, and these steps are charged to the statement's budget. If only
//! some nodes recorded changes, the statement could time out on those nodes alone. A replay may still record changes for
//! a [`Purpose`] of its own.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use rusqlite::{Switch, ffi, watch};

use crate::binding::connection::Connection;
use crate::binding::fault;
use crate::changes::{Change, Kind, Mark, Operation, Queue, Value};
use crate::semantics::authorizer::{Savepoint, SavepointOperation, seen};
use crate::semantics::growth;

/// Records changes in a queue. All clones share the same queue.
#[derive(Clone)]
pub struct Capture(Arc<Mutex<Recorder>>);

/// Why changes are recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Purpose {
    /// For change data capture, on all nodes. Recording counts towards the limits of an entry. Otherwise it costs an entry
    /// nothing, so a replay has the same result as the nodes had. A DELETE of all rows is then not recorded.
    pub is_delivered: bool,
    /// For a replay that watches the changes. It gets two more kinds, for which no entry is charged:
    ///
    /// - The updates of [`SCHEMA_TABLE`], which show renames.
    /// - The writes to virtual tables. `before` has only the old rowid or key, and `after` only the columns that are set.
    pub is_watched: bool,
}

/// The name under which SQLite reports the changes of `sqlite_schema`.
pub const SCHEMA_TABLE: &str = "sqlite_master";

struct Recorder {
    queue: Queue,
    purpose: Purpose,
    /// Index of the entry that is being applied.
    index: u64,
    /// Time of that entry.
    time_ms: u64,
    /// Number of the entry's running statement.
    statement_number: u64,
    /// Number of the entry's transactions so far that have changed rows.
    transaction: u32,
    /// The position in the queue at which the open transaction begins. A rollback returns there.
    begins: Mark,
    /// The value of `transaction` at `begins`, which a rollback restores too.
    transaction_at_begin: u32,
    /// The position in the queue at which the running statement begins.
    statement: Mark,
    /// The queue's next change number at the time when `transaction` was last incremented. If the queue has moved on
    /// since, the current transaction has changed rows.
    counted: u64,
    savepoints: Vec<OpenSavepoint>,
}

/// A savepoint of the open transaction.
struct OpenSavepoint {
    name: String,
    /// The position in the queue to which `ROLLBACK TO` returns.
    begins: Mark,
}

impl Capture {
    /// Records changes in `queue`.
    pub fn new(queue: Queue) -> Self {
        let now = queue.mark();
        let state = Recorder {
            queue,
            purpose: Purpose { is_delivered: true, is_watched: false },
            index: 0,
            time_ms: 0,
            statement_number: 0,
            transaction: 0,
            begins: now,
            transaction_at_begin: 0,
            statement: now,
            counted: now.next(),
            savepoints: Vec::new(),
        };
        Self(Arc::new(Mutex::new(state)))
    }

    fn state(&self) -> MutexGuard<'_, Recorder> {
        self.0.lock()
    }

    /// Takes effect when the capture is attached the next time.
    pub fn set_purpose(&self, purpose: Purpose) {
        self.state().purpose = purpose;
    }

    /// Called before the entry at `index` is applied.
    pub fn begin_entry(&self, index: u64, time_ms: u64) {
        let mut state = self.state();
        state.index = index;
        state.time_ms = time_ms;
        state.statement_number = 0;
        state.transaction = 0;
        if state.begins.next() == state.queue.next() {
            state.transaction_at_begin = 0;
        }
    }

    /// Runs `work` with the queue.
    pub fn queue<R>(&self, work: impl FnOnce(&mut Queue) -> R) -> R {
        work(&mut self.state().queue)
    }

    /// Makes SQLite report the changes on `connection` to `capture`. `None` ends the reports.
    ///
    /// # Safety
    /// `capture` or a clone of it must live until the connection is closed, or until the next call for it.
    pub(crate) unsafe fn attach(capture: Option<&Self>, connection: &Connection) {
        let context = capture.map_or(std::ptr::null(), |capture| Arc::as_ptr(&capture.0));
        let context = context.cast_mut().cast::<c_void>();
        let is_on = capture.is_some();
        let purpose = capture.map(|capture| capture.state().purpose);
        let is_delivered = purpose.is_some_and(|purpose| purpose.is_delivered);
        let is_watched = purpose.is_some_and(|purpose| purpose.is_watched);
        // If this fails for lack of memory, an entry near its limit on steps may fail in the replay alone.
        let _ = rusqlite::set_switch(&connection.raw, Switch::ClearsUnreported, is_on && !is_delivered);
        // SAFETY: the connection is open. The caller keeps the state alive.
        unsafe {
            let db = connection.handle();
            ffi::sqlite3_preupdate_hook(db, is_on.then_some(before_change), context);
            ffi::sqlite3_commit_hook(db, is_delivered.then_some(may_not_commit), context);
            ffi::sqlite3_rollback_hook(db, is_on.then_some(rolled_back), context);
            if !watch::set(&connection.raw, is_watched.then_some(after_virtual_write)) {
                fault::record(|| "there is no memory to watch the changes".into());
            }
        }
    }

    /// Called before the statement with this `number` in the entry's list.
    pub(crate) fn number_statement(&self, number: usize) {
        self.state().statement_number = number as u64;
    }

    /// Called before a statement runs.
    pub(crate) fn begin_statement(&self) {
        let mut state = self.state();
        state.statement = state.queue.mark();
    }

    /// Called after a statement has run on `connection`. `seen` is what the authorizer saw in the statement.
    /// `is_transaction` is true if the client sees the statement as a transaction of its own, although it ran in the
    /// [shared transaction](super::shared).
    pub(crate) fn end_statement(&self, connection: &Connection, seen: u32, has_failed: bool, is_transaction: bool) {
        let is_over = connection.is_autocommit();
        // SAFETY: the connection is open.
        let has_effect = unsafe { ffi::sqlite3_changes64(connection.handle()) } != 0;
        let mut state = self.state();
        if has_failed && !is_over && !has_effect {
            // SQLite has rolled back the statement, but not the transaction, so only the statement's changes are
            // discarded. A statement with `OR FAIL` isn't rolled back, and keeps the changes that it has made.
            let statement = state.statement;
            state.queue.cut(statement);
        }
        if seen & seen::SAVEPOINT != 0 && !has_failed {
            state.follow(connection.authorizer.take_savepoint());
        }
        if is_over || is_transaction {
            state.end_transaction(is_over);
        }
    }

    /// Called at the end of a request's transaction. `is_committed` is false if the request is a part of the shared
    /// transaction, which is committed later.
    pub(crate) fn end_transaction(&self, is_committed: bool) {
        self.state().end_transaction(is_committed);
    }
}

impl Recorder {
    /// Called at the end of what a client sees as one transaction. That can be a single statement in the shared
    /// transaction.
    fn end_transaction(&mut self, is_committed: bool) {
        let now = self.queue.mark();
        if now.next() != self.counted {
            self.transaction += 1;
            self.counted = now.next();
        }
        if is_committed {
            self.begins = now;
            self.transaction_at_begin = self.transaction;
            self.savepoints.clear();
        }
    }

    /// Mirrors a SAVEPOINT, RELEASE or ROLLBACK TO in the queue, so that changes which were rolled back aren't
    /// delivered.
    fn follow(&mut self, savepoint: Option<Savepoint>) {
        let Some(Savepoint { operation, name }) = savepoint else { return };
        let at = self.savepoints.iter().rposition(|open| open.name.eq_ignore_ascii_case(&name));
        match (operation, at) {
            (SavepointOperation::Begin, _) => self.savepoints.push(OpenSavepoint { name, begins: self.queue.mark() }),
            (SavepointOperation::RollBack, Some(at)) => {
                self.queue.cut(self.savepoints[at].begins);
                self.savepoints.truncate(at + 1);
            }
            (_, at) => self.savepoints.truncate(at.unwrap_or_default()),
        }
    }

    /// Returns a change of `table` by the running statement, without its row.
    fn begin_change(&self, operation: Operation, table: &[u8]) -> Change {
        Change {
            index: self.index,
            transaction: self.transaction,
            time_ms: self.time_ms,
            operation: operation.into(),
            table: String::from_utf8_lossy(table).into(),
            ..Change::default()
        }
    }

    /// Records a change of an ordinary table. Returns false if the statement must end.
    fn record(&mut self, change: Change) -> bool {
        // Every node stores the change on disk until it is delivered, so it counts towards the entry's limit on disk
        // space.
        (!self.purpose.is_delivered || growth::take(change.encoded_len() as u64)) && self.push(change)
    }

    fn push(&mut self, mut change: Change) -> bool {
        if self.purpose.is_watched {
            change.statement = self.statement_number;
        }
        let pushed = self.queue.push(change);
        if let Err(error) = &pushed {
            fault::record(|| format!("cannot record a change: {error}"));
        }
        pushed.is_ok()
    }
}

/// SQLite calls this before it changes a row.
unsafe extern "C" fn before_change(
    context: *mut c_void,
    db: *mut ffi::sqlite3,
    operation: c_int,
    database: *const c_char,
    table: *const c_char,
    old_row: i64,
    new_row: i64,
) {
    // SAFETY: `attach` passed a state that lives as long as the connection. SQLite passes strings that outlive
    // the call.
    let (state, database, table) =
        unsafe { (&*context.cast::<Mutex<Recorder>>(), CStr::from_ptr(database), CStr::from_ptr(table).to_bytes()) };
    let is_schema =
        table == SCHEMA_TABLE.as_bytes() && operation == ffi::SQLITE_UPDATE && state.lock().purpose.is_watched;
    if database != c"main" || table.starts_with(b"sqlite_") && !is_schema || growth::is_over() {
        return;
    }
    // SAFETY: SQLite reports a change. It doesn't report columns that are computed when they are read.
    let columns = unsafe { rusqlite::changed_columns(db) };
    let reported = columns.enumerate().filter(|(_, (_, is_virtual))| !is_virtual);
    let (numbers, columns): (Vec<usize>, Vec<String>) = reported.map(|(n, (name, _))| (n, name)).unzip();
    if columns.is_empty() {
        // This is a shadow table, in which a virtual table keeps its data. Its rows are of no use to consumers.
        return;
    }
    let mut state = state.lock();
    let operation = match operation {
        ffi::SQLITE_INSERT => Operation::Insert,
        ffi::SQLITE_DELETE => Operation::Delete,
        _ => Operation::Update,
    };
    let row = |get: unsafe extern "C" fn(*mut ffi::sqlite3, c_int, *mut *mut ffi::sqlite3_value) -> c_int| {
        // SAFETY: SQLite allows these calls here, and its values are valid until this function returns.
        numbers.iter().map(|n| unsafe { value(db, *n as c_int, get) }).collect()
    };
    let change = Change {
        old_row: if operation == Operation::Insert { 0 } else { old_row },
        new_row: if operation == Operation::Delete { 0 } else { new_row },
        columns,
        before: if operation == Operation::Insert { Vec::new() } else { row(ffi::sqlite3_preupdate_old) },
        after: if operation == Operation::Delete { Vec::new() } else { row(ffi::sqlite3_preupdate_new) },
        ..state.begin_change(operation, table)
    };
    // A rename updates all rows of the schema, whether they change or not.
    let may_go_on = if is_schema { change.before == change.after || state.push(change) } else { state.record(change) };
    if !may_go_on {
        // SAFETY: the connection is open. The statement ends at its next step, and is rolled back.
        unsafe { ffi::sqlite3_interrupt(db) };
    }
}

/// The [`watch::VirtualHook`].
unsafe extern "C" fn after_virtual_write(
    context: *mut c_void,
    name: *const c_char,
    table: *const c_void,
    count: c_int,
    arguments: *const *mut ffi::sqlite3_value,
    rowid: i64,
) {
    // SAFETY: as in `before_change`. SQLite passes the old rowid, and unless the row is deleted, the new rowid and a value for
    // each column. All are valid until this function returns.
    unsafe {
        let mut state = (*context.cast::<Mutex<Recorder>>()).lock();
        let arguments = std::slice::from_raw_parts(arguments, count as usize);
        let old = copy(arguments[0]);
        let operation = match (arguments.len(), &old.kind) {
            (1, _) => Operation::Delete,
            (_, None) => Operation::Insert,
            _ => Operation::Update,
        };
        let values = (0..).zip(arguments.iter().skip(2)).filter(|(_, value)| ffi::sqlite3_value_nochange(**value) == 0);
        let (columns, after) = values.map(|(n, value)| (watch::column_name(table, n), copy(*value))).unzip();
        let new_row = match arguments.get(1).and_then(|new| copy(*new).kind) {
            Some(Kind::Integer(given)) => given,
            _ => rowid,
        };
        let before = if operation == Operation::Insert { Vec::new() } else { vec![old] };
        let change = state.begin_change(operation, CStr::from_ptr(name).to_bytes());
        // A failure is a fault, which ends the replay.
        state.push(Change { new_row, columns, before, after, ..change });
    }
}

/// Returns the value of column `n` in the row that is changed, from before or after the change.
///
/// # Safety
/// Must be called while SQLite reports a change on `db`. `get` must be `sqlite3_preupdate_old` or
/// `sqlite3_preupdate_new`, and must fit the operation.
unsafe fn value(
    db: *mut ffi::sqlite3,
    n: c_int,
    get: unsafe extern "C" fn(*mut ffi::sqlite3, c_int, *mut *mut ffi::sqlite3_value) -> c_int,
) -> Value {
    let mut value = std::ptr::null_mut();
    // SAFETY: the caller guarantees that the call is allowed. The value stays valid until SQLite's report ends.
    unsafe {
        if get(db, n, &mut value) != ffi::SQLITE_OK || value.is_null() { Value { kind: None } } else { copy(value) }
    }
}

/// # Safety
/// `value` must be valid.
unsafe fn copy(value: *mut ffi::sqlite3_value) -> Value {
    // SAFETY: see above. The length is read after the bytes, because the conversion to UTF-8 can change it.
    let kind = unsafe {
        let bytes = |start: *const u8| match (start.is_null(), ffi::sqlite3_value_bytes(value) as usize) {
            (true, _) | (_, 0) => Default::default(),
            (false, length) => bytes::Bytes::copy_from_slice(std::slice::from_raw_parts(start, length)),
        };
        match ffi::sqlite3_value_type(value) {
            ffi::SQLITE_INTEGER => Some(Kind::Integer(ffi::sqlite3_value_int64(value))),
            ffi::SQLITE_FLOAT => Some(Kind::Real(ffi::sqlite3_value_double(value))),
            ffi::SQLITE_TEXT => Some(Kind::Text(bytes(ffi::sqlite3_value_text(value)))),
            ffi::SQLITE_BLOB => Some(Kind::Blob(bytes(ffi::sqlite3_value_blob(value).cast()))),
            _ => None,
        }
    };
    Value { kind }
}

/// SQLite calls this before it commits. Returns 1 if the transaction has exceeded its limit on disk space, which makes
/// SQLite roll it back. Without this hook, SQLite would notice the exceeded limit only if it wrote another page.
unsafe extern "C" fn may_not_commit(_: *mut c_void) -> c_int {
    growth::is_over().into()
}

/// SQLite calls this after it has rolled a transaction back.
unsafe extern "C" fn rolled_back(context: *mut c_void) {
    // SAFETY: as in `before_change`.
    let mut state = unsafe { &*context.cast::<Mutex<Recorder>>() }.lock();
    let begins = state.begins;
    state.queue.cut(begins);
    state.counted = begins.next();
    state.transaction = state.transaction_at_begin;
    state.savepoints.clear();
}
