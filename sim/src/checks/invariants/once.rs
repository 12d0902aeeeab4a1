//! Every operation is applied exactly once, in the order of the log.
//!
//! Source: `docs/design/known-bugs.md#s2`, `#s20`; `docs/design/hazards.md#h1` (entries that are applied again to a
//! newer file double its rows).

use crate::checks::operations::{Index, Operations};
use crate::database::ops::{Mark, OpId};

/// Checks an applied entry after which `op` is the last operation in the database. Either `op` is new, or nothing has
/// changed since it was applied.
pub fn check_applied(op: OpId, index: Index, mark: Mark, operations: &Operations) -> Result<(), String> {
    let Some(first) = operations.index_of.get(&op) else { return Ok(()) };
    match operations.states.get(first) {
        _ if index < *first => Err(format!("once: operation {op}, applied at {first}, is there at {index} already")),
        Some(then) if then.mark != mark => {
            Err(format!("once: operation {op} was applied at {first} and again by {index}: {:?}, {mark:?}", then.mark))
        }
        _ => Ok(()),
    }
}

/// Checks at the end that `ops`, as read from the database, is exactly what was applied since the last load, in the
/// order of the log.
pub fn check_end(operations: &Operations, ops: &[OpId]) -> Result<(), String> {
    let mut expected: Vec<OpId> = Vec::new();
    for op in operations.by_index.values() {
        if operations.by_id[op].work.is_load() {
            expected.clear();
        }
        expected.push(*op);
    }
    match (0..expected.len().max(ops.len())).find(|at| expected.get(*at) != ops.get(*at)) {
        None => Ok(()),
        Some(at) => Err(format!(
            "once: row {at} of ops is {:?}, the log has {:?} there ({} rows, {} expected)",
            ops.get(at),
            expected.get(at),
            ops.len(),
            expected.len()
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::invariants::tests::{state, two_writes};

    #[test]
    fn an_operation_that_is_applied_again_is_found() {
        let (mut history, [first, second]) = two_writes();
        assert_eq!(history.violation(), None);
        history.apply("n1", 9, state(&[first, second, first]));
        assert!(history.violation().unwrap().starts_with("once: operation 1"));
    }

    #[test]
    fn rows_that_are_not_the_logs_are_found() {
        let (history, [first, second]) = two_writes();
        assert!(check_end(history.operations(), &[first, second]).is_ok());
        assert!(check_end(history.operations(), &[first]).is_err());
        assert!(check_end(history.operations(), &[first, second, second]).is_err());
        assert!(check_end(history.operations(), &[second, first]).is_err());
        assert!(check_end(history.operations(), &[first, second, 99]).is_err());
    }
}
