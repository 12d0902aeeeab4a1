//! Prepared statements, built directly on SQLite's C functions.
//!
//! rusqlite's statements don't fit for two reasons. They borrow their connection, but ours must be kept from one job of
//! a lane to the next, because a result is read in pieces while it is sent. They also don't tell where the rest of the
//! SQL string begins, which is needed to split a string with several statements in the same way as rqlite.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeSet;
use std::ffi::{CStr, CString, c_int};
use std::ptr::NonNull;

use rusqlite::{ffi, statements};

use super::value::{Columns, ValueRef};
use crate::SqlError;
use crate::command::{self, Parameter};
use crate::semantics::authorizer::seen;

thread_local! {
    static IS_PREPARING: Cell<bool> = const { Cell::new(false) };
}

/// Whether SQLite is preparing a statement on this thread.
pub(crate) fn is_preparing() -> bool {
    IS_PREPARING.get()
}

/// A prepared statement. It must be dropped before its connection.
pub(crate) struct Statement {
    raw: NonNull<ffi::sqlite3_stmt>,
    /// The cached columns, with SQLite's count of re-prepares at the time when they were read.
    columns: Option<Box<(c_int, Columns)>>,
    /// See [`Statement::bytes`].
    bytes: OnceCell<usize>,
}

// SAFETY: SQLite is built as thread-safe, and one lane at a time owns a connection and its statements.
unsafe impl Send for Statement {}

/// The first statement of a text.
pub(crate) struct Prepared {
    /// `None`: the text contains only white space and comments.
    pub statement: Option<Statement>,
    /// Offset at which the rest of the text begins.
    pub tail: usize,
}

impl Statement {
    /// Prepares the first statement of `sql`.
    ///
    /// # Safety
    /// `db` must be an open connection, and the statement must be dropped before it is closed.
    pub(crate) unsafe fn prepare(db: *mut ffi::sqlite3, sql: &[u8], flags: u32) -> Result<Prepared, SqlError> {
        let mut raw = std::ptr::null_mut();
        let mut tail = std::ptr::null();
        let start = sql.as_ptr().cast();
        let Ok(length) = c_int::try_from(sql.len()) else {
            return Err(SqlError::new(ffi::SQLITE_TOOBIG, "string or blob too big"));
        };
        IS_PREPARING.set(true);
        // SAFETY: `sql` has `length` bytes and outlives the call; the outputs are our own variables.
        let code = unsafe { ffi::sqlite3_prepare_v3(db, start, length, flags, &mut raw, &mut tail) };
        IS_PREPARING.set(false);
        if code != ffi::SQLITE_OK {
            // SAFETY: the caller guarantees that `db` is open.
            return Err(unsafe { SqlError::of(db, code) });
        }
        // SAFETY: SQLite points into `sql`, at most one past its end.
        let tail = if tail.is_null() { sql.len() } else { unsafe { tail.offset_from(start) as usize } };
        // A zero byte ends the text, as in rqlite.
        let tail = if sql.get(tail) == Some(&0) { sql.len() } else { tail };
        Ok(Prepared {
            statement: NonNull::new(raw).map(|raw| Self { raw, columns: None, bytes: OnceCell::new() }),
            tail,
        })
    }

    fn raw(&self) -> *mut ffi::sqlite3_stmt {
        self.raw.as_ptr()
    }

    fn db(&self) -> *mut ffi::sqlite3 {
        // SAFETY: the statement is live, which means that it isn't finalized yet; that happens only on drop. "Live"
        // means the same below.
        unsafe { ffi::sqlite3_db_handle(self.raw()) }
    }

    /// Whether the statement doesn't write to the database directly.
    pub(crate) fn is_readonly(&self) -> bool {
        // SAFETY: live.
        unsafe { ffi::sqlite3_stmt_readonly(self.raw()) != 0 }
    }

    /// Whether /db/request treats the statement as a read: it changes nothing, or is an EXPLAIN.
    pub(crate) fn is_read(&self) -> bool {
        self.is_readonly() || self.is_explain()
    }

    /// Whether the statement is an EXPLAIN.
    pub(crate) fn is_explain(&self) -> bool {
        // SAFETY: live.
        unsafe { ffi::sqlite3_stmt_isexplain(self.raw()) != 0 }
    }

    /// Whether the statement or one of its triggers uses a virtual table that can be written, such as a full-text
    /// index.
    pub(crate) fn uses_virtual_table(&self) -> bool {
        // SAFETY: live.
        unsafe { statements::rqlite_uses_virtual_table(self.raw()) != 0 }
    }

