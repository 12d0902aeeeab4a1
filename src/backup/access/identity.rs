//! The labels (object metadata) of a full backup, which say which state of which cluster it holds.

use chrono::DateTime;
use sha2::{Digest, Sha256};

use rqlite_base::go::time::rfc3339;
use rqlite_base::world::UnixTime;
use rqlite_db::backup::BackupDigest;
use rqlite_objects::{Labels, Location};
use rqlite_store::backup::DatabaseState;
pub(crate) use rqlite_store::origin::Origin;
use rqlite_store::points::{EntryId, Mark};

pub(crate) const CLUSTER: &str = "rqlite-cluster";
const INCARNATION: &str = "rqlite-incarnation";
/// Term and index of the last entry that changed the database.
const CHANGED: &str = "rqlite-changed";
const SHA256: &str = "rqlite-sha256";
const SIZE: &str = "rqlite-size";
pub(crate) const TIME: &str = "rqlite-time";
/// Sequence number of a backup. It is higher than the numbers of all earlier backups, including those of a cluster
/// whose prefix this cluster has taken over.
const NUMBER: &str = "rqlite-number";
/// Whether the cluster writes a log archive, which has later writes than the backup: `yes` or `no`.
const ARCHIVE: &str = "rqlite-archive";
/// Identifies the public keys with which the backup is encrypted.
const KEYS: &str = "rqlite-keys";
/// The last write of a client that the backup has, as a [`Mark`].
const WRITTEN: &str = "rqlite-written";
/// The [`Origin::marks`] of its cluster, separated by dots.
const INHERITED: &str = "rqlite-inherited";

/// Returns the labels for a backup that goes to `location`.
pub(crate) fn labels(
    location: &Location,
    state: &DatabaseState,
    digest: &BackupDigest,
    number: u64,
    now: UnixTime,
) -> Labels {
    let EntryId { term, index } = state.changed;
    let labels = [
        (location.index_label(), index.to_string()),
        (CLUSTER, state.cluster_id.to_string()),
        (INCARNATION, state.incarnation.clone()),
        (CHANGED, format!("{term}-{index}")),
        (SHA256, digest.sha256.clone()),
        (SIZE, digest.size.to_string()),
        (TIME, rfc3339(Some(now))),
        (NUMBER, number.to_string()),
    ];
    // Some object stores don't keep empty labels.
    let labels = labels.into_iter().filter(|(_, value)| !value.is_empty());
    labels.map(|(name, value)| (name.into(), value)).collect()
}

/// Returns the labels that say with which settings a backup was made.
pub(crate) fn settings_labels(location: &Location, has_archive: bool) -> Labels {
    let keys = format!("{:x}", Sha256::digest(location.encrypt_to().concat()));
    let archive = if has_archive { "yes" } else { "no" };
    Labels::from([(ARCHIVE.into(), archive.into()), (KEYS.into(), keys[..16].into())])
}

/// Whether a backup with these labels has to be replaced even if the database hasn't changed: it is encrypted with
/// other keys, or is wrong about whether there is a log archive. `wanted` are the [`settings_labels`] of a new backup.
/// Earlier releases don't record their keys, so their backups aren't replaced because of the keys.
pub(crate) fn is_outdated(labels: &Labels, wanted: &Labels) -> bool {
    let has_other_keys = labels.get(KEYS).is_some_and(|keys| *keys != wanted[KEYS]);
    has_other_keys || has_archive(labels).or(Some(false)) != has_archive(wanted)
}

/// Whether a log archive continues the backup. `None`: the labels don't say.
pub(crate) fn has_archive(labels: &Labels) -> Option<bool> {
    labels.get(ARCHIVE).map(|archive| archive == "yes")
}

