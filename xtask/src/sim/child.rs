//! Runs the simulation in a child process.

use std::collections::VecDeque;
use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

/// Number of lines at the end of a child's output that are kept. All results are among them.
const LINES_MAX: usize = 4_000;
/// A child that runs longer than this is considered hung, and is killed.
const RUN_TIME_MAX: Duration = Duration::from_secs(300);

/// The exit status and the output of a child that has ended.
pub struct Ended {
    pub status: std::process::ExitStatus,
    /// The last lines of its output.
    pub lines: Vec<String>,
    pub errors: Vec<String>,
}

impl Ended {
    /// The last line, which says how the run went.
    pub fn verdict(&self) -> Option<&str> {
        self.lines.last().map(String::as_str)
    }
}

/// Runs `binary` to its end.
pub fn run(binary: &Path, arguments: &[String]) -> anyhow::Result<Ended> {
    let mut command = Command::new(binary);
    command.args(arguments);
    wait_for(command, RUN_TIME_MAX)
}

/// Runs `command` to its end, or kills it after `limit`. The time for which it waits for a processor doesn't count, so
/// that a busy machine doesn't make a seed fail.
pub fn wait_for(mut command: Command, limit: Duration) -> anyhow::Result<Ended> {
    command.env("RUST_BACKTRACE", "0").stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().with_context(|| format!("{:?} can't be started", command.get_program()))?;
    // Read both pipes while the child runs, or it would wait forever when one is full.
    let stdout = last_lines(child.stdout.take().context("piped")?);
    let stderr = last_lines(child.stderr.take().context("piped")?);
    let started = Instant::now();
    let status = loop {
        match child.try_wait()? {
            Some(status) => break status,
            None if started.elapsed() > limit && started.elapsed() > limit + time_in_line(child.id()) => {
                child.kill()?;
                child.wait()?;
                bail!("still running after {limit:?}");
            }
            None => thread::sleep(Duration::from_millis(5)),
        }
    };
    let lines = |read: thread::JoinHandle<Vec<String>>| read.join().expect("reading lines doesn't panic");
    Ok(Ended { status, lines: lines(stdout), errors: lines(stderr) })
}

/// Returns for how long the threads of a process have waited for a processor. Only Linux tells that.
fn time_in_line(process: u32) -> Duration {
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    let statistics = threads.filter_map(|thread| fs::read_to_string(thread.path().join("schedstat")).ok());
    statistics.filter_map(|numbers| numbers.split(' ').nth(1)?.parse().ok()).map(Duration::from_nanos).sum()
}

/// Starts a thread that reads a child's output until it ends, and returns the last lines.
fn last_lines(output: impl Read + Send + 'static) -> thread::JoinHandle<Vec<String>> {
    thread::spawn(move || {
        let mut lines = VecDeque::new();
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            lines.push_back(line);
            if lines.len() > LINES_MAX {
                lines.pop_front();
            }
        }
        lines.into()
    })
}
