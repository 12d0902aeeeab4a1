//! `cargo xtask upgrade COMMIT`: tests a rolling upgrade of real processes from the previous release to the current
//! version, and the rollback, while clients write. The cluster has an object store, and a standby follows that.

mod cluster;
mod writers;

use std::path::Path;

use crate::older;
use cluster::{Cluster, Stop};

/// The nodes that form the cluster. One more joins it later.
const NODES: usize = 3;

pub fn run(arguments: &[String]) -> anyhow::Result<()> {
    let [commit] = arguments else { anyhow::bail!("which commit is the previous release?") };
    // Build the current version first: the older version uses the libraries that it has built.
    let current = older::current()?;
    let old = older::build(commit)?;
    for stop in [Stop::Graceful, Stop::Killed] {
        eprintln!("── {} and back, nodes are {stop}", old.commit);
        upgrade_and_roll_back(&old.program, &current, stop);
    }
    eprintln!("── {} to the current version, all nodes are killed at once", old.commit);
    all_at_once(&old.program, &current);
    Ok(())
}

/// Upgrades a cluster node by node, rolls it back, and upgrades it again. A failure is a panic, which ends all
/// processes.
fn upgrade_and_roll_back(old: &Path, current: &Path, stop: Stop) {
    let mut cluster = Cluster::form(NODES, old, stop);
    let old_format_version = cluster.format_version(0);
    // A restart with the same version sets the baseline: the later steps may not keep clients waiting much longer.
    cluster.step("restart node 1", |cluster| cluster.restart(0, old));

    cluster.step("upgrade the standby", |cluster| cluster.restart_standby(current));
    cluster.step("upgrade node 1", |cluster| cluster.restart(0, current));
    cluster.step("load SQL", |cluster| cluster.load_text(0));
    cluster.replace_by_backup(1, 0);
    cluster.step("upgrade node 2", |cluster| cluster.restart(1, current));
    // A new node must have the SQLite fingerprint that the cluster has switched to by now.
    cluster.step("node 4 joins", |cluster| cluster.join(current));
    cluster.step("load SQL", |cluster| cluster.load_text(2));
    cluster.replace_by_backup(3, 2);
    // As long as a node runs the old version, the others can roll back to it.
    for at in [3, 1, 0] {
        cluster.step(&format!("node {} goes back", at + 1), |cluster| cluster.restart(at, old));
    }
    // The check compares dumps, whose form depends on the release.
    cluster.step("the standby goes back", |cluster| cluster.restart_standby(old));
    cluster.check();
    assert_eq!(cluster.format_version(0), old_format_version, "node 3 has never run the current version");

    cluster.step("upgrade the standby", |cluster| cluster.restart_standby(current));
    for at in [2, 0, 3, 1] {
        cluster.step(&format!("upgrade node {}", at + 1), |cluster| cluster.restart(at, current));
    }
    cluster.replace_by_backup(3, 1);
    cluster.wait_for_format_version_above(old_format_version);
    cluster.step("the old version is refused", |cluster| cluster.expect_rollback_to_fail(2, old, current));
    cluster.step("a new node with the old version is refused", |cluster| cluster.expect_join_to_fail(old));
    cluster.step("node 5 joins", |cluster| cluster.join(current));
    cluster.check();
}

/// Kills and upgrades all nodes at once, so that no node is left that could apply the last log entries with the old
/// version.
fn all_at_once(old: &Path, current: &Path) {
    let mut cluster = Cluster::form(NODES, old, Stop::Killed);
    let old_format_version = cluster.format_version(0);
    cluster.step("restart all nodes", |cluster| cluster.restart_all(old));
    cluster.step("upgrade the standby", |cluster| cluster.restart_standby(current));
    cluster.step("upgrade all nodes", |cluster| cluster.restart_all(current));
    cluster.check();
    cluster.wait_for_format_version_above(old_format_version);
}
