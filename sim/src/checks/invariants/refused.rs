//! A refused operation never takes effect: a failed transaction or a failed load of SQL text leaves nothing behind, and
//! a refused load changes nothing. The same holds for a load whose client sent only a part of the body.
//!
//! Source: `docs/reference/backup-and-restore.md`.

use crate::checks::operations::{Index, Operation, Outcome, Work};
use crate::database::ops::OpId;

/// Checks at a refusal that the operation hasn't been applied.
pub fn check(id: OpId, applied: Option<Index>) -> Result<(), String> {
    match applied {
        None => Ok(()),
        Some(index) => Err(format!("refused: operation {id} was refused but applied at {index}")),
    }
}

/// Checks an operation when it is first seen in the database: a client asked for it, and it wasn't refused.
pub fn check_applied(id: OpId, operation: Option<&Operation>) -> Result<(), String> {
    match operation {
        None => Err(format!("refused: operation {id} was applied, but nobody asked for it")),
        Some(Operation { work: Work::BadLoad, .. }) => {
            Err(format!("refused: the load of operation {id} was applied although it is bad"))
        }
        Some(Operation { outcome: Outcome::Refused, .. }) => {
            Err(format!("refused: operation {id} was applied after it was refused"))
        }
        Some(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::Work;
    use crate::checks::history::History;
    use crate::checks::invariants::tests::{applied, write};

    #[test]
    fn a_refused_operation_that_happens_is_found() {
        let mut history = History::default();
        let first = write(&mut history);
        applied(&mut history, 7, &[first]);
        history.refuse(first);
        assert!(history.violation().unwrap().starts_with("refused: operation 1 was refused but"));

        let mut history = History::default();
        let first = write(&mut history);
        history.refuse(first);
        applied(&mut history, 7, &[first]);
        assert!(history.violation().unwrap().starts_with("refused: operation 1 was applied after"));
    }

    #[test]
    fn a_bad_load_that_happens_and_a_row_from_nowhere_are_found() {
        let mut history = History::default();
        let load = history.call(Work::BadLoad);
        applied(&mut history, 7, &[load]);
        assert!(history.violation().unwrap().contains("is bad"));

        let mut history = History::default();
        applied(&mut history, 7, &[3]);
        assert!(history.violation().unwrap().contains("nobody asked"));
    }
}
