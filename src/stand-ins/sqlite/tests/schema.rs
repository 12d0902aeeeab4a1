//! A schema that SQLite has changed in memory must become the same as one that was just read from the file
//! (`src/stand-ins/sqlite/schema.c`). Otherwise a node that has restarted would choose other query plans than the other
//! nodes.
#![allow(clippy::disallowed_methods)]

use sqlite::Connection;

const TABLES: &[&str] = &[
    "CREATE TABLE ?(a, b)",
    "CREATE TABLE ?(id INTEGER PRIMARY KEY AUTOINCREMENT, a UNIQUE ON CONFLICT REPLACE, b UNIQUE, c TEXT)",
    // SQLite removes a column from this key after it has estimated the rows.
    "CREATE TABLE ?(a, b, PRIMARY KEY(a, a, b)) WITHOUT ROWID",
    "CREATE TABLE ?(a PRIMARY KEY, b REFERENCES parent(a), c AS (a || 'x'), d AS (b) STORED)",
    "CREATE TABLE ? AS SELECT * FROM parent",
    "CREATE VIRTUAL TABLE v? USING fts5(a, b)",
];

const OTHERS: &[&str] = &[
    "CREATE INDEX ! ON ?(a DESC, b)",
    "CREATE UNIQUE INDEX ! ON ?(b)",
    "CREATE INDEX ! ON ?(lower(a)) WHERE b > 1",
    "CREATE TRIGGER ! AFTER INSERT ON ? BEGIN SELECT 1; END",
    "CREATE VIEW v! AS SELECT * FROM ?",
    "CREATE TABLE IF NOT EXISTS ?(a, b)",
    "CREATE TABLE ?(a, b)",
    "REINDEX ?",
    "BEGIN; CREATE TABLE !(a); DROP TABLE IF EXISTS ?; COMMIT",
    "DROP TABLE ?",
    "DROP INDEX ?",
    "DROP VIEW v?",
];

fn open() -> Connection {
    let connection = Connection::open_in_memory().unwrap();
    connection
        .execute_batch("CREATE TABLE parent(a PRIMARY KEY, b AS (a + 1)); INSERT INTO parent VALUES (1)")
        .unwrap();
    read(&connection);
    connection
}

/// Reloads the schema from the file, as a restart does.
fn read(connection: &Connection) {
    connection.execute_batch("PRAGMA writable_schema=RESET; SELECT 1 FROM sqlite_schema").unwrap();
}

/// Makes a few hundred schema changes on two connections, and compares their schemas. `cold` reloads its schema after
/// each change, and `warm` only settles it.
fn compare(has_statistics: bool) {
    let [warm, cold] = [open(), open()];
    let both = |sql: &str| {
        let [one, other] =
            [&warm, &cold].map(|connection| connection.execute_batch(sql).map_err(|error| error.to_string()));
        assert_eq!(one, other, "{sql}");
    };
    let mut state = 7_u64;
    let mut random = |below: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % below
    };
    for n in 0..400 {
        // Most changes create tables, so that the hash table grows.
        let new = format!("x{n}");
        let old = format!("x{}", random(n + 1));
        let sql = match random(2) {
            0 => TABLES[random(TABLES.len())].replace('?', &new),
            _ => OTHERS[random(OTHERS.len())].replace('?', &old).replace('!', &new),
        };
        // A view or a virtual table that was used remembers its columns.
        let _ = warm.prepare(&format!("SELECT * FROM v{old}"));
        both(&sql);
        read(&cold);
        let changes_statistics = has_statistics && sql.contains("DROP INDEX");
        if has_statistics && n == 100 {
            both("INSERT INTO parent VALUES (2), (3); ANALYZE");
            read(&cold);
        }
        if has_statistics && n == 100 || changes_statistics {
            read(&warm);
        }
        let is_disordered =
            ["DROP TABLE", "DROP VIEW", "AUTOINCREMENT", "VIRTUAL"].iter().any(|words| sql.contains(words));
        assert!(sqlite::settle_schema(&warm, is_disordered), "{sql}");
        assert_eq!(sqlite::describe_schema(&warm), sqlite::describe_schema(&cold), "{n}: {sql}");
    }
    assert!(sqlite::describe_schema(&warm).lines().count() > 200);
}

#[test]
fn changes_leave_the_schema_as_a_start_reads_it() {
    compare(false);
}

#[test]
fn so_they_do_with_statistics() {
    compare(true);
}

#[test]
fn a_schema_with_very_large_rowids_has_to_be_read() {
    let connection = open();
    let sql = "PRAGMA writable_schema=ON; UPDATE sqlite_schema SET rowid = 0x7fffffffffffffff WHERE type = 'index'";
    connection.execute_batch(sql).unwrap();
    read(&connection);
    connection.execute_batch("CREATE TABLE t(a)").unwrap();
    assert!(!sqlite::settle_schema(&connection, false));
}

/// A connection learns of a new table only from the file. If it can't read the file, it can't know that the table
/// doesn't exist.
#[test]
fn a_file_that_cannot_be_read_is_not_reported_as_a_missing_table() {
    let path = format!("{}/unreadable-{}.sqlite", env!("CARGO_TARGET_TMPDIR"), std::process::id());
    let [reader, writer] = [(); 2].map(|()| Connection::open(&path).unwrap());
    writer.execute_batch("CREATE TABLE old(a)").unwrap();
    read(&reader);
    writer.execute_batch("CREATE TABLE new(a)").unwrap();
    let error = |table: &str| reader.prepare(&format!("SELECT * FROM {table}")).err().map(|error| error.to_string());

    let intact = std::fs::read(&path).unwrap();
    std::fs::write(&path, vec![b'x'; intact.len()]).unwrap();
    assert_eq!(error("new").as_deref(), Some("file is not a database"));

    std::fs::write(&path, intact).unwrap();
    assert_eq!(error("new"), None);
    assert_eq!(error("other").as_deref(), Some("no such table: other"));
    std::fs::remove_file(&path).unwrap();
}
