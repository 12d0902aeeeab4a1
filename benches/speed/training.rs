//! The load from which `cargo xtask dist` records a profile for the compiler.
//!
//! The compiler optimises for size what never runs here. So beside the benchmark's requests, this has everything else
//! whose speed matters: a cluster, TLS, large results, backups, loads and the history.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use age::secrecy::ExposeSecret;
use serde_json::json;

use super::client::{self, Ask, Connection};
use super::server::{self, Server};
use super::{MANY, cluster, comparisons, history, inserts, tls, transactions};

/// How long each kind of request is sent.
const TIME: Duration = Duration::from_millis(700);

/// Makes a table of 10 MB, with values of each type.
const ITEMS: &str = "[\"CREATE TABLE item(id INTEGER PRIMARY KEY, name TEXT, price REAL, picture BLOB)\", \
    \"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 50000) \
    INSERT INTO item SELECT i, 'item ' || hex(randomblob(50)), i / 7.0, randomblob(60) FROM n\"]";

/// Sends the load. Each server is stopped in order, because only then it writes its counts.
pub async fn run(directory: &Path) {
    let alone = Server::node(&directory.join("alone"), "1", &[]);
    alone.ready().await;
    cluster::create(&alone).await;
    requests(&alone).await;
    transactions::create(&alone).await;
    transactions::transact(alone.address.clone(), 0, Instant::now() + TIME).await;
    alone.stop();

    let [leader, follower, other] = cluster::three(&directory.join("three")).await;
    requests(&leader).await;
    requests(&follower).await;
    [other, follower, leader].into_iter().for_each(Server::stop);

    let (encrypted, tls) = tls::node(&directory.join("tls")).await;
    for (_, ask) in tls::asks() {
        client::rate_over(Some(&tls), &encrypted.address, MANY, &ask, TIME).await;
    }
    encrypted.stop();

    backups(&directory.join("backups")).await;
}

async fn requests(node: &Server) {
    let parameters = Ask::post("/db/execute", json!([["INSERT INTO foo(name) VALUES(?)", "fiona"]]).to_string());
    let posted = Ask::post("/db/query", json!([["SELECT * FROM foo WHERE id = ?", 1]]).to_string());
    for ask in comparisons().into_iter().map(|comparison| comparison.ours).chain([parameters, posted]) {
        for connections in [1, MANY] {
            client::rate(&node.address, connections, &ask, TIME).await;
        }
    }
}

/// Has a node make encrypted backups and a history, moves its data out and in, and restores the last moment.
async fn backups(directory: &Path) {
    let (store, key, file) = (directory.join("store"), directory.join("key"), directory.join("backup.json"));
    fs::create_dir_all(&store).unwrap();
    let identity = age::x25519::Identity::generate();
    fs::write(&key, identity.to_string().expose_secret()).unwrap();
    let config = json!({
        "type": "file", "interval": "3s", "sub": {"dir": store, "name": "db.gz"}, "history": {"every": "1s"},
        "encrypt_to": [identity.to_public().to_string()], "decrypt_with": key,
    });
    fs::write(&file, config.to_string()).unwrap();
    let file = file.to_str().unwrap();
    let node = Server::node(&directory.join("node"), "1", &["-auto-backup", file]);
    node.ready().await;
    cluster::create(&node).await;

    let mut connection = Connection::open(&node.address).await;
    connection.ask(&Ask::post("/db/execute", ITEMS.into())).await;
    for path in ["/db/query?q=SELECT%20*%20FROM%20item", "/db/query?associative&q=SELECT%20*%20FROM%20item"] {
        connection.ask(&Ask::get(path)).await;
    }
    for format in ["", "?fmt=sql", "?compress", "?vacuum"] {
        let body = connection.ask(&Ask::get(&format!("/db/backup{format}"))).await;
        let drop = Ask::post("/db/execute", json!(["DROP TABLE item", "DROP TABLE foo"]).to_string());
        connection.ask(&drop).await;
        let load = Ask { body, ..Ask::post("/db/load", String::new()) };
        client::try_once(&node.address, &load).await.expect("the backup was loaded");
    }
    client::rate(&node.address, MANY, &Ask::post("/db/execute", inserts(1)), 3 * TIME).await;
    let (line, index) = history::end(&node).await;
    node.stop();

    let mut restore = server::command();
    restore.args(["-restore-from", file, "-at", &format!("{line}/{index}")]).arg(directory.join("restored"));
    let output = restore.output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
