//! Programs in three languages move money at the same time, through the libraries that libSQL has for them, while
//! leaders are killed.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use harness::cluster::Cluster;
use harness::length::rounds;
use harness::node::Node;
use harness::wait::eventually;
use serde_json::json;

/// The names of the clients, and their programs with their arguments. `cargo xtask clients` installs what they need.
const CLIENTS: [(&str, &[&str]); 3] = [
    ("go", &["target/clients/libsql"]),
    ("js", &["node", "target/clients/js/shop.mjs"]),
    ("py", &["target/python/bin/python", "fixtures/clients/libsql/shop.py"]),
];

/// A client process. It is killed when this value is dropped, because it would otherwise try for ever to reach its
/// nodes.
struct Client(Child);

impl Client {
    fn start(name: &str, program: &[&str], transfers: usize, nodes: &[Node]) -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let mut command = Command::new(program[0]);
        if program[0].contains('/') {
            assert!(root.join(program[0]).exists(), "{} is missing: `cargo xtask clients` installs it", program[0]);
            command = Command::new(root.join(program[0]));
        }
        command.args(&program[1..]).args([name, &transfers.to_string()]).args(nodes.iter().map(|node| node.url("")));
        Self(command.current_dir(root).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Has each client make this number of transfers, and kills the leader `kills` times meanwhile.
fn run(transfers: usize, kills: usize) {
    let mut cluster = Cluster::form(3);
    for sql in [
        "CREATE TABLE account(id INTEGER PRIMARY KEY, balance INTEGER)",
        "INSERT INTO account WITH RECURSIVE n(n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM n WHERE n < 19) SELECT n, 100 FROM n",
        "CREATE TABLE transfer(id INTEGER PRIMARY KEY, name TEXT, source INTEGER, target INTEGER, amount INTEGER)",
        "CREATE INDEX transfer_name ON transfer(name)",
    ] {
        cluster.nodes[0].execute(sql);
    }
    let done = Arc::new(Mutex::new(Vec::new()));
    let count = || done.lock().unwrap().len();
    let mut clients = CLIENTS.map(|(name, program)| Client::start(name, program, transfers, &cluster.nodes));
    let readers = clients.each_mut().map(|Client(client)| {
        let lines = BufReader::new(client.stdout.take().unwrap()).lines();
        let done = done.clone();
        thread::spawn(move || lines.for_each(|line| done.lock().unwrap().push(line.unwrap())))
    });
    for part in 1..=kills + 1 {
        while count() < part * CLIENTS.len() * transfers / (kills + 1) {
            let before = count();
            eventually("the clients go on", || count() > before);
        }
        if part <= kills {
            let leader = cluster.leader(0);
            cluster.nodes[leader].kill();
            cluster.nodes[leader].spawn();
            cluster.wait_until_ready();
        }
    }
    readers.into_iter().for_each(|reader| reader.join().unwrap());
    for Client(client) in &mut clients {
        assert!(client.wait().unwrap().success());
    }

    let node = &cluster.nodes[1];
    let stored = node.query("SELECT name FROM transfer ORDER BY name");
    let stored: Vec<String> = stored.iter().map(|row| row[0].as_str().unwrap().into()).collect();
    let mut done = done.lock().unwrap().clone();
    done.sort();
    assert_eq!(done.len(), CLIENTS.len() * transfers);
    assert!(done == stored, "each transfer is there once: {done:?}, {stored:?}");
    let wrong = "SELECT count(*) FROM account WHERE balance < 0 OR balance <>
            100 + (SELECT total(amount) FROM transfer WHERE target = account.id) - (SELECT total(amount) FROM transfer WHERE source = account.id)";
    assert_eq!(node.query(wrong), [json!([0])]);
    assert_eq!(node.query("SELECT sum(balance) FROM account"), [json!([2000])]);
}

#[test]
#[ignore = "needs libSQL's libraries: `cargo xtask ci clients` runs it"]
fn no_money_is_lost_in_three_languages_in_a_short_run() {
    run(40, 2);
}

#[test]
#[ignore = "takes TEST_SECONDS, or five minutes: `cargo xtask ci clients` runs it"]
fn no_money_is_lost_in_three_languages_for_long() {
    for _ in rounds(0, 1, Duration::from_secs(300)) {
        run(500, 2);
    }
}
