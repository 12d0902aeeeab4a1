//! Hashes a database incrementally: after each entry, only the tables that the entry changed are read. If the entry
//! only appended rows to a table, only the new rows are read.
//!
//! SQLite reports changed rows through `sqlite3_update_hook`, but that hook misses some changes. All tables are
//! therefore read again in these cases:
//!
//! - SQLite has counted more or fewer changed rows than the hook reported. This happens if a whole table is emptied at
//!   once, or if a table has no rowids.
//! - There was a commit without any changed row. A VACUUM that runs in parts writes pages, not rows.
//! - The schema has changed.
//! - An entry is applied again. The changes that were hashed before may have been rolled back.
//! - Every sixteenth time, to detect tables that change although no statement writes to them.

use std::collections::BTreeMap;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr;

use parking_lot::Mutex;
use rusqlite::{Connection, Result, ffi};

use super::content::{self, Content, Rows};

/// Number of incremental updates after which all tables are read again.
const FULL_READ_INTERVAL: u64 = 16;
/// The key under which the [`Tracker`] is stored in a connection's client data.
const NAME: &CStr = c"sim: content";

/// The cached hashes and pending changes of a database. SQLite keeps this with the connection.
#[derive(Default)]
struct Tracker(Mutex<TrackerState>);

#[derive(Default)]
struct TrackerState {
    /// The changes to each table since the database was last hashed.
    changed: BTreeMap<String, Change>,
    cached: Option<Hashes>,
}

/// The changed rows of a table.
struct Change {
    count: u64,
    /// The lowest rowid of the inserted rows. `None`: rows were also updated or deleted.
    inserted_from: Option<i64>,
}

/// The hashes of the database after the entry at `index`.
struct Hashes {
    index: u64,
    versions: Versions,
    /// Number of updates since all tables were last read.
    updates: u64,
    schema: u64,
    tables: Vec<Table>,
}

struct Table {
    name: String,
    rows: Rows,
}

/// SQLite's own counters.
struct Versions {
    schema: i64,
    /// SQLite's data version, which changes at each commit.
    data: u32,
    rows: u64,
}

/// Hashes the database after the entry at `index`.
pub fn of(connection: &Connection, index: u64) -> Result<Content> {
    let versions = versions(connection)?;
    let mut state = tracker(connection)?.0.lock();
    let TrackerState { changed, cached } = std::mem::take(&mut *state);
    let reported: u64 = changed.values().map(|change| change.count).sum();
    let is_up_to_date = |cached: &Hashes| {
        let changes = versions.rows - cached.versions.rows;
        cached.index < index
            && cached.updates < FULL_READ_INTERVAL
            && cached.versions.schema == versions.schema
            && changes == reported
            && (changes > 0 || cached.versions.data == versions.data)
    };
    let cached = match cached.filter(is_up_to_date) {
        Some(mut cached) => {
            for table in &mut cached.tables {
                table.update(connection, changed.get(&table.name))?;
            }
            Hashes { index, versions, updates: cached.updates + 1, ..cached }
        }
        None => {
            let (schema, names) = content::schema(connection)?;
            let table = |name: String| Ok(Table { rows: Rows::of(&name).read_on(connection, &name)?, name });
            let tables = names.into_iter().map(table).collect::<Result<_>>()?;
            Hashes { index, versions, updates: 1, schema, tables }
        }
    };
    let content = content::together(cached.schema, cached.tables.iter().map(|table| table.rows.content));
    state.cached = Some(cached);
    Ok(content)
}

impl Table {
    /// Updates the table's hashes, and reads as few rows as `change` allows.
    fn update(&mut self, connection: &Connection, change: Option<&Change>) -> Result<()> {
        // The hook doesn't report changes to SQLite's own tables, or to tables without rowids. These are always read in
        // full.
        let is_reported = self.rows.have_rowids && !self.name.starts_with("sqlite_");
        let start = match change {
            None if is_reported => return Ok(()),
            Some(change) if self.was_appended_to(connection, change)? => self.rows,
            _ => Rows::of(&self.name),
        };
        self.rows = start.read_on(connection, &self.name)?;
        Ok(())
    }

