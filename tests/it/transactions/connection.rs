//! A stream has the same state as a connection to SQLite, such as pragmas and counters, and other streams don't see
//! that state.

use harness::node::Node;
use serde_json::{Value, json};

use super::Stream;

#[test]
fn pragmas_and_counts_belong_to_their_stream_and_outlast_a_restart() {
    let mut node = Node::started(&["-fk"]);
    let mut one = Stream::new(&node);
    one.script(
        "CREATE TABLE p(id INTEGER PRIMARY KEY); CREATE TABLE c(p REFERENCES p); PRAGMA foreign_keys=OFF; \
         INSERT INTO p VALUES (6), (7)",
    );
    one.send(json!([{"type": "store_sql", "sql_id": 1, "sql": "SELECT 1"}])).unwrap();
    node.kill();
    node.start();
    let mut one = Stream { baton: one.baton, ..Stream::new(&node) };
    let mut other = Stream::new(&node);
    assert_eq!(one.run("SELECT last_insert_rowid(), changes(), total_changes()").unwrap(), [["7", "2", "2"]]);
    assert_eq!(one.number("INSERT INTO c VALUES (last_insert_rowid() + 1) RETURNING p"), Ok(8));
    assert_eq!(other.code("INSERT INTO c VALUES (8)"), "SQLITE_CONSTRAINT");
    assert_eq!(other.number("SELECT last_insert_rowid()"), Ok(0));
    assert_eq!(node.query("PRAGMA foreign_keys"), [json!([1])]);
    let lost = one.send(json!([{"type": "execute", "stmt": {"sql_id": 1}}])).unwrap();
    assert_eq!(lost[0]["error"]["code"], "SQL_NOT_FOUND");
}

#[test]
fn a_pragma_has_its_effect_or_is_refused() {
    let node = Node::started(&[]);
    let mut stream = Stream::new(&node);
    for begin in ["SELECT 1", "BEGIN"] {
        stream.script(begin);
        stream.script(
            "PRAGMA page_size=4096; PRAGMA encoding='utf8'; PRAGMA auto_vacuum=NONE; PRAGMA case_sensitive_like=false; PRAGMA cell_size_check=OFF; \
             PRAGMA ignore_check_constraints=0; PRAGMA writable_schema=OFF; PRAGMA trusted_schema=ON; SELECT 'pragma_query_only'",
        );
        assert_eq!(stream.run("PRAGMA locking_mode=NORMAL").unwrap(), [["normal"]]);
        assert_eq!(stream.number("PRAGMA mmap_size=1000000"), Ok(0));
        for (sql, why) in [
            ("PRAGMA trusted_schema=OFF", "can't be changed"),
            ("PRAGMA cell_size_check=ON", "can't be changed"),
            ("PRAGMA case_sensitive_like=1", "can't be changed"),
            ("PRAGMA page_size=8192", "is refused"),
            ("PRAGMA \"Temp\".user_version=3", "no temporary database"),
            ("SELECT * FROM Pragma_Query_Only", "use PRAGMA query_only"),
            ("PRAGMA data_version", "own writes"),
            ("EXPLAIN PRAGMA foreign_keys=0", "without EXPLAIN"),
        ] {
            let error = stream.run(sql).expect_err(sql);
            assert!(error.starts_with("SQLITE_AUTH") && error.contains(why), "{sql}: {error}");
        }
        assert_eq!(stream.number("PRAGMA trusted_schema"), Ok(1));
    }
}

#[test]
fn alter_column_can_be_described() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(a)");
    let described =
        Stream::new(&node).send(json!([{"type": "describe", "sql": "ALTER TABLE t ALTER COLUMN a TO a TEXT"}]));
    assert_eq!(described.unwrap()[0]["response"]["result"]["is_readonly"], false);
}

