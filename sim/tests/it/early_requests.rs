//! Requests that arrive while a node is starting. A node accepts requests before its store is open.

use std::time::Duration;

use serde_json::json;
use sim::plan::options::Version;
use tokio::time::Instant;

use crate::script::{self, CALL_TIMEOUT, retry_get};

/// Some clients check only the status, so they would mistake `store not open` with status 200 for a success.
#[test]
fn no_statement_fails_with_status_200_while_a_node_starts() {
    script::cluster(1, &["n1"], &[], async |[mut node], [disk]| {
        disk.set_slowness(Duration::from_millis(500));
        loop {
            let began = Instant::now();
            let answer = node.post("/db/execute", r#"["CREATE TABLE t(id)"]"#, Duration::from_secs(60)).await;
            let Some(answer) = answer.ok().filter(|answer| answer.status == 200) else {
                tokio::time::sleep(Duration::from_millis(10)).await;
                continue;
            };
            let body = answer.text();
            assert!(!body.contains("error"), "{body}");
            assert!(began.elapsed() > Duration::from_secs(1), "the node had started before the request");
            return;
        }
    });
}

/// An upgraded cluster reports that it is ready before its new format version is in the log. BEGIN must wait for the
/// new version, instead of failing with the error that a member is too old.
#[test]
fn an_upgraded_cluster_has_transactions_as_soon_as_it_is_ready() {
    script::machines(["n1"], async |[mut node]| {
        node.version.format = 2;
        node.start().await;
        node.insert(1).await;
        node.version = Version::CURRENT;
        node.disk.set_slowness(Duration::from_millis(500));
        node.start().await;
        retry_get(&mut node.client, "/readyz").await;
        let begin = json!({"baton": null, "requests": [{"type": "execute", "stmt": {"sql": "BEGIN"}}]}).to_string();
        let answer = node.client.post("/v3/pipeline", begin, CALL_TIMEOUT).await;
        let result = answer.unwrap().json().unwrap()["results"][0].take();
        assert_eq!(result["type"], "ok", "{result}");
    });
}
