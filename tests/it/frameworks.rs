//! Frameworks and ORMs work unchanged with a cluster, through libSQL's drivers. The programs in
//! `fixtures/clients/frameworks` check their own results; `cargo xtask frameworks` installs what they need.

use std::path::Path;

use harness::cluster::Cluster;
use harness::programs::program;

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/clients/frameworks");
const INSTALLED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/frameworks");

/// A program that runs for longer is stuck.
const TIMEOUT: &str = "15m";

#[test]
#[ignore = "needs `cargo xtask frameworks`: `cargo xtask ci clients` runs it"]
fn sqlalchemy_passes_the_same_tests_as_on_a_file() {
    let cluster = Cluster::form(3);
    python(&cluster, "dialect_suite/compare.py", cluster.follower().http());
}

#[test]
#[ignore = "needs `cargo xtask frameworks`: `cargo xtask ci clients` runs it"]
fn django_migrates_nests_transactions_and_serves_its_admin() {
    let cluster = Cluster::form(3);
    python(&cluster, "django_site.py", &format!("ws://{}", cluster.follower().http()));
}

#[test]
#[ignore = "needs `cargo xtask frameworks`: `cargo xtask ci clients` runs it"]
fn drizzle_migrates_while_others_write() {
    // Only with foreign keys could the rebuild of a table delete the rows that refer to it.
    with_and_without_fk(|cluster| javascript(cluster, "drizzle/migrate.mjs"));
}

#[test]
#[ignore = "needs `cargo xtask frameworks`: `cargo xtask ci clients` runs it"]
fn gorm_migrates_saves_associations_and_nests_transactions() {
    let cluster = Cluster::form(3);
    run(&cluster, &[&installed("gorm"), &cluster.follower().url("")]);
}

#[test]
#[ignore = "needs `cargo xtask frameworks`: `cargo xtask ci clients` runs it"]
fn eight_workers_need_no_retries() {
    javascript(&Cluster::form(3), "counters.mjs");
}

#[test]
#[ignore = "needs `cargo xtask frameworks`: `cargo xtask ci clients` runs it"]
fn prisma_rebuilds_a_parent_table_then_restricts_and_cascades() {
    with_and_without_fk(|cluster| javascript(cluster, "applications/prisma/main.mjs"));
}

#[test]
#[ignore = "needs `cargo xtask frameworks`: `cargo xtask ci clients` runs it"]
fn payload_migrates_and_a_new_user_inherits_no_role() {
    with_and_without_fk(|cluster| javascript(cluster, "applications/payload/main.mjs"));
}

#[test]
#[ignore = "needs `cargo xtask frameworks`: `cargo xtask ci clients` runs it"]
fn better_auth_deletes_a_user_with_the_memberships() {
    with_and_without_fk(|cluster| javascript(cluster, "applications/better_auth.mjs"));
}

#[test]
#[ignore = "needs `cargo xtask frameworks`: `cargo xtask ci clients` runs it"]
fn knex_alters_columns_and_keeps_all_rows() {
    with_and_without_fk(|cluster| javascript(cluster, "applications/knex.mjs"));
}

#[test]
#[ignore = "needs `cargo xtask frameworks`: `cargo xtask ci clients` runs it"]
fn alembic_rebuilds_a_parent_table_and_keeps_its_children() {
    with_and_without_fk(|cluster| python(cluster, "alembic_batch.py", cluster.follower().http()));
}

#[test]
#[ignore = "needs `cargo xtask frameworks`: `cargo xtask ci clients` runs it"]
fn golang_migrate_applies_pragmas_temporary_tables_and_a_rebuild() {
    with_and_without_fk(|cluster| run(cluster, &[&installed("golang_migrate"), cluster.follower().http()]));
}

/// Runs a test on a new cluster with the default flags, and again on one with `-fk`.
fn with_and_without_fk(test: impl Fn(&Cluster)) {
    for flags in [&[][..], &["-fk"]] {
        println!("with the flags {flags:?}");
        test(&Cluster::form_with(3, flags));
    }
}

#[track_caller]
fn python(cluster: &Cluster, script: &str, argument: &str) {
    run(cluster, &[&installed("python/bin/python"), &format!("{SOURCE}/{script}"), argument]);
}

/// Runs a script with the addresses of all nodes.
#[track_caller]
fn javascript(cluster: &Cluster, script: &str) {
    let script = installed(&format!("js/{script}"));
    let urls: Vec<String> = cluster.nodes.iter().map(|node| node.url("")).collect();
    let mut command = vec!["node", script.as_str()];
    command.extend(urls.iter().map(String::as_str));
    run(cluster, &command);
}

#[track_caller]
fn installed(name: &str) -> String {
    let path = format!("{INSTALLED}/{name}");
    assert!(Path::new(&path).exists(), "{path} is missing: `cargo xtask frameworks` installs it");
    path
}

/// Runs a command in the cluster's temporary directory, and fails the test unless it succeeds.
#[track_caller]
fn run(cluster: &Cluster, command: &[&str]) {
    let ran = program("timeout").arg(TIMEOUT).args(command).current_dir(cluster.directory.path()).output().unwrap();
    let stdout = String::from_utf8_lossy(&ran.stdout);
    let stderr = String::from_utf8_lossy(&ran.stderr);
    assert!(ran.status.success(), "{command:?}: {}\n{stdout}\n{stderr}", ran.status);
    print!("{stdout}");
}
