//! The line editor of the interactive shell: multi-line statements, completion, and the command history.
//!
//! The history is in `~/.rqlite_history`, as in rqlite, whose plain lines can be read too. It is saved after each
//! statement, so that two shells don't lose each other's lines.

use std::borrow::Cow;
use std::io;
use std::path::PathBuf;

use rustyline::completion::{Completer, Pair};
use rustyline::error::ReadlineError;
use rustyline::highlight::{CmdKind, Highlighter};
use rustyline::hint::Hinter;
use rustyline::history::FileHistory;
use rustyline::validate::Validator;
use rustyline::{CompletionType, Config, Context, Helper};

use crate::command::{self, Line};
use crate::connection::client::Client;
use crate::error::Error;
use crate::terminal::completion::Completion;
use crate::terminal::highlight;
use rqlite_base::sql::Splitter;

/// Number of statements that are kept by default, as in rqlite.
const HISTORY_SIZE: usize = 1000;

/// What comes next from the input.
pub(crate) enum Next {
    /// One or more lines.
    Text(String),
    /// Ctrl-C was pressed.
    Cancelled,
    End,
}

pub(crate) struct Editor {
    editor: rustyline::Editor<EditorHelper, FileHistory>,
    /// `None`: there is no home directory, or the user wants no history.
    history: Option<PathBuf>,
}

impl Editor {
    /// Returns `None` if the terminal can't be used.
    pub(crate) fn open(client: Client) -> Option<Editor> {
        let home = std::env::var_os("HOME").filter(|home| !home.is_empty());
        let path = home.map(|home| PathBuf::from(home).join(".rqlite_history"));
        let size = history_size(std::env::var("RQLITE_HISTFILESIZE").ok().as_deref());
        let config = Config::builder().max_history_size(size).ok()?.completion_type(CompletionType::List).build();
        let history = FileHistory::with_config(&config);
        let mut editor = rustyline::Editor::with_history(config, history).ok()?;
        editor.set_helper(Some(EditorHelper(Completion::new(client))));
        // Errors are ignored: the shell works without a history too.
        let history = match path {
            Some(path) if size == 0 => {
                let _ = std::fs::remove_file(path);
                None
            }
            Some(path) => {
                let _ = editor.load_history(&path);
                Some(path)
            }
            None => None,
        };
        Some(Editor { editor, history })
    }

    /// Waits until the user has typed whole statements or a command.
    pub(crate) fn next(&mut self, prompt: &str) -> Result<Next, Error> {
        let mut text = String::new();
        while text.is_empty() || !is_complete(&text) {
            let read = match text.as_str() {
                "" => self.editor.readline(prompt),
                begun => self.editor.readline(&continuation(prompt, begun)),
            };
            match read {
                Ok(line) => text += &(line + "\n"),
                Err(ReadlineError::Interrupted) => return Ok(Next::Cancelled),
                // Ctrl-D discards an unfinished statement. At an empty prompt, it ends the shell.
                Err(ReadlineError::Eof) if !text.is_empty() => return Ok(Next::Cancelled),
                Err(ReadlineError::Eof) => return Ok(Next::End),
                Err(ReadlineError::Io(error)) => return Err(Error::Output(error)),
                Err(error) => return Err(Error::Output(io::Error::other(error))),
            }
        }
        if !text.trim().is_empty() {
            // The text runs even if it can't be added to the history.
            let _ = self.editor.add_history_entry(text.trim());
            if let Some(path) = &self.history {
                let _ = self.editor.append_history(path);
            }
        }
        Ok(Next::Text(text))
    }
}

/// The editor's callbacks for completion and highlighting.
struct EditorHelper(Completion);

impl Helper for EditorHelper {}

impl Completer for EditorHelper {
    type Candidate = Pair;

    fn complete(&self, line: &str, at: usize, context: &Context<'_>) -> rustyline::Result<(usize, Vec<Pair>)> {
        self.0.complete(line, at, context)
    }
}

impl Hinter for EditorHelper {
    type Hint = String;
}

impl Highlighter for EditorHelper {
    fn highlight<'l>(&self, line: &'l str, _at: usize) -> Cow<'l, str> {
        highlight::sql(line).into()
    }

    fn highlight_char(&self, _line: &str, _at: usize, _kind: CmdKind) -> bool {
        true
    }
}

impl Validator for EditorHelper {}

/// Returns the prompt for the next line of an unfinished statement, which is as wide as the first prompt. If a quote or
/// a comment is open, the prompt shows the characters that opened it.
fn continuation(prompt: &str, text: &str) -> String {
    let mut splitter = Splitter::for_input();
    splitter.push(text.as_bytes());
    while splitter.next_statement().is_some() {}
    let open = splitter.open_quote().map(String::from).unwrap_or_default();
    format!("{:>1$}", format!("{open}...> "), prompt.chars().count())
}

fn is_complete(text: &str) -> bool {
    let mut splitter = Splitter::for_input();
    for line in text.lines() {
        match command::parse(line, &splitter) {
            Line::Sql => {}
            // The session reports this error.
            Line::Misplaced(_) => return true,
            _ => continue,
        }
        splitter.push(line.as_bytes());
        splitter.push(b"\n");
        while splitter.next_statement().is_some() {}
    }
    splitter.is_between_statements()
}

fn history_size(text: Option<&str>) -> usize {
    let number = text.and_then(|text| text.trim().parse::<i64>().ok());
    number.map_or(HISTORY_SIZE, |number| usize::try_from(number).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::{continuation, history_size, is_complete};

    #[test]
    fn enter_runs_whole_statements() {
        for text in
            ["", "SELECT 1;", ".tables", "exit", "a;\nb;", ".mode csv\nSELECT 1;", "-- comment", "SELECT 1\n.help"]
        {
            assert!(is_complete(text), "{text}");
        }
        for text in ["SELECT 1", "SELECT 1; SELECT", "SELECT ';", "SELECT '\n.tables", ".mode csv\nSELECT 1"] {
            assert!(!is_complete(text), "{text}");
        }
    }

    #[test]
    fn the_next_line_of_a_statement_has_a_prompt() {
        check("SELECT 1\n", "        ...> ");
        check("SELECT 1; SELECT 'a;\nb\n", "       '...> ");
        check("SELECT 1 /* why\n", "       /...> ");

        #[track_caller]
        fn check(text: &str, want: &str) {
            assert_eq!(continuation("localhost:1> ", text), want);
        }
    }

    #[test]
    fn the_size_of_the_history_is_the_environments() {
        let sizes = [None, Some("x"), Some("100"), Some("0"), Some("-5")].map(history_size);
        assert_eq!(sizes, [1000, 1000, 100, 0, 0]);
    }
}
