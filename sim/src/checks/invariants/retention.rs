//! Retention never removes an object of the log archive that is needed for a recovery point within the period `keep`.
//! This holds even if the nodes' clocks are wrong.

use std::time::Duration;

/// An object of the log archive.
#[derive(Clone, Debug)]
pub struct Object {
    pub timeline: String,
    /// Whether the object is a base backup, and not a log segment.
    pub is_base: bool,
    /// Index of its first entry.
    pub index: u64,
    /// When the object was written, by the object store's clock.
    pub written: Duration,
    /// When it was removed, if it was.
    pub removed: Option<Duration>,
}

/// Checks all objects that were ever written. An object may be removed only if a remaining base backup makes it
/// unnecessary: a base backup at or after the object's index that is itself at least `keep` old. An object may also be
/// removed if its whole timeline is at least that old.
pub fn check(objects: &[Object], keep: Duration) -> Result<(), String> {
    for removed in objects {
        let Some(now) = removed.removed else { continue };
        let timeline = || objects.iter().filter(|object| object.timeline == removed.timeline);
        let is_old = |object: &Object| object.written.saturating_add(keep) <= now;
        let replaces = |object: &Object| {
            object.is_base
                && object.removed.is_none_or(|later| later > now)
                && object.index >= removed.index
                && is_old(object)
        };
        let has_ended = timeline().filter(|object| object.written <= now).all(is_old);
        ensure!(
            timeline().any(replaces) || has_ended,
            "retention: {removed:?} was removed, but is needed within {keep:?}"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_nobody_needs_is_removed() {
        let object = |is_base, index, written, removed: Option<u64>| Object {
            timeline: "a".into(),
            is_base,
            index,
            written: Duration::from_secs(written),
            removed: removed.map(Duration::from_secs),
        };
        let check_at = |now, last_base| {
            let all = [
                object(true, 3, 10, Some(now)),
                object(false, 4, 11, Some(now)),
                object(true, 7, 20, last_base),
                object(false, 8, 30, last_base),
            ];
            check(&all, Duration::from_secs(60))
        };
        assert_eq!(check_at(80, None), Ok(()));
        assert!(check_at(79, None).unwrap_err().contains("is needed"));
        assert!(check_at(80, Some(89)).is_err());
        assert_eq!(check_at(80, Some(90)), Ok(()));
    }
}
