//! Writes the man pages and the shell completions of both programs into the directory that the argument names. `cargo
//! xtask dist` runs this.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::fs::File;
use std::path::PathBuf;

use clap::{Arg, ArgAction, Command};
use clap_complete::{Shell, generate_to};
use clap_mangen::Man;
use rqlite::config::flags::FLAGS;
use rqlite::config::go_flag::Default;

fn main() -> std::io::Result<()> {
    let directory = PathBuf::from(std::env::args().nth(1).expect("the argument is a directory"));
    std::fs::create_dir_all(&directory)?;
    for mut command in [rqlite::shell::command_line(), server()] {
        let name = command.get_name().to_string();
        command = command.version(env!("CARGO_PKG_VERSION"));
        Man::new(command.clone()).render(&mut File::create(directory.join(format!("{name}.1")))?)?;
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            generate_to(shell, &mut command, &name, &directory)?;
        }
    }
    Ok(())
}

/// Describes the server's flags as a clap command. The server accepts each flag with one dash or with two.
fn server() -> Command {
    let flags = FLAGS.iter().map(|flag| {
        let argument = Arg::new(flag.name).long(flag.name).help(flag.help);
        let (value, default) = match flag.default {
            Default::Bool(_) => return argument.action(ArgAction::SetTrue),
            Default::Text(text) => ("TEXT", text.to_string()),
            Default::Int(number) => ("NUMBER", number.to_string()),
            Default::Uint64(number) => ("NUMBER", number.to_string()),
            Default::Duration(duration) => ("DURATION", duration.to_string()),
        };
        let argument = argument.value_name(value);
        // clap accepts only `'static` strings. Leaking is harmless, because this program ends soon.
        if default.is_empty() { argument } else { argument.default_value(&*default.leak()) }
    });
    Command::new("rqlited")
        .about("The server of rqlite, a distributed SQLite database")
        .disable_version_flag(true)
        .args(flags)
        .arg(Arg::new("directory").value_name("DIRECTORY").required(true).help("Where the node keeps its data"))
}
