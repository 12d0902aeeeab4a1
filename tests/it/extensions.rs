//! SQLite extensions, from files, directories and archives.

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::node::{Node, write_config};
use harness::programs;
use serde_json::json;

/// An extension that adds the SQL function `twice`. It needs no SQLite headers: it calls SQLite's functions by their
/// positions in the API table, which never change.
const SOURCE: &str = r#"
    typedef void (*function)(void);
    static const function *api;

    static void twice(void *context, int count, void **arguments) {
        long long n = ((long long (*)(void *))api[107])(arguments[0]); /* sqlite3_value_int64 */
        ((void (*)(void *, long long))api[83])(context, 2 * n);        /* sqlite3_result_int64 */
    }

    int sqlite3_extension_init(void *db, char **message, const void *routines) {
        api = routines;
        return ((int (*)(void *, const char *, int, int, void *, void *, void *, void *))api[45]) /* sqlite3_create_function */
            (db, "twice", 1, 0x801, 0, (void *)twice, 0, 0);
    }
"#;

/// Builds the extension in `directory`, and returns its path.
pub fn build(directory: &Path) -> String {
    fs::write(directory.join("twice.c"), SOURCE).unwrap();
    run("cc", &["-shared", "-fPIC", "-o", "twice.so", "twice.c"], directory);
    directory.join("twice.so").to_str().unwrap().into()
}

