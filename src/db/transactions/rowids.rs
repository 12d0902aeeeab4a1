//! Reserves rowids for transactions that don't take the write lock (`docs/design/transactions.md#reserved-rowids`).
//!
//! SQLite gives a new row the largest rowid of its table plus one. Two open transactions would tell their clients the
//! same rowid, and the second commit would be a conflict. To avoid this, the leader hands out rowids from a *sequence*
//! for each table. Each step of a transaction records the rowids that it got, and every node uses these when it applies
//! the entry ([`replay`]).
//!
//! The sequences are only in the leader's memory, and correctness doesn't depend on them. If another row has taken a
//! reserved rowid by the time of the commit, SQLite chooses a new rowid. That is a conflict if the step has several
//! rowids in that table. Otherwise the usual comparison of the steps' outcomes decides.
//!
//! Two more terms are used here:
//!
//! - The *spacing* is a gap that is left before a reservation. Ordinary writes use SQLite's own rowids, and can fill
//!   this gap without taking a reserved rowid.
//! - A rowid is *passed over* if the AUTOINCREMENT counter of its table has jumped over it, because a higher reserved
//!   rowid was committed first. Such a rowid is below the counter but has never belonged to a row, so it may still be
//!   used.

pub(crate) mod replay;

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Range, RangeInclusive};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use rusqlite::rowids::RowidChooser;
use tokio::sync::Notify;

use crate::command::{Rowids, Step};

/// Larger rowids aren't reserved, so that no sum overflows. SQLite has special rules near the largest rowid.
const ROWID_MAX: i64 = 1 << 62;

/// Lower and upper bound of the spacing. A table gets a spacing only after another write has taken one of its reserved
/// rowids.
const SPACING_MIN: f64 = 4.0;
const SPACING_MAX: f64 = 16_384.0;

/// The spacing is multiplied by `SPACING_GROWTH` each time that another write takes a reserved rowid, and by
/// `SPACING_DECAY` at each reservation. While other writes go on, the two balance when about one transaction in ninety
/// loses a rowid.
const SPACING_GROWTH: f64 = 4.0;
const SPACING_DECAY: f64 = 63.0 / 64.0;

/// Maximum number of ranges of rowids that one step may record. SQLite chooses any further rowids itself. A new range
/// begins after an explicit rowid, and after a row that was ignored.
const RUNS_MAX: usize = 1000;

/// Maximum number of passed-over ranges that a sequence remembers.
const PASSED_OVER_MAX: usize = 4096;

/// What a node knows about the rowids that it has reserved.
#[derive(Default)]
pub struct RowidReservations {
    /// The open transactions own the sequences, which are dropped with the last of them. The next transaction then
    /// starts again with the rowid that SQLite would choose.
    sequences: Mutex<Weak<Sequences>>,
    /// The spacing of each table. Spacings outlive the sequences, because a client that retries after a conflict may
    /// have the only open transaction, and still needs the spacing.
    spacings: Mutex<BTreeMap<Bytes, Spacing>>,
    transactions: AtomicU64,
}

/// How many rowids are left free before a reservation, for writes that use SQLite's own rowids.
struct Spacing {
    rowids: f64,
    /// Whether the spacing has grown since the last reservation. If several transactions were open together and all
    /// lose their rowids, it must grow only once.
    has_grown: bool,
}

#[derive(Default)]
struct Sequences {
    by_table: Mutex<BTreeMap<Bytes, Sequence>>,
    commit_ended: Notify,
}

#[derive(Default)]
struct Sequence {
    /// The lowest rowid that is known to be neither reserved nor used.
    next: i64,
    /// The number of the transaction that made the latest reservation.
    last_transaction: u64,
    has_autoincrement: bool,
    /// With AUTOINCREMENT: rowids that the table's counter has jumped over, because a higher reserved one was committed
    /// first.
    passed_over: VecDeque<RangeInclusive<i64>>,
    /// With AUTOINCREMENT: the highest rowid of each entry that is being committed, but isn't applied yet.
    committing: Vec<i64>,
}

/// One transaction's access to the sequences.
pub(crate) struct Reserver {
    reservations: Arc<RowidReservations>,
    sequences: Arc<Sequences>,
    transaction: u64,
}

/// A guard that marks the rowids of an entry as being committed, until it is dropped.
pub struct Committing {
    sequences: Arc<Sequences>,
    rowids: Vec<(Bytes, i64)>,
}

