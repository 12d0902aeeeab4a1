//! `uuid()` and `REGEXP`, which applications know from libSQL. `src/stand-ins/sqlite/added.c` says when they exist.

use std::ffi::{CStr, c_int, c_void};
use std::sync::Arc;

use rusqlite::{Connection, Error, Result, ffi};

use super::budget::Budget;
use super::regexp::{Patterns, Refusal};
use super::{determinism, text_functions};

/// What `REGEXP` keeps for one connection.
struct Matcher {
    patterns: Patterns,
    budget: Option<Arc<Budget>>,
}

/// Installs the functions on a connection whose statements have no time limit.
pub fn install(connection: &Connection) -> Result<()> {
    install_with(connection, None)
}

pub(crate) fn install_with(connection: &Connection, budget: Option<Arc<Budget>>) -> Result<()> {
    rusqlite::add_function(connection, c"uuid", 0, |name, arguments| {
        connection.create_scalar_function(name, arguments, determinism::FLAGS, |_| Ok(uuid()))
    })?;
    // rusqlite's interface can't give a number as the text that SQLite makes of it.
    rusqlite::add_function(connection, c"regexp", 2, |name, arguments| {
        let state = Box::into_raw(Box::new(Matcher { patterns: Patterns::default(), budget })).cast();
        // SAFETY: the connection is open. SQLite owns the state from now on, even if the call fails.
        let code = unsafe {
            let (db, name, flags) = (connection.handle(), name.as_ptr(), text_functions::FLAGS);
            ffi::sqlite3_create_function_v2(db, name, arguments, flags, state, Some(regexp), None, None, Some(free))
        };
        if code == ffi::SQLITE_OK { Ok(()) } else { Err(Error::SqliteFailure(ffi::Error::new(code), None)) }
    })
}

/// Returns a random UUID. Source: RFC 9562, version 4.
fn uuid() -> String {
    let mut bytes = [0; 16];
    determinism::fill(&mut bytes);
    bytes[6] = bytes[6] & 0x0f | 0x40;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    let digits = format!("{:032x}", u128::from_be_bytes(bytes));
    [0..8, 8..12, 12..16, 16..20, 20..32].map(|group| &digits[group]).join("-")
}

/// `text REGEXP pattern` calls `regexp(pattern, text)`. As in libSQL, both end at their first zero byte.
unsafe extern "C" fn regexp(context: *mut ffi::sqlite3_context, _: c_int, arguments: *mut *mut ffi::sqlite3_value) {
    // SAFETY: SQLite passes two values, whose texts end with a zero byte and are valid during the call. Only one thread
    // uses a connection, and this function runs no SQL, so nothing else uses the state.
    unsafe {
        let [pattern, text] = [0, 1].map(|at| ffi::sqlite3_value_text(*arguments.add(at)));
        if pattern.is_null() || text.is_null() {
            return;
        }
        let [pattern, text] = [pattern, text].map(|start| CStr::from_ptr(start.cast()).to_bytes());
        let Matcher { patterns, budget } = &mut *ffi::sqlite3_user_data(context).cast();
        match patterns.is_match(pattern, text, |steps| budget.as_ref().is_none_or(|budget| budget.spend(steps))) {
            Ok(is_match) => ffi::sqlite3_result_int(context, is_match.into()),
            Err(Refusal::OutOfTime) => ffi::sqlite3_result_error_code(context, ffi::SQLITE_INTERRUPT),
            Err(Refusal::Unsupported(why)) => {
                ffi::sqlite3_result_error(context, why.as_ptr().cast(), why.len() as c_int)
            }
        }
    }
}

unsafe extern "C" fn free(state: *mut c_void) {
    // SAFETY: SQLite passes the box of `install_with`, once.
    drop(unsafe { Box::from_raw(state.cast::<Matcher>()) });
}