#[test]
fn a_savepoint_begins_a_transaction() {
    let node = Node::started(&[]);
    let mut stream = Stream::new(&node);
    stream.run("CREATE TABLE t(v)").unwrap();
    for sql in [
        "SAVEPOINT s",
        "INSERT INTO t VALUES (1)",
        "ROLLBACK TO s",
        "SAVEPOINT S",
        "INSERT INTO t VALUES (2)",
        "RELEASE s",
    ] {
        stream.run(sql).unwrap();
    }
    assert_eq!(node.query("SELECT count(*) FROM t"), [json!([0])]);
    stream.run("RELEASE s").unwrap();
    assert_eq!(node.query("SELECT v FROM t"), [json!([2])]);
}

#[test]
fn what_may_only_read_does_not_write() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t AS SELECT 1");
    for begin in
        ["BEGIN TRANSACTION READONLY", "PRAGMA query_only=1", "BEGIN; DELETE FROM t WHERE 0; PRAGMA query_only=1"]
    {
        let mut stream = Stream::new(&node);
        stream.script(begin);
        assert_eq!(stream.code("DELETE FROM t"), "SQLITE_READONLY", "{begin}");
        assert_eq!(stream.number("SELECT count(*) FROM t"), Ok(1));
    }
    assert_eq!(Stream::new(&node).code("BEGIN IMMEDIATLY"), "SQLITE_ERROR");
}

#[test]
fn arguments_must_match_their_parameters() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE t(v)");
    let value = |value: i64| json!({"type": "integer", "value": value.to_string()});
    for (values, args, named, want) in [
        (":_a + $1 + ?3", &[][..], &[("_a", 1), ("$1", 2), ("?3", 4)][..], "7"),
        (":a + @a + $b", &[1, 1, 1], &[("@a", 2)], "4"),
        (":a + @a", &[], &[("a", 2)], "4"),
        ("?2", &[1, 2], &[], "2"),
        ("?", &[], &[], "ARGS_INVALID"),
        ("?", &[1, 2], &[], "ARGS_INVALID"),
        (":a", &[], &[("a", 1), ("b", 2)], "ARGS_INVALID"),
        (":a + :b", &[], &[("a", 1)], "ARGS_INVALID"),
    ] {
        let args: Vec<_> = args.iter().copied().map(value).collect();
        let named: Vec<_> = named.iter().map(|(name, number)| json!({"name": name, "value": value(*number)})).collect();
        for sql in [format!("SELECT {values}"), format!("INSERT INTO t VALUES ({values}) RETURNING v")] {
            for begin in ["SELECT 1", "BEGIN"] {
                let mut stream = Stream::new(&node);
                stream.run(begin).unwrap();
                let execute = json!({"type": "execute", "stmt": {"sql": sql, "args": args, "named_args": named}});
                let result = stream.send(json!([execute, {"type": "close"}])).unwrap().remove(0);
                let found = [&result["error"]["code"], &result["response"]["result"]["rows"][0][0]["value"]];
                assert!(found.contains(&&json!(want)), "{begin}; {sql}: {result}");
            }
        }
    }
}

#[test]
fn a_repeated_request_writes_once() {
    let mut node = Node::started(&[]);
    let mut stream = Stream::new(&node);
    stream.run("CREATE TABLE t(v NOT NULL)").unwrap();
    let send = |node: &Node, sql: &str| Stream { baton: stream.baton.clone(), ..Stream::new(node) }.run(sql);
    let insert = "INSERT INTO t VALUES (random()) RETURNING v";
    let failing = "INSERT INTO t VALUES (NULL)";
    assert_eq!(send(&node, insert).unwrap(), send(&node, insert).unwrap());
    assert!(send(&node, failing).unwrap_err().starts_with("SQLITE_CONSTRAINT"));
    // After SIGKILL, the restarted node applies the entries again. After SIGTERM, they are in a checkpoint, and the
    // node only finds them in the log.
    for signal in [libc::SIGKILL, libc::SIGTERM] {
        node.signal(signal);
        node.wait();
        node.start();
        for sql in [insert, failing] {
            assert!(send(&node, sql).unwrap_err().starts_with("OUTCOME_UNKNOWN"), "{sql}");
        }
    }
    assert_eq!(node.query("SELECT count(*) FROM t"), [json!([1])]);
}

