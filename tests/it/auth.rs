//! Users and their permissions (`-auth`), at every endpoint and between nodes.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use base64::prelude::{BASE64_STANDARD, Engine};
use harness::cluster::{Cluster, node};
use harness::node::{Node, get};
use harness::programs;
use harness::wait::eventually;
use rqlite::http::routes::ROUTES;
use serde_json::{Value, json};

/// A route, a harmless request to it (method, path and body), and the permissions that it needs.
type Row = (&'static str, &'static str, &'static str, &'static str, &'static [&'static str]);

const ROWS: &[Row] = &[
    ("/", "GET", "/", "", &[]),
    ("/db/execute/queued", "POST", "/db/execute?queue&wait", r#"["SELECT 1"]"#, &["execute"]),
    ("/db/execute", "POST", "/db/execute", r#"["SELECT 1"]"#, &["execute"]),
    ("/db/query/past", "GET", "/db/query?q=SELECT+1&at=x", "", &["history", "query"]),
    ("/db/query", "GET", "/db/query?q=SELECT+1", "", &["query"]),
    ("/db/request", "POST", "/db/request", r#"["SELECT 1"]"#, &["execute", "query"]),
    ("/db/request/past", "POST", "/db/request?at=x", r#"["SELECT 1"]"#, &["execute", "history", "query"]),
    ("/v1/execute", "POST", "/v1/execute", r#"{"stmt": {"sql": "SELECT 1"}}"#, &["query"]),
    ("/v1/batch", "POST", "/v1/batch", r#"{"batch": {"steps": []}}"#, &["query"]),
    ("/v0", "POST", "/", r#"{"statements": []}"#, &["query"]),
    ("/version", "GET", "/version", "", &[]),
    ("/v3", "GET", "/v3", "", &[]),
    ("/info", "GET", "/info", "", &[]),
    ("/wal_log.ReplicationLog/Hello", "POST", "/wal_log.ReplicationLog/Hello", "", &[]),
    ("/v3/pipeline", "POST", "/v3/pipeline", r#"{"requests": []}"#, &["query"]),
    ("/v3/cursor", "POST", "/v3/cursor", r#"{"batch": {"steps": []}}"#, &["query"]),
    ("/db/sql", "GET", "/db/sql?q=SELECT+1", "", &["query"]),
    ("/db/log", "GET", "/db/log", "", &["query"]),
    ("/db/open", "POST", "/db/open", "", &["history", "query", "restore"]),
    ("/db/compare", "GET", "/db/compare?at=x", "", &["history", "query"]),
    ("/db/restore", "POST", "/db/restore?at=x", "", &["history", "query", "restore"]),
    ("/db/backup", "GET", "/db/backup", "", &["backup"]),
    ("/db/backup/past", "GET", "/db/backup?at=x", "", &["backup", "history"]),
    ("/auto-backup", "POST", "/auto-backup", "", &["backup"]),
    ("/backups", "GET", "/backups", "", &["status"]),
    ("/recovery-points", "GET", "/recovery-points", "", &["backup"]),
    ("/db/load", "POST", "/db/load", "", &["load"]),
    ("/snapshot", "POST", "/snapshot", "", &["snapshot"]),
    ("/reap", "POST", "/reap", "", &["snapshot"]),
    ("/attest", "POST", "/attest", "", &["snapshot"]),
    ("/remove", "DELETE", "/remove", "{}", &["remove"]),
    ("/promote", "POST", "/promote", "{}", &["promote"]),
    ("/demote", "POST", "/demote", "{}", &["demote"]),
    ("/db/optimize", "POST", "/db/optimize", "", &["optimize"]),
    ("/boot", "POST", "/boot", "", &["load"]),
    ("/status", "GET", "/status", "", &["status"]),
    ("/nodes", "GET", "/nodes", "", &["status"]),
    ("/leader", "GET", "/leader", "", &["leader-ops"]),
    ("/readyz", "GET", "/readyz", "", &["ready"]),
    ("/debug/vars", "GET", "/debug/vars", "", &["status"]),
    ("/debug/pprof", "GET", "/debug/pprof/", "", &["status"]),
    ("/metrics", "GET", "/metrics", "", &["status"]),
    ("/licenses", "GET", "/licenses", "", &["status"]),
    ("/metrics/hour", "GET", "/metrics/hour", "", &["status"]),
    ("/metrics/samples", "GET", "/metrics/samples", "", &["status"]),
    ("/metrics/metadata", "GET", "/metrics/metadata", "", &["status"]),
    ("/openapi.json", "GET", "/openapi.json", "", &[]),
    ("/console", "GET", "/console", "", &[]),
    ("/console/table", "POST", "/console/table", "a\n1", &["load", "ui"]),
    ("/console/", "GET", "/console/", "", &["ui"]),
];

/// Users by name. Each has the permissions that its name lists, and its name as the password.
const USERS: &[&str] = &[
    "all",
    "execute",
    "query",
    "execute query",
    "history query",
    "history query restore",
    "execute history query",
    "backup",
    "backup history",
    "load",
    "snapshot",
    "remove",
    "promote",
    "demote",
    "optimize",
    "status",
    "leader-ops",
    "ready",
    "join",
    "join-read-only",
    "ui",
    "load ui",
    "nothing",
];

fn users(everybody: &[&str]) -> Value {
    let user = |name: &&str| json!({"username": name, "password": name, "perms": name.split(' ').collect::<Vec<_>>()});
    let mut users: Vec<Value> = USERS.iter().map(user).collect();
    users.push(json!({"username": "*", "perms": everybody}));
    users.into()
}

fn basic(username: &str, password: &str) -> String {
    format!("Basic {}", BASE64_STANDARD.encode(format!("{username}:{password}")))
}

fn status(node: &Node, (route, method, path, body, _): &Row, credentials: Option<(&str, &str)>) -> u16 {
    let authorization = credentials.map(|(username, password)| basic(username, password));
    let headers: Vec<_> = authorization.iter().map(|value| ("Authorization", value.as_str())).collect();
    let answer = node.request(method, path, &headers, body.as_bytes().to_vec());
    // As in rqlite, a 401 has no body. Only Hrana's routes send one, which explains the expected form of a token.
    assert!(answer.status() != 401 || answer.body().is_empty() != route.starts_with("/v"), "{method} {path}");
    answer.status().as_u16()
}

#[test]
fn every_endpoint_asks_for_its_permissions_on_every_node() {
    let known: BTreeSet<_> = ROUTES.iter().flat_map(|route| route.with_variant()).map(|route| route.path).collect();
    assert_eq!(ROWS.iter().map(|row| row.0).collect::<BTreeSet<_>>(), known, "each route has a row here");

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("users.json");
    fs::write(&file, users(&["ready", "status"]).to_string()).unwrap();
    let cluster = Cluster::form_with(3, &["-auth", file.to_str().unwrap(), "-join-as", "join"]);
    let nodes = [&cluster.nodes[cluster.leader(0)], cluster.follower()];

    // The file is read again after a change. From now on, nobody gets in without credentials.
    fs::write(&file, users(&[]).to_string()).unwrap();
    eventually("the file is read again", || cluster.nodes.iter().all(|node| get(node, "/status").status == 401));

    for (node, row) in nodes.iter().flat_map(|node| ROWS.iter().map(move |row| (node, row))) {
        let path = row.0;
        let needed = row.4;
        let mut wrong = Vec::new();
        let mut check = |who: &str, credentials, is_allowed| {
            let status = status(node, row, credentials);
            if (status != 401) != is_allowed {
                wrong.push(format!("{who}: {status}"));
            }
        };
        check("without credentials", None, needed.is_empty());
        check("wrong password", Some(("all", "All")), needed.is_empty());
        check("unknown user", Some(("nobody", "")), needed.is_empty());
        for user in USERS {
            let has: Vec<_> = user.split(' ').collect();
            let is_allowed = has == ["all"] || needed.iter().all(|permission| has.contains(permission));
            check(user, Some((user, user)), is_allowed);
        }
        assert!(wrong.is_empty(), "{path} needs {needed:?}: {}", wrong.join(", "));
    }
}

/// The leader checks the credentials of a forwarded request with its own `-auth` file.
#[test]
fn the_leader_checks_forwarded_requests_again() {
    let directory = tempfile::tempdir().unwrap();
    let [all, some] = ["all.json", "some.json"].map(|name| directory.path().join(name));
    let everybody = json!({"username": "*", "perms": ["ready", "status"]});
    let guest = json!({"username": "guest", "password": "g", "perms": ["all"]});
    let joins = json!({"username": "node", "password": "n", "perms": ["join"]});
    fs::write(&all, json!([everybody, guest, joins]).to_string()).unwrap();
    fs::write(&some, json!([everybody, joins]).to_string()).unwrap();
    let mut cluster = Cluster::form_with(1, &["-auth", some.to_str().unwrap(), "-join-as", "node"]);
    cluster.join(&["-auth", all.to_str().unwrap(), "-join-as", "node"]);
    let follower = &cluster.nodes[1];
    eventually("the new node knows the leader", || !follower.status("store.leader.addr").is_null());

    let ask = |method: &str, path: &str, body: &str| {
        let headers = [("Authorization", basic("guest", "g")), ("Content-Type", "application/json".into())];
        let headers = headers.each_ref().map(|(name, value)| (*name, value.as_str()));
        let answer = follower.request(method, path, &headers, body.as_bytes().to_vec());
        (answer.status().as_u16(), String::from_utf8_lossy(answer.body()).into_owned())
    };
    for (method, path, body, operation) in [
        ("POST", "/db/execute", r#"["SELECT 1"]"#, "Execute"),
        ("GET", "/db/query?q=SELECT+1", "", "query"),
        ("POST", "/db/request", r#"["SELECT 1"]"#, "Request"),
        ("POST", "/db/load", "SELECT 1", "load"),
    ] {
        assert_eq!(ask(method, path, body), (401, format!("remote {operation} not authorized\n")), "{path}");
    }
    for (method, path) in [("DELETE", "/remove"), ("POST", "/promote"), ("POST", "/demote"), ("POST", "/leader?wait")] {
        assert_eq!(ask(method, path, r#"{"id": "2"}"#), (401, r#"{"error":"unauthorized"}"#.into()), "{path}");
    }

    let (status, text) = ask("GET", "/db/backup", "");
    assert!(status == 401 && text.starts_with("backup not authorized on remote node at "), "{status} {text}");

    // A queued write that the leader refuses is retried, so it isn't lost while an operator updates the nodes' `-auth`
    // files one after the other.
    let written = std::thread::scope(|scope| {
        let writing = scope.spawn(|| ask("POST", "/db/execute?queue&wait", r#"["CREATE TABLE t (a)"]"#));
        eventually("the leader has refused the write", || follower.log().contains("unauthorized"));
        fs::copy(&all, &some).unwrap();
        writing.join().unwrap()
    });
    assert_eq!(written.0, 200, "{}", written.1);
    assert_eq!(ask("POST", "/db/execute", r#"["INSERT INTO t VALUES (1)"]"#).0, 200);
}

#[test]
fn nodes_need_a_permission_to_join() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("users.json");
    fs::write(&file, users(&["ready", "status"]).to_string()).unwrap();
    let auth = ["-auth", file.to_str().unwrap()];
    let mut cluster = Cluster::form_with(1, &[&auth[..], &["-join-as", "join"]].concat());
    let directory = cluster.directory.path().join("refused");
    let leader = cluster.nodes[0].raft();
    fs::create_dir(&directory).unwrap();
    let refused = |number: usize, flags: &[&str]| {
        let mut node = node(&directory, number);
        node.add_flags(&["-join", &leader, "-join-attempts", "1"]);
        node.add_flags(&auth);
        node.add_flags(flags);
        node.spawn();
        assert!(!node.wait().success());
        let log = node.log();
        assert!(log.contains("failed to join via node at"), "{log}");
        log.lines().find_map(|line| Some(line.split_once("unauthorized")?.1.to_string())).expect("it says why")
    };
    assert_eq!(refused(7, &[]), " (did you forget to set -join-as?)");
    assert_eq!(refused(8, &["-join-as", "join-read-only"]), "");
    assert_eq!(refused(9, &["-join-as", "join", "-raft-non-voter"]), "");
    cluster.join(&[&auth[..], &["-join-as", "join"]].concat());
    cluster.join(&[&auth[..], &["-join-as", "join-read-only", "-raft-non-voter"]].concat());
}

/// The console offers only what the user may do.
#[test]
fn the_console_knows_which_permissions_a_user_lacks() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("users.json");
    let user = json!({"username": "ann", "password": "a", "perms": ["query", "ui"]});
    fs::write(&file, json!([user, {"username": "*", "perms": ["ready"]}]).to_string()).unwrap();
    let mut node = Node::new(directory.path(), &["-auth", file.to_str().unwrap()]);
    node.start();
    let answer = node.request("GET", "/console/lacks", &[("Authorization", &basic("ann", "a"))], Vec::new());
    let lacks: Value = serde_json::from_slice(answer.body()).unwrap();
    assert_eq!([&lacks["/db/log"], &lacks["/db/query/past"]], [&Value::Null, &json!(["history"])]);
    assert_eq!(lacks["/db/request"], json!(["execute"]));
}

#[test]
fn a_password_can_be_kept_as_a_hash() {
    let hash = hash_of("correct horse\n");
    assert!(hash.starts_with("$argon2id$"), "{hash}");
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("users.json");
    let user = json!({"username": "bob", "password": hash.trim_end(), "perms": ["status"]});
    fs::write(&file, json!([user, {"username": "*", "perms": ["ready"]}]).to_string()).unwrap();
    let mut node = Node::new(directory.path(), &["-auth", file.to_str().unwrap()]);
    node.start();
    let row = ROWS.iter().find(|row| row.0 == "/status").unwrap();
    // The first time, the node computes the hash. The second time, it has already verified the password.
    for _ in 0..2 {
        assert_eq!(status(&node, row, Some(("bob", "battery staple"))), 401);
        assert_eq!(status(&node, row, Some(("bob", "correct horse"))), 200);
    }
}

fn hash_of(typed: &str) -> String {
    let mut command = Command::new(programs::rqlited());
    let mut running = command.arg("-hash-password").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    running.stdin.take().unwrap().write_all(typed.as_bytes()).unwrap();
    String::from_utf8(running.wait_with_output().unwrap().stdout).unwrap()
}

const NO_PASSWORD: &str = "user \"admin\" has no password, so everybody could log in as this user; set its \"password\", \
                           or give its permissions to the user \"*\" if they are meant for everybody";

#[test]
fn a_new_file_without_a_password_leaves_the_old_users() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("users.json");
    let set_password = |password: &str| {
        let admin = json!({"username": "admin", "password": password, "perms": ["all"]});
        fs::write(&file, json!([admin, {"username": "*", "perms": ["ready"]}]).to_string()).unwrap();
    };
    set_password("secret");
    let mut node = Node::new(directory.path(), &["-auth", file.to_str().unwrap()]);
    node.start();
    set_password("");
    node.expect_log(&format!("{NO_PASSWORD}; the old content stays in use"));
    let row = ROWS.iter().find(|row| row.0 == "/status").unwrap();
    assert_eq!(["", "secret"].map(|password| status(&node, row, Some(("admin", password)))), [401, 200]);
}

#[test]
fn a_node_with_an_unusable_auth_file_does_not_start() {
    check(None, "open FILE: no such file or directory");
    check(Some(""), "EOF");
    check(Some("["), "unexpected EOF");
    check(Some(r#"[{"username": "admin", "password": "", "perms": ["all"]}]"#), NO_PASSWORD);

    #[track_caller]
    fn check(text: Option<&str>, want: &str) {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("users.json");
        if let Some(text) = text {
            fs::write(&file, text).unwrap();
        }
        let mut node = Node::new(directory.path(), &["-auth", file.to_str().unwrap()]);
        node.spawn();
        assert_eq!(node.wait().code(), Some(1));
        let want = want.replace("FILE", file.to_str().unwrap());
        node.expect_log(&format!("failed to get credential store: {want}\n"));
        assert!(!Path::new(&node.data_dir).exists(), "nothing was created");
    }
}
