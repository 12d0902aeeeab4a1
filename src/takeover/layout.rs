//! The files that a data directory of rqlite has, up to v10.11, and what they show about the rqlite that wrote them.
//!
//! A file that a later release adds may hold data, or may say that other files aren't valid. Any file that isn't known
//! here is therefore a refusal, unless it is clearly not rqlite's.

use std::path::Path;

use serde_json::Value;

use super::Error;
use super::snapshot::{self, names, position_in};
use rqlite_base::escape;
use rqlite_base::world::Disk;
use rqlite_base::world::disk::read_small;
use rqlite_db::rqlite::Release;

/// rqlite writes this file when an entry has failed with a fault, and doesn't start while the file exists.
const QUARANTINE: &str = "raft/quarantine.json";

/// rqlite writes this file at a graceful stop, since v10.11.0.
const SAMPLES: &str = "metrics/samples.gob.gz";

/// The `Version` in a snapshot's `meta.json`.
const SNAPSHOT_VERSION: u64 = 1;

/// The keys of the JSON files, at any depth.
const CHECKSUM_KEYS: &[&str] = &["crc", "disabled", "type"];
const CLEAN_SNAPSHOT_KEYS: &[&str] = &["crc32", "index", "mod_time", "size", "term"];
const META_KEYS: &[&str] = &[
    "Address",
    "Configuration",
    "ConfigurationIndex",
    "ID",
    "Index",
    "Peers",
    "Servers",
    "Size",
    "Suffrage",
    "Term",
    "Version",
];

/// Beginnings of the names of scratch files, which rqlite removes at its next start.
const SCRATCH: [&str; 4] = ["rqlite-backup-", "rqlite-boot-", "rqlite-restore-", "rqlite-vacuum-"];

/// Endings of the files that an operator keeps in a data directory: logs, notes, scripts and keys.
const OF_OPERATOR: [&str; 14] =
    [".conf", ".crt", ".env", ".key", ".log", ".md", ".out", ".pem", ".pid", ".sh", ".txt", ".yaml", ".yml", "README"];

/// The kinds of rqlite's directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Folder {
    Data,
    Snapshots,
    Snapshot,
    Raft,
    Cdc,
    Metrics,
}

#[derive(Debug, PartialEq, Eq)]
enum Kind {
    Folder(Folder),
    /// A JSON file with these keys.
    Json(&'static [&'static str]),
    /// A known file of rqlite, or one that isn't rqlite's.
    Other,
    Unknown,
}

/// Fails if rqlite has quarantined the node in `directory`.
pub(crate) fn check_quarantine(disk: &dyn Disk, directory: &Path) -> Result<(), Error> {
    let path = directory.join(QUARANTINE);
    if !disk.exists(&path).map_err(Error::io(&path))? {
        return Ok(());
    }
    Err(Error::Unprovable(format!(
        "rqlite has quarantined this node ({}), so its database may have a part of a failed write. Take over with the other voters, \
         and let this node join with an empty directory, or first bring it back under rqlite",
        path.display()
    )))
}

/// Fails if rqlite's data `directory` has an unknown file, or a JSON file with an unknown key.
pub(crate) fn check(disk: &dyn Disk, directory: &Path) -> Result<(), Error> {
    check_folder(disk, directory, Folder::Data)
}

/// Returns the newest release that can have run in `directory`.
pub(crate) fn release(disk: &dyn Disk, directory: &Path) -> Result<Release, Error> {
    let exists = |name: &str| disk.exists(&directory.join(name)).map_err(Error::io(directory));
    // Each release since v10.7.0 writes the README, and each since v10.3.0 puts the index into `clean_snapshot`.
    if exists("raft/README")? || exists("metrics")? {
        return Ok(Release::V10_11);
    }
    if !exists(snapshot::V10)? {
        return Ok(Release::V9);
    }
    let record = json(disk, &directory.join("clean_snapshot"))?;
    Ok(if record.is_object() && record.get("index").is_none() { Release::V10_2 } else { Release::V10_6 })
}

/// Whether rqlite has stopped gracefully in `directory` at `time_ms` or later. Archives keep only whole seconds of a
/// file's time, so seconds are compared.
pub(crate) fn has_stopped_since(disk: &dyn Disk, directory: &Path, time_ms: u64) -> bool {
    disk.stat(&directory.join(SAMPLES)).is_ok_and(|stat| stat.mtime_ns / 1_000_000_000 >= (time_ms / 1000) as i64)
}

fn check_folder(disk: &dyn Disk, directory: &Path, folder: Folder) -> Result<(), Error> {
    for name in names(disk, directory)? {
        let path = directory.join(&name);
        match kind(folder, &name) {
            Kind::Folder(inner) => check_folder(disk, &path, inner)?,
            Kind::Json(keys) => {
                let content = json(disk, &path)?;
                if let Some(version) = content.get("Version").filter(|version| **version != SNAPSHOT_VERSION) {
                    return Err(Error::unknown(&path, format!("it has the unknown version {version}")));
                }
                if let Some(key) = unknown_key(&content, keys) {
                    return Err(Error::unknown(&path, format!("it has the unknown field \"{}\"", escape::line(key))));
                }
            }
            Kind::Other => {}
            Kind::Unknown => {
                return Err(Error::unknown(&path, "this file is unknown; if it isn't rqlite's, move it elsewhere"));
            }
        }
    }
    Ok(())
}

