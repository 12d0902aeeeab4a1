//! A node doesn't warn of a loss that hasn't happened. A node may recover from such a false alarm by itself, so no
//! other check would notice it.
//!
//! Source: `docs/guide/monitoring.md`.

/// Phrases with which nodes warn of corrupt objects in the object store.
const DAMAGE: [&str; 2] = ["is damaged", "can't be decrypted"];

/// Checks a warning in a node's log. `has_lost` says whether the simulation has removed or corrupted objects in the
/// object store. If its listings lag behind (`has_lag`), an object may seem to be missing for a moment.
pub fn check(warning: &str, has_lost: bool, has_lag: bool) -> Result<(), String> {
    // Warnings of a corrupt database are checked elsewhere: when a node reports corruption, its `Machine` checks that
    // the disk really has some.
    let is_about_database = warning.contains("database is damaged") || warning.contains(".sqlite-wal is damaged");
    // The files of the recent past aren't fsynced, so a power failure can damage them.
    let is_local = is_about_database || warning.ends_with(".run is damaged");
    let may_be_stale = has_lag && warning.ends_with("is missing");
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
        assert!(check("a.gz is damaged", true, false).is_ok() && check("a.gz is damaged", false, true).is_err());
        let missing = |has_lag| check("the log archive is damaged: a.gz is missing", false, has_lag);
        assert!(missing(true).is_ok() && missing(false).is_err());
        let unknown = |reason| check(&format!("it is unknown whether they were written: {reason}"), true, false);
        assert!(unknown("EOF").is_ok() && unknown("store not ready").is_err());
    }
}
