//! Reads lines from the terminal, a pipe or the command line.

use std::io::{self, BufRead, BufReader, Read};

use tokio::sync::mpsc;

use crate::error::{Error, LENGTH_MAX};
use crate::terminal::editor::{Editor, Next};

use rqlite_base::encoding::{self, Utf8};

/// Where the shell gets its lines.
pub(crate) enum Input {
    Terminal(Box<Editor>),
    /// A thread reads the lines, so that the shell can stop waiting for the next one.
    Pipe(mpsc::Receiver<Result<String, Error>>),
    /// Arguments of the command line.
    Arguments(std::vec::IntoIter<String>),
}

impl Input {
    /// Reads from standard input.
    pub(crate) fn pipe() -> Input {
        let (sender, lines) = mpsc::channel(1);
        std::thread::spawn(move || {
            let mut stdin = io::stdin().lock();
            // PowerShell writes UTF-16, which its byte-order mark reveals. Code pages aren't detected, because that
            // needs the whole input, and the program that writes to the pipe may wait for each result first.
            let found = encoding::from_start(stdin.fill_buf().unwrap_or_default());
            match found {
                Ok(found) => pass_lines(&mut BufReader::new(Utf8::new(stdin, found)), &sender),
                Err(error) => drop(sender.blocking_send(Err(Error::Usage(error.to_string())))),
            }
        });
        Input::Pipe(lines)
    }

    /// Waits for the next text.
    pub(crate) async fn next(&mut self, prompt: &str) -> Result<Next, Error> {
        match self {
            Input::Terminal(editor) => editor.next(prompt),
            Input::Pipe(lines) => Ok(lines.recv().await.transpose()?.map_or(Next::End, Next::Text)),
            // A semicolon is added, so that a statement never continues in the next argument. The line break before it
            // ends a possible `--` comment.
            Input::Arguments(texts) => Ok(texts.next().map_or(Next::End, |text| Next::Text(text + "\n;\n"))),
        }
    }
}

fn pass_lines(reader: &mut impl BufRead, sender: &mpsc::Sender<Result<String, Error>>) {
    while let Some(line) = next_line(reader).transpose() {
        let is_error = line.is_err();
        if sender.blocking_send(line).is_err() || is_error {
            break;
        }
    }
}

/// Reads a line with its line break. `None`: the input has ended.
pub(crate) fn next_line(reader: &mut impl BufRead) -> Result<Option<String>, Error> {
    let mut line = Vec::new();
    let read = reader.take(LENGTH_MAX as u64 + 1).read_until(b'\n', &mut line);
    match read.map_err(Error::Input)? {
        0 => Ok(None),
        length if length > LENGTH_MAX => Err(Error::TooLong("line")),
        // Statements are sent as JSON, which can't carry invalid UTF-8 unchanged.
        _ => String::from_utf8(line).map(Some).map_err(|_| {
            Error::Usage(
                "a line isn't UTF-8, and the rest wasn't read; .read takes files in other encodings with --encoding"
                    .into(),
            )
        }),
    }
}
