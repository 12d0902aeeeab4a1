//! What can happen in a scenario, and what a careless operator does.

use std::time::Duration;

use crate::world::disk::Error;
use Step::*;
use Who::*;

/// A short time after which a silent follower counts as away.
pub const SOON_AWAY: Duration = Duration::from_secs(2);

/// The nodes that a step is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Who {
    /// The leader of the newest term, even if it is down.
    Leader,
    /// The first node that doesn't lead.
    Follower,
    /// The node that the last step for a single node was for.
    Same,
    Named(&'static str),
    Everyone,
}

/// A step of a scenario.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    /// Waits for this many milliseconds.
    Wait(u64),
    /// Waits until the leader keeps no log for the nodes that it hasn't heard from since before this step. In a scenario with this step,
    /// that takes [`SOON_AWAY`] instead of half a minute.
    Away,
    /// Waits until this event has happened once more (see [`crate::reached`]).
    Until(&'static str),
    /// Waits until the nodes have gone down, because their process ended or their power failed.
    Down(Who),
    /// Cuts the nodes off: they can't reach the others, nor the others them.
    Isolate(Who),
    /// Ends [`Step::Isolate`], but no other fault.
    Rejoin(Who),
    /// Cuts the node off together with another one. These two still reach each other.
    Strand(Who, &'static str),
    /// Loses everything that the nodes send. They still receive.
    Mute(Who),
    /// Holds back all messages between the nodes and the others. [`Step::Heal`] delivers them at once.
    Hold(Who),
    /// Makes links between nodes fail at this many of a thousand segments. A link that failed loses segments until it
    /// works again.
    Loss(u64),
    /// Makes segments take up to this many milliseconds.
    Slow(u64),
    /// Makes half of what the nodes receive from others arrive late, on each connection by itself.
    Delay(Who),
    /// Makes all lookups of nodes' names fail, as if no name server answered.
    Nameless,
    /// Cuts the endpoint for changes off from all nodes. Only a scenario with this step has an endpoint.
    Unreachable,
    /// Ends all faults of the network.
    Heal,
    /// Kills the processes. They stay down until [`Step::Start`].
    Kill(Who),
    /// Cuts the power. The nodes stay down until [`Step::Start`].
    Power(Who),
    /// Like [`Step::Power`], but all unsynced changes are lost.
    Unplug(Who),
    Start(Who),
    /// Asks the processes to stop, as SIGTERM does. They start again when they have ended.
    Stop(Who),
    /// Makes the next change fail of any file whose path contains this text.
    Arm(Who, &'static str, Error),
    /// Leaves this many bytes free on the disk.
    Fill(Who, u64),
    /// Ends [`Step::Fill`].
    Empty(Who),
    /// Makes work on the disk take this many milliseconds longer.
    SlowDisk(Who, u64),
    /// Makes each job of the lanes with this name take this many milliseconds.
    SlowLane(Who, &'static str, u64),
    /// Makes the next statement that the nodes apply take this many milliseconds.
    Busy(Who, u64),
    /// Pauses the processes until [`Step::Thaw`], as SIGSTOP does.
    Freeze(Who),
    Thaw(Who),
    /// Puts the clock forward by this many hours.
    Jump(Who, i64),
    /// Saves a copy of the disk.
    Keep(Who),
    /// Replaces the disk by the copy that [`Step::Keep`] saved.
    Restore(Who),
    /// Restarts the nodes with an empty disk.
    Wipe(Who),
    /// Starts a new node elsewhere with the id of a running one, as if somebody had copied its unit file.
    CopyId(Who),
    /// Like [`Step::CopyId`], but with a copy of the data directory too.
    CopyDirectory(Who),
    /// Restarts the nodes at another address.
    Move(Who),
    /// Restarts the nodes with another SQLite.
    Upgrade(Who),
    /// Runs SQL on the nodes alone, so that their data differs from that of the others.
    Spoil(Who, &'static str),
    /// Flips a bit in the file of the database whose name ends in this text, at this share of its length in millionths.
    Damage(Who, &'static str, u64),
    /// Removes the nodes from the cluster. Those that run with `-join` join again when they are restarted.
    Remove(Who),
    /// Writes a `peers.json` for all nodes that have any data of the cluster. They must be down.
    GivePeers,
    /// Writes a `peers.json` that tells a node to recover alone, while the others run. The node must be down.
    Mislead(Who),
    /// Makes the leader hand over to another node.
    StepDown,
    /// Makes the leader hand over to this node, and waits until it leads.
    Lead(Who),
    /// Sends a join request with another SQLite fingerprint than the cluster's.
    JoinWithOtherEngine,
}

/// Waits until a copy of a node was refused.
pub const REFUSED: Step = Until("members: a copy refused");
/// Waits until a node has refused to recover while its cluster is running.
pub const NOT_RECOVERED: Step = Until("members: recovery refused");

/// Mistakes that an operator may make at any time. Half of the drawn runs with three or more voters play one of them,
/// while there are no other faults.
///
/// The last one restores an old disk, which must be that of a node without a vote. Only the present leader remembers
/// what a voter has acknowledged, and in slow runs leaders change without any fault. After that, nobody could notice
/// what the voter has lost.
#[rustfmt::skip]
pub const MISTAKES: &[&[Step]] = &[
    &[CopyId(Follower), REFUSED],
    &[CopyId(Leader), REFUSED],
    &[CopyDirectory(Follower), REFUSED],
    &[CopyDirectory(Leader), REFUSED],
    &[Kill(Follower), Mislead(Same), Start(Same), NOT_RECOVERED],
    &[Kill(Leader), Mislead(Same), Start(Same), NOT_RECOVERED],
    &[
        Keep(Named("r1")), Wait(3_000), Power(Same), Restore(Same), Start(Same), Wait(3_000), Wipe(Same), Down(Same),
        Wait(3_000),
    ],
];
