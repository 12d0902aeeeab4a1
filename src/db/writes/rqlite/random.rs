//! rqlite's random numbers. A request has two streams, both ChaCha20's keystream with the request's seed as the key:
//! one for `random()` and `randomblob()`, and one for random rowids.
//!
//! Source: RFC 8439; rqlite v10.11.

use std::ffi::c_int;
use std::sync::Arc;

use chacha20::ChaCha20;
use chacha20::cipher::{KeyIvInit, StreamCipher};
use parking_lot::Mutex;
use rusqlite::ffi;
use rusqlite::functions::FunctionFlags;
use rusqlite::rowids::RowidChooser;

use crate::SqlError;
use crate::binding::connection::Connection;
use crate::semantics::determinism::LENGTH_MAX;

pub type Seed = [u8; 32];

pub(super) struct Stream(ChaCha20);

impl Stream {
    pub(super) fn for_functions(seed: &Seed) -> Self {
        Self::new(seed, 0)
    }

    pub(super) fn for_rowids(seed: &Seed) -> Self {
        Self::new(seed, 1)
    }

    fn new(seed: &Seed, last_nonce_word: u32) -> Self {
        let mut nonce = [0_u8; 12];
        nonce[8..].copy_from_slice(&last_nonce_word.to_le_bytes());
        Self(ChaCha20::new(&chacha20::Key::from(*seed), &chacha20::Nonce::from(nonce)))
    }

    fn fill(&mut self, bytes: &mut [u8]) {
        bytes.fill(0);
        self.0.apply_keystream(bytes);
    }

    fn integer(&mut self) -> i64 {
        let mut bytes = [0; 8];
        self.fill(&mut bytes);
        i64::from_le_bytes(bytes)
    }
}

impl RowidChooser for Stream {
    fn choose(&mut self, _table: &[u8], _usual: i64, _counter: Option<i64>) -> Option<i64> {
        None
    }

    fn note_taken(&mut self, _table: &[u8]) {}

    fn draw(&mut self) -> Option<i64> {
        Some(self.integer())
    }
}

/// Makes `random()` and `randomblob()` draw from the returned stream, which the caller replaces for each request.
pub(super) fn install(connection: &Connection) -> Result<Arc<Mutex<Stream>>, SqlError> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    let stream = Arc::new(Mutex::new(Stream::for_functions(&[0; 32])));
    let shared = stream.clone();
    connection.raw.create_scalar_function("random", 0, flags, move |_| {
        let random = shared.lock().integer();
        Ok(if random < 0 { -(random & i64::MAX) } else { random })
    })?;
    // SAFETY: the connection is open. The closure above keeps the stream alive for as long as the connection exists.
    unsafe {
        let db = connection.handle();
        let name = c"randomblob".as_ptr();
        let state = Arc::as_ptr(&stream).cast_mut().cast();
        match ffi::sqlite3_create_function_v2(db, name, 1, flags.bits(), state, Some(randomblob), None, None, None) {
            ffi::SQLITE_OK => Ok(stream),
            code => Err(SqlError::of(db, code)),
        }
    }
}

/// Implements `randomblob()`. rusqlite's interface can't convert the argument to an integer as SQLite does.
unsafe extern "C" fn randomblob(context: *mut ffi::sqlite3_context, _: c_int, arguments: *mut *mut ffi::sqlite3_value) {
    // SAFETY: SQLite passes the context of the call and one value. The function's state is the stream of `install`, and
    // the length is within the limit.
    unsafe {
        let length = ffi::sqlite3_value_int64(*arguments).max(1);
        if length > LENGTH_MAX {
            return ffi::sqlite3_result_error_toobig(context);
        }
        let stream = &*ffi::sqlite3_user_data(context).cast::<Mutex<Stream>>();
        rusqlite::result_blob_with(context, length as c_int, |bytes| stream.lock().fill(bytes));
    }
}
