//! What TLS costs: the same requests over HTTPS and over HTTP.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use harness::node::Node;
use rcgen::CertifiedKey;
use rqlite::trust;
use tokio_rustls::TlsConnector;

use super::client::{self, Request};
use super::server::{self, TIME};
use super::{MANY, inserts};
use crate::Options;
use crate::table::Ratio;

/// Runs the benchmark if it is chosen.
pub async fn run(directory: &Path, options: &Options) {
    if !options.is_chosen("https") {
        return;
    }
    let (encrypted, tls) = node(directory).await;
    let plain = server::start(&directory.join("plain"), &[]);
    fill(&plain, None).await;
    let both = [(&plain, None), (&encrypted, Some(&tls))];
    for (what, request) in requests() {
        let mut rounds = Vec::new();
        for _ in 0..options.rounds {
            let mut rates = Vec::new();
            for (node, tls) in both {
                rates.push(client::rate_over(tls, node.http(), MANY, &request, TIME).await);
            }
            rounds.push((rates[1], rates[0]));
        }
        let Ratio { ratio, ours: https, theirs: http, .. } = Ratio::of(rounds);
        println!("https, {what:<17} {https:>8.0}/s   http {http:>8.0}/s   ratio {ratio:.2}");
    }
}

/// Returns a read and a write, with their names.
pub fn requests() -> [(&'static str, Request); 2] {
    let read = Request::get("/db/query?level=none&q=SELECT%20*%20FROM%20foo%20WHERE%20id=1");
    [("reads", read), ("writes", Request::post("/db/execute", inserts(1)))]
}

/// Starts a node with HTTPS, which is ready for [`requests`]. Also returns a connector that trusts it.
pub async fn node(directory: &Path) -> (Node, TlsConnector) {
    fs::create_dir_all(directory).unwrap();
    let CertifiedKey { cert, signing_key } = rcgen::generate_simple_self_signed(["127.0.0.1".into()]).unwrap();
    let certificate = directory.join("node.crt");
    let key = directory.join("node.key");
    fs::write(&certificate, cert.pem()).unwrap();
    fs::write(&key, signing_key.serialize_pem()).unwrap();
    let tls = TlsConnector::from(Arc::new(trust::client(vec![cert.der().clone()], false, None).unwrap()));
    let flags = ["-http-cert", certificate.to_str().unwrap(), "-http-key", key.to_str().unwrap()];
    let mut node = server::prepare(&directory.join("encrypted"), &flags);
    node.spawn();
    fill(&node, Some(&tls)).await;
    (node, tls)
}

async fn fill(node: &Node, tls: Option<&TlsConnector>) {
    let create =
        "[\"CREATE TABLE foo(id INTEGER NOT NULL PRIMARY KEY, name TEXT)\", \"INSERT INTO foo VALUES(1, 'fiona')\"]";
    while client::try_over(tls, node.http(), &Request::post("/db/execute", create.into())).await.is_none() {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}
