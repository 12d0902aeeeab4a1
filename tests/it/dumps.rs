//! Dumps of databases that `tests/it/random_dumps.rs` doesn't generate, loads into databases that aren't new, and the
//! loads that are refused.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use harness::node::Node;
use harness::programs;
use tempfile::TempDir;

use crate::system_sqlite::{self, exactly};

const HEADER: &str = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n";

/// Returns the dump of the node's database. `parameters` begin with `&`.
#[track_caller]
pub fn dump(node: &Node, parameters: &str) -> Vec<u8> {
    let answer = node.request("GET", &format!("/db/backup?fmt=sql{parameters}"), &[], Vec::new());
    assert_eq!(answer.status(), 200, "{}", String::from_utf8_lossy(answer.body()));
    answer.into_body()
}

pub fn file_of(node: &Node) -> Vec<u8> {
    node.request("GET", "/db/backup?fmt=delete", &[], Vec::new()).into_body()
}

#[track_caller]
pub fn load(node: &Node, body: &[u8]) {
    let answer = node.post("/db/load", body);
    assert!(answer.is_success(), "{}", answer.text());
}

fn make_new(node: &Node) {
    static NEW: LazyLock<Vec<u8>> = LazyLock::new(|| {
        system_sqlite::create(&tempfile::tempdir().unwrap().path().join("new"), "PRAGMA user_version=0; VACUUM;")
    });
    load(node, &NEW);
}

#[track_caller]
pub fn load_into_new(node: &Node, dump: &[u8]) {
    make_new(node);
    load(node, dump);
}

/// A node that enforces foreign keys, and a directory for the files of stock SQLite.
struct Setup {
    node: Node,
    directory: TempDir,
}

