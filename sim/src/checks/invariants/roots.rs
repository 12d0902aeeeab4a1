//! The root of a base backup is written after the objects that it needs, and they stay while somebody may read it.

use std::collections::BTreeMap;
use std::time::Duration;

/// An object that the store has or had.
#[derive(Clone, Debug)]
pub struct Object {
    /// When it was first written, by the store's clock.
    pub written: Duration,
    pub exists: bool,
    /// If it is a root: the names of its objects.
    pub needs: Vec<String>,
}

/// Checks all objects that were ever written. A retired root may be read for the time `grace`.
pub fn check(objects: &BTreeMap<String, Object>, grace: Duration) -> Result<(), String> {
    let now = objects.values().map(|object| object.written).max().unwrap_or_default();
    for (name, root) in objects {
        let is_readable = if name.contains("/retired/") { root.written + grace > now } else { root.exists };
        for needed in &root.needs {
            let found = objects.get(needed).filter(|object| object.written <= root.written);
            ensure!(found.is_some(), "roots: {name} was written before {needed}");
            ensure!(
                !is_readable || found.is_some_and(|object| object.exists),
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
        let check_with = |root: &str, (written, exists): (u64, bool)| {
            let object = |seconds, exists, needs: &[&str]| Object {
                written: Duration::from_secs(seconds),
                exists,
                needs: needs.iter().map(ToString::to_string).collect(),
            };
            let objects =
                [(root, object(10, true, &["p"])), ("p", object(written, exists, &[])), ("log", object(20, true, &[]))];
            check(&objects.map(|(name, object)| (name.to_string(), object)).into(), Duration::from_secs(10))
        };
        assert_eq!(check_with("t/base/1", (10, true)), Ok(()));
        assert!(check_with("t/base/1", (11, true)).unwrap_err().contains("was written before"));
        assert!(check_with("t/kept/1", (9, false)).unwrap_err().contains("was removed"));
        assert_eq!(check_with("t/retired/1", (9, false)), Ok(()));
    }
}
