//! Runs the commands in the README and the user's guides, as a reader would copy them, and compares their output with
//! what the page shows.
//!
//! A page's blocks of `sh` are one script, in which programs in other languages run too. A block without a language
//! right after one of them is its output.
#![allow(clippy::disallowed_methods)]

#[path = "guides/limits.rs"]
mod limits;
#[path = "guides/tables.rs"]
mod tables;

use std::os::unix::fs::symlink;
use std::path::Path;
use std::{env, fs};

use harness::programs::{self, program};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// How programs in other languages are run: the language, the file into which the block is written, and the commands.
/// ROOT is the project's directory, TESTS the program of these tests, and USER_HOME has what Go has downloaded and
/// compiled before.
const LANGUAGES: [(&str, &str, &str); 5] = [
    ("python\n", "example.py", r#""$ROOT/target/python/bin/python" example.py"#),
    ("js\n", "example.mjs", r#"ln -sfn "$ROOT/target/clients/js/node_modules" node_modules; node example.mjs"#),
    ("go\n", "main.go", r#"cp "$ROOT"/fixtures/clients/gorqlite/go.* .; HOME=$USER_HOME go run ."#),
    ("java\n", "Example.java", "java Example.java"),
    // It is compiled with these tests.
    (
        "rust\n",
        "example.rs",
        r#"diff example.rs "$ROOT/fixtures/clients/transfer.rs"
        OUTPUT=$PWD/output "$TESTS" --exact transfer::run --ignored > /dev/null
        cat output"#,
    ),
];

/// Separates the outputs of the blocks.
const MARK: &str = "@@ next block";

/// Commands, and the output that the page shows for them, if any.
struct Example {
    commands: String,
    output: Option<String>,
}

fn examples(page: &str) -> Vec<Example> {
    let mut examples: Vec<Example> = Vec::new();
    // Text and code take turns between the fences. The text that follows a fence begins with the language.
    let parts: Vec<&str> = page.split("```").collect();
    for (n, code) in parts.iter().enumerate().skip(1).step_by(2) {
        let follows = parts[n - 1].trim().is_empty();
        let program = LANGUAGES.iter().find_map(|(language, file, run)| {
            let program = code.strip_prefix(language)?;
            Some(format!("cat > {file} << 'END OF PROGRAM'\n{program}END OF PROGRAM\n{run}\n"))
        });
        match (code.strip_prefix("sh\n").map(String::from).or(program), examples.last_mut()) {
            (Some(commands), _) => examples.push(Example { commands, output: None }),
            (None, Some(last)) if follows && code.starts_with('\n') => last.output = Some(code.trim().into()),
            _ => {}
        }
    }
    examples
}

#[track_caller]
fn check(page: &str) {
    let directory = tempfile::tempdir().unwrap();
    let release = directory.path().join("target/release");
    fs::create_dir_all(&release).unwrap();
    symlink(programs::rqlited(), release.join("rqlited")).unwrap();
    symlink(programs::rqlite(), release.join("rqlite")).unwrap();
    symlink(Path::new(ROOT).join("fixtures"), directory.path().join("fixtures")).unwrap();

    let examples = examples(&fs::read_to_string(Path::new(ROOT).join(page)).unwrap());
    // What a failed script leaves running is ended.
    let mut script = String::from("set -euo pipefail\ntrap 'kill -9 $(jobs -p) 2> /dev/null || true' EXIT\n");
    for Example { commands, .. } in &examples {
        let commands = commands.lines().filter(|line| !line.starts_with("cargo build"));
        script.extend(commands.flat_map(|line| [line, "\n"]));
        script += &format!("printf '\\n{MARK}\\n'\n");
    }
    // Some commands wait until a node answers, and a node doesn't start if another program has its port.
    let bash = ["-k", "10", "600", "bash", "-c", &script];
    let mut script = program("timeout");
    script.args(bash).current_dir(&directory).env("HOME", directory.path());
    script.env("ROOT", ROOT).env("TESTS", env::current_exe().unwrap());
    script.env("USER_HOME", env::var_os("HOME").unwrap_or_default());
    let ran = script.output().unwrap();
    let stdout = String::from_utf8_lossy(&ran.stdout);
    let stderr = String::from_utf8_lossy(&ran.stderr);
    assert!(ran.status.success(), "{page}: {}\n{stdout}\n{stderr}", ran.status);
    // The numbers of queued writes begin with the time of the start.
    let times = regex_lite::Regex::new("[0-9]{19}").unwrap();
    for (Example { commands, output }, printed) in examples.iter().zip(stdout.split(MARK)) {
        if let Some(output) = output {
            assert_eq!(
                times.replace_all(printed.trim(), "TIME"),
                times.replace_all(output, "TIME"),
                "{page}: {commands}"
            );
        }
    }
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl and other programs: `cargo xtask test` runs it")]
fn readme() {
    check("README.md");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl and other programs: `cargo xtask test` runs it")]
fn backup_and_restore() {
    check("docs/guide/backup-and-restore.md");
}

#[test]
#[ignore = "needs moto from PyPI: `cargo xtask ci stores` runs it"]
fn automatic_backups() {
    check("docs/guide/automatic-backups.md");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl and other programs: `cargo xtask test` runs it")]
fn point_in_time_recovery() {
    check("docs/guide/point-in-time-recovery.md");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl and other programs: `cargo xtask test` runs it")]
fn disaster_recovery() {
    check("docs/guide/disaster-recovery.md");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl and other programs: `cargo xtask test` runs it")]
fn standby() {
    check("docs/guide/standby.md");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl and other programs: `cargo xtask test` runs it")]
fn past() {
    check("docs/guide/time-travel-and-undo.md");
}

#[test]
#[ignore = "needs Python, Go, Node.js and Java: `cargo xtask ci clients` runs it"]
fn clients() {
    check("docs/guide/clients.md");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl and other programs: `cargo xtask test` runs it")]
fn clusters() {
    check("docs/guide/clusters.md");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl and other programs: `cargo xtask test` runs it")]
fn http_api() {
    check("docs/guide/http-api.md");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl and other programs: `cargo xtask test` runs it")]
fn monitoring() {
    check("docs/guide/monitoring.md");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl and other programs: `cargo xtask test` runs it")]
fn operations() {
    check("docs/guide/operations.md");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl and other programs: `cargo xtask test` runs it")]
fn security() {
    check("docs/guide/security.md");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl and other programs: `cargo xtask test` runs it")]
fn import() {
    check("docs/guide/import.md");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl and other programs: `cargo xtask test` runs it")]
fn shell() {
    check("docs/guide/shell.md");
}

/// The example in Rust.
mod transfer {
    // The output of a test has other lines too.
    macro_rules! println {
        ($($part:tt)*) => {
            std::fs::write(std::env::var("OUTPUT").unwrap(), format!($($part)*)).unwrap()
        };
    }

    include!("../fixtures/clients/transfer.rs");

    #[test]
    #[ignore = "the page about clients runs it"]
    fn run() {
        main().unwrap();
    }
}
