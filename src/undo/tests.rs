//! Undoes writes, with each kind of table, while others go on writing.
#![allow(clippy::disallowed_methods)]

mod merging;

use std::fmt::Write;
use std::fs;
use std::sync::Arc;

use tempfile::TempDir;

use super::report::{SAMPLES, VALUE_BYTES_MAX};
use super::states::{BEFORE, NOW};
use super::*;
use rqlite_db::authorizer::Role;
use rqlite_db::command::Limits;
use rqlite_db::connection::Connection;
use rqlite_db::image::Image;
use rqlite_db::outcome::Precision;
use rqlite_db::past::DatabaseFile;
use rqlite_db::table_set::TableSet;
use rqlite_db::undo::{Counting, PlanSource};
use rqlite_db::value::Value;
use rqlite_db::{Writer, changes, setup};

const PAGE: usize = 4096;

struct InMemory(Vec<u8>, String);

impl Image for InMemory {
    fn page_size(&self) -> usize {
        PAGE
    }

    fn page_count(&self) -> u32 {
        (self.0.len() / PAGE) as u32
    }

    fn name(&self) -> Option<String> {
        Some(self.1.clone())
    }

    fn read(&self, first: u32, out: &mut [u8]) -> io::Result<()> {
        out.copy_from_slice(&self.0[(first as usize - 1) * PAGE..][..out.len()]);
        Ok(())
    }
}

/// Three states of a database: before a write, after it, and now.
struct Fixture {
    directory: TempDir,
    writer: Writer,
    has_after: bool,
    deletions: Deletions,
}

impl Fixture {
    /// `write` is what will be undone, and `later` is what other clients write after it. If `later` is `None`, there is
    /// no separate state `after`, and the undo reverts everything up to the present.
    fn new(setup: &str, write: &str, later: Option<&str>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        setup::initialize(&std::env::temp_dir());
        let connection = Connection::open(&directory.path().join("now"), "unix-excl", Role::Writer).unwrap();
        let mut writer = Writer::new(connection);
        writer.set_foreign_keys(true);
        let deletions = Deletions { in_step: deleted_from(write), since: TableSet::default() };
        let mut fixture = Self { directory, writer, has_after: later.is_some(), deletions };
        for (sql, name) in [(setup, "before"), (write, "after")] {
            fixture.execute(sql);
            fs::copy(fixture.path("now"), fixture.path(name)).unwrap();
        }
        fixture.write_later(later.unwrap_or_default());
        fixture
    }

    fn write_later(&mut self, sql: &str) {
        self.deletions.since |= deleted_from(sql);
        self.execute(sql);
    }

