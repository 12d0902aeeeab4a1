//! Applications get the foreign key behaviour that they expect from libSQL, and their migrations lose no rows.

use harness::cluster::Cluster;
use harness::node::Node;
use harness::wait::eventually;
use serde_json::{Value, json};

use super::Stream;

const SCHEMA: &str = "CREATE TABLE author(id INTEGER PRIMARY KEY, name TEXT);
    CREATE TABLE post(author REFERENCES author ON DELETE CASCADE);
    CREATE TABLE note(author REFERENCES author ON DELETE SET NULL);
    INSERT INTO author VALUES (1, 'Ada'), (2, 'Bo'); INSERT INTO post VALUES (1), (2); INSERT INTO note VALUES (1), (2)";

/// A table that makes SQLite refuse to drop its parent.
const RESTRICTING: &str =
    "CREATE TABLE contract(author REFERENCES author ON DELETE RESTRICT); INSERT INTO contract VALUES (2)";

const REBUILD: [&str; 4] = [
    "CREATE TABLE new_author(id INTEGER PRIMARY KEY, name TEXT NOT NULL)",
    "INSERT INTO new_author SELECT * FROM author",
    "DROP TABLE author",
    "ALTER TABLE new_author RENAME TO author",
];

/// Returns how many rows of other tables refer to an author.
fn references(node: &Node) -> Value {
    node.query("SELECT (SELECT count(*) FROM post) + (SELECT count(author) FROM note)")[0][0].clone()
}

fn execute(node: &Node, path: &str, statements: Value) -> Value {
    node.post(path, statements.to_string()).json()
}

#[test]
fn streams_enforce_foreign_keys_and_other_requests_follow_the_flag() {
    let node = Node::started(&[]);
    node.execute(SCHEMA);
    assert_eq!(Stream::new(&node).number("PRAGMA foreign_keys"), Ok(1));
    assert_eq!(Stream::new(&node).code("INSERT INTO post VALUES (9)"), "SQLITE_CONSTRAINT");
    node.execute("DELETE FROM author WHERE id = 1");
    assert_eq!(references(&node), 4);
    Stream::new(&node).run("DELETE FROM author WHERE id = 2").unwrap();
    assert_eq!(references(&node), 2);
    assert_eq!(node.status("store.db_conf"), json!({"fk_constraints": false, "stream_fk_constraints": true}));
}

#[test]
fn a_cluster_keeps_its_default_for_streams_until_the_flag_changes_it() {
    const WARNING: &str = "the schema has foreign keys, but Hrana streams don't enforce them";
    let mut node = Node::started(&["-stream-fk=false"]);
    let restart = |node: &mut Node, flags: &[&str]| {
        node.stop();
        node.set_flags(flags);
        node.start();
    };
    let is_warned = |node: &Node| node.status("store.differences").to_string().contains(WARNING);
    node.execute("CREATE TABLE unrelated(a)");
    // Without the flag, the node is like a node that was upgraded: it keeps the cluster's setting.
    restart(&mut node, &[]);
    assert!(!is_warned(&node));
    node.execute(SCHEMA);
    eventually("the node warns", || is_warned(&node) && node.log().contains(WARNING));
    Stream::new(&node).run("INSERT INTO post VALUES (9)").unwrap();

    restart(&mut node, &["-stream-fk"]);
    eventually("streams enforce foreign keys", || Stream::new(&node).number("PRAGMA foreign_keys") == Ok(1));
    restart(&mut node, &[]);
    assert_eq!(Stream::new(&node).code("INSERT INTO post VALUES (9)"), "SQLITE_CONSTRAINT");
    assert!(!is_warned(&node));
}

#[test]
fn a_lost_pragma_costs_no_rows() {
    for flags in [&[][..], &["-fk"]] {
        let node = Node::started(flags);
        node.execute(&format!("{SCHEMA}; {RESTRICTING}"));
        // Each statement has a stream of its own, so the pragma doesn't reach the later statements.
        for sql in ["PRAGMA foreign_keys=OFF"].iter().chain(&REBUILD) {
            Stream::new(&node).run(sql).unwrap();
        }
        for before in [
            &["BEGIN"][..],
            &["BEGIN", "PRAGMA foreign_keys=OFF"],
            &["PRAGMA foreign_keys=ON", "BEGIN", "PRAGMA foreign_keys=OFF", "PRAGMA foreign_keys=ON"],
        ] {
            let mut stream = Stream::new(&node);
            before.iter().chain(&REBUILD).for_each(|sql| _ = stream.run(sql).unwrap());
            // As in SQLite, foreign keys are still enforced.
            assert_eq!(stream.code("INSERT INTO post VALUES (9)"), "SQLITE_CONSTRAINT");
            stream.run("COMMIT").unwrap();
        }
        Stream::new(&node).script(&format!("BEGIN; {}; COMMIT", REBUILD.join(";")));
        // An older recipe for rebuilding a table renames the old table first.
        Stream::new(&node).script(
            "PRAGMA legacy_alter_table=ON; BEGIN; ALTER TABLE author RENAME TO old; CREATE TABLE author(id INTEGER PRIMARY KEY, name); \
             INSERT INTO author SELECT * FROM old; DROP TABLE old; COMMIT",
        );
        assert_eq!(references(&node), 4, "{flags:?}");
        assert!(node.query("PRAGMA foreign_key_check").is_empty());
    }
}

