//! Each alert of `docs/monitoring/alerts.yaml` fires in a real Prometheus when real nodes are in the condition that it
//! describes, and no alert fires for a healthy cluster. The rules are used as they ship, so the test takes as long as
//! the longest `for` duration among them.
//!
//! `tests/it/alert_cases.yaml` has the cases that need hours or exact timing, as series for `promtool`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::slice::from_ref;
use std::thread;
use std::time::{Duration, Instant};

use harness::cluster::{Cluster, wait_until_formed};
use harness::node::{Node, free_address, get, write_config};
use harness::small_disk::SmallDisk;
use harness::wait::eventually;
use serde_json::json;

use crate::ailments::{Harm, backups, balance, behind_firewall, elect, fill};
use crate::prometheus::{ALERTS, Prometheus};

/// Each cluster, and all alerts that it has to cause.
const EXPECTED: &[(&str, &[&str])] = &[
    ("healthy", &[]),
    ("dead node", &["NodeDown", "NodeUnreachable", "NodeLags", "FrequentElections"]),
    ("firewall", &["NotReady"]),
    ("repair", &["NodeRepaired"]),
    ("no majority", &["NodesDiffer"]),
    ("damage", &["DataDamaged", "NotReady", "ClusterDown", "WritesStalled"]),
    ("outside", &["BackupsStopped", "HistoryStopped", "FileRejected", "ChangesNotDelivered"]),
    ("bad store", &["HistoryHasGap", "VerificationFailed"]),
    ("small disk", &["DiskFillsUp"]),
    ("all down", &["NodeDown", "ClusterDown"]),
    ("no quorum", &["NodeDown", "NotReady", "ClusterDown"]),
];

/// The alerts that only the cases for `promtool` cause.
const ONLY_IN_CASES: [&str; 5] =
    ["RqliteDiskSlow", "RqliteFlagIgnored", "RqliteLinkSlow", "RqliteRecoveryInDoubt", "RqliteStandbyBehind"];

const CASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/alert_cases.yaml");

/// `cargo xtask servers` unpacks promtool at this path, together with Prometheus.
const PROMTOOL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/prometheus/usr/bin/promtool");

/// The slowest rule waits for ten minutes before it fires.
const TIMEOUT: Duration = Duration::from_secs(15 * 60);

const POLL_INTERVAL: Duration = Duration::from_secs(2);

fn expected() -> BTreeSet<(String, String)> {
    let alerts = EXPECTED.iter().flat_map(|(cluster, names)| names.iter().map(move |name| (cluster, name)));
    alerts.map(|(cluster, name)| (cluster.to_string(), format!("Rqlite{name}"))).collect()
}

#[test]
fn each_alert_has_a_cause_here() {
    let shipped: BTreeSet<String> =
        ALERTS.lines().filter_map(|line| Some(line.split_once("- alert: ")?.1.into())).collect();
    let caused: BTreeSet<String> =
        expected().into_iter().map(|(_, name)| name).chain(ONLY_IN_CASES.map(String::from)).collect();
    assert_eq!(shipped, caused);
    let cases = fs::read_to_string(CASES).unwrap();
    for name in ONLY_IN_CASES {
        assert!(cases.contains(&format!("alertname=\"{name}\"")), "no case expects {name}");
    }
}

#[test]
#[ignore = "needs promtool: `cargo xtask ci alerts` runs it"]
fn the_rules_pass_the_cases_for_promtool() {
    let output = Command::new(PROMTOOL).args(["test", "rules", CASES]).output();
    let output = output.unwrap_or_else(|error| panic!("{PROMTOOL}: {error}; `cargo xtask servers` installs it"));
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stdout}{stderr}");
}