impl RowidReservations {
    /// Called when a transaction begins, before it reads anything. From then on the transaction keeps the sequences
    /// alive, so they still know every reserved rowid that is committed after its snapshot was taken.
    pub(crate) fn begin(self: &Arc<Self>) -> Reserver {
        let mut shared = self.sequences.lock();
        let sequences = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&sequences);
        Reserver {
            reservations: self.clone(),
            sequences,
            transaction: 1 + self.transactions.fetch_add(1, Ordering::Relaxed),
        }
    }

    /// Records that another write has taken a rowid that was reserved in `table`, and increases the table's spacing.
    /// This does nothing on a node that didn't make the reservation, because such a node has no sequence for the table.
    fn note_taken(&self, table: &[u8]) {
        let Some(sequences) = self.sequences.lock().upgrade() else { return };
        let Some(table) = sequences.by_table.lock().get_key_value(table).map(|(name, _)| name.clone()) else { return };
        let mut spacings = self.spacings.lock();
        let spacing = spacings.entry(table).or_insert(Spacing { rowids: 0.0, has_grown: false });
        if !std::mem::replace(&mut spacing.has_grown, true) {
            spacing.rowids = (spacing.rowids * SPACING_GROWTH).clamp(SPACING_MIN, SPACING_MAX);
        }
    }

    /// Records that a committed transaction has moved the AUTOINCREMENT counter of `table` past `rowids`. Within this
    /// range, only the rowids reserved for that transaction were used.
    pub(crate) fn note_passed_over(&self, table: &[u8], rowids: RangeInclusive<i64>) {
        let Some(sequences) = self.sequences.lock().upgrade() else { return };
        if let Some(Sequence { passed_over, .. }) = sequences.by_table.lock().get_mut(table) {
            if passed_over.len() == PASSED_OVER_MAX {
                passed_over.pop_front();
            }
            passed_over.push_back(rowids);
        }
    }

    /// Returns the spacing for the next reservation in `table`.
    fn take_spacing(&self, table: &[u8]) -> i64 {
        let mut spacings = self.spacings.lock();
        let Some(spacing) = spacings.get_mut(table) else { return 0 };
        let rowids = spacing.rowids;
        *spacing = Spacing { rowids: rowids * SPACING_DECAY, has_grown: false };
        if rowids < 1.0 {
            spacings.remove(table);
        }
        rowids as i64
    }
}

impl Reserver {
    /// Returns the [`RowidChooser`] that reserves the rowids for one step. `counts` are those of an earlier attempt
    /// at the step, if there was one.
    pub(crate) fn for_step(&self, counts: Counts) -> StepReserver<'_> {
        StepReserver { reserver: self, expected: counts, blocks: BTreeMap::new(), runs: Vec::new(), is_split: false }
    }

    /// Marks the passed-over rowids in `steps`, before the steps run again in an overlay.
    pub(crate) fn mark_passed_over(&self, steps: &mut [Step]) {
        mark_passed_over(&self.sequences.by_table.lock(), steps);
    }

    /// Prepares `steps` for their log entry. The returned guard must be kept until that entry is applied.
    ///
    /// With AUTOINCREMENT, a rowid below the counter may have belonged to a row that was deleted since, and must not be
    /// used again. The entry may use such a rowid only if this node has seen the counter jump over it. If an entry with
    /// a higher rowid is being committed, that jump isn't known yet, so this function waits until the other entry is
    /// applied.
    pub(crate) async fn begin_commit(&self, steps: &mut [Step]) -> Committing {
        loop {
            let ended = self.sequences.commit_ended.notified();
            if let Some(committing) = self.commit_unless_overtaken(steps) {
                return committing;
            }
            ended.await;
        }
    }

    fn commit_unless_overtaken(&self, steps: &mut [Step]) -> Option<Committing> {
        let mut by_table = self.sequences.by_table.lock();
        mark_passed_over(&by_table, steps);
        let runs = steps.iter().flat_map(|step| &step.rowids);
        let mut highest = BTreeMap::new();
        for run in runs.filter(|run| by_table[&run.table].has_autoincrement && !run.is_passed_over) {
            if by_table[&run.table].committing.iter().any(|other| *other > run.first) {
                return None;
            }
            highest.insert(run.table.clone(), run.last());
        }
        for (table, rowid) in &highest {
            by_table.entry(table.clone()).or_default().committing.push(*rowid);
        }
        Some(Committing { sequences: self.sequences.clone(), rowids: highest.into_iter().collect() })
    }
}

/// Marks the rowids of `steps` that are below their table's counter, but were never given to a row.
fn mark_passed_over(by_table: &BTreeMap<Bytes, Sequence>, steps: &mut [Step]) {
    for run in steps.iter_mut().flat_map(|step| &mut step.rowids) {
        // The ranges are in ascending order, unless a client has reset the counter. The search can therefore stop at
        // the first range that ends too early.
        let mut later = by_table[&run.table].passed_over.iter().rev().take_while(|range| *range.end() >= run.last());
        run.is_passed_over |= later.any(|range| *range.start() <= run.first);
    }
}