    /// Returns the database as it is, as a layer in a directory of its own.
    fn present(&self) -> (DatabaseFile, PathBuf) {
        let directory = tempfile::tempdir_in(self.directory.path()).unwrap().keep();
        let image = Arc::new(InMemory(fs::read(self.path("now")).unwrap(), directory.display().to_string()));
        (DatabaseFile::over(image, &*rqlite_os::world().disk, directory.join("now")).unwrap(), directory)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn execute(&mut self, sql: &str) {
        self.writer.connection().run(sql).unwrap_or_else(|error| panic!("{sql}: {error}"));
        self.writer.connection().run("PRAGMA wal_checkpoint(TRUNCATE)").unwrap();
    }

    fn open(&self) -> States {
        let world = rqlite_os::world();
        let (now, directory) = self.present();
        let before = self.path("before").into();
        let after = self.has_after.then(|| self.path("after").into());
        let disk = world.disk.clone();
        let vfs = DatabaseFile::world(&world, [&now]).disk.sqlite_vfs().into();
        let deletions = self.deletions;
        States::open(
            StateFiles { disk, vfs, before, after, now, directory, room: 1 << 30, deletions },
            StopGuard::default(),
        )
        .unwrap()
    }

    fn plan(&self, tables: &[&str]) -> Result<Proved, String> {
        let tables: Vec<String> = tables.iter().map(|name| name.to_string()).collect();
        let proved = prove(&self.open(), &tables).map_err(|error| error.to_string())?;
        proved.report.refusal.clone().map_or(Ok(proved), Err)
    }

    /// Applies the plan. Returns false if the plan has changed nothing because its checks failed.
    fn apply(&mut self, plan: PlanSource<'_>) -> bool {
        self.apply_settled(plan, &[])
    }

    fn apply_settled(&mut self, plan: PlanSource<'_>, settlement: &[u8]) -> bool {
        let executed =
            self.writer.undo(plan, settlement, Precision::Exact, Counting::ByTarget, &Limits::default()).unwrap();
        self.execute("");
        executed.inspect(|executed| assert_eq!(executed.error, None)).is_some()
    }

    /// Undoes the write. Returns the numbers of added, removed, changed and kept rows for each table, and the reasons
    /// why rows were kept.
    fn restore(&mut self, tables: &[&str]) -> Result<String, String> {
        let Proved { report, plan, .. } = self.plan(tables)?;
        assert!(plan.is_none_or(|plan| self.apply(PlanSource::Entry(&fs::read(plan).unwrap()))));
        Ok(summary(report))
    }

    /// Like `restore`, but `meanwhile` is written after the plan was made. `None`: the plan couldn't be settled, and
    /// nothing was undone.
    fn restore_during(&mut self, meanwhile: &str) -> Option<String> {
        let mut states = self.open();
        let Proved { report, plan, findings } = prove(&states, &[]).unwrap();
        self.write_later(meanwhile);
        let (plan, findings) = plan.zip(findings)?;
        let (report, settlement) = match settle(&mut states, findings, &plan, self.present().0, self.deletions).unwrap()
        {
            Settled::Outdated => return None,
            Settled::Unchanged => (report, Vec::new()),
            Settled::Revised(report, None) => return Some(summary(report)),
            Settled::Revised(report, Some(settlement)) => (report, fs::read(settlement).unwrap()),
        };
        assert!(self.apply_settled(PlanSource::File(&plan), &settlement), "{meanwhile}: the settled plan doesn't fit");
        Some(summary(report))
    }

    fn value(&self, sql: &str) -> String {
        self.writer.connection().value(sql).unwrap()
    }

    /// Whether the whole database is as it was before the write.
    fn is_back(&mut self) -> bool {
        let has_after = std::mem::replace(&mut self.has_after, false);
        let report = compare(&self.open()).unwrap();
        self.has_after = has_after;
        report == Report::default() && self.value("PRAGMA integrity_check") == "ok"
    }
}

fn deleted_from(sql: &str) -> TableSet {
    let mut tables = TableSet::default();
    for rest in sql.split("DELETE FROM ").skip(1) {
        tables |= TableSet::of(rest.split([' ', ';']).next().unwrap());
    }
    tables
}

fn summary(report: Report) -> String {
    let mut text = report.kept_schema.map_or(String::new(), |kept| format!("the schema stays: {};", kept.reason));
    for TableReport { name, counts: Counts { added, removed, changed, kept }, kept: rows, .. } in report.tables {
        let mut reasons: Vec<_> = rows.iter().map(|row| format!(", {}", row.reason)).collect();
        reasons.dedup();
        write!(text, "{name} {added} {removed} {changed} {kept}{};", reasons.concat()).unwrap();
    }
    text
}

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
        ("CREATE TABLE t(a TEXT, b, PRIMARY KEY(a COLLATE NOCASE)) WITHOUT ROWID", "t 1 1 2 0;"),
        ("CREATE TABLE t(a, b, c AS (a || b), d AS (upper(a)) STORED); CREATE INDEX i ON t(c)", "t 1 1 2 0;"),
        ("CREATE TABLE t(a TEXT UNIQUE ON CONFLICT REPLACE, b ANY) STRICT", "t 1 1 2 0;"),
        ("CREATE VIRTUAL TABLE t USING fts5(a, b)", "t 1 1 2 0;"),
        ("CREATE TABLE \"x\"\"y\"(a); CREATE TABLE t(a, b, \"se\"\"lect\" DEFAULT 1)", "t 1 1 2 0;"),
    ] {
        for later in [None, Some("")] {
            let mut fixture = Fixture::new(&format!("{create}; {rows}"), changes, later);
            assert_eq!(fixture.restore(&[]).as_deref(), Ok(want), "{create}");
            assert!(fixture.is_back(), "{create}");
            assert!(fixture.plan(&[]).unwrap().plan.is_none(), "{create}: there is something left to do");
        }
    }
}