fn kind(folder: Folder, name: &str) -> Kind {
    let ends_with_any = |endings: &[&str]| endings.iter().any(|ending| name.ends_with(ending));
    let is_snapshot = |name: &str| position_in(name).is_some();
    match (folder, name) {
        // These belong to the file system, or to a tool.
        _ if name == "lost+found" || name.starts_with('.') => Kind::Other,
        // rqlite hasn't finished writing these, and ignores them itself.
        _ if name.ends_with(".tmp") && folder != Folder::Raft => Kind::Other,

        (Folder::Data, snapshot::V10 | snapshot::V8) => Kind::Folder(Folder::Snapshots),
        (Folder::Data, "wal-staging") => Kind::Folder(Folder::Snapshot),
        (Folder::Data, "raft") => Kind::Folder(Folder::Raft),
        (Folder::Data, "cdc") => Kind::Folder(Folder::Cdc),
        (Folder::Data, "metrics") => Kind::Folder(Folder::Metrics),
        (Folder::Data, "clean_snapshot") => Kind::Json(CLEAN_SNAPSHOT_KEYS),
        (Folder::Data, "raft.db" | "db.sqlite" | "db.sqlite-wal" | "db.sqlite-shm") => Kind::Other,
        (Folder::Data, "extensions" | "snapshots" | "fifo.db") => Kind::Other,
        (Folder::Data, _) if SCRATCH.iter().any(|start| name.starts_with(start)) => Kind::Other,
        // These are ours, from this takeover or from one that was undone.
        (Folder::Data, _) if ["LOCK", "takeover", "tmp"].contains(&name) || name.starts_with("rqlited.") => Kind::Other,
        (Folder::Data, _) if ends_with_any(&OF_OPERATOR) || name.contains(".log.") => Kind::Other,

        (Folder::Snapshots, "FULL_NEEDED" | snapshot::MERGE_PLAN) => Kind::Other,
        (Folder::Snapshots, _) => match name.split_once('.') {
            None if is_snapshot(name) => Kind::Folder(Folder::Snapshot),
            Some((id, "db" | "db-wal" | "db-shm")) if is_snapshot(id) => Kind::Other,
            _ => Kind::Unknown,
        },

        (Folder::Snapshot, "meta.json") => Kind::Json(META_KEYS),
        (Folder::Snapshot, _) if name == "data.db.crc32" || name.ends_with(".wal.crc32") => Kind::Json(CHECKSUM_KEYS),
        (Folder::Snapshot, "data.db" | "data.db-wal" | "data.db-shm") => Kind::Other,
        (Folder::Snapshot, _) if name.ends_with(".wal") => Kind::Other,

        (Folder::Raft, "README" | "peers.info") | (Folder::Cdc, "fifo.db") => Kind::Other,
        (Folder::Metrics, _) if name.starts_with("samples.gob.gz") => Kind::Other,
        _ => Kind::Unknown,
    }
}

/// Reads a JSON file. One that is missing or damaged gives `null`: the code that needs the file reports that.
fn json(disk: &dyn Disk, path: &Path) -> Result<Value, Error> {
    let bytes = read_small(disk, path).map_err(Error::io(path))?;
    Ok(serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default())
}

fn unknown_key<'a>(value: &'a Value, known: &[&str]) -> Option<&'a str> {
    match value {
        Value::Array(values) => values.iter().find_map(|value| unknown_key(value, known)),
        Value::Object(fields) => fields.iter().find_map(|(key, value)| {
            if known.contains(&key.as_str()) { unknown_key(value, known) } else { Some(key.as_str()) }
        }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_known(path: &str) -> bool {
        let last = path.split('/').fold(Kind::Folder(Folder::Data), |outer, name| match outer {
            Kind::Folder(folder) => kind(folder, name),
            other => other,
        });
        last != Kind::Unknown
    }

    #[test]
    fn files_of_rqlite_and_of_others_are_accepted() {
        for path in [
            "lost+found/17",
            "wsnapshots/lost+found",
            ".nfs0001",
            "rqlite.log",
            "rqlite.log.2.gz",
            "nohup.out",
            "rqlited.1/node.json",
            "rqlite-boot-123",
            "raft/README",
            "metrics/samples.gob.gz",
            "rsnapshots/2-3-4.db-wal",
            "wsnapshots/2-3-4.tmp/data.db",
            "wsnapshots/2-3-4/data-0.wal.crc32",
            "wal-staging/1-2.wal",
        ] {
            assert!(is_known(path), "{path}");
        }
    }

    #[test]
    fn any_other_file_is_unknown() {
        for path in [
            "state.json",
            "db.sqlite-wal2",
            "xsnapshots/2-3-4",
            "raft/notes.txt",
            "raft/quarantine.json.tmp",
            "cdc/other.db",
            "wsnapshots/PLAN",
            "wsnapshots/2-3-4/data.db.zst",
        ] {
            assert!(!is_known(path), "{path}");
        }
    }

    #[test]
    fn an_unknown_key_is_found_at_any_depth() {
        let meta = serde_json::json!({"Index": 3, "Configuration": {"Servers": [{"ID": "1", "Zone": "a"}]}});
        assert_eq!(unknown_key(&meta, META_KEYS), Some("Zone"));
    }
}