impl Drop for Committing {
    fn drop(&mut self) {
        if self.rowids.is_empty() {
            return;
        }
        let mut by_table = self.sequences.by_table.lock();
        for (table, rowid) in self.rowids.drain(..) {
            by_table.entry(table).or_default().committing.retain(|other| *other != rowid);
        }
        drop(by_table);
        self.sequences.commit_ended.notify_waiters();
    }
}

/// How many rowids a step has asked for in each table.
pub(crate) type Counts = BTreeMap<Bytes, i64>;

/// Reserves the rowids of one step while it runs in an overlay.
///
/// Only the first rowid in each table comes from the sequence. The others follow it as they would in SQLite, because
/// clients compute them from the last rowid and the number of rows. If another transaction has reserved one of them
/// meanwhile, the step is *split*. It then has to run again, and reserves all its rowids at once.
pub(crate) struct StepReserver<'a> {
    reserver: &'a Reserver,
    expected: Counts,
    blocks: BTreeMap<Bytes, Block>,
    runs: Vec<Rowids>,
    is_split: bool,
}

/// The rowids that a step has reserved in one table.
struct Block {
    rowids: Range<i64>,
    /// How many the step has asked for.
    count: i64,
}

impl StepReserver<'_> {
    /// Returns the rowids that the step has used, or the counts for its next attempt if it was split.
    pub(crate) fn finish(self) -> Result<Vec<Rowids>, Counts> {
        if self.is_split {
            return Err(self.blocks.into_iter().map(|(table, block)| (table, block.count)).collect());
        }
        Ok(self.runs)
    }

    fn reserve_first(&mut self, table: Bytes, usual: i64, has_autoincrement: bool) {
        let Reserver { reservations, sequences, transaction } = self.reserver;
        let mut by_table = sequences.by_table.lock();
        let sequence = by_table.entry(table.clone()).or_default();
        let follows_itself = std::mem::replace(&mut sequence.last_transaction, *transaction) == *transaction;
        let first = usual.max(sequence.next) + if follows_itself { 0 } else { reservations.take_spacing(&table) };
        sequence.next = first + self.expected.get(&table).unwrap_or(&1);
        sequence.has_autoincrement = has_autoincrement;
        self.blocks.insert(table, Block { rowids: first..sequence.next, count: 0 });
    }
}

impl Sequence {
    /// Extends the `reserved` rowids up to `rowid`. Returns false if that may belong to another transaction.
    fn extend(&mut self, reserved: &mut Range<i64>, rowid: i64) -> bool {
        if rowid < self.next {
            return false;
        }
        // An explicit rowid may have jumped over the reservations of others.
        let start = if self.next == reserved.end { reserved.start } else { rowid };
        self.next = rowid + 1;
        *reserved = start..self.next;
        true
    }
}

impl RowidChooser for StepReserver<'_> {
    fn choose(&mut self, table: &[u8], usual: i64, counter: Option<i64>) -> Option<i64> {
        let usual = usual.max(counter.unwrap_or(0).saturating_add(1)).max(1);
        if usual >= ROWID_MAX || self.runs.len() == RUNS_MAX {
            return None;
        }
        if !self.blocks.contains_key(table) {
            self.reserve_first(Bytes::copy_from_slice(table), usual, counter.is_some());
        }
        let block = self.blocks.get_mut(table).expect("it is reserved now");
        block.count += 1;
        let rowid = usual.max(block.rowids.start);
        if !self.is_split && !block.rowids.contains(&rowid) {
            let mut by_table = self.reserver.sequences.by_table.lock();
            self.is_split = !by_table.get_mut(table).expect("it has a block").extend(&mut block.rowids, rowid);
        }
        match self.runs.iter_mut().rfind(|run| run.table == table).filter(|run| run.last() + 1 == rowid) {
            Some(run) => run.count += 1,
            None => {
                let table = Bytes::copy_from_slice(table);
                self.runs.push(Rowids { table, first: rowid, count: 1, is_passed_over: false });
            }
        }
        Some(rowid)
    }

    fn note_taken(&mut self, _table: &[u8]) {
        unreachable!("a reserved rowid is higher than all others in its table")
    }
}

impl Rowids {
    fn last(&self) -> i64 {
        self.first + self.count - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_that_another_one_has_split_gets_consecutive_rowids_at_its_second_attempt() {
        let reservations = Arc::<RowidReservations>::default();
        let [bulk, other] = [(); 2].map(|()| reservations.begin());
        let attempt = |counts: Counts| {
            let mut step = bulk.for_step(counts);
            let mut last = 0;
            for _ in 0..3 {
                last = step.choose(b"t", last + 1, None).unwrap();
                other.for_step(Counts::new()).choose(b"t", 1, None);
            }
            step.finish()
        };
        let runs = attempt(attempt(Counts::new()).unwrap_err()).unwrap();
        assert_eq!(runs, [Rowids { table: "t".into(), first: 5, count: 3, is_passed_over: false }]);
    }
}
