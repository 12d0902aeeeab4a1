//! `-drill`: recovers the database from the object store as a test, and reports the result.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use harness::node::{Node, write_config};
use harness::programs;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::archive::{config_file, wait_for_archive};
use crate::auto_backups::wait_until_backed_up;

/// Returns a directory whose object store has a backup and a log archive. The node that wrote them has been killed.
fn store() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    configure(&directory);
    let mut node = Node::new(directory.path(), &["-auto-backup", &config_file(&directory)]);
    node.start();
    node.execute("CREATE TABLE t(a)");
    for value in 0..3 {
        node.execute(&format!("INSERT INTO t VALUES({value})"));
        wait_for_archive(&node);
    }
    wait_until_backed_up(&node);
    node.kill();
    directory
}

fn configure(directory: &TempDir) {
    let sub = json!({"dir": directory.path().join("backups"), "name": "db.gz"});
    let config = json!({"type": "file", "interval": "100ms", "sub": sub, "history": {"every": "50ms"}});
    write_config(directory.path(), "backup.json", &config);
}

/// Runs a drill, which must leave no temporary files, and change nothing in the object store.
fn drill(directory: &TempDir, arguments: &[&str]) -> (Output, String) {
    let temporary = tempfile::tempdir().unwrap();
    let store = directory.path().join("backups");
    let before = content(&store);
    let mut command = Command::new(programs::rqlited());
    command.args(["-drill", &config_file(directory)]).args(arguments);
    let output = command.env("TMPDIR", temporary.path()).current_dir(directory.path()).output().unwrap();
    assert_eq!(content(&store), before);
    assert_eq!(fs::read_dir(temporary.path()).unwrap().count(), 0);
    let said = String::from_utf8([&*output.stdout, &*output.stderr].concat()).unwrap();
    (output, said)
}

/// All files below `directory`.
fn content(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).into_iter().flatten() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(content(&path))
        } else {
            drop(found.insert(path.clone(), fs::read(path).unwrap()))
        }
    }
    found
}

fn metric(page: &str, name: &str) -> f64 {
    let line = page.lines().find_map(|line| line.strip_prefix(&format!("rqlite_drill_{name} ")));
    line.unwrap_or_else(|| panic!("no {name} in {page}")).parse().unwrap()
}

#[test]
fn a_drill_proves_that_the_database_can_be_recovered() {
    let directory = store();
    let (output, said) = drill(&directory, &["report.json", "rqlite.prom"]);
    assert!(output.status.success(), "{said}");
    let lines: Vec<&str> = said.lines().collect();
    assert!(
        lines[0].starts_with("ok      full backup: a node has started from db.gz, the state of cluster "),
        "{said}"
    );
    assert!(lines[1].starts_with("ok      log archive: a node has started from the state of timeline "), "{said}");
    assert!(lines[2].starts_with("result  a recovery takes ") && lines.len() == 3, "{said}");

    let report: Value = serde_json::from_slice(&fs::read(directory.path().join("report.json")).unwrap()).unwrap();
    assert_eq!((&report["ok"], &report["checks"][1]["name"]), (&json!(true), &json!("history")), "{report}");
    let page = fs::read_to_string(directory.path().join("rqlite.prom")).unwrap();
    assert_eq!(metric(&page, "success"), 1.0);
    for name in ["recovery_seconds", "loss_seconds"] {
        // The two formats may differ in the last digit.
        let difference = metric(&page, name) - report[name].as_f64().unwrap();
        assert!(difference.abs() < 1e-6, "{name}: {page} {report}");
    }
    assert!(metric(&page, "loss_seconds") < 60.0 && metric(&page, "timestamp_seconds") > 1e9, "{page}");
}

#[test]
fn a_drill_finds_what_is_damaged_or_missing() {
    let directory = store();
    let backup = directory.path().join("backups/db.gz");
    let mut damaged = fs::read(&backup).unwrap();
    let middle = damaged.len() / 2;
    damaged[middle] ^= 0xff;
    fs::write(&backup, damaged).unwrap();
    let (output, said) = drill(&directory, &["rqlite.prom"]);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("FAILED  full backup: ") && said.contains("db.gz is damaged: "), "{said}");
    // The log archive is still there.
    assert!(said.contains("\nok      log archive: ") && said.contains("\nresult  a recovery takes "), "{said}");
    assert_eq!(metric(&fs::read_to_string(directory.path().join("rqlite.prom")).unwrap(), "success"), 0.0);

    fs::remove_file(backup).unwrap();
    let segments =
        content(&directory.path().join("backups")).into_keys().filter(|path| path.parent().unwrap().ends_with("log"));
    let segments: Vec<PathBuf> = segments.collect();
    assert!(segments.len() > 2, "{segments:?}");
    fs::remove_file(&segments[segments.len() - 2]).unwrap();
    let (output, said) = drill(&directory, &[]);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(
        said.contains("FAILED  full backup: there is no full backup /") && said.contains("FAILED  log archive: "),
        "{said}"
    );
    assert!(
        said.contains(" is missing\n") && said.contains("result  nothing can be recovered from the store"),
        "{said}"
    );
}

#[test]
fn a_drill_fails_without_backups() {
    let directory = tempfile::tempdir().unwrap();
    configure(&directory);
    fs::create_dir(directory.path().join("backups")).unwrap();
    let (output, said) = drill(&directory, &[]);
    assert_eq!(output.status.code(), Some(1), "{said}");
    let backup = directory.path().join("backups/db.gz").display().to_string();
    let no_archive = format!("FAILED  log archive: there is no log archive of this cluster beside {backup}\n");
    assert!(
        said.starts_with(&format!("FAILED  full backup: there is no full backup {backup}\n{no_archive}")),
        "{said}"
    );

    fs::write(config_file(&directory), "{}").unwrap();
    let (output, said) = drill(&directory, &["report.json"]);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("FAILED  settings: failed to parse ") && said.contains("unsupported storage type"), "{said}");
    assert!(said.contains("\nresult  the store was not checked, "), "{said}");
    assert!(fs::read_to_string(directory.path().join("report.json")).unwrap().contains("\"ok\": false"));
}