    /// Returns how many bytes of memory the statement takes. The value is measured only at the first call, because
    /// measuring takes longer than a short run of the statement.
    pub(crate) fn bytes(&self) -> usize {
        // SAFETY: live.
        *self
            .bytes
            .get_or_init(|| unsafe { ffi::sqlite3_stmt_status(self.raw(), ffi::SQLITE_STMTSTATUS_MEMUSED, 0) } as usize)
    }

    /// Tells SQLite that the statement will only ever run under the pragmas that are set now. SQLite then doesn't
    /// invalidate the statement when the connection switches to other pragmas in between.
    pub(crate) fn keep_for_its_pragmas(&mut self) {
        // SAFETY: live.
        unsafe { statements::rqlite_keep_statement(self.raw()) }
    }

    /// Makes SQLite plan the statement again at its next run, if the plan depends on any parameter at all.
    pub(crate) fn forget_plan(&mut self) {
        // SAFETY: live, and not running.
        unsafe { ffi::sqlite3_clear_bindings(self.raw()) };
    }

    /// Plans the statement again now, if the bound values require a new plan. Otherwise SQLite would do that during the
    /// first step.
    pub(crate) fn plan(&mut self) -> Result<(), SqlError> {
        // SAFETY: live, and not running.
        self.check(unsafe { statements::rqlite_plan_statement(self.raw()) })
    }

    /// Returns the number of columns of the result. 0: the statement returns no rows.
    pub(crate) fn column_count(&self) -> usize {
        // SAFETY: live.
        unsafe { ffi::sqlite3_column_count(self.raw()) as usize }
    }

    /// Returns the names, declared types and tables of the columns.
    pub(crate) fn columns(&self) -> Columns {
        let text = |pointer: *const std::ffi::c_char| {
            // SAFETY: the pointer is NULL, or points to a string that is valid until the next call for this column. It
            // is copied here.
            (!pointer.is_null()).then(|| unsafe { CStr::from_ptr(pointer) }.to_string_lossy().into_owned())
        };
        let mut columns = Columns::default();
        for n in 0..self.column_count() as c_int {
            // SAFETY: live, and `n` is a column.
            unsafe {
                columns.names.push(text(ffi::sqlite3_column_name(self.raw(), n)).unwrap_or_default());
                columns.decltypes.push(text(ffi::sqlite3_column_decltype(self.raw(), n)).unwrap_or_default());
                columns.tables.push(text(ffi::sqlite3_column_table_name(self.raw(), n)));
            }
        }
        columns
    }

    /// Like [`Statement::columns`], but caches the result for later runs. The columns change only when SQLite prepares
    /// the statement again.
    pub(crate) fn cached_columns(&mut self) -> &Columns {
        // SAFETY: live.
        let prepares = unsafe { ffi::sqlite3_stmt_status(self.raw(), ffi::SQLITE_STMTSTATUS_REPREPARE, 0) };
        let cached = self.columns.take().filter(|cached| cached.0 == prepares);
        let cached = cached.unwrap_or_else(|| Box::new((prepares, self.columns())));
        &self.columns.insert(cached).1
    }

    /// Returns the number of values to bind. A parameter name that occurs several times counts once.
    pub(crate) fn parameter_count(&self) -> usize {
        // SAFETY: live.
        unsafe { ffi::sqlite3_bind_parameter_count(self.raw()) as usize }
    }

    /// Returns the name of each parameter, including its prefix such as `:`. `None` for a parameter without a name.
    pub(crate) fn parameter_names(&self) -> Vec<Option<String>> {
        let name = |n| {
            // SAFETY: live. The name is NULL, or valid as long as the statement, and is copied here.
            let name = unsafe { ffi::sqlite3_bind_parameter_name(self.raw(), n as c_int) };
            (!name.is_null()).then(|| unsafe { CStr::from_ptr(name) }.to_string_lossy().into_owned())
        };
        (1..=self.parameter_count()).map(name).collect()
    }