#[test]
fn a_reader_keeps_its_snapshot_across_checkpoints_and_backups() {
    let node = Node::started(&[]);
    let mut stream = Stream::new(&node);
    stream.script("CREATE TABLE t AS SELECT 1 AS v; CREATE TABLE u AS SELECT 1 AS v; BEGIN");
    stream.run("SELECT v FROM t").unwrap();
    for (method, path) in [("POST", "/snapshot"), ("GET", "/db/backup")] {
        node.execute("UPDATE t SET v = v + 1; UPDATE u SET v = v + 1");
        assert_eq!(node.request(method, path, &[], Vec::new()).status(), 200);
    }
    assert_eq!(stream.number("SELECT v FROM u"), Ok(1));
}

#[test]
fn results_count_against_the_memory_of_the_node() {
    let node = Node::started(&["-mem-limit", "268435456"]);
    let send = |begin: &str, sql: &str, count: usize| {
        let execute = |sql: &str| json!({"type": "execute", "stmt": {"sql": sql}});
        let requests: Vec<_> = [execute(begin)].into_iter().chain(vec![execute(sql); count]).collect();
        Stream::new(&node).send(requests.into()).unwrap().pop().unwrap()["error"]["code"].take()
    };
    for begin in ["SELECT 1", "BEGIN"] {
        assert_eq!(send(begin, "SELECT 1", 1000), Value::Null);
        // The code is `SQLITE_NOMEM` rather than `SQLITE_BUSY`, because a retry wouldn't help.
        assert_eq!(send(begin, "SELECT hex(zeroblob(250000))", 70), "SQLITE_NOMEM");
    }
}

#[test]
fn pages_and_savepoints_beyond_the_memory_go_to_files() {
    let node = Node::started(&["-mem-limit", "268435456"]);
    let mut stream = Stream::new(&node);
    stream
        .script("CREATE TABLE t AS SELECT 0 AS n, zeroblob(1000000) AS v FROM (VALUES (1), (2), (3), (4), (5)); BEGIN");
    for n in 1..=30 {
        stream.script(&format!("SAVEPOINT s{n}; UPDATE t SET n = {n}, v = unhex(format('%.2000000c', '{}'))", n % 10));
    }
    stream.script("ROLLBACK TO s8");
    // The last row fails, so the other rows are rolled back from the statement journal.
    let failing = "UPDATE t SET v = iif(rowid < 5, randomblob(1000000), abs(-9223372036854775808))";
    assert_eq!(stream.code(failing), "SQLITE_ERROR");
    let sevens = "SELECT count(*) FROM t WHERE n = 7 AND v = unhex(format('%.2000000c', '7'))";
    assert_eq!(stream.number(sevens), Ok(5));
    assert_eq!(stream.run("PRAGMA integrity_check").unwrap(), [["ok"]]);
    stream.script("COMMIT");
    assert_eq!(node.query(sevens), [json!([5])]);
}

#[test]
fn version_1_runs_statements_and_batches() {
    let node = Node::started(&[]);
    let insert = json!({"sql": "INSERT INTO t VALUES (1)"});
    let steps = json!([{"stmt": {"sql": "CREATE TABLE t(v UNIQUE)"}}, {"stmt": insert}]);
    let done = node.post("/v1/batch", json!({"batch": {"steps": steps}}).to_string()).json();
    assert_eq!(done["result"]["step_results"][1]["last_insert_rowid"], "1");
    let read = node.post("/v1/execute", json!({"stmt": {"sql": "SELECT v FROM t"}}).to_string()).json();
    assert_eq!(read["result"]["rows"], json!([[{"type": "integer", "value": "1"}]]));
    let failed = node.post("/v1/execute", json!({"stmt": insert}).to_string());
    let error = json!({"message": "UNIQUE constraint failed: t.v", "code": "SQLITE_CONSTRAINT", "extended_code": "SQLITE_CONSTRAINT_UNIQUE"});
    assert_eq!((failed.status, failed.json()), (400, error));
}
