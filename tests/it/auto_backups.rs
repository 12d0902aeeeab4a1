//! Automatic backups to S3 over real connections.

mod restore;

use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bucket::server::{ACCESS_KEY, S3, SECRET_KEY};
use bucket::{Faults, Object, Outcome};
use flate2::read::GzDecoder;
use harness::node::{Node, try_get, write_config};
use harness::programs;
use serde_json::{Value, json};
use tempfile::tempdir;

pub const NAME: &str = "dir/db.sqlite3.gz";

/// A node that backs up to `store`.
pub fn node(directory: &Path, store: &S3, more: Value) -> Node {
    let config = write_config(directory, "backup.json", &store.config(NAME, more));
    Node::new(directory, &["-auto-backup", &config])
}

fn get(node: &Node, path: &str) -> Value {
    try_get(&node.agent(), &node.url(path)).unwrap().json()
}

pub fn status(node: &Node) -> Value {
    get(node, "/status?key=auto_backups")
}

pub fn counter(node: &Node, name: &str) -> i64 {
    let vars = get(node, "/debug/vars");
    vars["uploader"][name].as_i64().unwrap_or_else(|| panic!("{name}: {vars}"))
}

/// A new cluster that starts from the backup in `store`, and makes backups with the same settings, as the guide says.
#[track_caller]
pub fn started_from(directory: &Path, store: &S3, more: Value) -> Node {
    let config = write_config(directory, "backup.json", &store.config(NAME, more));
    let mut node = Node::new(directory, &["-auto-backup", &config, "-auto-restore", &config]);
    node.start();
    node
}

/// Returns the name under which this node's cluster stores its backups if another cluster owns the backup prefix
/// [`NAME`].
pub fn own_name(node: &Node) -> String {
    format!("{NAME}.{}", get(node, "/status?key=store")["cluster_id"].as_str().unwrap())
}

/// Waits until there is a backup of the last write.
#[track_caller]
pub fn wait_until_backed_up(node: &Node) {
    node.wait_until(|node| {
        let changed = get(node, "/status?key=store")["db_applied_index"].to_string();
        // The index outlasts a restart. The name shows that this process has looked at the store.
        let status = status(node);
        status["last_index"] == changed.as_str() && changed != "0" && status["name"].is_string()
    });
}

/// Waits until there is a backup of the last write, and returns it.
#[track_caller]
pub fn wait_for_backup(node: &Node, store: &S3) -> Object {
    wait_until_backed_up(node);
    store.objects.get("backups", NAME).expect("there is one")
}

fn unpacked(object: &Object) -> Vec<u8> {
    let mut database = Vec::new();
    GzDecoder::new(&object.body[..]).read_to_end(&mut database).unwrap();
    database
}

#[test]
fn s12_an_unchanged_state_is_uploaded_once() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    let mut node = node(directory.path(), &store, json!({}));
    node.start();
    assert_eq!(status(&node)["upload_destination"], format!("{}/backups/{NAME}", store.url));
    node.execute("CREATE TABLE t(a)");
    node.execute("INSERT INTO t VALUES(1)");
    let first = wait_for_backup(&node, &store);
    assert_eq!(first.metadata["x-rqlite-auto-backup-id"], status(&node)["last_index"].as_str().unwrap());
    node.wait_until(|node| counter(node, "num_verifications_ok") == 1);

    // An unchanged database isn't uploaded again, not even after a restart.
    let skipped = counter(&node, "num_uploads_skipped");
    node.wait_until(|node| counter(node, "num_uploads_skipped") > skipped + 2);
    node.kill();
    node.start();
    node.wait_until(|node| counter(node, "num_uploads_skipped_id") == 1);
    assert_eq!(counter(&node, "num_uploads_ok"), 0);
    node.execute("INSERT INTO t VALUES(2)");
    let second = wait_for_backup(&node, &store);
    assert_ne!(first.etag, second.etag);
    assert_eq!(store.objects.versions("backups", NAME).len(), 2);
    let names: Vec<String> = store.objects.names().into_iter().map(|(_, name)| name).collect();
    let expected =
        ["", ".owner/lineage.json", ".owner/manifest.json", ".owner/sign"].map(|suffix| format!("{NAME}{suffix}"));
    assert_eq!(names, expected, "a test object is left in the store");
    assert_eq!(unpacked(&second).len(), second.metadata["rqlite-size"].parse::<usize>().unwrap());
}

