//! A cluster whose nodes are restarted with other versions of the server while clients write.

use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::path::Path;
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
    members: harness::cluster::Cluster,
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
        let members = form(count, program);
        let nodes = &members.nodes;
        let created = nodes[0].post("/db/execute", json!(SCHEMA).to_string());
        assert!(created.is_success(), "{}", created.text());
        let writers = Writers::start(nodes.iter().map(|node| node.url("")).collect());
        Self { writers, members, stop, usual_gap: None }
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

    fn end(&mut self, at: usize) {
        self.members.nodes[at].signal(match self.stop {
            Stop::Graceful => libc::SIGTERM,
            Stop::Killed => libc::SIGKILL,
        });
        self.members.nodes[at].wait();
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
        format_version(&self.members.nodes[at])
    }

    /// Waits until all nodes have this format version.
    pub fn wait_for_format_version(&self, format_version: u64) {
        eventually("the cluster's format version rises", || {
            (0..self.members.nodes.len()).all(|at| self.format_version(at) == format_version)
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
        // The wording of the error differs between the older versions.
        let says_why = ["newer", "this program knows"].iter().any(|why| log[before..].contains(why));
        assert!(!status.success() && says_why, "the log must say why\n{}", &log[before..]);
        eprintln!("  {}", log.trim_end().lines().last().unwrap_or_default());
        self.start(at, current);
    }

    /// Checks that the upgrade hasn't changed whether streams enforce foreign keys. They do only in clusters that were
    /// formed by release 0.4.0, with format version 8, or later. In an older one, the statements of existing
    /// applications could otherwise delete rows that they didn't delete before.
    pub fn expect_same_foreign_keys(&self, old_format_version: u64) {
        for node in &self.members.nodes {
            assert_eq!(
                get(node, "/status?key=store.db_conf.stream_fk_constraints").text().trim(),
                (old_format_version >= 8).to_string()
            );
        }
    }

    /// Starts a new node with the old version, which the cluster must refuse.
    pub fn expect_join_to_fail(&mut self, old: &Path) {
        // The release that has introduced the highest format version, which needn't be the current one.
        const RELEASE_NEEDED: &str = "0.5.0";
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
        std::fs::remove_dir_all(self.members.directory.path().join((self.members.nodes.len() + 1).to_string()))
            .unwrap();
    }

    /// Fails unless all nodes have all acknowledged writes, and the same content.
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
            eprintln!(
                "all {} nodes are equal, with {} acknowledged writes",
                self.members.nodes.len(),
                acknowledged.len()
            );
        });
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

/// Returns the highest format version that the current version knows. A new cluster raises its format version straight
/// to that one, so the first value above 1 is the highest.
pub fn highest_format_version(current: &Path) -> u64 {
    let cluster = form(1, current);
    cluster.nodes[0].wait_until(|node| format_version(node) > 1);
    format_version(&cluster.nodes[0])
}

fn form(count: usize, program: &Path) -> harness::cluster::Cluster {
    harness::cluster::Cluster::form_in(tempfile::tempdir().unwrap(), count, |node| {
        node.program = program.into();
        node.use_default_timeouts();
    })
}

/// Returns the format version in the node's status. Versions before 0.2.0 don't report one, and have format version 1.
fn format_version(node: &Node) -> u64 {
    get(node, "/status?key=store").json()["level"].as_u64().unwrap_or(1)
}

fn is_ready(node: &Node, path: &str) -> bool {
    try_get(&node.agent(), &node.url(path)).is_ok_and(|answer| answer.status == 200)
}

fn get(node: &Node, path: &str) -> Answer {
    let answer = harness::node::get(node, path);
    assert_eq!(answer.status, 200, "GET {path}: {}", answer.text());
    answer
}
