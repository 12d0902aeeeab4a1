//! Replays requests that were recorded with rqlite, and compares the answers: on one node and on a cluster, whose
//! database is emptied before each request, and on a node without a leader.
//!
//! The recording is `fixtures/http/http-cases.jsonl`; `fixtures/README.md` describes its format.

use harness::cluster::Cluster;
use harness::node::{Node, try_get};
use serde_json::{Value, json};
use ureq::http::Response;

/// Cases that we answer differently on purpose, and how. Most are marked `free` in the file, because no client
/// relies on what rqlite answers.
const DIFFERENT: &[(&str, &str)] = &[
    ("pragma-disallowed-behind-a-comment", "the refusal is also the only result"),
    ("load-sql-error-no-transaction-keeps-earlier", "a load that fails keeps nothing"),
    ("load-empty-body", "a client that has followed a redirect may have dropped the body"),
    ("exec-attach-and-detach", "ATTACH and DETACH are refused"),
    ("query-math-functions-build-option", "math functions are there"),
    ("exec-explicit-begin-commit-two-requests", "a transaction ends with its request"),
    ("db-timeout-query-transaction-top-level-error", "the statement that ran out of time says so"),
    ("queue-invalid-json-accepted", "JSON that isn't valid is refused"),
    ("cluster-follower-invalid-utf8-text-forwarded", "a forwarded answer is the one that the leader gives"),
    ("query-trailing-comment-loses-rows", "a comment is no statement"),
    ("query-multi-statement-write-then-select-silently-skips-write", "a write in a read is refused"),
    ("queue-transaction-param-ignored", "a transaction is all or nothing"),
    // These aren't `free`, but what rqlite answers is a wrong result.
    ("types-boolean-rendering", AS_STORED),
    ("types-datetime-text-forms", AS_STORED),
    ("exec-params-named-wrong-name-binds-null", "missing arguments are an error"),
    ("query-associative-sorted-keys-duplicates-collapse", "columns with the same name are all there"),
    ("flag-param-case-sensitive", "a mistyped parameter is refused"),
    ("query-level-bogus-single-node", "an unknown level is refused"),
    ("queue-sql-error-not-reported", "a client that waits gets its error"),
];

const AS_STORED: &str = "a value that doesn't fit its declared type comes back as it is stored";

#[test]
fn answers_are_those_of_rqlite() {
    let node = Node::started(&[]);
    let same = replay("single", Asked { leader: &node, follower: None });
    assert!(same >= 290, "only {same} exchanges were compared");
}

#[test]
fn a_disallowed_pragma_fails_the_request_in_any_spelling() {
    let node = Node::started(&[]);
    for pragma in [
        "PRAGMA journal_mode(DELETE)",
        "PRAGMA journal_mode=?",
        "/**/PRAGMA \"synchronous\"=0",
        ";;PRAGMA main.wal_autocheckpoint=1",
        "\u{feff}PRAGMA [wal_checkpoint]",
    ] {
        let answer = node.post("/db/execute", json!([pragma, "CREATE TABLE t(a)"]).to_string());
        // For spellings that rqlite doesn't refuse, its clients expect an entry in `results`.
        let failed = json!({"error": "disallowed pragma", "error_v2": {"message": "disallowed pragma"}});
        let results = if pragma.starts_with("PRAGMA") { json!([]) } else { json!([failed]) };
        assert_eq!(answer.json(), json!({"results": results, "error": "disallowed pragma"}), "{pragma}");
    }
}

/// As in Go's `net/http`: if there is no body, the answer to HEAD has no Content-Length, and the answer to any other
/// method has one of 0.
#[test]
fn a_head_without_a_body_has_no_length() {
    let node = Node::started(&[]);
    let length = |method, path| {
        let answer = node.request(method, path, &[], Vec::new());
        answer.headers().get("content-length").map(|length| length.to_str().unwrap().to_owned())
    };
    assert_eq!(length("HEAD", "/db/query"), None);
    assert_eq!(length("GET", "/db/execute").as_deref(), Some("0"));
}

#[test]
fn answers_through_a_follower_are_those_of_rqlite() {
    let cluster = Cluster::form(3);
    let leader = &cluster.nodes[cluster.leader(0)];
    let same = replay("cluster3", Asked { leader, follower: Some(cluster.follower()) });
    assert!(same >= 16, "only {same} exchanges were compared");
}

/// This node waits for two others that never start.
#[test]
fn answers_without_a_leader_are_those_of_rqlite() {
    let mut node = Node::temporary(&[]);
    node.add_flags(&["-bootstrap-expect", "3", "-join", &node.raft()]);
    node.spawn();
    node.wait_until(|node| {
        let status = try_get(&node.agent(), &node.url("/status?key=store.node_id"));
        status.is_ok_and(|status| status.body == br#""1""#)
    });
    let same = replay("noleader", Asked { leader: &node, follower: None });
    assert_eq!(same, 9);
}

/// The cases need these users. No case has setup requests, so the database needn't be emptied.
#[test]
fn answers_to_users_are_those_of_rqlite() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("users.json");
    let users = json!([
        {"username": "admin", "password": "secret", "perms": ["all"]},
        {"username": "ro", "password": "ropw", "perms": ["query"]},
        {"username": "wo", "password": "wopw", "perms": ["execute"]},
        {"username": "*", "perms": ["ready"]},
    ]);
    std::fs::write(&file, users.to_string()).unwrap();
    let flags = ["-auth", file.to_str().unwrap(), "-http-allow-origin", "https://example.com"];
    let mut node = Node::new(directory.path(), &flags);
    node.start();
    let same = replay("auth", Asked { leader: &node, follower: None });
    assert_eq!(same, 12);
}

