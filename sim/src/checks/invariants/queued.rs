//! On a graceful shutdown, a node first flushes its queued writes, in the order of the queue. [`super::once`] checks
//! that each of them is applied only once.
//!
//! Source: `docs/guide/http-api.md#queued-writes`.

use crate::checks::operations::{Index, Operations};
use crate::database::ops::OpId;

/// Checks that all writes `ids`, which `node` had queued before it stopped, were applied in this order.
pub fn check(node: &str, ids: &[OpId], operations: &Operations) -> Result<(), String> {
    let place = |id: &OpId| {
        let index = *operations.index_of.get(id)?;
        Some((index, operations.by_index[&index].iter().position(|op| op == id)?))
    };
    let applied: Vec<Option<(Index, usize)>> = ids.iter().map(place).collect();
    ensure!(
        applied.iter().all(Option::is_some) && applied.is_sorted(),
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
        assert!(check("n1", &[first, second], history.operations()).is_err());
        applied(&mut history, 8, &[second, first]);
        assert!(check("n1", &[first, second], history.operations()).is_err());
        assert!(check("n1", &[second, first], history.operations()).is_ok());
    }
}