/// Returns the state that an object holds according to its labels, or `None` if they don't say.
pub(crate) fn state(labels: &Labels) -> Option<DatabaseState> {
    let (term, index) = labels.get(CHANGED)?.split_once('-')?;
    // The id may become a part of an object's name, so it must not contain a slash.
    let cluster_id = labels.get(CLUSTER).filter(|id| id.bytes().all(|byte| byte.is_ascii_alphanumeric()))?;
    Some(DatabaseState {
        cluster_id: cluster_id.as_str().into(),
        incarnation: labels.get(INCARNATION).cloned().unwrap_or_default(),
        changed: EntryId { term: term.parse().ok()?, index: index.parse().ok()? },
    })
}

/// Returns the labels that stand in for the record: the `last` write in a backup, and the `origin` of its cluster.
pub(crate) fn lineage_labels(last: Option<Mark>, origin: &Origin) -> impl Iterator<Item = (String, String)> {
    let text = |marks: &[Mark]| Vec::from_iter(marks.iter().map(Mark::to_string)).join(".");
    let labels = [(WRITTEN.into(), text(last.as_slice())), (INHERITED.into(), text(&origin.marks))];
    labels.into_iter().filter(|(_, value)| !value.is_empty())
}

/// Returns what the cluster of a backup has begun with, as far as the labels say.
pub(crate) fn origin(labels: &Labels) -> Origin {
    let marks = labels.get(INHERITED).into_iter().flat_map(|marks| marks.split('.'));
    Origin { marks: marks.filter_map(Mark::parse).collect(), ..Origin::default() }
}

/// Returns the last write in a backup, or `None` if an older release made it.
pub(crate) fn written(labels: &Labels) -> Option<Mark> {
    Mark::parse(labels.get(WRITTEN)?)
}

/// Returns the number of a backup, or 0 if an older release made it.
pub(crate) fn number(labels: &Labels) -> u64 {
    labels.get(NUMBER).and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// Returns the Unix time up to which the backup has all writes, or `None` if the labels don't say.
pub(crate) fn time(labels: &Labels) -> Option<UnixTime> {
    let time = DateTime::parse_from_rfc3339(labels.get(TIME)?).ok()?;
    UnixTime::from_date_time(time)
}

/// Returns the size and SHA-256 that the decompressed object must have, or `None` if the labels don't say.
pub(crate) fn digest(labels: &Labels) -> Option<BackupDigest> {
    Some(BackupDigest { sha256: labels.get(SHA256)?.clone(), size: labels.get(SIZE)?.parse().ok()? })
}

/// Describes a backup for operators.
pub(crate) fn describe(location: &Location, labels: &Labels) -> String {
    let time = labels.get(TIME).map_or_else(String::new, |time| format!(", of {time}"));
    match (state(labels), labels.get(location.index_label())) {
        (Some(DatabaseState { cluster_id, changed: EntryId { index, .. }, .. }), _) => {
            format!("the state of cluster {cluster_id} after log entry {index}{time}")
        }
        (None, Some(index)) => format!("the state of a cluster of rqlite after log entry {index}"),
        (None, None) => "a file that doesn't say where it comes from".into(),
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    #[test]
    fn labels_identify_the_state() {
        let location = Location::Folder { directory: PathBuf::from("/d"), name: "n".into() };
        let state = DatabaseState {
            cluster_id: "c".into(),
            incarnation: String::new(),
            changed: EntryId { term: 2, index: 17 },
        };
        let digest = BackupDigest { sha256: "ab".into(), size: 4096 };
        let labels = labels(&location, &state, &digest, 3, UnixTime::from_secs(1_795_384_487));
        assert_eq!(labels.get("id").map(String::as_str), Some("17"));
        assert_eq!(super::digest(&labels), Some(digest));
        assert_eq!(number(&labels), 3);
        assert_eq!(describe(&location, &labels), "the state of cluster c after log entry 17, of 2026-11-22T21:54:47Z");

        assert_eq!(super::state(&labels), Some(state));
        let mut evil = labels.clone();
        evil.insert(CLUSTER.into(), "/../x".into());
        assert_eq!(super::state(&evil), None);
    }
}
