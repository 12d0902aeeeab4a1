//! A simulated load balancer. It sends reads to nodes whose `/readyz` says that they are ready, and checks that they
//! serve them.

use std::time::Duration;

use rqlite::world::Event;
use tokio::time::{Instant, sleep};

use super::http::Client;
use crate::checks::invariants::readiness;
use crate::cluster::shared::{Phase, Shared};
use crate::random::Random;
use crate::world::log::NodeLogs;

const CALL_TIMEOUT: Duration = Duration::from_secs(3);

const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Checks random nodes, one at a time, until the chaos phase ends. If a node is ready but refuses a read, keeps asking
/// that node, to measure how long this lasts.
pub async fn run(mut client: Client, mut random: Random, log: NodeLogs, shared: Shared) {
    shared.wait_for(Phase::Chaos).await;
    let mut refusing_since: Option<Instant> = None;
    while shared.phase() == Phase::Chaos {
        if refusing_since.is_some() {
            sleep(RETRY_INTERVAL).await;
        } else {
            sleep(Duration::from_millis(random.between(200, 800))).await;
            client.switch_to(random.below(client.servers() as u64) as usize);
        }
        let node = client.server().to_string();
        let since = refusing_since.take();
        let before = log.of(&node);
        let Ok(health) = client.get("/readyz", CALL_TIMEOUT).await else { continue };
        if health.status != 200 {
            // Only check real answers of `/readyz`. A node also answers 503 if it has too many connections.
            if health.text().starts_with("[+]") {
                let is_logged = before.is_unready || log.of(&node).reasons > before.reasons;
                let result = readiness::check_unready(&node, &health.text(), is_logged);
                shared.history().check("readiness: an unready node says why", result);
                shared.history().reached.note(Event::NotReadyWithReason);
            }
            continue;
        }
        let Ok(read) = client.get("/db/query?q=SELECT%201", CALL_TIMEOUT).await else { continue };
        // "Too busy" doesn't count as a refusal, because slow clients can occupy all readers of a healthy node.
        let is_due = shared.history().reached.tally("readiness: a ready node serves", read.text().contains("too busy"));
        if is_due && !read.text().contains("values") {
            // After a 503, the client has moved on to the next node, whose refusals must not be added to this one's.
            client.switch_to_machine(&node);
            let since = *refusing_since.insert(since.unwrap_or_else(Instant::now));
            shared.history().record_check(readiness::check_ready(&node, since.elapsed(), &read.text()));
        }
    }
}