    /// Whether the table only got new rows at its end.
    fn was_appended_to(&self, connection: &Connection, change: &Change) -> Result<bool> {
        if self.rows.last.is_none_or(|last| change.inserted_from.is_none_or(|from| from <= last)) {
            return Ok(false);
        }
        // The hook doesn't report the rows that a REPLACE deletes, so count the rows to detect that.
        let sql = format!("SELECT count(*) FROM {}", content::quoted(&self.name));
        let count: i64 = connection.prepare_cached(&sql)?.query_row([], |row| row.get(0))?;
        Ok(count as u64 == self.rows.count + change.count)
    }
}

fn versions(connection: &Connection) -> Result<Versions> {
    let schema = connection.prepare_cached("PRAGMA schema_version")?.query_row([], |row| row.get(0))?;
    let mut data = 0_u32;
    // SAFETY: the connection is open, and SQLite writes an unsigned int.
    let code = unsafe {
        let out = ptr::from_mut(&mut data).cast();
        ffi::sqlite3_file_control(connection.handle(), c"main".as_ptr(), ffi::SQLITE_FCNTL_DATA_VERSION, out)
    };
    assert_eq!(code, ffi::SQLITE_OK, "an open database has a version");
    Ok(Versions { schema, data, rows: connection.total_changes() })
}

/// Returns the tracker of the connection. The first call creates it, and installs the hook that reports changes to it.
fn tracker(connection: &Connection) -> Result<&Tracker> {
    // SAFETY: only this function uses the key `NAME`, so the data has this type. The data stays at its address until
    // the connection is closed, and SQLite doesn't call the hook after that.
    unsafe {
        if let Some(tracker) = connection.get_clientdata::<Tracker, _>(NAME)? {
            return Ok(tracker);
        }
        let tracker = connection.set_clientdata(NAME, Some(Tracker::default()))?;
        ffi::sqlite3_update_hook(connection.handle(), Some(note), tracker.cast());
        Ok(&*tracker)
    }
}

