//! Helpers that damage a node or cut it off, and that ask it about its health.

use std::fs::{self, File};
use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;

use harness::cluster::Cluster;
use harness::node::{Node, free_address, get, write_config};
use harness::wait::eventually;
use serde_json::{Value, json};

/// Reads the row that [`Harm`] damages.
pub const READ: &str = "SELECT balance FROM t WHERE id = 1000";
pub const BALANCE: &str = "balance=001000";

/// Creates the table for [`READ`], and waits until it is in the main file of each node.
pub fn fill(nodes: &[Node]) {
    nodes[0].execute("CREATE TABLE t(id INTEGER PRIMARY KEY, balance TEXT)");
    nodes[0].execute(
        "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 2000) \
         INSERT INTO t SELECT i, printf('balance=%06d', i) FROM c",
    );
    for node in nodes {
        node.wait_until(|node| get(node, "/readyz?sync").status == 200 && node.post("/snapshot", "").status < 300);
    }
}

/// Ways to damage a node's files, most of them at the row of [`READ`].
#[derive(Clone, Copy, Debug)]
pub enum Harm {
    /// The row's page is zeroed.
    Page,
    /// The row's value is changed, in a way that SQLite can't detect.
    Value,
    /// Like `Value`, but in the WAL.
    ValueInWal,
    /// The first page is zeroed, without which SQLite can't open the file.
    FirstPage,
    /// The row's value changes before the file has checksums, so only a comparison of the nodes can detect it. The node
    /// must be stopped.
    BeforeChecksums,
}

impl Harm {
    /// Changes the node's file as a bad disk would, so the modification time stays the same. Returns the file's path.
    pub fn inflict(self, node: &Node) -> PathBuf {
        let files = fs::read_dir(node.data_dir.join("db")).unwrap().map(|entry| entry.unwrap().path());
        let extension = if matches!(self, Self::ValueInWal) { "sqlite-wal" } else { "sqlite" };
        let is_wanted =
            |path: &PathBuf| path.extension().unwrap() == extension && path.file_stem().unwrap() != "different";
        let path = files.into_iter().find(is_wanted).unwrap();
        let place = memchr::memmem::rfind(&fs::read(&path).unwrap(), BALANCE.as_bytes()).unwrap() as u64;
        let file = File::options().write(true).open(&path).unwrap();
        let time = file.metadata().unwrap().modified().unwrap();
        match self {
            Self::Page => file.write_all_at(&[0; 4096], place / 4096 * 4096).unwrap(),
            Self::FirstPage => file.write_all_at(&[0; 4096], 0).unwrap(),
            Self::Value | Self::ValueInWal | Self::BeforeChecksums => file.write_all_at(b"8", place + 8).unwrap(),
        }
        file.set_modified(time).unwrap();
        if matches!(self, Self::BeforeChecksums) {
            fs::remove_file(path.with_extension("sqlite-sums")).unwrap();
        }
        path
    }
}

/// Returns the result of [`READ`]: the value, or else the whole answer.
pub fn balance(node: &Node, level: &str) -> String {
    let answer = node.post(&format!("/db/query?level={level}"), json!([READ]).to_string());
    let value = &serde_json::from_slice::<Value>(&answer.body).unwrap_or_default()["results"][0]["values"][0][0];
    value.as_str().map_or_else(|| answer.text(), String::from)
}

/// Returns the text of the node's problem of this kind, if it has one.
pub fn problem(node: &Node, kind: &str) -> Option<String> {
    let health = get(node, "/status?key=health").json();
    let found = health["problems"].as_array().unwrap().iter().find(|problem| problem["kind"] == kind)?;
    Some(found["text"].as_str().unwrap().into())
}

/// Writes a configuration file for backups to `DIRECTORY/backups`, with `settings` added. Returns the file's path.
pub fn backups(directory: &Path, mut settings: Value) -> String {
    fs::create_dir_all(directory.join("backups")).unwrap();
    settings["type"] = json!("file");
    settings["sub"] = json!({"dir": directory.join("backups"), "name": "db.sqlite"});
    write_config(directory, "backups.json", &settings)
}

/// Makes the node at position `at` the leader.
pub fn elect(cluster: &Cluster, at: usize) {
    eventually("the node leads", || {
        cluster.nodes[at].post("/leader?wait", json!({"id": (at + 1).to_string()}).to_string());
        cluster.leader(at) == at
    });
}

/// A proxy in front of a node's Raft port. While it is closed, the node can still connect to other nodes, but they
/// can't connect to it.
pub struct Firewall(Arc<Mutex<Option<Vec<TcpStream>>>>);

impl Firewall {
    /// Puts a firewall in front of `node`, which must not have started yet.
    pub fn before(node: &mut Node) -> Self {
        let outside = free_address();
        let inside = node.raft();
        node.add_flags(&["-raft-adv-addr", &outside]);
        let listener = TcpListener::bind(outside).unwrap();
        let open = Arc::new(Mutex::new(Some(Vec::new())));
        let firewall = Self(open.clone());
        thread::spawn(move || {
            for caller in listener.incoming().flatten() {
                let (Some(open), Ok(node)) = (&mut *open.lock().unwrap(), TcpStream::connect(&inside)) else {
                    continue;
                };
                for (from, to) in [(&caller, &node), (&node, &caller)] {
                    let from = from.try_clone().unwrap();
                    let to = to.try_clone().unwrap();
                    thread::spawn(move || (io::copy(&mut &from, &mut &to), to.shutdown(Shutdown::Write)));
                }
                open.extend([caller, node]);
            }
        });
        firewall
    }

    pub fn close(&self) {
        self.0.lock().unwrap().take().into_iter().flatten().for_each(|stream| _ = stream.shutdown(Shutdown::Both));
    }

    pub fn open(&self) {
        self.0.lock().unwrap().get_or_insert_default();
    }
}

/// Returns a cluster of two whose leader, the first node, is behind a firewall.
pub fn behind_firewall() -> (Cluster, Firewall) {
    let directory = tempfile::tempdir().unwrap();
    let mut first = harness::cluster::node(directory.path(), 1);
    let firewall = Firewall::before(&mut first);
    first.start();
    let mut cluster = Cluster { nodes: vec![first], directory };
    cluster.join(&[]);
    (cluster, firewall)
}
