//! Recovery with the file `raft/peers.json`. An operator writes the file to define the members when too few of the old
//! members are left for a quorum, or when all of them have new addresses. Each remaining node recovers by itself when
//! it starts, before Raft runs.
//!
//! ```text
//! peers.json ─► db.state: members, incarnation, "ignore what the log says about members" ─► peers.info
//! ```
//!
//! The logs stay as they are. They may end at different entries, so Raft decides which log counts: *all* members in the
//! file take part in the first election, and the node with the most complete log wins. Its log holds every acknowledged
//! write that any of them still has. After that election, a majority is enough again ([`super::members::promote`]).
//!
//! A recovery gives the cluster a new *incarnation*, a name that separates the recovered nodes from all others. All
//! nodes compute the same name without asking each other. A node that starts without the file keeps the old
//! incarnation, so the recovered nodes refuse it.
//!
//! rqlite instead makes a snapshot of each log, and continues with whichever node is elected first. This can lose an
//! acknowledged write.
//!
//! Source: `docs/reference/server.md`; hashicorp/raft `ReadConfigJSON`. What can go wrong:
//! `docs/design/hazards.md#h19`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep};

use rqlite_base::encoding;
use rqlite_base::go::json::decode;
use rqlite_base::go::split_host_port;
use rqlite_base::world::Disk;
use rqlite_base::world::disk::read_small;
use rqlite_db::database::Fault;
use rqlite_peer::{self as peer, Hello};
use rqlite_raft::applied::Applied;
use rqlite_raft::log::Log;
use rqlite_raft::machine::Machine;
use rqlite_raft::own_name::OwnName;
use rqlite_raft::types::{LogId, Membership, Node, NodeId, StoredMembership};