/// Removes the ownership heartbeat, which tells new clusters that the previous cluster is gone.
/// Otherwise they would wait for minutes.
pub fn remove_heartbeats(store: &S3) {
    store.objects.remove("backups", &format!("{NAME}.owner/sign"));
}

#[test]
fn s32_the_backup_of_another_is_left_alone_or_copied() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    store.objects.put("backups", NAME, "precious", Default::default());
    let mut node = node(directory.path(), &store, json!({}));
    node.start();
    node.execute("CREATE TABLE t(a)");
    assert_eq!(wait_for_backup(&node, &store).body, "precious");
    assert_eq!((&status(&node)["name"], &status(&node)["standing"]), (&json!(own_name(&node)), &json!("conflict")));
    node.kill();

    write_config(directory.path(), "backup.json", &store.config(NAME, json!({"adopt": true})));
    node.start();
    wait_for_backup(&node, &store);
    assert_eq!(store.objects.get("backups", &format!("{NAME}.before")).unwrap().body, "precious");
    node.kill();

    // A backup that rqlite made doesn't say which cluster it belongs to.
    let rqlite = [("x-rqlite-auto-backup-id".to_string(), "7".to_string())];
    store.objects.put("backups", NAME, "of rqlite", rqlite.into());
    write_config(directory.path(), "backup.json", &store.config(NAME, json!({})));
    node.start();
    assert_eq!(wait_for_backup(&node, &store).body, "of rqlite");
    assert_eq!(node.post("/auto-backup?promote", "").status, 200);
    assert_eq!(store.objects.get("backups", &format!("{NAME}.rqlite")).unwrap().body, "of rqlite");
}

#[test]
fn s13_backups_with_their_time_are_kept_as_long_as_wanted() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    let more = json!({"timestamp": true, "keep": 2, "interval": "1s", "no_compress": true, "vacuum": true});
    let mut node = node(directory.path(), &store, more);
    let ours =
        |store: &S3| store.objects.names().into_iter().filter(|(_, name)| name.ends_with("_db.sqlite3.gz")).count();
    store.objects.put("backups", "dir/20200101000000_db.sqlite3.gz", "another's", Default::default());
    node.start();
    for n in 0..4 {
        node.execute(&format!("CREATE TABLE t{n}(a)"));
        node.wait_until(|node| counter(node, "num_uploads_ok") > n);
    }
    node.wait_until(|_| ours(&store) == 4);
    assert!(store.objects.get("backups", "dir/20200101000000_db.sqlite3.gz").is_some());
    node.kill();
    // The names of these backups contain a time. After a restart the node must still find the last one.
    node.start();
    node.wait_until(|node| counter(node, "num_uploads_skipped_id") == 1);

    let other = tempdir().unwrap();
    let config = write_config(other.path(), "restore.json", &store.config(NAME, json!({"latest": true})));
    let mut restored = Node::new(other.path(), &["-auto-restore", &config]);
    restored.start();
    assert_eq!(restored.query("SELECT count(*) FROM sqlite_schema"), [json!([4])]);
}

