//! The SQL function `fingerprint(value, …)`, which hashes its arguments. Unlike `IS`, a comparison of fingerprints
//! distinguishes all stored values: 1 from 1.0, 0.0 from -0.0, and any two different strings, whatever their collation
//! and even if they aren't valid Unicode.

use std::ffi::c_int;

use rusqlite::ffi;
use sha2::{Digest, Sha256};

use crate::SqlError;
use crate::binding::connection::Connection;

const BYTES: c_int = 16;

/// Registers the function on `connection`. This uses SQLite's C interface, because rusqlite would convert the strings
/// of a UTF-16 database to UTF-8.
pub fn install(connection: &Connection) -> Result<(), SqlError> {
    let db = connection.handle();
    let flags = ffi::SQLITE_UTF8 | ffi::SQLITE_DETERMINISTIC;
    // SAFETY: the connection is open, and the function has no state.
    unsafe {
        let name = c"fingerprint".as_ptr();
        let state = std::ptr::null_mut();
        match ffi::sqlite3_create_function_v2(db, name, -1, flags, state, Some(call), None, None, None) {
            ffi::SQLITE_OK => Ok(()),
            code => Err(SqlError::of(db, code)),
        }
    }
}

unsafe extern "C" fn call(context: *mut ffi::sqlite3_context, count: c_int, values: *mut *mut ffi::sqlite3_value) {
    let mut hasher = Sha256::new();
    // SAFETY: SQLite passes `count` values, which stay valid during the call, and copies the result.
    unsafe {
        for value in (0..count as usize).map(|at| *values.add(at)) {
            let kind = ffi::sqlite3_value_type(value);
            hasher.update([kind as u8]);
            match kind {
                ffi::SQLITE_INTEGER => hasher.update(ffi::sqlite3_value_int64(value).to_le_bytes()),
                ffi::SQLITE_FLOAT => hasher.update(ffi::sqlite3_value_double(value).to_le_bytes()),
                ffi::SQLITE_NULL => {}
                _ => {
                    let is_wide = kind == ffi::SQLITE_TEXT && ffi::sqlite3_value_encoding(value) != ffi::SQLITE_UTF8;
                    let start = ffi::sqlite3_value_blob(value).cast::<u8>();
                    let length = if is_wide { wide_length(value) } else { ffi::sqlite3_value_bytes(value) };
                    hasher.update(length.to_le_bytes());
                    if !start.is_null() {
                        hasher.update(std::slice::from_raw_parts(start, length as usize));
                    } else if length > 0 {
                        return ffi::sqlite3_result_error_nomem(context);
                    }
                }
            }
        }
        ffi::sqlite3_result_blob(context, hasher.finalize().as_ptr().cast(), BYTES, ffi::SQLITE_TRANSIENT());
    }
}

unsafe extern "C" {
    /// Returns the length of a string in UTF-16. A string that is already in UTF-16, in either byte order, isn't
    /// converted. Declared here because rusqlite has no bindings for UTF-16.
    #[link_name = "sqlite3_value_bytes16"]
    fn wide_length(value: *mut ffi::sqlite3_value) -> c_int;
}
