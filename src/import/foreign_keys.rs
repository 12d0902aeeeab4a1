//! Makes `PRAGMA foreign_keys=OFF` take effect in a load. A SQL text is loaded in one transaction, and SQLite ignores
//! this pragma inside a transaction, so it works only at the beginning of the text. If it were ignored, a `DROP TABLE`
//! after it would silently delete rows of other tables.
//!
//! Migration tools write the pragma before they rebuild a table, often after statements that add a column or an index.
//! Such statements do the same with and without foreign keys, so the pragma can be moved before them. If another
//! statement of the text may need foreign keys, the text is refused.

use super::Error;
pub use rqlite_base::sql::flag::{is_on, is_on_in_load, switched_to};
use rqlite_base::sql::{Class, Pragma, Verb, classify};

/// Finds out whether a text switches foreign keys off too late.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PragmaCheck {
    /// Whether the loading transaction enforces foreign keys.
    are_enforced: bool,
    /// Whether the text's own pragmas ask for foreign keys at the current statement.
    are_wanted: bool,
    /// Whether the text has had only pragmas and `BEGIN` so far.
    is_beginning: bool,
    /// The line of the first pragma that comes too late.
    late: Option<usize>,
    /// The line of the first statement that may need foreign keys.
    needs_them: Option<usize>,
    /// The line of the first pragma whose value a load would read differently than SQLite.
    misread: Option<usize>,
}

impl PragmaCheck {
    /// `are_enforced`: whether the cluster enforces foreign keys.
    pub(crate) fn new(are_enforced: bool) -> PragmaCheck {
        PragmaCheck {
            are_enforced,
            are_wanted: are_enforced,
            is_beginning: true,
            late: None,
            needs_them: None,
            misread: None,
        }
    }

    pub(crate) fn add(&mut self, line: usize, statement: &str) {
        if let Some(value) = Pragma::assigned(statement, "foreign_keys") {
            let is_on = is_on(&value);
            self.are_wanted = is_on;
            if self.is_beginning {
                self.are_enforced = is_on;
                self.misread = self.misread.or((is_on != is_on_in_load(&value)).then_some(line));
            } else if self.are_enforced && !is_on {
                self.late.get_or_insert(line);
            }
            return;
        }
        match classify(statement) {
            Class::Pragma(_) | Class::Begin | Class::Commit => return,
            Class::Write(Verb::Alter | Verb::Create, _) | Class::Select | Class::Empty => {}
            _ if self.are_enforced && self.are_wanted => {
                self.needs_them.get_or_insert(line);
            }
            _ => {}
        }
        self.is_beginning = false;
    }

    /// Whether the pragma has to move to the beginning of the text.
    pub(crate) fn must_begin_with_pragma(&self) -> Result<bool, Error> {
        if let Some(line) = self.misread {
            return Err(Error::unusable(format!(
                "line {line}: a load can't use this value of PRAGMA foreign_keys; write ON"
            )));
        }
        match (self.late, self.needs_them) {
            (None, _) => Ok(false),
            (Some(_), None) => Ok(true),
            (Some(late), Some(other)) => Err(Error::unusable(format!(
                "line {late}: PRAGMA foreign_keys=OFF has no effect here, because a text is one transaction, and DROP TABLE would \
                 delete rows of other tables. But line {other} may need foreign keys; load the two parts one after the other"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_the_pragma_has_to_be() {
        let rebuild = "PRAGMA foreign_keys=OFF;\nDROP TABLE users;\nPRAGMA main.foreign_keys('on');";
        check(true, rebuild, "Ok(false)");
        check(true, &format!("BEGIN;\nPRAGMA user_version=1;\n{rebuild}\nDELETE FROM users;"), "Ok(false)");
        check(true, &format!("ALTER TABLE posts ADD a;\n{rebuild}\nCREATE INDEX i ON users(a);"), "Ok(true)");
        check(true, &format!("DELETE FROM users;\n{rebuild}"), "line 2: PRAGMA foreign_keys=OFF has no effect here");
        check(true, &format!("ALTER TABLE posts ADD a;\n{rebuild}\nDELETE FROM users;"), "line 2: PRAGMA");
        check(true, "DELETE FROM users;\nPRAGMA \"foreign_keys\"=[no];", "line 2: PRAGMA");
        check(false, &format!("DELETE FROM users;\n{rebuild}"), "Ok(false)");
        check(false, &format!("PRAGMA foreign_keys=1;\nCREATE TABLE t(a);\n{rebuild}"), "Ok(true)");
        check(true, "DELETE FROM users;\nPRAGMA foreign_keys;", "Ok(false)");

        #[track_caller]
        fn check(are_enforced: bool, text: &str, want: &str) {
            let mut pragma_check = PragmaCheck::new(are_enforced);
            text.lines().enumerate().for_each(|(line, statement)| pragma_check.add(line + 1, statement));
            let got = pragma_check.must_begin_with_pragma();
            let got = got.map_or_else(|error| error.to_string(), |is_late| format!("Ok({is_late})"));
            assert!(got.starts_with(want), "{got}");
        }
    }
}
