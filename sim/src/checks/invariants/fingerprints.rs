//! Only a node with the SQLite that the cluster requires changes the database.
//!
//! Source: `docs/design/hazards.md#h16`.

/// Suffix of the fingerprint of the upgraded SQLite.
const UPGRADED: &str = " upgraded";

/// Returns the SQLite fingerprint that a process reports instead of the `real` one.
pub fn fingerprint(real: String, is_upgraded: bool) -> String {
    if is_upgraded { real + UPGRADED } else { real }
}

pub fn is_upgraded(fingerprint: &str) -> bool {
    fingerprint.ends_with(UPGRADED)
}

/// Checks an entry that a node has applied. `has_changed` says whether the entry changed the database, and
/// `was_upgraded` whether the node had the new SQLite. `required` is the SQLite fingerprint that the cluster required
/// at that entry.
pub fn check(has_changed: bool, was_upgraded: bool, required: &str) -> Result<(), String> {
    let may_change = required.is_empty() || is_upgraded(required) == was_upgraded;
    ensure!(may_change || !has_changed, "fingerprints: a node has applied a write that belongs to another SQLite");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_belongs_to_another_version_is_found() {
        assert!(check(true, true, "3.54").is_err());
        assert!(check(true, false, "3.54 upgraded").is_err());
        assert!(check(true, true, "3.54 upgraded").is_ok());
        assert!(check(true, false, "3.54").is_ok());
        assert!(check(false, true, "3.54").is_ok());
    }
}
