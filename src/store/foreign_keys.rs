//! Refuses a transaction that switches off foreign keys, because SQLite ignores that pragma inside of one.
//!
//! Migration tools rebuild a table like this: switch off foreign keys, fill a new table, drop the old one, and rename the
//! new one. If the pragma had no effect, `DROP TABLE` would delete rows of other tables, and nobody would be told.
//!
//! The leader decides this before the request gets into the log. So nodes of all versions do the same, also when they apply
//! old entries again.

use super::{Error, Store};
use rqlite_base::sql::{Class, classify, statements};
use rqlite_import::foreign_keys::switched_to;
use rqlite_storage::command::Statements;
use rqlite_storage::db::SqlError;

const PRAGMA: &str = "foreign_keys";

const REFUSAL: &str = "PRAGMA foreign_keys=OFF has no effect in a transaction, and DROP TABLE would delete rows of other tables. \
                       Nothing was run. Send the statements as SQL text to /db/load, or without a transaction";

impl Store {
    /// Fails if the pragma would switch off foreign keys, but comes in a transaction. `is_transaction`: all statements run
    /// in one.
    pub fn check_foreign_keys(&self, statements: &Statements, is_transaction: bool) -> Result<(), Error> {
        // Few requests name the pragma.
        if !statements.texts().any(names_pragma) {
            return Ok(());
        }
        let are_enforced = self.parts.observed.lock().foreign_keys;
        if is_ignored(statements.texts(), is_transaction, are_enforced) {
            Err(SqlError::misuse(REFUSAL).into())
        } else {
            Ok(())
        }
    }
}

fn names_pragma(sql: &str) -> bool {
    let sql = sql.as_bytes();
    let is_there = |at: usize| {
        let start = at.checked_sub("foreign".len());
        start
            .and_then(|start| sql.get(start..start + PRAGMA.len()))
            .is_some_and(|name| name.eq_ignore_ascii_case(PRAGMA.as_bytes()))
    };
    memchr::memchr_iter(b'_', sql).any(is_there)
}

/// Whether a pragma that switches off foreign keys is ignored. `are_enforced`: foreign keys are on before the request.
fn is_ignored<'a>(texts: impl Iterator<Item = &'a str>, is_transaction: bool, mut are_enforced: bool) -> bool {
    let mut has_begun = is_transaction;
    for statement in texts.flat_map(statements) {
        match (switched_to(statement), classify(statement)) {
            (Some(false), _) if has_begun && are_enforced => return true,
            (Some(is_on), _) if !has_begun => are_enforced = is_on,
            (_, Class::Begin | Class::Savepoint(_)) => has_begun = true,
            (_, Class::Commit | Class::Rollback) => has_begun = is_transaction,
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pragmas_that_sqlite_ignores() {
        let rebuild = ["PRAGMA foreign_keys=OFF", "DROP TABLE users", "PRAGMA foreign_keys=ON"];
        check(&rebuild, true, true);
        check(&rebuild, false, false);
        check(&["PRAGMA main.Foreign_Keys('no');\nDROP TABLE users;"], true, true);
        check(&["\u{feff}PRAGMA [foreign_keys] == `off`", "DROP TABLE users"], true, true);
        check(&["PRAGMA foreign_keys = 1", "DROP TABLE users"], true, false);
        check(&["PRAGMA foreign_keys", "INSERT INTO t VALUES('PRAGMA foreign_keys=OFF;')"], true, false);
        check(&["BEGIN; PRAGMA foreign_keys=0; DROP TABLE users; COMMIT"], false, true);
        check(&["PRAGMA foreign_keys=0; BEGIN; PRAGMA foreign_keys=0; DROP TABLE users; COMMIT"], false, false);
        check(&["BEGIN", "COMMIT", "PRAGMA foreign_keys=OFF"], false, false);

        #[track_caller]
        fn check(texts: &[&str], is_transaction: bool, want: bool) {
            assert_eq!(is_ignored(texts.iter().copied(), is_transaction, true), want, "{texts:?}");
            // If they are off already, nothing is ignored.
            assert!(!is_ignored(texts.iter().copied(), is_transaction, false), "{texts:?}");
            assert_eq!(texts.iter().any(|text| names_pragma(text)), texts.concat().to_lowercase().contains(PRAGMA));
        }
    }
}