fn run(program: &str, arguments: &[&str], directory: &Path) {
    let status = Command::new(program).args(arguments).current_dir(directory).status().unwrap();
    assert!(status.success(), "{program} {arguments:?}");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs python3: `cargo xtask test` runs it")]
fn extensions_are_loaded_on_every_connection() {
    let build = tempfile::tempdir().unwrap();
    self::build(build.path());
    fs::create_dir(build.path().join("directory")).unwrap();
    fs::copy(build.path().join("twice.so"), build.path().join("directory/twice.so")).unwrap();
    run("tar", &["czf", "archive.tar.gz", "twice.so"], build.path());
    run("tar", &["czf", "dot.tar.gz", "-C", "directory", "."], build.path());
    run("python3", &["-m", "zipfile", "-c", "archive.zip", "twice.so"], build.path());
    for kind in ["twice.so", "directory", "archive.tar.gz", "dot.tar.gz", "archive.zip"] {
        let directory = tempfile::tempdir().unwrap();
        let path = build.path().join(kind);
        let mut node = Node::new(directory.path(), &["-extensions-path", path.to_str().unwrap()]);
        node.start();
        node.execute("CREATE TABLE t(a)");
        node.execute("INSERT INTO t VALUES (twice(21))");
        assert_eq!(node.query("SELECT a, twice(a) FROM t"), [json!([42, 84])], "{kind}");
        assert_eq!(node.post("/db/load", "INSERT INTO t VALUES (twice(1))").status, 200);
        let backup = node.request("GET", "/db/backup", &[], Vec::new()).into_body();
        assert_eq!(node.post("/db/load", backup).status, 200);
        node.execute("INSERT INTO t VALUES (twice(2))");
        assert_eq!(node.query("SELECT sum(a) FROM t"), [json!([48])], "{kind}");
        assert_eq!(node.request("GET", "/db/backup?fmt=sql", &[], Vec::new()).status(), 200);
        let steps = ["BEGIN", "SELECT twice(4)"].map(|sql| json!({"stmt": {"sql": sql}}));
        let results = node.post("/v1/batch", json!({"batch": {"steps": steps}}).to_string()).json();
        assert_eq!(results["result"]["step_results"][1]["rows"][0][0]["value"], "8");
        let status = node.request("GET", "/status", &[], Vec::new()).into_body();
        let status: serde_json::Value = serde_json::from_slice(&status).unwrap();
        assert_eq!(status["extensions"]["names"], json!(["twice.so"]));
        assert_eq!(status["store"]["sqlite3"]["extensions"], json!(["twice.so"]));
    }
}

#[test]
fn an_extension_may_replace_an_added_function() {
    let directory = tempfile::tempdir().unwrap();
    for (name, arguments) in [("median", 1), ("regexp", -1)] {
        fs::write(directory.path().join("own.c"), SOURCE.replace(r#""twice", 1"#, &format!("{name:?}, {arguments}")))
            .unwrap();
        run("cc", &["-shared", "-fPIC", "-o", &format!("{name}.so"), "own.c"], directory.path());
    }
    let node =
        Node::started(&["-extensions-path", &format!("{0}/median.so,{0}/regexp.so", directory.path().display())]);
    node.execute("CREATE TABLE t AS SELECT median(2), 1 REGEXP 3");
    assert_eq!(node.query("SELECT *, median(4), 1 REGEXP 5 FROM t"), [json!([4, 6, 8, 10])]);
}

#[test]
fn what_is_no_extension_is_refused_with_its_name() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("text.so");
    fs::write(&path, "no library").unwrap();
    let refusal = |path: &Path| {
        let node = Node::new(directory.path(), &["-extensions-path", path.to_str().unwrap()]);
        let output = node.command().output().unwrap();
        assert_eq!(output.status.code(), Some(1));
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let missing = directory.path().join("nothing.so");
    assert!(refusal(&missing).contains(&format!("extension path does not exist: {}", missing.display())));
    assert!(refusal(&path).contains("text.so"), "{}", refusal(&path));
    let junk = directory.path().join("junk");
    fs::write(&junk, "no library").unwrap();
    assert!(refusal(&junk).contains("isn't a loadable library: junk;"), "{}", refusal(&junk));
}

#[test]
fn a_recovery_point_needs_the_extensions_of_its_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let extension = build(directory.path());
    let sub = json!({"dir": directory.path().join("backups"), "name": "db"});
    let config = json!({"type": "file", "interval": "1h", "sub": sub, "history": {"every": "50ms"}});
    let config = write_config(directory.path(), "backup.json", &config);
    let mut node = Node::new(directory.path(), &["-extensions-path", &extension, "-auto-backup", &config]);
    node.start();
    node.execute("CREATE TABLE t(a)");
    let archive = |node: &Node| {
        let status = node.request("GET", "/status?key=auto_backups.history", &[], Vec::new()).into_body();
        serde_json::from_slice::<serde_json::Value>(&status).unwrap_or_default()
    };
    node.wait_until(|node| archive(node)["index"].as_u64() > Some(0));
    let before = archive(&node)["index"].as_u64();
    node.execute("INSERT INTO t VALUES (twice(21))");
    node.wait_until(|node| archive(node)["index"].as_u64() > before);
    let archive = archive(&node);
    let at = format!("{}/{}", archive["line"].as_str().unwrap(), archive["index"]);
    let file = directory.path().join("restored.db");
    let restore = |flags: &[&str]| {
        let mut command = Command::new(programs::rqlited());
        command.args(flags).args(["-restore-from", &config, "-at", &at]).arg(&file).output().unwrap()
    };
    let said = String::from_utf8(restore(&[]).stderr).unwrap();
    assert!(said.contains("with the -extensions-path of the cluster"), "{said}");
    let output = restore(&["-extensions-path", &extension]);
    assert!(output.status.success(), "{output:?}");
    let value = rusqlite::Connection::open(&file).unwrap().query_row("SELECT a FROM t", [], |row| row.get::<_, i64>(0));
    assert_eq!(value, Ok(42));
}

/// A module whose tables are declared WITHOUT ROWID and have a shadow table, like those of sqlite-vec with a named key.
/// They are always empty.
const KEYED_MODULE: &str = r#"
    #include <stdlib.h>
    static void *const *api;

    static int connect(void *db, void *data, int count, char **arguments, void **table, char **message) {
        *table = calloc(1, 64);
        return ((int (*)(void *, const char *))api[50])(db, "CREATE TABLE x(id PRIMARY KEY, v) WITHOUT ROWID"); /* declare_vtab */
    }
    static int open(void *table, void **cursor) { return !(*cursor = calloc(1, 64)); }
    static int release(void *object) { return free(object), 0; }
    static int ok() { return 0; }
    static int yes() { return 1; }
    static int is_shadow(const char *suffix) { return *suffix == 'd'; }

    static struct { int version; void *methods[23]; } module =
        {3, {connect, connect, ok, release, release, open, release, ok, ok, yes, ok, [22] = is_shadow}};

    int sqlite3_extension_init(void *db, char **message, void *routines) {
        api = routines;
        return ((int (*)(void *, const char *, void *, void *))api[47])(db, "keyed", &module, 0); /* create_module */
    }
"#;

#[test]
fn an_undo_works_beside_a_virtual_table_without_rowids() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("keyed.c"), KEYED_MODULE).unwrap();
    run("cc", &["-shared", "-fPIC", "-o", "keyed.so", "keyed.c"], directory.path());
    let node = Node::started(&["-extensions-path", directory.path().join("keyed.so").to_str().unwrap()]);
    node.execute("CREATE TABLE v_data(a); CREATE VIRTUAL TABLE v USING keyed; CREATE TABLE t AS SELECT 7");
    let index = &node.post("/db/execute?raft_index", r#"["DELETE FROM t"]"#).json()["raft_index"];
    let undone = node.post(&format!("/db/restore?write={index}"), "");
    assert_eq!(node.query("SELECT * FROM t"), [json!([7])], "{}", undone.text());

    // An unknown module may keep data in a table that it doesn't declare.
    let index = &node.post("/db/execute?raft_index", r#"["CREATE TABLE v_vector_chunks(a)"]"#).json()["raft_index"];
    let refused = node.post(&format!("/db/restore?write={index}&table=v"), "");
    assert!(refused.status == 400 && refused.text().contains("may keep data in v_vector_chunks"), "{}", refused.text());
    let index =
        &node.post("/db/execute?raft_index", r#"["INSERT INTO v_vector_chunks VALUES(1)"]"#).json()["raft_index"];
    node.execute("INSERT INTO v_vector_chunks VALUES(2)");
    let refused = node.post(&format!("/db/restore?write={index}"), "").text();
    assert!(refused.contains("v_vector_chunks has been written to since"), "{refused}");
}
