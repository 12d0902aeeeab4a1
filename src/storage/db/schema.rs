//! Keeps what the writer knows about the schema independent of the node's uptime.
//!
//! SQLite plans queries with the schema and the statistics that it has in memory. After some changes they differ from what
//! a node reads at its start. Then the plans of the nodes would differ, and so could their data
//! (`docs/design/hazards.md#h10`). So after each request that may have changed the schema, the writer brings it to the state
//! in which a start would read it.
//!
//! To read it again is always right, but takes as long as the schema is large. After the usual changes, SQLite's copy only
//! has to be normalised: see `sqlite/schema.c`.

use super::authorizer::seen;
use super::fault::Fault;
use super::writer::Writer;

/// Kinds of statements (bits of [`seen`]) after which the schema or the statistics may have changed.
const CHANGES: u32 = seen::SCHEMA | seen::STATISTICS | seen::OPTIMIZE;

/// The schema needn't be read again after a request with only these kinds of statements.
const NORMALISABLE: u32 = seen::SCHEMA | seen::INSERT | seen::DELETE | seen::WRITE | seen::BEGIN | seen::COMMIT;

impl Writer {
    /// Called after a request. `seen` is what the authorizer saw in it. Returns whether the schema has changed, but only in
    /// ordinary tables, indexes, views and triggers, so that it wasn't read again.
    pub(super) fn renew_schema(&mut self, seen: u32) -> Result<bool, Fault> {
        if seen & CHANGES == 0 {
            return Ok(false);
        }
        if self.is_schema_ordinary && seen & !NORMALISABLE == 0 && self.settle_schema(false) {
            return Ok(true);
        }
        // `ANALYZE sqlite_schema` isn't enough, because a table keeps its estimates when its rows in `sqlite_stat1` are
        // deleted.
        self.internal("PRAGMA writable_schema=RESET")?;
        // Reading the schema also ends a `PRAGMA defer_foreign_keys`. So it is read at once, and not by a later request,
        // which may need that pragma. If the schema has an error, the statements that need it will fail.
        let _ = self.connection.run("SELECT 1 FROM sqlite_schema LIMIT 1");
        self.is_schema_ordinary = self.settle_schema(true);
        Ok(false)
    }

    fn settle_schema(&self, was_read: bool) -> bool {
        let connection = &self.connection;
        connection.authorizer.internally(|| rusqlite::settle_schema(&connection.raw, was_read))
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::db::testing::{execute, writer};

    /// Returns how often the writer has dropped its schema, to read it again.
    fn generation(writer: &Writer) -> i64 {
        // Each statement checks this number, which EXPLAIN shows.
        writer.connection.inspect(|raw| {
            let mut statement = raw.prepare("EXPLAIN SELECT * FROM sqlite_schema").unwrap();
            let mut rows = statement.query([]).unwrap();
            while let Some(row) = rows.next().unwrap() {
                if row.get::<_, String>("opcode").unwrap() == "Transaction" {
                    return row.get::<_, String>("p4").unwrap().parse().unwrap();
                }
            }
            unreachable!("a statement on a table begins a transaction")
        })
    }

    #[test]
    fn the_schema_is_read_only_after_unusual_changes() {
        let directory = TempDir::new().unwrap();
        let mut writer = writer(&directory.path().join("db"));
        let mut is_read = |sql: &str| {
            let before = generation(&writer);
            execute(&mut writer, &[sql], true);
            generation(&writer) != before
        };
        // After a start, the writer doesn't know yet what the schema contains.
        assert!(is_read("CREATE TABLE t(a, b)"));
        for sql in [
            "CREATE TABLE u(id INTEGER PRIMARY KEY AUTOINCREMENT, a UNIQUE)",
            "CREATE TABLE IF NOT EXISTS u(a)",
            "INSERT INTO t VALUES (1, 2)",
            "CREATE INDEX i ON t(a)",
            "CREATE VIEW v AS SELECT * FROM t",
            "CREATE TRIGGER g AFTER INSERT ON t BEGIN DELETE FROM u; END",
            "BEGIN; CREATE TABLE w(a); DROP TABLE w; COMMIT",
            "DROP INDEX i",
            "DROP TABLE t",
        ] {
            assert!(!is_read(sql), "{sql}");
        }
        assert!(is_read("BEGIN; CREATE TABLE w(a); ROLLBACK"));
        assert!(is_read("ALTER TABLE u ADD COLUMN b"));
        assert!(is_read("INSERT INTO u(a) VALUES (1); ANALYZE"));
        assert!(!is_read("CREATE TABLE x(a)"));
        assert!(is_read("DROP TABLE x"), "this also changes the statistics");
        assert!(is_read("VACUUM"));
        assert!(is_read("CREATE VIRTUAL TABLE f USING fts5(a)"));
        assert!(is_read("CREATE TABLE y(a)"));
    }
}
