//! On a graceful shutdown, a node first flushes its queued writes, in the order of the queue. [`super::once`] checks
//! that each of them is applied only once.
//!
//! Source: `docs/guide/http-api.md#queued-writes`.

use std::time::Duration;

use crate::checks::operations::{Index, Operations};
use crate::database::ops::OpId;

/// How long a stopping node goes on writing its queue.
///
/// Source: `docs/guide/operations.md#start-and-stop`.
pub const TIME_LIMIT: Duration = Duration::from_secs(3);

/// Checks that all writes `ids`, which `node` had queued before it stopped, were applied in this order. The last ones
/// may be missing only if the node `is_out_of_time`: it has used its whole [`TIME_LIMIT`], and has warned of the loss.
pub fn check(node: &str, ids: &[OpId], is_out_of_time: bool, operations: &Operations) -> Result<(), String> {
    let place = |id: &OpId| {
        let index = *operations.index_of.get(id)?;
        Some((index, operations.by_index[&index].iter().position(|op| op == id)?))
    };
    let applied: Vec<Option<(Index, usize)>> = ids.iter().map(place).collect();
    let given_up = applied.iter().rev().take_while(|place| place.is_none() && is_out_of_time).count();
    let due = &applied[..ids.len() - given_up];
    ensure!(
        due.iter().all(Option::is_some) && due.is_sorted(),
        "queued: {node} stopped gracefully, and its queued writes {ids:?} are at {applied:?}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::check;
    use crate::checks::history::History;
    use crate::checks::invariants::tests::{applied, write};

    #[test]
    fn queued_writes_that_are_lost_or_out_of_order_are_found() {
        let mut history = History::default();
        let first = write(&mut history);
        let second = write(&mut history);
        applied(&mut history, 7, &[second]);
        assert!(check("n1", &[first, second], false, history.operations()).is_err());
        assert!(check("n1", &[first, second], true, history.operations()).is_err());
        assert!(check("n1", &[second, first], false, history.operations()).is_err());
        assert!(check("n1", &[second, first], true, history.operations()).is_ok());
        applied(&mut history, 8, &[second, first]);
        assert!(check("n1", &[first, second], false, history.operations()).is_err());
        assert!(check("n1", &[second, first], false, history.operations()).is_ok());
    }
}
