//! GET /nodes: shows the members of the cluster. GET /leader shows the leader in the same format.

use futures::future::join_all;
use tokio::time::Instant;

use crate::api::{Call, Failure, Params, Response};
use crate::requests::params::{AnyNode, Layout, parameters};
use crate::responses::response;
use rqlite_base::go;
use rqlite_base::go::json_writer::Json;
use rqlite_base::version::{RELEASE, RQLITE_VERSION};
use rqlite_cluster::client::Error;
use rqlite_peer as peer;
use rqlite_store::Store;
use rqlite_store::members::Member;

/// A member of the cluster, and whether it answers.
pub(crate) struct Node {
    member: Member,
    /// How long the member took to answer, or why it didn't.
    latency: Result<std::time::Duration, String>,
    api_url: String,
    version: String,
    /// The release of rqlited that the member runs, if the client has asked for it.
    release: Option<String>,
}

impl Node {
    /// Checks whether a member is reachable.
    pub(crate) async fn probe(call: &Call, member: Member, timeout: std::time::Duration) -> Self {
        let began = Instant::now();
        let is_self = member.id == call.api.config.node_id;
        let latency = match call.api.open.get() {
            _ if is_self => {
                call.api.metrics.cluster.num_get_node_api_req_local.increment();
                Ok(())
            }
            Some(open) => match open.cluster.describe(&member.node.raft_addr, timeout).await {
                Ok(_) => Ok(()),
                Err(Error::Peer(peer::Error::Timeout)) => Err("timeout waiting for node to respond".to_string()),
                Err(error) => Err(error.to_string()),
            },
            None => Err("store not open".to_string()),
        };
        let latency = latency.map(|()| began.elapsed().max(std::time::Duration::from_nanos(1)));
        // What the member said about itself when a connection to it was opened.
        let hello = call.api.store().and_then(|store| store.members().peers().get(&member.id));
        let version =
            if is_self { RQLITE_VERSION.into() } else { hello.map(|hello| hello.version).unwrap_or_default() };
        let api_url = call.api.store().map_or_else(String::new, |store| store.members().api_url(&member));
        Self { member, latency, api_url, version, release: None }
    }

    fn with_release(self, store: &Store) -> Self {
        let id = &self.member.id;
        let release = if id == store.id() {
            Some(RELEASE.into())
        } else {
            store.members().peers().get(id).map(|hello| hello.release)
        };
        Self { release: release.filter(|release| self.latency.is_ok() && !release.is_empty()), ..self }
    }

    /// Writes the member as JSON.
    ///
    /// Source: `docs/reference/server.md`; rqlite `http/nodes.go` `Node`.
    pub(crate) fn write(&self, json: &mut Json) {
        let Node { member, latency, api_url, version, release } = self;
        json.open(b'{');
        let is_reachable = latency.is_ok();
        let version = if is_reachable { version.as_str() } else { "" };
        for (key, text, is_shown) in [
            ("id", member.id.as_str(), true),
            ("api_addr", api_url, is_reachable),
            ("addr", &member.node.raft_addr, true),
            ("version", version, true),
            ("release", release.as_deref().unwrap_or_default(), release.is_some()),
        ] {
            if is_shown {
                json.key(key);
                json.string(text.as_bytes());
            }
        }
        let is_leader = member.is_leader && is_reachable;
        for (key, is) in [("voter", member.is_voter), ("reachable", is_reachable), ("leader", is_leader)] {
            json.key(key);
            json.literal(if is { "true" } else { "false" });
        }
        match latency {
            Ok(elapsed) => {
                json.key("time");
                json.real(elapsed.as_secs_f64());
                json.key("time_s");
                json.string(go::Duration::from_std(*elapsed).to_string().as_bytes());
            }
            Err(why) => {
                json.key("error");
                json.string(why.as_bytes());
            }
        }
        json.close(b'}');
    }
}

parameters! {
    pub(crate) struct Nodes {
        /// Includes read replicas.
        nonvoters: bool,
        /// With `2`, the nodes are an array instead of an object.
        ver: Option<String>,
        /// Adds the `release` of each node's program.
        release: bool,
        layout: Layout,
        node: AnyNode,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Nodes>) -> Result<Response, Failure> {
    let store = call.store()?;
    let members = store.members().list().into_iter().filter(|member| member.is_voter || params.nonvoters);
    let nodes = join_all(members.map(|member| Node::probe(&call, member, params.node.timeout.or_default()))).await;
    let nodes: Vec<_> =
        nodes.into_iter().map(|node| if params.release { node.with_release(store) } else { node }).collect();
    let mut json = Json::new(params.layout.pretty);
    json.open(b'{');
    if params.ver.as_deref() == Some("2") {
        json.key("nodes");
        json.open(b'[');
        for node in &nodes {
            json.item();
            node.write(&mut json);
        }
        json.close(b']');
    } else {
        for node in &nodes {
            json.key(&node.member.id);
            node.write(&mut json);
        }
    }
    json.close(b'}');
    Ok(response::ok(response::JSON, json.take()))
}
