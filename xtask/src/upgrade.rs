//! `cargo xtask upgrade COMMIT...`: tests a rolling upgrade of real processes from an older version to the current one,
//! and the rollback, while clients write.

mod cluster;
mod writers;

use std::path::Path;

use anyhow::ensure;

use crate::older::{self, Older};
use cluster::{Cluster, Stop, highest_format_version};

/// The nodes that form the cluster. One more joins it later.
const NODES: usize = 3;

/// A version that stops when its cluster switches to another SQLite fingerprint. Once most nodes run the new version,
/// no node can therefore roll back to this one.
const WITHOUT_CHANGE: &str = "43bccee";

pub fn run(commits: &[String]) -> anyhow::Result<()> {
    ensure!(!commits.is_empty(), "which older commit?");
    // Build the current version first: the older versions use the libraries that it has built.
    let current = older::current()?;
    let older = commits.iter().map(|commit| older::build(commit)).collect::<anyhow::Result<Vec<_>>>()?;
    for old in &older {
        for stop in [Stop::Graceful, Stop::Killed] {
            eprintln!("── {} and back, nodes are {stop}", old.commit);
            upgrade_and_roll_back(old, &current, stop);
        }
        eprintln!("── {} to the current version, all nodes are killed at once", old.commit);
        all_at_once(old, &current);
    }
    Ok(())
}

/// Upgrades a cluster node by node, rolls it back, and upgrades it again. A failure is a panic, which ends all
/// processes.
fn upgrade_and_roll_back(old: &Older, current: &Path, stop: Stop) {
    let format_version = highest_format_version(current);
    let mut cluster = Cluster::form(NODES, &old.program, stop);
    let old_format_version = cluster.format_version(0);
    // A restart with the same version sets the baseline: the later steps may not keep clients waiting much longer.
    cluster.step("restart node 1", |cluster| cluster.restart(0, &old.program));

    cluster.step("upgrade node 1", |cluster| cluster.restart(0, current));
    cluster.step("load SQL", |cluster| cluster.load_text(0));
    cluster.replace_by_backup(1, 0);
    // As long as a node runs the old version, the others can roll back to it.
    if old.commit == WITHOUT_CHANGE {
        cluster.step("node 4 joins", |cluster| cluster.join(&old.program));
    } else {
        cluster.step("upgrade node 2", |cluster| cluster.restart(1, current));
        // A new node must have the SQLite fingerprint that the cluster has switched to by now.
        cluster.step("node 4 joins", |cluster| cluster.join(current));
        cluster.step("load SQL", |cluster| cluster.load_text(2));
        cluster.replace_by_backup(3, 2);
        cluster.step("node 4 goes back", |cluster| cluster.restart(3, &old.program));
        cluster.step("node 2 goes back", |cluster| cluster.restart(1, &old.program));
    }
    cluster.step("node 1 goes back", |cluster| cluster.restart(0, &old.program));
    cluster.check();

    for at in [2, 0, 3, 1] {
        cluster.step(&format!("upgrade node {}", at + 1), |cluster| cluster.restart(at, current));
    }
    cluster.replace_by_backup(3, 1);
    if old_format_version == format_version {
        eprintln!("both versions have format version {format_version}, so nodes can still roll back");
    } else {
        cluster.wait_for_format_version(format_version);
        cluster.step("the old version is refused", |cluster| cluster.expect_rollback_to_fail(2, &old.program, current));
        cluster.step("a new node with the old version is refused", |cluster| cluster.expect_join_to_fail(&old.program));
    }
    cluster.step("node 5 joins", |cluster| cluster.join(current));
    cluster.check();
    cluster.expect_same_foreign_keys(old_format_version);
}

/// Kills and upgrades all nodes at once, so that no node is left that could apply the last log entries with the old
/// version.
fn all_at_once(old: &Older, current: &Path) {
    let mut cluster = Cluster::form(NODES, &old.program, Stop::Killed);
    let old_format_version = cluster.format_version(0);
    cluster.step("restart all nodes", |cluster| cluster.restart_all(&old.program));
    cluster.step("upgrade all nodes", |cluster| cluster.restart_all(current));
    cluster.check();
    cluster.expect_same_foreign_keys(old_format_version);
}
