//! The database equals the result of running the same operations in plain SQLite, in the order of the log.
//!
//! The model doesn't know an entry's time and randomness, so it leaves out the columns that hold them (in the table
//! `noise`). [`super::replay`] checks that they are the same whenever the entry is applied.
//!
//! Requests that share a transaction must not notice it either (`docs/design/hazards.md#h4`).

use std::ops::Bound::{Excluded, Included};

use rusqlite::Connection;

use crate::checks::operations::{Index, Operations, Work};
use crate::database::content;
use crate::database::execute::execute;
use crate::database::scratch::{Database, Scratch};

/// A database in plain SQLite, at some index of the log.
pub struct Model {
    database: Database,
    index: Index,
}

impl Model {
    /// The database before the first entry.
    pub fn new(scratch: &Scratch) -> Self {
        Self { database: scratch.open(b"").expect("an empty file is a database"), index: 0 }
    }

    /// Brings the model to `index`. To go back, it begins again with an empty database.
    fn advance(&mut self, operations: &Operations, scratch: &Scratch, index: Index) -> rusqlite::Result<()> {
        if index < self.index {
            *self = Self::new(scratch);
        }
        for (_, op) in operations.by_index.range((Excluded(self.index), Included(index))) {
            match &operations.by_id[op].work {
                Work::Execute { statements, transaction } => {
                    execute(&self.database.connection, statements, *transaction)?;
                }
                Work::Load { file, .. } => self.database = scratch.open(file)?,
                Work::BadLoad => unreachable!("the invariant `refused` ends the run before"),
            }
        }
        self.index = index;
        Ok(())
    }
}

/// Checks that the database `found`, which says that it is at `index`, has the model's content.
pub fn check(
    model: &mut Model,
    operations: &Operations,
    scratch: &Scratch,
    index: Index,
    found: &Connection,
) -> Result<(), String> {
    let mut both = || {
        model.advance(operations, scratch, index)?;
        Ok((content::deterministic_hash(&model.database.connection)?, content::deterministic_hash(found)?))
    };
    match both() {
        Ok((expected, found)) if expected == found => Ok(()),
        Ok((expected, found)) => Err(format!("model: at {index} the model is {expected:016x}, found {found:016x}")),
        Err::<_, rusqlite::Error>(error) => Err(format!("model: at {index}: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::history::History;
    use crate::checks::invariants::tests::applied;
    use crate::database::execute::statement;
    use crate::database::ops::OpId;

    fn insert(history: &mut History, value: i64) -> OpId {
        let insert = statement("INSERT INTO t VALUES (?)", vec![value.into()]);
        history.call(Work::Execute { statements: vec![insert], transaction: true })
    }

    #[test]
    fn a_state_that_plain_sqlite_would_not_make_is_found() {
        let scratch = Scratch::new();
        let mut history = History::default();
        let create = statement("CREATE TABLE t(a)", vec![]);
        let first = history.call(Work::Execute { statements: vec![create], transaction: true });
        let (second, third) = (insert(&mut history, 1), insert(&mut history, 2));
        applied(&mut history, 4, &[first]);
        applied(&mut history, 5, &[first, second]);
        applied(&mut history, 6, &[first, second, third]);

        let found = scratch.open(b"").unwrap();
        found.connection.execute_batch("CREATE TABLE t(a); INSERT INTO t VALUES (1)").unwrap();
        let mut model = Model::new(&scratch);
        let mut check = |index| check(&mut model, history.operations(), &scratch, index, &found.connection);
        assert_eq!(check(5), Ok(()));
        assert!(check(6).is_err());
        assert!(check(4).is_err());
        assert_eq!(check(5), Ok(()));
        found.connection.execute_batch("UPDATE t SET a = '1'").unwrap();
        assert!(check(5).is_err());
    }
}
