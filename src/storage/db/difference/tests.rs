//! Undoes writes, with each kind of table, while others go on writing.
#![allow(clippy::disallowed_methods)]

use std::fmt::Write;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::schema::{list, objects, table};
use super::writes::{ResultInterpreter, Script};
use super::*;
use crate::command::{Execute, Limits, Statements};
use crate::db::execute::{Options, Reads};
use crate::db::testing::{self, VFS};
use crate::db::writer::Writer;
use rqlite_base::sql::identifier;
use rqlite_base::world::Open;
use rqlite_os as os;

/// Three states of a database: before a write, after it, and now.
struct Fixture {
    directory: TempDir,
    writer: Writer,
    has_after: bool,
}

impl Fixture {
    /// `write` is what will be undone, and `later` what others write after it. Without that, the state after the write is that of
    /// now.
    fn new(setup: &str, write: &str, later: Option<&str>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let writer = testing::writer(&directory.path().join("now"));
        writer.connection().set_foreign_keys(true).unwrap();
        let mut fixture = Self { directory, writer, has_after: later.is_some() };
        fixture.execute(setup);
        fixture.keep("before");
        fixture.execute(write);
        fixture.keep("after");
        fixture.execute(later.unwrap_or_default());
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn execute(&mut self, sql: &str) {
        self.writer.connection().run(sql).unwrap_or_else(|error| panic!("{sql}: {error}"));
        self.writer.connection().run("PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
    }

    fn keep(&self, name: &str) {
        std::fs::copy(self.path("now"), self.path(name)).unwrap();
    }

    fn open<R>(&self, work: impl FnOnce(&mut Comparison) -> R) -> R {
        let after = self.has_after.then(|| self.path("after").into());
        let states =
            StateFiles { vfs: VFS.into(), before: self.path("before").into(), after, now: self.path("now").into() };
        work(&mut Comparison::open(&states, &StopGuard::default()).unwrap())
    }

    fn compare(&self) -> Difference {
        self.open(|comparison| comparison.compare(&[])).unwrap()
    }

    fn plan(&self, tables: &[&str]) -> Result<(Statements, ResultInterpreter), String> {
        let tables: Vec<String> = tables.iter().map(|name| name.to_string()).collect();
        let planned = self.open(|comparison| {
            let plan = comparison.plan(&tables, true)?;
            let mut script = Script::of_entry();
            plan.write(&mut script)?;
            Ok::<_, Error>((script.take(), plan.interpreter(script)))
        });
        planned.map_err(|error| error.to_string())
    }

    fn write(&mut self, statements: Statements, purpose: &ResultInterpreter) -> Result<String, String> {
        let options =
            Options { limits: &Limits::default(), reads: Reads::Counts, wants_rows: true, shares: true, stream: None };
        let request = Execute { statements, transaction: true };
        let executed = self.writer.execute(&request, &options).unwrap().expect("it shares no transaction");
        self.writer.connection().run("PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
        Self::show(purpose.outcome(&executed))
    }

    /// Undoes the write. Returns the numbers of added, removed, changed and kept rows for each table.
    fn restore(&mut self, tables: &[&str]) -> Result<String, String> {
        let (statements, purpose) = self.plan(tables)?;
        self.write(statements, &purpose)
    }

    /// Does the same by a text that is loaded.
    fn restore_by_text(&mut self) -> Result<String, String> {
        let mut text = Vec::new();
        let planned = self.open(|comparison| {
            let plan = comparison.plan(&[], true)?;
            let mut script = Script::of_text(&mut text);
            plan.write(&mut script)?;
            Ok::<_, Error>(plan.interpreter(script))
        });
        let purpose = planned.map_err(|error| error.to_string())?;
        std::fs::write(self.path("text"), &text).unwrap();
        let file = os::world().disk.open(&self.path("text"), Open::Read).unwrap();
        let executed = self.writer.load_text(&*file, text.len() as u64, &Limits::default()).unwrap();
        self.writer.connection().run("PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
        Self::show(purpose.outcome_of_text(&executed))
    }

    fn show(outcome: Result<Vec<(String, Counts)>, Error>) -> Result<String, String> {
        let mut text = String::new();
        for (name, Counts { added, removed, changed, kept }) in outcome.map_err(|error| error.to_string())? {
            write!(text, "{name} {added} {removed} {changed} {kept};").unwrap();
        }
        Ok(text)
    }

    fn value(&self, sql: &str) -> String {
        self.writer.connection().value(sql).unwrap()
    }
}

/// Returns the schema and all rows, without the numbers that SQLite gives itself.
fn content(path: &Path) -> Vec<String> {
    let connection = Connection::open(path, VFS, Role::Reader).unwrap();
    connection.inspect(|raw| {
        let found = objects(raw, "main").unwrap();
        let mut content = Vec::new();
        for object in &found {
            content.push(object.sql.clone());
            if object.is_table() {
                let columns = table(raw, "main", &object.name).unwrap().unwrap().columns;
                let shown: Vec<_> =
                    columns.iter().map(|column| format!("quote({})", identifier(&column.name))).collect();
                let sql = format!("SELECT {} FROM {}", shown.join("||','||"), identifier(&object.name));
                content.extend(list(raw, &sql, |row| row.get::<_, String>(0)).unwrap());
            }
        }
        content.sort();
        content
    })
}

/// Each kind of table, with changes of all kinds.
#[test]
fn a_write_is_undone_in_every_kind_of_table() {
    let rows =
        "INSERT INTO t(a, b) VALUES('one', 1), ('two', 2.5), ('three', x'00ff'), ('it''s', NULL), ('Four', 9e999)";
    let changes = "DELETE FROM t WHERE a = 'one'; UPDATE t SET b = 'new' WHERE a = 'two'; UPDATE t SET a = 'FOUR' WHERE a = 'Four';
        INSERT INTO t(a, b) VALUES('five', 5)";
    for (create, want) in [
        ("CREATE TABLE t(id INTEGER PRIMARY KEY, a, b)", "t 1 1 2 0;"),
        ("CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, a TEXT COLLATE NOCASE UNIQUE, b)", "t 1 1 2 0;"),
        ("CREATE TABLE t(a, b)", "t 1 1 2 0;"),
        ("CREATE TABLE t(rowid, oid, a, b)", "t 1 1 2 0;"),
        ("CREATE TABLE t(a TEXT PRIMARY KEY, b)", "t 2 2 1 0;"),
        ("CREATE TABLE t(a TEXT PRIMARY KEY COLLATE NOCASE, b)", "t 1 1 2 0;"),
        ("CREATE TABLE t(a TEXT, b, PRIMARY KEY(a, b))", "t 3 3 0 0;"),
        ("CREATE TABLE t(a TEXT PRIMARY KEY, b) WITHOUT ROWID", "t 2 2 1 0;"),
        ("CREATE TABLE t(a TEXT PRIMARY KEY COLLATE NOCASE, b) WITHOUT ROWID", "t 1 1 2 0;"),
        ("CREATE TABLE t(a, b, c AS (a || b), d AS (upper(a)) STORED); CREATE INDEX i ON t(c)", "t 1 1 2 0;"),
        ("CREATE TABLE t(a TEXT, b ANY) STRICT", "t 1 1 2 0;"),
        ("CREATE VIRTUAL TABLE t USING fts5(a, b)", "t 1 1 2 0;"),
        ("CREATE TABLE \"x\"\"y\"(a); CREATE TABLE t(a, b, \"se\"\"lect\" DEFAULT 1)", "t 1 1 2 0;"),
    ] {
        for (later, is_text) in [(None, false), (None, true), (Some("CREATE TABLE more(a)"), false)] {
            let mut fixture = Fixture::new(&format!("{create}; {rows}"), changes, later);
            let Counts { added, removed, changed, kept } = fixture.compare().tables[0].counts;
            assert_eq!(format!("t {added} {removed} {changed} {kept};"), want, "{create}");
            let restored = if is_text { fixture.restore_by_text() } else { fixture.restore(&[]) };
            assert_eq!(restored.as_deref(), Ok(want), "{create}");
            let mut found = content(&fixture.path("now"));
            found.retain(|line| later != Some(line));
            assert_eq!(found, content(&fixture.path("before")), "{create}");
            if later.is_none() {
                assert_eq!(fixture.restore(&[]).as_deref(), Ok(""), "{create}: there is a difference left");
            }
        }
    }
}

#[test]
fn what_others_have_written_since_stays() {
    let setup = "CREATE TABLE t(id INTEGER PRIMARY KEY, a, b);
        INSERT INTO t VALUES(1, 'one', 1), (2, 'two', 2), (3, 'three', 3), (4, 'four', 4)";
    let write = "DELETE FROM t WHERE id > 2; UPDATE t SET b = 0; INSERT INTO t VALUES(7, 'seven', 7), (8, 'eight', 8)";
    let later =
        "UPDATE t SET a = 'zwei' WHERE id = 2; INSERT INTO t VALUES(4, 'vier', 4); UPDATE t SET b = 9 WHERE id = 8";
    let mut fixture = Fixture::new(setup, write, Some(later));
    assert_eq!(fixture.compare().tables[0].counts, Counts { added: 1, removed: 1, changed: 1, kept: 3 });
    assert_eq!(fixture.restore(&[]).as_deref(), Ok("t 1 1 1 3;"));
    let rows = "SELECT group_concat(concat_ws(',', id, a, b), ' ') FROM t";
    assert_eq!(fixture.value(rows), "1,one,1 2,zwei,0 3,three,3 4,vier,4 8,eight,9");
    // Once more, there is nothing to do.
    assert_eq!(fixture.restore(&[]).as_deref(), Ok("t 0 0 0 6;"));
}

/// Rows without a number that anybody knows come back although their place is taken.
#[test]
fn rows_without_a_key_find_another_place() {
    let setup = "CREATE TABLE t(a); INSERT INTO t VALUES('x'), ('y'), ('y')";
    let mut fixture = Fixture::new(setup, "DELETE FROM t WHERE a = 'y'", Some("INSERT INTO t VALUES('new')"));
    assert_eq!(fixture.restore(&[]).as_deref(), Ok("t 2 0 0 0;"));
    assert_eq!(fixture.value("SELECT group_concat(a, ' ' ORDER BY a) FROM t"), "new x y y");
}

#[test]
fn a_replaced_row_is_the_same_one() {
    let setup = "CREATE TABLE t(k TEXT PRIMARY KEY, v); INSERT INTO t VALUES('a', 1), ('b', 2), (NULL, 3), (NULL, 3)";
    let mut fixture = Fixture::new(setup, "REPLACE INTO t VALUES('a', 7); UPDATE t SET v = 4 WHERE rowid = 4", None);
    assert_eq!(fixture.restore(&[]).as_deref(), Ok("t 0 0 2 0;"));
    assert_eq!(fixture.value("SELECT group_concat(concat(k, v), ' ' ORDER BY k, v) FROM t"), "3 3 a1 b2");
}

#[test]
fn unique_values_can_move_between_rows() {
    let setup = "CREATE TABLE t(id INTEGER PRIMARY KEY, place UNIQUE); INSERT INTO t VALUES(1, 1), (2, 2), (3, 3)";
    for write in [
        "UPDATE t SET place = -place; UPDATE t SET place = 1 - place",
        "UPDATE t SET place = -place; UPDATE t SET place = -1 - place",
        "DELETE FROM t WHERE id = 1; UPDATE t SET place = 1 WHERE id = 2",
    ] {
        let mut fixture = Fixture::new(setup, write, None);
        assert!(fixture.restore(&[]).unwrap().ends_with(" 0;"), "{write}");
        assert_eq!(fixture.value("SELECT group_concat(place ORDER BY id) FROM t"), "1,2,3", "{write}");
    }
}

#[test]
fn triggers_do_not_fire_and_stay() {
    let setup = "CREATE TABLE t(a); CREATE TABLE log(what); INSERT INTO t VALUES(1), (2);
        CREATE TRIGGER gone AFTER DELETE ON t BEGIN INSERT INTO log VALUES('gone ' || old.a); END;
        CREATE TRIGGER come AFTER INSERT ON t BEGIN INSERT INTO log VALUES('come ' || new.a); END";
    let mut fixture = Fixture::new(setup, "DELETE FROM t WHERE a = 1", Some("INSERT INTO t VALUES(3)"));
    assert_eq!(fixture.restore(&[]).as_deref(), Ok("t 1 0 0 0;log 0 1 0 0;"));
    assert_eq!(fixture.value("SELECT group_concat(what) FROM log"), "come 3");
    fixture.execute("DELETE FROM t WHERE a = 3");
    assert_eq!(fixture.value("SELECT group_concat(what) FROM log"), "come 3,gone 3");
}

/// Somebody creates a trigger while the restore is on its way.
#[test]
fn a_new_trigger_stops_a_restore() {
    let mut fixture = Fixture::new("CREATE TABLE t(a); INSERT INTO t VALUES(1)", "DELETE FROM t", None);
    let (statements, purpose) = fixture.plan(&[]).unwrap();
    fixture.execute("CREATE TRIGGER g AFTER INSERT ON T BEGIN DELETE FROM t; END");
    let why = "nothing was changed: somebody has just created a trigger; try again";
    assert_eq!(fixture.write(statements, &purpose), Err(why.into()));
    assert_eq!(fixture.restore(&[]).as_deref(), Ok("t 1 0 0 0;"));
}

const SHOP: &str = "CREATE TABLE orders(id INTEGER PRIMARY KEY, customer REFERENCES customers(id) ON DELETE CASCADE);
    CREATE TABLE customers(id INTEGER PRIMARY KEY, name, invited_by REFERENCES customers(id));
    INSERT INTO customers VALUES(1, 'Ada', NULL), (2, 'Bo', 1); INSERT INTO orders VALUES(1, 1), (2, 2), (3, 2)";

#[test]
fn rows_come_back_with_those_that_refer_to_them() {
    let mut fixture = Fixture::new(SHOP, "DELETE FROM customers WHERE id = 2", Some("INSERT INTO orders VALUES(4, 1)"));
    assert_eq!(fixture.restore(&[]).as_deref(), Ok("orders 2 0 0 0;customers 1 0 0 0;"));
    assert_eq!(fixture.value("SELECT group_concat(customer) FROM orders"), "1,2,2,1");
}

/// A later order would be deleted together with its customer.
#[test]
fn a_row_stays_while_later_ones_refer_to_it() {
    let write = "INSERT INTO customers VALUES(3, 'Cleo', 2), (4, 'Dan', 3); INSERT INTO orders VALUES(4, 3), (5, 4)";
    let mut fixture = Fixture::new(SHOP, write, Some("INSERT INTO orders VALUES(6, 4)"));
    assert_eq!(fixture.restore(&[]).as_deref(), Ok("orders 0 2 0 0;customers 0 0 0 2;"));
    assert_eq!(fixture.value("SELECT group_concat(id) FROM orders"), "1,2,3,6");
    let mut fixture = Fixture::new(SHOP, write, Some("SELECT 1"));
    assert_eq!(fixture.restore(&[]).as_deref(), Ok("orders 0 2 0 0;customers 0 2 0 0;"));
}

#[test]
fn a_row_stays_away_if_what_it_refers_to_is_gone() {
    let mut fixture = Fixture::new(SHOP, "DELETE FROM orders", Some("DELETE FROM customers WHERE id = 2"));
    assert_eq!(fixture.restore(&[]).as_deref(), Ok("orders 1 0 0 2;"));
    assert_eq!(fixture.value("SELECT group_concat(customer) FROM orders"), "1");
}

#[test]
fn a_dropped_table_comes_back_with_all_that_belongs_to_it() {
    let setup = "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, a); CREATE INDEX i ON t(a); CREATE TABLE log(a);
        CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO log VALUES(new.a); END;
        INSERT INTO t(a) VALUES('x'), ('y'), ('z'); DELETE FROM t WHERE a = 'z'; CREATE VIEW v AS SELECT a FROM t";
    let mut fixture = Fixture::new(setup, "DROP TABLE t; DROP VIEW v", None);
    let schema: Vec<_> =
        fixture.compare().schema.into_iter().map(|(change, kind, name)| (change, kind + " " + &name)).collect();
    let want = ["table t", "index i", "trigger g", "view v"].map(|name| (Change::Added, name.to_string()));
    assert_eq!(schema, want);
    assert_eq!(fixture.restore(&[]).as_deref(), Ok("t 2 0 0 0;"));
    assert_eq!(content(&fixture.path("now")), content(&fixture.path("before")));
    fixture.execute("INSERT INTO t(a) VALUES('new')");
    assert_eq!(fixture.value("SELECT group_concat(id) FROM t"), "1,2,4");

    // The other way round: the restore itself is undone.
    let create = "CREATE TABLE t(a); INSERT INTO t VALUES(1), (2)";
    let mut fixture = Fixture::new("CREATE TABLE u(a)", create, Some("INSERT INTO u VALUES(1)"));
    assert_eq!(fixture.restore(&[]).as_deref(), Ok("t 0 2 0 0;"));
    assert_eq!(fixture.value("SELECT group_concat(name) FROM sqlite_schema"), "u");
    let mut fixture = Fixture::new("CREATE TABLE u(a)", create, Some("INSERT INTO t VALUES(3)"));
    let why = "nothing was changed: the table t would be removed, but others have written to it since";
    assert_eq!(fixture.restore(&[]), Err(why.into()));
    assert_eq!(fixture.value("SELECT group_concat(a) FROM t"), "1,2,3");
}

#[test]
fn a_full_text_search_of_other_texts_is_built_again() {
    let setup = "CREATE TABLE t(id INTEGER PRIMARY KEY, a); CREATE VIRTUAL TABLE f USING fts5(a, content = 't', content_rowid=id);
        CREATE TRIGGER gone AFTER DELETE ON t BEGIN INSERT INTO f(f, rowid, a) VALUES('delete', old.id, old.a); END;
        CREATE TRIGGER come AFTER INSERT ON t BEGIN INSERT INTO f(rowid, a) VALUES(new.id, new.a); END;
        INSERT INTO t(a) VALUES('some words'), ('other words')";
    let mut fixture = Fixture::new(setup, "DELETE FROM t WHERE id = 1", None);
    assert_eq!(fixture.restore(&[]).as_deref(), Ok("t 1 0 0 0;"));
    assert_eq!(fixture.value("SELECT group_concat(rowid) FROM f WHERE f MATCH 'words'"), "1,2");
}

#[test]
fn what_cannot_be_undone_is_refused() {
    let setup = "CREATE TABLE t(a); INSERT INTO t VALUES(1); CREATE TABLE u(a)";
    for (write, later) in [("ALTER TABLE t ADD COLUMN b", None), ("DELETE FROM t", Some("ALTER TABLE t ADD COLUMN b"))]
    {
        let mut fixture = Fixture::new(setup, write, later);
        let refused = fixture.restore(&["t"]).unwrap_err();
        assert!(refused.starts_with("the columns of t have changed since"), "{refused}");
        if later.is_none() {
            assert_eq!(fixture.restore(&["u"]).as_deref(), Ok(""));
        }
    }
    let mut fixture = Fixture::new(setup, "DELETE FROM t", None);
    let why = "there is no table x, neither now nor at this recovery point";
    assert_eq!(fixture.restore(&["t", "x"]), Err(why.into()));
}

#[test]
fn samples_are_few_and_short() {
    let setup = "CREATE TABLE t(id INTEGER PRIMARY KEY, a);
        INSERT INTO t WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 50) SELECT i, hex(zeroblob(1000)) FROM n";
    let fixture = Fixture::new(setup, "DELETE FROM t WHERE id <= 40; UPDATE t SET a = 'short' WHERE id > 41", None);
    let difference = fixture.compare();
    let [table] = &difference.tables[..] else { panic!("{difference:?}") };
    assert_eq!(table.counts, Counts { added: 40, removed: 0, changed: 9, kept: 0 });
    assert_eq!(table.columns, ["id", "a"]);
    assert_eq!(table.samples.len() as u64, 2 * SAMPLES);
    let long = Value::Text(format!("{}…", "0".repeat(SAMPLE_BYTES)).into_bytes());
    assert_eq!(
        table.samples[0],
        Sample { change: Change::Added, row: vec![Value::Integer(1), long.clone()], now: None }
    );
    let now = Some(vec![Value::Integer(42), Value::Text("short".into())]);
    assert_eq!(table.samples[3], Sample { change: Change::Changed, row: vec![Value::Integer(42), long], now });
}

/// SQLite is the judge: it compares all rows.
#[test]
fn rows_in_equal_pages_are_left_out_and_no_others() {
    let numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1500)";
    let value = "CASE WHEN i % 50 = 0 THEN printf('%.9000c', 'x') ELSE printf('%.90c', 'y') END";
    let mut random = 7_u64;
    let mut draw = |below: u64| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) % below
    };
    let mut skipped = 0;
    for round in 0..60 {
        let definition =
            ["t(k INTEGER PRIMARY KEY, v)", "t(k, v)", "t(k INT PRIMARY KEY, v)", "t(k PRIMARY KEY, v) WITHOUT ROWID"]
                [round % 4];
        let setup = format!(
            "PRAGMA secure_delete={}; CREATE TABLE {definition}; {numbers} INSERT INTO t SELECT 2 * i - 1000, {value} FROM n;
             CREATE TABLE u AS SELECT * FROM t",
            draw(2)
        );
        let mut change = || {
            let (key, width) = (2 * draw(1500) as i64 - 1000, draw(300) as i64);
            match draw(7) {
                0 => format!("DELETE FROM t WHERE k BETWEEN {key} AND {}", key + width),
                1 => format!("REPLACE INTO t VALUES({}, zeroblob({}))", key + 1, width * 40),
                2 => format!("UPDATE t SET v = v || 'z' WHERE k = {key}"),
                // Only an overflow page changes.
                3 | 4 => format!(
                    "UPDATE t SET v = substr(v, 1, 8000) || printf('%.1000c', 'z') WHERE k = {}",
                    key / 100 * 100
                ),
                5 => "ALTER TABLE t RENAME TO w; ALTER TABLE u RENAME TO t; ALTER TABLE w RENAME TO u".into(),
                _ => format!("DELETE FROM u WHERE k > {key}"),
            }
        };
        let write = (0..=round % 3).map(|_| change()).collect::<Vec<_>>().join(";");
        Fixture::new(&setup, &write, None).open(|comparison| {
            let ranges = comparison.pair("t").unwrap().and_then(|pair| pair.rowids);
            skipped += usize::from(ranges.is_some_and(|[old, _]| !old.contains(&(i64::MIN..=i64::MAX))));
            let found = comparison.compare(&[]).unwrap();
            comparison.changed = None;
            assert_eq!(found, comparison.compare(&[]).unwrap(), "{definition}: {write}");
        });
    }
    assert!(skipped > 25, "only {skipped} comparisons have left rows out");
}