    /// Binds `arguments[start..]` in the same way as rqlite. A value without a name is bound by its position, and only
    /// if it belongs to this statement's part of the arguments. A named value is bound wherever it stands in
    /// `arguments`. The caller has checked that there are enough arguments.
    ///
    /// A parameter that gets no argument is NULL. For the first of these, this returns the error that a client should get.
    ///
    /// Source: go-sqlite3's `exec` and `query` loops and `bind`; `docs/reference/http.md`.
    pub(crate) fn bind(&mut self, arguments: &[Parameter], start: usize) -> Result<Option<SqlError>, SqlError> {
        let count = self.parameter_count();
        let end = (start + count).min(arguments.len());
        let is_positional = end == start + count && arguments[start..end].iter().all(|one| one.name.is_empty());
        let mut missing: BTreeSet<c_int> = if is_positional { BTreeSet::new() } else { (1..=count as c_int).collect() };
        for (n, argument) in arguments.iter().enumerate() {
            let own = (start..end).contains(&n);
            if argument.name.is_empty() {
                if own {
                    self.bind_value((n - start + 1) as c_int, argument)?;
                    missing.remove(&((n - start + 1) as c_int));
                }
                continue;
            }
            for prefix in [":", "@", "$"] {
                let mut name = format!("{prefix}{}", argument.name).into_bytes();
                name.push(0);
                // SAFETY: live. The name ends with a zero byte; if it contains another one, it only ends earlier.
                let index = unsafe { ffi::sqlite3_bind_parameter_index(self.raw(), name.as_ptr().cast()) };
                if index > 0 {
                    self.bind_value(index, argument)?;
                    missing.remove(&index);
                }
            }
        }
        // Parameters without an argument are set to NULL one by one, so that they don't keep the values of the last
        // run. `sqlite3_clear_bindings` would do that too, but would make SQLite plan a join again at each run.
        missing.iter().try_for_each(|index| self.bind_value(*index, &Parameter::default()))?;
        Ok(self.lack_of(&missing))
    }

    /// Binds the arguments of a Hrana stream's statement: first the unnamed arguments by position, then the named ones.
    /// Each argument must match a parameter. Each parameter must get an argument, except in an EXPLAIN.
    ///
    /// Source: the specification of Hrana 3, "Statements".
    pub(crate) fn bind_exactly(&mut self, arguments: &[Parameter]) -> Result<(), SqlError> {
        const PREFIXES: [char; 4] = [':', '@', '$', '?'];
        let mismatch = |message: String| Err(SqlError::new(ffi::SQLITE_RANGE, message));
        let count = self.parameter_count();
        let (positional, named) = arguments.split_at(arguments.iter().take_while(|one| one.name.is_empty()).count());
        if positional.len() > count {
            return mismatch(format!("the statement has {count} parameters, but got {} arguments", positional.len()));
        }
        (1..).zip(positional).try_for_each(|(index, argument)| self.bind_value(index, argument))?;
        let mut missing: BTreeSet<_> = (positional.len() as c_int + 1..=count as c_int).collect();
        for argument in named {
            let name = argument.name.as_str();
            let bare = name.strip_prefix(PREFIXES).unwrap_or(name);
            let guesses = PREFIXES.iter().filter_map(|prefix| self.parameter_index(&format!("{prefix}{bare}")));
            let indexes = self.parameter_index(name).map_or_else(|| guesses.collect(), |index| vec![index]);
            if indexes.is_empty() {
                return mismatch(format!("the statement has no parameter for the argument {name:?}"));
            }
            for index in indexes {
                self.bind_value(index, argument)?;
                missing.remove(&index);
            }
        }
        self.lack_of(&missing).map_or(Ok(()), Err)
    }

    /// Returns the error for the first of the parameters that are `missing` their arguments. An EXPLAIN needs none.
    fn lack_of(&self, missing: &BTreeSet<c_int>) -> Option<SqlError> {
        let index = missing.first().filter(|_| !self.is_explain())?;
        let name = self.parameter_names().swap_remove(*index as usize - 1).unwrap_or_else(|| index.to_string());
        Some(SqlError::new(ffi::SQLITE_RANGE, format!("the statement got no argument for its parameter {name}")))
    }

    fn parameter_index(&self, name: &str) -> Option<c_int> {
        let name = CString::new(name).ok()?;
        // SAFETY: live, and the name outlives the call.
        Some(unsafe { ffi::sqlite3_bind_parameter_index(self.raw(), name.as_ptr()) }).filter(|index| *index > 0)
    }

    fn bind_value(&mut self, index: c_int, argument: &Parameter) -> Result<(), SqlError> {
        use command::Value;
        let copy = ffi::SQLITE_TRANSIENT();
        // SAFETY: live and not running; SQLite copies text and blobs before the call returns.
        let code = unsafe {
            match &argument.value {
                None => ffi::sqlite3_bind_null(self.raw(), index),
                Some(Value::Integer(integer)) => ffi::sqlite3_bind_int64(self.raw(), index, *integer),
                Some(Value::Real(real)) => ffi::sqlite3_bind_double(self.raw(), index, *real),
                Some(Value::Text(text)) => {
                    let pointer = text.as_ptr().cast();
                    let length = text.len() as u64;
                    ffi::sqlite3_bind_text64(self.raw(), index, pointer, length, copy, ffi::SQLITE_UTF8 as u8)
                }
                Some(Value::Blob(blob)) if blob.is_empty() => ffi::sqlite3_bind_zeroblob(self.raw(), index, 0),
                Some(Value::Blob(blob)) => {
                    ffi::sqlite3_bind_blob64(self.raw(), index, blob.as_ptr().cast(), blob.len() as u64, copy)
                }
            }
        };
        self.check(code)?;
        if argument.is_spelled {
            // SAFETY: live, and SQLite has just accepted the index.
            unsafe { statements::rqlite_mark_spelled(self.raw(), index) };
        }
        Ok(())
    }

