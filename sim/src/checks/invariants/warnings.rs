//! A node doesn't warn of a loss that hasn't happened. It may get over such a mistake by itself, so that no other check notices it.
//!
//! Source: `docs/guide/monitoring.md`.

/// What nodes say about objects in the store that somebody has changed. That one is missing may be an old answer of the store.
const DAMAGE: [&str; 2] = ["is damaged", "can't be decrypted"];

/// Checks a line of a node's log. `has_lost`: objects in the store were removed or damaged.
pub fn check(warning: &str, has_lost: bool) -> Result<(), String> {
    // Where a node finds damage in its database, the machine checks whether its disk has any.
    let is_about_database = warning.contains("database is damaged") || warning.contains(".sqlite-wal is damaged");
    ensure!(
        has_lost || is_about_database || !DAMAGE.iter().any(|damage| warning.contains(damage)),
        "warnings: no object is lost: {warning}"
    );
    let reason = warning.split_once("it is unknown whether they were written: ").map(|(_, reason)| reason);
    let is_refusal = matches!(reason, Some("insufficient disk space" | "store not ready" | "leader not found"));
    ensure!(!is_refusal && !warning.contains("writes are lost"), "warnings: the queue had only to wait: {warning}");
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
