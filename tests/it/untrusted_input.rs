//! What somebody can do with no password, an old password, or only the permission to read. The tests send requests from
//! a page of another site, send names and strings that imitate something else, and look for secrets in what the node
//! shows.

use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use harness::node::{Node, get};
use harness::programs;
use harness::wait::eventually;
use serde_json::{Value, json};

/// Starts a node with these users. Everybody may ask whether it is ready.
fn node_with(directory: &std::path::Path, mut users: Vec<Value>, flags: &[&str]) -> Node {
    let file = directory.join("users.json");
    users.push(json!({"username": "*", "perms": ["ready"]}));
    fs::write(&file, Value::from(users).to_string()).unwrap();
    let mut node = Node::new(directory, &[&["-auth", file.to_str().unwrap()], flags].concat());
    node.start();
    node
}

/// Sends a request as `user` (`name:password`; empty: without credentials). Returns the status and the text.
fn ask(node: &Node, user: &str, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> (u16, String) {
    let credentials = format!("Basic {}", BASE64_STANDARD.encode(user));
    let mut headers = headers.to_vec();
    if !user.is_empty() {
        headers.push(("Authorization", &credentials));
    }
    let answer = node.request(method, path, &headers, body.as_bytes().to_vec());
    (answer.status().as_u16(), String::from_utf8_lossy(answer.body()).into_owned())
}

#[test]
fn a_form_of_another_site_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let admin = json!({"username": "admin", "password": "a", "perms": ["all"]});
    let node = node_with(directory.path(), vec![admin], &["-http-allow-origin", "https://app.example"]);
    let send = |path: &str, kind: &str, origin: &str, body: &str| {
        ask(&node, "admin:a", "POST", path, &[("Content-Type", kind), ("Origin", origin)], body).0
    };
    for (path, body) in [
        ("/db/execute", "CREATE TABLE evil(v)"),
        ("/db/execute?queue&wait", r#"["CREATE TABLE evil(v)"]"#),
        ("/db/request", r#"["CREATE TABLE evil(v)"]"#),
        ("/db/load", "CREATE TABLE evil(v)"),
        ("/boot", "CREATE TABLE evil(v)"),
        ("/snapshot", ""),
        ("/leader", ""),
    ] {
        for kind in ["text/plain", "application/x-www-form-urlencoded", "multipart/form-data; boundary=x", "text/ping"]
        {
            assert_eq!(send(path, kind, "http://evil.example", body), 403, "{path} {kind}");
        }
    }
    assert_eq!(send("/db/execute", "text/plain", "https://app.example", "CREATE TABLE app(v)"), 200);
    assert_eq!(send("/db/execute", "text/plain", &node.url(""), "CREATE TABLE own(v)"), 200);
    assert_eq!(send("/db/execute", "application/json", "http://evil.example", r#"["CREATE TABLE program(v)"]"#), 200);
    // curl without an origin.
    let kind = [("Content-Type", "application/x-www-form-urlencoded")];
    assert_eq!(ask(&node, "admin:a", "POST", "/db/execute", &kind, r#"["CREATE TABLE curl(v)"]"#).0, 200);
    let names = "/db/query?q=SELECT+group_concat(name)+FROM+sqlite_schema";
    let (_, text) = ask(&node, "admin:a", "GET", names, &[], "");
    assert!(text.contains(r#"[["app,own,program,curl"]]"#), "{text}");
}

#[test]
fn a_node_without_users_answers_only_to_its_names() {
    let node = Node::started(&["-http-allow-hosts", "db.example"]);
    let called = |host: &str| ask(&node, "", "GET", "/db/query?q=SELECT+1", &[("Host", host)], "").0;
    let names =
        ["localhost", "127.0.0.1:4001", "[::1]", "rqlite:4001", "db.example", "evil.example", "localhost.evil.example"];
    assert_eq!(names.map(called), [200, 200, 200, 200, 200, 403, 403]);
    eventually("the log says it", || node.log().contains(r#"this node isn't known as "evil.example""#));
}

#[test]
fn an_old_password_keeps_nobody_else_out() {
    let directory = tempfile::tempdir().unwrap();
    let hash = bcrypt_of("right");
    let user = |name: &str| json!({"username": name, "password": hash, "perms": ["query"]});
    let node = node_with(directory.path(), vec![user("shop"), user("other")], &[]);
    let has_ended = AtomicBool::new(false);
    let query = |user: &str| ask(&node, user, "GET", "/db/query?q=SELECT+1", &[], "").0;
    thread::scope(|scope| {
        for number in 0..50 {
            let has_ended = &has_ended;
            let query = &query;
            scope.spawn(move || {
                // Half of the clients repeat the same old password, and the other half guess a new one each time.
                for n in 0.. {
                    let password = if number % 2 == 0 { "old".into() } else { format!("{number}-{n}") };
                    assert_ne!(query(&format!("shop:{password}")), 200);
                    if has_ended.load(Ordering::Relaxed) {
                        break;
                    }
                }
            });
        }
        eventually("the log says it", || node.log().contains(r#"for the user "shop""#));
        let answers = [(); 8].map(|()| query("other:right"));
        has_ended.store(true, Ordering::Relaxed);
        assert_eq!(answers, [200; 8]);
    });
    let lines = node.log().matches(r#"for the user "shop""#).count();
    assert!(lines <= 3, "{lines} lines about the same user");
}

#[test]
fn guesses_become_slow_once_the_password_is_known() {
    let directory = tempfile::tempdir().unwrap();
    let node =
        node_with(directory.path(), vec![json!({"username": "shop", "password": "right", "perms": ["query"]})], &[]);
    let query = |password: &str| ask(&node, &format!("shop:{password}"), "GET", "/db/query?q=SELECT+1", &[], "").0;
    assert_eq!(query("right"), 200);
    let began = Instant::now();
    (0..40).for_each(|n| assert_eq!(query(&n.to_string()), 401));
    assert!(began.elapsed() >= Duration::from_secs(2), "{:?}", began.elapsed());
    assert_eq!(query("right"), 200);
}

/// A cheap hash, so that the test needs no long computation.
fn bcrypt_of(password: &str) -> String {
    // `$2b$` with cost 8 takes about ten milliseconds.
    bcrypt::hash(password, 8).unwrap()
}

#[test]
fn a_password_on_the_command_line_is_shown_nowhere() {
    let directory = tempfile::tempdir().unwrap();
    let monitor = json!({"username": "monitor", "password": "m", "perms": ["status"]});
    let flags = ["-cdc-config", "http://sink:geheim@127.0.0.1:1/x?token=geheim", "-http-pprof"];
    let node = node_with(directory.path(), vec![monitor], &flags);
    let status = |path: &str| {
        let (status, text) = ask(&node, "monitor:m", "GET", path, &[], "");
        assert_eq!(status, 200, "{path}");
        text
    };
    let process: Value = serde_json::from_str(&status("/status?key=os.pid")).unwrap();
    let mut shown = vec![node.log(), fs::read_to_string(format!("/proc/{process}/cmdline")).unwrap()];
    shown.extend(["/status", "/debug/vars", "/debug/pprof/cmdline", "/metrics", "/nodes"].map(status));
    for text in shown {
        assert!(!text.contains("geheim"), "{text}");
    }
    assert!(status("/debug/pprof/cmdline").contains("-cdc-config\0http://***@127.0.0.1:1/***"));
}

/// The same texts as in `src/base/escape.rs`, as far as a statement can contain them.
const NASTY: &[&str] = &[
    "a\n[rqlited] 2026/01/01 00:00:00 forged",
    "a\r\nforged",
    "\x1b[2J\x1b]0;title\x07",
    "\u{9b}2J\u{85}",
    "a\u{202e}b\u{2028}c",
    "=cmd()",
    "http://sink:geheim@host/x",
];

fn is_harmful(letter: char) -> bool {
    letter.is_control() || "\u{202e}\u{2028}".contains(letter)
}

/// The texts are sent as statements and names by somebody who may only read, and as the id of a node.
#[test]
fn nobody_can_forge_a_line_of_the_log() {
    for format in ["text", "json"] {
        let directory = tempfile::tempdir().unwrap();
        let flags =
            ["-node-id", "id\nforged \x1b[2J", "-log-slow", "1ns", "-log-level", "debug", "-log-format", format];
        let mut node = Node::new(directory.path(), &flags);
        node.start();
        for nasty in NASTY {
            let sql = format!("SELECT '{nasty}' AS \"{nasty}\"");
            assert_eq!(node.post("/db/query", json!([sql, nasty]).to_string()).status, 200);
            assert_eq!(node.post("/db/query?level=none", json!([[sql, nasty]]).to_string()).status, 200);
        }
        eventually("all are logged", || node.log().matches("slow statement").count() >= NASTY.len());
        assert_eq!(get(&node, "/status").status, 200);
        for line in node.log().lines() {
            let is_ours = if format == "json" { line.starts_with('{') } else { line.starts_with('[') };
            let is_safe = !line.chars().any(is_harmful);
            assert!(is_ours && is_safe && !line.contains("geheim"), "{line:?}");
            assert!(format == "text" || serde_json::from_str::<Value>(line).is_ok(), "{line}");
        }
    }
}

#[test]
fn an_export_for_spreadsheets_has_no_formulas() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), &[]);
    node.start();
    let file = directory.path().join("cells.csv");
    let export = |option: &str| {
        let query = "SELECT '=1+1' AS \"@name\", -5 AS number, 'a=b' AS text";
        let mut shell = Command::new(programs::rqlite());
        let exported = shell.args(["-p", node.port(), &format!(".export {option}{} {query}", file.display())]).output();
        assert!(exported.unwrap().status.success());
        fs::read_to_string(&file).unwrap()
    };
    assert_eq!(export(""), "\"'@name\",number,text\n\"'=1+1\",-5,a=b\n");
    assert_eq!(export("--no-formulas "), export(""));
    assert_eq!(export("--raw "), "@name,number,text\n=1+1,-5,a=b\n");
}

#[test]
fn nothing_from_the_database_controls_a_terminal() {
    let node = Node::started(&[]);
    node.execute("CREATE TABLE nasty(v)");
    let mut commands = vec!["--keep-going".to_string()];
    for nasty in NASTY {
        node.execute(&format!("INSERT INTO nasty VALUES('{nasty}')"));
        node.execute(&format!("CREATE TABLE \"{nasty}\"(\"{nasty}\")"));
        // The shell treats a line break as the end of a dot command, so the name is passed in an SQL statement.
        commands.push(format!("SELECT * FROM \"there is no {nasty}\";"));
    }
    for mode in ["column", "table", "box", "markdown", "csv", "json", "jsonl", "line", "insert", "quote"] {
        commands.extend([format!(".mode {mode}"), "SELECT v, v AS \"\x1b[2J\" FROM nasty;".into()]);
    }
    commands.extend([".schema", ".tables", ".indexes"].map(String::from));
    let mut shell = Command::new(programs::rqlite());
    shell.args(["-H", "127.0.0.1", "-p", node.port()]).args(commands).env("NO_COLOR", "1");
    let mut session = rexpect::session::spawn_command(shell, Some(60_000)).unwrap();
    // rexpect returns each byte as a character.
    let bytes: Vec<u8> = session.exp_eof().unwrap().chars().map(|byte| byte as u8).collect();
    let shown = String::from_utf8(bytes).unwrap().replace("\r\n", "\n");
    assert!(shown.contains("␛[2J") && shown.contains("there is no"), "{shown}");
    let harmful: Vec<&str> =
        shown.lines().filter(|line| line.chars().any(|letter| is_harmful(letter) && letter != '\t')).collect();
    assert!(harmful.is_empty(), "{harmful:?}");
}