/// When a node's clock jumps forward, all backups suddenly look old to it.
#[test]
fn s13_a_clock_that_jumps_by_months_removes_few_backups() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    let mut node = node(directory.path(), &store, json!({"timestamp": true, "keep": "30d", "interval": "1s"}));
    node.start();
    node.execute("CREATE TABLE t(a)");
    node.wait_until(|node| counter(node, "num_uploads_ok") == 1);
    let is_ours = |name: &String| name.ends_with("_db.sqlite3.gz");
    let ours = || store.objects.names().into_iter().map(|(_, name)| name).filter(is_ours).collect::<Vec<_>>();
    let newest = store.objects.get("backups", &ours()[0]).unwrap();
    for day in 1..=28 {
        let name = format!("dir/202602{day:02}000000_db.sqlite3.gz");
        store.objects.put("backups", &name, newest.body.clone(), newest.metadata.clone());
    }
    node.execute("INSERT INTO t VALUES (1)");
    // The gap of months since these backups counts as only a quarter of the 30 days.
    node.wait_until(|_| ours().first().is_some_and(|first| first.starts_with("dir/20260206")));
    // The node removes backups one by one, and is done with that before its next upload.
    let uploads = counter(&node, "num_uploads_ok");
    node.execute("INSERT INTO t VALUES (2)");
    node.wait_until(|node| counter(node, "num_uploads_ok") > uploads);
    assert_eq!(ours().iter().filter(|name| name.starts_with("dir/202602")).count(), 23);
}

/// An object store that refuses all requests except HEAD while the flag is set.
#[derive(Default)]
struct Down(AtomicBool);

impl Faults for Down {
    fn fate(&self, what: &'static str, _key: &str) -> Outcome {
        let is_down = self.0.load(Ordering::Relaxed) && what != "HeadObject";
        if is_down { Outcome::Refused(403) } else { Outcome::Done }
    }

    fn supports_conditions(&self) -> bool {
        false
    }
}

#[test]
fn s14_what_the_store_refuses_is_told_once_and_tried_again() {
    let faults = Arc::new(Down::default());
    faults.0.store(true, Ordering::Relaxed);
    let directory = tempdir().unwrap();
    let store = S3::start_with(faults.clone());
    let mut node = node(directory.path(), &store, json!({}));
    node.start();
    node.execute("CREATE TABLE t(a)");
    node.wait_until(|node| counter(node, "num_uploads_fail") > 2);
    assert!(
        status(&node)["last_error"].as_str().unwrap().starts_with("403 Forbidden: AccessDenied"),
        "{}",
        status(&node)
    );
    assert_eq!(node.log().matches("failed to upload").count(), 1, "{}", node.log());
    faults.0.store(false, Ordering::Relaxed);
    wait_for_backup(&node, &store);
    // The first upload may have begun before the node could test which conditions the object store supports, so wait
    // for a second one.
    node.execute("INSERT INTO t VALUES(1)");
    wait_for_backup(&node, &store);
    assert_eq!((&status(&node)["last_error"], &status(&node)["conditional_writes"]), (&json!(""), &json!(false)));
}

#[test]
fn stores_are_reached_by_https_if_they_can_be_trusted() {
    let directory = tempdir().unwrap();
    let (store, authority) = S3::start_encrypted(directory.path());
    let (_, stranger) = S3::start_encrypted(directory.path());
    let mut node = node(directory.path(), &store, json!({}));
    node.set_env("AWS_CA_BUNDLE", stranger.to_str().unwrap());
    node.start();
    node.execute("CREATE TABLE t(a)");
    node.wait_until(|node| {
        status(node)["last_error"].as_str().unwrap().contains("invalid peer certificate: UnknownIssuer")
    });
    node.kill();
    node.set_env("AWS_CA_BUNDLE", authority.to_str().unwrap());
    node.start();
    wait_for_backup(&node, &store);
}

