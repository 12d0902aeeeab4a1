//! Asks somebody at the terminal before data is replaced.

use super::error::Error;

/// Asks somebody at the terminal, and fails unless the answer is yes.
pub(crate) fn confirm(question: &str) -> Result<(), Error> {
    let answer = rustyline::DefaultEditor::new().and_then(|mut editor| editor.readline(&format!("{question} [y/N] ")));
    match answer.as_deref().map(str::trim) {
        Ok("y" | "Y" | "yes" | "Yes" | "YES") => Ok(()),
        _ => Err(Error::Usage("nothing was changed".into())),
    }
}

/// Asks somebody at the terminal to type `word`, and fails if something else comes.
pub(crate) fn confirm_by_word(what: &str, word: &str) -> Result<(), Error> {
    let question = format!("{what} Type {word} to go on: ");
    let answer = rustyline::DefaultEditor::new().and_then(|mut editor| editor.readline(&question));
    match answer.as_deref().map(str::trim) {
        Ok(typed) if typed.eq_ignore_ascii_case(word) => Ok(()),
        _ => Err(Error::Usage("nothing was changed".into())),
    }
}
