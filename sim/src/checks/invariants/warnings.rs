//! A node doesn't warn of a loss that hasn't happened. A node may recover from such a false alarm by itself, so no
//! other check would notice it.
//!
//! Source: `docs/guide/monitoring.md`.

/// Phrases with which nodes warn of corrupt objects in the object store. Warnings of missing objects are not listed,
/// because a stale answer of the object store can cause them.
const DAMAGE: [&str; 2] = ["is damaged", "can't be decrypted"];

/// Checks a warning in a node's log. `has_lost` says whether the simulation has removed or corrupted objects in the
/// object store.
pub fn check(warning: &str, has_lost: bool) -> Result<(), String> {
    // Warnings of a corrupt database are checked elsewhere: when a node reports corruption, its `Machine` checks that
    // the disk really has some.
    let is_about_database = warning.contains("database is damaged") || warning.contains(".sqlite-wal is damaged");
    ensure!(
        has_lost || is_about_database || !DAMAGE.iter().any(|damage| warning.contains(damage)),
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
        assert!(check("a.gz is damaged", true).is_ok() && check("a.gz is damaged", false).is_err());
        let unknown = |reason| check(&format!("it is unknown whether they were written: {reason}"), true);
        assert!(unknown("EOF").is_ok() && unknown("store not ready").is_err());
    }
}