#[test]
fn a_configuration_that_is_wrong_ends_the_start() {
    let directory = tempdir().unwrap();
    for (text, want) in [
        ("not json", "failed to parse auto-backup file: invalid character 'o' in literal null (expecting 'u')"),
        (r#"{"version":2}"#, "failed to parse auto-backup file: invalid version"),
        (r#"{"version":1,"type":"ftp"}"#, "failed to parse auto-backup file: unsupported storage type"),
        (
            r#"{"type":"gcs","interval":"1s","sub":{"bucket":"b","name":"n","credentials_path":"/nope"}}"#,
            "failed to parse auto-backup file: open /nope: no such file or directory",
        ),
    ] {
        let path = directory.path().join("backup.json");
        std::fs::write(&path, text).unwrap();
        check(&path, want);
    }
    let missing = directory.path().join("missing.json");
    check(&missing, &format!("failed to read auto-backup file: open {}: no such file or directory", missing.display()));

    #[track_caller]
    fn check(path: &Path, want: &str) {
        let directory = tempdir().unwrap();
        let mut node = Node::new(directory.path(), &["-auto-backup", path.to_str().unwrap()]);
        node.spawn();
        assert_eq!(node.wait().code(), Some(1));
        node.expect_log(&format!("failed to start auto-backups: {want}"));
        assert!(!node.data_dir.exists());
    }
}

/// An object store that refuses all parts of a multipart upload while the flag is set.
#[derive(Default)]
struct NoParts(AtomicBool);

impl Faults for NoParts {
    fn fate(&self, what: &'static str, _key: &str) -> Outcome {
        if self.0.load(Ordering::Relaxed) && what == "UploadPart" { Outcome::Refused(503) } else { Outcome::Done }
    }
}

#[test]
fn s44_a_large_backup_that_breaks_off_leaves_the_one_before() {
    let faults = Arc::new(NoParts::default());
    let directory = tempdir().unwrap();
    let store = S3::start_with(faults.clone());
    let mut node = node(directory.path(), &store, json!({}));
    node.start();
    node.execute("CREATE TABLE t(a)");
    let before = wait_for_backup(&node, &store);

    faults.0.store(true, Ordering::Relaxed);
    // gzip can't make random data smaller, and a part has 8 MiB. So this upload has several parts.
    node.execute("INSERT INTO t VALUES(randomblob(20000000))");
    node.wait_until(|_| store.objects.unfinished() > 0);
    node.kill();
    assert_eq!(store.objects.unfinished(), 1);
    assert_eq!(store.objects.get("backups", NAME).unwrap().etag, before.etag);

    faults.0.store(false, Ordering::Relaxed);
    node.start();
    let after = wait_for_backup(&node, &store);
    assert_eq!(store.objects.unfinished(), 0);
    assert!(after.body.len() > 20_000_000);
    assert_eq!(unpacked(&after).len(), after.metadata["rqlite-size"].parse::<usize>().unwrap());
    node.wait_until(|node| counter(node, "num_verifications_ok") == 1);

    // A multipart upload is conditional too: it replaces the last backup only if nobody else has changed that backup.
    node.execute("INSERT INTO t VALUES(randomblob(9000000))");
    wait_for_backup(&node, &store);
    assert_eq!(store.objects.versions("backups", NAME).len(), 3);
}

#[test]
fn s42_an_old_disk_replaces_no_newer_backup() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    let mut node = node(directory.path(), &store, json!({}));
    node.start();
    node.execute("CREATE TABLE t(a)");
    // Without this first backup the cluster may have no id yet, and the old disk would belong to another cluster.
    wait_for_backup(&node, &store);
    node.kill();
    let old = directory.path().join("old");
    let copied = Command::new("cp").arg("-a").args([&node.data_dir, &old]).status();
    assert!(copied.unwrap().success());
    node.start();
    for n in 0..5 {
        node.execute(&format!("INSERT INTO t VALUES({n})"));
    }
    let newest = wait_for_backup(&node, &store);
    node.kill();

    std::fs::remove_dir_all(&node.data_dir).unwrap();
    std::fs::rename(&old, &node.data_dir).unwrap();
    node.start();
    node.wait_until(|node| status(node)["standing"] == "behind");
    // The backup must stay when this log has become longer than the one that was backed up.
    for n in 0..20 {
        node.execute(&format!("INSERT INTO t VALUES({n})"));
    }
    wait_until_backed_up(&node);
    assert_eq!(status(&node)["standing"], "conflict");
    assert_eq!(store.objects.get("backups", NAME).unwrap().etag, newest.etag);
}

/// Runs an HTTP server that answers each path with its text. Returns its URL.
fn serve(answers: &'static [(&'static str, &'static str)]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request = [0; 4096];
            let length = stream.read(&mut request).unwrap_or(0);
            let request = String::from_utf8_lossy(&request[..length]).into_owned();
            let path = request.split(' ').nth(1).unwrap_or_default();
            let answer = answers.iter().find(|(known, _)| *known == path);
            let (status, body) = answer.map_or((404, ""), |(_, body)| (200, *body));
            let length = body.len();
            let _ =
                write!(stream, "HTTP/1.1 {status} x\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}");
        }
    });
    url
}

