//! Backups that are encrypted with age. Debian's `age` program generates the keys, and can decrypt the backups. `cargo
//! xtask test` unpacks that program.

use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bucket::server::S3;
use bucket::{Faults, Outcome};
use flate2::read::MultiGzDecoder;
use harness::node::{Node, write_config};
use harness::programs;
use serde_json::{Value, json};

const AGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/age/usr/bin/age");

fn run(program: impl AsRef<Path>, arguments: &[&str]) -> Output {
    let program = program.as_ref();
    let output = Command::new(program).args(arguments).output();
    output.unwrap_or_else(|error| panic!("{}: {error}; `cargo xtask test` installs it", program.display()))
}

/// Makes a key. Returns the path of its file, and the public key.
pub fn key(directory: &Path, name: &str) -> (String, String) {
    let path = directory.join(name).display().to_string();
    assert!(run(format!("{AGE}-keygen"), &["-o", &path]).status.success());
    let text = fs::read_to_string(&path).unwrap();
    let public = text.lines().find_map(|line| line.strip_prefix("# public key: ")).unwrap();
    (path, public.into())
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs age: `cargo xtask test` runs it")]
fn only_who_has_a_key_can_read_what_is_uploaded() {
    let directory = tempfile::tempdir().unwrap();
    let (key_file, public) = key(directory.path(), "key");
    let (safe, public_safe) = key(directory.path(), "safe");
    let store = S3::start();
    let keys = json!({"encrypt_to": [public, public_safe], "decrypt_with": key_file, "history": {"every": "50ms"}});
    let config = write_config(directory.path(), "backup.json", &store.config("db.gz", keys));
    let mut node = Node::new(directory.path(), &["-auto-backup", &config]);
    node.start();
    let status = |node: &Node| node.request("GET", "/status", &[], Vec::new()).into_body();
    let archive = |node: &Node| {
        let status: Value = serde_json::from_slice(&status(node)).unwrap();
        let backups = &status["auto_backups"];
        let changed = status["store"]["db_applied_index"].as_u64().unwrap();
        let is_complete = backups["history"]["index"].as_u64().is_some_and(|index| index >= changed);
        is_complete
            && backups["last_verified_age"] != "never"
            && backups["last_index"].as_str() == Some(&changed.to_string())
    };
    for sql in ["CREATE TABLE t(a)", "INSERT INTO t VALUES('a secret of this table')"] {
        node.execute(sql);
        node.wait_until(archive);
    }
    node.kill();

    let names = store.objects.names();
    assert!(names.len() > 2, "{names:?}");
    for (bucket, name) in names {
        let body = store.objects.get(&bucket, &name).unwrap().body;
        // The record has only ids and indexes, and clusters with other keys have to read it.
        assert_eq!(body.starts_with(b"age-encryption.org/v1\n"), name != "db.gz.owner/lineage.json", "{name}");
        assert!(!String::from_utf8_lossy(&body).contains("secret"), "{name}");
    }

    // With either of the keys, age and gunzip are enough to read the backup.
    let backup = directory.path().join("db.gz.age").display().to_string();
    fs::write(&backup, store.objects.get("backups", "db.gz").unwrap().body).unwrap();
    for file in [&key_file, &safe] {
        let decrypted = run(AGE, &["-d", "-i", file, &backup]);
        assert!(decrypted.status.success(), "{decrypted:?}");
        let mut database = Vec::new();
        MultiGzDecoder::new(&decrypted.stdout[..]).read_to_end(&mut database).unwrap();
        assert!(database.starts_with(b"SQLite format 3\0"));
        assert!(database.windows(22).any(|part| part == b"a secret of this table"));
    }

    // A new cluster can start from the backup, or from the log archive.
    for at in [json!(null), json!(last_recovery_point(&config))] {
        let more = json!({"decrypt_with": safe, "at": at});
        let elsewhere = tempfile::tempdir().unwrap();
        let restore = write_config(elsewhere.path(), "restore.json", &store.config("db.gz", more));
        let mut new = Node::new(elsewhere.path(), &["-auto-restore", &restore]);
        new.start();
        assert_eq!(new.query("SELECT a FROM t"), [json!(["a secret of this table"])]);
        // Once the node has restored the database, it restarts without the key.
        new.kill();
        fs::rename(&safe, directory.path().join("away")).unwrap();
        new.start();
        fs::rename(directory.path().join("away"), &safe).unwrap();
    }
    let restore = write_config(directory.path(), "restore.json", &store.config("db.gz", json!({"timeout": "1s"})));
    let mut new = Node::new(&directory.path().join("new"), &["-auto-restore", &restore]);
    fs::create_dir(directory.path().join("new")).unwrap();
    new.spawn();
    assert!(!new.wait().success());
    new.expect_log("db.gz is damaged: it is encrypted, and decrypt_with isn't set");
}

/// The last recovery point of the only timeline, as `TIMELINE/INDEX`.
fn last_recovery_point(config: &str) -> String {
    let shown = run(programs::rqlited(), &["-history", config]);
    let shown = String::from_utf8(shown.stdout).unwrap();
    let words: Vec<&str> = shown.lines().next().unwrap().split([' ', ')']).filter(|word| !word.is_empty()).collect();
    format!("{}/{}", words[1], words.last().unwrap())
}

/// An object store in which the backup can't be replaced while the flag is set.
#[derive(Default)]
struct Unreplaced(AtomicBool);

impl Faults for Unreplaced {
    fn fate(&self, what: &'static str, key: &str) -> Outcome {
        let is_refused = self.0.load(Ordering::Relaxed) && what == "PutObject" && key == "db.gz";
        if is_refused { Outcome::Refused(503) } else { Outcome::Done }
    }
}

/// The node saves a copy of a foreign backup before it replaces that backup. On a retry it must recognise its copy,
/// although the copy is encrypted and so differs from the original.
#[test]
#[cfg_attr(not(has_programs), ignore = "needs age: `cargo xtask test` runs it")]
fn a_copy_of_a_foreign_backup_is_known_again() {
    let directory = tempfile::tempdir().unwrap();
    let (file, public) = key(directory.path(), "key");
    let faults = Arc::new(Unreplaced::default());
    faults.0.store(true, Ordering::Relaxed);
    let store = S3::start_with(faults.clone());
    store.objects.put("backups", "db.gz", "somebody's file", Default::default());
    let config = store.config("db.gz", json!({"encrypt_to": [public], "decrypt_with": file, "adopt": true}));
    let config = write_config(directory.path(), "backup.json", &config);
    let mut node = Node::new(directory.path(), &["-auto-backup", &config]);
    node.start();
    node.execute("CREATE TABLE t(a)");
    node.wait_until(|node| {
        let status = node.request("GET", "/status", &[], Vec::new()).into_body();
        let status: Value = serde_json::from_slice(&status).unwrap();
        status["auto_backups"]["last_error"].as_str().is_some_and(|error| error.contains("503"))
    });
    assert!(store.objects.get("backups", "db.gz.before").is_some());
    faults.0.store(false, Ordering::Relaxed);
    node.wait_until(|_| store.objects.get("backups", "db.gz").unwrap().body.starts_with(b"age-encryption.org/v1\n"));
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs age: `cargo xtask test` runs it")]
fn wrong_keys_are_found_before_the_first_backup() {
    let directory = tempfile::tempdir().unwrap();
    let (file, public) = key(directory.path(), "key");
    let (_, other) = key(directory.path(), "other");
    let nonsense = write_config(directory.path(), "nonsense", &json!("x"));
    let store = S3::start();
    for (public, file, want) in [
        (&other, &file, "encrypt_to lacks the public key of this file, so no backup could be read back"),
        (&"age1x".to_string(), &file, "encrypt_to: key 1 is no public key of age, such as age1…"),
        (&public, &nonsense, "this is no secret key of age, as age-keygen makes it"),
        (&public, &"/nowhere".to_string(), "/nowhere: no such file"),
    ] {
        let config = store.config("db.gz", json!({"encrypt_to": [public], "decrypt_with": file}));
        let config = write_config(directory.path(), "backup.json", &config);
        let tried = run(programs::rqlited(), &["-auto-backup-test", &config]);
        let said = String::from_utf8(tried.stdout).unwrap();
        assert!(!tried.status.success() && said.contains(want), "{said}");
    }
}
