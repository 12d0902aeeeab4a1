//! Backups, the log archive, drills and restores on real object stores (Ceph's gateway, SeaweedFS and MinIO), and on
//! Microsoft's emulator of Azure. `cargo xtask servers` installs them.

mod azurite;
mod locked;

use std::env::consts::ARCH;
use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Output};

use harness::node::{Node, free_address, write_config};
use harness::programs;
use harness::wait::eventually;
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};

use crate::archive::wait_for_archive;
use crate::auto_backups::{NAME, counter, status, wait_until_backed_up};
use crate::encryption::key;
use crate::store_differences::tested;

const CEPH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/ceph");
const WEED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/seaweedfs/bin/weed");
const MINIO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/minio/bin/minio");
const RCLONE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/rclone/bin/rclone");

/// The keys of the only account. MinIO refuses shorter ones.
const KEYS: [&str; 2] = ["account", "a-long-secret"];

#[test]
#[ignore = "starts a Ceph cluster: `cargo xtask ci stores` runs it"]
fn a_database_is_recovered_from_ceph() {
    let store = Store::ceph();
    let said = store.recover();
    assert!(said.contains("ok      conditional write (replace), with the ETag of If-Match unquoted"), "{said}");
    assert_eq!(said.matches("multipart): the store ignores the condition").count(), 2, "{said}");
    store.reads_encrypted_pages();
    store.warns_of_its_settings();
}

#[test]
#[ignore = "starts SeaweedFS: `cargo xtask ci stores` runs it"]
fn a_database_is_recovered_from_seaweedfs() {
    let store = Store::seaweedfs();
    let said = store.recover();
    assert!(said.lines().all(|line| line.starts_with("ok ")), "{said}");
    store.reads_encrypted_pages();
    store.warns_of_its_settings();
}

#[test]
#[ignore = "starts MinIO: `cargo xtask ci stores` runs it"]
fn a_database_is_recovered_from_minio() {
    let store = Store::minio();
    let said = store.recover();
    assert!(!said.contains("FAILED"), "{said}");
    store.reads_encrypted_pages();
}

#[test]
#[ignore = "starts MinIO: `cargo xtask ci stores` runs it"]
fn one_url_protects_a_cluster_in_minio() {
    let store = Store::minio();
    let url = format!("s3://backups/shop?endpoint=http://{}", store.address);
    crate::first_day::survive_with(&url, &[("AWS_ACCESS_KEY_ID", KEYS[0]), ("AWS_SECRET_ACCESS_KEY", KEYS[1])]);
}

/// Follows the section on a second destination in `docs/guide/disaster-recovery.md`. The copy is a directory, so it
/// lacks the objects' S3 metadata.
#[test]
#[ignore = "starts MinIO and rclone: `cargo xtask ci stores` runs it"]
fn a_copy_that_rclone_makes_while_the_cluster_writes_is_a_second_backup() {
    assert_installed(RCLONE);
    let store = Store::minio();
    let directory = tempdir().unwrap();
    let mut config: Value = serde_json::from_slice(&fs::read(store.config(json!("1s"))).unwrap()).unwrap();
    config["history"] = json!({"every": "20ms", "base_every": "300ms"});
    let mut node =
        Node::new(directory.path(), &["-auto-backup", &write_config(directory.path(), "backup.json", &config)]);
    node.start();
    node.execute("CREATE TABLE t(a)");
    let copy = directory.path().join("copy");
    let file_name = NAME.rsplit('/').next().unwrap();
    let folder = copy.join(NAME).parent().unwrap().to_path_buf();
    let of_copy = write_config(
        directory.path(),
        "copy.json",
        &json!({"type": "file", "sub": {"dir": folder, "name": file_name}}),
    );
    let [id, secret] = KEYS;
    let source = format!(
        ":s3,provider=Minio,endpoint='http://{}',access_key_id={id},secret_access_key={secret}:backups",
        store.address
    );
    let mut written = 0;
    for round in 0..8 {
        assert_eq!(node.post("/auto-backup", "").status, 200);
        let before = written;
        let mut rclone = Command::new(RCLONE);
        rclone
            .args(["sync", "-q", "--config", "", "--tpslimit", "100", &source])
            .arg(&copy)
            .env_remove("AWS_CA_BUNDLE");
        let mut rclone = rclone.spawn().unwrap();
        // rclone fails if an object changes while it is being copied. The copy must be restorable even then.
        while rclone.try_wait().unwrap().is_none() {
            node.execute("INSERT INTO t VALUES(randomblob(100))");
            written += 1;
        }
        let file = directory.path().join(format!("{round}.db"));
        succeed(Command::new(programs::rqlited()).args(["-restore-from", &of_copy, "-at", "latest"]).arg(&file));
        let rows: u64 =
            succeed(Command::new("sqlite3").arg(&file).arg("SELECT count(*) FROM t")).trim().parse().unwrap();
        assert!((before..=written).contains(&rows), "{rows} rows, of {before} to {written}");
    }
}