#[test]
fn credentials_are_found_where_aws_has_them() {
    const KEYS: &str = r#"{"AccessKeyId":"AKIDEXAMPLE","SecretAccessKey":"a/secret+key","Token":"t","Expiration":"2999-01-01T00:00:00Z"}"#;
    let directory = tempdir().unwrap();
    let store = S3::start();
    let config = json!({"type": "s3", "interval": "1m", "sub": {"bucket": "backups", "path": NAME}});
    let config = write_config(directory.path(), "backup.json", &config);
    let file = |name: &str, text: String| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let machine = serve(&[
        ("/container", KEYS),
        ("/latest/api/token", "token"),
        ("/latest/meta-data/iam/security-credentials/", "role"),
        ("/latest/meta-data/iam/security-credentials/role", KEYS),
    ]);
    let profile =
        file("credentials", format!("[me]\naws_access_key_id={ACCESS_KEY}\naws_secret_access_key={SECRET_KEY}\n"));
    let token = file("token", "token".into());
    let container = format!("{machine}/container");
    let found: &[&[(&str, &str)]] = &[
        &[("AWS_ACCESS_KEY_ID", ACCESS_KEY), ("AWS_SECRET_ACCESS_KEY", SECRET_KEY)],
        &[("AWS_PROFILE", "me"), ("AWS_SHARED_CREDENTIALS_FILE", &profile)],
        &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &container), ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &token)],
        &[("AWS_EC2_METADATA_SERVICE_ENDPOINT", &machine)],
    ];
    for variables in found {
        let mut command = Command::new(programs::rqlited());
        command.args(["-auto-backup-test", &config]).env_clear().env("AWS_ENDPOINT_URL", &store.url);
        let tested = command.envs(variables.iter().copied()).output().unwrap();
        assert!(tested.status.success(), "{variables:?}: {}", String::from_utf8_lossy(&tested.stdout));
    }
    let mut command = Command::new(programs::rqlited());
    command.args(["-auto-backup-test", &config]).env_clear().env("AWS_ENDPOINT_URL", &store.url);
    let tested = command.envs([("AWS_ACCESS_KEY_ID", "nobody"), ("AWS_SECRET_ACCESS_KEY", "x")]).output().unwrap();
    let said = String::from_utf8_lossy(&tested.stdout);
    assert!(!tested.status.success() && said.contains("FAILED  write: 403 Forbidden"), "{said}");
}

