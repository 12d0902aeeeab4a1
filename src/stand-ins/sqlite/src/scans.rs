//! Checks that what a database derives from its rows, such as indexes, agrees with those rows. Each scan reads one
//! table or index sequentially, in constant memory. `src/stand-ins/sqlite/scans.c` generates the statements.

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::hash::{BuildHasher, Hasher};

use rusqlite::{Connection, Error, Result, ffi};

type Callback = unsafe extern "C" fn(*mut c_void, Kind, *const c_char, *const c_char, c_int, c_int);

unsafe extern "C" {
    fn rqlite_list_items(db: *mut ffi::sqlite3, context: *mut c_void, item: Callback);
    fn rqlite_prepare_scan(
        db: *mut ffi::sqlite3,
        kind: Kind,
        table: *const c_char,
        number: c_int,
        of_entries: c_int,
        statement: *mut *mut ffi::sqlite3_stmt,
    ) -> c_int;
}

/// What an [`Item`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C)]
pub enum Kind {
    Index = 0,
    /// The index in which a table WITHOUT ROWID is stored.
    PrimaryKey = 1,
    /// A CHECK constraint. If it has no name, its SQL text is used as the name.
    Check = 2,
    /// A stored generated column, in a table that has an index on generated columns.
    StoredColumn = 3,
    VirtualColumn = 4,
    /// A full-text table that has its own copy of the text.
    FullText = 5,
}

/// Something in the schema that is derived from the rows of a table. Names needn't be UTF-8.
#[derive(Clone, Debug)]
pub struct Item {
    pub kind: Kind,
    pub table: CString,
    pub name: CString,
    /// Whether another version of SQLite may derive different values from the same rows. That is so if the item uses a
    /// function, arithmetic, a conversion or a generated column.
    pub is_computed: bool,
    /// Position among the table's indexes, constraints or columns.
    number: c_int,
}

/// A checksum of index entries that doesn't depend on their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sum {
    pub count: u64,
    hash: u64,
}

/// Returns the items of the main database.
pub fn items(connection: &Connection) -> Result<Vec<Item>> {
    unsafe extern "C" fn add(
        items: *mut c_void,
        kind: Kind,
        table: *const c_char,
        name: *const c_char,
        number: c_int,
        is_computed: c_int,
    ) {
        // SAFETY: the context is the list below, and both names end with a zero byte.
        unsafe {
            let table = CStr::from_ptr(table).into();
            let name = CStr::from_ptr(name).into();
            (*items.cast::<Vec<Item>>()).push(Item { kind, table, name, is_computed: is_computed != 0, number });
        }
    }
    connection.query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()))?;
    let mut items = Vec::<Item>::new();
    // SAFETY: the connection is open, and has read the schema. The callback runs only during this call.
    unsafe { rqlite_list_items(connection.handle(), (&raw mut items).cast(), add) };
    Ok(items)
}

/// Computes the checksum of the entries that an index actually has.
///
/// Errors: `SQLITE_CORRUPT` if an entry is malformed or out of order, or if a UNIQUE index has a key twice.
pub fn sum_entries(connection: &Connection, index: &Item, key: &impl BuildHasher) -> Result<Sum> {
    let mut scan = Scan::prepare(connection, index, true)?;
    let mut sum = Sum::default();
    while scan.step()? {
        scan.add_row(&mut sum, key)?;
    }
    Ok(sum)
}

/// Computes, for each of the `indexes` of one table, the checksum of the entries that it should have according to the
/// table's rows. The scans advance in step and share SQLite's cache, so the table is read once.
pub fn sum_rows(connection: &Connection, indexes: &[&Item], key: &impl BuildHasher) -> Vec<Result<Sum>> {
    let begin = |index: &&Item| Ok((Scan::prepare(connection, index, false)?, Sum::default()));
    let mut scans: Vec<Result<(Scan<'_>, Sum)>> = indexes.iter().map(begin).collect();
    let mut has_row = true;
    while std::mem::take(&mut has_row) {
        for running in &mut scans {
            let Ok((scan, sum)) = running else { continue };
            let added = scan.step().and_then(|is_row| {
                has_row |= is_row;
                if is_row && !scan.is_left_out() { scan.add_row(sum, key) } else { Ok(()) }
            });
            if let Err(error) = added {
                *running = Err(error);
            }
        }
    }
    scans.into_iter().map(|ended| ended.map(|(_, sum)| sum)).collect()
}

/// Whether any row violates a [`Kind::Check`], or has a value in a [`Kind::StoredColumn`] that differs from the result
/// of the column's expression.
pub fn is_violated(connection: &Connection, item: &Item) -> Result<bool> {
    Scan::prepare(connection, item, false)?.step()
}

struct Scan<'a> {
    connection: &'a Connection,
    statement: *mut ffi::sqlite3_stmt,
}

