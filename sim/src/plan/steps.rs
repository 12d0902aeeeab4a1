//! The steps of scenarios, and the mistakes of a careless operator.

use std::time::Duration;

use crate::world::disk::Error;
use Step::*;
use Who::*;
use rqlite::world::Event;

/// A shortened value for `Options::away_after`: the time after which the leader stops keeping log entries for a
/// follower that doesn't answer.
pub const SOON_AWAY: Duration = Duration::from_secs(2);

/// The nodes that a step is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Who {
    /// The leader of the newest term, even if it is down.
    Leader,
    /// The first node that doesn't lead.
    Follower,
    /// The node that was chosen by the most recent step for a single node.
    Same,
    Named(&'static str),
    Everyone,
}

/// A step of a scenario.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    /// Waits for this many milliseconds.
    Wait(u64),
    /// Waits until the leader stops keeping log entries for the nodes that were already silent before this step. In a
    /// scenario with this step, that takes [`SOON_AWAY`] instead of half a minute.
    Away,
    /// Waits until this event has happened once more (see [`crate::reached`]).
    Until(Event),
    /// Waits until the nodes have gone down, because their process ended or their power failed.
    Down(Who),
    /// Cuts the nodes off from all other nodes, in both directions.
    Isolate(Who),
    /// Ends [`Step::Isolate`], but no other fault.
    Rejoin(Who),
    /// Cuts the node and the named node off from all others. The two can still reach each other.
    Strand(Who, &'static str),
    /// Loses everything that the nodes send. They still receive.
    Mute(Who),
    /// Holds back all messages between the nodes and the others. [`Step::Heal`] delivers them at once.
    Hold(Who),
    /// Makes the links between nodes lossy: a link fails at this many out of a thousand segments. A failed link drops
    /// segments until it works again.
    Loss(u64),
    /// Makes segments take up to this many milliseconds.
    Slow(u64),
    /// Delays half of the data that the nodes receive from other nodes. Each connection is delayed independently, so
    /// connections overtake each other.
    Delay(Who),
    /// Makes all lookups of nodes' names fail, as if no name server answered.
    Nameless,
    /// Cuts the CDC endpoint off from all nodes. Only a scenario with this step has change data capture.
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
    /// Makes the next change to a file fail with this error. Only files whose path contains this string are affected.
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
    /// Starts a new node on the spare machine with the id of a running node, as if somebody had copied its systemd unit
    /// file.
    CopyId(Who),
    /// Like [`Step::CopyId`], but with a copy of the data directory too.
    CopyDirectory(Who),
    /// Restarts the nodes at another address.
    Move(Who),
    /// Restarts the nodes with another SQLite.
    Upgrade(Who),
    /// Runs this SQL directly on the nodes, bypassing the log, so that their data differs from that of the others.
    Corrupt(Who, &'static str),
    /// Flips a bit in the database file whose name ends in this string. The number is the position of the bit, in
    /// millionths of the file's length.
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
pub const REFUSED: Step = Until(Event::NodeCopyRefused);
/// Waits until a node has refused to recover while its cluster is running.
pub const NOT_RECOVERED: Step = Until(Event::RecoveryRefused);

/// Mistakes that an operator may make at any time. Half of the random runs with three or more voters play one of them,
/// while there are no other faults.
///
/// The last mistake puts an old copy of a disk back. It must be the disk of a read replica, because the same mistake on
/// a voter can't always be detected. Only the current leader remembers which entries a voter has acknowledged, and in
/// slow runs leaders change even without a fault. After such a change, no node could notice that the voter has lost
/// entries.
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
