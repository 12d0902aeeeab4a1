//! Recognises the statements that begin and end transactions.

use rqlite_base::split::{Splitter, words};

/// What a statement does with the stream's transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Control {
    Begin,
    Commit,
    Rollback,
}

impl Control {
    /// `None`: the statement is any other one.
    pub(crate) fn of(sql: &str) -> Option<Self> {
        let mut words = words(sql);
        match words.next()?.to_ascii_uppercase().as_str() {
            "BEGIN" => Some(Self::Begin),
            "COMMIT" | "END" => Some(Self::Commit),
            // `ROLLBACK TO` only goes back to a savepoint.
            "ROLLBACK" if !words.any(|word| word.eq_ignore_ascii_case("to")) => Some(Self::Rollback),
            _ => None,
        }
    }
}

/// Splits a text into its statements.
pub(crate) fn statements(text: &str) -> Vec<String> {
    // Most texts are one statement, and keep their spaces: so SQLite's cache knows them again.
    if memchr::memchr(b';', text.trim_end_matches(|c: char| c == ';' || c.is_whitespace()).as_bytes()).is_none() {
        return vec![text.into()];
    }
    let mut splitter = Splitter::default();
    splitter.push(text.as_bytes());
    let mut statements = Vec::new();
    let mut add = |statement: &[u8]| {
        let statement = String::from_utf8_lossy(statement).into_owned();
        if words(&statement).any(|word| word != ";") {
            statements.push(statement);
        }
    };
    while let Some(statement) = splitter.next_statement() {
        add(statement);
    }
    if let Some(rest) = splitter.finish() {
        add(rest);
    }
    statements
}

/// Whether the number of rows that a statement has changed belongs to it. After any other one, SQLite still returns that of an earlier
/// one.
pub(crate) fn counts_rows(sql: &str) -> bool {
    let first = words(sql).next().unwrap_or_default();
    ["INSERT", "UPDATE", "DELETE", "REPLACE", "WITH"].iter().any(|word| word.eq_ignore_ascii_case(first))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_begins_and_ends_transactions() {
        for (sql, want) in [
            ("BEGIN", Some(Control::Begin)),
            ("-- now\n begin immediate transaction;", Some(Control::Begin)),
            ("END", Some(Control::Commit)),
            ("commit transaction", Some(Control::Commit)),
            ("ROLLBACK", Some(Control::Rollback)),
            ("ROLLBACK TRANSACTION TO SAVEPOINT s", None),
            ("SAVEPOINT s", None),
            ("SELECT 'BEGIN'", None),
            ("", None),
        ] {
            assert_eq!(Control::of(sql), want, "{sql}");
        }
    }

    #[test]
    fn a_text_has_as_many_statements_as_sqlite_sees() {
        for (text, want) in [
            ("SELECT 1 ; ", 1),
            ("SELECT ';'", 1),
            ("SELECT 1; -- that's all", 1),
            ("SELECT 1; SELECT 2", 2),
            ("CREATE TRIGGER t AFTER INSERT ON a BEGIN DELETE FROM b; END;", 1),
            ("a;;b;", 2),
        ] {
            assert_eq!(statements(text).len(), want, "{text}");
        }
        assert_eq!(statements("a;\nb"), ["a;", "\nb"]);
    }
}
