//! The program `rqlited`: the server. It reads the flags, runs a node on the real operating system, and stops it after
//! a signal.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod drill;
mod log;
mod log_writer;
mod profiles;
mod query;
mod recovery;
mod signals;
mod takeover;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use log_writer::LogWriter;
use mimalloc::MiMalloc;
use profiles::Profiles;
use rqlite::auth::hash;
use rqlite::backup::settings_test;
use rqlite::config::{self, Config, Outcome};
use rqlite::world::{os, panics, runtime};
use rqlite::{escape, node, secret, version};
use tokio::sync::watch;

/// After a process has run for this long, the count of exits on a full disk is reset.
const STABLE_AFTER: Duration = Duration::from_secs(600);

/// How long the end of the process waits for a slow reader of the log.
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the end of the process waits for work that can't be interrupted. No acknowledged write depends on it.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// How long an interrupted test of a store tries to remove its objects.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(5);

// SAFETY: all values of `MiMalloc` use the same heap.
#[global_allocator]
static ALLOCATOR: os::ProfiledAllocator<MiMalloc> = unsafe { os::ProfiledAllocator::new(MiMalloc, MiMalloc) };

fn main() -> ExitCode {
    let given: Vec<OsString> = std::env::args_os().skip(1).collect();
    let arguments: Vec<String> = given.iter().map(|argument| argument.to_string_lossy().into_owned()).collect();
    os::show_arguments(secret::command_line);
    let cwd = std::env::current_dir().unwrap_or_else(|_| "/".into());
    let config = match config::parse(&arguments, &cwd) {
        Outcome::Run(config) => *config,
        Outcome::TestBackup(path) => return test_backup(&path),
        Outcome::Prune { config, is_dry_run } => return recovery::prune(&config, is_dry_run),
        Outcome::ShowHistory { config, prove, extensions } => return recovery::show(&config, prove, &extensions),
        Outcome::Restore { config, at, file, extensions } => {
            return recovery::restore(&config, &at, &file, &extensions);
        }
        Outcome::Query { config, at, sql, extensions } => return query::run(&config, &at, &sql, &extensions),
        Outcome::Drill { config, reports, extensions } => return drill::run(&config, &reports, &extensions),
        Outcome::CheckTakeover(config) => return takeover::check(&config),
        Outcome::UndoTakeover(path) => return takeover::undo(&path),
        Outcome::HashPassword => return hash_password(),
        Outcome::Exit { code, stdout, stderr } => {
            // Either may be a pipe that is closed.
            let _ = (write!(io::stdout(), "{stdout}"), write!(io::stderr(), "{stderr}"));
            return ExitCode::from(code);
        }
    };
    let log_writer = match LogWriter::start() {
        Ok(log_writer) => log_writer,
        Err(error) => {
            eprintln!("fatal: cannot start a thread for the log: {error}");
            return ExitCode::FAILURE;
        }
    };
    stop_on_panic(log_writer.clone());
    let stop = watch::Sender::new(false);
    let ended = serve(config, given, stop.clone(), &log_writer);
    log_writer.flush(LOG_FLUSH_TIMEOUT);
    match ended {
        End::Exit(code) => code,
        // The new program wouldn't know of a signal that this one has already received, and would keep running.
        End::StartAgain(_) if *stop.borrow() => {
            tracing::error!("the node was asked to stop, so it doesn't start again; it recovers at its next start");
            log_writer.flush(LOG_FLUSH_TIMEOUT);
            ExitCode::FAILURE
        }
        End::StartAgain(mut command) => {
            // `exec` returns only if it fails, for example because the program's file is gone.
            let error = command.exec();
            tracing::error!("cannot start {} again: {error}", command.get_program().display());
            log_writer.flush(LOG_FLUSH_TIMEOUT);
            ExitCode::FAILURE
        }
    }
}

/// What the process does after the node has ended.
enum End {
    Exit(ExitCode),
    /// This command replaces the process.
    StartAgain(Command),
}

/// Runs a node until it ends. `arguments` are those of this process. SIGTERM and SIGINT set `stop` to true.
fn serve(config: Config, arguments: Vec<OsString>, stop: watch::Sender<bool>, log_writer: &LogWriter) -> End {
    // Read the program's path at the start. If an upgrade replaces the file while the node runs, the system no longer
    // reports this path.
    let program = std::env::current_exe();
    let world = os::world();
    mimalloc::adapt_to(config.memory.unwrap_or_else(|| world.host.memory()));
    let profiles = match Profiles::begin(&*world.host, &config.profiles) {
        Ok(profiles) => profiles,
        Err(error) => {
            log_writer.add(format!("fatal: {error}\n").as_bytes());
            return End::Exit(ExitCode::FAILURE);
        }
    };
    log::begin(&config.log, log_writer, profiles.trace());
    // Handle signals before the first line is logged, so that a signal sent after that line always stops the node
    // gracefully.
    let stopped = stop.subscribe();
    let runtime = match signals::listen(stop, log_writer.clone()).and_then(|()| os::runtime()) {
        Ok(runtime) => runtime,
        Err(error) => return End::Exit(failed(&error)),
    };
    let release = version::RELEASE;
    let replaced = version::RQLITE_VERSION;
    let sqlite = rusqlite::version();
    tracing::info!("rqlited starting, release {release} (Rust, compatible with rqlite {replaced}), SQLite {sqlite}");
    let shown: Vec<String> = arguments.iter().map(|argument| argument.to_string_lossy().into_owned()).collect();
    tracing::info!("launch command: rqlited {}", secret::command_line(&shown).join(" "));
    for warning in config::exposure::warnings(&config) {
        tracing::warn!("{warning}");
    }

    os::raise_descriptors();
    os::keep_files_private();
    let seed = world.entropy.next_u64();
    let started = Instant::now();
    let ended = runtime.block_on(runtime::scope(seed, run(world, config, stopped)));
    profiles.finish();
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    match ended {
        Ok(()) => {
            tracing::info!("rqlite server stopped");
            End::Exit(ExitCode::SUCCESS)
        }
        Err(error @ node::Error::DiskFull(_)) => {
            tracing::info!("{error}; rqlited starts again");
            start_again(program, arguments, full_disk_exits(started))
        }
        Err(error @ node::Error::Restart(_)) => {
            tracing::warn!("{error}; rqlited starts again");
            start_again(program, arguments, 0)
        }
        Err(error) => End::Exit(failed(&error)),
    }
}

