//! A node doesn't warn of a loss that hasn't happened. A node may recover from such a false alarm by itself, so no
//! other check would notice it.
//!
//! Source: `docs/guide/monitoring.md`.

use std::time::Duration;

use crate::checks::ledger::{Fact, Ledger, Record, content};
use crate::checks::liveness::WAIT_MAX;

/// Phrases with which nodes warn of corrupt objects in the object store.
const DAMAGE: [&str; 2] = ["is damaged", "can't be decrypted"];

/// Whether the object store has given a node reason for a `warning` of damage at the time `at`.
///
/// It must concern an object that was lost before, or that object's timeline. An object may also seem to be missing for a
/// while after listings have lagged, or after a stale answer about it.
pub fn is_explained(warning: &str, at: Duration, ledger: &Ledger) -> bool {
    let is_missing = warning.trim_end_matches("; trying again").ends_with("is missing");
    let recently = at.saturating_sub(WAIT_MAX);
    let explains = |Record { at: then, name, fact }: &Record| match fact {
        Fact::Lost(_) if name.contains(".history/") => warning.contains(content::directory(name)),
        Fact::Lost(_) => warning.contains(name),
        Fact::Stale => is_missing && *then >= recently && warning.contains(&format!("{name},")),
        Fact::Written(_) | Fact::Removed => false,
    };
    is_missing && ledger.has_lagged(recently..at) || ledger.records().iter().filter(|it| it.at <= at).any(explains)
}

/// Checks a warning in a node's log. `has_rotted`: the disk of that node has silently corrupted a file before.
pub fn check(warning: &str, has_rotted: bool, is_explained: impl FnOnce() -> bool) -> Result<(), String> {
    // Warnings of a corrupt database are checked elsewhere: when a node reports corruption, its `Machine` checks that
    // the disk really has some.
    let is_about_database = warning.contains("database is damaged") || warning.contains(".sqlite-wal is damaged");
    // The recent past doesn't fsync its runs, so a power failure can damage them. It also keeps replaced databases,
    // with any corruption that nobody had found in them.
    let may_be_damaged = warning.ends_with(".run is damaged") || has_rotted && warning.ends_with(".sqlite is damaged");
    let is_about_past = warning.contains("/past/") && may_be_damaged;
    let is_local = is_about_database || is_about_past;
    ensure!(
        is_local || !DAMAGE.iter().any(|damage| warning.contains(damage)) || is_explained(),
        "warnings: no object is lost: {warning}"
    );
    let reason = warning.split_once("it is unknown whether they were written: ").map(|(_, reason)| reason);
    let is_refusal = matches!(reason, Some("insufficient disk space" | "store not ready" | "leader not found"));
    ensure!(
        !is_refusal && !warning.contains("queued writes are lost"),
        "warnings: the queue had only to wait: {warning}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::ledger::Loss;

    #[test]
    fn a_false_alarm_is_found() {
        let passes = |warning: &str, has_rotted| check(warning, has_rotted, || false).is_ok();
        assert!(check("a.gz is damaged", false, || true).is_ok() && !passes("a.gz is damaged", true));
        let replaced = "/data/past/a.sqlite is damaged";
        assert!(passes(replaced, true) && !passes(replaced, false));
        assert!(!passes("cannot read /data/past/a.run, and a.gz is damaged", true));
        let unknown = |reason| passes(&format!("it is unknown whether they were written: {reason}"), false);
        assert!(unknown("EOF") && !unknown("store not ready"));
    }

    #[test]
    fn a_fault_explains_only_warnings_about_its_object_and_its_time() {
        let mut ledger = Ledger::default();
        let second = Duration::from_secs;
        ledger.note(second(10), "db.history/c/t/log/1.gz", Fact::Lost(Loss::Removed));
        ledger.note(second(10), "a.gz", Fact::Stale);
        ledger.note_lag(second(300), true);
        ledger.note_lag(second(310), false);
        for (warning, at, want) in [
            ("db.history/c/t/log/2.gz is damaged", 500, true),
            ("db.history/c/t/log/1.gz is damaged", 9, false),
            ("db.history/c/u/log/1.gz is damaged", 11, false),
            ("a.gz, with the log from entry 7 on, is missing; trying again", 11, true),
            ("a.gz, with the log from entry 7 on, is missing", 200, false),
            ("b.gz, with the log from entry 7 on, is missing", 11, false),
            ("b.gz is missing", 320, true),
            ("b.gz is damaged", 305, false),
            ("b.gz is missing", 500, false),
        ] {
            assert_eq!(is_explained(warning, second(at), &ledger), want, "{warning} at {at}");
        }
    }
}