/// Runs `cases` on the database that `setup` creates. Each case has a write, later writes, the expected summary, and a
/// query with its expected answer after the undo. Each case runs twice, and must end the same: with the later writes
/// before the plan, and with them between the plan and its settlement.
#[track_caller]
fn check(setup: &str, cases: &[[&str; 5]]) {
    for ([write, later, want, query, answer], is_meanwhile) in
        cases.iter().flat_map(|case| [(case, false), (case, true)])
    {
        let what = format!("{write}; {}: {later}", if is_meanwhile { "meanwhile" } else { "later" });
        let mut fixture = Fixture::new(setup, write, Some(if is_meanwhile { "" } else { later }));
        let settled = if is_meanwhile { fixture.restore_during(later) } else { None };
        assert_eq!(&settled.unwrap_or_else(|| fixture.restore(&[]).unwrap_or_else(|why| why)), want, "{what}");
        assert_eq!(&fixture.value(&format!("SELECT coalesce(({query}), '') || ''")), answer, "{what}");
        assert!(fixture.plan(&[]).map_or(true, |again| again.plan.is_none()), "{what}: it would be done twice");
    }
}

#[test]
fn an_added_row_is_not_gone_because_it_has_another_rowid() {
    let insert = "INSERT INTO t VALUES(2, 'b')";
    let count = "SELECT count(*) FROM t";
    let stays = "t 0 0 0 1, it was changed since;";
    for key in ["", "UNIQUE"] {
        check(
            &format!("CREATE TABLE t(a {key}, b); INSERT INTO t VALUES(1, 'a')"),
            &[
                [insert, "UPDATE t SET rowid = 9 WHERE a = 2", stays, count, "2"],
                [insert, "INSERT INTO t VALUES(3, 'c'); DELETE FROM t WHERE a = 2", "", count, "2"],
            ],
        );
    }
    check("CREATE TABLE t(a UNIQUE, b)", &[[insert, "REPLACE INTO t SELECT * FROM t", stays, count, "1"]]);
}

#[test]
fn what_others_have_written_since_stays() {
    let setup = "CREATE TABLE t(id INTEGER PRIMARY KEY, a UNIQUE); INSERT INTO t VALUES(1, 'a'), (2, 'b'), (3, 'c')";
    let rows = "SELECT group_concat(id || a, ' ' ORDER BY id) FROM t";
    let swap =
        "UPDATE t SET a = 'x' WHERE id = 1; UPDATE t SET a = 'a' WHERE id = 2; UPDATE t SET a = 'b' WHERE id = 1";
    let moved = "t 0 0 0 2, another row has its key now, it may be the only copy of a row that can't go back;";
    check(
        setup,
        &[
            [
                "UPDATE t SET a = upper(a)",
                "UPDATE t SET a = 'x' WHERE id = 2",
                "t 0 0 2 1, it was changed since;",
                rows,
                "1a 2x 3c",
            ],
            [
                "UPDATE t SET a = upper(a)",
                "DELETE FROM t WHERE id = 2",
                "t 0 0 2 1, it was deleted since;",
                rows,
                "1a 3c",
            ],
            [
                "DELETE FROM t",
                "INSERT INTO t VALUES(9, 'b')",
                "t 2 0 0 1, its old values would violate a constraint now, such as UNIQUE;",
                rows,
                "1a 3c 9b",
            ],
            ["UPDATE t SET id = 9 WHERE id = 3", "INSERT INTO t VALUES(3, 'x')", moved, rows, "1a 2b 3x 9c"],
            [swap, "INSERT INTO t VALUES(4, 'd')", "t 0 0 2 0;", rows, "1a 2b 3c 4d"],
            [
                "DELETE FROM t",
                "DROP TABLE t",
                "t 0 0 0 3, its table was dropped or renamed, or has other columns now;",
                "SELECT 1",
                "1",
            ],
            ["DELETE FROM t", "ALTER TABLE t ADD b", "t 3 0 0 0;", rows, "1a 2b 3c"],
        ],
    );
}

#[test]
fn rows_without_a_key_are_found_by_their_values() {
    let setup = "CREATE TABLE t(a); INSERT INTO t VALUES('gap'), ('x'), ('y'), ('y'); DELETE FROM t WHERE rowid = 1";
    let rows = "SELECT group_concat(a, ' ' ORDER BY a) FROM t";
    let twin = "t 1 0 0 1, an equal row was added since, perhaps by an earlier undo;";
    check(
        setup,
        &[
            ["DELETE FROM t WHERE a = 'y'", "INSERT INTO t VALUES('new')", "t 2 0 0 0;", rows, "new x y y"],
            ["DELETE FROM t WHERE a = 'y'", "INSERT INTO t(rowid, a) VALUES(9, 'y')", twin, rows, "x y y"],
            ["UPDATE t SET a = upper(a)", "VACUUM", "t 0 0 3 0;", rows, "x y y"],
            ["INSERT INTO t VALUES('y')", "VACUUM", "t 0 1 0 0;", rows, "x y y"],
            ["INSERT INTO t VALUES('y')", "DELETE FROM t WHERE rowid = 5", "", rows, "x y y"],
        ],
    );
}