/// An object store on loopback with the bucket `backups`. Its processes are killed when it goes out of scope.
struct Store {
    processes: Vec<Child>,
    address: String,
    directory: TempDir,
    /// `type` and `sub` of the settings for backups.
    settings: Value,
}

impl Drop for Store {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // It may have ended by itself.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

#[track_caller]
fn assert_installed(program: &str) {
    assert!(Path::new(program).exists(), "{program} is missing: `cargo xtask servers` installs it");
}

#[track_caller]
fn succeed(command: &mut Command) -> String {
    let Output { status, stdout, stderr } = command.output().unwrap();
    let said = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
    assert!(status.success(), "{command:?}: {said}");
    said
}

fn port(address: &str) -> &str {
    address.rsplit_once(':').unwrap().1
}

impl Store {
    fn new() -> Self {
        let address = free_address();
        let sub = json!({
            "endpoint": format!("http://{address}"), "region": "us-east-1", "bucket": "backups", "path": NAME,
            "access_key_id": KEYS[0], "secret_access_key": KEYS[1],
        });
        Self {
            processes: Vec::new(),
            address,
            directory: tempdir().unwrap(),
            settings: json!({"type": "s3", "sub": sub}),
        }
    }

    /// Starts a monitor, one OSD that keeps its data in memory, and the gateway.
    fn ceph() -> Self {
        const CLUSTER: &str = "7a1f6c1e-0000-4000-8000-000000000001";
        const OSD: &str = "7a1f6c1e-0000-4000-8000-000000000002";
        assert_installed(&format!("{CEPH}/usr/bin/radosgw"));
        let mut store = Self::new();
        let root = store.directory.path().display().to_string();
        let monitor = free_address();
        let libraries = format!("{CEPH}/usr/lib/{ARCH}-linux-gnu");
        let settings = format!(
            "[global]
            fsid = {CLUSTER}
            mon host = v2:{monitor}
            public addr = 127.0.0.1
            cluster addr = 127.0.0.1
            auth cluster required = none
            auth service required = none
            auth client required = none
            ms mon client mode = crc
            admin socket =
            run dir = {root}
            crash dir = {root}
            log file = {root}/$name.log
            mon cluster log file = {root}/cluster.log
            mon data = {root}/mon
            osd data = {root}/osd
            rgw data = {root}/rgw
            plugin dir = {libraries}/ceph
            erasure code dir = {libraries}/ceph/erasure-code
            osd class dir = {libraries}/rados-classes
            osd objectstore = memstore
            osd pool default size = 1
            osd pool default pg num = 1
            osd pool default pgp num = 1
            osd pool default pg autoscale mode = off
            osd crush chooseleaf type = 0
            mon data avail crit = 0
            paxos propose interval = 0.05
            rgw thread pool size = 16
            rgw frontends = beast endpoint={}
            ",
            store.address
        );
        fs::write(format!("{root}/ceph.conf"), settings.replace("\n            ", "\n")).unwrap();
        ["mon", "osd", "rgw"].into_iter().for_each(|name| fs::create_dir(format!("{root}/{name}")).unwrap());
        let ceph = |line: &str| {
            let mut words = line.split(' ');
            let mut command = Command::new(format!("{CEPH}/usr/bin/{}", words.next().unwrap()));
            command.args(words).current_dir(&root).env("CEPH_CONF", format!("{root}/ceph.conf"));
            command.env("LD_LIBRARY_PATH", format!("{libraries}:{libraries}/ceph:{CEPH}/lib/{ARCH}-linux-gnu"));
            command.env("PYTHONPATH", format!("{CEPH}/usr/lib/python3/dist-packages"));
            command
        };
        succeed(&mut ceph(&format!("monmaptool --create --fsid {CLUSTER} --addv a [v2:{monitor}] monmap")));
        succeed(&mut ceph("ceph-mon -i a --mkfs --monmap monmap"));
        store.spawn(&mut ceph(&format!("ceph-mon -i a -f --public-addr v2:{monitor}")));
        succeed(&mut ceph(&format!("ceph osd new {OSD}")));
        succeed(&mut ceph(&format!("ceph-osd -i 0 --mkfs --osd-uuid {OSD}")));
        store.spawn(&mut ceph("ceph-osd -i 0 -f"));
        let [id, secret] = KEYS;
        succeed(&mut ceph(&format!(
            "radosgw-admin user create --uid t --display-name t --access-key {id} --secret {secret}"
        )));
        store.spawn(&mut ceph("radosgw -f -n client.admin"));
        store.with_bucket()
    }