#[test]
fn a_stream_that_has_switched_foreign_keys_on_drops_as_sqlite_does() {
    let node = Node::started(&[]);
    node.execute(&format!("{SCHEMA}; {RESTRICTING}"));
    let mut stream = Stream::new(&node);
    stream.script("PRAGMA foreign_keys=ON");
    assert_eq!(stream.code("DROP TABLE author"), "SQLITE_CONSTRAINT");
    stream.script("DROP TABLE contract; DROP TABLE author");
    assert_eq!(references(&node), 0);
}

#[test]
fn dropping_a_table_still_resolves_its_own_deferred_violations() {
    let node = Node::started(&[]);
    node.execute(SCHEMA);
    let mut stream = Stream::new(&node);
    stream.script("CREATE TABLE reply(post REFERENCES draft); CREATE TABLE draft(id INTEGER PRIMARY KEY, author REFERENCES author)");
    stream.script("BEGIN; PRAGMA defer_foreign_keys=ON; INSERT INTO draft VALUES (1, 9); DROP TABLE draft; COMMIT");
}

#[test]
fn the_transaction_of_a_request_can_switch_foreign_keys_off() {
    let node = Node::started(&["-fk"]);
    node.execute(&format!("{SCHEMA}; {RESTRICTING}"));
    let rebuild = REBUILD.join(";");
    for (path, text) in [
        ("/db/execute?transaction", format!("PRAGMA foreign_keys=OFF; {rebuild}; PRAGMA foreign_keys=ON; {rebuild}")),
        (
            "/db/request?transaction",
            "PRAGMA foreign_keys=OFF; DELETE FROM author; INSERT INTO author VALUES (1, 'A'), (2, 'B')".into(),
        ),
        ("/db/execute", format!("BEGIN; PRAGMA foreign_keys=OFF; {rebuild}; COMMIT")),
    ] {
        let answer = node.post(path, json!([text]).to_string());
        assert!(answer.is_success(), "{text}: {}", answer.text());
        assert_eq!(references(&node), 4, "{text}");
    }
    // The pragma ends with its transaction.
    let text = "BEGIN; PRAGMA foreign_keys=OFF; INSERT INTO note VALUES (NULL); COMMIT; INSERT INTO post VALUES (9)";
    assert_eq!(execute(&node, "/db/execute", json!([text]))["results"][0]["error"], "FOREIGN KEY constraint failed");
    assert_eq!(node.query("PRAGMA foreign_keys"), [json!([1])]);
    // A client that sends only this pragma expects it to last, so the request is refused. The error is also in
    // `results`, because some clients look only there.
    let answer = execute(&node, "/db/execute?transaction", json!(["PRAGMA foreign_keys=OFF", "SELECT 1"]));
    assert!(answer["error"].as_str().unwrap().contains("would end with this transaction"), "{answer}");
    assert_eq!(answer["results"], json!([{"error": answer["error"], "error_v2": {"message": answer["error"]}}]));
}

const THROUGH_TEMPORARY: [&str; 5] = [
    "CREATE TEMP TABLE saved AS SELECT * FROM t",
    "DROP TABLE t",
    "CREATE TABLE t(v NOT NULL)",
    "INSERT INTO t SELECT v + 1 FROM saved",
    "DROP TABLE saved",
];

