//! The statements that applications send besides their queries, such as pragmas, work on every endpoint, or are refused
//! in a form that client libraries display.

use harness::node::{Node, get, write_config};
use serde_json::{Value, json};

use super::Stream;

/// Pragmas that only query a value, or set the value that applies anyway. Each is paired with the first value of its
/// answer.
const HARMLESS: [(&str, Option<&str>); 11] = [
    ("PRAGMA journal_mode", Some("wal")),
    ("PRAGMA main.journal_mode = 'WAL'", Some("wal")),
    ("PRAGMA locking_mode=NORMAL", Some("normal")),
    ("PRAGMA page_count", Some("2")),
    ("PRAGMA auto_vacuum", Some("0")),
    ("PRAGMA integrity_check", Some("ok")),
    ("PRAGMA quick_check(t)", Some("ok")),
    ("PRAGMA page_size=4096", None),
    ("PRAGMA encoding='UTF-8'", None),
    ("PRAGMA auto_vacuum=NONE", None),
    ("PRAGMA ignore_check_constraints=off", None),
];

#[test]
fn harmless_pragmas_are_answered_everywhere() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(v)");
    let text = |value: &Value| value.as_str().map(String::from).or(value.as_i64().map(|number| number.to_string()));
    for (sql, want) in HARMLESS {
        for (path, statements) in [
            // As in rqlite, this endpoint refuses a text that begins by setting the journal mode.
            ("/db/query", json!([format!("SELECT 1; {sql}")])),
            ("/db/request", json!([sql])),
            ("/db/request?transaction", json!([sql, "DELETE FROM t"])),
        ] {
            let answer = node.post(path, statements.to_string());
            assert!(answer.is_success(), "{path} {sql}: {}", answer.text());
            assert_eq!(text(&answer.json()["results"][0]["values"][0][0]).as_deref(), want, "{path} {sql}");
        }
        node.execute(&format!("DELETE FROM t; {sql}"));
        for begin in ["SELECT 1", "BEGIN; DELETE FROM t"] {
            let mut stream = Stream::new(&node);
            stream.script(begin);
            assert_eq!(stream.run(sql).expect(sql).first().and_then(|row| row[0].as_str()), want, "{begin}; {sql}");
            stream.script(if begin == "SELECT 1" { "" } else { "COMMIT" });
        }
    }
}

#[test]
fn what_runs_can_be_described_and_describing_changes_nothing() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(v)");
    let others = ["PRAGMA synchronous", "PRAGMA wal_autocheckpoint=1000", "PRAGMA mmap_size=1", "PRAGMA foreign_keys"];
    for (begin, more) in [
        ("SELECT 1", ["SELECT count(*) FROM dbstat", "SELECT * FROM pragma_page_count"]),
        ("BEGIN; CREATE TABLE u(v)", ["PRAGMA foreign_key_check(u)", "CREATE TEMP TABLE saved(v)"]),
    ] {
        let mut stream = Stream::new(&node);
        stream.script(begin);
        for sql in HARMLESS.map(|(sql, _)| sql).iter().chain(&others).chain(&more) {
            let results =
                stream.send(json!([{"type": "describe", "sql": sql}, {"type": "execute", "stmt": {"sql": sql}}]));
            let results = results.unwrap();
            assert!(results.iter().all(|result| result["type"] == "ok"), "{sql}: {results:?}");
            assert_eq!(results[0]["response"]["result"]["cols"], results[1]["response"]["result"]["cols"], "{sql}");
        }
        stream.send(json!([{"type": "describe", "sql": "PRAGMA foreign_keys=OFF"}])).unwrap();
        assert_eq!(stream.code("CREATE TABLE main.t(v)"), "SQLITE_ERROR");
        assert_eq!(stream.number("PRAGMA foreign_keys"), Ok(1));
    }
}

#[test]
fn a_missing_argument_is_an_error_and_writes_nothing() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t AS SELECT 'kept' AS v");
    for (statement, want) in [
        (json!(["UPDATE t SET v = ?"]), "not enough args to execute query: want 1 got 0"),
        (json!(["UPDATE t SET v = ? RETURNING v"]), "not enough args to execute query: want 1 got 0"),
        (json!(["UPDATE t SET v = :a || :b", {"a": "a"}]), "not enough args to execute query: want 2 got 1"),
    ] {
        for path in ["/db/execute", "/db/request"] {
            assert_eq!(node.post(path, json!([statement]).to_string()).json()["results"][0]["error"], want, "{path}");
        }
    }
    assert!(node.post("/db/load", "UPDATE t SET v = ?;").text().contains("not enough args"));
    assert_eq!(node.query("SELECT v FROM t"), [json!(["kept"])]);
}

