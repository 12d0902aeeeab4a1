//! Runs the commands in the README and the manual, as a reader would copy them, and compares their output with what the
//! page shows.
#![allow(clippy::disallowed_methods)]

#[path = "guides/examples.rs"]
mod examples;
#[path = "guides/limits.rs"]
mod limits;
#[path = "guides/tables.rs"]
mod tables;

use examples::check;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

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
    check("docs/reference/clients.md");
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

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl and other programs: `cargo xtask test` runs it")]
fn tutorial() {
    check("docs/guide/tutorial.md");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl and other programs: `cargo xtask test` runs it")]
fn production() {
    check("docs/guide/production.md");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl and other programs: `cargo xtask test` runs it")]
fn undo_reference() {
    check("docs/reference/undo.md");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl and other programs: `cargo xtask test` runs it")]
fn log_archive_reference() {
    check("docs/reference/log-archive.md");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl and other programs: `cargo xtask test` runs it")]
fn import_reference() {
    check("docs/reference/import.md");
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs curl and other programs: `cargo xtask test` runs it")]
fn transactions() {
    check("docs/guide/transactions.md");
}

/// The example in Rust.
mod transfer {
    // The output of a test has other lines too.
    macro_rules! println {
        ($($part:tt)*) => {
            std::fs::write(std::env::var("OUTPUT").unwrap(), std::format!($($part)*)).unwrap()
        };
    }

    // The node doesn't listen on the port that the example shows.
    macro_rules! format {
        ($($part:tt)*) => {
            std::format!($($part)*).replace("4001", &std::env::var("HTTP_PORT").unwrap())
        };
    }

    include!("../fixtures/clients/transfer.rs");

    #[test]
    #[ignore = "the page about clients runs it"]
    fn run() {
        main().unwrap();
    }
}
