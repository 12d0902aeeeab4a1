//! Keeps the writer's in-memory schema independent of how long the node has been running.
//!
//! SQLite plans queries with the schema and the statistics that it has in memory. After some changes, this copy differs
//! from what a restarted node would read from the file. The nodes could then choose different plans, and their data
//! could diverge (`docs/design/hazards.md#h10`). After each request that may have changed the schema, the writer
//! therefore brings its copy into the state that a restart would produce.
//!
//! Reloading the schema is always correct, but takes time in proportion to the schema's size. After the usual changes,
//! it is enough to *normalise* SQLite's copy in memory: see `src/stand-ins/sqlite/schema.c`.

use rusqlite::statements::page_changes;

use super::fault::Fault;
use crate::semantics::authorizer::seen;
use crate::writes::writer::Writer;

/// Kinds of statements (bits of [`seen`]) after which the schema or the statistics may have changed.
const CHANGES: u32 = seen::SCHEMA | seen::STATISTICS | seen::OPTIMIZE;

/// Kinds of statements that may change the statistics without changing the schema. `ANALYZE` is covered by
/// `UNUSUAL_SCHEMA`.
const CHANGES_STATISTICS: u32 = seen::STATISTICS | seen::OPTIMIZE | seen::UNUSUAL_SCHEMA;

/// Kinds of statements that may leave SQLite's list of tables in another order than a restart would produce. CREATE
/// VIRTUAL TABLE is included because its module creates tables that the authorizer doesn't see.
const DISORDERS: u32 = seen::DROP_TABLE | seen::CREATE_SEQUENCE | seen::CREATE_VIRTUAL;

/// The schema needn't be read again after a request with only these kinds of statements.
const NORMALISABLE: u32 = (seen::SCHEMA | seen::ALTER | DISORDERS)
    | (seen::INSERT | seen::DELETE | seen::WRITE | seen::PRAGMA | seen::LOCAL_QUESTION)
    | (seen::BEGIN | seen::COMMIT | seen::ROLLBACK | seen::SAVEPOINT);

/// The tables from which SQLite reads statistics.
const STATISTICS: [&str; 2] = ["sqlite_stat1", "sqlite_stat4"];

impl Writer {
    /// Called after a request. `seen` is what the authorizer saw in it.
    pub(crate) fn renew_schema(&mut self, seen: u32) -> Result<(), Fault> {
        if seen & CHANGES == 0 {
            return Ok(());
        }
        // A change is counted only if a page was written. Applications send `CREATE TABLE IF NOT EXISTS` and `PRAGMA
        // optimize` again and again, and these mostly write nothing. Counting them would make readers and overlays
        // reconnect needlessly.
        if page_changes(&self.connection.raw) != self.page_changes_before {
            self.schema_changes.all += 1;
            self.schema_changes.of_statistics += u64::from(seen & CHANGES_STATISTICS != 0);
        }
        // When a table is renamed, its statistics keep the old name, and then belong to no table.
        self.are_statistics_owned &= seen & seen::ALTER == 0;
        let indexes = self.connection.authorizer.take_indexes();
        if seen & !NORMALISABLE == 0
            && self.are_estimates_kept(&indexes)
            && self.connection.inspect(|raw| rusqlite::settle_schema(raw, seen & DISORDERS != 0))
        {
            return Ok(());
        }
        // This discards the whole schema in memory. `ANALYZE sqlite_schema` would reload only the statistics, which
        // isn't enough: a table keeps its old estimates when its rows in `sqlite_stat1` are deleted.
        self.internal("PRAGMA writable_schema=RESET")?;
        // Reading the schema also resets `PRAGMA defer_foreign_keys`. It is therefore read now, and not during a later
        // request that may rely on that pragma. If the schema has an error, the statements that need the schema will
        // fail.
        let _ = self.connection.run("SELECT 1 FROM sqlite_schema LIMIT 1");
        let are_owned = self.statistics().all(|table| self.has_only_owned_rows(table));
        self.are_statistics_owned = are_owned;
        Ok(())
    }

    /// Whether the remaining tables and indexes still have the row estimates that a restart would read, after a request
    /// that wrote no statistics. `indexes` lists each CREATE INDEX that the request has prepared.
    fn are_estimates_kept(&self, indexes: &[(String, String)]) -> bool {
        // A new index without statistics raises the row estimate of a small table. SQLite does that while it prepares
        // the CREATE INDEX, and doesn't undo it if the statement fails or never runs. The estimates are therefore right
        // only if each of these indexes exists.
        let exists = |(table, index): &(String, String)| {
            let sql = "SELECT 1 FROM pragma_index_list(?) WHERE name = ?";
            self.connection.inspect(|raw| raw.query_row(sql, [table, index], |_| Ok(())).is_ok())
        };
        self.statistics().next().is_none() || (self.are_statistics_owned && indexes.iter().all(exists))
    }

