//! Client of the cluster service: asks other nodes about their cluster, or asks them to change it. Nodes are identified
//! by their Raft addresses.

use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message;

use super::proto::answer::Kind as Answer;
use super::proto::request::Kind;
use super::proto::{self, Describe, Description, Join, Notify, Remove, StepDown};
use rqlite_auth::Credentials;
use rqlite_peer as peer;

/// Maximum number of nodes that a join contacts when each node redirects it to another leader.
///
/// Source: `docs/reference/server.md`.
const REDIRECTS_MAX: usize = 10;

/// Why a request failed. Where rqlite has the same error, the message is byte-identical to rqlite's.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Peer(#[from] peer::Error),
    /// The node that was asked doesn't lead, and knows of no leader.
    #[error("no leader")]
    NoLeader,
    #[error("too many redirects")]
    Redirects,
    /// Nothing was done, because another node leads. Holds the leader's address, which is empty if no leader is known.
    #[error("not leader")]
    Moved(String),
    /// Nothing was done, because the node can't be reached.
    #[error(transparent)]
    NotSent(peer::Error),
    /// Nothing was done. The request may be sent again.
    #[error("{0}")]
    Refused(String),
    /// Nothing was done, because the credentials don't allow it.
    #[error("unauthorized")]
    Unauthorized,
    #[error("{0}")]
    Failed(String),
    /// Nothing was done. Another running process uses this node's id, so this process must stop.
    #[error("{0}")]
    InUse(String),
}

/// Calls the cluster service of other nodes. Cloning is cheap.
#[derive(Clone)]
pub struct Client {
    pub(super) peer: peer::Client,
    /// The credentials for joining and leaving (`-join-as`).
    credentials: Option<Credentials>,
}

impl Client {
    /// Creates a client that calls other nodes through `peer`. `credentials` authorise requests that change the
    /// cluster.
    pub fn new(peer: peer::Client, credentials: Option<Credentials>) -> Self {
        Self { peer, credentials }
    }

    /// Returns a client that shares no connections with this one.
    pub fn without_connections(&self) -> Self {
        Self::new(self.peer.without_connections(), self.credentials.clone())
    }

    pub(crate) fn has_credentials(&self) -> bool {
        self.credentials.is_some()
    }

    /// Returns the number of idle connections by address.
    pub fn idle(&self) -> BTreeMap<String, usize> {
        self.peer.idle()
    }

    /// Returns how many connections were opened because a reused one no longer worked.
    pub fn forced(&self) -> u64 {
        self.peer.reconnects()
    }

    /// Asks the node at `address` about itself and its cluster.
    pub async fn describe(&self, address: &str, timeout: Duration) -> Result<Description, Error> {
        match self.ask(address, Kind::Describe(Describe { as_leader: false }), timeout).await? {
            Answer::Description(description) => Ok(description),
            other => Err(unexpected(other)),
        }
    }

    /// Asks the leader at `address` for [`confirmed_index`](rqlite_store::consistency::Consistency::confirmed_index).
    pub async fn confirmed_index(&self, address: &str, timeout: Duration) -> Result<u64, Error> {
        match self.ask(address, Kind::Describe(Describe { as_leader: true }), timeout).await? {
            Answer::Description(description) => Ok(description.commit_index),
            other => Err(unexpected(other)),
        }
    }

    /// Describes the node at `address`, if it leads with every acknowledged write.
    pub async fn describe_if_leader(&self, address: &str, timeout: Duration) -> Option<Description> {
        match self.ask(address, Kind::Describe(Describe { as_leader: true }), timeout).await {
            Ok(Answer::Description(description)) => Some(description),
            _ => None,
        }
    }

    /// Joins a cluster through the node at `address`, following its redirect if it isn't the leader. Returns the
    /// leader's address.
    pub async fn join(&self, address: &str, join: Join, timeout: Duration) -> Result<String, Error> {
        self.ask_leader(address, Kind::Join(join), timeout).await
    }

    /// Has the leader carry out a request, beginning at `address` and following redirects. Returns the leader's address.
    async fn ask_leader(&self, address: &str, kind: Kind, timeout: Duration) -> Result<String, Error> {
        let mut address = address.to_string();
        for _ in 0..REDIRECTS_MAX {
            match self.ask(&address, kind.clone(), timeout).await? {
                Answer::Done(_) => return Ok(address),
                Answer::NotLeader(leader) if leader.raft_addr.is_empty() => return Err(Error::NoLeader),
                Answer::NotLeader(leader) => address = leader.raft_addr,
                other => return Err(unexpected(other)),
            }
        }
        Err(Error::Redirects)
    }

    /// Tells the node at `address` that this node waits for a cluster to be formed.
    pub(crate) async fn notify(&self, address: &str, notify: Notify, timeout: Duration) -> Result<(), Error> {
        done(self.ask(address, Kind::Notify(notify), timeout).await?)
    }

    /// Removes the node `id` through the node at `address`, following its redirect if it isn't the leader.
    pub async fn remove(&self, address: &str, id: &str, timeout: Duration) -> Result<(), Error> {
        self.ask_leader(address, Kind::Remove(Remove { id: id.into() }), timeout).await.map(drop)
    }

    /// Asks the leader at `address` to hand leadership to the node `to`, or to a node of its choice.
    pub async fn step_down(&self, address: &str, to: Option<&str>, timeout: Duration) -> Result<(), Error> {
        let to = to.unwrap_or_default().into();
        done(self.ask(address, Kind::StepDown(StepDown { to }), timeout).await?)
    }

    async fn ask(&self, address: &str, kind: Kind, timeout: Duration) -> Result<Answer, Error> {
        let request = proto::Request { credentials: self.credentials.clone(), kind: Some(kind) }.encode_to_vec();
        let answer = self.peer.call(address, request.into(), timeout).await.map_err(|error| match error {
            peer::Error::InUse { .. } => Error::InUse(error.to_string()),
            error => error.into(),
        })?;
        let answer = proto::Answer::decode(answer).ok().and_then(|answer| answer.kind);
        Ok(answer.ok_or(peer::Error::Protocol("the answer can't be decoded"))?)
    }
}

fn done(answer: Answer) -> Result<(), Error> {
    match answer {
        Answer::Done(_) => Ok(()),
        Answer::NotLeader(_) => Err(Error::Failed("not leader".into())),
        other => Err(unexpected(other)),
    }
}

pub(super) fn unexpected(answer: Answer) -> Error {
    match answer {
        Answer::Failed(failed) if failed.in_use => Error::InUse(failed.text),
        Answer::Failed(failed) => Error::Failed(failed.text),
        Answer::Refused(refused) => Error::Refused(refused.text),
        Answer::Unauthorized(_) => Error::Unauthorized,
        _ => peer::Error::Protocol("the answer doesn't fit the request").into(),
    }
}