impl Setup {
    fn new() -> Setup {
        let directory = tempfile::tempdir().unwrap();
        let mut node = Node::new(directory.path(), &["-fk"]);
        node.start();
        Setup { node, directory }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Gives the node the database that stock SQLite makes of `script`.
    #[track_caller]
    fn begin_with(&self, script: impl AsRef<[u8]>) {
        load(&self.node, &system_sqlite::create(&self.path("original"), script));
    }

    /// Returns what stock SQLite finds in the node's database.
    #[track_caller]
    fn ask(&self, queries: &str) -> String {
        fs::write(self.path("of-node"), file_of(&self.node)).unwrap();
        system_sqlite::run(&self.path("of-node"), queries)
    }

    /// Checks that `queries` have the same answers after the database of `script` was dumped and loaded. Returns the
    /// dump.
    #[track_caller]
    fn comes_back(&self, script: impl AsRef<[u8]>, parameters: &str, queries: &str) -> String {
        self.begin_with(script);
        let want = system_sqlite::run(&self.path("original"), queries);
        let dump = dump(&self.node, parameters);
        load_into_new(&self.node, &dump);
        assert_eq!(self.ask(queries), want, "in the node");
        system_sqlite::create(&self.path("of-stock"), &dump);
        assert_eq!(system_sqlite::run(&self.path("of-stock"), queries), want, "in sqlite3");
        String::from_utf8_lossy(&dump).into()
    }
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs sqlite3: `cargo xtask test` runs it")]
fn rowids_come_back_at_the_limits() {
    let setup = Setup::new();
    let dump = setup.comes_back(
        "CREATE TABLE t(a); INSERT INTO t(rowid, a) VALUES(-9223372036854775808, 1), (-2, 2), (-1, 3), (0, 4), (1, 5), \
         (9223372036854775806, 6), (9223372036854775807, 7);
         CREATE TABLE hidden(rowid, _ROWID_, oid); INSERT INTO hidden VALUES(3, 3, 3), (1, 1, 1);
         CREATE TABLE \"\"(\"\"); INSERT INTO \"\"(rowid, \"\") VALUES(4, 4); CREATE TABLE pragma_table_info(a);",
        "",
        "SELECT rowid, * FROM t; SELECT * FROM hidden; SELECT rowid, * FROM \"\";",
    );
    assert!(dump.contains("INSERT INTO \"t\"(rowid,\"a\") VALUES(-2,2);\nINSERT INTO \"t\" VALUES(3);\n"), "{dump}");

    let columns: Vec<_> = (0..2000).map(|n| format!("c{n}")).collect();
    let wide = format!(
        "CREATE TABLE t({}); INSERT INTO t(rowid, c1999) VALUES(7, 'last'); CREATE TABLE u(a);",
        columns.join(",")
    );
    setup.comes_back(wide, "", "SELECT rowid, c1999 FROM t;");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs sqlite3: `cargo xtask test` runs it")]
fn odd_schemas_come_back() {
    let setup = Setup::new();
    let latin =
        b"CREATE TABLE \"gr\xfc\xdfe\"(\"\xe4\" DEFAULT 'M\xfcller'); INSERT INTO \"gr\xfc\xdfe\"(rowid) VALUES(3);
                  CREATE VIEW v AS SELECT rowid, hex(\"\xe4\") FROM \"gr\xfc\xdfe\";";
    setup.comes_back(latin, "", "SELECT * FROM v; SELECT hex(sql) FROM sqlite_schema;");
    setup.comes_back(
        ".dbconfig defensive off
         CREATE TABLE t(a); INSERT INTO t VALUES(1); CREATE VIEW v AS SELECT 2; PRAGMA writable_schema=ON;
         CREATE TABLE sqlite_mine(a); INSERT INTO sqlite_mine VALUES(3);
         UPDATE sqlite_schema SET sql = sql || ' /* never closed' WHERE name = 'v';",
        "",
        "SELECT * FROM t, v, sqlite_mine;",
    );
    let counters = "SELECT * FROM sqlite_sequence ORDER BY name;";
    let counted = |name: &str| {
        format!("CREATE TABLE {name}(id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO {name} VALUES(1);")
    };
    setup.comes_back(counted("a") + &counted("z") + "UPDATE z SET id = 9;", "", counters);
    setup.comes_back(counted("a") + "DROP TABLE a; INSERT INTO sqlite_sequence VALUES('later', 1000);", "", counters);
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs sqlite3: `cargo xtask test` runs it")]
fn virtual_tables_are_created_by_their_modules() {
    let setup = Setup::new();
    let dump = setup.comes_back(
        "CREATE TABLE z(body); INSERT INTO z VALUES('one'); CREATE VIEW y AS SELECT rowid AS rowid, body FROM z;
         CREATE VIRTUAL TABLE a USING fts4(content=z); INSERT INTO a(a) VALUES('rebuild');
         CREATE VIRTUAL TABLE b USING fts4(content=y); INSERT INTO b(b) VALUES('rebuild');
         CREATE VIRTUAL TABLE c USING fts3(body); INSERT INTO c VALUES('one'); INSERT INTO c(c) VALUES('automerge=2');
         CREATE TABLE d_content(body); INSERT INTO d_content VALUES('one');
         CREATE VIRTUAL TABLE d USING fts5(body, content=d_content); INSERT INTO d(d) VALUES('rebuild');",
        "",
        "SELECT * FROM a, b, c, d WHERE a MATCH 'one' AND b MATCH 'one' AND c MATCH 'one' AND d MATCH 'one';
         SELECT * FROM c_stat;",
    );
    assert!(!dump.contains("writable_schema"), "{dump}");

    let dump = setup.comes_back(
        ".dbconfig defensive off
         CREATE VIRTUAL TABLE a USING fts5(body); INSERT INTO a VALUES('one'); PRAGMA writable_schema=ON;
         INSERT INTO sqlite_schema VALUES('table', 'm', 'm', 0, 'CREATE VIRTUAL TABLE m USING missing(x)');",
        "",
        "SELECT * FROM a('one'); SELECT sql FROM sqlite_schema WHERE name = 'm';",
    );
    assert!(dump.contains("\nCREATE VIRTUAL TABLE a ") && !dump.contains("\nCREATE VIRTUAL TABLE m "), "{dump}");
}

/// SQLite's own conversions between real numbers and text have to be exact for this.
#[test]
#[cfg_attr(not(has_programs), ignore = "needs sqlite3: `cargo xtask test` runs it")]
fn real_numbers_keep_every_bit() {
    let setup = Setup::new();
    let bits = (0..20_000u64).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15)).chain((0..64).map(|n| 1 << n));
    let values: Vec<_> = bits.map(|bits| format!("(ieee754_from_blob(X'{bits:016x}'))")).collect();
    setup.begin_with(format!("CREATE TABLE t(a); INSERT INTO t VALUES{};", values.join(",")));
    let query = format!("SELECT {} FROM t;", exactly("a"));
    let want = setup.ask(&query);
    load_into_new(&setup.node, &dump(&setup.node, ""));
    let got = setup.ask(&query);
    assert_eq!(want.lines().zip(got.lines()).find(|(want, got)| want != got), None);
    assert_eq!(want.len(), got.len());
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs sqlite3: `cargo xtask test` runs it")]
fn some_tables_come_with_what_belongs_to_them_only() {
    let setup = Setup::new();
    let script = "CREATE TABLE a(id INTEGER PRIMARY KEY AUTOINCREMENT); CREATE TABLE b(id INTEGER PRIMARY KEY AUTOINCREMENT);
                  INSERT INTO a VALUES(1), (9); DELETE FROM a WHERE id = 9; INSERT INTO b VALUES(2);
                  CREATE INDEX ia ON A(id); CREATE INDEX ib ON b(id); CREATE VIEW v AS SELECT * FROM b;
                  CREATE TRIGGER ta AFTER DELETE ON A BEGIN SELECT 1; END;
                  CREATE VIRTUAL TABLE f USING fts5(body); CREATE VIRTUAL TABLE f_2 USING fts5(body); CREATE TABLE f_notes(a);
                  INSERT INTO f VALUES('word'); CREATE VIRTUAL TABLE terms USING fts5vocab(f, row); PRAGMA user_version=3;";
    let text = setup.comes_back(script, "&tables=terms", "SELECT * FROM terms;");
    assert!(!text.contains("f_2") && !text.contains("f_notes"), "{text}");

    setup.begin_with(script);
    let some = dump(&setup.node, "&tables=A,v");
    insta::assert_snapshot!(String::from_utf8_lossy(&some), @r#"
    PRAGMA foreign_keys=OFF;
    BEGIN TRANSACTION;
    CREATE TABLE a(id INTEGER PRIMARY KEY AUTOINCREMENT);
    INSERT INTO "a" VALUES(1);
    DELETE FROM "sqlite_sequence" WHERE name='a';
    INSERT INTO "sqlite_sequence" VALUES('a',9);
    CREATE INDEX ia ON A(id);
    CREATE VIEW v AS SELECT * FROM b;
    CREATE TRIGGER ta AFTER DELETE ON A BEGIN SELECT 1; END;
    COMMIT;
    "#);
    setup.node.execute("DROP TABLE a");
    setup.node.execute("DROP VIEW v");
    load(&setup.node, &some);
    assert_eq!(setup.ask("SELECT * FROM sqlite_sequence ORDER BY name;"), "a|9\nb|2\n");

    // The table is still there, so nothing of its dump may be added to it.
    let answer = setup.node.post("/db/load", dump(&setup.node, "&tables=f")).text();
    assert!(answer.contains("already exists"), "{answer}");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs sqlite3: `cargo xtask test` runs it")]
fn texts_never_change_with_the_encoding() {
    let setup = Setup::new();
    let database = |encoding: &str, value: &str| {
        format!("PRAGMA encoding='{encoding}'; CREATE TABLE t(a); INSERT INTO t VALUES({value});")
    };
    let valid = "char(233, 13, 10, 0, 92)";
    for (from, to, value, is_loaded) in [
        ("UTF-8", "UTF-16le", valid, true),
        ("UTF-16be", "UTF-8", valid, true),
        ("UTF-16le", "UTF-16le", "CAST(X'00D84100' AS TEXT)", true),
        ("UTF-16le", "UTF-8", "CAST(X'00D84100' AS TEXT)", false),
        ("UTF-8", "UTF-16le", "CAST(X'41FF' AS TEXT)", false),
        ("UTF-8", "UTF-16be", "char(65535)", false),
    ] {
        setup.begin_with(database(from, value));
        let dump = dump(&setup.node, "");
        setup.begin_with(format!("PRAGMA encoding='{to}'; CREATE TABLE other(a);"));
        let answer = setup.node.post("/db/load", dump);
        if is_loaded {
            assert_eq!(setup.ask(&format!("SELECT a = {value} FROM t;")), "1\n", "{from} to {to}: {}", answer.text());
        } else {
            assert!(
                answer.status == 400 && answer.text().contains(&format!("for a {from} database")),
                "{}",
                answer.text()
            );
        }
    }
}

/// Earlier versions wrote the bytes of each string into the dump unescaped, even if they weren't valid UTF-8.
#[test]
#[cfg_attr(not(has_programs), ignore = "needs sqlite3: `cargo xtask test` runs it")]
fn older_dumps_load_byte_for_byte() {
    let setup = Setup::new();
    let older = |name: &str, value: &[u8]| {
        [format!("{HEADER}CREATE TABLE t(a);\nINSERT INTO {name} VALUES('").as_bytes(), value, b"');\nCOMMIT;\n"]
            .concat()
    };
    for (value, want) in [(b"\xc3\xbc,\xfc".as_slice(), "C3BC2CFC\n"), (b"\xc3\xbc\x01\xfc", "C3BC01FC\n")] {
        make_new(&setup.node);
        let answer = setup.node.post("/db/load", older("\"t\"", value)).text();
        assert!(answer.contains(r#""warnings":["line 4 of the dump isn't UTF-8"#), "{answer}");
        assert_eq!(setup.ask("SELECT hex(a) FROM t;"), want);
    }
    // An editor may have saved this one in a code page.
    let latin = older("\"t\"", b"M\xfcller");
    make_new(&setup.node);
    assert!(setup.node.post("/db/load", latin.clone()).text().contains("add ?encoding=utf-8"));
    assert!(setup.node.post("/db/load?encoding=utf-8", latin).is_success());
    assert_eq!(setup.ask("SELECT hex(a) FROM t;"), "4DFC6C6C6572\n");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs sqlite3: `cargo xtask test` runs it")]
fn a_dump_that_is_cut_anywhere_changes_nothing() {
    let setup = Setup::new();
    setup.begin_with("PRAGMA user_version=3; CREATE TABLE t(a); INSERT INTO t VALUES('x');");
    let dump = dump(&setup.node, "");
    make_new(&setup.node);
    for length in 1..dump.len() - ";\n".len() {
        let answer = setup.node.post("/db/load", &dump[..length]);
        assert!(!answer.is_success(), "{:?}: {}", String::from_utf8_lossy(&dump[..length]), answer.text());
    }
    assert_eq!(setup.ask("PRAGMA user_version; SELECT count(*) FROM sqlite_schema;"), "0\n0\n");
}

/// An SQL text of more than 16 MiB is loaded by a different code path.
#[test]
#[cfg_attr(not(has_programs), ignore = "needs sqlite3: `cargo xtask test` runs it")]
fn the_shell_restores_a_long_dump() {
    let setup = Setup::new();
    setup.begin_with(
        "PRAGMA user_version=3; CREATE TABLE t(body, data); CREATE VIRTUAL TABLE f USING fts5(body, content=t);
         INSERT INTO t(rowid, body, data) VALUES(5, 'word', zeroblob(9000000)), (7, CAST(X'FF' AS TEXT), -0.0);
         INSERT INTO f(f) VALUES('rebuild');",
    );
    let whole = dump(&setup.node, "");
    assert!(whole.len() > 16 << 20);
    fs::write(setup.path("long.sql"), whole).unwrap();
    make_new(&setup.node);
    let mut shell = Command::new(programs::rqlite());
    shell.args(["-p", setup.node.port(), ".restore long.sql"]).current_dir(setup.directory.path());
    let output =
        shell.env("HOME", setup.directory.path()).env_remove("RQLITE_HOST").stdin(Stdio::null()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let queries = ".sha3sum t\nPRAGMA user_version; SELECT rowid, body FROM f('word');";
    assert_eq!(setup.ask(queries), system_sqlite::run(&setup.path("original"), queries));
}