    fn check(&self, code: c_int) -> Result<(), SqlError> {
        match code {
            ffi::SQLITE_OK => Ok(()),
            // SAFETY: the connection outlives the statement.
            code => Err(unsafe { SqlError::of(self.db(), code) }),
        }
    }

    /// Runs to the next row. Returns false at the end.
    pub(crate) fn step(&mut self) -> Result<bool, SqlError> {
        // SAFETY: live.
        match unsafe { ffi::sqlite3_step(self.raw()) } {
            ffi::SQLITE_ROW => Ok(true),
            ffi::SQLITE_DONE => Ok(false),
            // SAFETY: the connection outlives the statement.
            code => Err(unsafe { SqlError::of(self.db(), code) }),
        }
    }

    /// Runs a statement whose rows aren't returned. As in rqlite, this makes a single step, so a SELECT runs only to
    /// its first row. The exception is `PRAGMA incremental_vacuum`, which needs a step for each page. `seen` is what
    /// the authorizer saw in the statement.
    pub(crate) fn step_without_rows(&mut self, seen: u32) -> Result<(), SqlError> {
        while self.step()? && seen & seen::INCREMENTAL_VACUUM != 0 {}
        Ok(())
    }

    /// Ends the run. An error of the last step was already returned by that step. This function returns errors of the
    /// end itself, such as a deferred constraint that fails when the statement commits.
    pub(crate) fn reset(&mut self) -> Result<(), SqlError> {
        // SAFETY: live.
        self.check(unsafe { ffi::sqlite3_reset(self.raw()) })
    }

    /// Sets the counter of VM steps to 0. Otherwise it would survive a reset, and the calls of the progress handler
    /// would depend on earlier runs (`docs/design/hazards.md#h9`).
    pub(crate) fn restart_step_count(&mut self) {
        // SAFETY: live.
        unsafe { ffi::sqlite3_stmt_status(self.raw(), ffi::SQLITE_STMTSTATUS_VM_STEP, 1) };
    }

    /// Returns the current row's value in column `n`. It is valid until the next step or reset.
    pub(crate) fn value(&self, n: usize) -> ValueRef<'_> {
        let n = n as c_int;
        let raw = self.raw();
        // SAFETY: the statement is live and on a row. The type is read first, and then the value with the function for
        // that type, so SQLite converts nothing. The bytes stay valid while `self` is borrowed, because a step needs a
        // mutable borrow.
        unsafe {
            let bytes = |pointer: *const u8| {
                let length = ffi::sqlite3_column_bytes(raw, n) as usize;
                // SQLite expands a `zeroblob()` only now. If it gets no memory for that, the statement's next step
                // fails.
                if length == 0 || pointer.is_null() { &[] } else { std::slice::from_raw_parts(pointer, length) }
            };
            match ffi::sqlite3_column_type(raw, n) {
                ffi::SQLITE_INTEGER => ValueRef::Integer(ffi::sqlite3_column_int64(raw, n)),
                ffi::SQLITE_FLOAT => ValueRef::Real(ffi::sqlite3_column_double(raw, n)),
                ffi::SQLITE_TEXT => ValueRef::Text(bytes(ffi::sqlite3_column_text(raw, n))),
                ffi::SQLITE_BLOB => ValueRef::Blob(bytes(ffi::sqlite3_column_blob(raw, n).cast())),
                _ => ValueRef::Null,
            }
        }
    }

    /// Returns the bytes of column `n` in the encoding of the database, if the value is a text.
    pub(crate) fn stored_text(&self, n: usize) -> Option<&[u8]> {
        let raw = self.raw();
        let n = n as c_int;
        // SAFETY: as in `value`. SQLite doesn't convert a text that is read as a blob, and then gives the length of
        // that blob.
        unsafe {
            (ffi::sqlite3_column_type(raw, n) == ffi::SQLITE_TEXT).then(|| {
                let pointer = ffi::sqlite3_column_blob(raw, n).cast();
                let length = ffi::sqlite3_column_bytes(raw, n) as usize;
                if length == 0 { &[][..] } else { std::slice::from_raw_parts(pointer, length) }
            })
        }
    }
}

impl Drop for Statement {
    fn drop(&mut self) {
        // SAFETY: live, and never used after this. The returned code only repeats the last step's error.
        unsafe { ffi::sqlite3_finalize(self.raw()) };
    }
}
