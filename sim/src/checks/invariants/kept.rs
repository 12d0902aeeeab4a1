//! What is removed from the archive isn't needed for any moment that is to be kept, whatever the nodes' clocks say.

use std::time::Duration;

/// An object of the archive.
#[derive(Clone, Debug)]
pub struct Object {
    pub line: String,
    /// Whether it is a copy of the database, and not a part of the log.
    pub is_base: bool,
    /// Index of its first entry.
    pub index: u64,
    /// When it was written, by the store's clock.
    pub written: Duration,
    pub is_there: bool,
}

/// Checks all objects that were ever written. From a removed one to the first moment that is kept, there must be a copy of
/// the database.
pub fn check(objects: &[Object], keep: Duration) -> Result<(), String> {
    for removed in objects.iter().filter(|object| !object.is_there) {
        let line = || objects.iter().filter(|object| object.line == removed.line);
        let now = line().map(|object| object.written).max().unwrap_or_default();
        let replaces = |object: &Object| {
            object.is_base && object.is_there && object.index >= removed.index && object.written + keep <= now
        };
        ensure!(
            line().any(replaces),
            "history: {removed:?} was removed, and is needed for a moment less than {keep:?} ago"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_nobody_needs_is_removed() {
        let object = |is_base, index, written, is_there| Object {
            line: "a".into(),
            is_base,
            index,
            written: Duration::from_secs(written),
            is_there,
        };
        let old = [object(true, 3, 10, false), object(false, 4, 11, false), object(true, 7, 20, true)];
        let check_at = |now| check(&[&old[..], &[object(false, 8, now, true)]].concat(), Duration::from_secs(60));
        assert_eq!(check_at(80), Ok(()));
        assert!(check_at(79).unwrap_err().contains("is needed"));
        assert!(check(&old[..2], Duration::ZERO).is_err());
    }
}