    /// Returns the tables of statistics that may exist.
    fn statistics(&self) -> impl Iterator<Item = &'static str> {
        let may_exist =
            |table: &&str| self.connection.inspect(|raw| raw.table_exists(Some("main"), *table) != Ok(false));
        STATISTICS.into_iter().filter(may_exist)
    }

    /// Whether each row in the statistics table `table` is *owned*: it names an existing ordinary table, and either no
    /// index or one of that table's indexes. SQLite deletes owned rows together with their table. Any other row would
    /// apply to the next table or index that gets its name, but only after the schema is reloaded, so a restart would
    /// change the plans.
    fn has_only_owned_rows(&self, table: &str) -> bool {
        let sql = format!(
            "SELECT NOT EXISTS(SELECT tbl, coalesce(idx, tbl) FROM main.{table} \
             EXCEPT SELECT tbl_name, name FROM main.sqlite_schema WHERE rootpage > 0)"
        );
        self.connection.value(&sql).unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use tempfile::TempDir;

    use super::*;
    use crate::testing::{execute, writer};

    const TABLES: u64 = 300;

    /// A writer that has just started on a database with many tables, and a plain connection to an equal database.
    struct Pair {
        writer: Writer,
        plain: rusqlite::Connection,
        steps: [Arc<AtomicU64>; 2],
        _directory: TempDir,
    }

    impl Pair {
        fn new(more: &str) -> Self {
            let directory = TempDir::new().unwrap();
            let mut writer = writer(&directory.path().join("db"));
            let mut plain = rusqlite::Connection::open_in_memory().unwrap();
            let tables: String = (0..TABLES).map(|n| format!("CREATE TABLE t{n}(a, b);")).collect();
            let sql = format!("BEGIN; {tables} INSERT INTO t1 VALUES (1, 2); {more}; COMMIT");
            writer.internal(&sql).unwrap();
            plain.execute_batch(&sql).unwrap();
            // The first two requests after a start find out whether requests may share a transaction.
            for _ in 0..2 {
                execute(&mut writer, &["SELECT 1"], true).unwrap();
            }
            let steps = [&mut writer.connection.raw, &mut plain].map(|connection| {
                let steps = Arc::<AtomicU64>::default();
                let counted = steps.clone();
                let count = move || {
                    counted.fetch_add(1, Ordering::Relaxed);
                    false
                };
                connection.progress_handler(1, Some(count)).unwrap();
                steps
            });
            Self { writer, plain, steps, _directory: directory }
        }

        /// Runs `sql` and a write on both connections. Returns how many more VM steps the writer takes than the plain
        /// connection, divided by the number of tables.
        fn extra_steps(&mut self, sql: &str) -> u64 {
            for sql in [sql, "INSERT INTO t0 VALUES (1, 2)"] {
                execute(&mut self.writer, &[sql], true).unwrap();
                assert!(self.writer.commit_shared().unwrap());
                self.plain.execute_batch(sql).unwrap();
            }
            let [ours, plain] = self.steps.each_ref().map(|steps| steps.swap(0, Ordering::Relaxed));
            ours.saturating_sub(plain) / TABLES
        }
    }

    /// Changes for which the writer's extra steps don't grow with the number of tables.
    const FREE: &[&str] = &[
        "CREATE TABLE u(a UNIQUE)",
        "CREATE TABLE IF NOT EXISTS u(a)",
        "CREATE INDEX i ON t1(a)",
        "CREATE VIEW v AS SELECT * FROM t1",
        "CREATE TRIGGER g AFTER INSERT ON t1 BEGIN DELETE FROM u; END",
        "DROP TRIGGER g",
        "PRAGMA user_version=1",
        "PRAGMA foreign_keys=1; BEGIN; CREATE TABLE w(a); INSERT INTO w VALUES (1); PRAGMA user_version=2; COMMIT",
        "SAVEPOINT s; CREATE TABLE x(a); RELEASE s",
        "SAVEPOINT s; CREATE TABLE y(a); ROLLBACK TO s; CREATE TABLE z(a); RELEASE s",
        "BEGIN; CREATE TABLE y(a); ROLLBACK",
    ];

    /// Changes after which the writer lists the names of the tables.
    const LISTING: &[&str] = &["DROP TABLE t1", "DROP VIEW v", "CREATE TABLE s(id INTEGER PRIMARY KEY AUTOINCREMENT)"];

    /// VM steps per table for listing the names. Reloading the schema takes more.
    const LISTING_STEPS: u64 = 5;

    #[track_caller]
    fn check(pair: &mut Pair, sqls: &[&str], want: u64) {
        for sql in sqls {
            assert_eq!(pair.extra_steps(sql), want, "{sql}");
        }
    }

    #[test]
    fn usual_changes_take_as_many_steps_as_in_sqlite() {
        for more in ["", "CREATE VIRTUAL TABLE f USING fts5(a)"] {
            let mut pair = Pair::new(more);
            check(&mut pair, FREE, 0);
            check(&mut pair, &["DROP INDEX i", "ALTER TABLE t2 ADD COLUMN c", "ALTER TABLE t2 RENAME TO r"], 0);
            check(&mut pair, LISTING, LISTING_STEPS);
        }
    }

    #[test]
    fn statistics_are_read_only_if_they_may_have_changed() {
        let mut pair = Pair::new("ANALYZE");
        assert!(pair.extra_steps("CREATE TABLE first(a)") > LISTING_STEPS, "a start doesn't check the statistics");
        check(&mut pair, FREE, 0);
        check(&mut pair, LISTING, LISTING_STEPS);
        for sql in ["ANALYZE t0", "ALTER TABLE t0 ADD COLUMN c AS (1)", "CREATE INDEX j ON t0(a); DROP INDEX j"] {
            assert!(pair.extra_steps(sql) > LISTING_STEPS, "{sql}");
        }
    }
}
