//! Before the leader commits a load, it asks the other voters whether they can apply it. Once a load is committed, no
//! node can refuse it any more: a node that fails to apply it has to stop (docs/design/hazards.md#h13).

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout};

use super::rpc::{Answer, Request};
use super::target::{Target, open};
use super::types::proto;
use rqlite_peer::{self as peer, Client};

/// The leader stops waiting for a node that sends nothing for this long while it stages a load.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Answers of the other voters about a load.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Staged {
    /// Number of other voters that can apply the load.
    pub ready: usize,
    /// Why one of the voters can't apply the load.
    pub refusal: Option<String>,
}

/// Asks the other `voters` whether they can apply the load `load_id`, whose chunks are all in the log up to `index`.
/// Voters that don't answer aren't counted. Neither are voters that take far longer than the majority, even if they
/// send keep-alives: a node whose disk hangs would send keep-alives for ever.
pub async fn ask(client: &Client, voters: Vec<(Target, String)>, load_id: u64, index: u64) -> Staged {
    let mut answers = FuturesUnordered::new();
    for (target, address) in &voters {
        answers.push(async move { (&target.id, ask_voter(client, target, address, load_id, index).await) });
    }
    let began = Instant::now();
    let mut staged = Staged::default();
    let mut wait_max = Duration::MAX;
    while let Ok(Some((id, answer))) = timeout(wait_max, answers.next()).await {
        match answer {
            Ok(refusal) if refusal.is_empty() => staged.ready += 1,
            Ok(refusal) => staged.refusal = Some(format!("node {id}: {refusal}")),
            Err(error) => tracing::warn!(
                "node {id} doesn't say whether it can apply the load, which needs a majority of the voters: {error}"
            ),
        }
        // Once a majority is ready, counting this node, the wait for the remaining voters is limited.
        if (staged.ready + 1) * 2 > voters.len() + 1 {
            wait_max = wait_max.min(IDLE_TIMEOUT + 2 * began.elapsed());
        }
    }
    staged
}

async fn ask_voter(
    client: &Client,
    target: &Target,
    address: &str,
    load_id: u64,
    index: u64,
) -> Result<String, peer::Error> {
    let mut connection = open(client, target, address, IDLE_TIMEOUT).await?;
    connection.request(Request::Stage(proto::StageLoad { load_id, index }).into_bytes()).await?;
    match Answer::receive(&mut connection, IDLE_TIMEOUT).await? {
        Some(Answer::Stage(answer)) => Ok(answer.refusal),
        _ => Err(peer::Error::Protocol("got the answer to another kind of request")),
    }
}
