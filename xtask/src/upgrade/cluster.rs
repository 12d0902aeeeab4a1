//! A cluster whose nodes are restarted with other versions of the server while clients write.

use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use harness::node::{Answer, Node, try_get};
use harness::wait::eventually;
use serde_json::json;

use super::writers::Writers;

/// How much longer clients may have to wait in any step than during a restart with the same version.
const EXTRA_DOWNTIME_MAX: Duration = Duration::from_secs(5);

/// Writes that have to succeed after each step.
const WRITES: usize = 100;

/// Lines of each node's log that a failure shows.
const LOG_LINES: usize = 15;

/// A schema whose content would differ if a node used another SQLite, or other rules for deterministic SQL.
const SCHEMA: [&str; 6] = [
    "CREATE TABLE written(writer INTEGER, number INTEGER, token TEXT DEFAULT (hex(randomblob(4))), \
     at TEXT DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now')), PRIMARY KEY(writer, number))",
    "CREATE TABLE sums(writer INTEGER PRIMARY KEY, sum REAL, mean REAL, chance INTEGER)",
    "CREATE VIRTUAL TABLE words USING fts5(text)",
    "CREATE TABLE loaded(id INTEGER PRIMARY KEY, x REAL)",
    "CREATE TRIGGER sum AFTER INSERT ON written BEGIN \
     INSERT INTO sums VALUES (new.writer, 0.1, 0, random()) ON CONFLICT DO UPDATE SET \
     sum = sum + sin(new.number) / 3, mean = round(sum / new.number, 9), chance = random(); \
     INSERT INTO words SELECT 'the writer ' || new.writer || ' says ' || new.token WHERE new.number % 10 = 0; END",
    "CREATE INDEX tokens ON written(token)",
];

/// How a node is stopped before it is restarted with another version.
#[derive(Clone, Copy)]
pub enum Stop {
    Graceful,
    Killed,
}

pub struct Cluster {
    // Declared first, so that the writers are dropped before the nodes.
    writers: Writers,
    // Declared before the members, whose directory has its data.
    standby: Node,
    members: harness::cluster::Cluster,
    /// The directory that serves as the object store.
    store: String,
    stop: Stop,
    /// The longest time without a successful write in the first step.
    usual_gap: Option<Duration>,
}

impl Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Stop::Graceful => "stopped gracefully",
            Stop::Killed => "killed",
        })
    }
}