#[test]
fn rows_stay_with_those_that_they_refer_to() {
    let setup = "CREATE TABLE orders(id INTEGER PRIMARY KEY, customer REFERENCES customers ON DELETE CASCADE ON UPDATE CASCADE);
        CREATE TABLE customers(id INTEGER PRIMARY KEY, name, invited_by REFERENCES customers(id));
        INSERT INTO customers VALUES(1, 'Ada', NULL), (2, 'Bo', 1); INSERT INTO orders VALUES(1, 1), (2, 2), (3, 2)";
    let rows =
        "SELECT group_concat(o.id || coalesce(name, '?'), ' ') FROM orders o LEFT JOIN customers c ON c.id = customer";
    let import = "INSERT INTO customers VALUES(3, 'Cleo', 2), (4, 'Dan', 3); INSERT INTO orders VALUES(4, 3), (5, 4)";
    let stranger =
        "orders 0 0 0 2, the row that it refers to can't go back;customers 0 0 0 1, another row has its key now;";
    check(
        setup,
        &[
            [
                "DELETE FROM customers WHERE id = 2",
                "INSERT INTO orders VALUES(4, 1)",
                "orders 2 0 0 0;customers 1 0 0 0;",
                rows,
                "1Ada 2Bo 3Bo 4Ada",
            ],
            [
                "DELETE FROM customers WHERE id = 2",
                "INSERT INTO customers(name) VALUES('Cleo')",
                stranger,
                rows,
                "1Ada",
            ],
            [import, "", "orders 0 2 0 0;customers 0 2 0 0;", rows, "1Ada 2Bo 3Bo"],
            [
                import,
                "INSERT INTO orders VALUES(6, 4)",
                "orders 0 2 0 0;customers 0 0 0 2, another row refers to it;",
                rows,
                "1Ada 2Bo 3Bo 6Dan",
            ],
            [
                "DELETE FROM orders",
                "DELETE FROM customers WHERE id = 2",
                "orders 1 0 0 2, the row that it refers to is gone;",
                rows,
                "1Ada",
            ],
            ["UPDATE customers SET id = 7 WHERE id = 2", "", "orders 0 0 2 0;customers 1 1 0 0;", rows, "1Ada 2Bo 3Bo"],
        ],
    );
}

#[test]
fn changes_of_the_schema_go_back_exactly_or_not_at_all() {
    let setup = "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, a TEXT UNIQUE, b); CREATE INDEX i ON t(b); CREATE TABLE log(a);
        CREATE TABLE child(t REFERENCES t(id)); CREATE VIEW v AS SELECT a FROM t;
        CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO log VALUES(new.a); END;
        INSERT INTO t(a) VALUES('01'), ('02'), ('03'); DELETE FROM t WHERE id = 3";
    let rebuild =
        "DROP VIEW v; CREATE TABLE n(id INTEGER PRIMARY KEY, a INT); INSERT INTO n SELECT id, a FROM t; DROP TABLE t;
        ALTER TABLE n RENAME TO t; PRAGMA user_version=2";
    let swap = "ALTER TABLE t RENAME TO x; ALTER TABLE log RENAME TO t; ALTER TABLE x RENAME TO log";
    for write in [
        "DROP TABLE t",
        "ALTER TABLE t RENAME TO u",
        "ALTER TABLE t RENAME a TO c; DELETE FROM t WHERE id = 1",
        "DROP INDEX i; ALTER TABLE t DROP COLUMN b",
        "ALTER TABLE t ADD COLUMN c DEFAULT 1",
        "DROP TRIGGER g; INSERT INTO t(a) VALUES('04'); CREATE VIRTUAL TABLE f USING fts5(a)",
        "INSERT INTO t(a) VALUES('04'); DELETE FROM t WHERE a = '04'; DELETE FROM log WHERE a = '04'",
        rebuild,
        swap,
    ] {
        let mut fixture = Fixture::new(setup, write, Some(""));
        assert!(fixture.restore(&[]).is_ok() && fixture.is_back(), "{write}: {:?}", fixture.restore(&[]));
        assert!(fixture.plan(&[]).unwrap().plan.is_none(), "{write}");
        fixture.execute("INSERT INTO t(a) VALUES('new'); INSERT INTO child VALUES(4)");
        assert_eq!(fixture.value("SELECT group_concat(a) FROM log"), "01,02,03,new", "{write}");
    }
    let again = "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, a TEXT UNIQUE, b)";
    let rename = "ALTER TABLE t RENAME TO u";
    let rows = "SELECT group_concat(a) FROM v";
    check(
        setup,
        &[
            ["DROP TABLE t", again, "t 2 0 0 0;", rows, "01,02"],
            [rename, "INSERT INTO child VALUES(1)", "", "SELECT a FROM t JOIN child ON t = id", "01"],
            [rename, again, "u can't get the name t back: one of the two was changed since", rows, "01,02"],
            [rename, "INSERT INTO u(a) VALUES('04')", "the table u has been written to since", rows, "01,02,04"],
            [rename, "CREATE VIEW w AS SELECT * FROM u", "the view w needs u, which would be missing", rows, "01,02"],
            // Only the dropped view is restored.
            [rebuild, "CREATE INDEX j ON t(a)", "the schema stays: the index j was added to t since;", rows, "1,2"],
            [
                rebuild,
                "PRAGMA user_version=3",
                "the schema stays: the user_version has been changed since;",
                rows,
                "1,2",
            ],
        ],
    );
}

