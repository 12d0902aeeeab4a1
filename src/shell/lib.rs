//! The shell `rqlite`: reads statements and commands, sends HTTP requests, and prints the results.
//!
//! It talks to the server only through the HTTP API. It shares some code with the server: the crate `db` checks
//! database files, and `import` decodes input files. It never holds a whole database or result in memory, and never
//! leaves an incomplete file under the name that the user gave.
//!
//! ```text
//!   input ─► interpreter ─┬► script ─► sql ─┬─────────────────────► client ⇒ server
//!   (lines)               │                 └► transaction ► hrana ► client ⇒ server   (answers before COMMIT)
//!                         └► command ─┬► backup, restore ──────────► client ⇒ server   (streamed, with progress)
//!                                     └► set               │
//!                     results ◄────────────────┘ ─► render ─► standard output, or the file that .output names
//! ```
//!
//! Source: `docs/reference/shell.md`.
// The shell isn't part of a node, so it may use clocks, files and sockets directly.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

/// Prints a line on standard error. Unlike `eprintln!`, it doesn't panic if that is a closed pipe.
macro_rules! notice {
    ($($argument:tt)*) => {
        drop(std::io::Write::write_fmt(&mut std::io::stderr(), format_args!("{}\n", format_args!($($argument)*))))
    };
}

mod args;
mod command;
mod connection;
mod error;
mod files;
mod interpreter;
mod names;
mod node_error;
mod operations;
mod output;
mod past;
mod session;
mod set;
mod settings;
mod statements;
mod terminal;

use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::sync::Arc;

pub use args::command_line;
use args::{Credentials, Options, Outcome};
use connection::client::{Client, Request};
use error::Error;
use session::{Behaviour, Session};
use settings::Mode;
use statements::source::ScriptSource;
use statements::sql;
use terminal::editor::{Editor, Next};
use terminal::input::Input;
use terminal::interrupt::{self, Interrupts};

use rqlite_os as os;

/// Runs the shell with the arguments that follow the program's name.
///
/// The exit code is 1 if the command line is wrong, or if anything fails while nobody is typing at a terminal. If a
/// signal ends the shell, the code is 128 plus the signal's number.
pub fn main(arguments: &[String]) -> ExitCode {
    let mut options = match args::parse(arguments, |name| std::env::var(name).ok()) {
        Ok(Outcome::Run(options)) => options,
        Ok(Outcome::Print(text)) => {
            let printed = std::io::stdout().write_all(text.as_bytes());
            return if printed.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
        }
        Err(error) => {
            notice!("{error}");
            return ExitCode::FAILURE;
        }
    };
    if let Some(Credentials { password: Some(password), .. }) = &options.credentials
        && !password.is_empty()
    {
        let hide = |argument: &String| argument.replace(password, "***");
        os::show_arguments(|arguments| arguments.iter().map(hide).collect());
    }
    if let Some(Credentials { user, password: password @ None }) = &mut options.credentials {
        match rpassword::prompt_password(format!("Password of {user}: ")) {
            Ok(typed) => *password = Some(typed),
            Err(error) => {
                let advice = format!("use -u {user}:PASSWORD or RQLITE_PASSWORD");
                return fail(format!("cannot ask for the password of {user}: {error}; {advice}"));
            }
        }
    }
    let client = match Client::new(&options) {
        Ok(client) => client,
        Err(error) => return fail(error),
    };
    // With a second thread, signals and idle connections are handled while this one prints results or waits for a key.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return fail(error),
    };
    let code = runtime.block_on(run(client, options));
    // Tasks that are still running needn't be waited for.
    runtime.shutdown_background();
    match code {
        Ok(code) => code,
        // Usually nobody reads the output any more, as in `rqlite | head`, so the error can't be shown either.
        Err(Error::Output(_)) => ExitCode::FAILURE,
        Err(error) => fail(error),
    }
}

fn fail(error: impl std::fmt::Display) -> ExitCode {
    notice!("ERR! {error}");
    ExitCode::FAILURE
}

async fn run(client: Client, options: Options) -> Result<ExitCode, Error> {
    let is_interactive = options.sql.is_empty() && std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
    let interrupts = Arc::new(Interrupts::default());
    interrupt::listen(&interrupts, is_interactive)?;
    let stops_at_errors = !is_interactive && !options.keep_going;
    let behaviour = Behaviour { is_interactive, confirms: is_interactive && !options.yes, stops_at_errors };
    let mut session = Session::new(client, interrupts.clone(), behaviour);
    if is_interactive {
        session.settings.mode = Mode::Box;
    } else if options.sql.is_empty() {
        session.sources.push(ScriptSource::default());
    }

    let editor = if is_interactive { Editor::open(session.client.clone()) } else { None };
    let mut input = match editor {
        Some(editor) => Input::Terminal(Box::new(editor)),
        None if options.sql.is_empty() => Input::pipe(),
        None => Input::Arguments(options.sql.into_iter()),
    };
    if is_interactive {
        let greeted = tokio::select! {
            biased;
            code = interrupts.wait() => return Ok(ExitCode::from(code)),
            greeted = greet(&mut session) => greeted,
        };
        if let Err(error) = greeted {
            session.report(error)?;
            return Ok(ExitCode::FAILURE);
        }
    }

    let mut has_ended = false;
    while !has_ended && !session.is_over() {
        let prompt = session.prompt();
        let next = tokio::select! {
            biased;
            code = interrupts.wait(), if !is_interactive => return Ok(ExitCode::from(code)),
            next = input.next(&prompt) => next?,
        };
        interrupts.clear();
        let run = async {
            match &next {
                Next::Text(text) => session.run(text).await,
                Next::Cancelled => Ok(()),
                Next::End => session.run_rest().await,
            }
        };
        let ran = tokio::select! {
            biased;
            code = interrupts.wait() => {
                if !is_interactive {
                    return Ok(ExitCode::from(code));
                }
                Err(Error::Interrupted)
            }
            ran = run => ran,
        };
        if let Err(error) = ran {
            session.report(error)?;
            session.script.drop_statement();
            while is_interactive && !session.sources.is_empty() {
                sql::end_source(&mut session).await?;
            }
            has_ended = !is_interactive;
        }
        has_ended |= matches!(next, Next::End);
    }
    while !session.sources.is_empty() {
        sql::end_source(&mut session).await?;
    }
    session.finish().await?;
    if is_interactive {
        session.print("bye~\n")?;
        return Ok(ExitCode::SUCCESS);
    }
    Ok(if session.has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Sends the first request and prints the welcome text. Any response is accepted, even if this user may not see
/// /status.
async fn greet(session: &mut Session) -> Result<(), Error> {
    let response = session.client.send(Request::get("status")).await?;
    let version = response.version.clone().unwrap_or_else(|| "unknown".to_string());
    // The body must be read to its end, so that the connection can be used again.
    let status: serde_json::Value = serde_json::from_slice(&response.collect().await?).unwrap_or_default();
    let version = match status["build"]["release"].as_str() {
        Some(release) => {
            format!("release {} (Rust, for rqlite {version})", rqlite_base::escape::screen(release))
        }
        None => format!("version {version}"),
    };
    let url = session.client.url(session.client.host());
    session.print(&format!(
        "Welcome to the rqlite CLI.\nEnter \".help\" for usage hints.\nConnected to {url} running {version}\n"
    ))
}