impl Cluster {
    pub fn form(count: usize, program: &Path, stop: Stop) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let [store, of_standby] = ["store", "standby"].map(|name| directory.path().join(name));
        fs::create_dir(&store).unwrap();
        fs::create_dir(&of_standby).unwrap();
        let store = store.display().to_string();
        let members = harness::cluster::Cluster::form_in(directory, count, |node| {
            node.program = program.into();
            node.use_default_timeouts();
            node.add_flags(&["-backup", &store]);
        });
        let nodes = &members.nodes;
        let created = nodes[0].post("/db/execute", json!(SCHEMA).to_string());
        assert!(created.is_success(), "{}", created.text());
        upload(&nodes[0]);
        let mut standby = Node::new(&of_standby, &["-follow", &store]);
        standby.program = program.into();
        standby.start();
        let writers = Writers::start(nodes.iter().map(|node| node.url("")).collect());
        Self { writers, standby, members, store, stop, usual_gap: None }
    }

    /// Runs `action` while clients write, and waits until writes succeed again. Prints the longest time without a
    /// successful write, and fails if that time is too long.
    pub fn step(&mut self, what: &str, action: impl FnOnce(&mut Self)) {
        let began = Instant::now();
        let before = self.writers.count();
        self.writers.take_longest_gap();
        action(self);
        let done = self.writers.count();
        eventually("writes succeed", || self.writers.count() >= done + WRITES);
        let gap = self.writers.take_longest_gap();
        let writes = self.writers.count() - before;
        eprintln!(
            "{what:<45} {:5.1} s, {writes:5} writes, longest time without one {:4.1} s",
            began.elapsed().as_secs_f64(),
            gap.as_secs_f64()
        );
        let usual = *self.usual_gap.get_or_insert(gap);
        assert!(gap <= usual + EXTRA_DOWNTIME_MAX, "clients waited for {gap:?}; at a restart it was {usual:?}");
    }

    /// Stops the node `at`, and starts it again with `program`.
    pub fn restart(&mut self, at: usize, program: &Path) {
        self.end(at);
        self.start(at, program);
    }

    /// Stops all nodes, and only then starts them again with `program`.
    pub fn restart_all(&mut self, program: &Path) {
        for at in 0..self.members.nodes.len() {
            self.end(at);
        }
        for node in &mut self.members.nodes {
            node.program = program.into();
            node.spawn();
        }
        self.members.nodes.iter_mut().for_each(Node::wait_until_ready);
    }

    /// Stops the standby, and starts it again with `program`.
    pub fn restart_standby(&mut self, program: &Path) {
        end(&mut self.standby, self.stop);
        self.standby.program = program.into();
        self.standby.start();
    }

    fn end(&mut self, at: usize) {
        end(&mut self.members.nodes[at], self.stop);
    }

    fn start(&mut self, at: usize, program: &Path) {
        self.members.nodes[at].program = program.into();
        self.members.nodes[at].start();
    }

    /// Starts a new node, which joins through the last one.
    pub fn join(&mut self, program: &Path) {
        let mut node = self.newcomer(program);
        node.start();
        self.members.nodes.push(node);
        let at = self.members.nodes.len() - 1;
        eventually("the new node has everything", || self.is_in_sync(at));
    }

    fn newcomer(&self, program: &Path) -> Node {
        let mut node = self.members.newcomer();
        node.program = program.into();
        node.add_flags(&["-backup", &self.store]);
        node
    }

    /// Loads SQL through a node.
    pub fn load_text(&mut self, at: usize) {
        let rows = (0..2000).map(|n| format!("INSERT INTO loaded(x) VALUES ({n} / 7.0);\n"));
        self.load(at, rows.collect::<String>().as_bytes());
    }

    /// Loads a file. Retries while there is no leader (503), as any client would, because such a load has had no
    /// effect.
    fn load(&self, at: usize, file: &[u8]) {
        eventually("a load succeeds", || {
            let loaded = self.members.nodes[at].post("/db/load", file);
            assert!(loaded.is_success() || loaded.status == 503, "{}: {}", loaded.status, loaded.text());
            loaded.is_success()
        });
    }

    /// Replaces the database by its own backup. The clients are paused, because a write between the backup and the load
    /// would be lost.
    pub fn replace_by_backup(&mut self, from: usize, to: usize) {
        self.writers.pause(|| {
            eventually("there is a leader", || is_ready(&self.members.nodes[from], "/readyz"));
            let backup = get(&self.members.nodes[from], "/db/backup");
            assert!(backup.body.starts_with(b"SQLite format 3\0"), "{}", backup.text());
            self.load(to, &backup.body);
        });
        eprintln!("backup from node {}, loaded through node {}", from + 1, to + 1);
    }

    /// Returns the cluster's format version, as the node `at` reports it.
    pub fn format_version(&self, at: usize) -> u64 {
        get(&self.members.nodes[at], "/status?key=store").json()["level"].as_u64().unwrap()
    }

    /// Waits until all nodes have a higher format version than `old`.
    pub fn wait_for_format_version_above(&self, old: u64) {
        eventually("the cluster's format version rises", || {
            (0..self.members.nodes.len()).all(|at| self.format_version(at) > old)
        });
    }

    /// Starts the old version on a node of a cluster whose format version has risen, which must fail. Then the node
    /// restarts with the current version.
    pub fn expect_rollback_to_fail(&mut self, at: usize, old: &Path, current: &Path) {
        self.end(at);
        let before = self.members.nodes[at].log().len();
        self.members.nodes[at].program = old.into();
        self.members.nodes[at].spawn();
        let status = self.members.nodes[at].wait();
        let log = self.members.nodes[at].log();
        let says_why = log[before..].contains("this program knows");
        assert!(!status.success() && says_why, "the log must say why\n{}", &log[before..]);
        eprintln!("  {}", log.trim_end().lines().last().unwrap_or_default());
        self.start(at, current);
    }

    /// Starts a new node with the old version, which the cluster must refuse.
    pub fn expect_join_to_fail(&mut self, old: &Path) {
        const RELEASE_NEEDED: &str = "0.6.0";
        let mut node = self.newcomer(old);
        node.spawn();
        let refusal = |node: &Node| {
            let log = node.log();
            let line = log.lines().find(|line| line.contains("too old") && line.contains(RELEASE_NEEDED));
            line.map(String::from)
        };
        node.wait_until(|node| refusal(node).is_some());
        eprintln!("  {}", refusal(&node).unwrap_or_default());
        let members = get(&self.members.nodes[0], "/nodes?nonvoters").json();
        assert_eq!(members.as_object().map_or(0, |members| members.len()), self.members.nodes.len(), "{members}");
        drop(node);
        fs::remove_dir_all(self.members.directory.path().join((self.members.nodes.len() + 1).to_string())).unwrap();
    }

    /// Fails unless all nodes, the standby and the object store have all acknowledged writes, and the same content.
    pub fn check(&mut self) {
        self.writers.pause(|| {
            let acknowledged = self.writers.acknowledged();
            let mut first: Option<String> = None;
            for (at, node) in self.members.nodes.iter().enumerate() {
                eventually("the node has everything", || self.is_in_sync(at));
                let rows = get(node, "/db/query?level=none&q=SELECT%20writer,%20number%20FROM%20written").json();
                let rows: BTreeSet<(usize, u64)> =
                    serde_json::from_value(rows["results"][0]["values"].clone()).unwrap();
                let lost = acknowledged.iter().filter(|write| !rows.contains(write)).count();
                assert_eq!(lost, 0, "node {} lacks {lost} of {} acknowledged writes", at + 1, acknowledged.len());
                let content = get(node, "/db/backup?noleader&fmt=sql").text();
                let first = first.get_or_insert_with(|| content.clone());
                let difference = first.lines().zip(content.lines()).find(|(one, other)| one != other);
                assert!(*first == content, "node {} differs from node 1: {difference:?}", at + 1);
            }
            self.check_backups(&first.expect("there is a node"));
            eprintln!(
                "all {} nodes and the standby are equal, with {} acknowledged writes",
                self.members.nodes.len(),
                acknowledged.len()
            );
        });
    }

    /// Fails unless the standby gets the `content` of the nodes, and a restore has as many writes as they have.
    fn check_backups(&self, content: &str) {
        let node = &self.members.nodes[0];
        upload(node);
        self.standby.wait_until(|standby| harness::node::get(standby, "/db/backup?fmt=sql").text() == content);

        let count = "SELECT count(*) FROM written";
        let mut restore = Command::new(&self.standby.program);
        let restored = restore.args(["-restore-from", &self.store, "-at", "latest", "-query", count]).output().unwrap();
        let want = node.query(count)[0][0].to_string();
        assert!(String::from_utf8_lossy(&restored.stdout).lines().any(|line| line == want), "not {want}: {restored:?}");
    }

    fn is_in_sync(&self, at: usize) -> bool {
        is_ready(&self.members.nodes[at], "/readyz?sync")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }
        for (at, node) in self.members.nodes.iter().enumerate() {
            let log = node.log();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("── the log of node {}\n{}", at + 1, lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"));
        }
    }
}

/// Waits until the object store has every acknowledged write.
fn upload(node: &Node) {
    eventually("the object store has everything", || node.post("/auto-backup", "").status == 200);
}

fn end(node: &mut Node, stop: Stop) {
    node.signal(match stop {
        Stop::Graceful => libc::SIGTERM,
        Stop::Killed => libc::SIGKILL,
    });
    node.wait();
}

fn is_ready(node: &Node, path: &str) -> bool {
    try_get(&node.agent(), &node.url(path)).is_ok_and(|answer| answer.status == 200)
}

fn get(node: &Node, path: &str) -> Answer {
    let answer = harness::node::get(node, path);
    assert_eq!(answer.status, 200, "GET {path}: {}", answer.text());
    answer
}
