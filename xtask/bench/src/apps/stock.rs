//! Stock SQLite as a database of the benchmark: the system's library, in this process, with a WAL that is synced at
//! each commit.
//!
//! The system's library is loaded at run time, because this program is already linked with the server's own SQLite,
//! whose functions have the same names.

use std::collections::HashMap;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::path::Path;
use std::ptr::null_mut;
use std::time::Duration;

use anyhow::ensure;
use rusqlite::ffi;

use super::workloads::{self, Form, Statement};
use super::{Client, Conflict, Database};

type Handle = *mut c_void;

/// The functions of the library.
#[derive(Clone, Copy)]
struct Library {
    open: unsafe extern "C" fn(*const c_char, *mut Handle) -> c_int,
    close: unsafe extern "C" fn(Handle) -> c_int,
    exec: unsafe extern "C" fn(Handle, *const c_char, Handle, Handle, Handle) -> c_int,
    prepare: unsafe extern "C" fn(Handle, *const u8, c_int, *mut Handle, Handle) -> c_int,
    bind: unsafe extern "C" fn(Handle, c_int, i64) -> c_int,
    step: unsafe extern "C" fn(Handle) -> c_int,
    column_count: unsafe extern "C" fn(Handle) -> c_int,
    column_text: unsafe extern "C" fn(Handle, c_int) -> *const u8,
    reset: unsafe extern "C" fn(Handle) -> c_int,
    finalize: unsafe extern "C" fn(Handle) -> c_int,
}

impl Library {
    fn load() -> anyhow::Result<Self> {
        /// # Safety
        /// `library` is loaded, and `F` is the type of its function `name`.
        unsafe fn function<F>(library: Handle, name: &CStr) -> F {
            // SAFETY: see above.
            unsafe { std::mem::transmute_copy(&std::ptr::NonNull::new(libc::dlsym(library, name.as_ptr())).unwrap()) }
        }
        // SAFETY: the library is never unloaded, and the types are those of `sqlite3.h`. `RTLD_DEEPBIND` makes it call
        // its own functions.
        unsafe {
            let library = libc::dlopen(c"libsqlite3.so.0".as_ptr(), libc::RTLD_NOW | libc::RTLD_DEEPBIND);
            ensure!(!library.is_null(), "the system has no SQLite (`apt install libsqlite3-0`)");
            Ok(Self {
                open: function(library, c"sqlite3_open"),
                close: function(library, c"sqlite3_close"),
                exec: function(library, c"sqlite3_exec"),
                prepare: function(library, c"sqlite3_prepare_v2"),
                bind: function(library, c"sqlite3_bind_int64"),
                step: function(library, c"sqlite3_step"),
                column_count: function(library, c"sqlite3_column_count"),
                column_text: function(library, c"sqlite3_column_text"),
                reset: function(library, c"sqlite3_reset"),
                finalize: function(library, c"sqlite3_finalize"),
            })
        }
    }
}

/// A file with the tables of the benchmark.
pub struct Stock {
    library: Library,
    path: CString,
}

impl Stock {
    pub fn create(path: &Path) -> anyhow::Result<Self> {
        let stock = Self { library: Library::load()?, path: CString::new(path.as_os_str().as_encoded_bytes())? };
        stock.open().script(&format!("PRAGMA journal_mode=WAL; BEGIN; {} COMMIT", workloads::schema("INTEGER")));
        Ok(stock)
    }

    fn open(&self) -> Connection {
        let mut connection = Connection { library: self.library, db: null_mut(), prepared: HashMap::new() };
        // SAFETY: the path ends with a zero byte, and the handle is written to our own field.
        assert_eq!(unsafe { (self.library.open)(self.path.as_ptr(), &mut connection.db) }, ffi::SQLITE_OK);
        // The `SELECT` makes SQLite load the schema now, so that the loading isn't part of the measurement.
        connection.script("PRAGMA busy_timeout=60000; PRAGMA synchronous=FULL; SELECT 1 FROM sqlite_schema WHERE 0");
        connection
    }
}

impl Database for Stock {
    fn connect(&self) -> Box<dyn Client + Send> {
        Box::new(self.open())
    }

    fn processor_time(&self) -> Duration {
        harness::usage::processor_time(std::process::id())
    }
}

struct Connection {
    library: Library,
    db: Handle,
    prepared: HashMap<&'static str, Handle>,
}

// SAFETY: the library is thread-safe, and only the owner of the connection uses its handles.
unsafe impl Send for Connection {}

impl Connection {
    fn script(&self, sql: &str) {
        let sql = CString::new(sql).unwrap();
        // SAFETY: the connection is open, and the text outlives the call.
        let code = unsafe { (self.library.exec)(self.db, sql.as_ptr(), null_mut(), null_mut(), null_mut()) };
        assert_eq!(code, ffi::SQLITE_OK);
    }

    /// Runs a statement, and fetches all values of its rows.
    fn execute(&mut self, sql: &'static str, arguments: &[i64]) {
        let Library { prepare, bind, step, column_count, column_text, reset, .. } = self.library;
        // SAFETY: the connection is open, and its statements live until it is dropped. Columns are read only while
        // there is a row.
        unsafe {
            let statement = *self.prepared.entry(sql).or_insert_with(|| {
                let mut statement = null_mut();
                assert_eq!(prepare(self.db, sql.as_ptr(), sql.len() as c_int, &mut statement, null_mut()), 0, "{sql}");
                statement
            });
            for (number, value) in (1..).zip(arguments) {
                bind(statement, number, *value);
            }
            while step(statement) == ffi::SQLITE_ROW {
                for column in 0..column_count(statement) {
                    column_text(statement, column);
                }
            }
            assert_eq!(reset(statement), ffi::SQLITE_OK, "{sql}");
        }
    }
}

impl Client for Connection {
    fn run(&mut self, form: Form, statements: &[Statement]) -> Result<(), Conflict> {
        let is_transaction = !matches!(form, Form::Queries | Form::Writes);
        if is_transaction {
            self.execute("BEGIN IMMEDIATE", &[]);
        }
        statements.iter().for_each(|one| self.execute(one.sql, &one.arguments));
        if is_transaction {
            self.execute("COMMIT", &[]);
        }
        Ok(())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // SAFETY: none of the handles is used again.
        unsafe {
            for statement in self.prepared.values() {
                (self.library.finalize)(*statement);
            }
            (self.library.close)(self.db);
        }
    }
}
