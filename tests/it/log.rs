//! `/db/log`: the list of writes, the newest first.

use base64::prelude::{BASE64_STANDARD, Engine};
use harness::cluster::Cluster;
use harness::node::{Node, get};
use harness::wait::eventually;
use serde_json::{Value, json};

use crate::archive::{start, wait_for_archive};
use crate::chinook::shell;

/// What a node lists for a query string.
#[track_caller]
fn log(node: &Node, query: &str) -> Value {
    let answer = get(node, &format!("/db/log?{query}"));
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.json()
}

/// The SQL of each write. A load has none.
fn texts(answer: &Value) -> Vec<&str> {
    let writes = answer["writes"].as_array().unwrap();
    writes.iter().map(|write| write["statements"][0]["sql"].as_str().unwrap_or_default()).collect()
}

/// A node with some writes.
fn written() -> (Node, tempfile::TempDir) {
    written_with(&[])
}

fn written_with(flags: &[&str]) -> (Node, tempfile::TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), flags);
    node.start();
    node.execute("CREATE TABLE orders(id INTEGER PRIMARY KEY, customer)");
    node.post("/db/execute", r#"[["INSERT INTO orders(customer) VALUES(?), (?)", 7, "Fiona"]]"#);
    node.post("/db/execute", r#"[["INSERT INTO orders(customer) VALUES(:who)", {"who": null}]]"#);
    node.post("/db/execute", r#"["INSERT INTO orders VALUES(1, 'twice')"]"#);
    node.execute("DELETE FROM orders WHERE customer = 'Fiona'");
    (node, directory)
}

#[test]
fn writes_are_listed_with_what_they_did() {
    let (node, _directory) = written();
    let mut answer = log(&node, "");
    assert!(answer["known_since"].is_string() && answer["next"].is_null(), "{answer}");
    let mut before = u64::MAX;
    for write in answer["writes"].as_array_mut().unwrap() {
        let write = write.as_object_mut().unwrap();
        let index = write.remove("index").unwrap().as_u64().unwrap();
        assert!(index < std::mem::replace(&mut before, index), "the newest comes first");
        assert_eq!(write.remove("before").unwrap(), format!("recent/{}", index - 1));
        assert!(write.remove("time").unwrap().as_str().unwrap().ends_with('Z'));
        assert_eq!(
            ["address", "tables"].map(|key| write.remove(key).unwrap()),
            [json!("127.0.0.1"), json!(["orders"])]
        );
    }
    let execute = |sql: &str, parameters: Value| match parameters {
        Value::Null => json!([{"sql": sql}]),
        _ => json!([{"sql": sql, "parameters": parameters}]),
    };
    assert_eq!(
        answer["writes"],
        json!([
            {"kind": "execute", "rows_changed": 1, "rows_deleted": 1, "statements": execute("DELETE FROM orders WHERE customer = 'Fiona'", Value::Null)},
            {"kind": "execute", "failed": true, "statements": execute("INSERT INTO orders VALUES(1, 'twice')", Value::Null)},
            {"kind": "execute", "rows_changed": 1, "statements": execute("INSERT INTO orders(customer) VALUES(:who)", json!({"who": null}))},
            {"kind": "execute", "rows_changed": 2, "statements": execute("INSERT INTO orders(customer) VALUES(?), (?)", json!([7, "Fiona"]))},
            {"kind": "execute", "rows_changed": 0, "statements": execute("CREATE TABLE orders(id INTEGER PRIMARY KEY, customer)", Value::Null)},
        ])
    );
}

/// Pads the fraction of a time to nine digits, so that comparing the strings compares the times.
fn comparable(time: &Value) -> String {
    let time = time.as_str().unwrap().trim_end_matches('Z');
    let (seconds, fraction) = time.split_once('.').unwrap_or((time, ""));
    format!("{seconds}.{fraction:0<9}")
}

#[test]
fn writes_are_found_by_text_table_and_time() {
    let (node, _directory) = written_with(&["-recent-past", "0s"]);
    assert_eq!(texts(&log(&node, "text=where+CUSTOMER")), ["DELETE FROM orders WHERE customer = 'Fiona'"]);
    assert_eq!(texts(&log(&node, "table=Orders")).len(), 5);
    assert!(texts(&log(&node, "table=order")).is_empty(), "this is only a part of the name");
    let all = log(&node, "");
    let time = |at: usize| &all["writes"][at]["time"];
    let between = log(&node, &format!("from={}&until={}", time(2).as_str().unwrap(), time(0).as_str().unwrap()));
    let from = comparable(time(2));
    let until = comparable(time(0));
    let times: Vec<_> = between["writes"].as_array().unwrap().iter().map(|write| comparable(&write["time"])).collect();
    assert!(!times.is_empty() && times.iter().all(|one| (&from..&until).contains(&one)), "{between}");
    assert_eq!(texts(&log(&node, "from=10m")).len(), 5);
    assert!(texts(&log(&node, "until=10m")).is_empty());

    // A load purges the log. The earlier writes can then be listed only from the node's recent past or from a log
    // archive.
    let (with_past, _other_directory) = written();
    for node in [&node, &with_past] {
        assert_eq!(node.post("/db/load", "CREATE TABLE other(a);").status, 200);
    }
    with_past.post("/snapshot", "");
    assert_eq!(["table=orders", "table=other"].map(|filter| texts(&log(&with_past, filter)).len()), [5, 1]);
    eventually("the log is empty", || texts(&log(&node, "")).is_empty());
    assert!(comparable(&log(&node, "")["known_since"]) >= comparable(time(0)));

    for (query, why) in [
        ("from=noon", "from must be a time such as"),
        ("until=", "until must be a time such as"),
        ("limit=0", "limit must be a number from 1 to 1000"),
        ("limit=x", "limit is not a valid integer"),
        ("deleted=-1", "deleted must be a number of rows"),
        ("next=x", "next must be the value of next in an earlier response"),
        ("next=../5", "next must be the value of next in an earlier response"),
    ] {
        let answer = get(&node, &format!("/db/log?{query}"));
        assert!(answer.status == 400 && answer.text().starts_with(why), "{query}: {}", answer.text());
    }
}

#[test]
fn writes_are_found_by_the_rows_that_they_have_deleted() {
    let node = Node::started(&["-fk"]);
    node.execute("CREATE TABLE customers(id INTEGER PRIMARY KEY)");
    node.execute("CREATE TABLE orders(id INTEGER PRIMARY KEY, customer REFERENCES customers ON DELETE CASCADE)");
    node.execute("CREATE TABLE drafts(a); CREATE TRIGGER ordered AFTER INSERT ON orders BEGIN DELETE FROM drafts; END");
    let many = "INSERT INTO orders(customer) VALUES(1), (1), (1), (2), (2)";
    node.post(
        "/db/execute",
        json!(["INSERT INTO customers VALUES(1), (2), (3)", "DELETE FROM customers WHERE id = 3"]).to_string(),
    );
    node.execute(many);
    let cascade = "WITH gone AS (SELECT 1) DELETE FROM customers WHERE id IN gone";
    node.execute(cascade);
    let requests =
        ["BEGIN", "DELETE FROM orders", "COMMIT"].map(|sql| json!({"type": "execute", "stmt": {"sql": sql}}));
    node.wait_until(|node| {
        !node.post("/v3/pipeline", json!({"requests": requests}).to_string()).text().contains("error")
    });

    assert_eq!(texts(&log(&node, "deleted=1")), ["DELETE FROM orders", cascade]);
    assert_eq!(texts(&log(&node, "deleted=3")), [cascade]);
    assert_eq!(log(&node, "deleted=3")["writes"][0]["rows_deleted"], 4);
    assert_eq!(texts(&log(&node, "changed=4")), [many]);
    let before = log(&node, "deleted=3&text=gone")["writes"][0]["before"].take();
    let shown = format!("rows changed: 4, before it: {}\n    {cascade}\n", before.as_str().unwrap());
    shell(&node, ".log --deleted 3 --from 10m --table customers gone", &shown);
    shell(&node, ".log --changed 9", "nothing found\n");
}

/// Asks for one page after the other.
fn pages(node: &Node, query: &str) -> Vec<Value> {
    let mut pages = Vec::new();
    let mut next = String::new();
    loop {
        pages.push(log(node, &format!("{query}{next}")));
        match pages.last().unwrap()["next"].as_str() {
            Some(found) => next = format!("&next={found}"),
            None => return pages,
        }
    }
}

#[test]
fn pages_lead_from_the_log_into_the_archive() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = start(&directory);
    node.execute("CREATE TABLE t(a)");
    wait_for_archive(&node);
    for value in 0..30 {
        node.execute(&format!("INSERT INTO t VALUES({value})"));
        if value % 10 == 0 {
            wait_for_archive(&node);
        }
    }
    wait_for_archive(&node);
    // After this, the node's own log has only the last entries, and no recent past keeps the others.
    node.add_flags(&["-raft-snap", "1", "-recent-past", "0s"]);
    node.kill();
    node.start();
    let first = || get(&node, "/status?key=store.raft.bolt").json()["first"].clone();
    let before = first();
    eventually("the log is purged", || {
        node.execute("INSERT INTO t VALUES('later')");
        wait_for_archive(&node);
        node.post("/snapshot", "");
        first() != before
    });

    let pages = pages(&node, "text=insert&limit=7");
    let texts: Vec<&str> = pages.iter().flat_map(texts).filter(|text| !text.contains("later")).collect();
    let want: Vec<String> = (0..30).rev().map(|value| format!("INSERT INTO t VALUES({value})")).collect();
    assert_eq!(texts, want);
    assert!(pages.iter().all(|page| page["writes"].as_array().unwrap().len() <= 7));

    let oldest = pages.iter().flat_map(|page| page["writes"].as_array().unwrap()).next_back().unwrap();
    assert_eq!((&oldest["rows_changed"], &oldest["address"]), (&json!(1), &json!("127.0.0.1")), "{oldest}");

    // Each write names the recovery point before it, which can be restored.
    let deleted = log(&node, "text=VALUES(7)");
    let point = deleted["writes"][0]["before"].as_str().unwrap();
    assert_eq!(crate::archive::restored(&directory, point, "before.db"), (0..7).collect::<Vec<_>>());

    // A search by time doesn't have to read the later writes.
    let time = deleted["writes"][0]["time"].as_str().unwrap();
    let until = log(&node, &format!("text=insert&limit=1&until={time}"));
    assert!(comparable(&until["writes"][0]["time"]) < comparable(&deleted["writes"][0]["time"]), "{until}");

    // The load of a database file matches every table filter, because it may have changed any table.
    assert_eq!(node.post("/db/load", get(&node, "/db/backup").body).status, 200);
    wait_for_archive(&node);
    let loaded = log(&node, "table=t&limit=1");
    assert_eq!(loaded["writes"][0]["kind"], "load", "{loaded}");
}

#[test]
fn the_shell_shows_what_was_written() {
    let (node, _directory) = written();
    let before = log(&node, "text=delete")["writes"][0]["before"].take();
    let head = format!("Z  execute from 127.0.0.1, rows changed: 1, before it: {}", before.as_str().unwrap());
    shell(&node, ".log delete", &format!("{head}\n    DELETE FROM orders WHERE customer = 'Fiona'\n"));
    shell(&node, ".log customer) VALUES(?)", "    INSERT INTO orders(customer) VALUES(?), (?)  [7,\"Fiona\"]\n");
    shell(&node, ".log nowhere", "nothing found\n");
}

#[test]
fn values_need_a_permission() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("users.json");
    let users = json!([
        {"username": "reader", "password": "a", "perms": ["query"]},
        {"username": "keeper", "password": "b", "perms": ["query", "execute", "ready", "history"]},
        {"username": "*", "perms": ["ready"]},
    ]);
    std::fs::write(&file, users.to_string()).unwrap();
    let mut node = Node::new(directory.path(), &["-auth", file.to_str().unwrap()]);
    node.start();
    let ask = |method: &str, path: &str, user: &str, body: &str| {
        let authorization = format!("Basic {}", BASE64_STANDARD.encode(user));
        let answer = node.request(method, path, &[("Authorization", &authorization)], body.into());
        assert_eq!(answer.status(), 200);
        serde_json::from_slice::<Value>(answer.body()).unwrap()
    };
    let body = r#"["CREATE TABLE t(a, b)", ["INSERT INTO t VALUES(?, 'secret')", 17]]"#;
    ask("POST", "/db/execute", "keeper:b", body);
    let listed = |user: &str, query: &str| ask("GET", &format!("/db/log?{query}"), user, "")["writes"].clone();
    assert_eq!(listed("reader:a", "")[0]["statements"][1], json!({"sql": "INSERT INTO t VALUES(?, ?)"}));
    assert_eq!(listed("reader:a", "text=secret"), json!([]), "nobody finds out a value by looking for it");
    assert_eq!(
        listed("keeper:b", "text=secret")[0]["statements"][1],
        json!({"sql": "INSERT INTO t VALUES(?, 'secret')", "parameters": [17]})
    );
    assert_eq!(get(&node, "/db/log").status, 401);
    let author = |user| ["user", "address"].map(|key| listed(user, "")[0][key].clone());
    assert_eq!(
        (author("keeper:b"), author("reader:a")),
        (["keeper", "127.0.0.1"].map(Value::from), Default::default())
    );
}

