//! The training workload for profile-guided optimisation (PGO) in `cargo xtask dist`.
//!
//! Code that never runs here is optimised for size rather than speed. Besides the benchmark's requests, the workload
//! therefore includes everything else whose speed matters: a cluster, TLS, large results, backups, loads and the log
//! archive.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use age::secrecy::ExposeSecret;
use harness::cluster::Cluster;
use harness::node::{Node, write_config};
use harness::programs;
use rcgen::CertifiedKey;
use rqlite::trust;
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio_rustls::TlsConnector;

use crate::client::{self, Connection, Request};
use crate::measure::execute;
use crate::requests::{CREATE, MANY, batch, queued_write, read, write};
use crate::{apps, node};

/// How long each kind of request is sent.
const TIME: Duration = Duration::from_millis(700);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Makes a table of 10 MB, with values of each type.
const ITEMS: &str = "[\"CREATE TABLE item(id INTEGER PRIMARY KEY, name TEXT, price REAL, picture BLOB)\", \
    \"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 50000) \
    INSERT INTO item SELECT i, 'item ' || hex(randomblob(50)), i / 7.0, randomblob(60) FROM n\"]";

/// Runs the workload. Each server is shut down cleanly, because only then does it write its profile.
pub fn run(directory: &Path) -> anyhow::Result<()> {
    let runtime = Runtime::new()?;
    let mut alone = node::start(&directory.join("alone"), &[]);
    alone.execute(CREATE);
    runtime.block_on(simple_requests(&alone));
    alone.stop();

    let mut cluster = Cluster::form_in(tempfile::tempdir_in(directory)?, 3, Node::use_default_timeouts);
    cluster.nodes[0].execute(CREATE);
    runtime.block_on(simple_requests(&cluster.nodes[cluster.leader(0)]));
    runtime.block_on(simple_requests(cluster.follower()));
    // The leader is stopped last.
    let leader = cluster.leader(0);
    for n in 1..=3 {
        cluster.nodes[(leader + n) % 3].stop();
    }

    runtime.block_on(https(&directory.join("https")));
    runtime.block_on(backups(&directory.join("backups")));
    apps::train(&directory.join("apps"))
}

async fn simple_requests(node: &Node) {
    let parameters = Request::post("/db/execute", json!([["INSERT INTO foo(name) VALUES(?)", "fiona"]]).to_string());
    let posted = Request::post("/db/query", json!([["SELECT * FROM foo WHERE id = ?", 1]]).to_string());
    // Single writes are the most common ones, and so get twice the time.
    let writes = [write(), write(), batch()];
    let reads = ["none", "weak", "linearizable", "strong"].map(read);
    for request in writes.into_iter().chain(reads).chain([queued_write(), parameters, posted]) {
        for connections in [1, MANY] {
            client::repeat(None, node.http(), connections, &request, TIME).await;
        }
    }
}

/// Runs a node with HTTPS, and sends it writes and reads.
async fn https(directory: &Path) {
    let [certificate, key] = ["node.crt", "node.key"].map(|name| directory.join(name).display().to_string());
    let mut node = node::prepare(directory, &["-http-cert", &certificate, "-http-key", &key]);
    let CertifiedKey { cert, signing_key } = rcgen::generate_simple_self_signed(["127.0.0.1".into()]).unwrap();
    fs::write(certificate, cert.pem()).unwrap();
    fs::write(key, signing_key.serialize_pem()).unwrap();
    let tls = TlsConnector::from(Arc::new(trust::client(vec![cert.der().clone()], false, None).unwrap()));
    // The harness has no TLS, so it can't tell when this node is ready.
    node.spawn();
    let create = Request::post("/db/execute", json!([CREATE]).to_string());
    while client::try_once(Some(&tls), node.http(), &create).await.is_none() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    for request in [write(), read("none")] {
        client::repeat(Some(&tls), node.http(), MANY, &request, TIME).await;
    }
    node.stop();
}

/// Runs a node with encrypted automatic backups and a log archive. Backs up and loads its database in each format, and
/// then restores the latest recovery point.
async fn backups(directory: &Path) {
    let store = directory.join("store");
    let key = directory.join("key");
    fs::create_dir_all(&store).unwrap();
    let identity = age::x25519::Identity::generate();
    fs::write(&key, identity.to_string().expose_secret()).unwrap();
    let config = json!({
        "type": "file", "interval": "3s", "sub": {"dir": store, "name": "db.gz"}, "history": {"every": "1s"},
        "encrypt_to": [identity.to_public().to_string()], "decrypt_with": key,
    });
    let file = write_config(directory, "backup.json", &config);
    let mut node = node::start(&directory.join("node"), &["-auto-backup", &file]);
    node.execute(CREATE);

    let mut connection = Connection::open(node.http()).await;
    connection.send(&Request::post("/db/execute", ITEMS.into())).await;
    for path in ["/db/query?q=SELECT%20*%20FROM%20item", "/db/query?associative&q=SELECT%20*%20FROM%20item"] {
        connection.send(&Request::get(path)).await;
    }
    for format in ["", "?fmt=sql", "?compress", "?vacuum"] {
        let body = connection.send(&Request::get(&format!("/db/backup{format}"))).await;
        let drop = Request::post("/db/execute", json!(["DROP TABLE item", "DROP TABLE foo"]).to_string());
        connection.send(&drop).await;
        let load = Request { body, ..Request::post("/db/load", String::new()) };
        client::try_once(None, node.http(), &load).await.expect("the backup was loaded");
    }
    client::repeat(None, node.http(), MANY, &write(), 3 * TIME).await;
    let latest = wait_until_archived(&node).await;
    node.stop();

    let mut restore = Command::new(programs::rqlited());
    execute(restore.args(["-restore-from", &file, "-at", &latest]).arg(directory.join("restored"))).unwrap();
}

/// Waits until the log archive has all writes, and returns its latest recovery point.
async fn wait_until_archived(node: &Node) -> String {
    loop {
        let status = client::try_once(None, node.http(), &Request::get("/status")).await.unwrap_or_default();
        let status: Value = serde_json::from_slice(&status).unwrap_or_default();
        let archive = &status["auto_backups"]["history"];
        if let (Some(timeline), Some(index)) = (archive["line"].as_str(), archive["index"].as_u64())
            && Some(index) >= status["store"]["db_applied_index"].as_u64()
        {
            return format!("{timeline}/{index}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
