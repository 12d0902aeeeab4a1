//! A node doesn't warn of a loss that hasn't happened. A node may recover from such a false alarm by itself, so no
//! other check would notice it.
//!
//! Source: `docs/guide/monitoring.md`.

/// Phrases with which nodes warn of corrupt objects in the object store.
const DAMAGE: [&str; 2] = ["is damaged", "can't be decrypted"];

/// The faults that justify a warning.
#[derive(Clone, Copy, Default)]
pub struct Causes<'a> {
    /// The simulation has removed or corrupted an object in the object store before.
    pub has_lost: bool,
    /// The listings of the object store lag behind, so an object may seem to be missing for a moment.
    pub has_lag: bool,
    /// The objects about which the object store has given a stale answer. A new object is missing in such an answer.
    pub stale: &'a [String],
    /// The disk of the node that warns has silently corrupted a file before.
    pub has_rotted: bool,
}

/// Checks a warning in a node's log.
pub fn check(warning: &str, Causes { has_lost, has_lag, stale, has_rotted }: Causes<'_>) -> Result<(), String> {
    // Warnings of a corrupt database are checked elsewhere: when a node reports corruption, its `Machine` checks that
    // the disk really has some.
    let is_about_database = warning.contains("database is damaged") || warning.contains(".sqlite-wal is damaged");
    // The recent past doesn't fsync its runs, so a power failure can damage them. It also keeps replaced databases,
    // with any corruption that nobody had found in them.
    let may_be_damaged = warning.ends_with(".run is damaged") || has_rotted && warning.ends_with(".sqlite is damaged");
    let is_about_past = warning.contains("/past/") && may_be_damaged;
    let is_local = is_about_database || is_about_past;
    let is_missing = warning.trim_end_matches("; trying again").ends_with("is missing");
    let may_be_stale = is_missing && (has_lag || stale.iter().any(|name| warning.contains(&format!("{name},"))));
    ensure!(
        has_lost || is_local || may_be_stale || !DAMAGE.iter().any(|damage| warning.contains(damage)),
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

    #[test]
    fn a_false_alarm_is_found() {
        let none = Causes::default();
        let (lost, rotted) = (Causes { has_lost: true, ..none }, Causes { has_rotted: true, ..none });
        assert!(check("a.gz is damaged", lost).is_ok() && check("a.gz is damaged", rotted).is_err());
        assert!(check("a.gz is damaged", Causes { has_lag: true, ..none }).is_err());
        let replaced = "/data/past/a.sqlite is damaged";
        assert!(check(replaced, rotted).is_ok() && check(replaced, none).is_err());
        assert!(check("cannot read /data/past/a.run, and a.gz is damaged", rotted).is_err());
        let missing = |has_lag| check("the log archive is damaged: a.gz is missing", Causes { has_lag, ..none });
        assert!(missing(true).is_ok() && missing(false).is_err());
        let denied = "the log archive is damaged: a.gz, with the log from entry 7 on, is missing; trying again";
        let after_stale = |name: &str| check(denied, Causes { stale: &[name.into()], ..none });
        assert!(after_stale("a.gz").is_ok() && after_stale("b.gz").is_err());
        let unknown = |reason| check(&format!("it is unknown whether they were written: {reason}"), lost);
        assert!(unknown("EOF").is_ok() && unknown("store not ready").is_err());
    }
}
