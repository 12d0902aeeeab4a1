//! The training workload for profile-guided optimisation (PGO) in `cargo xtask dist`.
//!
//! Code that never runs here is optimised for size rather than speed. Besides the benchmark's requests, the workload
//! therefore includes everything else whose speed matters: a cluster, TLS, large results, backups, loads and the log
//! archive.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use age::secrecy::ExposeSecret;
use harness::node::Node;
use harness::programs;
use serde_json::json;

use super::client::{self, Connection, Request};
use super::server::{self, create, leader_first, three};
use super::{MANY, archive, comparisons, inserts, tls};

/// How long each kind of request is sent.
const TIME: Duration = Duration::from_millis(700);

/// Makes a table of 10 MB, with values of each type.
const ITEMS: &str = "[\"CREATE TABLE item(id INTEGER PRIMARY KEY, name TEXT, price REAL, picture BLOB)\", \
    \"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 50000) \
    INSERT INTO item SELECT i, 'item ' || hex(randomblob(50)), i / 7.0, randomblob(60) FROM n\"]";

/// Runs the workload. Each server is shut down cleanly, because only then does it write its profile.
pub async fn run(directory: &Path) {
    let mut alone = server::start(&directory.join("alone"), &[]);
    create(&alone);
    requests(&alone).await;
    alone.stop();

    let mut cluster = three(&directory.join("three"));
    for node in &leader_first(&cluster)[..2] {
        requests(node).await;
    }
    // The leader is stopped last.
    let leader = cluster.leader(0);
    for n in 1..=3 {
        cluster.nodes[(leader + n) % 3].stop();
    }

    let (mut encrypted, tls) = tls::node(&directory.join("tls")).await;
    for (_, request) in tls::requests() {
        client::rate_over(Some(&tls), encrypted.http(), MANY, &request, TIME).await;
    }
    encrypted.stop();

    backups(&directory.join("backups")).await;
}

async fn requests(node: &Node) {
    let parameters = Request::post("/db/execute", json!([["INSERT INTO foo(name) VALUES(?)", "fiona"]]).to_string());
    let posted = Request::post("/db/query", json!([["SELECT * FROM foo WHERE id = ?", 1]]).to_string());
    for request in comparisons().into_iter().map(|comparison| comparison.ours).chain([parameters, posted]) {
        for connections in [1, MANY] {
            client::rate(node.http(), connections, &request, TIME).await;
        }
    }
}

/// Runs a node with encrypted automatic backups and a log archive. Backs up and loads its database in each format, and
/// then restores the latest recovery point.
async fn backups(directory: &Path) {
    let store = directory.join("store");
    let key = directory.join("key");
    let file = directory.join("backup.json");
    fs::create_dir_all(&store).unwrap();
    let identity = age::x25519::Identity::generate();
    fs::write(&key, identity.to_string().expose_secret()).unwrap();
    let config = json!({
        "type": "file", "interval": "3s", "sub": {"dir": store, "name": "db.gz"}, "history": {"every": "1s"},
        "encrypt_to": [identity.to_public().to_string()], "decrypt_with": key,
    });
    fs::write(&file, config.to_string()).unwrap();
    let file = file.to_str().unwrap();
    let mut node = server::start(&directory.join("node"), &["-auto-backup", file]);
    create(&node);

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
        client::try_once(node.http(), &load).await.expect("the backup was loaded");
    }
    client::rate(node.http(), MANY, &Request::post("/db/execute", inserts(1)), 3 * TIME).await;
    let (timeline, index) = archive::wait_until_archived(&node).await;
    node.stop();

    let mut restore = Command::new(programs::rqlited());
    restore.args(["-restore-from", file, "-at", &format!("{timeline}/{index}")]).arg(directory.join("restored"));
    let output = restore.output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