#[test]
fn full_text_indexes_stay_in_step() {
    for options in ["content=t, content_rowid=id", "content=''"] {
        let setup = format!(
            "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, a, public); CREATE VIRTUAL TABLE f USING fts5(a, {options});
             CREATE TRIGGER gone AFTER DELETE ON t WHEN old.public BEGIN INSERT INTO f(f, rowid, a) VALUES('delete', old.id, old.a); END;
             CREATE TRIGGER come AFTER INSERT ON t WHEN new.public BEGIN INSERT INTO f(rowid, a) VALUES(new.id, new.a); END;
             INSERT INTO t(a, public) VALUES('some words', 1), ('secret words', 0), ('other words', 1)"
        );
        let found = "SELECT group_concat(rowid) FROM f('words')";
        let insert = "INSERT INTO t(a, public) VALUES('new words', 1)";
        let lagging = "the full-text index f can't be kept in step: t has been written to since";
        check(
            &setup,
            &[
                ["DELETE FROM t", "", "t 3 0 0 0;", found, "1,3"],
                ["DELETE FROM t", insert, "t 3 0 0 0;", found, "1,3,4"],
                [insert, insert, "t 0 1 0 0;", found, "1,3,5"],
                ["DROP TABLE f", "", "", found, "1,3"],
                ["ALTER TABLE f RENAME TO g", "", "", found, "1,3"],
                ["DROP TRIGGER come; DROP TABLE f", insert, lagging, "SELECT count(*) FROM t", "4"],
            ],
        );
        let mut fixture = Fixture::new(&setup, "DELETE FROM t", None);
        assert_eq!((fixture.restore(&["t"]).as_deref(), &*fixture.value(found)), (Ok("t 3 0 0 0;"), "1,3"));
    }
}

#[test]
fn a_virtual_table_that_triggers_feed_stays_in_step() {
    let feed = |rowid: &str| {
        format!(
            "CREATE VIRTUAL TABLE f USING fts5(a); CREATE TRIGGER come AFTER INSERT ON t BEGIN INSERT INTO f(rowid, a) VALUES({rowid}, new.a); END;
             CREATE TRIGGER change AFTER UPDATE OF a ON t BEGIN UPDATE f SET a=new.a WHERE a=old.a; END;"
        )
    };
    let table = "CREATE TABLE t(id INTEGER PRIMARY KEY, a, views);";
    let rows = "INSERT INTO t(id, a) VALUES(5, 'x'), (6, 'y')";
    let write = "UPDATE t SET a=a||a";
    let viewed = "UPDATE t SET views=1 WHERE id=5";
    let texts = "SELECT group_concat(a) FROM f";
    let deleted = "DELETE FROM t WHERE id=5";
    let gone = "it was deleted since";
    let follows = "triggers keep it in step with a row that can't go back";
    let setup = format!("{table}{}{rows}", feed("new.id"));
    check(
        &setup,
        &[
            [write, viewed, "t 0 0 2 0;f 0 0 2 0;", texts, "x,y"],
            [write, deleted, &format!("t 0 0 1 1, {gone};f 0 0 1 1, {follows};"), texts, "xx,y"],
        ],
    );
    check(
        &format!("{table}{}{rows}", feed("NULL")),
        &[[write, deleted, &format!("t 0 0 0 2, {gone}, {follows};f 0 0 0 2, {follows};"), texts, "xx,yy"]],
    );
    let newer = "f can't be kept in step with t: it was created since";
    check(&format!("{table}{rows}"), &[["DELETE FROM t", &feed("new.id"), newer, texts, ""]]);
    let mut fixture = Fixture::new(&setup, write, None);
    assert_eq!((fixture.restore(&["t"]).as_deref(), &*fixture.value(texts)), (Ok("t 0 0 2 0;f 0 0 2 0;"), "x,y"));
}

