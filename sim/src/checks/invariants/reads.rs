//! A read shows a state that existed, and never a state older than one that a client has seen before.
//!
//! With a single node this holds for every consistency level, including `none`, and across restarts: a node isn't ready
//! until it has replayed its log up to the saved commit index (`docs/design/hazards.md#h22`).
//!
//! In a cluster, a read of a node's local data is only required to be no older than what the same process has shown
//! before. A forwarded read is checked like a read from the leader. With `freshness`, the data must also be no older
//! than the client allows, as far as the node can know.
//!
//! Source: `docs/reference/http.md`.

use std::time::Duration;

use crate::checks::operations::{Index, Operations};
use crate::database::ops::Mark;
use crate::database::schema::TOTAL;

/// Checks a read at `level` that saw `mark`. `baseline` is the highest index that clients had observed when the read
/// began. Returns the index of the state that the read shows.
pub fn check(level: &str, baseline: Index, mark: Mark, operations: &Operations) -> Result<Index, String> {
    let needed = operations.last_index(baseline);
    if needed == 0 && mark == Mark::default() {
        return Ok(0);
    }
    // An undo can bring an earlier mark back, so several indexes may have the same mark.
    let first = |from: Index| operations.marks.range(from..).find(|(_, had)| **had == mark).map(|(index, _)| *index);
    first(needed).ok_or_else(|| match first(0) {
        Some(seen) => format!("reads: {level} shows index {seen}, after index {needed} was seen"),
        None => format!("reads: {level} shows {mark:?}, never applied"),
    })
}

/// Checks that `node` was allowed to answer a read with `freshness` that began at `began`: either it `has_led` since
/// then, or it last heard from another node (at `heard`) at most `freshness` before the read began. A leader needn't
/// still lead when its answer arrives, because a slow disk can hold the answer up for longer than an election takes.
///
/// Source: `docs/reference/http.md`; `docs/design/hazards.md#s21`.
pub fn check_fresh(
    node: &str,
    has_led: bool,
    freshness: Duration,
    began: Duration,
    heard: Option<Duration>,
) -> Result<(), String> {
    ensure!(
        has_led || heard.is_some_and(|heard| heard + freshness >= began),
        "reads: {node} answered with freshness {freshness:?} at {began:?}, but last heard from others at {heard:?}"
    );
    Ok(())
}

/// Checks a node that says that it is in sync with its leader. `applied` is the last index that the node has applied.
/// `seen` is the highest index that clients had seen when the node was asked.
pub fn check_in_sync(node: &str, applied: Index, seen: Index) -> Result<(), String> {
    ensure!(applied >= seen, "reads: {node} says that it is in sync at index {applied}, after index {seen} was seen");
    Ok(())
}

/// Checks a read at a `level` that needs the confirmation of a quorum. If the read `took` less than the `round_trip`
/// to that quorum, the confirmation was asked for before the read began. Another leader could have acknowledged a write
/// in between, so this is wrong even if the read's result happens to be right.
pub fn check_confirmed(level: &str, took: Duration, round_trip: Duration) -> Result<(), String> {
    ensure!(
        took >= round_trip,
        "reads: a {level} one took {took:?}, but no quorum can confirm it in under {round_trip:?}"
    );
    Ok(())
}

/// Checks that all rows of one answer show the state `first`, even if the database was replaced while they were read.
pub fn check_rows(rows: impl Iterator<Item = Option<Mark>>, first: Mark) -> Result<(), String> {
    match rows.enumerate().find(|(_, mark)| *mark != Some(first)) {
        None => Ok(()),
        Some((row, mark)) => Err(format!("reads: row {row} of an answer shows {mark:?}, the first {first:?}")),
    }
}

/// Checks the sum of all accounts that a read saw. It never changes, because money moves from one account to another in
/// a single transaction.
pub fn check_total(total: Option<i64>) -> Result<(), String> {
    let total = total.unwrap_or(TOTAL);
    ensure!(total == TOTAL, "reads: all accounts hold {total}, not {TOTAL}: half a transaction is visible");
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Mark, TOTAL};
    use crate::checks::history::History;
    use crate::checks::invariants::tests::{mark, two_writes};

    #[test]
    fn a_read_of_an_older_state_is_found() {
        let (mut history, [first, second]) = two_writes();
        history.read("weak", 0, mark(&[first]));
        history.acknowledge(second, Some(8));
        let baseline = history.baseline();
        assert_eq!((history.violation(), baseline), (None, 8));
        history.read("strong", baseline, mark(&[first]));
        assert!(history.violation().unwrap().contains("shows index 7, after index 8"));
    }

    #[test]
    fn a_node_that_goes_back_is_found() {
        let (mut history, [first, second]) = two_writes();
        history.read_local("a", history.local_baseline("a"), mark(&[first, second]));
        history.read_local("b", history.local_baseline("b"), mark(&[first]));
        assert_eq!(history.violation(), None, "each node has its own");
        history.begin("a");
        history.read_local("a", history.local_baseline("a"), mark(&[first]));
        assert_eq!(history.violation(), None, "it was restarted");
        history.read_local("a", history.local_baseline("a"), mark(&[first, second]));
        history.read_local("a", history.local_baseline("a"), mark(&[first]));
        assert!(history.violation().unwrap().contains("shows index 7, after index 8"));
    }

    #[test]
    fn an_answer_that_nobody_can_know_to_be_fresh_is_found() {
        let at = Duration::from_secs;
        let check = |has_led, heard| super::check_fresh("a", has_led, at(2), at(10), heard);
        assert!(check(false, Some(at(8))).is_ok());
        assert!(check(false, Some(at(7))).is_err());
        assert!(check(false, None).is_err());
        assert!(check(true, None).is_ok());
        assert!(super::check_in_sync("a", 7, 7).is_ok() && super::check_in_sync("a", 6, 7).is_err());
    }

    #[test]
    fn a_former_leader_is_fresh_only_for_reads_that_began_before_it_had_a_successor() {
        let at = Duration::from_secs;
        let mut history = History::default();
        history.lead(1, "a", at(1));
        history.lead(2, "b", at(5));
        assert!(history.has_led_since("a", at(5)) && !history.has_led_since("a", at(6)));
        assert!(history.has_led_since("b", at(6)) && !history.has_led_since("c", at(0)));
    }

    #[test]
    fn an_answer_of_two_states_is_found() {
        let old = mark(&[1]);
        let new = mark(&[1, 2]);
        assert!(super::check_rows([Some(old), Some(old)].into_iter(), old).is_ok());
        assert!(super::check_rows([Some(old), Some(new)].into_iter(), old).is_err());
        assert!(super::check_rows([Some(old), None].into_iter(), old).is_err());
    }

    #[test]
    fn half_a_transfer_is_found() {
        assert!(super::check_total(None).is_ok());
        assert!(super::check_total(Some(TOTAL)).is_ok());
        assert!(super::check_total(Some(TOTAL - 1)).is_err());
    }

    #[test]
    fn a_read_of_a_state_that_never_was_is_found() {
        let (mut history, [first, second]) = two_writes();
        history.read("none", 0, Mark { count: 1, ..mark(&[first, second]) });
        assert!(history.violation().unwrap().contains("never applied"));

        let mut history = History::default();
        history.read("none", 0, mark(&[4]));
        assert!(history.violation().unwrap().contains("never applied"));
    }
}
