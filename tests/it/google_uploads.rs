//! Uploads to Google, against a mock on loopback that limits how often an object may change.

use std::process::Command;

use harness::node::write_config;
use harness::programs;
use serde_json::json;
use tempfile::tempdir;

use crate::mock_server::serve;

/// An upload session would be dead after the refusal.
#[test]
fn a_small_object_is_one_request_that_is_repeated_after_a_refusal() {
    let mut statuses = ["429 Too Many Requests", "200 OK"].into_iter();
    let (url, requests) = serve(move |_| (statuses.next().unwrap_or("404 Not Found"), "{}".into()));
    // This key gives access to nothing.
    let credentials = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/objects/service-account.json");
    let mut sub = json!({"endpoint": url, "bucket": "backups", "name": "db.gz", "credentials_path": credentials});
    sub["kms_key_name"] = "projects/p/locations/l/keyRings/r/cryptoKeys/k".into();
    let directory = tempdir().unwrap();
    let config = json!({"version": 1, "type": "gcs", "interval": "1h", "sub": sub});
    let config = write_config(directory.path(), "backup.json", &config);

    let output = Command::new(programs::rqlited()).args(["-auto-backup-test", &config]).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("ok      write"), "{output:?}");
    for request in requests.iter().take(2) {
        assert!(request.contains("uploadType=multipart") && request.contains(r#""rqlite-probe":"1""#), "{request}");
        assert!(request.contains("&kmsKeyName=projects"), "{request}");
    }
}
