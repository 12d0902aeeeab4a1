//! Runs test programs in parallel. Tests of real processes spend most of their time waiting, so a single test program
//! would leave the cores idle.
//!
//! ```text
//! limits │ it ─────────────────────────────
//!        │ guides │ engine │ shell │ units
//! the simulation, with a low priority ──────
//! ```
//!
//! The simulation has its own clock, so its results don't change if it has to wait for the CPU. The programs don't
//! compete for ports: only `guides` uses fixed ports, and the harness gives different ports to all other programs.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::anyhow;

use super::programs::Program;
use super::times::{self, Times};
use crate::step::minutes;

/// The programs that take longest. They start first, in this order.
const LONGEST: [&str; 6] =
    ["sim::it", "rqlite::it", "rqlite::guides", "rqlite::engine", "rqlite::shell", "rqlite-db::rqlite_db"];

/// The program whose tests measure time and memory, and put the machine under load. Only the simulation runs at the
/// same time.
const EXCLUSIVE: &str = "rqlite::limits";

/// How many other programs run at a time. Each one runs as many tests at a time as there are cores.
const WORKERS: usize = 2;

/// What happens to the programs that haven't started when one fails.
#[derive(Clone, Copy, PartialEq)]
pub enum OnFailure {
    Stop,
    Continue,
}

/// Whether several programs may run at the same time.
#[derive(Clone, Copy, PartialEq)]
pub enum Order {
    Parallel,
    /// This takes longer, but no test waits for the CPU because of another program, so their times are comparable.
    OneByOne,
}

pub struct Outcome {
    /// The times of all tests that have ended, including those that have failed.
    pub times: Times,
    pub result: anyhow::Result<()>,
}

/// Runs the programs, and prints their output.
pub fn run(programs: &[Program], order: Order, on_failure: OnFailure) -> Outcome {
    let is_watched = |program: &Program| {
        program.arguments.iter().any(|flag| flag == "--nocapture" || flag == "--no-capture" || flag == "--list")
    };
    let failures = Failures { on_failure, names: Mutex::default() };
    let times = Mutex::new(Times::default());
    if order == Order::OneByOne || programs.len() == 1 || programs.iter().any(is_watched) {
        failures.run_queue(&Mutex::new(programs.iter()), |program| run_timed(program, &times, run_watched));
    } else {
        run_in_parallel(programs, &failures, |program| run_timed(program, &times, run_captured));
    }
    let names = failures.names.into_inner().expect("no worker panics");
    Outcome {
        times: times.into_inner().expect("no worker panics"),
        result: if names.is_empty() { Ok(()) } else { Err(anyhow!("tests failed in {}", names.join(", "))) },
    }
}

fn run_in_parallel(
    programs: &[Program],
    failures: &Failures,
    start: impl Fn(&Program) -> io::Result<ExitStatus> + Sync,
) {
    let mut programs: Vec<&Program> = programs.iter().collect();
    programs.sort_by_key(|program| LONGEST.iter().position(|name| *name == program.name()).unwrap_or(LONGEST.len()));
    let (simulated, real): (Vec<_>, Vec<_>) = programs.into_iter().partition(|program| is_simulated(program));
    let (alone, others): (Vec<_>, Vec<_>) = real.into_iter().partition(|program| program.name() == EXCLUSIVE);
    let [simulated, alone, others] = [simulated, alone, others].map(|queue| Mutex::new(queue.into_iter()));
    thread::scope(|scope| {
        scope.spawn(|| failures.run_queue(&simulated, &start));
        failures.run_queue(&alone, &start);
        for _ in 0..WORKERS {
            scope.spawn(|| failures.run_queue(&others, &start));
        }
    });
}

fn is_simulated(program: &Program) -> bool {
    program.name().starts_with("sim::")
}

struct Failures {
    on_failure: OnFailure,
    names: Mutex<Vec<String>>,
}

impl Failures {
    /// Runs programs of a queue, one after the other, and notes those that fail.
    fn run_queue<'a>(
        &self,
        queue: &Mutex<impl Iterator<Item = &'a Program>>,
        start: impl Fn(&Program) -> io::Result<ExitStatus>,
    ) {
        while self.on_failure == OnFailure::Continue || self.names.lock().expect("no worker panics").is_empty() {
            let Some(program) = queue.lock().expect("no worker panics").next() else { return };
            let why = match start(program) {
                Ok(status) if status.success() => continue,
                Ok(status) => status.to_string(),
                Err(error) => error.to_string(),
            };
            self.names.lock().expect("no worker panics").push(format!("{} ({why})", program.name()));
        }
    }
}