#[test]
fn a_temporary_table_serves_one_request_or_transaction() {
    let cluster = Cluster::form(3);
    let node = cluster.follower();
    node.execute("CREATE TABLE t AS SELECT 0 AS v");
    let text = THROUGH_TEMPORARY.join(";\n") + ";";
    for path in ["/db/execute", "/db/execute?transaction", "/db/request", "/db/execute?queue&wait"] {
        assert!(node.post(path, json!(THROUGH_TEMPORARY).to_string()).is_success(), "{path}");
    }
    assert!(node.post("/db/load", &text).is_success());
    let mut stream = Stream::new(node);
    stream.script(&text);
    stream.script(&format!("BEGIN; {text} COMMIT"));
    ["BEGIN"].iter().chain(&THROUGH_TEMPORARY).chain(&["COMMIT"]).for_each(|sql| _ = stream.run(sql).unwrap());
    let results =
        stream.send(THROUGH_TEMPORARY.iter().map(|sql| json!({"type": "execute", "stmt": {"sql": sql}})).collect());
    assert!(results.unwrap().iter().all(|result| result["type"] == "ok"));
    for node in &cluster.nodes {
        let own = || node.post("/db/query?level=none", r#"["SELECT v FROM t"]"#).json()["results"][0]["values"].clone();
        eventually("each node has run the migration nine times", || own() == json!([[9]]));
    }
}

#[test]
fn a_temporary_table_that_would_stay_is_refused_and_nothing_is_lost() {
    const REASON: &str = "the temporary table saved would outlast its request or transaction";
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t AS SELECT 7 AS v");
    let first_half = &THROUGH_TEMPORARY[..2];
    for path in ["/db/execute", "/db/execute?transaction", "/db/request", "/db/execute?queue"] {
        let answer = execute(&node, path, json!(first_half));
        assert!(answer["results"][0]["error"].as_str().is_some_and(|error| error.contains(REASON)), "{path}: {answer}");
    }
    assert!(node.post("/db/load", first_half.join(";") + ";").text().contains(REASON));
    let mut stream = Stream::new(&node);
    assert!(stream.run(first_half[0]).unwrap_err().contains(REASON));
    // The failed COMMIT leaves the transaction open, so the client can still drop the temporary table.
    stream.script(&format!("BEGIN; {}; INSERT INTO t VALUES (NULL)", first_half[0]));
    assert!(stream.run("COMMIT").unwrap_err().contains(REASON));
    stream.script("DROP TABLE saved; COMMIT");
    // Here the copy back into `t` fails after the old table was dropped. The rows must not be lost.
    let failed = stream.send(json!([{"type": "sequence", "sql": THROUGH_TEMPORARY.join(";")}])).unwrap();
    assert!(failed[0]["error"]["message"].as_str().unwrap().contains("NOT NULL constraint failed"), "{failed:?}");
    assert_eq!(stream.run("SELECT v FROM t").unwrap(), [[json!("7")], [Value::Null]]);
    // These statements have no conditions, so each would run even after an earlier one has failed. All of them must be
    // refused.
    let steps = [first_half[0], "BEGIN", "DELETE FROM t", "COMMIT", "DROP TABLE saved"];
    let results =
        stream.send(steps.iter().map(|sql| json!({"type": "execute", "stmt": {"sql": sql}})).collect()).unwrap();
    assert!(
        results.iter().all(|result| result["error"]["message"].as_str().unwrap().contains("across BEGIN")),
        "{results:?}"
    );
    // A temporary trigger that a request leaves behind must not fire for other clients.
    let trigger = "CREATE TEMP TRIGGER g AFTER INSERT ON t BEGIN DELETE FROM t; END";
    assert!(stream.run(trigger).unwrap_err().contains("the temporary trigger g would outlast"));
    node.execute("INSERT INTO t VALUES (8)");
    assert_eq!(node.query("SELECT count(*) FROM t"), [json!([3])]);
}

#[test]
fn a_queued_request_leaves_nothing_to_the_others_in_its_batch() {
    let node = Node::started(&["-write-queue-timeout", "1h", "-write-queue-batch-size", "2"]);
    node.execute("CREATE TABLE t(v)");
    for failing in
        ["CREATE TEMP TABLE t(v); nonsense; DROP TABLE t", "BEGIN; INSERT INTO t VALUES (0); nonsense; COMMIT"]
    {
        assert!(node.post("/db/execute?queue", json!([failing]).to_string()).is_success());
        assert!(node.post("/db/execute?queue&wait", r#"["INSERT INTO t VALUES (1)"]"#).is_success());
    }
    assert_eq!(node.query("SELECT v FROM t"), [json!([1]), json!([1])]);
}

#[test]
fn auto_vacuum_is_not_lost_in_a_transaction_that_writes_nothing_else() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(v)");
    for (mode, end, want) in [("FULL", "ROLLBACK", 0), ("INCREMENTAL", "COMMIT", 2), ("NONE", "COMMIT", 0)] {
        Stream::new(&node).script(&format!("BEGIN; PRAGMA auto_vacuum={mode}; {end}; VACUUM"));
        assert_eq!(node.query("PRAGMA auto_vacuum"), [json!([want])], "{mode}");
    }
}

#[test]
fn auto_vacuum_takes_effect_at_the_next_vacuum_even_after_a_restart() {
    let mut node = Node::started(&[]);
    node.execute("CREATE TABLE t(v); PRAGMA auto_vacuum=INCREMENTAL");
    node.stop();
    node.start();
    node.execute("VACUUM");
    assert_eq!(node.query("PRAGMA auto_vacuum"), [json!([2])]);
    node.execute("INSERT INTO t VALUES (zeroblob(400000)); DELETE FROM t");
    let free = || node.query("PRAGMA freelist_count")[0][0].as_i64().unwrap();
    let before = free();
    node.execute("PRAGMA incremental_vacuum(10)");
    assert_eq!(free(), before - 10);
    Stream::new(&node).script("BEGIN; PRAGMA incremental_vacuum(20); COMMIT");
    assert_eq!(free(), before - 30);
    Stream::new(&node).run("PRAGMA incremental_vacuum").unwrap();
    assert_eq!(free(), 0);
}