/// Why a node isn't recovered and doesn't start. Nothing was changed. Where rqlite has the same error, the message is
/// rqlite's to the byte.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to read peers file: {0}")]
    Read(#[source] io::Error),
    #[error("failed to read peers file: {0}")]
    Invalid(#[from] InvalidFile),
    #[error("failed to recover node: {0}")]
    Io(#[source] io::Error),
    #[error("failed to recover node: {0}")]
    Fault(#[from] Fault),
    /// The file doesn't fit this node, or would split a running cluster. The message says what to do.
    #[error("failed to recover node: {0}")]
    Refused(String),
}

/// Why the file can't be parsed.
#[derive(Debug, thiserror::Error)]
pub enum InvalidFile {
    #[error("{0}")]
    Json(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The members don't form a valid configuration. The message is rqlite's.
    #[error("{0}")]
    Members(String),
}

/// A member in the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(default)]
pub struct Peer {
    id: String,
    address: String,
    non_voter: bool,
    /// Recover even if other nodes are running. This field isn't hashed into the name of the incarnation.
    #[serde(skip_serializing)]
    force: bool,
}

/// How long a node that listens, but doesn't answer yet, may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// Pause between two probes of such a node.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Checks the file for a node that still waits for the database of a takeover from rqlite. Such a node looks like a
/// member, but has no data, and would lead an empty cluster. It therefore starts no election
/// ([`crate::leadership::timing::hold_elections`]), and the file has to list another node that can.
pub(crate) fn check_without_database(disk: &dyn Disk, raft: &Path) -> Result<(), Error> {
    const NO_DATABASE: &str = "this node hasn't received the database of the takeover from rqlite yet";
    const REMEDY: &str = "If no node with the database is left, -undo-takeover brings back this node's files of rqlite";
    let path = raft.join("peers.json");
    let Some(bytes) = read_small(disk, &path).map_err(Error::Read)? else { return Ok(()) };
    if parse(&bytes)?.len() > 1 {
        tracing::warn!("{NO_DATABASE}, so there is no leader unless a voter in {} has it. {REMEDY}", path.display());
        return Ok(());
    }
    Err(Error::Refused(format!(
        "{NO_DATABASE}, so it has no data to recover: {} has to list a node that has the database. {REMEDY}",
        path.display()
    )))
}

/// Fails if the file exists although the old cluster may still be alive: either a majority of its voters is running, or
/// a member that the file leaves out is. The recovered node would form a second cluster, and both clusters would accept
/// writes.
pub(crate) async fn check_cluster_is_down(
    disk: &dyn Disk,
    raft: &Path,
    client: &peer::Client,
    name: &OwnName,
    applied: &Applied,
    log: &Log,
) -> Result<(), Error> {
    let path = raft.join("peers.json");
    let Some(bytes) = read_small(disk, &path).map_err(Error::Read)? else { return Ok(()) };
    // `run` reports what is wrong with the file.
    let Ok(listed) = parse(&bytes) else { return Ok(()) };
    if listed.iter().any(|peer| peer.force) {
        return Ok(());
    }
    // The log may name newer members than the last checkpoint.
    let newer = log.last_membership(applied.last_applied).await.map_err(Error::Io)?;
    let members = newer.unwrap_or_else(|| applied.membership.membership().clone());
    // If the file lists other nodes, they know the members, and make this check themselves.
    if listed.len() == 1 && members.get_node(&name.id).is_some() && name.find_in(&members).is_none() {
        return Err(Error::Refused(format!(
            "this node has joined with an empty directory and hasn't caught up, so it lacks data, and doesn't know which \
             nodes may still be running: remove {}, or list a node that has all data. If no such node is left, add \
             \"force\": true to the node in the file",
            path.display()
        )));
    }
    let ours = client.identity().hello();
    let others: Vec<_> = members.nodes().filter(|(id, _)| id.as_str() != ours.node_id).collect();
    // Members may have exchanged their addresses since this node last heard of them, so it counts whoever answers.
    let member = |name: &str| others.iter().map(|(id, _)| *id).find(|id| id.as_str() == name);
    let asked = others.iter().map(|(_, node)| async {
        let theirs = client.probe(&node.raft_addr).await.filter(|theirs| is_of_cluster(&ours, theirs))?;
        Some((member(&theirs.node_id)?, node.raft_addr.as_str()))
    });
    let running: BTreeMap<&NodeId, &str> = join_all(asked).await.into_iter().flatten().collect();
    let has_majority =
        |voters: &BTreeSet<NodeId>| voters.iter().filter(|id| running.contains_key(id)).count() > voters.len() / 2;
    if !running.is_empty() && members.get_joint_config().iter().all(has_majority) {
        let running: Vec<&str> = running.keys().map(|id| id.as_str()).collect();
        return Err(Error::Refused(format!(
            "the other nodes of the cluster are running ({}): remove {} to start this node as one of them, or stop all \
             nodes before you recover them",
            running.join(", "),
            path.display()
        )));
    }

    // A surviving node may have taken over the address of a lost node.
    let is_reused = |address: &str| address == ours.raft_addr || listed.iter().any(|peer| peer.address == address);
    let is_left_out = |id: &NodeId| listed.iter().all(|peer| peer.id != id.as_str());
    let left_out = others.iter().filter(|(id, node)| is_left_out(id) && !is_reused(&node.raft_addr));
    let asked = left_out.map(|(id, node)| async {
        Some((member(&who_has_data(client, id, &node.raft_addr).await?)?, node.raft_addr.as_str()))
    });
    match join_all(asked).await.into_iter().flatten().chain(running).find(|(id, _)| is_left_out(id)) {
        None => Ok(()),
        Some((id, address)) => Err(Error::Refused(format!(
            "node {id} is running at {address}, but {} leaves it out, so there could be two clusters: name all nodes that \
             are left in the file, and give each of them the same file; or stop node {id} for good. If you are sure that \
             this node has to go on without it, add \"force\": true to a node in the file",
            path.display()
        ))),
    }
}

/// Returns the id of the node that runs at the `address` of the member `id`, if it has data of this cluster, even if it
/// has been recovered meanwhile. All nodes may start at the same moment, and may not answer yet. If the port is open,
/// that member therefore counts as running, unless an answer in time says otherwise.
async fn who_has_data(client: &peer::Client, id: &NodeId, address: &str) -> Option<String> {
    let began = Instant::now();
    let ours = client.identity().hello();
    loop {
        if let Some(theirs) = client.probe(address).await {
            let is_same = ours.cluster_id.is_empty() || theirs.cluster_id == ours.cluster_id;
            return (!theirs.cluster_id.is_empty() && is_same).then_some(theirs.node_id);
        }
        if !client.is_listening(address).await {
            return None;
        }
        if began.elapsed() >= START_TIMEOUT {
            return Some(id.to_string());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether the other node is still part of this node's cluster: it has neither lost its data nor been recovered. A new
/// node may not know the id of its cluster yet, so an empty id on our side is accepted.
fn is_of_cluster(ours: &Hello, theirs: &Hello) -> bool {
    let is_named_alike = ours.cluster_id.is_empty() || theirs.cluster_id == ours.cluster_id;
    !theirs.cluster_id.is_empty() && is_named_alike && theirs.incarnation == ours.incarnation
}

/// Recovers the node `id` if the file exists, and returns whether it did. `last` is the last entry of the node's log.
pub fn run(
    disk: &dyn Disk,
    raft: &Path,
    machine: &mut Machine,
    last: Option<LogId>,
    (id, node): &(String, Node),
) -> Result<bool, Error> {
    let path = raft.join("peers.json");
    let Some(bytes) = read_small(disk, &path).map_err(Error::Read)? else {
        // A previous start has renamed the file, but stopped before the last step.
        if !machine.applied().recovering.is_empty() {
            done(disk, raft, machine)?;
        }
        return Ok(false);
    };
    let peers = parse(&bytes)?;
    if let Some(why) = peers.iter().find_map(address_problem) {
        return Err(Error::Refused(why));
    }
    if !peers.iter().any(|peer| peer.id == *id) {
        return Err(Error::Refused(format!("this node ({id}) is not in {}", path.display())));
    }
    // The same file may be here again because an earlier start crashed half way, or because the operator recovers the
    // cluster once more. Only after a crash does `recovering` still hold the file's digest, and then the state already
    // has the new members.
    let recovering = digest("", &peers);
    if machine.applied().recovering != recovering {
        let applied = recovered(machine.applied(), &peers, last, id, node);
        machine.replace_applied(Applied { recovering, ..applied })?;
    }
    disk.rename(&path, &raft.join("peers.info")).map_err(Error::Io)?;
    done(disk, raft, machine)?;
    tracing::info!("replaced the cluster's members as {} said; the file is now called peers.info", path.display());
    if peers.len() > 1 {
        let all: Vec<_> = peers.iter().map(|peer| format!("{} at {}", peer.id, peer.address)).collect();
        tracing::warn!("there is no leader until all recovered nodes are running: {}", all.join(", "));
    }
    Ok(true)
}

/// Whether this data directory has taken part in a recovery.
pub(crate) fn has_run(disk: &dyn Disk, raft: &Path) -> Result<bool, Error> {
    disk.exists(&raft.join("peers.info")).map_err(Error::Io)
}

/// Ends the recovery. If the same file appears again, it counts as another recovery.
fn done(disk: &dyn Disk, raft: &Path, machine: &mut Machine) -> Result<(), Fault> {
    disk.sync_dir(raft).map_err(|error| Fault(format!("{}: {error}", raft.display())))?;
    machine.replace_applied(Applied { recovering: String::new(), ..machine.applied().clone() })
}

/// Returns the state of a recovered node with the members `peers`, whose log ends at `last`.
fn recovered(applied: &Applied, peers: &[Peer], last: Option<LogId>, id: &str, node: &Node) -> Applied {
    let http_addr = |peer: &Peer| match applied.membership.membership().get_node(&NodeId::from(peer.id.as_str())) {
        _ if peer.id == id => node.http_addr.clone(),
        // The node sends its current address as soon as it connects.
        known => known.map_or_else(String::new, |node| node.http_addr.clone()),
    };
    let nodes = peers.iter().map(|peer| {
        let raft_addr = peer.address.clone();
        let http_addr = http_addr(peer);
        // The instances (names of the data directories) of the other members are left empty. This node knows them only
        // as of its last checkpoint, and a directory may have been replaced since. That member would be refused, but
        // the first leader needs the votes of all members. The leader records the instances once the members have
        // answered.
        let instance = if peer.id == id { node.instance.clone() } else { String::new() };
        (NodeId::from(peer.id.as_str()), Node { raft_addr, http_addr, wants_vote: !peer.non_voter, instance })
    });
    let nodes: BTreeMap<NodeId, Node> = nodes.collect();
    let voters: BTreeSet<NodeId> = nodes.iter().filter(|(_, node)| node.wants_vote).map(|(id, _)| id.clone()).collect();
    // In a joint configuration, a quorum needs a majority of each set. Each member forms a set of its own, so a quorum
    // needs all members. The voters are the last set, which remains when the recovery ends.
    let mut configs: Vec<BTreeSet<NodeId>> = nodes.keys().map(|id| BTreeSet::from([id.clone()])).collect();
    configs.retain(|config| *config != voters);
    configs.push(voters);
    let membership = Membership::new(configs, nodes).expect("each voter is a member, and there is at least one");
    Applied {
        membership: StoredMembership::new(applied.last_applied, membership),
        incarnation: digest(&applied.incarnation, peers),
        // After a crash during the installation of a snapshot, the database is ahead of the log.
        recovered: last.max(applied.last_applied),
        ..applied.clone()
    }
}

/// Returns the name of the incarnation that follows `parent` when the cluster is recovered with `peers`.
fn digest(parent: &str, peers: &[Peer]) -> String {
    let mut peers = peers.to_vec();
    peers.sort();
    let text = serde_json::to_vec(&(parent, peers)).expect("strings can always be written as JSON");
    Sha256::digest(text)[..16].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Parses the members in a `peers.json`.
pub fn parse(bytes: &[u8]) -> Result<Vec<Peer>, InvalidFile> {
    let text = encoding::decode(bytes).map_err(|error| InvalidFile::Json(error.into()))?;
    let value = serde_json::from_str(&text).map_err(|error| InvalidFile::Json(error.into()))?;
    let peers: Vec<Peer> = decode(value).map_err(|error| InvalidFile::Json(error.into()))?;
    let invalid = |why| Err(InvalidFile::Members(why));
    let mut ids = BTreeSet::new();
    let mut addresses = BTreeSet::new();
    for peer in &peers {
        if peer.id.is_empty() {
            return invalid(format!("empty ID in configuration: {}", configuration(&peers)));
        }
        if peer.address.is_empty() {
            return invalid(format!("empty address in configuration: {}", server(peer)));
        }
        if !ids.insert(&peer.id) {
            return invalid(format!("found duplicate ID in configuration: {}", peer.id));
        }
        if !addresses.insert(&peer.address) {
            return invalid(format!("found duplicate address in configuration: {}", peer.address));
        }
    }
    if peers.iter().all(|peer| peer.non_voter) {
        return invalid(format!("need at least one voter in configuration: {}", configuration(&peers)));
    }
    Ok(peers)
}

/// Returns what is wrong with a member's address, in rqlite's words.
fn address_problem(Peer { address, .. }: &Peer) -> Option<String> {
    if address.contains("://") {
        return Some(format!("protocol specified in address: {address}"));
    }
    split_host_port(address).is_none().then(|| format!("invalid address in configuration: {address}"))
}

/// Formats the members as Go prints them.
fn configuration(peers: &[Peer]) -> String {
    format!("{{[{}]}}", peers.iter().map(server).collect::<Vec<_>>().join(" "))
}

fn server(peer: &Peer) -> String {
    let suffrage = if peer.non_voter { "Nonvoter" } else { "Voter" };
    format!("{{{suffrage} {} {}}}", peer.id, peer.address)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rqlite_raft::convert::log_id;

    #[test]
    fn a_file_that_is_wrong_is_refused() {
        check(r#"[{"id":"1","address":"h:1","non_voter":false},{"id":"2","address":"h:2"}]"#, "");
        check("[]", "need at least one voter in configuration: {[]}");
        check(
            r#"[{"id":"1","address":"h:1","non_voter":true}]"#,
            "need at least one voter in configuration: {[{Nonvoter 1 h:1}]}",
        );
        check(
            r#"[{"id":"n1","address":"h:1"},{"id":"n1","address":"h:2"}]"#,
            "found duplicate ID in configuration: n1",
        );
        check(
            r#"[{"id":"1","address":"h:1"},{"id":"2","address":"h:1"}]"#,
            "found duplicate address in configuration: h:1",
        );
        check(r#"[{"address":"h:1"}]"#, "empty ID in configuration: {[{Voter  h:1}]}");
        check(r#"[{"id":"1"}]"#, "empty address in configuration: {Voter 1 }");
        check(r#"[{"id":"1","address":"127.0.0.1"}]"#, "invalid address in configuration: 127.0.0.1");
        check(r#"[{"id":"1","address":"http://h:1"}]"#, "protocol specified in address: http://h:1");
        check("", "EOF while parsing a value at line 1 column 0");
        check("[{]", "key must be a string at line 1 column 3");
        check(r#"{"id":"1"}"#, "invalid type: map, expected a sequence");
        let misspelled = r#"[{"id":"1","address":"h:1"},{"id":"2","address":"h:2","nonvoter":true}]"#;
        check(misspelled, r#"unknown field "nonvoter"; did you mean "non_voter"?"#);

        #[track_caller]
        fn check(text: &str, want: &str) {
            let problem = match parse(text.as_bytes()) {
                Ok(peers) => peers.iter().find_map(address_problem).unwrap_or_default(),
                Err(error) => error.to_string(),
            };
            assert_eq!(problem, want);
        }
    }

    #[test]
    fn all_find_the_same_incarnation_and_no_other_recovery_does() {
        let a = peer("a", "h:1");
        let b = peer("b", "h:2");
        let name = digest("", &[a.clone(), b.clone()]);
        assert_eq!(name, digest("", &[b.clone(), a.clone()]));
        assert_ne!(name, digest("1", &[a.clone(), b.clone()]));
        assert_ne!(name, digest("", std::slice::from_ref(&a)));
        assert_ne!(name, digest("", &[a, peer("b", "h:3")]));
    }

    #[test]
    fn everybody_elects_together() {
        let peers = [peer("a", "h:1"), peer("b", "h:2"), Peer { non_voter: true, ..peer("c", "h:3") }];
        let own = Node { http_addr: "own".into(), ..Node::default() };
        let applied = recovered(&Applied::default(), &peers, Some(log_id(3, 9)), "b", &own);
        let membership = applied.membership.membership();
        let configs: Vec<Vec<&str>> =
            membership.get_joint_config().iter().map(|config| config.iter().map(NodeId::as_str).collect()).collect();
        assert_eq!(configs, [vec!["a"], vec!["b"], vec!["c"], vec!["a", "b"]]);
        let nodes: Vec<_> =
            membership.nodes().map(|(_, node)| (&*node.raft_addr, &*node.http_addr, node.wants_vote)).collect();
        assert_eq!(nodes, [("h:1", "", true), ("h:2", "own", true), ("h:3", "", false)]);
        assert_eq!(applied.recovered, Some(log_id(3, 9)));

        // A sole member needs no other votes.
        let alone = recovered(&Applied::default(), &peers[..1], None, "a", &own);
        assert_eq!(alone.membership.membership().get_joint_config().len(), 1);
    }

    #[test]
    fn a_recovery_is_recorded_although_the_log_is_behind_the_database() {
        let installed = Applied { last_applied: Some(log_id(2, 30)), ..Applied::default() };
        for last in [None, Some(log_id(1, 7))] {
            let applied = recovered(&installed, &[peer("a", "h:1")], last, "a", &Node::default());
            assert_eq!(applied.recovered, installed.last_applied);
        }
    }

    fn peer(id: &str, address: &str) -> Peer {
        Peer { id: id.into(), address: address.into(), ..Peer::default() }
    }
}
