//! A panic in work that changes no replicated state fails that work, and not the node.

use bytes::Bytes;
use hyper::Method;
use serde_json::json;

use crate::script::{self, CALL_TIMEOUT, NAME, Node, get, retry_post};

/// Repeats a request, with a panic in its first job, then in its second, and so on, until the request succeeds.
async fn fail_each_job(node: &mut Node, method: Method, path: &str, body: Bytes) {
    for nth in 1.. {
        node.panic().arm(nth);
        let reply = node.client.call(method.clone(), path, body.clone(), CALL_TIMEOUT).await;
        let has_panicked = node.panic().disarm();
        match reply {
            Ok(answer) if answer.status == 200 => {
                return assert!(nth > 1 && !answer.text().contains("\"error\""), "{path}, job {nth}: {answer:?}");
            }
            Ok(answer) => assert!(has_panicked && answer.status == 500, "{path}, job {nth}: {answer:?}"),
            Err(error) => assert!(has_panicked, "{path}, job {nth}: {error}"),
        }
    }
}

#[test]
fn a_panic_in_any_job_of_a_request_fails_only_that_request() {
    script::machines(["n1"], async |[mut node]| {
        node.start().await;
        node.insert(1).await;
        node.insert(2).await;
        let index = node.status("store.db_applied_index").await;
        let file = node.client.get("/db/backup", CALL_TIMEOUT).await.unwrap().body;
        let past = format!("/db/query?q=SELECT+*+FROM+t&at=recent/{index}");
        let preview = format!("/db/compare?write={index}");
        for path in ["/db/query?q=SELECT+*+FROM+t", "/db/backup?compress", "/db/backup?fmt=sql", &past, &preview] {
            fail_each_job(&mut node, Method::GET, path, Bytes::new()).await;
        }
        let steps = ["BEGIN", "SELECT * FROM t"].map(|sql| json!({"type": "execute", "stmt": {"sql": sql}}));
        fail_each_job(&mut node, Method::POST, "/v3/pipeline", json!({"requests": steps}).to_string().into()).await;
        fail_each_job(&mut node, Method::POST, &format!("/db/restore?write={index}"), Bytes::new()).await;
        node.wait_for_values(&[1]).await;
        fail_each_job(&mut node, Method::POST, "/db/load", file).await;
        node.wait_for_values(&[1, 2]).await;
        let status = node.client.get("/status", CALL_TIMEOUT).await.unwrap();
        assert!(status.status == 200 && status.text().contains("internal_error"), "{status:?}");
    });
}

#[test]
fn the_duties_of_the_backups_begin_again_after_a_panic() {
    script::with_store("0..2", async |scene| {
        let more = json!({"history": {"every": "1s"}});
        let mut node = scene.start_first(&more).await;
        for nth in 1..12 {
            node.write().await;
            node.panic().arm(nth);
            retry_post(&mut node.client, "/auto-backup?full", "").await;
        }
        node.panic().disarm();
        assert!(get(&mut node.client, "/debug/vars").await["uploader"]["num_panics"].as_u64() > Some(2));
        node.lose().await;
        assert_eq!(scene.restored(NAME, &more).await, node.rows);
    });
}