#[test]
fn what_the_rows_mean_is_kept() {
    let setup = "CREATE TABLE p(id INTEGER PRIMARY KEY, name, phone); CREATE TABLE c(p REFERENCES p);
        INSERT INTO p VALUES(1, 'Ada', NULL), (2, 'Ada L.', '555'); INSERT INTO c VALUES(1)";
    let merge = "UPDATE p SET phone='555' WHERE id=1; DELETE FROM p WHERE id=2";
    let phones = "SELECT group_concat(phone) FROM p";
    let replace = "DELETE FROM p; INSERT INTO p(name) VALUES('Eve')";
    let children = "SELECT count(*) FROM c";
    let moved =
        "p 0 0 0 2, it may have the only copy of a value from a row that can't go back, another row has its key now;";
    let replaced = "c 0 0 0 1, the row that it refers to may be another one now, which has got the same number;";
    let renamed = "the table x may have been renamed to y since";
    check(
        setup,
        &[
            [merge, "INSERT INTO p(name) VALUES('Bo')", moved, phones, "555"],
            ["DELETE FROM c", replace, replaced, children, "0"],
            ["DELETE FROM c", "UPDATE p SET name='Ava' WHERE id=1", "c 1 0 0 0;", children, "1"],
            [
                "DELETE FROM p WHERE id=2; INSERT INTO p(name) VALUES('Eve')",
                "INSERT INTO c VALUES(2)",
                "p 0 0 0 1, another row refers to it;",
                children,
                "2",
            ],
            [
                "INSERT INTO p VALUES(3, 'Bo', 1)",
                "UPDATE p SET id=9 WHERE id=3",
                "p 0 0 0 1, it was changed since;",
                children,
                "1",
            ],
            ["CREATE TABLE x(a)", "ALTER TABLE x RENAME TO y", renamed, children, "1"],
        ],
    );
}

#[test]
fn no_table_becomes_unusable() {
    let trigger = "CREATE TRIGGER copy AFTER INSERT ON p BEGIN INSERT INTO t VALUES(1, 2); END";
    let no_key = "statements on p would fail afterwards: foreign key mismatch - \"c\" referencing \"p\"";
    let no_column = "statements on p would fail afterwards: table t has 1 columns but 2 values were supplied";
    check(
        "CREATE TABLE p(k); CREATE TABLE t(a)",
        &[
            ["CREATE UNIQUE INDEX u ON p(k)", "CREATE TABLE c(k REFERENCES p(k))", no_key, "1", "1"],
            ["ALTER TABLE t ADD z", trigger, no_column, "1", "1"],
        ],
    );
}

#[test]
fn rows_stay_with_a_full_text_index_that_has_moved_on() {
    let setup = "CREATE TABLE t(a, views); CREATE VIRTUAL TABLE f USING fts5(a, content=t);
        INSERT INTO t(rowid, a) VALUES(5, 'some words'), (6, 'other words'); INSERT INTO f(f) VALUES('rebuild')";
    let rebuild = "INSERT INTO f(f) VALUES('rebuild')";
    let count = "SELECT count(*) FROM t";
    let missing = "the full-text index f can't be kept in step: it was written to while its texts were missing";
    let apart = "the full-text index f can't be kept in step: its texts would go back without their documents, or the other way round";
    let moved = "a full-text index knows the rows of t by their rowids, which a VACUUM may have changed since";
    check(
        setup,
        &[
            ["DELETE FROM t", "", "t 2 0 0 0;", count, "2"],
            ["DELETE FROM t", rebuild, apart, count, "0"],
            ["DROP TABLE t", &format!("CREATE TABLE t(a, views); {rebuild}"), apart, count, "0"],
            ["DELETE FROM t; ALTER TABLE t ADD COLUMN b", rebuild, apart, count, "0"],
            [
                "DROP TABLE t",
                "INSERT INTO f(f) VALUES('delete-all')",
                missing,
                "SELECT count(*) FROM pragma_table_list('t')",
                "0",
            ],
            ["UPDATE t SET views=1", rebuild, "t 0 0 2 0;", count, "2"],
            ["INSERT INTO t(a) VALUES('new words')", "VACUUM", moved, count, "3"],
        ],
    );
}

