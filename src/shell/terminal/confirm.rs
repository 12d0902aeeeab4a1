//! Asks the user at the terminal for confirmation before data is replaced.

use crate::error::Error;
use rqlite_base::escape;
use rqlite_base::sql::{Class, Verb, classify, words};

/// Fails if `statement` updates or deletes all rows of a table, unless the user says that this is meant.
pub(crate) fn confirm_all_rows(statement: &str) -> Result<(), Error> {
    all_rows_warning(statement).map_or(Ok(()), |warning| confirm(&format!("{warning} Continue?")))
}

fn all_rows_warning(statement: &str) -> Option<String> {
    let (verb, table) = match classify(statement) {
        Class::Write(Verb::Update, Some(table)) => ("changes", table),
        Class::Write(Verb::Delete, Some(table)) => ("deletes", table),
        _ => return None,
    };
    let mut depth = 0;
    for word in words(statement) {
        depth += i32::from(word.is("(")) - i32::from(word.is(")"));
        if depth == 0 && word.is("WHERE") {
            return None;
        }
    }
    Some(format!("This has no WHERE, so it {verb} all rows of {}.", escape::line(&table)))
}

/// Fails unless the user answers yes.
pub(crate) fn confirm(question: &str) -> Result<(), Error> {
    prompt(&format!("{question} [y/N] "), |typed| matches!(typed, "y" | "Y" | "yes" | "Yes" | "YES"))
}

/// Fails unless the user types one of the `words`. The prompt asks for the first.
pub(crate) fn confirm_by_word(warning: &str, words: &[&str]) -> Result<(), Error> {
    let question = format!("{warning} Type {} to continue: ", words[0]);
    prompt(&question, |typed| words.iter().any(|word| typed.eq_ignore_ascii_case(word)))
}

fn prompt(question: &str, confirms: impl Fn(&str) -> bool) -> Result<(), Error> {
    let typed = rustyline::DefaultEditor::new().and_then(|mut editor| editor.readline(question));
    if typed.is_ok_and(|typed| confirms(typed.trim())) { Ok(()) } else { Err(Error::NotConfirmed) }
}

#[cfg(test)]
mod tests {
    use super::all_rows_warning;

    #[test]
    fn only_the_statement_s_own_where_counts() {
        for (statement, is_warned) in [
            ("delete from t", true),
            ("UPDATE t SET a = (SELECT 1 FROM u WHERE b), c = 'where' -- WHERE", true),
            ("WITH old AS (SELECT 1 WHERE 1) DELETE FROM t RETURNING \"where\"", true),
            ("UPDATE t SET a = (1) where b", false),
            ("INSERT INTO t VALUES(1) ON CONFLICT DO UPDATE SET a = 2", false),
            ("CREATE TRIGGER g AFTER INSERT ON t BEGIN DELETE FROM u; END", false),
            ("EXPLAIN DELETE FROM t", false),
        ] {
            assert_eq!(all_rows_warning(statement).is_some(), is_warned, "{statement}");
        }
    }
}
