//! Automatic backups to third-party emulators of object stores: moto, which behaves like S3, and an emulator of Google
//! Cloud Storage. `cargo xtask servers` installs both.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use harness::cluster::Cluster;
use harness::node::{Node, free_address, write_config};
use harness::programs;
use harness::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};
use tempfile::tempdir;

use crate::archive;
use crate::auto_backups::{NAME, counter, own_name, status, wait_until_backed_up};

/// A running object store.
struct Store {
    process: Child,
    address: String,
}

impl Store {
    fn start(program: &str, arguments: impl Fn(&str) -> Vec<String>) -> Store {
        let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("target/emulators/bin").join(program);
        assert!(path.exists(), "{} is missing: `cargo xtask servers` installs it", path.display());
        let address = free_address();
        let port = address.rsplit_once(':').unwrap().1;
        let mut command = Command::new(path);
        let process = command.args(arguments(port)).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let store = Store { process, address };
        let started = Instant::now();
        while ureq::get(format!("http://{}/", store.address)).call().is_err() {
            assert!(started.elapsed() < WAIT_TIMEOUT, "{program} doesn't answer");
            thread::sleep(Duration::from_millis(20));
        }
        store
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
#[ignore = "needs moto: `cargo xtask ci stores` runs it"]
fn backups_go_to_moto() {
    let store = Store::start("moto_server", |port| ["-H", "127.0.0.1", "-p", port].map(String::from).into());
    ureq::put(format!("http://{}/backups", store.address)).send_empty().unwrap();
    let sub = |name: &str| {
        let endpoint = format!("http://{}", store.address);
        json!({"endpoint": endpoint, "bucket": "backups", "path": name, "access_key_id": "a", "secret_access_key": "b"})
    };
    live_with("s3", sub);
}

#[test]
#[ignore = "needs the emulator of Google Cloud Storage: `cargo xtask ci stores` runs it"]
fn backups_go_to_google() {
    let store = Store::start("gcp-storage-emulator", |port| {
        ["start", "--host", "127.0.0.1", "--port", port, "--in-memory", "--default-bucket", "backups"]
            .map(String::from)
            .into()
    });
    // This key gives access to nothing.
    let credentials = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/objects/service-account.json");
    let sub = |name: &str| {
        let endpoint = format!("http://{}", store.address);
        json!({"endpoint": endpoint, "bucket": "backups", "name": name, "credentials_path": credentials})
    };
    live_with("gcs", sub);
}

fn restored(config: &Path, rows: i64) {
    let node = Node::started(&["-auto-restore", config.to_str().unwrap()]);
    assert_eq!(node.query("SELECT count(*) FROM t"), [json!([rows])]);
}

/// Makes backups in an object store and restores them. `sub` returns the settings for an object with the given name.
fn live_with(kind: &str, sub: impl Fn(&str) -> Value) {
    let directory = tempdir().unwrap();
    let config = |file: &str, name: &str, more: Value| {
        let mut config = json!({"version": 1, "type": kind, "interval": "200ms", "sub": sub(name)});
        config.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        PathBuf::from(write_config(directory.path(), file, &config))
    };
    let plain = config("plain.json", NAME, json!({}));
    let tested = Command::new(programs::rqlited()).arg("-auto-backup-test").arg(&plain).output().unwrap();
    assert!(tested.status.success(), "{}", String::from_utf8_lossy(&tested.stdout));

    // Each state is uploaded once, also if another node leads afterwards.
    let cluster = Cluster::form_with(3, &["-auto-backup", plain.to_str().unwrap()]);
    let first = &cluster.nodes[cluster.leader(0)];
    first.execute("CREATE TABLE t(a)");
    first.execute("INSERT INTO t VALUES(1)");
    wait_until_backed_up(first);
    assert!(first.post("/leader", "{}").status < 300);
    eventually("another leader", || !std::ptr::eq(first, &cluster.nodes[cluster.leader(0)]));
    let second = &cluster.nodes[cluster.leader(0)];
    eventually("the new leader has seen the backup", || counter(second, "num_uploads_skipped_id") > 0);
    assert_eq!(counter(second, "num_uploads_ok"), 0);
    second.execute("INSERT INTO t VALUES(2)");
    wait_until_backed_up(second);
    restored(&plain, 2);

    // Another cluster must leave this backup as it is, and gets a backup prefix of its own.
    let elsewhere = tempdir().unwrap();
    let mut other = Node::new(elsewhere.path(), &["-auto-backup", plain.to_str().unwrap()]);
    other.start();
    other.execute("CREATE TABLE other(a)");
    wait_until_backed_up(&other);
    assert_eq!(status(&other)["name"], own_name(&other).as_str());
    assert_eq!(second.post("/auto-backup?promote", "").status, 200);
    restored(&plain, 2);
    other.kill();

    // Uncompressed backups, each with the time in its name.
    let timed = config("timed.json", "timed/db", json!({"timestamp": true, "no_compress": true, "latest": true}));
    other.set_flags(&["-auto-backup", timed.to_str().unwrap()]);
    other.start();
    for n in 0..2 {
        other.execute(if n == 0 { "CREATE TABLE t(a)" } else { "INSERT INTO t VALUES(1)" });
        wait_until_backed_up(&other);
    }
    restored(&timed, 1);
    other.kill();

    // After each restart, the new process continues the log archive.
    let archived = config("backup.json", "archived/db", json!({"history": {"every": "50ms"}}));
    other.set_flags(&["-auto-backup", archived.to_str().unwrap()]);
    for n in 2..4 {
        other.start();
        other.execute(&format!("INSERT INTO t VALUES({n})"));
        archive::wait_for_archive(&other);
        other.kill();
    }
    assert_eq!(archive::restored_ends(&directory), [[1, 2, 3]]);
}
