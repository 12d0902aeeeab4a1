//! Runs the real shell, and a node for it.

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use harness::cluster::wait_until_formed;
use harness::programs;

/// The exit code and the output of a shell.
pub struct Ran {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

/// The command that runs the shell in `directory`, which is also its home directory.
pub fn shell(directory: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(programs::rqlite());
    command
        .args(arguments)
        .current_dir(directory)
        .env("HOME", directory)
        .env_remove("RQLITE_HOST")
        .env_remove("RQLITE_HISTFILESIZE")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

/// Pipes `lines` into a shell that is connected to `address`. Each line is a command or a whole statement, and an error
/// doesn't end the shell. All output, including errors, is returned in `stdout`, with the port replaced by `PORT`.
pub fn run(directory: &Path, address: SocketAddr, arguments: &[&str], lines: &str) -> Ran {
    let port = address.port().to_string();
    let arguments = [&["-p", &port, "--keep-going"], arguments].concat();
    let (mut printed, writer) = std::io::pipe().unwrap();
    let mut command = shell(directory, &arguments);
    let mut child = command.stdout(writer.try_clone().unwrap()).stderr(writer).spawn().unwrap();
    // `command` holds the pipe's writing end, and the read below ends only when all writers are closed.
    drop(command);
    let mut stdin = child.stdin.take().unwrap();
    let ended = |line: &str| if line.starts_with('.') { format!("{line}\n") } else { format!("{line};\n") };
    let input: String = lines.lines().map(ended).collect();
    let writing = std::thread::spawn(move || {
        // This fails if the shell ends before it has read everything.
        let _ = stdin.write_all(input.as_bytes());
    });
    let mut stdout = String::new();
    printed.read_to_string(&mut stdout).unwrap();
    writing.join().unwrap();
    let code = child.wait().unwrap().code().unwrap_or(-1);
    Ran { code, stdout: stdout.replace(&format!(":{port}"), ":PORT"), stderr: String::new() }
}

/// Runs a shell that is connected to `address`, with `input` as its standard input.
pub fn run_exact(directory: &Path, address: SocketAddr, arguments: &[&str], input: &str) -> Ran {
    let port = address.port().to_string();
    finish(shell(directory, &[&["-p", &port], arguments].concat()).spawn().unwrap(), input)
}

/// Writes `input` to a shell, and waits until it exits.
pub fn finish(mut child: Child, input: &str) -> Ran {
    // This fails if the shell ends before it has read everything.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    let output = child.wait_with_output().unwrap();
    Ran {
        code: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8(output.stdout).unwrap(),
        stderr: String::from_utf8(output.stderr).unwrap(),
    }
}

/// A server with an empty database. It is killed when it goes out of scope.
pub struct Node {
    pub address: SocketAddr,
    _process: harness::node::Node,
    _directory: tempfile::TempDir,
}

impl Node {
    pub fn start() -> Node {
        Self::start_with(&[])
    }

    pub fn start_with(flags: &[&str]) -> Node {
        let directory = tempfile::tempdir().unwrap();
        let mut process = harness::node::Node::new(directory.path(), flags);
        process.spawn();
        wait_until_formed(&mut process);
        Node { address: process.http().parse().unwrap(), _process: process, _directory: directory }
    }
}
