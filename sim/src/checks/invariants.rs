//! The invariants: rules that must always hold. Each invariant has a file of its own, which names the source of the
//! rule and has a test in which the check fails.
//!
//! | file | says | checked |
//! |---|---|---|
//! | [`acknowledged`] | every acknowledged write is in the database | at each acknowledgement |
//! | [`once`] | every operation is applied once, in the order of the log | at each applied entry |
//! | [`queued`] | a graceful shutdown flushes queued writes | at a stop after all other faults |
//! | [`refused`] | a refused or unrequested write never takes effect | at each refusal and applied entry |
//! | [`proposals`] | no request is in two entries, and a denied one is in none | at each refusal and appended entry |
//! | [`replay`] | an index gives the same state whenever it is applied | at each applied entry |
//! | [`reads`] | a read shows a state that existed, and none older than what was seen before | at each read |
//! | [`isolation`] | a backup is the state at its index, and has all writes acknowledged before | at each backup |
//! | [`integrity`] | SQLite finds no corruption | at each backup, at the end |
//! | [`answers`] | a write or a transaction is answered with what its own statements did | at the end |
//! | [`metadata`] | nodes agree on the replicated metadata | at each applied entry |
//! | [`model`] | every observation matches plain SQLite after the same operations | at the end |
//! | [`overwrite`] | a load replaces all data, and a new cluster waits for its initial data | at each applied entry |
//! | [`forwarding`] | only the leader runs a write; other nodes forward or redirect it | at each answer |
//! | [`undo`] | an undo reverts what it was asked to, and nothing else | at the end |
//! | [`takeover`] | rqlite's files stay intact | at each start |
//! | [`elections`] | a term has at most one leader | at each new leader |
//! | [`logs`] | entries with the same index and term are equal, and so are all earlier ones | at each appended entry |
//! | [`leases`] | a node with a read lease has all writes that were seen, and no successor | at each step |
//! | [`durability`] | a power failure would lose nothing that a node relies on | at each `db.state`, some log syncs |
//! | [`members`] | promotions, format versions and removals wait for the members | at each applied entry, at stops |
//! | [`convergence`] | every node reaches the same index | at the end |
//! | [`fingerprints`] | only a node with the required SQLite changes the database | at each applied entry |
//! | [`format_versions`] | no node applies a format version that it doesn't know | at each applied entry |
//! | [`changes`] | a consumer of the delivered changes has the rows of the database | at each request, at the end |
//! | [`temporary`] | no temporary file is left over | at the end |
//! | [`uploads`] | no state is uploaded twice or over a newer one; other objects stay | at each report, at the end |
//! | [`retention`] | no retained recovery point needs a removed object | at the end |
//! | [`roots`] | the root of a base backup is written after the objects that it needs | at the end |
//! | [`readiness`] | a ready node serves requests, and an unready node has logged why | at each health check |
//! | [`warnings`] | no node warns of a loss that hasn't happened | at the end of a random run |
//! | [`standby`] | a standby keeps its delay, and waits for production to be gone | at its reads, and at requests to promote it |
//! | [`stops`] | a node stops only for a reason, and starts when nothing prevents it | at each stop, at the end |

/// Returns the formatted violation unless the condition holds.
macro_rules! ensure {
    ($holds:expr, $($violation:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            return Err(format!($($violation)+));
        }
    };
}

pub mod acknowledged;
pub mod answers;
pub mod changes;
pub mod convergence;
pub mod durability;
pub mod elections;
pub mod fingerprints;
pub mod format_versions;
pub mod forwarding;
pub mod integrity;
pub mod isolation;
pub mod leases;
pub mod logs;
pub mod members;
pub mod metadata;
pub mod model;
pub mod once;
pub mod overwrite;
pub mod proposals;
pub mod queued;
pub mod readiness;
pub mod reads;
pub mod refused;
pub mod replay;
pub mod retention;
pub mod roots;
pub mod standby;
pub mod stops;
pub mod takeover;
pub mod temporary;
pub mod undo;
pub mod uploads;
pub mod warnings;

#[cfg(test)]
pub mod tests {
    //! Helpers that build histories for tests.

    use crate::checks::history::History;
    use crate::checks::operations::{DatabaseState, Index, Work};
    use crate::database::content::Content;
    use crate::database::ops::{Mark, OpId};

    /// A state whose table `ops` has these rows.
    pub fn state(ops: &[OpId]) -> DatabaseState {
        let bytes: Vec<u8> = ops.iter().flat_map(|op| op.to_le_bytes()).collect();
        let hash = crate::world::trace::fold(0, &bytes);
        DatabaseState { content: Content { hash, without_rowids: !hash }, mark: mark(ops) }
    }

    /// The mark of a table `ops` with these rows.
    pub fn mark(ops: &[OpId]) -> Mark {
        Mark { count: ops.len() as i64, last: ops.last().map(|op| (ops.len() as i64, *op)) }
    }

    /// Records that a client sends a write.
    pub fn write(history: &mut History) -> OpId {
        history.call(Work::Execute { statements: Vec::new(), transaction: true })
    }

    /// Returns a history with two writes, which were applied at the indexes 7 and 8, and the numbers of these writes.
    pub fn two_writes() -> (History, [OpId; 2]) {
        let mut history = History::default();
        let ops = [write(&mut history), write(&mut history)];
        applied(&mut history, 7, &ops[..1]);
        applied(&mut history, 8, &ops);
        (history, ops)
    }

    /// Records that a node applies an entry, after which `ops` has these rows.
    pub fn applied(history: &mut History, index: Index, ops: &[OpId]) {
        let new: Vec<OpId> = ops.iter().copied().filter(|op| history.is_new(*op)).collect();
        history.apply("n1", index, &new, state(ops));
    }
}
