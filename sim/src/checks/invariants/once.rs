//! Every operation is applied exactly once, in the order of the log.
//!
//! Source: `docs/design/hazards.md#s2`, `#s20`; `docs/design/hazards.md#h1` (replaying entries onto a file that already
//! contains them duplicates their rows).

use crate::checks::operations::{Index, Operations, Work};
use crate::database::ops::{Mark, OpId};

/// Checks an entry that is applied for the first time, and has the operations `new`. The table `ops` must have grown by
/// exactly these operations, unless a load or an undo has replaced its rows. [`super::model`] checks loads and undos.
pub fn check(index: Index, new: &[OpId], mark: Mark, operations: &Operations) -> Result<(), String> {
    let before = operations.marks.range(..index).next_back().map_or(0, |(_, mark)| mark.count);
    if mark.count == before + new.len() as i64 {
        return Ok(());
    }
    let is_reason = |(op, work): (&OpId, &Work)| match work {
        Work::Load { .. } => new.contains(op),
        work => new.is_empty() && matches!(work, Work::Undo(_)),
    };
    ensure!(
        operations.by_id.iter().map(|(op, operation)| (op, &operation.work)).any(is_reason),
        "once: entry {index} has the new operations {new:?}, but takes ops from {before} rows to {mark:?}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::checks::invariants::tests::{applied, two_writes};

    #[test]
    fn an_operation_that_is_applied_again_is_found() {
        let (mut history, [first, second]) = two_writes();
        assert_eq!(history.violation(), None);
        applied(&mut history, 9, &[first, second, first]);
        assert!(history.violation().unwrap().starts_with("once: entry 9"));
    }
}
