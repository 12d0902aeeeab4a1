//! Nodes start in the data directories of rqlite: in those that rqlite wrote (`fixtures/rqlite-directories`), and in
//! generated ones.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use generator::rqlite::{self as theirs, Entry, Files, Request};
use harness::node::{Node, get, try_get, write_config};
use harness::programs::program;
use serde_json::{Value, json};

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/rqlite-directories");

/// The nodes of a sample, which aren't started yet.
struct Sample {
    nodes: Vec<Node>,
    /// What rqlite answers with these directories.
    expected: Value,
}

impl Sample {
    /// Unpacks a sample, and gives its nodes free ports. The addresses in rqlite's files are patched in place, which
    /// works because no checksum covers them.
    fn unpack(name: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let archive = format!("{SAMPLES}/{name}.tar.xz");
        assert!(program("tar").args(["-xJf", &archive, "-C"]).arg(directory.path()).status().unwrap().success());
        let expected: Value =
            serde_json::from_slice(&fs::read(directory.path().join("expected.json")).unwrap()).unwrap();
        let texts = |list: &Value| {
            list.as_array().into_iter().flatten().map(|it| it.as_str().unwrap().to_string()).collect::<Vec<_>>()
        };
        let described = expected["nodes"].as_array().unwrap();
        let mut addresses = texts(&expected["voters"]);
        addresses.extend(described.iter().map(|node| node["raft_addr"].as_str().unwrap().to_string()));
        let mut moved: BTreeMap<_, _> = addresses.into_iter().map(|old| (old, harness::node::free_address())).collect();
        let mut nodes: Vec<_> = described.iter().map(|_| Node::temporary(&[])).collect();
        moved.extend(
            described.iter().zip(&nodes).map(|(old, new)| (old["raft_addr"].as_str().unwrap().into(), new.raft())),
        );
        let voters: Vec<_> = texts(&expected["voters"]).iter().map(|old| moved[old].clone()).collect();
        for (node, described) in nodes.iter_mut().zip(described) {
            let mut flags = [texts(&expected["flags"]), texts(&described["flags"])].concat();
            flags.push(format!("-node-id={}", described["id"].as_str().unwrap()));
            if !voters.is_empty() {
                let expect = if flags.iter().any(|flag| flag == "-raft-non-voter") { 0 } else { voters.len() };
                flags.extend([format!("-join={}", voters.join(",")), format!("-bootstrap-expect={expect}")]);
            }
            node.add_flags(&flags.iter().map(String::as_str).collect::<Vec<_>>());
            let source = directory.path().join(described["dir"].as_str().unwrap());
            let mut files = Vec::from_iter(files(&source));
            for (_, bytes) in files.iter_mut().filter(|(name, _)| name == "raft.db" || name.ends_with("meta.json")) {
                let found =
                    moved.iter().flat_map(|(old, new)| memchr::memmem::find_iter(bytes, old).map(move |at| (at, new)));
                for (at, new) in found.collect::<Vec<_>>() {
                    bytes[at..at + new.len()].copy_from_slice(new.as_bytes());
                }
            }
            put(node, &files);
            // The time of this file shows when rqlite has stopped.
            let samples = "metrics/samples.gob.gz";
            if let Ok(recorded) = fs::metadata(source.join(samples)) {
                let copy = fs::File::options().write(true).open(node.data_dir.join(samples)).unwrap();
                copy.set_modified(recorded.modified().unwrap()).unwrap();
            }
        }
        Self { nodes, expected }
    }

    fn start(&mut self) {
        self.nodes.iter_mut().for_each(Node::spawn);
        self.nodes.iter_mut().for_each(Node::wait_until_ready);
    }

    /// Checks the expected queries on each node's own copy of the database. Returns the answers to the `same` queries,
    /// which have no expected value but must be equal on all nodes.
    fn check(&self) -> Vec<Value> {
        let own = |node: &Node, sql: &Value| {
            let answer = node.post("/db/query?level=none", json!([sql]).to_string());
            assert!(answer.is_success(), "{sql}: {}", answer.text());
            answer.json()["results"][0].get("values").cloned().unwrap_or(json!([]))
        };
        let open =
            |node| self.expected["same"].as_array().into_iter().flatten().map(|sql| own(node, sql)).collect::<Vec<_>>();
        for node in &self.nodes {
            for query in self.expected["queries"].as_array().unwrap() {
                assert_eq!(own(node, &query["sql"]), query["values"], "{}: {}", self.expected["about"], query["sql"]);
            }
            assert_eq!(open(node), open(&self.nodes[0]));
        }
        open(&self.nodes[0])
    }
}