/// Tests the automatic backups that the configuration file at `path` describes.
fn test_backup(path: &Path) -> ExitCode {
    let mut has_passed = false;
    let code = recovery::run(async |world| {
        let print = &mut recovery::print;
        tokio::select! {
            biased;
            () = recovery::interrupted() => {}
            passed = settings_test::run(world, path, print) => {
                has_passed = passed;
                return Ok(());
            }
        }
        match tokio::time::timeout(CLEAN_UP_TIMEOUT, settings_test::clean_up(world, path)).await {
            Ok(Ok(())) => Err("interrupted".into()),
            _ => Err("interrupted; the store may still have test objects with `probe` in their names".into()),
        }
    });
    if has_passed { code } else { ExitCode::FAILURE }
}

/// Reads a password, from the terminal without showing it, and prints its hash.
fn hash_password() -> ExitCode {
    let read = if std::io::stdin().is_terminal() {
        rpassword::prompt_password("Password: ")
    } else {
        std::io::stdin().lines().next().unwrap_or_else(|| Ok(String::new()))
    };
    match read {
        Ok(password) if password.is_empty() => eprintln!("the password is empty"),
        Ok(password) => {
            let printed = writeln!(io::stdout(), "{}", hash::hash(&password, &*os::world().entropy));
            return printed.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
        }
        Err(error) => eprintln!("cannot read the password: {error}"),
    }
    ExitCode::FAILURE
}

/// Returns how many times in a row a full disk has ended the process, including this time.
fn full_disk_exits(started: Instant) -> u32 {
    let before = std::env::var(node::FULL_DISK_EXITS).ok().and_then(|ends| ends.parse().ok()).unwrap_or(0);
    if started.elapsed() > STABLE_AFTER { 1 } else { before + 1 }
}

/// Returns the command that restarts this program. A start removes the WAL and the files in `tmp/`, and applies the log
/// again. That may free enough space on a full disk, and it repairs a corrupt WAL.
fn start_again(program: io::Result<PathBuf>, arguments: Vec<OsString>, full_disk_exits: u32) -> End {
    // If the program's file was removed, Linux still provides the running executable under `/proc`.
    let program = program.ok().filter(|path| path.exists()).unwrap_or_else(|| "/proc/self/exe".into());
    let mut command = Command::new(program);
    command.args(arguments).env(node::FULL_DISK_EXITS, full_disk_exits.to_string());
    End::StartAgain(command)
}

async fn run(world: rqlite::world::World, config: Config, stopped: watch::Receiver<bool>) -> Result<(), node::Error> {
    let scheme = if config.http_tls.is_some() { "https" } else { "http" };
    let scheme_flag = if config.http_tls.is_some() { " -s https" } else { "" };
    let announce = move |address: &str| {
        let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
        tracing::info!("node HTTP API available at {scheme}://{address}");
        tracing::info!("connect using the command-line tool via 'rqlite -H {host} -p {port}{scheme_flag}'");
        tracing::info!("the console is at {scheme}://{address}/console/");
    };
    node::run(world, config, stopped, Box::new(announce)).await
}

fn failed(error: &dyn std::error::Error) -> ExitCode {
    // The log escapes line breaks, which would make a list of candidates hard to read.
    error.to_string().lines().for_each(|line| tracing::error!("{line}"));
    ExitCode::FAILURE
}

/// Installs a hook that logs each panic and aborts the process. The only exception is a panic in work that changes no
/// replicated state (`src/base/world/panics.rs`).
fn stop_on_panic(log_writer: LogWriter) {
    std::panic::set_hook(Box::new(move |panic| {
        let thread = std::thread::current();
        let trace = Backtrace::capture();
        let trace = if trace.status() == BacktraceStatus::Captured { trace.to_string() } else { String::new() };
        let text = format!("thread '{}' {panic}", thread.name().unwrap_or("without a name"));
        log_writer.add(format!("{}\n{trace}", escape::line(&text)).as_bytes());
        if !panics::is_contained() {
            log_writer.flush(LOG_FLUSH_TIMEOUT);
            std::process::abort();
        }
    }));
}
