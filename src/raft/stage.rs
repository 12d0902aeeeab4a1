//! Before the leader commits a load, it asks the other voters whether they can apply it. Once a load is committed, no
//! node can refuse it any more: a node that fails to apply it has to stop (docs/design/hazards.md#h13).

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use prost::Message;

use super::rpc::{Answer, Request};
use super::target::{Target, open};
use super::types::proto;
use rqlite_peer::connection::Received;
use rqlite_peer::{self as peer, Client, Connection};

/// A node that sends nothing for this long while it stages a load is no longer waited for.
const IDLE: Duration = Duration::from_secs(5);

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
    let answers = join_all(voters.iter().map(|(target, address)| one(client, target, address, load_id, index))).await;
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

async fn one(client: &Client, target: &Target, address: &str, load_id: u64, index: u64) -> Result<String, peer::Error> {
    let mut connection = open(client, target, address, IDLE).await?;
    let request = Request::Stage(proto::StageLoad { load_id, index });
    connection.request(proto::Request { kind: Some(request) }.encode_to_vec().into()).await?;
    answered(&mut connection).await
}

async fn answered(connection: &mut Connection) -> Result<String, peer::Error> {
    let Received::Message(bytes) = connection.answer(IDLE).await? else {
        return Err(peer::Error::Protocol("got a stream instead of an answer"));
    };
    match proto::Answer::decode(bytes).ok().and_then(|answer| answer.kind) {
        Some(Answer::Stage(answer)) => Ok(answer.refusal),
        _ => Err(peer::Error::Protocol("got the answer to another kind of request")),
    }
}

/// Encodes the answer. An empty `refusal` means that the load can be committed.
pub(crate) fn message(refusal: String) -> Bytes {
    proto::Answer { kind: Some(Answer::Stage(proto::StageAnswer { refusal })) }.encode_to_vec().into()
}
