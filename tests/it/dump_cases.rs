//! Loads each database of `fixtures/dumps`, dumps it, and restores the dump, both with /db/load and with the stock
//! sqlite3 shell. Also loads the dumps that rqlite has written of it.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use harness::node::Node;
use harness::programs::program;

use crate::database_content::Content;
use crate::system_sqlite;

/// The cases in which rqlite's dump can't be loaded, or loses rows or parts of strings.
const BROKEN: &[&str] = &["02", "07", "16", "17", "21", "22"];

/// The cases in which rqlite's dump lacks a part of the data, so that no load can restore it.
const INCOMPLETE: &[&str] = &["04", "16", "17", "21"];

/// Returns the exact bytes that our dump of a case must have. That is rqlite's dump, except that we keep the sign of a
/// negative zero.
fn expected(case: &Path) -> String {
    let rqlite = fs::read_to_string(case.with_extension("rqlite-dump.sql")).unwrap();
    rqlite.replace(r#""r" VALUES(3,0.0,0.0)"#, r#""r" VALUES(3,-0.0,-0.0)"#)
}

fn cases() -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/dumps");
    let mut paths: Vec<_> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| !path.to_str().unwrap().ends_with("-dump.sql"));
    paths.sort();
    assert_eq!(paths.len(), 28);
    paths
}

fn database(path: &Path, sql: &str) {
    let _ = fs::remove_file(path);
    let connection = rusqlite::Connection::open(path).unwrap();
    connection.execute_batch(sql).unwrap();
    // An empty file can't be loaded. This gives it a first page.
    if fs::metadata(path).unwrap().len() == 0 {
        connection.execute_batch("PRAGMA user_version=0; VACUUM").unwrap();
    }
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs sqlite3: `cargo xtask test` runs it")]
fn every_case_comes_back() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let mut node = Node::new(directory.path(), &[]);
    node.start();
    database(&path("empty"), "");
    let get = |node: &Node, url: &str, to: &str| {
        fs::write(path(to), node.request("GET", url, &[], vec![]).body()).unwrap();
    };
    for case in cases() {
        let name = case.file_stem().unwrap().to_str().unwrap();
        database(&path("original"), &fs::read_to_string(&case).unwrap());
        let original = Content::of(&path("original"));
        let loaded = node.post("/db/load", fs::read(path("original")).unwrap());
        assert_eq!(loaded.text(), r#"{"results":[]}"#, "{name}");
        get(&node, "/db/backup?fmt=delete", "backup");
        assert_eq!(Content::of(&path("backup")), original, "{name}");
        get(&node, "/db/backup?fmt=sql", "dump.sql");
        if !BROKEN.contains(&&name[..2]) {
            assert_eq!(fs::read_to_string(path("dump.sql")).unwrap(), expected(&case), "{name}");
        }

        assert_eq!(node.post("/db/load", fs::read(path("empty")).unwrap()).text(), r#"{"results":[]}"#);
        let loaded = node.post("/db/load", fs::read(path("dump.sql")).unwrap());
        assert!(loaded.is_success(), "{name}: {}", loaded.text());
        get(&node, "/db/backup?fmt=delete", "restored");
        assert_eq!(Content::of(&path("restored")), original, "{name}");

        // For virtual tables, there are also the forms of rqlite before v10.11.2, and of our releases up to 0.5.0, which
        // is that of sqlite3.
        let mut forms = Vec::from_iter((!INCOMPLETE.contains(&&name[..2])).then_some("rqlite-dump.sql"));
        if case.with_extension("rqlite-10.3-dump.sql").exists() {
            forms.extend(["rqlite-10.3-dump.sql", "sqlite3-dump.sql"]);
        }
        for form in forms {
            assert_eq!(node.post("/db/load", fs::read(path("empty")).unwrap()).text(), r#"{"results":[]}"#);
            let loaded = node.post("/db/load", fs::read(case.with_extension(form)).unwrap());
            assert!(loaded.is_success(), "{name}.{form}: {}", loaded.text());
            get(&node, "/db/backup?fmt=delete", "restored");
            assert_eq!(Content::of(&path("restored")), original, "{name}.{form}");
        }

        let _ = fs::remove_file(path("stock"));
        let dump = File::open(path("dump.sql")).unwrap();
        let output = program("sqlite3").arg("-bail").arg(path("stock")).stdin(dump).output().unwrap();
        assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
        // Older versions drop the sign of a zero in a REAL column, and even older ones may be wrong in the last bit.
        if name.starts_with("04") && system_sqlite::version() < 3_055_000 {
            let tolerance = u64::from(!system_sqlite::reads_numbers_exactly());
            original.assert_almost(&Content::of(&path("stock")), tolerance, name);
        } else {
            assert_eq!(Content::of(&path("stock")), original, "{name}, by sqlite3");
        }
    }
}