#[test]
#[ignore = "takes twelve minutes, and needs root: `cargo xtask ci alerts` runs it"]
fn each_alert_fires_for_its_cause_and_for_no_other() {
    let directories = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let [recommended, outside_at, store_at] = directories.each_ref().map(|directory| directory.path());
    let mut healthy =
        Cluster::form_with(3, &["-auto-backup", &backups(recommended, json!({"history": {"keep": "7d"}}))]);
    let mut dead_node = Cluster::form(3);
    let repair = Cluster::form(3);
    let mut no_majority = Cluster::form(2);
    let (walled, firewall) = behind_firewall();
    let damage = Node::started(&[]);
    let users = write_config(outside_at, "users.json", &json!([{"username": "*", "perms": ["all"]}]));
    let config = backups(outside_at, json!({"interval": "5s", "history": {"every": "1s"}}));
    let nobody = format!("http://{}/", free_address());
    let outside = Node::started(&["-auto-backup", &config, "-auth", &users, "-cdc-config", &nobody]);
    let config = backups(store_at, json!({"interval": "1s", "verify": "1s", "history": {"every": "1s"}}));
    let bad_store = Node::started(&["-auto-backup", &config]);
    let disk = SmallDisk::mount(500).expect("only root can mount a small disk");
    let mut small = Node::new(disk.path(), &[]);
    small.start();
    let mut all_down = Cluster::form(3);
    let mut no_quorum = Cluster::form(3);
    let groups: [&[Node]; 11] = [
        &healthy.nodes,
        &dead_node.nodes,
        &walled.nodes,
        &repair.nodes,
        &no_majority.nodes,
        from_ref(&damage),
        from_ref(&outside),
        from_ref(&bad_store),
        from_ref(&small),
        &all_down.nodes,
        &no_quorum.nodes,
    ];
    groups.into_iter().for_each(fill);
    let groups: Vec<_> =
        EXPECTED.iter().zip(groups).map(|((name, _), nodes)| (*name, nodes.iter().collect())).collect();
    let prometheus = Prometheus::start(ALERTS, &groups);
    eventually("the three log archives are scraped", || prometheus.query("rqlite_history_gaps").len() == 3);

    fs::rename(outside_at.join("backups"), outside_at.join("moved")).unwrap();
    fs::write(outside_at.join("backups"), "no directory").unwrap();
    fs::write(users, "[{").unwrap();
    outside.execute("INSERT INTO t(balance) VALUES (1)");
    // The leader is killed last, so the survivor is a follower. A surviving leader would also report the other nodes as
    // unreachable.
    elect(&no_quorum, 2);
    all_down.nodes.iter_mut().chain(&mut no_quorum.nodes[1..]).for_each(Node::kill);
    lose_a_node(&mut dead_node);
    firewall.close();
    for node in [&repair.nodes[0], &damage] {
        Harm::Page.inflict(node);
        balance(node, "none");
    }
    no_majority.nodes[0].stop();
    Harm::BeforeChecksums.inflict(&no_majority.nodes[0]);
    no_majority.nodes[0].start();
    no_majority.nodes[0].post("/attest", "");
    damage_store(&bad_store, &store_at.join("backups"));
    for node in &mut healthy.nodes {
        node.stop();
        node.spawn();
        wait_until_formed(node);
        node.wait_until(|node| node.post("/db/execute", r#"["INSERT INTO t(balance) VALUES (1)"]"#).is_success());
    }

    let began = Instant::now();
    while !prometheus.fired().is_superset(&expected()) && began.elapsed() < TIMEOUT {
        thread::sleep(POLL_INTERVAL);
    }
    let fired = prometheus.fired();
    println!("{fired:#?}");
    assert_eq!(fired, expected());
}

/// Kills a node, changes the leader several times, and writes many entries.
fn lose_a_node(cluster: &mut Cluster) {
    elect(cluster, 0);
    cluster.nodes[2].kill();
    (1..=6).for_each(|round| elect(cluster, round % 2));
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| (0..1300).for_each(|_| _ = cluster.nodes[0].post("/db/execute", r#"["SELECT 1"]"#)));
        }
    });
}

/// Removes a segment from the middle of the log archive, and changes a byte of the full backup.
fn damage_store(node: &Node, store: &Path) {
    // The directory also has a lock file, and a temporary file while a segment is being uploaded.
    let is_segment =
        |path: &PathBuf| path.parent().unwrap().ends_with("log") && path.extension() == Some("gz".as_ref());
    let segments = || files(store).into_iter().filter(is_segment).collect::<Vec<_>>();
    node.wait_until(|node| {
        node.execute("INSERT INTO t(balance) VALUES (1)");
        segments().len() >= 4
    });
    fs::remove_file(&segments()[1]).unwrap();
    node.wait_until(|node| {
        let mut backup = fs::read(store.join("db.sqlite")).unwrap();
        let middle = backup.len() / 2;
        // An upload may replace the damaged file, which must then be damaged again. But each write gives the file a new
        // version, so writing it all the time would make every conditional upload fail before anything is verified.
        if backup[middle..middle + 8] != [0x55; 8] {
            backup[middle..middle + 8].fill(0x55);
            fs::write(store.join("db.sqlite"), backup).unwrap();
        }
        get(node, "/debug/vars").json()["uploader"]["num_verifications_fail"] != 0
    });
}

/// Returns all files below `directory`, sorted.
fn files(directory: &Path) -> BTreeSet<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { BTreeSet::from([path]) }).collect()
}
