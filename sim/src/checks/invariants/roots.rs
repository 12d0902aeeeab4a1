//! A base backup is complete for as long as it can be read. Its *root* is the object that lists the objects with its
//! pages. The root is written after these objects, and they are not removed while somebody may still read the root.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// An object that the object store has or had.
#[derive(Clone, Debug)]
pub struct Object {
    /// When the object was first written, by the object store's clock.
    pub written: Duration,
    /// When it was removed, if it was.
    pub removed: Option<Duration>,
    /// If the object is a root, the names of the objects that it refers to.
    pub needs: Vec<String>,
}

/// Checks all objects that were ever written. After retention has retired a root, readers may still use it for the time
/// `grace`, except while the nodes take the object store for `full`.
pub fn check(objects: &BTreeMap<String, Object>, grace: Duration, full: &Range<Duration>) -> Result<(), String> {
    for (name, root) in objects {
        let is_retired = name.contains("/retired/");
        let readable_until = |now: Duration| {
            let grace = if full.contains(&now) { Duration::ZERO } else { grace };
            if is_retired { Some(root.written + grace) } else { root.removed }
        };
        for needed in &root.needs {
            let found = objects.get(needed).filter(|object| object.written <= root.written);
            ensure!(found.is_some(), "roots: {name} was written before {needed}");
            let is_too_early = |removed: Duration| readable_until(removed).is_none_or(|until| removed < until);
            ensure!(
                !found.and_then(|object| object.removed).is_some_and(is_too_early),
                "roots: {needed} was removed, but {name} needs it"
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_root_has_its_objects_from_first_to_last() {
        let check_with = |root: &str, written: u64, removed: Option<u64>| {
            let object = |seconds, removed: Option<u64>, needs: &[&str]| Object {
                written: Duration::from_secs(seconds),
                removed: removed.map(Duration::from_secs),
                needs: needs.iter().map(ToString::to_string).collect(),
            };
            let objects = [(root, object(10, None, &["p"])), ("p", object(written, removed, &[]))];
            let full = Duration::from_secs(12)..Duration::from_secs(15);
            check(&objects.map(|(name, object)| (name.to_string(), object)).into(), Duration::from_secs(10), &full)
        };
        assert_eq!(check_with("t/base/1", 10, None), Ok(()));
        assert!(check_with("t/base/1", 11, None).unwrap_err().contains("was written before"));
        assert!(check_with("t/kept/1", 9, Some(20)).unwrap_err().contains("was removed"));
        assert!(check_with("t/retired/1", 9, Some(19)).is_err());
        assert_eq!(check_with("t/retired/1", 9, Some(20)), Ok(()));
        assert_eq!(check_with("t/retired/1", 9, Some(14)), Ok(()));
        assert!(check_with("t/base/1", 9, Some(14)).is_err());
    }
}