#[test]
fn a_directory_serves_as_a_store_also_when_it_is_copied() {
    let directory = tempdir().unwrap();
    let store = directory.path().join("store");
    let copy = directory.path().join("copy");
    let config = |name: &str, place: &Path| {
        let sub = json!({"dir": place, "name": "db.sqlite3.gz"});
        write_config(directory.path(), name, &json!({"type": "file", "interval": "100ms", "sub": sub}))
    };
    // A backup that rqlite has left in the directory must be kept.
    std::fs::create_dir(&store).unwrap();
    std::fs::write(store.join("db.sqlite3.gz"), "of rqlite").unwrap();
    let metadata = json!({"id": "7", "timestamp": 1, "name": store.join("db.sqlite3.gz")});
    std::fs::write(store.join("METADATA.json"), metadata.to_string()).unwrap();

    let mut node = Node::new(directory.path(), &["-auto-backup", &config("backup.json", &store)]);
    node.start();
    node.execute("CREATE TABLE t(a)");
    for uploads in 1..4 {
        node.execute("INSERT INTO t VALUES(1)");
        node.wait_until(|node| counter(node, "num_uploads_ok") >= uploads);
    }
    wait_until_backed_up(&node);
    node.kill();
    assert_eq!(std::fs::read_to_string(store.join("db.sqlite3.gz.rqlite")).unwrap(), "of rqlite");

    let copied = Command::new("cp").arg("-r").args([&store, &copy]).status();
    assert!(copied.unwrap().success());
    let other = tempdir().unwrap();
    let mut restored = Node::new(other.path(), &["-auto-restore", &config("restore.json", &copy)]);
    restored.start();
    assert_eq!(restored.query("SELECT count(*) FROM t"), [json!([3])]);
}

#[test]
fn with_a_log_archive_the_full_backup_is_daily_whatever_restarts() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    let mut node = node(directory.path(), &store, json!({"interval": null, "history": {"every": "50ms"}}));
    let restart = |node: &mut Node| {
        node.kill();
        // Otherwise the node waits for two minutes, in case it runs from a copied disk.
        remove_heartbeats(&store);
        node.start();
    };
    // The first round of the next process finds a write, so the test doesn't wait for a later one.
    node.start();
    node.execute("CREATE TABLE t(a)");
    restart(&mut node);
    let mut first = wait_for_backup(&node, &store);
    assert_eq!(status(&node)["upload_interval"], "24h0m0s");
    node.execute("INSERT INTO t VALUES(1)");
    restart(&mut node);
    node.wait_until(|node| counter(node, "num_uploads_skipped_id") == 1);
    assert_eq!(store.objects.get("backups", NAME).unwrap().etag, first.etag);

    first.metadata.insert("rqlite-time".into(), "2020-01-01T00:00:00Z".into());
    store.objects.put("backups", NAME, first.body.clone(), first.metadata);
    restart(&mut node);
    assert_ne!(wait_for_backup(&node, &store).body, first.body);
    assert!(!node.log().contains(" a day"), "{}", node.log());
}

#[test]
fn the_log_says_once_what_an_interval_uploads_a_day() {
    let directory = tempdir().unwrap();
    let store = S3::start();
    let mut node = node(directory.path(), &store, json!({"history": {}}));
    node.start();
    for table in ["one", "two"] {
        node.execute(&format!("CREATE TABLE {table}(a)"));
        wait_until_backed_up(&node);
    }
    assert_eq!(node.log().matches(" every 100ms uploads up to ").count(), 1, "{}", node.log());
}

#[test]
fn a_restore_refuses_a_name_that_has_an_old_journal() {
    let directory = tempdir().unwrap();
    let settings = json!({"type": "file", "sub": {"dir": directory.path(), "name": "db"}});
    let config = write_config(directory.path(), "backup.json", &settings);
    for (name, journal) in [("a", "a-wal"), ("b", "b-journal")] {
        std::fs::write(directory.path().join(journal), "of an older file").unwrap();
        let mut rqlited = Command::new(programs::rqlited());
        rqlited.args(["-restore-from", &config, "-at", "latest"]).arg(directory.path().join(name));
        let said = String::from_utf8(rqlited.output().unwrap().stderr).unwrap();
        assert!(said.contains(&format!("{journal} belongs to the older file")), "{said}");
    }
}
