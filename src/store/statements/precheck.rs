//! Refuses a request as a whole, before it gets into the log, if its SQL shows that running only a part of it could
//! lose data.
//!
//! When the writer refuses a statement, it continues with the next one. That isn't enough here. The statement that
//! loses the data, such as the `DROP TABLE` of a migration, is valid in itself, and may even belong to a later request.

use crate::{Error, Store};
use rqlite_base::sql::flag::switched_to;
use rqlite_base::sql::{Class, Pragma, TemporaryObjects, classify, statements};
use rqlite_db::SqlError;
use rqlite_db::command::Statements;
use rqlite_db::pragmas::ends_with_request;

/// The pragmas that are checked here, each split at its first underscore.
const PRAGMAS: [[&str; 2]; 3] = [["foreign", "_keys"], ["legacy", "_alter_table"], ["recursive", "_triggers"]];

const PRAGMA_IS_LOST: &str = "PRAGMA foreign_keys=OFF would end with this transaction, and a later DROP TABLE would delete rows of \
                              other tables. Nothing was run. Send it in one request with the statements that need it, or by itself";

const PRAGMA_IS_QUEUED: &str = "PRAGMA foreign_keys=OFF can't be queued, because the queue's transactions contain the writes of other \
                                requests too. Nothing was run. Send the statements without queue";

/// In which transaction the statements of a request run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Enclosure {
    /// In no transaction, unless they begin one themselves.
    None,
    Own,
    /// In a transaction that is shared with other queued requests.
    Shared,
}

impl Store {
    /// Fails with [`Error::Refused`] if the request must not run.
    pub fn precheck(&self, statements: &Statements, enclosure: Enclosure) -> Result<(), Error> {
        // A request with its own transaction needs no prediction: the writer sees whether a temporary object is left,
        // and can roll everything back.
        if enclosure != Enclosure::Own {
            check_temporary_objects(statements)?;
        }
        // Fast path: few requests mention one of the pragmas.
        if !statements.texts().any(names_pragma) {
            return Ok(());
        }
        if let Some(name) = unused_setting(statements.texts()) {
            return Err(Error::Refused(SqlError::lost_pragma(&name).message));
        }
        let are_enforced = self.parts.core.observed.get().applied.foreign_keys;
        match (is_lost(statements.texts(), enclosure, are_enforced), enclosure) {
            (false, _) => Ok(()),
            (true, Enclosure::Shared) => Err(Error::Refused(PRAGMA_IS_QUEUED.into())),
            (true, _) => Err(Error::Refused(PRAGMA_IS_LOST.into())),
        }
    }
}

/// Fails if the statements would leave a temporary table behind. Temporary tables don't outlast their request, and this
/// one may hold the only copy of a table that the statements drop.
fn check_temporary_objects(request: &Statements) -> Result<(), Error> {
    if !request.texts().any(TemporaryObjects::may_be_created_by) {
        return Ok(());
    }
    let mut objects = TemporaryObjects::default();
    request.texts().flat_map(statements).for_each(|statement| objects.follow(statement));
    objects.first().map_or(Ok(()), |(kind, name)| Err(Error::Refused(SqlError::outlasting(kind, name).message)))
}

fn names_pragma(sql: &str) -> bool {
    let sql = sql.as_bytes();
    let has_at = |start: usize, part: &str| {
        sql.get(start..start + part.len()).is_some_and(|found| found.eq_ignore_ascii_case(part.as_bytes()))
    };
    let is_there = |at: usize| {
        PRAGMAS
            .iter()
            .any(|[head, tail]| has_at(at, tail) && at.checked_sub(head.len()).is_some_and(|at| has_at(at, head)))
    };
    memchr::memchr_iter(b'_', sql).any(is_there)
}

/// Returns a pragma that ends with the request, and that only other pragmas follow.
fn unused_setting<'a>(texts: impl Iterator<Item = &'a str>) -> Option<String> {
    let mut unused = Vec::new();
    for statement in texts.flat_map(statements) {
        match classify(statement) {
            Class::Pragma(Pragma { name, value }) => {
                unused.retain(|other| *other != name);
                if value.is_some_and(|value| ends_with_request(&name, &value)) {
                    unused.push(name);
                }
            }
            Class::Empty => {}
            _ => unused.clear(),
        }
    }
    unused.pop()
}

/// Whether a transaction switches off foreign keys, and ends before any write has run with that setting. The client
/// then evidently expects the pragma to outlast the transaction, which it doesn't. `are_enforced` says whether foreign
/// keys are on before the request.
fn is_lost<'a>(texts: impl Iterator<Item = &'a str>, enclosure: Enclosure, mut are_enforced: bool) -> bool {
    let is_enclosed = enclosure != Enclosure::None;
    let mut has_begun = is_enclosed;
    let mut is_unused = false;
    for statement in texts.flat_map(statements) {
        match (switched_to(statement), classify(statement)) {
            (Some(false), _) if are_enforced && enclosure == Enclosure::Shared => return true,
            (Some(is_on), _) if has_begun => is_unused = are_enforced && !is_on,
            (Some(is_on), _) => are_enforced = is_on,
            (_, Class::Write(..)) => is_unused = false,
            (_, Class::Begin | Class::Savepoint(_)) => has_begun = true,
            (_, Class::Commit | Class::Rollback) if is_unused => return true,
            (_, Class::Commit | Class::Rollback) => has_begun = is_enclosed,
            _ => {}
        }
    }
    is_unused
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pragmas_that_end_before_they_are_used() {
        let rebuild = ["PRAGMA foreign_keys=OFF", "DROP TABLE users", "PRAGMA foreign_keys=ON"];
        check(&rebuild, Enclosure::None, false);
        check(&rebuild, Enclosure::Own, false);
        check(&rebuild, Enclosure::Shared, true);
        check(&["PRAGMA main.Foreign_Keys('no');\nPRAGMA defer_foreign_keys=1;"], Enclosure::Own, true);
        check(&["DROP TABLE a", "\u{feff}PRAGMA [foreign_keys] == `off`"], Enclosure::Own, true);
        check(&["PRAGMA foreign_keys=OFF", "PRAGMA foreign_keys=ON"], Enclosure::Own, false);
        check(&["PRAGMA foreign_keys", "SELECT 'PRAGMA foreign_keys=OFF;'"], Enclosure::Shared, false);
        check(&["BEGIN; PRAGMA foreign_keys=0; COMMIT; DROP TABLE users"], Enclosure::None, true);
        check(&["PRAGMA foreign_keys=0; BEGIN; PRAGMA foreign_keys=0; COMMIT"], Enclosure::None, false);
        check(&["BEGIN", "COMMIT", "PRAGMA foreign_keys=OFF"], Enclosure::None, false);

        #[track_caller]
        fn check(texts: &[&str], enclosure: Enclosure, want: bool) {
            assert_eq!(is_lost(texts.iter().copied(), enclosure, true), want, "{texts:?}");
            // If foreign keys are off already, nothing is lost.
            assert!(!is_lost(texts.iter().copied(), enclosure, false), "{texts:?}");
            assert_eq!(
                texts.iter().any(|text| names_pragma(text)),
                texts.concat().to_lowercase().contains("foreign_keys")
            );
        }
    }
}
