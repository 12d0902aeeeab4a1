//! Which tables belong to a virtual table. `src/stand-ins/sqlite/shadows.c` decides that.

use std::ffi::{CStr, CString, c_char, c_int};

use rusqlite::{Connection, Error, Result, ffi};

unsafe extern "C" {
    fn rqlite_find_owner(
        db: *mut ffi::sqlite3,
        schema: *const c_char,
        table: *const c_char,
        owner: *mut *const c_char,
        is_certain: *mut c_int,
    ) -> c_int;
}

/// The virtual table that keeps its data in a table.
#[derive(Debug, PartialEq, Eq)]
pub struct Owner {
    pub name: String,
    /// False if only the names say so, because the module is unknown. The table may then as well be the application's.
    pub is_certain: bool,
}

/// Returns the owner of `table` in the database `schema`, which a statement must have read before.
pub fn owner(connection: &Connection, schema: &str, table: &[u8]) -> Result<Option<Owner>> {
    let (Ok(schema), Ok(table)) = (CString::new(schema), CString::new(table)) else { return Ok(None) };
    let mut name = std::ptr::null();
    let mut is_certain = 0;
    // SAFETY: the connection is open. The name is copied before the schema can change.
    unsafe {
        match rqlite_find_owner(connection.handle(), schema.as_ptr(), table.as_ptr(), &mut name, &mut is_certain) {
            ffi::SQLITE_OK if name.is_null() => Ok(None),
            ffi::SQLITE_OK => {
                Ok(Some(Owner { name: CStr::from_ptr(name).to_string_lossy().into(), is_certain: is_certain != 0 }))
            }
            code => Err(Error::SqliteFailure(ffi::Error::new(code), None)),
        }
    }
}
