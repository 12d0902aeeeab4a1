//! Measures the daily traffic to the object store of a cluster with the recommended settings.
//! `docs/guide/automatic-backups.md` has these figures.

use std::time::Duration;

use bucket::{Outcome, Traffic};
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until};

use crate::script::{self, Scene};

const HOUR: Duration = Duration::from_secs(3600);

/// Prints the traffic of the last `hours`, scaled to a day. Returns the number of requests per day.
fn report(scene: &Scene, what: &str, hours: u64) -> u64 {
    let Traffic { requests, uploaded, downloaded, names_listed } = scene.objects.take_traffic();
    let [requests, uploaded, downloaded, names] =
        [requests, uploaded, downloaded, names_listed].map(|count| count * 24 / hours);
    println!(
        "{what}, per day: {requests} requests, {uploaded} bytes up, {downloaded} bytes down, {names} names listed"
    );
    requests
}

#[test]
#[ignore = "simulates hours: `cargo xtask ci history` runs it"]
fn an_idle_cluster_makes_about_3000_requests_a_day() {
    script::with_store("0..1", async |scene: Scene| {
        scene.decide(|_, _| Some(Outcome::Done));
        let mut node =
            scene.start_first(&json!({"interval": null, "no_compress": false, "history": {"keep": "7d"}})).await;
        let began = Instant::now();
        for second in 1..=3 * 3600 {
            node.write().await;
            sleep_until(began + Duration::from_secs(second)).await;
            if second == 3600 {
                scene.objects.take_traffic();
            }
        }
        report(&scene, "one write a second", 2);
        // The last base backup follows within an hour, and the checks have slowed down an hour after that.
        sleep(2 * HOUR).await;
        scene.objects.take_traffic();
        sleep(3 * HOUR).await;
        assert!(report(&scene, "idle", 3) <= 3050);
    });
}
