//! Decides how much memory a writing statement may use, and what is left for reads.
//!
//! Each voter announces how much memory it has for a statement. Each log entry carries the smallest of these amounts,
//! so that a statement that exceeds it fails at the same point on all nodes. Without that limit, a node could run out
//! of memory and crash, and would crash again at each restart. The smallest amount is replicated, because the voter
//! that announced it may be offline.

use rqlite_db::read_memory::Limits;

/// Maximum number of bytes that a statement may hold in large values.
const STATEMENT_BYTES_MAX: u64 = 512 << 20;

/// Lower bound of a statement's limit, however little memory there is.
const STATEMENT_BYTES_MIN: u64 = 16 << 20;

/// Lower bound of the limit for all reads together.
const READ_BYTES_MIN: u64 = 64 << 20;

/// Memory for each concurrent read. Half of it is for the page cache of its connection, which stays full when the
/// read has ended.
const READER_BYTES: u64 = 4 << 20;

/// Memory for each concurrent backup or load. A backup that vacuums or compresses uses a little more than half of it.
const TRANSFER_BYTES: u64 = 32 << 20;

/// Lower bound of the limit on the bytes of rows that a log entry may return.
const ROWS_BYTES_MIN: u64 = 4 << 20;

/// What a node needs for itself, whatever a statement does.
const NODE_BYTES: u64 = 150 << 20;

/// Returns how many bytes a statement may hold in large values on a node with this much `memory`. What SQLite and the
/// server derive from these values takes the same amount again. The node needs the rest for reads and for itself.
pub(crate) fn for_statement(memory: u64) -> u64 {
    // Round to whole megabytes, because the error message shows the limit.
    ((memory.saturating_sub(NODE_BYTES) / 5 * 2) >> 20 << 20).clamp(STATEMENT_BYTES_MIN, STATEMENT_BYTES_MAX)
}

/// Returns how much memory SQLite may use to prepare a statement that goes into the log. `agreed` is the cluster's
/// limit for large values, and `memory` is this node's memory. `agreed` is considered only if it is below the maximum,
/// because only then does it show how little memory the smallest voter has.
pub(crate) fn for_preparing(agreed: u64, memory: u64) -> usize {
    let own = memory / 3 * 2;
    let bytes = if (1..STATEMENT_BYTES_MAX).contains(&agreed) { own.min(READ_BYTES_MIN.max(2 * agreed)) } else { own };
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// Returns how many bytes of rows an entry may return if a node with this much `memory` proposes it.
///
/// The rows exist only after the entry is committed, when it is too late to refuse the entry for lack of memory. The
/// entry itself therefore carries the limit, and all nodes roll back a statement that exceeds it. The limit leaves room
/// for the copies that a response needs, and for the results of other entries that are in flight at the same time.
pub(crate) fn for_rows(memory: u64) -> u64 {
    (memory.saturating_sub(NODE_BYTES) / 12).max(ROWS_BYTES_MIN) >> 20 << 20
}

/// Returns how many backups and loads may run at the same time on a node with this much `memory`.
pub fn transfers(memory: u64) -> usize {
    usize::try_from(memory / TRANSFER_BYTES).unwrap_or(usize::MAX)
}

/// Returns how much memory reads may hold on a node with this much `memory`. Together they get what a writing statement
/// leaves, but at least half, because large writes are rare. A read that runs alone may use everything, so that it
/// never fails needlessly.
pub fn for_reads(memory: u64) -> Limits {
    let left = memory.saturating_sub(NODE_BYTES);
    let [together, alone] = [left.saturating_sub(2 * for_statement(memory)).max(left / 2), left]
        .map(|bytes| (bytes >> 20 << 20).max(READ_BYTES_MIN));
    Limits { together, alone }
}

/// Returns the smallest amount among the `voters`. `None` stands for a voter that hasn't announced its amount. That
/// voter may be the smallest, so in that case the result is never above the amount that the cluster has `agreed` on.
/// `agreed` is 0 if there is no such amount yet.
pub(crate) fn smallest(agreed: u64, voters: &[Option<u64>]) -> u64 {
    let known = voters.iter().flatten().copied().min().unwrap_or(STATEMENT_BYTES_MAX);
    let is_complete = voters.iter().all(Option::is_some);
    if agreed == 0 || is_complete { known } else { known.min(agreed) }
}

/// Returns how many reads may run at the same time.
pub fn readers(limits: Limits) -> usize {
    usize::try_from(limits.together / READER_BYTES).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_may_hold_two_fifths_of_what_the_node_does_not_need() {
        assert_eq!(
            [64 << 20, 600_000 << 10, 1 << 30, 16 << 30].map(|memory| for_statement(memory) >> 20),
            [16, 174, 349, 512]
        );
    }

    #[test]
    fn reads_may_hold_what_a_statement_leaves_or_half() {
        let memory = [64 << 20, 600_000 << 10, 1 << 30, 4 << 30, 16 << 30];
        let limits = memory.map(for_reads).map(|Limits { together, alone }| (together >> 20, alone >> 20));
        assert_eq!(memory.map(|memory| readers(for_reads(memory))), [16, 54, 109, 730, 3802]);
        assert_eq!(limits, [(64, 64), (217, 435), (437, 874), (2922, 3946), (15210, 16234)]);
    }

    #[test]
    fn the_rows_of_an_entry_may_hold_a_twelfth() {
        assert_eq!([128 << 20, 512 << 20, 1 << 30].map(|memory| for_rows(memory) >> 20), [4, 30, 72]);
    }

    #[test]
    fn the_smallest_voter_counts_while_it_is_away() {
        assert_eq!(smallest(0, &[Some(400), Some(300)]), 300);
        assert_eq!(smallest(0, &[Some(400), None]), 400);
        assert_eq!(smallest(300, &[Some(400), None]), 300);
        assert_eq!(smallest(300, &[Some(400), Some(200), None]), 200);
        assert_eq!(smallest(300, &[Some(400), Some(500)]), 400);
    }
}
