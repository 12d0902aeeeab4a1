//! Asks the user at the terminal for confirmation before data is replaced.

use super::error::Error;

/// Fails unless the user answers yes.
pub(crate) fn confirm(question: &str) -> Result<(), Error> {
    prompt(&format!("{question} [y/N] "), |typed| matches!(typed, "y" | "Y" | "yes" | "Yes" | "YES"))
}

/// Fails unless the user types `word`.
pub(crate) fn confirm_by_word(warning: &str, word: &str) -> Result<(), Error> {
    prompt(&format!("{warning} Type {word} to continue: "), |typed| typed.eq_ignore_ascii_case(word))
}

fn prompt(question: &str, confirms: impl Fn(&str) -> bool) -> Result<(), Error> {
    let typed = rustyline::DefaultEditor::new().and_then(|mut editor| editor.readline(question));
    if typed.is_ok_and(|typed| confirms(typed.trim())) { Ok(()) } else { Err(Error::NotConfirmed) }
}