#[test]
fn half_an_emoji_is_stored_as_the_replacement_character() {
    let node = Node::started(&[]);
    let body =
        r#"{"stmt": {"sql": "SELECT ? || '\ude00'", "args": [{"type": "text", "value": "\ud83d\ude00 \ud83d"}]}}"#;
    assert_eq!(node.post("/v1/execute", body).json()["result"]["rows"][0][0]["value"], "😀 \u{fffd}\u{fffd}");
}

#[test]
fn refusals_have_the_form_that_clients_show() {
    let directory = tempfile::tempdir().unwrap();
    let users = json!([{"username": "app", "password": "secret", "perms": ["all"]}, {"username": "*", "perms": ["ready", "execute"]}]);
    let node = Node::started(&["-auth", &write_config(directory.path(), "users.json", &users)]);
    for (token, body, status, why) in
        [("e30.e30.c2ln", "{}", 401, "JWT"), ("YXBwOnNlY3JldA==", "{", 400, "invalid JSON")]
    {
        let response =
            node.request("POST", "/v2/pipeline", &[("Authorization", &format!("Bearer {token}"))], body.into());
        assert_eq!(
            (response.status().as_u16(), response.headers()["content-type"].to_str().unwrap()),
            (status, "text/plain")
        );
        assert!(String::from_utf8_lossy(response.body()).contains(why));
    }
    assert!(get(&node, "/info").json().as_str().unwrap().contains("embedded replicas"));
    let answer = node
        .post("/db/execute?transaction", json!(["-- The first migration.\nPRAGMA journal_mode=DELETE"]).to_string());
    let failed = json!({"error": "disallowed pragma", "error_v2": {"message": "disallowed pragma"}});
    assert_eq!(answer.json(), json!({"results": [failed], "error": "disallowed pragma"}));
}

/// Returns a database file whose schema uses features that our SQLite lacks. `sql` is run with stand-ins that our
/// SQLite knows, and `replacements` then swaps each stand-in for the real name in the stored schema.
fn file_of_another_program(sql: &str, replacements: &[(&str, &str)]) -> Vec<u8> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("app.db");
    let connection = rusqlite::Connection::open(&path).unwrap();
    connection.execute_batch(&format!("{sql}; PRAGMA writable_schema=ON")).unwrap();
    for (stand_in, real) in replacements {
        connection.execute("UPDATE sqlite_schema SET sql = replace(sql, ?, ?)", [stand_in, real]).unwrap();
    }
    drop(connection);
    std::fs::read(path).unwrap()
}

#[test]
fn what_a_schema_lacks_here_is_named_at_the_load_and_when_it_is_needed() {
    let schema = "CREATE TABLE users(id TEXT PRIMARY KEY DEFAULT (ulid()), name TEXT COLLATE RTRIM, age);
        CREATE TABLE codes(code CHECK (sign(code)));
        CREATE VIRTUAL TABLE words USING fts5(text, tokenize=porter);
        CREATE VIEW slugs AS SELECT slug(fold(name)) FROM users;
        CREATE TRIGGER g AFTER DELETE ON users BEGIN SELECT notify(old.id); END;
        CREATE VIRTUAL TABLE near USING rtree(id, a, b);
        INSERT INTO users VALUES ('a', 'Ann', 1)";
    let node = Node::started(&[]);
    let loaded = node.post(
        "/db/load",
        file_of_another_program(
            schema,
            &[("RTRIM", "german"), ("USING rtree", "USING vec0"), ("sign(", "shape("), ("=porter", "=icu")],
        ),
    );
    for missing in [": german", ": fold, notify, shape, slug, ulid\"", "no such tokenizer: icu", "no such module: vec0"]
    {
        assert!(loaded.json()["warnings"].to_string().contains(missing), "{missing}: {}", loaded.text());
    }
    node.execute("UPDATE users SET age = 2");
    let mut stream = Stream::new(&node);
    stream.script("BEGIN; INSERT INTO users VALUES ('b', 'Bo', 3); COMMIT");
    assert_eq!(stream.number("SELECT sum(age) FROM users"), Ok(5));
    for (sql, missing) in [
        ("INSERT INTO users(name) VALUES ('Cy')", "ulid"),
        ("SELECT * FROM users ORDER BY name", "german"),
        ("DELETE FROM users", "notify"),
        ("SELECT * FROM near", "vec0"),
    ] {
        assert!(stream.run(sql).unwrap_err().contains(missing), "{sql}");
    }
}

#[test]
fn a_vector_index_is_named_as_the_reason_for_a_refusal() {
    let schema = "CREATE TABLE note(embedding); INSERT INTO note VALUES (x'0000803f'); CREATE INDEX near ON note(length(embedding)) WHERE 0";
    let file = file_of_another_program(schema, &[("length(embedding)) WHERE 0", "libsql_vector_idx(embedding))")]);
    let answer = Node::started(&[]).post("/db/load", file);
    assert!(
        answer.text().contains("vector indexes of libSQL, which rqlited doesn't support: near"),
        "{}",
        answer.text()
    );
}