/// Another client writes after the trial, but before the nodes apply the plan.
#[test]
fn a_plan_does_nothing_if_what_it_relies_on_has_changed() {
    let setup = "CREATE TABLE p(id INTEGER PRIMARY KEY, a); CREATE TABLE c(p REFERENCES p); CREATE TABLE other(a);
        CREATE VIRTUAL TABLE f USING fts5(a, content=''); INSERT INTO p VALUES(1, 0.5), (2, 0.5); INSERT INTO c VALUES(1)";
    for (write, meanwhile, fits) in [
        ("UPDATE p SET a = 1.5", "INSERT INTO p VALUES(3, 0); INSERT INTO other VALUES(1); ANALYZE", true),
        ("UPDATE p SET a = 1.5", "UPDATE p SET a = 1.500000000001 WHERE id = 2", false),
        ("UPDATE p SET a = 1.5", "CREATE INDEX i ON p(a)", false),
        ("DELETE FROM p WHERE id = 2", "INSERT INTO p VALUES(2, 'new')", false),
        ("INSERT INTO p VALUES(3, 0)", "INSERT INTO c VALUES(3)", false),
        ("DELETE FROM c", "DELETE FROM p WHERE id = 1", false),
        ("CREATE TABLE new(a)", "INSERT INTO new VALUES(1)", false),
        ("ALTER TABLE other RENAME TO new", "INSERT INTO c VALUES(2)", true),
        ("ALTER TABLE other RENAME TO new", "INSERT INTO new VALUES(1)", false),
        ("ALTER TABLE other RENAME a TO b", "INSERT INTO other VALUES(1)", false),
        ("INSERT INTO f VALUES('one')", "INSERT INTO f VALUES('two')", false),
    ] {
        let mut fixture = Fixture::new(setup, write, Some(""));
        let plan = fixture.plan(&[]).unwrap().plan.unwrap();
        fixture.execute(meanwhile);
        let before = fs::read(fixture.path("now")).unwrap();
        assert_eq!(fixture.apply(PlanSource::File(&plan)), fits, "{write}; {meanwhile}");
        assert!(fits || fs::read(fixture.path("now")).unwrap() == before, "{write}; {meanwhile}");
        assert!(fixture.writer.connection().foreign_keys() && fixture.writer.connection().is_defensive().unwrap());
    }
}

#[test]
fn a_table_is_restored_beside_the_present_one() {
    let setup =
        "CREATE TABLE t(id INT PRIMARY KEY, a ANY, b TEXT AS (a || '!')) STRICT; INSERT INTO t(id, a) VALUES(7, '01')";
    let mut fixture = Fixture::new(setup, "DELETE FROM t", None);
    let plan = restore_beside(&fixture.open(), "T", "old t").unwrap().plan.unwrap();
    assert!(fixture.apply(PlanSource::File(&plan)));
    assert_eq!(fixture.value("SELECT concat_ws(' ', rowid, id, quote(a), b) FROM \"old t\""), "1 7 '01' 01!");
    for (table, name, why) in [("t", "old t", "there is a table old t already"), ("u", "v", "there is no table u")] {
        assert!(restore_beside(&fixture.open(), table, name).is_err_and(|error| error.to_string().starts_with(why)));
    }
}

#[test]
fn samples_are_few_and_short() {
    let setup = "CREATE TABLE t(id INTEGER PRIMARY KEY, a);
        INSERT INTO t WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 50) SELECT i, hex(zeroblob(1000)) FROM n";
    let fixture = Fixture::new(setup, "DELETE FROM t WHERE id <= 40; UPDATE t SET a = 'short' WHERE id > 41", None);
    let report = fixture.plan(&["t"]).unwrap().report;
    let [table] = &report.tables[..] else { panic!("{report:?}") };
    assert_eq!(table.counts, Counts { added: 40, removed: 0, changed: 9, kept: 0 });
    assert_eq!(table.columns, ["id", "a"]);
    assert_eq!(table.samples.len(), 2 * SAMPLES);
    let long = Value::Text(format!("{}…", "0".repeat(VALUE_BYTES_MAX)).into_bytes());
    assert_eq!(
        table.samples[0],
        Sample { change: Change::Added, row: vec![Value::Integer(1), long.clone()], now: None }
    );
    let now = Some(vec![Value::Integer(42), Value::Text("short".into())]);
    assert_eq!(table.samples[3], Sample { change: Change::Changed, row: vec![Value::Integer(42), long], now });
    let why = "there is no table x, neither now nor at this recovery point";
    assert_eq!(fixture.plan(&["t", "x"]).err().as_deref(), Some(why));
}