    fn seaweedfs() -> Self {
        assert_installed(WEED);
        let mut store = Self::new();
        let root = store.directory.path().to_path_buf();
        let credentials = [json!({"accessKey": KEYS[0], "secretKey": KEYS[1]})];
        let accounts = json!({"identities": [{"name": "t", "credentials": credentials, "actions": ["Admin"]}]});
        let mut weed = Command::new(WEED);
        weed.current_dir(&root).args([
            "server",
            "-dir=.",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-master.telemetry=false",
        ]);
        weed.args([
            "-master.volumeSizeLimitMB=100",
            "-volume.max=50",
            "-volume.minFreeSpace=0",
            "-s3",
            "-s3.port.iceberg=0",
        ]);
        weed.arg(format!("-s3.config={}", write_config(&root, "accounts.json", &accounts)));
        weed.arg(format!("-s3.port={}", port(&store.address)));
        for name in [
            "master.port",
            "master.port.grpc",
            "volume.port",
            "volume.port.grpc",
            "filer.port",
            "filer.port.grpc",
            "s3.port.grpc",
        ] {
            weed.arg(format!("-{name}={}", port(&free_address())));
        }
        for name in ["filer", "s3"] {
            weed.arg(format!("-{name}.localSocket={}/{name}.sock", root.display()));
        }
        store.spawn(&mut weed);
        store.with_bucket()
    }

    fn minio() -> Self {
        Self::start_minio().with_bucket()
    }

    fn start_minio() -> Self {
        assert_installed(MINIO);
        let mut store = Self::new();
        let mut minio = Command::new(MINIO);
        minio.args(["server", "--quiet", "--address", &store.address]).arg(store.directory.path().join("data"));
        minio.env("HOME", store.directory.path()).env("MINIO_ROOT_USER", KEYS[0]).env("MINIO_ROOT_PASSWORD", KEYS[1]);
        // The name of a key for server-side encryption, and its 32 bytes in base64.
        minio.env("MINIO_KMS_SECRET_KEY", format!("backups:{}=", "A".repeat(43)));
        store.spawn(minio.env("MINIO_BROWSER", "off").env("MINIO_UPDATE", "off"));
        store
    }

    fn spawn(&mut self, command: &mut Command) {
        let log = File::create(self.directory.path().join(format!("{}.out", self.processes.len()))).unwrap();
        self.processes.push(command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap());
    }

    fn with_bucket(self) -> Self {
        eventually("the store has made the bucket", || self.put("", "").output().unwrap().status.success());
        eventually("the store takes objects", || self.put("/first", "?").output().unwrap().status.success());
        self
    }

