//! **An unchanged database isn't uploaded again.** This module also checks that:
//!
//! - the last change is backed up;
//! - no backup is replaced by an older one;
//! - a node reports only backups that the object store has received;
//! - objects that belong to somebody else are left alone.
//!
//! [`super::isolation`] checks that each backup contains the state that its metadata names.
//!
//! Source: `docs/design/hazards.md#s12`, `#s34`, `#s35`; `docs/design/hazards.md#h17`.

use std::collections::BTreeMap;

use bucket::Object;

/// The state that an object holds, according to its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upload {
    pub incarnation: String,
    /// Term and index of the last change in the backup.
    pub changed: (u64, u64),
}

/// Reads an object's metadata.
pub fn read(metadata: &BTreeMap<String, String>) -> Result<Upload, String> {
    let missing = || format!("uploads: an object doesn't say what it holds: {metadata:?}");
    let (term, index) =
        metadata.get("rqlite-changed").and_then(|changed| changed.split_once('-')).ok_or_else(missing)?;
    let changed = (term.parse().map_err(|_| missing())?, index.parse().map_err(|_| missing())?);
    Ok(Upload { incarnation: metadata.get("rqlite-incarnation").cloned().unwrap_or_default(), changed })
}

/// Checks the last of all `uploads`. `index` is the index of the cluster's last change, if that change must be backed
/// up by now.
pub fn check_newest(uploads: &[Upload], index: Option<u64>) -> Result<(), String> {
    let newest = uploads.last().map_or(0, |upload| upload.changed.1);
    ensure!(
        index.is_none_or(|index| index <= newest),
        "uploads: the newest holds the state at {newest}, not at {index:?}"
    );
    Ok(())
}

/// Checks two consecutive uploads to an object store with conditional writes. Without these, a state may be uploaded
/// twice after a lost response, and the late upload of a deposed leader may replace a newer one.
pub fn check_order(one: &Upload, next: &Upload) -> Result<(), String> {
    ensure!(one != next, "uploads: an unchanged database was uploaded again: {one:?}");
    ensure!(
        one.incarnation != next.incarnation || one.changed <= next.changed,
        "uploads: {one:?} was replaced by the older {next:?}"
    );
    Ok(())
}

/// Checks that the backup which `node` reports, with its last change at `index`, was really uploaded.
pub fn check_reported(node: &str, index: u64, uploads: &[Upload]) -> Result<(), String> {
    ensure!(
        uploads.iter().any(|upload| upload.changed.1 == index),
        "uploads: {node} reports a backup of the state at {index}, which the store has never got"
    );
    Ok(())
}

/// Returns the last `count` backups that the object store has received, the newest first. An upload that was resent
/// counts once. A late upload of a deposed leader doesn't count if a backup with another name has a newer state.
pub fn newest(backups: &[(String, Object)], count: usize) -> Vec<&(String, Object)> {
    let is_overtaken = |(name, object): &(String, Object)| {
        let Ok(own) = read(&object.metadata) else { return false };
        let mut earlier = backups.iter().filter(|(other, it)| other != name && it.modified <= object.modified);
        earlier.any(|(_, it)| {
            read(&it.metadata).is_ok_and(|it| it.incarnation == own.incarnation && it.changed > own.changed)
        })
    };
    let mut newest: Vec<_> = backups.iter().rev().filter(|backup| !is_overtaken(backup)).collect();
    newest.dedup_by_key(|backup| (backup.0.clone(), backup.1.metadata.clone()));
    newest.into_iter().take(count).collect()
}

/// Checks the `name` of a backup. It is wrong if another running cluster uses it, or if it is a separate name although
/// the usual name was available.
pub fn check_name(name: &str, is_right: bool) -> Result<(), String> {
    ensure!(is_right, "uploads: a backup has the wrong name for its cluster: {name}");
    Ok(())
}

/// Checks that one of the [`newest`] backups still exists.
pub fn check_kept(name: &str, is_kept: bool) -> Result<(), String> {
    ensure!(is_kept, "uploads: one of the newest backups was removed or replaced: {name}");
    Ok(())
}

/// Checks the `names` of all objects that don't belong to the backups. There must be exactly one such object, named
/// `wanted`.
pub fn check_others(names: &[String], wanted: &str) -> Result<(), String> {
    if names == [wanted] { Ok(()) } else { Err(format!("uploads: besides the backup there are {names:?}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upload_that_was_sent_again_counts_once() {
        let objects = bucket::Objects::default();
        let backups = [("a", "1"), ("b", "2"), ("b", "2"), ("b", "3")].map(|(name, state)| {
            objects.put("bucket", name, "", [("state".into(), state.into())].into());
            (name.to_string(), objects.get("bucket", name).unwrap())
        });
        let names = |backups| newest(backups, 2).iter().map(|(name, _)| name.as_str()).collect::<String>();
        assert_eq!([names(&backups[..3]), names(&backups)], ["ba", "bb"]);
    }

    #[test]
    fn uploads_go_on_and_never_back() {
        let upload =
            |incarnation: &str, term, index| Upload { incarnation: incarnation.into(), changed: (term, index) };
        let good = [upload("", 1, 3), upload("", 2, 9), upload("b", 5, 7)];
        assert_eq!(check_newest(&good, Some(7)), Ok(()));
        assert_eq!(check_newest(&[], Some(0)), Ok(()));
        assert!(check_newest(&good, Some(8)).unwrap_err().contains("not at Some(8)"));
        assert_eq!(check_reported("n1", 9, &good), Ok(()));
        assert!(check_reported("n1", 8, &good).unwrap_err().contains("never got"));
        assert!(good.windows(2).all(|pair| check_order(&pair[0], &pair[1]).is_ok()));
        assert!(check_order(&good[0], &good[0]).unwrap_err().contains("uploaded again"));
        assert!(check_order(&good[1], &good[0]).unwrap_err().contains("older"));
        assert!(check_others(&["a".into(), "b".into()], "a").is_err());
        assert!(read(&BTreeMap::new()).is_err());
    }
}
