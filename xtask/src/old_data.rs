//! `cargo xtask old-data COMMIT`: makes an older version write data directories and backups for `tests/it/old_data.rs`,
//! which opens all of them with the current version.
//!
//! `fixtures/old-data/COMMIT.tar.xz` contains a directory for each case:
//!
//! - `stopped`, `killed`, `loading`, `changes`: one node: its data directory `data`. `loading` was killed in the middle
//!   of a load
//! - `cluster/1` to `cluster/3`: three nodes, of which the third one lacks the last entries
//! - `history`: one node, as above; the object store is in `store`, and `moments` has databases that were restored from
//!   it
//! - `backups`: a backup in each format
//!
//! `content.sqlite` is the database that the older version itself read from the data directory. `users.json` has
//! passwords as that version hashes them.

mod sample;

use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use harness::node::{Node, try_get, try_post};
use serde_json::json;

use crate::older;
use crate::step::run_to;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../fixtures/old-data");

const TIMEOUT: Duration = Duration::from_secs(60);

/// Twice as much as a segment of the log can grow to during a load.
const LOAD_BYTES: usize = 64 << 20;

pub fn run(arguments: &[String]) -> anyhow::Result<()> {
    let [commit] = arguments else { anyhow::bail!("which older commit?") };
    let old = older::build(commit)?;
    let directory = tempfile::tempdir()?;
    let writer = FixtureWriter { program: old.program, directory: directory.path().into() };
    writer.stopped();
    writer.killed();
    writer.loading();
    writer.cluster();
    writer.changes();
    writer.archive();
    writer.users()?;

    let archive = format!("{FIXTURES}/{}.tar.xz", old.commit);
    fs::create_dir_all(FIXTURES)?;
    let mut pack = Command::new("tar");
    // The log's files are preallocated and mostly empty, so they are stored as sparse files.
    pack.args(["--sparse", "--hole-detection=raw", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"]);
    pack.args(["--use-compress-program=xz -9e", "-cf", &archive, "-C"]).arg(directory.path()).arg(".");
    run_to(&format!("make {archive}"), &mut pack)?;
    eprintln!("{archive}: {} KB", fs::metadata(&archive)?.len() >> 10);
    Ok(())
}

struct FixtureWriter {
    program: PathBuf,
    directory: PathBuf,
}

impl FixtureWriter {
    fn node(&self, name: &str, flags: &[&str]) -> Node {
        let directory = self.directory.join(name);
        fs::create_dir_all(&directory).unwrap();
        let mut node = Node::new(&directory, flags);
        node.program = self.program.clone();
        node
    }

    /// A node with the sample database. Its last checkpoint lacks some of the writes.
    fn started(&self, name: &str, flags: &[&str]) -> Node {
        let mut node = self.node(name, flags);
        node.start();
        sample::fill(&node);
        node
    }

    fn stopped(&self) {
        let mut node = self.started("stopped", &[]);
        let backups = self.directory.join("backups");
        fs::create_dir(&backups).unwrap();
        for (file, parameters) in [
            ("binary.sqlite", ""),
            ("delete.sqlite", "?fmt=delete"),
            ("vacuum.sqlite", "?vacuum"),
            ("compressed.sqlite.gz", "?compress"),
            ("dump.sql", "?fmt=sql"),
        ] {
            fs::write(backups.join(file), backup(&node, parameters)).unwrap();
        }
        stop(&mut node);
        self.keep_content("stopped");
    }

    fn killed(&self) {
        self.started("killed", &[]).kill();
        self.keep_content("killed");
    }

    /// Kills a node when it has written a part of a load to its log.
    fn loading(&self) {
        let mut node = self.started("loading", &[]);
        let text = format!("DROP TABLE orders;{}", " ".repeat(LOAD_BYTES));
        let agent = node.agent();
        let url = node.url("/db/load");
        let log = node.data_dir.join("raft/log");
        let segments = || {
            let files = fs::read_dir(&log).unwrap().map(|file| file.unwrap().path());
            files.filter(|file| file.extension().is_some_and(|extension| extension == "seg"))
        };
        let before: Vec<PathBuf> = segments().collect();
        let load = thread::spawn(move || try_post(&agent, &url, text.as_bytes()).is_ok());
        eventually("the load has filled a segment of the log", || segments().any(|file| !before.contains(&file)));
        node.kill();
        assert!(!load.join().unwrap(), "the load was done before the node was killed; try again");
        self.keep_content("loading");
    }

    fn cluster(&self) {
        let names = ["cluster/1", "cluster/2", "cluster/3"];
        let mut nodes = names.map(|name| self.node(name, &["-node-id", &name[8..]]));
        let join = nodes.each_ref().map(Node::raft).join(",");
        for node in &mut nodes {
            node.add_flags(&["-bootstrap-expect", "3", "-join", &join]);
            node.spawn();
        }
        nodes.iter_mut().for_each(Node::wait_until_ready);
        sample::fill(&nodes[0]);
        nodes[2].kill();
        eventually("two nodes go on without the third one", || {
            nodes[1].post("/db/execute", json!(sample::MORE).to_string()).is_success()
        });
        fs::write(self.directory.join("cluster/content.sqlite"), backup(&nodes[0], "?fmt=delete")).unwrap();
        nodes[0].kill();
        nodes[1].kill();
        names.iter().for_each(|name| self.remove_log(name));
    }

    /// Leaves undelivered row changes in the data directory: the CDC endpoint accepts connections, but never answers.
    fn changes(&self) {
        let endpoint = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/changes", endpoint.local_addr().unwrap());
        self.started("changes", &["-cdc-config", &url]).kill();
        self.keep_content("changes");
    }

    fn archive(&self) {
        let directory = self.directory.join("history");
        let scratch = tempfile::tempdir().unwrap();
        let config = scratch.path().join("backup.json");
        let store = json!({"dir": directory.join("store"), "name": "db.gz"});
        let settings = json!({
            "type": "file", "interval": "1s", "timestamp": true, "history": {"every": "50ms"}, "sub": store,
        });
        fs::write(&config, settings.to_string()).unwrap();
        let config = config.display().to_string();
        let mut node = self.started("history", &["-auto-backup", &config]);
        let complete = || {
            eventually("everything is in the store", || {
                let status = try_get(&node.agent(), &node.url("/status")).unwrap().json();
                let backups = &status["auto_backups"];
                let changed = status["store"]["db_applied_index"].as_u64();
                let backup = backups["last_index"].as_str().and_then(|index| index.parse().ok());
                backups["history"]["index"].as_u64() >= changed && backup >= changed
            });
            let status = try_get(&node.agent(), &node.url("/status")).unwrap().json();
            let archive = &status["auto_backups"]["history"];
            format!("{}/{}", archive["line"].as_str().unwrap(), archive["index"])
        };
        let before = complete();
        node.execute("DELETE FROM orders");
        let after = complete();
        node.kill();
        self.keep_content("history");
        for point in [before, after] {
            let file = directory.join("moments").join(format!("{point}.sqlite"));
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            let mut restore = Command::new(&self.program);
            restore.args(["-restore-from", &config, "-at", &point]).arg(file).stdout(Stdio::null());
            assert!(restore.status().unwrap().success(), "cannot restore {point}");
        }
    }

    /// Makes a file of users for `-auth`.
    fn users(&self) -> anyhow::Result<()> {
        let mut hash = Command::new("sh");
        hash.args(["-c", "echo 'correct horse' | \"$0\" -hash-password"]).arg(&self.program);
        let hash = String::from_utf8(hash.output()?.stdout)?;
        let users = json!([{"username": "fiona", "password": hash.trim(), "perms": ["all"]}]);
        Ok(fs::write(self.directory.join("users.json"), users.to_string())?)
    }

    /// Starts the older version on a copy of the data directory, and saves a backup of its database as
    /// `content.sqlite`.
    fn keep_content(&self, name: &str) {
        let data = self.directory.join(name).join("data");
        let scratch = tempfile::tempdir().unwrap();
        let copied = Command::new("cp").arg("-a").arg(&data).arg(scratch.path()).status().unwrap();
        assert!(copied.success());
        let mut node = Node::new(scratch.path(), &[]);
        node.program = self.program.clone();
        node.start();
        fs::write(self.directory.join(name).join("content.sqlite"), backup(&node, "?fmt=delete")).unwrap();
        self.remove_log(name);
    }

    /// Removes the node's log output, which isn't part of its data.
    fn remove_log(&self, name: &str) {
        fs::remove_file(self.directory.join(name).join("log")).unwrap();
    }
}

fn stop(node: &mut Node) {
    node.signal(libc::SIGTERM);
    assert!(node.wait().success(), "{}", node.log());
}

fn backup(node: &Node, parameters: &str) -> Vec<u8> {
    let answer = try_get(&node.agent(), &node.url(&format!("/db/backup{parameters}"))).unwrap();
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.body
}

fn eventually(what: &str, holds: impl Fn() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < TIMEOUT, "not in time: {what}");
        thread::sleep(Duration::from_millis(1));
    }
}
