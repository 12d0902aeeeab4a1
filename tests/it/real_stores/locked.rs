//! Follows `docs/guide/automatic-backups.md` and `docs/guide/disaster-recovery.md` on MinIO. The bucket has an object
//! lock, the accounts have only the guide's policies, and one of these policies demands server-side encryption.

use std::fs;
use std::process::Command;

use harness::node::{Node, get, write_config};
use harness::programs;
use harness::wait::eventually;
use serde_json::{Value, json};
use tempfile::tempdir;

use super::{KEYS, RCLONE, Store, assert_installed, succeed};
use crate::archive::now;
use crate::auto_backups::{NAME, status};
use crate::store_differences::tested;

const MC: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/minio-client/bin/mc");
const GUIDE: &str = include_str!("../../../docs/guide/automatic-backups.md");

/// Returns the JSON that follows the comment `<!-- policy: NAME -->` in the guide, for the objects of these tests.
fn policy(name: &str) -> Value {
    let (_, rest) = GUIDE.split_once(&format!("<!-- policy: {name} -->\n```json\n")).unwrap();
    serde_json::from_str(&rest.split_once("```").unwrap().0.replace("db.sqlite3.gz", NAME)).unwrap()
}

impl Store {
    /// Starts MinIO with a default retention, and the accounts `writer` and `restore`. The settings are those of the
    /// writer.
    fn locked(encryption: &str) -> Self {
        assert_installed(MC);
        let mut store = Self::start_minio();
        eventually("the store has made the bucket", || {
            store.mc("mb --with-lock s/backups").output().unwrap().status.success()
        });
        succeed(&mut store.mc("retention set --default COMPLIANCE 1d s/backups"));
        let mut writer = policy("writer");
        let demand = policy("encryption").to_string().replace("aws:kms", encryption);
        writer["Statement"].as_array_mut().unwrap().push(serde_json::from_str(&demand).unwrap());
        for (account, policy) in [("writer", writer), ("restore", policy("restore"))] {
            let file = write_config(store.directory.path(), "policy.json", &policy);
            succeed(&mut store.mc(&format!("admin user add s {account} {}", KEYS[1])));
            succeed(&mut store.mc(&format!("admin policy create s {account} {file}")));
            succeed(&mut store.mc(&format!("admin policy attach s {account} --user {account}")));
        }
        store.settings["sub"]["access_key_id"] = "writer".into();
        store.settings["sub"]["server_side_encryption"] = encryption.into();
        store
    }

    /// Returns a command of MinIO's client. In `arguments`, the alias `s` is the object store as the administrator, and
    /// `w` as the writer.
    fn mc(&self, arguments: &str) -> Command {
        let mut mc = Command::new(MC);
        mc.arg("--config-dir").arg(self.directory.path().join("mc")).args(arguments.split(' '));
        for (alias, account) in [("s", KEYS[0]), ("w", "writer")] {
            mc.env(format!("MC_HOST_{alias}"), format!("http://{account}:{}@{}", KEYS[1], self.address));
        }
        mc
    }
}

#[test]
#[ignore = "starts MinIO: `cargo xtask ci stores` runs it"]
fn a_locked_bucket_that_demands_encryption_takes_every_upload() {
    let mut store = Store::locked("aws:kms");
    store.settings["sub"]["kms_key_id"] = "backups".into();
    store.settings["sub"]["storage_class"] = "REDUCED_REDUNDANCY".into();
    let said = store.recover();
    for line in ["write a large object", "server_side_encryption: ", "kms_key_id: ", "storage_class: "] {
        assert!(said.contains(&format!("ok      {line}")), "{said}");
    }

    for key in ["server_side_encryption", "kms_key_id"] {
        store.settings["sub"][key] = Value::Null;
    }
    let refused =
        Command::new(programs::rqlited()).args(["-auto-backup-test", &store.config(json!("1s"))]).output().unwrap();
    assert!(
        String::from_utf8_lossy(&refused.stdout).contains("FAILED  write: 403"),
        "the policy demands nothing: {refused:?}"
    );
}

#[test]
#[ignore = "starts MinIO and rclone: `cargo xtask ci stores` runs it"]
fn a_database_is_recovered_after_the_writer_has_deleted_everything() {
    assert_installed(RCLONE);
    let mut store = Store::locked("AES256");
    let directory = tempdir().unwrap();
    let mut config = store.settings.clone();
    config["history"] = json!({"every": "100ms", "base_every": "1ms", "keep": "1s"});
    let config = write_config(directory.path(), "backup.json", &config);
    tested(&config);
    let mut node = Node::started(&["-auto-backup", &config]);
    node.execute("CREATE TABLE t AS SELECT 1 AS a");
    assert_eq!(node.post("/recovery-points?name=audit", "").status, 200);
    // Retention moves the root of the named base backup to `kept/`, and the roots of other expired base backups to
    // `retired/`.
    eventually("the named base backup has expired", || {
        node.execute("UPDATE t SET a = a + 1");
        let names = succeed(&mut store.mc("find s/backups"));
        names.contains("/kept/") && names.contains("/retired/")
    });
    node.execute("UPDATE t SET a = 0");
    assert_eq!(node.post("/auto-backup?full", "").status, 200);
    assert_eq!(status(&node)["history"]["last_removal_error"], "");
    assert!(!get(&node, "/status").text().contains("cleanup_fails") && !node.log().contains("ERROR"), "{}", node.log());
    node.stop();

    store.settings["sub"]["access_key_id"] = "restore".into();
    let query = |config: &str, at: &str| {
        let output = Command::new(programs::rqlited())
            .args(["-restore-from", config, "-at", at, "-query", "SELECT a FROM t"])
            .output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    let of_restore = store.config(Value::Null);
    assert_eq!([query(&of_restore, "latest"), query(&of_restore, "audit")], ["a\n0\n", "a\n1\n"]);

    let before_the_attack = now();
    assert!(!store.mc(&format!("rm --versions --force w/backups/{NAME}")).output().unwrap().status.success());
    succeed(&mut store.mc(&format!("rm --recursive --force w/backups/{NAME}.history/ w/backups/{NAME}.owner/")));
    succeed(&mut store.mc(&format!("rm w/backups/{NAME}")));
    assert_eq!(query(&of_restore, "latest"), "");

    let copy = directory.path().join("copy");
    let source = format!(
        ":s3,provider=Minio,endpoint='http://{}',access_key_id=restore,secret_access_key={}:backups",
        store.address, KEYS[1]
    );
    let mut rclone = Command::new(RCLONE);
    rclone.args(["copy", "--config", "", "--s3-version-at", &before_the_attack, &source]).arg(&copy);
    succeed(rclone.env_remove("AWS_CA_BUNDLE"));
    let object = copy.join(NAME);
    assert!(fs::exists(&object).unwrap());
    let sub = json!({"dir": object.parent(), "name": object.file_name().unwrap().to_str()});
    let of_copy = write_config(directory.path(), "copy.json", &json!({"type": "file", "sub": sub}));
    assert_eq!([query(&of_copy, "latest"), query(&of_copy, "audit")], ["a\n0\n", "a\n1\n"]);
}
