//! Every acknowledged write is in the database. An answer with status 200 acknowledges a write, as in rqlite.

use crate::checks::operations::{Index, Operations, Outcome};
use crate::database::ops::OpId;

/// Checks at an acknowledgement that the operation was applied, and at the index that the answer names. Returns that
/// index.
pub fn check(id: OpId, reported: Option<Index>, applied: Option<Index>) -> Result<Index, String> {
    match (reported, applied) {
        (_, None) => Err(format!("acknowledged: operation {id} was acknowledged but never applied")),
        (Some(reported), Some(applied)) if reported != applied => {
            Err(format!("acknowledged: operation {id} was applied at {applied}, the answer says {reported}"))
        }
        (_, Some(applied)) => Ok(applied),
    }
}

/// Checks at the end that `ops`, as read from the database, has every acknowledged operation that no later load
/// replaced.
pub fn check_end(operations: &Operations, ops: &[OpId]) -> Result<(), String> {
    let loads = operations.by_index.iter().filter(|(_, op)| operations.by_id[op].work.is_load());
    let last_load = loads.map(|(index, _)| index).max();
    for (id, operation) in &operations.by_id {
        let is_replaced = operations.index_of.get(id).is_some_and(|index| Some(index) < last_load);
        if operation.outcome == Outcome::Acknowledged && !is_replaced && !ops.contains(id) {
            return Err(format!("acknowledged: operation {id} was acknowledged, but is not in the database"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::invariants::tests::two_writes;

    #[test]
    fn an_acknowledged_write_that_was_not_applied_is_found() {
        assert!(check(1, Some(5), None).is_err());
        assert!(check(1, Some(5), Some(6)).is_err());
        assert_eq!(check(1, None, Some(6)), Ok(6));
    }

    #[test]
    fn an_acknowledged_write_that_is_gone_is_found() {
        let (mut history, [first, second]) = two_writes();
        history.acknowledge(first, Some(7));
        assert!(check_end(history.operations(), &[first]).is_ok(), "the second is unknown");
        assert!(check_end(history.operations(), &[second]).is_err());
    }
}
