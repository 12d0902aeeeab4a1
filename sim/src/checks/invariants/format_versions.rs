//! No node applies an entry of a format version that it doesn't know.
//!
//! Source: `docs/design/format-versions.md`.

/// Checks a node that knows the format versions up to `known`, and whose replicated state has the version `found`.
pub fn check(known: u32, found: u32) -> Result<(), String> {
    ensure!(found <= known, "format versions: a node that knows version {known} has applied version {found}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_format_version_that_is_raised_too_early_is_found() {
        assert!(check(1, 2).is_err());
        assert!(check(2, 2).is_ok());
        assert!(check(2, 1).is_ok());
    }
}
