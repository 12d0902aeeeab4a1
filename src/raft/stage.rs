//! Before the leader commits a load, it asks the other voters whether they can apply it. Once a load is committed, no
//! node can refuse it any more: a node that fails to apply it has to stop (docs/design/hazards.md#h13).

use std::time::Duration;

use futures::future::join_all;

use super::rpc::{Answer, Request};
use super::target::{Target, open};
use super::types::proto;
use rqlite_peer::{self as peer, Client};

/// A node that sends nothing for this long while it stages a load is no longer waited for.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Answers of the other voters about a load.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Staged {
    /// Number of other voters that can apply the load.
    pub ready: usize,
    /// Why one of the voters can't.
    pub refusal: Option<String>,
}

/// Asks `voters`, which are other nodes, whether they can apply the load `load_id`, whose chunks are all in the log up
/// to `index`. Voters that don't answer are left out.
pub async fn ask(client: &Client, voters: Vec<(Target, String)>, load_id: u64, index: u64) -> Staged {
    let answers =
        join_all(voters.iter().map(|(target, address)| ask_voter(client, target, address, load_id, index))).await;
    let mut staged = Staged::default();
    for ((Target { id, .. }, _), answer) in voters.iter().zip(answers) {
        match answer {
            Ok(refusal) if refusal.is_empty() => staged.ready += 1,
            Ok(refusal) => staged.refusal = Some(format!("node {id}: {refusal}")),
            Err(error) => tracing::warn!(
                "node {id} doesn't say whether it can apply the load, which needs a majority of the voters: {error}"
            ),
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
