//! SQL functions that must return the same value on every node.
//!
//! `random()` and `randomblob()` draw from the log entry that is being applied. `total_changes()` and
//! `last_insert_rowid()` count from the start of the request, whatever the connection did before
//! (`docs/design/hazards.md#h11`). SQL text is never rewritten, so the functions also work in DEFAULTs, triggers, views
//! and nested expressions.

use std::ffi::c_int;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::{Connection, Error, Result, ffi};

use super::entry;

/// Like SQLite's own functions, these can be used in DEFAULTs, views and triggers, so they are innocuous. They aren't
/// marked as deterministic, because that would allow them in indexes.
pub(super) const FLAGS: FunctionFlags = FunctionFlags::SQLITE_UTF8.union(FunctionFlags::SQLITE_INNOCUOUS);

/// `SQLITE_LIMIT_LENGTH` of every connection, in bytes.
pub(crate) const LENGTH_MAX: i64 = 1_000_000_000;

/// A sentinel that is set as the last inserted rowid at the start of each request. As long as
/// `sqlite3_last_insert_rowid` returns it, the request has inserted no row. SQL's `last_insert_rowid()` then returns 0,
/// and the JSON response shows the value from an earlier request. A row that is really inserted with this rowid is
/// mistaken for the sentinel.
pub(crate) const NO_ROWID: i64 = i64::MIN + 0x7271_6c69_7465;

/// Installs the functions. `total_before` is the part of `sqlite3_total_changes64` that doesn't count.
pub(crate) fn install(connection: &Connection, total_before: &Arc<AtomicI64>) -> Result<()> {
    connection.create_scalar_function("random", 0, FLAGS, |_| {
        let mut bytes = [0; 8];
        fill(&mut bytes);
        let random = i64::from_le_bytes(bytes);
        // Like SQLite's own random(), this never returns the smallest integer, for which abs() would overflow.
        Ok(if random < 0 { -(random & i64::MAX) } else { random })
    })?;
    // SAFETY: the connection is open, and the function has no state.
    let code = unsafe {
        let db = connection.handle();
        let name = c"randomblob".as_ptr();
        let state = std::ptr::null_mut();
        ffi::sqlite3_create_function_v2(db, name, 1, FLAGS.bits(), state, Some(randomblob), None, None, None)
    };
    if code != ffi::SQLITE_OK {
        return Err(Error::SqliteFailure(ffi::Error::new(code), None));
    }
    let before = total_before.clone();
    connection.create_scalar_function("total_changes", 0, FLAGS, move |context| {
        Ok(total_changes(context)? - before.load(Ordering::Relaxed))
    })?;
    connection.create_scalar_function("last_insert_rowid", 0, FLAGS, |context| {
        // SAFETY: the function runs on this open connection.
        let rowid = unsafe { ffi::sqlite3_last_insert_rowid(context.get_connection()?.handle()) };
        Ok(if rowid == NO_ROWID { 0 } else { rowid })
    })
}

/// Implements `randomblob()`. It writes the blob straight into memory from SQLite's allocator, which enforces the
/// statement's memory limit. rusqlite's interface would need a buffer from Rust's allocator first. A node that lacks
/// the memory for that buffer would crash each time it applies the entry.
unsafe extern "C" fn randomblob(context: *mut ffi::sqlite3_context, _: c_int, arguments: *mut *mut ffi::sqlite3_value) {
    // SAFETY: SQLite passes the context of the call and one value, which are valid during the call. The length is
    // within the limit.
    unsafe {
        let length = integer(*arguments).max(1);
        if length > LENGTH_MAX {
            return ffi::sqlite3_result_error(context, c"string or blob too big".as_ptr(), -1);
        }
        if !rusqlite::result_blob_with(context, length as c_int, fill) {
            // The allocation has failed, but the random stream must advance anyway. Earlier releases draw the bytes
            // before they fail, and the later statements of the entry must get the same numbers in all releases.
            entry::skip_sql(length as usize);
        }
    }
}

fn total_changes(context: &Context<'_>) -> Result<i64> {
    // SAFETY: the function runs on this open connection.
    Ok(unsafe { ffi::sqlite3_total_changes64(context.get_connection()?.handle()) })
}

/// Fills `bytes` from the seed of the entry that is being applied. Outside of an entry, the bytes come from SQLite's
/// generator. Readers keep SQLite's own functions, because a read may return different random numbers on each node.
pub(super) fn fill(bytes: &mut [u8]) {
    if !entry::fill_sql(bytes) {
        for chunk in bytes.chunks_mut(1 << 20) {
            // SAFETY: the buffer has that many bytes.
            unsafe { ffi::sqlite3_randomness(chunk.len() as i32, chunk.as_mut_ptr().cast()) };
        }
    }
}

/// Converts an argument to an integer, like `sqlite3_value_int64`.
///
/// # Safety
/// `value` must be an argument of the running function.
unsafe fn integer(value: *mut ffi::sqlite3_value) -> i64 {
    // SAFETY: see above. SQLite's pointer is valid for the length that it reports afterwards.
    let text = unsafe {
        let start = match ffi::sqlite3_value_type(value) {
            ffi::SQLITE_TEXT => ffi::sqlite3_value_text(value),
            ffi::SQLITE_BLOB => ffi::sqlite3_value_blob(value).cast(),
            _ => return ffi::sqlite3_value_int64(value),
        };
        if start.is_null() {
            return 0;
        }
        std::slice::from_raw_parts(start, ffi::sqlite3_value_bytes(value) as usize)
    };
    // SQLite uses the longest prefix that is a number.
    let text = String::from_utf8_lossy(text);
    let text = text.trim_start();
    let end = text
        .char_indices()
        .find(|&(n, c)| !(c.is_ascii_digit() || (n == 0 && (c == '-' || c == '+'))))
        .map_or(text.len(), |(n, _)| n);
    text[..end].parse().unwrap_or(0)
}