/// Each kind of write, through the leader and through a follower.
#[test]
fn each_write_names_its_client() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("users.json");
    let users = json!([
        {"username": "ada", "password": "a", "perms": ["all"]},
        {"username": "*", "perms": ["ready", "status", "join", "query", "history"]},
    ]);
    std::fs::write(&file, users.to_string()).unwrap();
    let cluster = Cluster::form_with(2, &["-auth", file.to_str().unwrap()]);
    let leader = &cluster.nodes[cluster.leader(0)];
    let authorization = format!("Basic {}", BASE64_STANDARD.encode("ada:a"));
    let stream = |sqls: &[&str]| {
        let requests: Vec<_> = sqls.iter().map(|sql| json!({"type": "execute", "stmt": {"sql": sql}})).collect();
        json!({"requests": requests}).to_string()
    };
    let create = "CREATE TABLE IF NOT EXISTS t(a)";
    let mut last = 0;
    for node in &cluster.nodes {
        for (path, body) in [
            ("/db/execute", json!([create]).to_string()),
            ("/db/request", json!(["DELETE FROM t"]).to_string()),
            ("/db/execute?queue&wait", json!([create]).to_string()),
            ("/v3/pipeline", stream(&["DELETE FROM t"])),
            ("/v3/pipeline", stream(&["BEGIN", "INSERT INTO t VALUES(1)", "COMMIT"])),
            ("/db/execute", json!(["VACUUM"]).to_string()),
        ] {
            eventually("the cluster takes this write", || {
                let answer = node.request("POST", path, &[("Authorization", &authorization)], body.clone().into());
                answer.status() == 200 && !String::from_utf8_lossy(answer.body()).contains("error")
            });
            let write = log(leader, "limit=1")["writes"][0].take();
            assert!(std::mem::replace(&mut last, write["index"].as_u64().unwrap()) < last, "{path}: {write}");
            assert_eq!((&write["user"], &write["address"]), (&json!("ada"), &json!("127.0.0.1")), "{path}: {write}");
        }
    }
}

#[test]
fn a_name_without_a_checked_password_is_left_out() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("users.json");
    let users = json!([{"username": "ada", "password": "a", "perms": ["all"]}, {"username": "*", "perms": ["all"]}]);
    std::fs::write(&file, users.to_string()).unwrap();
    let mut node = Node::new(directory.path(), &["-auth", file.to_str().unwrap()]);
    node.start();
    let authorization = format!("Basic {}", BASE64_STANDARD.encode("ada:wrong"));
    node.request("POST", "/db/execute", &[("Authorization", &authorization)], r#"["CREATE TABLE t(a)"]"#.into());
    let write = log(&node, "")["writes"][0].take();
    assert_eq!((&write["user"], &write["address"]), (&Value::Null, &json!("127.0.0.1")), "{write}");
}
