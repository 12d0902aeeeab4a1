//! Files for /db/load: valid ones, and several kinds of invalid ones.

use bytes::Bytes;
use rusqlite::{Connection, ffi};

use super::execute::execute;
use super::ops::OpId;
use super::scratch::Scratch;
use super::{content, generated, schema};
use crate::plan::workload::{WRITES, Workload};
use crate::random::Random;

/// A valid file, and the hash of its content.
pub struct Image {
    pub file: Bytes,
    pub hash: u64,
}

/// Builds a valid file with the clients' schema, the operation `op`, and some rows. Page size and journal mode vary.
pub fn good(op: OpId, random: &mut Random, workload: &Workload, scratch: &Scratch) -> Image {
    let filler_bytes = if random.chance(1, 3) { workload.filler_bytes } else { 0 };
    let mut build = || -> rusqlite::Result<Image> {
        let page_size = random.one_of([512, 1024, 4096, 4096, 4096, 8192]);
        let database = scratch.open(b"")?;
        let connection = &database.connection;
        connection.execute_batch(&format!("PRAGMA page_size = {page_size}"))?;
        let has_auto_vacuum = random.chance(1, 2);
        if has_auto_vacuum {
            connection.execute_batch("PRAGMA auto_vacuum = FULL")?;
        }
        if random.chance(1, 2) {
            connection.execute_batch("PRAGMA journal_mode = WAL")?;
        }
        let application = generated::schema(workload);
        execute(connection, &schema::create(op, filler_bytes, application.as_ref()), true)?;
        for application in application.iter().cycle().take(random.below(20) as usize) {
            execute(connection, &generated::writes(op, application, random)[1..], false)?;
        }
        let (rows, size) = match random.below(4) {
            0 => (random.below(3), 100),
            1 => (random.below(60), 3000),
            _ => (random.below(60), 200),
        };
        for row in 0..rows {
            let value = "x".repeat(random.below(size) as usize);
            connection.execute("INSERT INTO kv(k, v) VALUES (?, ?)", (format!("loaded{row}"), value))?;
        }
        let hash = content::hash(connection)?;
        Ok(Image { file: database.into_bytes().into(), hash })
    };
    build().expect("the scratch disk never fails")
}

/// Returns the database file as `connection` sees it now, including the changes of an open transaction.
pub fn copy_of(connection: &Connection) -> rusqlite::Result<Vec<u8>> {
    let mut length = 0;
    // SAFETY: the connection is open. SQLite returns `length` bytes that the caller has to free, or null.
    unsafe {
        let bytes = ffi::sqlite3_serialize(connection.handle(), c"main".as_ptr(), &mut length, 0);
        let copy = (!bytes.is_null()).then(|| std::slice::from_raw_parts(bytes, length as usize).to_vec());
        ffi::sqlite3_free(bytes.cast());
        copy.ok_or(rusqlite::Error::InvalidQuery)
    }
}

/// What is wrong with a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bad {
    /// A valid header is followed by random bytes.
    Garbage,
    /// The end is missing.
    Truncated,
    /// The file begins like a gzip file, but isn't one.
    Gzip,
    /// The file is empty. It is refused like the others.
    Empty,
    /// The second page was overwritten with random bytes.
    Overwritten,
}

/// Builds an invalid file, which would be the operation `op` if it were loaded.
pub fn bad(op: OpId, random: &mut Random, scratch: &Scratch) -> (Bad, Vec<u8>) {
    let mut bytes = good(op, random, &WRITES, scratch).file.to_vec();
    let page_size = match u16::from_be_bytes([bytes[16], bytes[17]]) {
        1 => 65536,
        size => size as usize,
    };
    match random.below(5) {
        0 => {
            random.fill(&mut bytes[100..]);
            (Bad::Garbage, bytes)
        }
        1 => {
            bytes.truncate(bytes.len() - 1 - random.below(bytes.len() as u64 / 2) as usize);
            (Bad::Truncated, bytes)
        }
        2 => {
            bytes[..3].copy_from_slice(&[0x1f, 0x8b, 0x08]);
            (Bad::Gzip, bytes)
        }
        3 => (Bad::Empty, Vec::new()),
        _ => {
            // The second page is a pointer map if auto_vacuum is on, otherwise the root page of `ops`. A node checks
            // both.
            random.fill(&mut bytes[page_size..2 * page_size]);
            (Bad::Overwritten, bytes)
        }
    }
}
