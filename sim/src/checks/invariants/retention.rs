//! Retention removes no object of the log archive that a recovery point within `keep` needs, whatever the nodes' clocks
//! say.

use std::time::Duration;

/// An object of the log archive.
#[derive(Clone, Debug)]
pub struct Object {
    pub timeline: String,
    /// Whether the object is a base backup, and not a log segment.
    pub is_base: bool,
    /// Index of its first entry.
    pub index: u64,
    /// When it was written, by the store's clock.
    pub written: Duration,
    pub exists: bool,
}

/// Checks all objects that were ever written. A base backup must lie between each removed object and the oldest
/// recovery point that is retained.
pub fn check(objects: &[Object], keep: Duration) -> Result<(), String> {
    for removed in objects.iter().filter(|object| !object.exists) {
        let timeline = || objects.iter().filter(|object| object.timeline == removed.timeline);
        let now = timeline().map(|object| object.written).max().unwrap_or_default();
        let replaces = |object: &Object| {
            object.is_base && object.exists && object.index >= removed.index && object.written + keep <= now
        };
        ensure!(timeline().any(replaces), "retention: {removed:?} was removed, but is needed within {keep:?}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_nobody_needs_is_removed() {
        let object = |is_base, index, written, exists| Object {
            timeline: "a".into(),
            is_base,
            index,
            written: Duration::from_secs(written),
            exists,
        };
        let old = [object(true, 3, 10, false), object(false, 4, 11, false), object(true, 7, 20, true)];
        let check_at = |now| check(&[&old[..], &[object(false, 8, now, true)]].concat(), Duration::from_secs(60));
        assert_eq!(check_at(80), Ok(()));
        assert!(check_at(79).unwrap_err().contains("is needed"));
        assert!(check(&old[..2], Duration::ZERO).is_err());
    }
}
