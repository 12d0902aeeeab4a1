//! The initial state of the store after a takeover from rqlite.
//!
//! One node has replayed rqlite's log. As after a boot, its database becomes a checkpoint without a log, and that
//! checkpoint lists all members. The other nodes begin with nothing but the name of the cluster's incarnation. They can
//! thus vote, but only the node with the database can be elected, and it then sends them a snapshot.
//!
//! The cluster may be recovered or booted before that snapshot has reached a node. The cluster then has another
//! incarnation, and refuses the node. Because the node has no data that could be mixed with the cluster's, it may give
//! up its incarnation, and continue as a new node ([`Members::follow_later_incarnation`]).

use std::collections::BTreeMap;
use std::path::PathBuf;

use futures::future::join_all;

use crate::members::{self, Members};
use crate::origin::Origin;
use crate::{Error, Options, draw_id};
use rqlite_base::format_version::OLDEST;
use rqlite_base::world::World;
use rqlite_peer::Hello;
use rqlite_raft::applied::{Applied, Times};
use rqlite_raft::attestation::INITIAL_DIGEST;
use rqlite_raft::convert::log_id;
use rqlite_raft::machine::Machine;
use rqlite_raft::types::{LogId, Membership, Node, NodeId, StoredMembership};

/// This node's part in a takeover.
#[derive(Clone, Debug)]
pub enum Takeover {
    /// This node installs the replayed database, unless the store already has it.
    Install(Replayed),
    /// This node isn't ready until it has received the database from another node of this incarnation.
    Receive(String),
}

impl Takeover {
    /// Returns the incarnation with which the cluster began.
    pub(crate) fn incarnation(&self) -> &str {
        match self {
            Self::Install(Replayed { incarnation, .. }) | Self::Receive(incarnation) => incarnation,
        }
    }
}

/// The result of replaying rqlite's log.
#[derive(Clone, Debug)]
pub struct Replayed {
    /// A file that [`rqlite_db::check::prepare`] has prepared, in the file system of the data directory.
    pub file: PathBuf,
    /// Index of rqlite's last entry. The new log continues from there, so that the indexes in backups and in change
    /// events never decrease.
    pub index: u64,
    pub incarnation: String,
    /// At least one of them wants a vote.
    pub members: BTreeMap<String, Node>,
}

/// Returns the entry that the node must have applied before it answers reads.
pub(crate) fn ready_at(options: &Options) -> Option<LogId> {
    options.takeover.as_ref().map(|_| log_id(0, 0))
}

/// Gives a new, empty state machine its initial state.
pub(crate) fn begin(world: &World, options: &Options, machine: &mut Machine) -> Result<(), Error> {
    let applied = machine.applied().clone();
    let begun = match &options.takeover {
        _ if applied.last_applied.is_some() || !applied.incarnation.is_empty() => Ok(()),
        None => Ok(()),
        // A node without an incarnation is assumed to have lost its data, and wouldn't vote.
        Some(Takeover::Receive(incarnation)) => {
            machine.replace_applied(Applied { incarnation: incarnation.clone(), ..applied })
        }
        Some(Takeover::Install(Replayed { file, index, incarnation, members })) => {
            assert!(applied.last_applied.is_none(), "a takeover would replace a database with applied entries");
            machine.install(
                file,
                None,
                first_state(world, options, *index, incarnation, members, &Origin::takeover(incarnation)),
            )
        }
    };
    begun.map_err(|fault| Error::Stopped(fault.to_string()))
}

impl Members {
    /// Lets a node that still waits for the database of a takeover continue as a new node, if one of the nodes at
    /// `addresses` shows that the cluster of that takeover has been recovered or booted since. A new node adopts the
    /// incarnation of the leader that calls it. Returns whether this call has made the node a new one.
    pub async fn follow_later_incarnation(&self, addresses: &[String]) -> Result<bool, members::Error> {
        let ours = self.identity().hello();
        if ours.incarnation.is_empty() || ours.incarnation != ours.takeover_incarnation {
            return Ok(false);
        }
        let hellos = join_all(addresses.iter().map(|address| self.client().probe(address))).await;
        let has_moved_on = |theirs: &Hello| {
            theirs.takeover_incarnation == ours.incarnation
                && !theirs.cluster_id.is_empty()
                && theirs.incarnation != ours.incarnation
        };
        let Some(witness) = hellos.into_iter().flatten().find(has_moved_on) else { return Ok(false) };
        let forgetting = self.core.raft.machine.call(move |machine| {
            let applied = machine.applied().clone();
            // The database may have arrived while the other nodes were asked.
            if applied.last_applied.is_some() {
                return Ok(false);
            }
            tracing::info!(
                "node {} shows that the cluster was recovered or booted after the takeover, so this node continues as \
                 a new node",
                witness.node_id
            );
            machine.replace_applied(Applied { incarnation: String::new(), ..applied }).map(|()| true)
        });
        forgetting.await.map_err(|fault| members::Error::Stopped(fault.to_string()))
    }
}

/// Returns the state of a new cluster that has a database, but no log. Its members are this node and `members`.
pub(super) fn first_state(
    world: &World,
    options: &Options,
    index: u64,
    incarnation: &str,
    members: &BTreeMap<String, Node>,
    origin: &Origin,
) -> Applied {
    let mut nodes: BTreeMap<_, _> =
        members.iter().map(|(id, node)| (NodeId::from(id.as_str()), node.clone())).collect();
    nodes.insert(options.node_id.as_str().into(), Node { wants_vote: true, ..options.node.clone() });
    let voters = nodes.iter().filter(|(_, node)| node.wants_vote).map(|(id, _)| id.clone()).collect();
    let membership = Membership::new(vec![voters], nodes).expect("each voter is a member, and there is at least one");
    let last = Some(log_id(0, index));
    let time_ms = world.clock.now().as_millis();
    Applied {
        last_applied: last,
        last_change: last,
        discarded_by_boot: last,
        membership: StoredMembership::new(last, membership),
        cluster_id: draw_id(world).into(),
        incarnation: incarnation.into(),
        loaded_sha256: origin.to_string(),
        began_with: origin.to_string(),
        foreign_keys: options.foreign_keys,
        foreign_keys_default: options.foreign_keys,
        time_ms,
        times: Times { scheduled_ms: time_ms, unsaved_ms: time_ms, restored_ms: 0 },
        // Members that are still offline may run the previous release.
        format_version: OLDEST,
        digest: Some(INITIAL_DIGEST),
        ..Applied::default()
    }
}
