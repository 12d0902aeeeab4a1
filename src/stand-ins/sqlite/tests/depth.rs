//! Tests the limits on the combined nesting of views, subqueries, generated columns, triggers and virtual tables. The
//! limits must be the same on a new connection and on one that has used these objects before.
#![allow(clippy::disallowed_methods)]

use std::ops::Range;

use sqlite::Connection;

/// Runs `test` on a thread that has as much stack as a lane of the server.
fn on_a_lane(test: impl FnOnce(&Connection) + Send + 'static) {
    let thread = std::thread::Builder::new().stack_size(12 << 20);
    thread.spawn(|| test(&Connection::open_in_memory().unwrap())).unwrap().join().unwrap();
}

/// Creates the views `NAME0` to `NAME{count}`. `?` in the definition stands for the previous view.
fn create_views(connection: &Connection, name: &str, count: usize, definition: &str) {
    let mut sql = format!("BEGIN; CREATE VIEW {name}0 AS SELECT x FROM t;");
    for n in 1..=count {
        let before = format!("{name}{}", n - 1);
        sql += &format!("CREATE VIEW {name}{n} AS {};", definition.replace('?', &before));
    }
    connection.execute_batch(&(sql + "COMMIT")).unwrap();
}

/// Returns the value or the error of a query, and asserts that it is the same after SQLite has dropped its cached
/// schema.
#[track_caller]
fn ask(connection: &Connection, sql: &str) -> String {
    let ask = || match connection.query_row(sql, [], |row| row.get::<_, i64>(0)) {
        Ok(value) => value.to_string(),
        Err(sqlite::Error::SqliteFailure(_, Some(text))) => text,
        Err(error) => error.to_string(),
    };
    let answer = ask();
    connection.execute_batch("PRAGMA writable_schema=RESET").unwrap();
    assert_eq!(ask(), answer, "after the schema was read again");
    answer
}

const TOO_DEEP: &str = "VIEWs and/or subqueries nested too deep";

#[test]
fn views_on_views_are_limited() {
    on_a_lane(|connection| {
        connection.execute_batch("CREATE TABLE t(x); INSERT INTO t VALUES (1)").unwrap();
        create_views(connection, "v", 2_100, "SELECT x FROM ?");
        assert_eq!(ask(connection, "SELECT x FROM v990"), "1");
        // With SQLite's own limit, these statements would succeed only because v990 was used before, and would fail
        // otherwise.
        for view in ["v700", "v1400"] {
            connection.prepare(&format!("SELECT x FROM {view}")).unwrap();
        }
        assert_eq!(ask(connection, "SELECT x FROM v1800"), "1");
        assert_eq!(ask(connection, "SELECT x FROM v2100"), TOO_DEEP);
    });
}

/// Together, these expressions have more levels than SQLite allows in one expression. The optimiser must not merge them
/// into one.
#[test]
fn expressions_of_views_are_not_put_into_each_other_without_end() {
    let levels = "+1".repeat(900);
    on_a_lane(move |connection| {
        connection.execute_batch("CREATE TABLE t(x); INSERT INTO t VALUES (1)").unwrap();
        create_views(connection, "v", 20, &format!("SELECT x{levels} AS x FROM ?"));
        assert_eq!(ask(connection, "SELECT x FROM v20"), "18001");
        assert_eq!(ask(connection, "SELECT x FROM v20 WHERE x > 5 AND x < 20000"), "18001");
        create_views(connection, "distinct", 20, &format!("SELECT DISTINCT x{levels} AS x FROM ?"));
        assert_eq!(ask(connection, "SELECT x FROM distinct20 WHERE x > 5"), "18001");
        create_views(connection, "inner", 200, &format!("SELECT (SELECT x FROM ?){levels} AS x"));
        assert_eq!(ask(connection, "SELECT x FROM inner200"), TOO_DEEP);
        create_views(connection, "all", 20, &format!("SELECT x FROM ?{}", " UNION ALL SELECT x FROM t".repeat(480)));
        assert_eq!(ask(connection, "SELECT count(*) FROM all5"), "2401");
        assert_eq!(ask(connection, "SELECT x FROM all20"), TOO_DEEP);
    });
}

#[test]
fn generated_columns_are_limited() {
    let table = |name: &str, count: usize| {
        let column = |n: usize| format!(", c{} AS (c{n}{})", n + 1, "+1".repeat(900));
        format!("CREATE TABLE {name}(c0{})", (0..count).map(column).collect::<String>())
    };
    on_a_lane(move |connection| {
        connection.execute_batch(&table("deep", 9)).unwrap();
        connection.execute_batch("INSERT INTO deep VALUES (1)").unwrap();
        assert_eq!(ask(connection, "SELECT c9 FROM deep"), "8101");
        let refused = connection.execute_batch(&table("deeper", 20)).unwrap_err().to_string();
        assert!(refused.contains("generated columns nested too deep"), "{refused}");
    });
}