/// The expected result comes from an `EXCEPT` query, in which SQLite compares all rows.
#[test]
fn rows_in_equal_pages_are_left_out_and_no_others() {
    let numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1500)";
    let value = "CASE WHEN i % 50 = 0 THEN printf('%.9000c', 'x') ELSE printf('%.90c', 'y') END";
    let mut random = 7_u64;
    let mut draw = |below: u64| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) % below
    };
    let mut skipped = [0; 5];
    for round in 0..75 {
        let definition = [
            "t(k INTEGER PRIMARY KEY, v)",
            "t(k, v)",
            "t(k INT PRIMARY KEY, v)",
            "t(k PRIMARY KEY, v) WITHOUT ROWID",
            "t(k TEXT PRIMARY KEY, v) WITHOUT ROWID",
        ][round % 5];
        let setup = format!(
            "PRAGMA secure_delete={}; CREATE TABLE {definition}; {numbers} INSERT INTO t SELECT 2 * i - 1000, {value} FROM n;
             CREATE TABLE {}; INSERT INTO u SELECT * FROM t",
            draw(2),
            definition.replacen('t', "u", 1)
        );
        let mut change = || {
            let key = 2 * draw(1500) as i64 - 1000;
            let width = draw(300) as i64;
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
        let fixture = Fixture::new(&setup, &write, None);
        let states = fixture.open();
        let count = |rows: &str| states.value::<i64>(&format!("SELECT count(*) FROM {rows}")).unwrap();
        for sides in [[BEFORE, NOW], [NOW, BEFORE]] {
            let [from, to] = sides.map(|state| states.table(state, "t").unwrap());
            skipped[round % 5] +=
                usize::from(states.candidates(&from, &to).unwrap().is_some_and(|rows| count(&rows) < 700));
            let [all, others] =
                [&from, &to].map(|table| format!("SELECT {}, k, v FROM {} t", table.place("t"), table.path()));
            let found = states.differing(&from, Some(&to)).unwrap().map_or(0, |rows| count(&rows));
            assert_eq!(found, count(&format!("({all} EXCEPT {others})")), "{definition}: {write}");
        }
    }
    assert!(skipped.iter().all(|count| *count > 12), "only {skipped:?} comparisons have left rows out");
}

/// The pages are then as they were when the plan was made.
#[test]
fn a_value_that_is_rewritten_while_the_undo_is_planned_stays() {
    let setup = "CREATE TABLE t(v); INSERT INTO t VALUES(0), (0)";
    let mut fixture = Fixture::new(setup, "UPDATE t SET v = 1", Some(""));
    let mut states = fixture.open();
    states.keep_rewrites_in(&fixture.path("rewrites")).unwrap();
    let Proved { plan: Some(plan), findings: Some(findings), .. } = prove(&states, &[]).unwrap() else {
        panic!("no plan")
    };
    let row = |value| vec![changes::Value { kind: Some(changes::Kind::Integer(value)) }];
    let update = |number: i64, before, after| {
        let (table, columns) = ("t".into(), vec!["v".into()]);
        let operation = changes::Operation::Update.into();
        let change =
            changes::Change { operation, table, columns, old_row: 1, new_row: 1, before, after, ..Default::default() };
        ReplayedChange { write: ReplayedWrite { number, is_own: false, is_in_range: false }, change, is_alias: false }
    };
    let later = [update(1, row(1), row(0)), update(2, row(0), row(1))];
    findings.watched(&states, false).unwrap().note(&states, &later).unwrap();
    assert!(states.find_rewrites().unwrap());
    let settled = settle(&mut states, findings, &plan, fixture.present().0, fixture.deletions).unwrap();
    let Settled::Revised(report, Some(settlement)) = settled else { panic!("it isn't revised") };
    assert!(fixture.apply_settled(PlanSource::File(&plan), &fs::read(settlement).unwrap()));
    assert_eq!(summary(report), "t 0 0 1 1, it was changed since;");
    assert_eq!(fixture.value("SELECT group_concat(v) FROM t"), "1,0");
}
