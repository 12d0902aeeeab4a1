//! The initial state of the store after a takeover from rqlite.
//!
//! One node has replayed rqlite's log. As after a boot, its database becomes a checkpoint without a log, and that
//! checkpoint lists all members. The other nodes begin with nothing but the name of the cluster's incarnation. They can
//! thus vote, but only the node with the database can be elected, and it then sends them a snapshot.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::origin::Origin;
use crate::{Error, Options, draw_id};
use rqlite_base::format_version;
use rqlite_base::world::World;
use rqlite_raft::applied::Applied;
use rqlite_raft::attestation::{self, INITIAL_DIGEST};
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
        Some(Takeover::Install(replayed)) => {
            assert!(applied.last_applied.is_none(), "a takeover would replace a database with applied entries");
            machine.install(&replayed.file, None, first_state(world, options, replayed))
        }
    };
    begun.map_err(|fault| Error::Stopped(fault.to_string()))
}

fn first_state(world: &World, options: &Options, Replayed { index, incarnation, members, .. }: &Replayed) -> Applied {
    let mut nodes: BTreeMap<_, _> =
        members.iter().map(|(id, node)| (NodeId::from(id.as_str()), node.clone())).collect();
    nodes.insert(options.node_id.as_str().into(), Node { wants_vote: true, ..options.node.clone() });
    let voters = nodes.iter().filter(|(_, node)| node.wants_vote).map(|(id, _)| id.clone()).collect();
    let membership = Membership::new(vec![voters], nodes).expect("each voter is a member, and there is at least one");
    let last = Some(log_id(0, *index));
    // No earlier release can take over from rqlite, so the members that are still offline will support this format
    // version too.
    let format_version = world.chaos.level(format_version::LATEST);
    Applied {
        last_applied: last,
        last_change: last,
        discarded_by_boot: last,
        membership: StoredMembership::new(last, membership),
        cluster_id: draw_id(world),
        incarnation: incarnation.clone(),
        loaded_sha256: Origin::takeover(incarnation).to_string(),
        foreign_keys: options.foreign_keys,
        foreign_keys_default: options.foreign_keys,
        time_ms: world.clock.now().as_millis(),
        format_version,
        digest: (format_version >= attestation::FORMAT_VERSION_MIN).then_some(INITIAL_DIGEST),
        ..Applied::default()
    }
}