impl<'a> Scan<'a> {
    fn prepare(connection: &'a Connection, item: &Item, of_entries: bool) -> Result<Self> {
        let mut scan = Scan { connection, statement: std::ptr::null_mut() };
        // SAFETY: the connection is open, and belongs to this thread. The callee checks that the item exists.
        let code = unsafe {
            let db = connection.handle();
            let table = item.table.as_ptr();
            rqlite_prepare_scan(db, item.kind, table, item.number, of_entries.into(), &mut scan.statement)
        };
        if code == ffi::SQLITE_OK { Ok(scan) } else { Err(scan.error(code)) }
    }

    fn step(&mut self) -> Result<bool> {
        // SAFETY: the statement is prepared.
        match unsafe { ffi::sqlite3_step(self.statement) } {
            ffi::SQLITE_ROW => Ok(true),
            ffi::SQLITE_DONE => Ok(false),
            // A statement without SQL text reports its specific error code and message only when it is reset.
            // SAFETY: as above.
            _ => Err(self.error(unsafe { ffi::sqlite3_reset(self.statement) })),
        }
    }

    fn columns(&self) -> std::ops::Range<c_int> {
        // SAFETY: the statement is prepared.
        0..unsafe { ffi::sqlite3_data_count(self.statement) }
    }

    /// Whether a partial index has no entry for the current row.
    fn is_left_out(&self) -> bool {
        // SAFETY: the statement has a row with this column.
        self.columns().all(|column| unsafe { ffi::sqlite3_column_type(self.statement, column) } == ffi::SQLITE_NULL)
    }

    fn add_row(&self, sum: &mut Sum, key: &impl BuildHasher) -> Result<()> {
        let mut hasher = key.build_hasher();
        for column in self.columns() {
            // SAFETY: the statement has a row with this column, and no other thread uses the connection.
            unsafe { hash(ffi::sqlite3_column_value(self.statement, column), &mut hasher)? };
        }
        *sum = Sum { count: sum.count + 1, hash: sum.hash.wrapping_add(hasher.finish()) };
        Ok(())
    }

    fn error(&self, code: c_int) -> Error {
        // SAFETY: the connection is open. The text is copied before the next call.
        let message = unsafe { CStr::from_ptr(ffi::sqlite3_errmsg(self.connection.handle())) };
        Error::SqliteFailure(ffi::Error::new(code), Some(message.to_string_lossy().into_owned()))
    }
}

impl Drop for Scan<'_> {
    fn drop(&mut self) {
        // SAFETY: the statement is prepared or null, and isn't used again.
        unsafe { ffi::sqlite3_finalize(self.statement) };
    }
}

/// Hashes a value. Numbers that SQLite considers equal, such as 1 and 1.0, have the same hash. Text is hashed in the
/// database's encoding.
///
/// # Safety
/// `value` must be valid.
unsafe fn hash(value: *mut ffi::sqlite3_value, hasher: &mut impl Hasher) -> Result<()> {
    let mut write = |kind: c_int, number: u64| {
        let mut bytes = [kind as u8; 9];
        bytes[1..].copy_from_slice(&number.to_le_bytes());
        hasher.write(&bytes);
    };
    // SAFETY: the caller guarantees that `value` is valid. Its bytes are used before the next call.
    unsafe {
        match ffi::sqlite3_value_type(value) {
            ffi::SQLITE_NULL => write(ffi::SQLITE_NULL, 0),
            ffi::SQLITE_INTEGER => write(ffi::SQLITE_INTEGER, ffi::sqlite3_value_int64(value) as u64),
            ffi::SQLITE_FLOAT => match ffi::sqlite3_value_double(value) {
                real if real as i64 as f64 == real && real < i64::MAX as f64 => {
                    write(ffi::SQLITE_INTEGER, real as i64 as u64);
                }
                real => write(ffi::SQLITE_FLOAT, real.to_bits()),
            },
            kind => {
                let start = ffi::sqlite3_value_blob(value);
                let length = ffi::sqlite3_value_bytes(value) as usize;
                write(kind, length as u64);
                if length > 0 && start.is_null() {
                    return Err(Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_NOMEM), None));
                } else if length > 0 {
                    hasher.write(std::slice::from_raw_parts(start.cast(), length));
                }
            }
        }
    }
    Ok(())
}
