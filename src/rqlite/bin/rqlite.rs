//! The program `rqlite`: the interactive shell. See `rqlite::shell`.
#![allow(clippy::disallowed_methods)]

use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args_os().skip(1).map(|arg| arg.to_string_lossy().into_owned()).collect();
    rqlite::shell::main(&arguments)
}