/// SQLite adds a number to names that occur more than once. It must not depend on when a view is used for the first
/// time.
#[test]
fn columns_of_views_keep_their_names() {
    on_a_lane(|connection| {
        let columns = ["1 AS a"; 9].join(", ");
        connection.execute_batch(&format!("CREATE VIEW v AS SELECT {columns}")).unwrap();
        let names = || {
            connection.execute_batch("DROP TABLE IF EXISTS t; CREATE TABLE t AS SELECT * FROM v").unwrap();
            connection.query_row("SELECT sql FROM sqlite_schema WHERE name = 't'", [], |row| row.get(0)).unwrap()
        };
        let before: String = names();
        assert_eq!(before.matches(":").count(), 8, "{before}");
        connection.execute_batch("PRAGMA writable_schema=RESET").unwrap();
        assert_eq!(names(), before);
    });
}

/// Returns the first of the `numbers` for which the statement can't be prepared, or the end of the range. Before each
/// attempt, SQLite drops its cached schema, and the virtual table `t` is connected only if `is_connected`. An attempt
/// can take seconds.
fn limit(
    connection: &Connection,
    is_connected: bool,
    numbers: Range<usize>,
    statement: impl Fn(usize) -> String,
) -> usize {
    let works = |n: &usize| {
        connection.execute_batch("PRAGMA writable_schema=RESET").unwrap();
        if is_connected {
            connection.prepare("SELECT * FROM t").unwrap();
        }
        connection.prepare(&statement(*n)).is_ok()
    };
    numbers.start + Vec::from_iter(numbers).partition_point(works)
}

#[test]
fn views_have_the_same_limit_if_their_virtual_table_is_connected() {
    on_a_lane(|connection| {
        connection.execute_batch("CREATE VIRTUAL TABLE t USING fts5(x)").unwrap();
        create_views(connection, "v", 2_100, "SELECT x FROM ?");
        let query = |n: usize| format!("SELECT x FROM v{n}");
        let connected = limit(connection, true, 1_799..2_100, query);
        assert!((1_800..2_100).contains(&connected), "{connected}");
        assert_eq!(limit(connection, false, connected - 1..connected + 1, query), connected);
    });
}

/// An R-tree prepares its writes when it is connected, and these fire triggers, too.
#[test]
fn triggers_have_the_same_limit_if_their_virtual_table_is_connected() {
    /// Creates tables that have triggers. An insert into the last table reaches all others, and then runs `end`.
    fn create_chain(connection: &Connection, name: &str, count: usize, end: &str) {
        let mut sql = format!(
            "BEGIN; CREATE TABLE {name}0(x); CREATE TRIGGER {name}_0 AFTER INSERT ON {name}0 BEGIN {end}; END;"
        );
        for n in 1..count {
            let before = n - 1;
            sql += &format!(
                "CREATE TABLE {name}{n}(x); \
                 CREATE TRIGGER {name}_{n} AFTER INSERT ON {name}{n} BEGIN INSERT INTO {name}{before} VALUES (1); END;"
            );
        }
        connection.execute_batch(&(sql + "COMMIT")).unwrap();
    }
    on_a_lane(|connection| {
        connection.execute_batch("CREATE VIRTUAL TABLE t USING rtree(id, low, high)").unwrap();
        create_chain(connection, "long", 1_050, "SELECT count(*) FROM t");
        create_chain(connection, "short", 20, "SELECT 1");
        let trigger = "CREATE TRIGGER node AFTER INSERT ON t_node BEGIN INSERT INTO short19 VALUES (1); END";
        connection.execute_batch(trigger).unwrap();
        let insert = |n: usize| format!("INSERT INTO long{n} VALUES (1)");
        assert_eq!(limit(connection, true, 999..1_001, insert), 1_000);
        assert_eq!(limit(connection, false, 999..1_001, insert), 1_000);
    });
}

#[test]
fn virtual_tables_that_read_each_other_are_limited() {
    on_a_lane(|connection| {
        connection.execute_batch("CREATE VIRTUAL TABLE f0 USING fts5(x); INSERT INTO f0 VALUES ('a')").unwrap();
        for n in 1..60 {
            let sql = format!("CREATE VIRTUAL TABLE f{n} USING fts5(x, content='f{}')", n - 1);
            connection.execute_batch(&sql).unwrap();
        }
        assert_eq!(ask(connection, "SELECT count(x) FROM f49 WHERE rowid = 1"), "1");
        assert_eq!(ask(connection, "SELECT count(x) FROM f50 WHERE rowid = 1"), "virtual tables nested too deep");
    });
}