unsafe extern "C" fn note(tracker: *mut c_void, how: c_int, _: *const c_char, table: *const c_char, rowid: i64) {
    // SAFETY: SQLite passes the pointer that the function `tracker` registered, and the name of a table.
    let (tracker, table) = unsafe { (&*tracker.cast::<Tracker>(), CStr::from_ptr(table).to_string_lossy()) };
    let mut state = tracker.0.lock();
    let inserted = (how == ffi::SQLITE_INSERT).then_some(rowid);
    match state.changed.get_mut(&*table) {
        Some(change) => {
            change.count += 1;
            change.inserted_from = change.inserted_from.zip(inserted).map(|(from, rowid)| from.min(rowid));
        }
        None => drop(state.changed.insert(table.into_owned(), Change { count: 1, inserted_from: inserted })),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::database::execute::execute;
    use crate::database::schema;
    use crate::database::scratch::Scratch;
    use crate::random::Random;

    #[test]
    fn the_content_is_always_that_of_the_whole_database() {
        let scratch = Scratch::new();
        let database = scratch.open(b"").unwrap();
        let connection = &database.connection;
        let mut hashes = BTreeSet::new();
        for (index, sql) in [
            "CREATE TABLE a(v UNIQUE); CREATE TABLE b(k INTEGER PRIMARY KEY AUTOINCREMENT, v); INSERT INTO a VALUES (1)",
            "INSERT INTO b(v) VALUES (randomblob(20000))",
            "INSERT INTO a VALUES (2), (3)",
            "REPLACE INTO a VALUES (2)",
            "DELETE FROM b",
            "CREATE TABLE c(k TEXT PRIMARY KEY, v) WITHOUT ROWID",
            "INSERT INTO c VALUES (1, 2)",
            "UPDATE c SET v = 3",
            "CREATE TRIGGER t AFTER INSERT ON a BEGIN INSERT INTO b(v) VALUES (new.v); END",
            "INSERT INTO a VALUES (4)",
            "BEGIN; DELETE FROM a WHERE v = 4",
            "COMMIT; DELETE FROM a WHERE v = 1",
            "CREATE VIRTUAL TABLE words USING fts5(text)",
            "INSERT INTO words VALUES ('one'), ('two')",
            "VACUUM",
            "PRAGMA user_version = 7; ALTER TABLE a RENAME COLUMN v TO w",
            "DROP TABLE b; CREATE TABLE b(k PRIMARY KEY) WITHOUT ROWID; INSERT INTO b VALUES (1)",
            "DROP TABLE c; CREATE TABLE c(v); INSERT INTO c VALUES (1)",
        ]
        .into_iter()
        .enumerate()
        {
            connection.execute_batch(sql).unwrap();
            let content = of(connection, index as u64).unwrap();
            assert_eq!(content, content::of(connection).unwrap(), "after {sql}");
            hashes.insert(content.hash);
        }
        assert!(hashes.len() >= 16, "each statement but VACUUM and COMMIT changes the content");
    }

    #[test]
    fn most_writes_of_clients_need_little_reading() {
        let scratch = Scratch::new();
        let database = scratch.open(b"").unwrap();
        let connection = &database.connection;
        execute(connection, &schema::create(1, 100_000, None), true).unwrap();
        let mut random = Random::new(1);
        let mut read_everything = 0;
        for index in 2..1_000 {
            let (statements, transaction) = schema::write(index, &mut random, 2_000);
            execute(connection, &statements, transaction).unwrap();
            assert_eq!(of(connection, index).unwrap(), content::of(connection).unwrap(), "after {statements:?}");
            let state = tracker(connection).unwrap().0.lock();
            read_everything += u64::from(state.cached.as_ref().unwrap().updates == 1);
        }
        assert!(read_everything < 250, "everything was read {read_everything} times");
    }

    #[test]
    fn entries_that_were_rolled_back_are_forgotten() {
        let scratch = Scratch::new();
        let database = scratch.open(b"").unwrap();
        let connection = &database.connection;
        connection.execute_batch("CREATE TABLE a(v); CREATE TABLE b(v)").unwrap();
        let before = of(connection, 1).unwrap();
        connection.execute_batch("BEGIN; INSERT INTO a VALUES (1)").unwrap();
        assert_ne!(of(connection, 2).unwrap(), before);
        connection.execute_batch("ROLLBACK; INSERT INTO b VALUES (1)").unwrap();
        assert_eq!(of(connection, 2).unwrap(), content::of(connection).unwrap());
    }

    #[test]
    fn a_table_that_nobody_wrote_to_is_read_now_and_then() {
        let scratch = Scratch::new();
        let database = scratch.open(b"").unwrap();
        let connection = &database.connection;
        connection.execute_batch("CREATE TABLE a(v); CREATE TABLE b(v)").unwrap();
        of(connection, 1).unwrap();
        // Remove the hook for one statement, to imitate a change that SQLite doesn't report.
        let tracker = ptr::from_ref(tracker(connection).unwrap()).cast_mut().cast();
        let hook = |hook| unsafe { ffi::sqlite3_update_hook(connection.handle(), hook, tracker) };
        hook(None);
        connection.execute_batch("INSERT INTO a VALUES (1)").unwrap();
        hook(Some(note));
        assert_eq!(of(connection, 2).unwrap(), content::of(connection).unwrap(), "the number of rows tells it");
        for index in 3..3 + FULL_READ_INTERVAL {
            connection.execute_batch("INSERT INTO b VALUES (1)").unwrap();
            of(connection, index).unwrap();
        }
        let state = self::tracker(connection).unwrap().0.lock();
        assert_eq!(state.cached.as_ref().unwrap().updates, 1, "everything has just been read again");
    }
}