/// Runs a program through `run`, which gets its command and the file with its output. Adds its tests to `times`.
fn run_timed(
    program: &Program,
    times: &Mutex<Times>,
    run: fn(&Program, Command, &Path) -> io::Result<ExitStatus>,
) -> io::Result<ExitStatus> {
    // Capture the output in a file. With a pipe, a process that a test has left running would hold the pipe open, and
    // xtask would keep waiting for it.
    let log = tempfile::Builder::new().prefix("test-").suffix(".log").tempfile()?;
    let mut command = program.command();
    times::request(&mut command);
    command.args(&program.arguments).stdin(Stdio::null());
    command.stdout(log.as_file().try_clone()?).stderr(log.as_file().try_clone()?);
    let status = run(program, command, log.path())?;

    let output = fs::read(log.path())?;
    times.lock().expect("no worker panics").add_reported(&program.name(), &String::from_utf8_lossy(&output));
    Ok(status)
}

/// Prints the program's output while it runs.
fn run_watched(program: &Program, mut command: Command, log: &Path) -> io::Result<ExitStatus> {
    eprintln!("── {}", program.name());
    let mut output = File::open(log)?;
    let mut child = command.spawn()?;
    loop {
        let ended = child.try_wait()?;
        io::copy(&mut output, &mut io::stdout())?;
        io::stdout().flush()?;
        match ended {
            Some(status) => return Ok(status),
            None => thread::sleep(Duration::from_millis(20)),
        }
    }
}

/// Prints the program's output when it has ended, so that it doesn't mix with that of other programs.
fn run_captured(program: &Program, mut command: Command, log: &Path) -> io::Result<ExitStatus> {
    if is_simulated(program) {
        lower_priority(&mut command);
    }
    eprintln!("── {} starts; its output is in {} until it ends", program.name(), log.display());
    let started = Instant::now();
    let status = command.status()?;

    let mut stdout = io::stdout().lock();
    writeln!(stdout, "── {} ended after {}", program.name(), minutes(started.elapsed()))?;
    io::copy(&mut File::open(log)?, &mut stdout)?;
    stdout.flush()?;
    Ok(status)
}

fn lower_priority(command: &mut Command) {
    // SAFETY: `nice` makes only system calls, so it may be called between fork and exec.
    unsafe {
        command.pre_exec(|| {
            libc::nice(10);
            Ok(())
        });
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::sync::Barrier;

    use super::*;

    /// Runs these programs of the package `rqlite`, of which `limits` fails. Returns the programs that ended, and the
    /// failures.
    fn ended(names: &[&str], on_failure: OnFailure, work: impl Fn(&str) + Sync) -> (Vec<String>, Vec<String>) {
        let programs: Vec<_> = names.iter().map(|name| Program::fake("rqlite", name)).collect();
        let failures = Failures { on_failure, names: Mutex::default() };
        let ended = Mutex::new(Vec::new());
        run_in_parallel(&programs, &failures, |program| {
            work(&program.name());
            ended.lock().unwrap().push(program.name());
            Ok(ExitStatus::from_raw(if program.name() == EXCLUSIVE { 101 << 8 } else { 0 }))
        });
        (ended.into_inner().unwrap(), failures.names.into_inner().unwrap())
    }

    #[test]
    fn limits_run_alone_and_then_the_longest_side_by_side() {
        let both = Barrier::new(2);
        let (ended, failed) = ended(&["unit", "guides", "limits", "it"], OnFailure::Continue, |name| {
            if LONGEST.contains(&name) {
                both.wait();
            }
        });
        assert_eq!((ended.len(), &*ended[0]), (4, EXCLUSIVE));
        assert_ne!(ended[1], "rqlite::unit");
        assert_eq!(failed, ["rqlite::limits (exit status: 101)"]);
    }

    #[test]
    fn a_failure_stops_the_rest_if_that_is_wanted() {
        assert_eq!(ended(&["it", "limits"], OnFailure::Stop, |_| {}).0, [EXCLUSIVE]);
    }

    #[test]
    fn a_program_that_cannot_start_is_a_failure() {
        let error =
            run(&[Program::fake("rqlite", "missing")], Order::Parallel, OnFailure::Continue).result.unwrap_err();
        assert!(error.to_string().starts_with("tests failed in rqlite::missing"), "{error}");
    }
}