/// Returns all files below `directory`, by their paths there.
fn files(directory: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut files = BTreeMap::new();
    let mut left = vec![directory.to_path_buf()];
    while let Some(path) = left.pop() {
        if path.is_dir() {
            left.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else {
            files.insert(path.strip_prefix(directory).unwrap().display().to_string(), fs::read(path).unwrap());
        }
    }
    files
}

pub(crate) fn put(node: &Node, files: &Files) {
    for (name, bytes) in files {
        let path = node.data_dir.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
}

/// Returns a node of rqlite v10.2 whose log has `entries` after a table `t`.
fn single(entries: &[Entry]) -> Node {
    let node = Node::temporary(&[]);
    let mut log = vec![
        (1, Entry::Members(vec![("1".into(), node.raft(), true)])),
        (2, Entry::sql(&["CREATE TABLE t(v UNIQUE)"])),
    ];
    log.extend(entries.iter().map(|entry| (2, entry.clone())));
    put(&node, &vec![theirs::log(1, &log), ("clean_snapshot".into(), br#"{"size":0}"#.into())]);
    fs::create_dir(node.data_dir.join("wsnapshots")).unwrap();
    node
}

/// Runs the program with the node's flags and `flag`. Returns whether that has succeeded, and what it has printed.
pub(crate) fn task(node: &Node, flag: &str) -> (bool, String) {
    let command = node.command();
    let mut arguments: Vec<_> = command.get_args().collect();
    arguments.insert(arguments.len() - 1, flag.as_ref());
    let variables = command.get_envs().filter_map(|(name, value)| Some((name, value?)));
    let output = std::process::Command::new(command.get_program()).args(arguments).envs(variables).output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Checks that both `-check-takeover` and a start refuse the directory with the message `why`, and change nothing.
#[track_caller]
pub(crate) fn check_refused(mut node: Node, why: &str) {
    let before = files(&node.data_dir);
    let (is_ok, said) = task(&node, "-check-takeover");
    assert!(!is_ok && said.contains(why), "{said}");
    assert!(!said.contains("cannot take over") || said.contains("A backup and a load work"), "{said}");
    node.spawn();
    assert_eq!(node.wait().code(), Some(1));
    node.expect_log(why);
    assert!(files(&node.data_dir) == before && !node.data_dir.join("takeover").exists());
}

/// Answers connections at `address` as rqlite does. Returns the largest message length that a caller has announced,
/// which the real rqlite would allocate.
fn imitate_rqlite(address: &str) -> Arc<AtomicU64> {
    let listener = TcpListener::bind(address).unwrap();
    let largest = Arc::<AtomicU64>::default();
    let serve = |mut stream: TcpStream, largest: Arc<AtomicU64>| {
        let mut service = [0];
        let mut length = [0; 8];
        stream.read_exact(&mut service).ok().filter(|()| service == [2])?;
        stream.read_exact(&mut length).ok()?;
        largest.fetch_max(u64::from_le_bytes(length), Ordering::Relaxed);
        stream.read_exact(&mut [0; 2]).ok()?;
        stream.write_all(b"\x0a\0\0\0\0\0\0\0\x0a\x08http://a").ok()
    };
    let shared = largest.clone();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let largest = shared.clone();
            thread::spawn(move || serve(stream, largest));
        }
    });
    largest
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn what_rqlite_has_written_is_taken_over_whole() {
    let archives = fs::read_dir(SAMPLES).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
    let names: Vec<_> = archives.filter_map(|name| Some(name.strip_suffix(".tar.xz")?.to_string())).collect();
    assert_eq!(names.len(), 24);
    for name in names.iter().filter(|name| !name.starts_with("refused")) {
        let mut sample = Sample::unpack(name);
        sample.start();
        let open = sample.check();
        sample.nodes.last().unwrap().execute("CREATE TABLE later(a)");
        sample.nodes.iter_mut().for_each(Node::kill);
        sample.start();
        assert_eq!(sample.check(), open, "{name}");
        assert_eq!(sample.nodes[0].query("SELECT count(*) FROM later"), [json!([0])]);
    }
}

/// The followers have the last write in their logs, but haven't applied it.
#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn followers_replay_the_last_write_as_the_lost_leader_ran_it() {
    let mut samples = ["v10.11-three-nodes-random", "v10.11-three-nodes-returning"].map(Sample::unpack);
    for sample in &mut samples {
        sample.nodes.remove(0);
        sample.nodes.iter_mut().for_each(Node::spawn);
    }
    for sample in &mut samples {
        sample.nodes.iter_mut().for_each(Node::wait_until_ready);
        sample.check();
    }
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn times_and_random_values_need_only_the_log() {
    let mut sample = Sample::unpack("v10.11-killed-random");
    let (is_ok, said) = task(&sample.nodes[0], "-check-takeover");
    assert!(is_ok && said.contains("has the same tables as db.sqlite."), "{said}");
    fs::write(sample.nodes[0].data_dir.join("db.sqlite-wal"), "").unwrap();
    sample.start();
    sample.nodes[0].expect_log("db.sqlite lacks: 14");
    sample.check();
}

/// The log ends with a pragma and a DELETE in one text, which v10.11.1 ran and v10.11.2 refuses.
#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn without_a_graceful_stop_a_refused_write_looks_like_a_lost_one() {
    let node = Sample::unpack("v10.11-refused").nodes.swap_remove(0);
    let samples = fs::File::options().write(true).open(node.data_dir.join("metrics/samples.gob.gz")).unwrap();
    samples.set_modified(std::time::UNIX_EPOCH).unwrap();
    check_refused(node, "the log has a pragma, whose effect depends on the release of rqlite");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn changes_that_rqlite_may_not_have_delivered_are_named() {
    let sample = Sample::unpack("v10.11-stopped");
    let (is_ok, said) = task(&sample.nodes[0], "-check-takeover");
    assert!(is_ok && said.contains("cdc/fifo.db, still has the batches that end with the entries 5 to 9"), "{said}");
}

/// Field 8 of each request becomes field 9. In the first sample, the snapshot covers all of these requests.
#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn each_node_refuses_an_unknown_field() {
    for name in ["stopped", "rolled-back", "refused", "killed-random", "three-nodes-random", "three-nodes-returning"] {
        for node in Sample::unpack(&format!("v10.11-{name}")).nodes {
            let mut log = fs::read(node.data_dir.join("raft.db")).unwrap();
            // Field 6 with its value, and the key and the length of the seed. Field 8 follows the seed.
            let before_seed: [u8; 4] = [0o60, 1, 0o72, 32];
            for at in Vec::from_iter(memchr::memmem::find_iter(&log, &before_seed)) {
                log[at + before_seed.len() + 32] = 0o110;
            }
            put(&node, &vec![("raft.db".into(), log)]);
            check_refused(node, "has the unknown field 9 in a request");
        }
    }
}

/// An rqlite node that has joined a running cluster keeps the checksum file of a WAL, even after it has merged that WAL
/// into the database.
#[test]
fn the_checksum_of_a_merged_wal_is_no_damage() {
    let mut node = Node::temporary(&[]);
    let members = [("1".to_string(), node.raft(), true)];
    let database = fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/sqlite/chinook/chinook.sqlite")).unwrap();
    let mut files = theirs::snapshot(2, 10, &members, database, true);
    let (name, checksum) = files.iter().find(|(name, _)| name.ends_with(".crc32")).unwrap().clone();
    files.push((name.replace("data.db", "data-00000000.wal"), checksum));
    files.push(theirs::log(11, &[(2, Entry::sql(&["DELETE FROM Artist WHERE ArtistId > 7"]))]));
    put(&node, &files);
    // The takeover still warns, because a WAL that somebody has deleted would look the same.
    let warning = "has data-00000000.wal.crc32 beside it, but no WAL";
    let (is_ok, said) = task(&node, "-check-takeover");
    assert!(is_ok && said.contains(warning), "{said}");
    node.start();
    assert_eq!(node.query("SELECT count(*) FROM Artist"), [json!([7])]);
    node.expect_log(warning);
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn too_few_voters_wait_and_change_nothing() {
    for name in ["refused-minority", "refused-replica-alone"] {
        let node = &mut Sample::unpack(name).nodes.swap_remove(0);
        let before = files(&node.data_dir);
        node.spawn();
        node.expect_log("voters run this program: node ");
        let answer = get(node, "/readyz");
        assert!(answer.status == 503 && answer.text().contains("doesn't answer"), "{}", answer.text());
        assert_eq!(get(node, "/readyz?noleader").status, 200);
        assert_eq!(get(node, "/db/query?level=none&q=SELECT+1").status, 503);
        node.stop();
        assert!(files(&node.data_dir) == before && !node.data_dir.join("takeover").exists());
    }
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn a_rolling_replacement_waits_for_the_last_rqlite() {
    let mut sample = Sample::unpack("three-stopped");
    let largest = imitate_rqlite(&sample.nodes[2].raft());
    let before = files(&sample.nodes[0].data_dir);
    sample.nodes[..2].iter_mut().for_each(Node::spawn);
    for node in &sample.nodes[..2] {
        node.expect_log("until rqlite is stopped on all nodes: node 3");
    }
    sample.nodes[0].kill();
    assert!(files(&sample.nodes[0].data_dir) == before);
    assert_eq!(largest.load(Ordering::Relaxed), 2);
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn a_member_that_is_away_stays_and_comes_later_at_another_address() {
    let mut sample = Sample::unpack("three-one-far-behind");
    let mut late = sample.nodes.remove(0);
    sample.start();
    assert_eq!(get(&sample.nodes[0], "/nodes").json().as_object().unwrap().len(), 3);
    sample.nodes[0].execute("CREATE TABLE later(a)");
    late.relocate();
    late.start();
    late.wait_until(|late| late.post("/db/query?level=none", r#"["SELECT * FROM later"]"#).is_success());
    sample.nodes.push(late);
    sample.check();
}

/// Lets two of three nodes take over and accept a write, and stops them. Returns the third node, which still has the
/// files of rqlite.
fn take_over_without_one(sample: &mut Sample) -> Node {
    let late = sample.nodes.remove(0);
    sample.start();
    sample.nodes[0].execute("CREATE TABLE later(a)");
    sample.nodes.iter_mut().for_each(Node::kill);
    late
}

/// Recovers the stopped nodes of `sample` with a `peers.json` that lists only these nodes. Then checks that the `late`
/// node joins them, and gets all data.
fn recover_and_expect_join(mut sample: Sample, mut late: Node, ids: [Value; 2]) {
    give_peers(&sample.nodes, &ids);
    sample.start();
    late.start();
    late.wait_until(|late| late.post("/db/query?level=none", r#"["SELECT * FROM later"]"#).is_success());
    assert!(late.data_dir.join("takeover/rqlite/raft.db").exists());

    // From here on, it is an ordinary member.
    late.kill();
    late.start();
    late.execute("INSERT INTO later VALUES(1)");
    sample.nodes.push(late);
    sample.check();
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn a_member_that_comes_after_a_recovery_joins_the_recovered_cluster() {
    let mut sample = Sample::unpack("three-one-far-behind");
    let ids = [1, 2].map(|at| sample.expected["nodes"][at]["id"].clone());
    let late = take_over_without_one(&mut sample);
    recover_and_expect_join(sample, late, ids);
}

/// Like [`take_over_without_one`], but the third node has finished its takeover, and lacks only the database.
fn take_over_without_sending_the_database(sample: &mut Sample) -> Node {
    let mut late = take_over_without_one(sample);
    // One running node tells the result of the takeover. It can't send the database before it has won an election, and
    // these timeouts keep it from beginning one.
    sample.nodes[0].add_flags(&["-raft-heartbeat-timeout=1h", "-raft-election-timeout=1h"]);
    sample.nodes[0].spawn();
    late.spawn();
    late.expect_log("rqlite's files are kept in");
    late.wait_until(|node| node.status("store.db_applied_index").is_u64());
    assert_eq!(late.status("store.db_applied_index"), 0);
    late.kill();
    sample.nodes[0].kill();
    sample.nodes[0].add_flags(&["-raft-heartbeat-timeout=1s", "-raft-election-timeout=1s"]);
    late
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn a_member_without_the_database_refuses_to_recover_alone_and_joins_the_recovered_cluster() {
    let mut sample = Sample::unpack("three-one-far-behind");
    let ids = [1, 2].map(|at| sample.expected["nodes"][at]["id"].clone());
    let mut late = take_over_without_sending_the_database(&mut sample);

    // A recovery of this node would begin a cluster without data.
    give_peers(std::slice::from_ref(&late), &[sample.expected["nodes"][0]["id"].clone()]);
    late.spawn();
    assert_eq!(late.wait().code(), Some(1));
    late.expect_log("so it has no data to recover");
    fs::remove_file(late.data_dir.join("raft/peers.json")).unwrap();

    recover_and_expect_join(sample, late, ids);
}

/// Gives each of `nodes` a `peers.json` that lists all of them, with these `ids`.
fn give_peers(nodes: &[Node], ids: &[Value]) {
    let peers: Value = nodes.iter().zip(ids).map(|(node, id)| json!({"id": id, "address": node.raft()})).collect();
    for node in nodes {
        fs::write(node.data_dir.join("raft/peers.json"), peers.to_string()).unwrap();
    }
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn a_member_without_the_database_takes_part_in_a_recovery() {
    let mut sample = Sample::unpack("three-one-far-behind");
    let ids = [0, 1, 2].map(|at| sample.expected["nodes"][at]["id"].clone());
    let late = take_over_without_sending_the_database(&mut sample);
    sample.nodes.insert(0, late);
    give_peers(&sample.nodes, &ids);
    sample.start();
    sample.nodes[0].execute("INSERT INTO later VALUES(1)");
    sample.check();
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn members_without_the_database_elect_no_leader_of_an_empty_cluster() {
    let mut sample = Sample::unpack("three-one-far-behind");
    // These timeouts keep the node with the database from beginning an election, and so from sending the database.
    for node in &mut sample.nodes {
        node.add_flags(&["-raft-heartbeat-timeout=1h", "-raft-election-timeout=1h"]);
        node.spawn();
    }
    let has_store = |node: &Node| {
        let status = try_get(&node.agent(), &node.url("/status"));
        status.is_ok_and(|status| status.is_success() && status.json()["store"]["db_applied_index"].is_u64())
    };
    sample.nodes.iter().for_each(|node| node.wait_until(has_store));
    let mut nodes = Vec::new();
    let mut ids = Vec::new();
    for (mut node, described) in sample.nodes.into_iter().zip(sample.expected["nodes"].as_array().unwrap()) {
        let lacks_database = node.status("store.db_applied_index") == 0;
        node.kill();
        if lacks_database {
            node.add_flags(&["-raft-heartbeat-timeout=1s", "-raft-election-timeout=1s"]);
            nodes.push(node);
            ids.push(described["id"].clone());
        }
    }
    assert_eq!(nodes.len(), 2);

    give_peers(&nodes, &ids);
    nodes.iter_mut().for_each(Node::spawn);
    for node in &nodes {
        node.expect_log("so there is no leader unless a voter in");
        node.wait_until(has_store);
    }
    // The write waits for a leader for several election timeouts.
    let answer = nodes[0].post("/db/execute", r#"["CREATE TABLE later(a)"]"#);
    assert!(answer.text().contains("leader not found"), "{}", answer.text());
    for node in &nodes {
        assert_eq!(node.status("store.raft.term"), 0);
    }
}

#[test]
fn a_new_node_does_no_harm_to_an_rqlite_and_forms_no_cluster_beside_it() {
    let address = harness::node::free_address();
    let largest = imitate_rqlite(&address);
    let mut node = Node::temporary(&["-bootstrap-expect=1", "-bootstrap-expect-timeout=3s"]);
    node.add_flags(&["-join", &format!("{},{address}", node.raft())]);
    node.spawn();
    assert_eq!(node.wait().code(), Some(1));
    node.expect_log(&format!("ERROR: the node at {address} runs rqlite"));
    assert_eq!(largest.load(Ordering::Relaxed), 2);
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn a_check_changes_nothing_and_an_undo_brings_everything_back() {
    let mut sample = Sample::unpack("one-killed");
    let before = files(&sample.nodes[0].data_dir);
    let (is_ok, said) = task(&sample.nodes[0], "-check-takeover");
    assert!(is_ok && said.contains("A start takes over this data at once."), "{said}");
    assert!(files(&sample.nodes[0].data_dir) == before);

    sample.start();
    let node = &mut sample.nodes[0];
    node.execute("CREATE TABLE later(a)");
    assert!(files(&node.data_dir.join("takeover/rqlite")) == before);
    assert!(fs::read(node.data_dir.join("raft.db")).unwrap().starts_with(b"This is a data directory of rqlited"));
    assert!(!node.data_dir.join("db.sqlite").exists());
    let (is_ok, said) = task(node, "-undo-takeover");
    assert!(!is_ok && said.contains("stop it first"), "{said}");
    node.stop();
    let (is_ok, said) = task(node, "-undo-takeover");
    assert!(is_ok && said.contains("rqlited.1"), "{said}");
    let mut after = files(&node.data_dir);
    after.retain(|name, _| !name.starts_with("rqlited.1/"));
    assert!(after == before);
    let (is_ok, said) = task(node, "-undo-takeover");
    assert!(is_ok && said.contains("is rqlite's already"), "{said}");

    let original: PathBuf = node.data_dir.clone();
    node.data_dir.push("rqlited.1");
    node.start();
    node.execute("INSERT INTO later VALUES(1)");
    node.stop();
    node.data_dir = original;
    node.start();
    node.execute("CREATE TABLE later(a)");
    sample.check();
}

#[test]
fn relative_links_and_permissions_survive_an_undo() {
    let mut node = single(&[Entry::sql(&["INSERT INTO t VALUES(1)"])]);
    let log = node.data_dir.join("raft.db");
    let snapshots = node.data_dir.join("wsnapshots");
    let elsewhere = tempfile::tempdir_in(node.data_dir.parent().unwrap()).unwrap();
    fs::rename(&log, elsewhere.path().join("log")).unwrap();
    symlink(Path::new("..").join(elsewhere.path().file_name().unwrap()).join("log"), &log).unwrap();
    fs::set_permissions(&snapshots, fs::Permissions::from_mode(0o710)).unwrap();
    let before = fs::read(&log).unwrap();
    node.start();
    assert_eq!(node.query("SELECT v FROM t"), [json!([1])]);
    node.stop();
    assert!(task(&node, "-undo-takeover").0);
    assert!(fs::read(&log).unwrap() == before);
    assert_eq!(fs::metadata(&snapshots).unwrap().permissions().mode() & 0o777, 0o710);
}

#[test]
fn rqlite_cannot_start_in_our_directory_and_is_noticed_if_it_did() {
    let mut node = Node::started(&[]);
    node.execute("CREATE TABLE ours(a)");
    node.stop();
    assert!(fs::read(node.data_dir.join("raft.db")).unwrap().starts_with(b"This is a data directory of rqlited"));
    let newer = theirs::log(1, &[(1, Entry::Blank)]);
    put(&node, &vec![newer.clone()]);
    node.start();
    node.expect_log("ERROR: rqlite has run in this node's directory");
    node.execute("INSERT INTO ours VALUES(1)");
    assert!(fs::read(node.data_dir.join("raft.db")).unwrap() == newer.1);
}

#[test]
fn requests_are_replayed_by_the_rules_of_rqlite() {
    let insert = |value: &str| format!("INSERT INTO t VALUES({value})");
    let request = |values: &[&str], request: Request| {
        let text = |value: &&str| {
            (if value.starts_with(char::is_numeric) { insert(value) } else { value.to_string() }, Vec::new())
        };
        Entry::Write(Request { texts: values.iter().map(text).collect(), ..request })
    };
    let plain = Request::default;
    let unified = || Request { is_unified: true, ..Request::default() };
    let with_arguments =
        |sql: &str, arguments: &[u32]| Entry::Write(Request { texts: vec![(sql.into(), arguments.into())], ..plain() });
    let endless = "INSERT INTO t WITH c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) SELECT max(n) FROM c";
    let mut node = single(&[
        request(&["1", "1", "", "oops", "2"], plain()),
        request(&["90", "1", "91"], Request { is_transaction: true, ..plain() }),
        request(&["92", "oops"], Request { is_transaction: true, ..plain() }),
        request(&["3", "oops", "4"], Request { is_transaction: true, ..unified() }),
        request(&["BEGIN; INSERT INTO t VALUES(93); oops; COMMIT", "94"], Request { rolls_back: true, ..plain() }),
        request(&["BEGIN", "95"], plain()),
        request(&["96"], Request { is_transaction: true, ..plain() }),
        request(&["ROLLBACK", "CREATE TEMP TABLE five AS SELECT 5"], plain()),
        request(
            &["INSERT INTO t SELECT * FROM five", "INSERT INTO t VALUES(6); oops; INSERT INTO t VALUES(97)"],
            plain(),
        ),
        request(&["SELECT 1; INSERT INTO t VALUES(98); INSERT INTO t VALUES(7)"], unified()),
        with_arguments("INSERT INTO t VALUES(?); INSERT INTO t VALUES(?); INSERT INTO t VALUES(?)", &[8, 9]),
        with_arguments("INSERT INTO t VALUES(?)", &[10, 99]),
        request(
            &[
                "INSERT INTO t VALUES(sqrt(121))",
                "INSERT INTO t VALUES(slug(11))",
                "VACUUM INTO 'nowhere/copy'",
                "PRAGMA hard_heap_limit=1",
            ],
            plain(),
        ),
        request(&[endless], Request { timeout_ns: 1, ..plain() }),
        Entry::Load(b"no database".into()),
        Entry::Command(1),
        request(
            &["CREATE TABLE times(at DEFAULT CURRENT_TIMESTAMP)", "INSERT INTO times DEFAULT VALUES", "BEGIN"],
            plain(),
        ),
    ]);
    node.start();
    assert_eq!(node.query("SELECT group_concat(v ORDER BY v) FROM t"), [json!(["1,2,3,4,5,6,7,8,9,10"])]);
    assert_eq!(node.query("SELECT at FROM times"), [json!(["2020-09-13 12:26:40"])]);
    node.expect_log("WARN: statements in the log have failed (no such function: slug)");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs xz: `cargo xtask test` runs it")]
fn what_cannot_be_proved_is_refused() {
    check_refused(Sample::unpack("refused-damaged").nodes.swap_remove(0), "data.db: its checksum is wrong");
    check_refused(single(&[Entry::Command(7)]), "entry 3 of its log is a load in chunks");
    let attached = ["ATTACH 'other' || '.db' AS other", "INSERT INTO t SELECT * FROM other.t"];
    check_refused(single(&[Entry::sql(&attached)]), "the log attaches another database file");
    check_refused(
        single(&[Entry::sql(&["BEGIN"]), Entry::sql(&["INSERT INTO t VALUES(1)"])]),
        "neither COMMIT nor ROLLBACK",
    );
    check_refused(single(&[Entry::Load(b"SQLite format 3\0, but no more".into())]), "shorter than a database header");
    let with = |name: &str, bytes: Vec<u8>| {
        let node = single(&[]);
        put(&node, &vec![(name.into(), bytes)]);
        node
    };
    for name in ["raft/peers.json", "wsnapshots/REAP_PLAN", "snapshots/1-2-3/state.bin"] {
        check_refused(with(name, Vec::new()), "rqlite has unfinished work");
    }
    check_refused(single(&[Entry::Command(8)]), "entry 3 of its log is the unknown command 8");
    check_refused(with("raft/quarantine.json", Vec::new()), "rqlite has quarantined this node");
    check_refused(with("wsnapshots/INDEX", Vec::new()), "wsnapshots/INDEX: this file is unknown");
    check_refused(with("clean_snapshot", br#"{"wal":1}"#.into()), "it has the unknown field");
    let mut lacking = with("extensions/vec0.so", Vec::new());
    let ours = tempfile::tempdir().unwrap();
    put(&lacking, &vec![("extensions/text.so".into(), Vec::new())]);
    fs::write(ours.path().join("text.so"), "").unwrap();
    lacking.add_flags(&["-extensions-path", ours.path().to_str().unwrap()]);
    check_refused(lacking, "rqlite ran with the extensions vec0.so, which this node lacks");
    check_refused(with("raft.db", theirs::log(5, &[(2, Entry::Blank)]).1), "entries 1 to 4 are in neither");
    check_refused(with("raft.db", theirs::log(1, &[]).1), "never a member of a cluster");
    check_refused(with("past", Vec::new()), "contains past, but no node.json");
    let mut other = single(&[]);
    other.add_flags(&["-node-id=2"]);
    check_refused(other, "this node's id, 2, is not among the members (1 at ");
    let running = single(&[]);
    let log = fs::File::open(running.data_dir.join("raft.db")).unwrap();
    log.lock().unwrap();
    check_refused(running, "is locked: rqlite or rqlited is running");
}

#[test]
fn a_check_fails_wherever_the_start_would() {
    let directory = tempfile::tempdir().unwrap();
    let broken = write_config(directory.path(), "broken.json", &json!([{"usernme": 1}]));
    for (flags, why) in [
        (&["-auth", &broken][..], "failed to get credential store"),
        (&["-auto-backup", &broken], "failed to parse auto-backup file"),
        (&["-http-cert", &broken, "-http-key", &broken], "failed to find any PEM data"),
        (&["-node-cert", &broken, "-node-key", &broken], "failed to find any PEM data"),
        (&["-cdc-config", &broken], "failed to create CDC Service"),
        (
            &["-disco-mode", "dns", "-bootstrap-expect", "1", "-disco-config", &broken],
            "failed to parse discovery config",
        ),
    ] {
        let mut node = single(&[]);
        node.add_flags(flags);
        check_refused(node, why);
    }
    let node = single(&[]);
    let _taken = TcpListener::bind(node.http()).unwrap();
    check_refused(node, "failed to start HTTP server");
}

/// With `-raft-cluster-remove-shutdown`, the last entry of rqlite's log removes the node.
#[test]
fn a_node_that_has_left_at_its_shutdown_joins_again() {
    let mut nodes = ["1", "2"].map(|id| Node::temporary(&["-node-id", id]));
    let members = vec![("1".to_string(), nodes[0].raft(), true), ("2".to_string(), nodes[1].raft(), false)];
    let log = [
        Entry::Members(members.clone()),
        Entry::sql(&["CREATE TABLE t AS SELECT 7"]),
        Entry::Members(members[..1].into()),
    ];
    nodes.iter().for_each(|node| put(node, &vec![theirs::log(1, &log.clone().map(|entry| (2, entry)))]));
    let (is_ok, said) = task(&nodes[1], "-check-takeover");
    assert!(!is_ok && said.contains("it has left the cluster, so start it with -join"), "{said}");
    nodes[1].add_flags(&["-raft-non-voter", "-join", &members[0].1]);
    nodes.iter_mut().for_each(Node::spawn);
    nodes.iter_mut().for_each(Node::wait_until_ready);
    assert_eq!(nodes[1].query("SELECT * FROM t"), [json!([7])]);
    assert_eq!(get(&nodes[0], "/nodes?nonvoters").json()["2"]["voter"], false);
}

/// Returns three voters with a table `t`, which all have other addresses than rqlite had.
pub(crate) fn moved() -> [Node; 3] {
    let nodes = ["1", "2", "3"].map(|id| Node::temporary(&["-node-id", id]));
    let members = (1..=3).map(|id| (format!("{id}"), harness::node::free_address(), true)).collect();
    let log = [(1, Entry::Members(members)), (2, Entry::sql(&["CREATE TABLE t AS SELECT 7"]))];
    nodes.iter().for_each(|node| put(node, &vec![theirs::log(1, &log)]));
    nodes
}

#[test]
fn nodes_with_new_addresses_find_each_other_through_dns() {
    let mut nodes = moved();
    let hosts = nodes.each_ref().map(Node::raft).join(",");
    for node in &mut nodes {
        node.set_env("RQLITE_DISCO_DNS_HOSTS", &hosts);
        node.add_flags(&["-disco-mode", "dns", "-bootstrap-expect", "3"]);
        node.spawn();
    }
    for node in &mut nodes {
        node.wait_until_ready();
        assert_eq!(node.query("SELECT * FROM t"), [json!([7])]);
    }
}

/// Some nodes have been rolled back to rqlite and have accepted writes, while others still run with the data of the
/// first takeover.
#[test]
fn newer_writes_of_rqlite_do_not_give_way_to_an_earlier_takeover() {
    let mut nodes = ["1", "2", "3"].map(|id| Node::temporary(&["-node-id", id]));
    let members = nodes.iter().zip(1..).map(|(node, id)| (format!("{id}"), node.raft(), true)).collect();
    let mut log = vec![(1, Entry::Members(members)), (2, Entry::sql(&["CREATE TABLE t(v)"]))];
    nodes.iter().for_each(|node| put(node, &vec![theirs::log(1, &log)]));
    nodes.iter_mut().for_each(Node::spawn);
    nodes.iter_mut().for_each(Node::wait_until_ready);
    nodes[1].kill();
    assert!(task(&nodes[1], "-undo-takeover").0);
    log.push((3, Entry::sql(&["INSERT INTO t VALUES(1)"])));
    put(&nodes[1], &vec![theirs::log(1, &log)]);
    nodes[1].spawn();
    assert_eq!(nodes[1].wait().code(), Some(1));
    nodes[1].expect_log("but this node has later writes, up to entry 3 of term 3");
}

#[test]
fn a_second_takeover_keeps_both_backups_of_rqlite() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = single(&[]);
    let file = |name: &str| directory.path().join(name);
    let settings = json!({"type": "file", "interval": "100ms", "sub": {"dir": directory.path(), "name": "backup"}});
    fs::write(file("backup.rqlite"), "first").unwrap();
    fs::write(file("backup"), "second").unwrap();
    fs::write(file("METADATA.json"), json!({"id": "7", "timestamp": 1, "name": file("backup")}).to_string()).unwrap();
    node.add_flags(&["-auto-backup", &write_config(directory.path(), "settings.json", &settings)]);
    node.start();
    node.wait_until(|_| fs::read(file("backup")).is_ok_and(|bytes| bytes != b"second"));
    node.stop();
    let mut copies = files(directory.path());
    copies.retain(|name, _| name.starts_with("backup.rqlite"));
    assert_eq!(Vec::from_iter(copies.into_values()), [&b"first"[..], b"second"]);
}

#[test]
fn the_data_of_rqlite_counts_for_more_than_a_backup_to_start_from() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = single(&[Entry::sql(&["INSERT INTO t VALUES(1)"])]);
    let settings =
        json!({"version": 1, "type": "file", "interval": "1s", "sub": {"dir": directory.path(), "name": "backup"}});
    let settings = write_config(directory.path(), "settings.json", &settings);
    node.add_flags(&["-auto-backup", &settings, "-auto-restore", &settings]);
    node.start();
    assert_eq!(node.query("SELECT v FROM t"), [json!([1])]);
    // A backup is made although nothing was written since the takeover, because rqlite's last backup may lack its last
    // writes.
    node.wait_until(|_| directory.path().join("backup").exists());
}
