//! The limit on the bandwidth of backups, measured by the simulation's clock.

use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::script::{self, Node, Scene, page};

const LIMIT: u64 = 50_000;
const EVERY: Duration = Duration::from_secs(5);

async fn insert(node: &mut Node, bytes: u64) {
    let statements = json!(["CREATE TABLE IF NOT EXISTS b(v)", format!("INSERT INTO b VALUES(randomblob({bytes}))")]);
    node.post("/db/execute", statements, Duration::from_secs(5)).await;
}

async fn is_called_too_low(node: &mut Node) -> bool {
    let status = node.wait_for("the status", async |client| page(client, "/status").await).await;
    status.to_string().contains("too low for the rate of writes")
}

#[test]
fn a_base_backup_keeps_to_the_limit_and_delays_no_segment() {
    script::with_store("0..1", async |scene: Scene| {
        let history = json!({"every": "5s", "base_every": "10s"});
        let mut node = scene.start_first(&json!({"interval": null, "bandwidth": LIMIT, "history": history})).await;
        node.write().await;
        node.wait_for_archive().await;
        sleep(Duration::from_secs(10)).await;
        // The log entry is short, but at the limit, the pages that it writes take a minute to upload, in a single
        // request.
        insert(&mut node, 60 * LIMIT).await;
        let base = async |node: &mut Node| node.status("auto_backups").await["history"]["base_index"].clone();
        let before = base(&mut node).await;
        node.wait_for_archive().await;
        scene.objects.take_traffic();
        let began = Instant::now();
        let mut longest_lag = Duration::ZERO;
        while base(&mut node).await == before {
            node.write().await;
            let written = Instant::now();
            while scene.objects.size("/pages/") < 60 * LIMIT && !is_archived(&mut node).await {
                sleep(Duration::from_millis(100)).await;
            }
            longest_lag = longest_lag.max(written.elapsed());
        }
        let traffic = scene.objects.take_traffic();
        let rate = traffic.uploaded as f64 / began.elapsed().as_secs_f64();
        println!("{rate:.0} B/s with a limit of {LIMIT}; the longest lag was {longest_lag:?}");
        assert!((0.9..1.1).contains(&(rate / LIMIT as f64)), "{rate} B/s");
        // The extra second allows for the upload of the segment itself.
        assert!(longest_lag < EVERY + Duration::from_secs(1), "{longest_lag:?}");
        assert!(!is_called_too_low(&mut node).await);
    });
}

async fn is_archived(node: &mut Node) -> bool {
    let changed = node.status("store").await["db_applied_index"].as_u64();
    node.status("auto_backups").await["history"]["index"].as_u64() >= changed
}

#[test]
fn health_says_when_the_limit_is_too_low_for_the_writes() {
    script::with_store("0..1", async |scene: Scene| {
        let mut node =
            scene.start_first(&json!({"interval": null, "bandwidth": 10_000, "history": {"every": "1s"}})).await;
        node.write().await;
        node.wait_for_archive().await;
        // Use a literal, because its bytes are in the log, unlike those of `randomblob`. This literal compresses to
        // about half its size.
        let numbers = (1..20_000_u64)
            .map(|number| format!("{:016x}", number.wrapping_pow(7).wrapping_mul(0x9e37_79b9_7f4a_7c15)));
        let statement = format!("CREATE TABLE large AS SELECT '{}'", numbers.collect::<String>());
        node.post("/db/execute", json!([statement]), Duration::from_secs(5)).await;
        sleep(Duration::from_secs(8)).await;
        assert!(is_called_too_low(&mut node).await);
        node.wait_for_archive().await;
        sleep(Duration::from_secs(90)).await;
        assert!(!is_called_too_low(&mut node).await);
    });
}
