//! Clients that send requests to a new leader right after its election. At that time, the new leader may not yet have
//! applied the writes that its predecessor acknowledged.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::http::Client;
use super::{backups, reads};
use crate::cluster::shared::{Phase, Shared};
use crate::plan::workload::IN_SYNC;
use crate::random::Random;

/// The kinds of request. There is one client for each kind.
pub const KINDS: [&str; 3] = ["linearizable", "backup", IN_SYNC];

/// How long after an election the clients keep repeating their requests.
const WINDOW: Duration = Duration::from_millis(100);

pub async fn follow(mut client: Client, kind: &str, mut random: Random, shared: &Shared) {
    shared.wait_for(Phase::Chaos).await;
    let mut known = (None, Instant::now());
    while shared.phase() == Phase::Chaos {
        sleep(Duration::from_millis(2)).await;
        let leader = shared.history().leader().filter(|leader| client.knows(leader)).map(String::from);
        if leader != known.0 {
            known = (leader, Instant::now());
        }
        let Some(leader) = known.0.as_ref().filter(|_| known.1.elapsed() < WINDOW) else { continue };
        client.switch_to_machine(leader);
        match kind {
            "backup" => backups::backup(&mut client, &mut random, shared).await,
            IN_SYNC => reads::read_in_sync(&mut client, shared).await,
            level => reads::read_at(&mut client, level, Duration::from_secs(1), shared).await,
        };
    }
}