    /// Returns a command that sends a PUT request to the bucket's URL followed by `rest`.
    fn put(&self, rest: &str, body: &str) -> Command {
        let digest = "printf %s \"$0\" | openssl md5 -binary | openssl base64";
        let digest = succeed(Command::new("sh").args(["-c", digest, body]));
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--fail-with-body", "--noproxy", "*", "-X", "PUT", "--data-binary", body]);
        curl.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "-u", &KEYS.join(":")]);
        curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "-H", "Content-Type: application/xml"]);
        curl.args(["-H", &format!("Content-MD5: {}", digest.trim())]);
        curl.arg(format!("http://{}/backups{rest}", self.address));
        curl
    }

    /// Writes the settings for backups to this object store, with this `interval`. Returns the path of the file.
    fn config(&self, interval: Value) -> String {
        let mut config = self.settings.clone();
        config["interval"] = interval;
        config["history"] = json!({"every": "200ms"});
        write_config(self.directory.path(), "backup.json", &config)
    }

    /// Runs `-auto-backup-test`, makes backups, kills the node, and recovers its database in each possible way. Returns
    /// the report of `-auto-backup-test`.
    fn recover(&self) -> String {
        let config = self.config(json!("1s"));
        let said = tested(&config);
        let directory = tempdir().unwrap();
        let mut node = Node::new(directory.path(), &["-auto-backup", &config]);
        node.start();
        node.execute("CREATE TABLE t(a)");
        // Small and multipart backups replace each other. The large ones are read in ranges.
        let large = "INSERT INTO t VALUES(randomblob(20000000))";
        for sql in ["INSERT INTO t VALUES(1)", "INSERT INTO t VALUES(2)", large, "INSERT INTO t VALUES(3)"] {
            wait_until_backed_up(&node);
            node.execute(sql);
        }
        wait_until_backed_up(&node);
        for sql in ["DELETE FROM t WHERE length(a) > 1; VACUUM", large] {
            sql.split("; ").for_each(|sql| node.execute(sql));
            wait_until_backed_up(&node);
        }
        assert_eq!(
            (counter(&node, "num_uploads_fail"), &status(&node)["last_error"]),
            (0, &json!("")),
            "{}",
            node.log()
        );
        wait_for_archive(&node);
        let sum = "SELECT count(*), sum(length(a)) FROM t";
        let backed_up = [json!([4, 20_000_003])];
        assert_eq!(node.query(sum), backed_up);

        // With the recommended settings, only the log archive gets the next write.
        node.kill();
        self.config(Value::Null);
        node.start();
        node.execute("INSERT INTO t VALUES(4)");
        wait_for_archive(&node);
        node.kill();

        let rqlited = || Command::new(programs::rqlited());
        succeed(rqlited().args(["-history", &config]));
        succeed(rqlited().args(["-drill", &config]));
        let file = directory.path().join("restored.db");
        succeed(rqlited().args(["-restore-from", &config, "-at", "latest"]).arg(&file));
        assert_eq!(succeed(Command::new("sqlite3").arg(&file).arg(sum)), "5|20000004\n");
        let elsewhere = tempdir().unwrap();
        let mut restored = Node::new(elsewhere.path(), &["-auto-restore", &config]);
        restored.start();
        assert_eq!(restored.query(sum), [json!([5, 20_000_004])]);
        said
    }

    /// Makes encrypted base backups that share pages, verifies them with `-prove`, and queries their states without a
    /// node.
    fn reads_encrypted_pages(&self) {
        let directory = tempdir().unwrap();
        let (key_file, public) = key(directory.path(), "key");
        let mut config: Value = serde_json::from_slice(&fs::read(self.config(json!("1s"))).unwrap()).unwrap();
        config["sub"]["path"] = "encrypted/db.gz".into();
        config["history"] = json!({"every": "100ms", "base_every": "1ms"});
        config["encrypt_to"] = json!([public]);
        config["decrypt_with"] = key_file.into();
        let config = write_config(directory.path(), "backup.json", &config);
        let mut node = Node::new(directory.path(), &["-auto-backup", &config]);
        node.start();
        let create = "CREATE TABLE t AS WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 9000) SELECT 0 AS a, randomblob(900) AS b FROM n";
        let update = "UPDATE t SET a = a + 1 WHERE rowid % 900 = 0";
        let points = [create, update, update].map(|sql| {
            let index = node.post("/db/execute?raft_index", json!([sql]).to_string()).json()["raft_index"].as_u64();
            eventually("there is a base backup", || status(&node)["history"]["base_index"].as_u64() >= index);
            format!("{}/{}", status(&node)["history"]["line"].as_str().unwrap(), index.unwrap())
        });
        wait_until_backed_up(&node);
        node.kill();
        let rqlited = || Command::new(programs::rqlited());
        assert!(succeed(rqlited().args(["-history", &config, "-prove"])).contains("is verified up to entry"));
        succeed(rqlited().args(["-drill", &config]));
        for (at, sum) in points.iter().zip([0, 10, 20]).skip(1) {
            let said =
                succeed(rqlited().args(["-restore-from", &config, "-at", at, "-query", "SELECT sum(a) AS a FROM t"]));
            assert!(said.starts_with(&format!("a\n{sum}\n")), "{said}");
        }
    }

    /// Turns on versioning and a harmful lifecycle rule. Both `-auto-backup-test` and a running node must warn of the
    /// two settings.
    fn warns_of_its_settings(&self) {
        let versioning = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
        succeed(&mut self.put("?versioning=", versioning));
        let rule = "<ID>tidy</ID><Filter><Prefix>dir/</Prefix></Filter><Status>Enabled</Status><Expiration><Days>7</Days></Expiration>";
        succeed(
            &mut self
                .put("?lifecycle=", &format!("<LifecycleConfiguration><Rule>{rule}</Rule></LifecycleConfiguration>")),
        );
        let warns = |said: &str| said.contains("versioning is on: ") && said.contains("deletes objects by their age");
        let config = self.config(json!("1s"));
        let said = tested(&config);
        assert!(warns(&said), "{said}");
        let directory = tempdir().unwrap();
        let mut node = Node::new(directory.path(), &["-auto-backup", &config]);
        node.start();
        node.execute("CREATE TABLE t(a)");
        node.wait_until(|node| warns(&node.log()));
    }
}