/// The nodes that get the requests.
#[derive(Clone, Copy)]
struct Asked<'a> {
    /// The leader also gets the setup requests of each case.
    leader: &'a Node,
    follower: Option<&'a Node>,
}

/// Replays the cases of a topology. Returns how many were answered as by rqlite.
fn replay(topology: &str, asked: Asked<'_>) -> usize {
    let Asked { leader, follower } = asked;
    let empty = sqlite_file("CREATE TABLE x(a); DROP TABLE x;");
    let mut same = 0;
    let mut problems = Vec::new();
    let mut listed: Vec<_> = DIFFERENT.iter().map(|(name, _)| *name).collect();
    for line in include_str!("../../fixtures/http/http-cases.jsonl").lines() {
        let case: Value = serde_json::from_str(line).unwrap();
        let name = case["name"].as_str().unwrap();
        let setup = case["setup"].as_array().unwrap();
        let request = &case["request"];
        let want = &case["response"];
        if case["topology"] != topology {
            listed.retain(|listed| *listed != name);
            continue;
        }
        let node = if case["target"] == "follower" { follower.unwrap() } else { leader };

        if !matches!(topology, "noleader" | "auth") {
            assert!(leader.post("/db/load", &empty).is_success(), "the node can't be emptied before {name}");
        }
        for request in setup {
            send(leader, request);
        }
        let got = send(node, request);
        let is_queued = |request: &Value| request["path"].as_str().unwrap().contains("queue");
        if setup.iter().chain([request]).any(is_queued) && topology != "noleader" {
            // Flush the queue. Otherwise queued writes would be applied in the middle of the next case.
            assert_eq!(node.post("/db/execute?queue&wait", "[]").status, 200);
        }
        let difference = compare(asked, node, &got, want, case["ignore"].as_array().unwrap());
        match (difference, listed.iter().position(|listed| *listed == name)) {
            (None, None) => same += 1,
            (Some(difference), None) => problems.push(format!("{name}: {difference}")),
            (Some(_), Some(at)) => drop(listed.swap_remove(at)),
            (None, Some(_)) => {}
        }
    }
    problems.extend(listed.iter().map(|name| format!("{name}: listed in DIFFERENT, but not found to differ")));
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    same
}

fn send(node: &Node, request: &Value) -> Response<Vec<u8>> {
    let body = match request["body_fixture"].as_str() {
        None => request["body"].as_str().unwrap_or("").as_bytes().to_vec(),
        Some(fixture) => match fixture.split_once(':').unwrap() {
            ("sqlite", sql) => sqlite_file(sql),
            ("bigparam", rest) => {
                let (length, sql) = rest.split_once(':').unwrap();
                json!([[sql, "k".repeat(length.parse().unwrap())]]).to_string().into_bytes()
            }
            (other, _) => panic!("no fixture is called {other}"),
        },
    };
    let headers = request["headers"].as_object().into_iter().flatten();
    let headers: Vec<_> = headers.map(|(name, value)| (name.as_str(), value.as_str().unwrap())).collect();
    node.request(request["method"].as_str().unwrap(), request["path"].as_str().unwrap(), &headers, body)
}

/// Returns how an answer differs from the recorded one, if it does.
fn compare(asked: Asked<'_>, node: &Node, got: &Response<Vec<u8>>, want: &Value, ignored: &[Value]) -> Option<String> {
    let hide = |text: &str| {
        // If there is a follower, the recording has separate placeholders for the leader's addresses.
        let text = match asked.follower {
            Some(_) => asked.leader.hide_addresses(text).replace("${", "${LEADER_"),
            None => text.to_string(),
        };
        node.hide_addresses(&text)
    };
    if got.status().as_u16() != want["status"] {
        return Some(format!("status {}: {}", got.status(), String::from_utf8_lossy(got.body())));
    }
    for (name, value) in want["headers"].as_object().into_iter().flatten() {
        let header = got.headers().get(name).map(|value| hide(value.to_str().unwrap()));
        if header.as_deref() != value.as_str() {
            return Some(format!("header {name}: {header:?}, not {value}"));
        }
    }

    if let Some(prefix) = want["body_prefix_hex"].as_str() {
        let start: String = got.body().iter().take(prefix.len() / 2).map(|byte| format!("{byte:02x}")).collect();
        return (start != prefix).then(|| format!("body begins with {start}, not {prefix}"));
    }
    let body = hide(&String::from_utf8_lossy(got.body()));
    let want = want.get("body")?;
    let (body, want) = match ignored {
        [] => (body, want.as_str().unwrap_or("").to_string()),
        _ => {
            (masked(serde_json::from_str(&body).unwrap_or(Value::String(body)), ignored), masked(want.clone(), ignored))
        }
    };
    (body != want).then(|| format!("{body}\n  not {want}"))
}

/// Masks the values at these paths, such as `$.results[0].time`, because they vary. Returns a string, so that the order
/// of keys is compared too.
fn masked(mut document: Value, paths: &[Value]) -> String {
    for path in paths {
        let pointer = path.as_str().unwrap().trim_start_matches('$').replace(['.', '['], "/").replace(']', "");
        match document.pointer_mut(&pointer) {
            Some(value) => *value = Value::String("<ignored>".to_string()),
            None => return format!("{path} is missing: {document}"),
        }
    }
    document.to_string()
}

/// Returns a database file in which `sql` was run.
fn sqlite_file(sql: &str) -> Vec<u8> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file.sqlite");
    rusqlite::Connection::open(&path).unwrap().execute_batch(sql).unwrap();
    std::fs::read(path).unwrap()
}
