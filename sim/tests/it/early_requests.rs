//! Requests that arrive while a node is starting. A node accepts requests before its store is open.

use std::time::Duration;

use tokio::time::Instant;

use crate::script;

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
