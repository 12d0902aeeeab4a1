//! `cargo xtask test`: installs the few small packages that the tests need, and runs all tests that aren't ignored.

pub mod programs;
pub mod schedule;

use std::process::Command;
use std::thread;

use anyhow::{Context, ensure};

use crate::packages::{install, install_missing, succeeds, unpack};
use schedule::OnFailure;

/// Programs that the tests run, and their Debian packages. All of them together must install in seconds: a test that
/// needs more belongs in a slice, and its installer in [`crate::clients`] or [`crate::servers`].
const PROGRAMS: [(&str, &str); 8] = [
    ("sqlite3", "sqlite3"),
    ("curl", "curl"),
    ("openssl", "openssl"),
    ("xz", "xz-utils"),
    ("ip", "iproute2"),
    ("wget", "wget"),
    ("hostname", "hostname"),
    ("python3", "python3"),
];

/// Installs what is missing, then runs the tests with `arguments` for `cargo test`.
pub fn run(arguments: &[String]) -> anyhow::Result<()> {
    if let [first, rest @ ..] = arguments
        && first == programs::AS_RUNNER
    {
        return programs::record_command(rest);
    }
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let on_failure = if arguments.contains(&"--no-fail-fast") { OnFailure::Continue } else { OnFailure::Stop };
    // `by_cargo` is an error in two cases: something doesn't compile (then `programs` is empty), or a doc test has
    // failed.
    let (by_cargo, mut programs) = prepare(|| programs::collect(&arguments))?;
    if by_cargo.is_err() && on_failure == OnFailure::Stop {
        return by_cargo;
    }
    let had_programs = !programs.is_empty();
    programs.retain(|program| !program.is_filtered_out());
    ensure!(!had_programs || !programs.is_empty(), "no test fits {}; doc tests need --doc", arguments.join(" "));
    schedule::run(&programs, on_failure).and(by_cargo)
}

/// Installs what the tests need, while `build` builds them.
pub fn prepare<T>(build: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    // Downloading needs hardly any CPU time, so the tests are built at the same time.
    thread::scope(|scope| {
        let installed = scope.spawn(install_all);
        let built = build();
        installed.join().expect("it doesn't panic").and(built)
    })
}

/// Installs what the tests need. What only ignored tests need is not installed.
pub fn install_all() -> anyhow::Result<()> {
    install_missing(&PROGRAMS)?;
    // Only the system's own Python finds Debian's modules.
    if !succeeds(Command::new("/usr/bin/python3").args(["-c", "import yaml"])) {
        install(&["python3-yaml"]).context("the tests need python3-yaml: install it, then run this again")?;
    }
    unpack("age", "usr/bin/age")
}
