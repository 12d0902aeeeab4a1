//! The manifest: one small object that says which state in an object store is the newest, and which backups exist.
//!
//! Listings can lag, clocks can be wrong, and a copy of a bucket may lose all metadata. None of these can therefore
//! decide what a recovery takes, or what retention may remove. Instead, the leaders record these facts in the manifest.
//! They write it conditionally, and only after the objects that it names.
//!
//! A *line* is the manifest's record of what one cluster has written without a break: a timeline of the log archive, or
//! only full backups. Exactly one line is *current*, and a recovery takes that line. The others are its predecessors,
//! or *rivals*: clusters that use the same settings at the same time.
//!
//! - [`standing`] has the rules by which a line becomes current, or a rival.
//! - [`keeper`] applies these rules on the leader, and writes the manifest.
//! - [`derive`] makes a manifest for an object store that has none, because only earlier releases have written to it.
//!
//! The manifest is encrypted like all other objects. `docs/reference/archive-format.md` describes its fields.

pub(crate) mod derive;
pub(crate) mod keeper;
mod standing;

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt;
use serde::{Deserialize, Serialize};

use crate::archive::timelines::{self, Timeline};
use crate::fetch::Error;
use crate::identity;
use rqlite_base::format_version;
use rqlite_objects::encrypted::{NO_KEY, is_encrypted};
use rqlite_objects::{self as objects, Bucket, Condition, Labels, Location, put_versioned};
use rqlite_store::backup::DatabaseState;

/// The format version in which the manifest's fields have last changed.
const FORMAT_VERSION: u32 = 8;

/// Largest manifest that is read. A year of hourly base backups takes 0.7 MB.
const BYTES_MAX: u64 = 64 << 20;

/// See the module documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub format: u32,
    /// The location where the manifest was written. If it is read from another location, that bucket is a copy.
    pub location: String,
    /// The lines that are or have been current are in the order in which they became current.
    pub lines: Vec<Line>,
    /// The newest full backup of each cluster, by the cluster's id.
    pub backups: BTreeMap<String, BackupRecord>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Line {
    pub cluster: String,
    /// Empty if the cluster makes only full backups.
    pub timeline: String,
    pub standing: Standing,
    /// The state that the line began with, as an [`identity::Origin`] formatted as a string. Empty if it began without
    /// data.
    pub origin: String,
    /// Whether the line is or was current. This is reset if it later turns out to be a test copy.
    pub was_current: bool,
    /// Whether the line's leader has ever owned the backup prefix.
    pub has_owned: bool,
    /// Whether the line's cluster is known to have run at the same time as the current line's cluster.
    pub ran_beside: bool,
    /// The nonce of the ownership heartbeat when the line began, if another cluster was writing that heartbeat. If the
    /// nonce changes later, that cluster is still running.
    pub heartbeat: String,
    /// Whether the line's predecessor has come back, but may have been down when this line began. This line may then be
    /// its intended replacement, and it is unknown which of the two is production.
    pub may_be_successor: bool,
    /// Whether the line's last leader was shut down, and no other leader has followed. This is recorded only while
    /// there is a rival.
    pub has_stopped: bool,
    /// When another line has replaced this line, or has last answered its claim, in milliseconds since 1970.
    pub ended_ms: u64,
    /// Whether the manifest has recorded the line from its beginning, so that retention may remove it. Otherwise only
    /// `-prune` removes it.
    pub is_managed: bool,
    /// The last process that has written to the timeline. Empty if only earlier releases have written to it, which
    /// don't know about shared pages.
    pub writer: String,
    /// The timeline contains at least the change with this index. If its objects end earlier, some have been lost.
    pub reached: u64,
    /// The first entry of the segment with which a replay from the newest base backup begins, or 0.
    pub segment: u64,
    /// The roots of the line's base backups, relative to its directory: in `base/`, `kept/` or `retired/`.
    pub roots: BTreeSet<String>,
    /// The indexes of the base backups in `kept/` that have or had a name. They are removed when their names are
    /// removed, even if the settings have no tiers, which otherwise leaves `kept/` alone.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub named: BTreeSet<u64>,
    /// The other timelines whose pages its base backups may use, as `CLUSTER/TIMELINE/`.
    pub shares: BTreeSet<String>,
    /// The keys of its objects, the oldest first. Empty if none is known to be encrypted.
    pub keys: Vec<KeyPeriod>,
    /// How far the weekly scrub has come: the last object of pages that was reread to detect bit rot.
    pub scrubbed: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Standing {
    /// A recovery takes this line.
    Current,
    /// A later line has replaced this line.
    Former,
    /// The line of a rival cluster, which claims to be the current one. The claim is still open: the rival has written
    /// it after the leader of the current line last read the manifest, so the rival may be the cluster that ran last.
    #[default]
    Claiming,
    /// A rival whose claim has been open for so long that the current cluster must be lost.
    Outlived,
    /// A rival whose last claim the current line's leader has answered, which proves that the current cluster was
    /// running later than the rival.
    Answered,
}

/// The public keys with which the objects of a timeline are encrypted, from the log entry `from` on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyPeriod {
    pub from: u64,
    pub encrypt_to: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupRecord {
    pub name: String,
    /// Size of the object.
    pub size: u64,
    /// Its metadata.
    pub labels: Labels,
    pub encrypt_to: Vec<String>,
    /// Whether another cluster has copied the backup to this name before replacing it.
    pub is_copy: bool,
}

/// A manifest that was read from the object store, with the version of its object.
#[derive(Clone)]
pub(crate) struct Stored {
    pub manifest: Manifest,
    pub version: String,
}

/// Returns the name of the manifest beside the backups of `name`.
pub(crate) fn manifest_name(name: &str) -> String {
    format!("{name}.owner/manifest.json")
}

/// Reads the manifest beside the backups of `name`, if there is one.
pub(crate) async fn read(bucket: &dyn Bucket, name: &str) -> Result<Option<Stored>, Error> {
    let name = manifest_name(name);
    let unread = |error| Error::from(error).naming(&name);
    let (found, content) = match bucket.read(&name).await {
        Err(objects::Error::Missing(_)) => return Ok(None),
        read => read.map_err(unread)?,
    };
    if found.size > BYTES_MAX {
        return Err(timelines::damaged(&name, &"it is too large"));
    }
    let bytes = content.try_collect::<Vec<_>>().await.map_err(unread)?.concat();
    Ok(Some(Stored { manifest: Manifest::decode(&name, &bytes)?, version: found.version }))
}

/// Writes the manifest beside the backups at `location`. Returns its new version, if the object store tells it.
pub(crate) async fn write(
    bucket: &dyn Bucket,
    location: &Location,
    manifest: &Manifest,
    condition: Condition,
) -> Result<Option<String>, objects::Error> {
    let manifest = Manifest { format: FORMAT_VERSION, location: location.to_string(), ..manifest.clone() };
    let bytes = serde_json::to_vec_pretty(&manifest).expect("a manifest can be written as JSON");
    put_versioned(bucket, &manifest_name(location.name()), &Labels::new(), condition, bytes.into()).await
}

/// A timeline, and what the manifest says about it.
pub struct Described {
    pub timeline: Timeline,
    /// Lines of text for operators.
    pub notes: Vec<String>,
}

/// Returns all timelines beside the backups of `name`: those that the object store lists, and those that the manifest
/// names.
pub async fn all_timelines(bucket: &dyn Bucket, name: &str) -> Result<Vec<Described>, Error> {
    let archive = timelines::root_of(name);
    let listed = timelines::list(bucket, &archive).await?;
    let mut all: Vec<Described> =
        listed.into_iter().map(|timeline| Described { timeline, notes: Vec::new() }).collect();
    // An unreadable manifest is ignored, because a recovery point that the operator has chosen can be restored without
    // it.
    let stored = match read(bucket, name).await {
        Err(error) if error.affects_one_object() => None,
        stored => stored?,
    };
    for line in stored.iter().flat_map(|stored| &stored.manifest.lines).filter(|line| !line.roots.is_empty()) {
        let recorded = line.recorded(&archive);
        let listed = all.iter().position(|other| other.timeline.directory == recorded.directory);
        let is_listed = listed.is_some();
        let mut timeline = match listed {
            Some(at) => all.remove(at).timeline,
            None => Timeline::new(&recorded.directory),
        };
        timeline.add_recorded(bucket, recorded).await?;
        if is_listed || !timeline.bases.is_empty() {
            all.push(Described { timeline, notes: line.notes() });
        }
    }
    all.sort_by(|one, other| one.timeline.directory.cmp(&other.timeline.directory));
    Ok(all)
}

impl Manifest {
    fn decode(name: &str, bytes: &[u8]) -> Result<Self, Error> {
        #[derive(Deserialize)]
        struct Head {
            format: u32,
        }
        if bytes.len() >= 3 && is_encrypted(bytes) {
            return Err(timelines::damaged(name, &NO_KEY));
        }
        let Head { format } = serde_json::from_slice(bytes).map_err(|why| timelines::damaged(name, &why))?;
        if format > format_version::LATEST {
            // This error must not be `Damaged`, because a leader would then overwrite the manifest.
            let why = format!("{name} has format version {format}, which needs a later release of rqlited");
            return Err(objects::Error::Failed(why).into());
        }
        let manifest: Self = serde_json::from_slice(bytes).map_err(|why| timelines::damaged(name, &why))?;
        // Retention builds the names of the objects that it removes from these ids, so they must not point outside of
        // the archive.
        let is_sound = |line: &Line| {
            timelines::is_id(&line.cluster) && (line.timeline.is_empty() || timelines::is_id(&line.timeline))
        };
        if !manifest.lines.iter().all(is_sound) || !manifest.backups.keys().all(|id| timelines::is_id(id)) {
            return Err(timelines::damaged(name, &"it has an invalid id"));
        }
        Ok(manifest)
    }

    pub(crate) fn current(&self) -> Option<&Line> {
        self.lines.iter().find(|line| line.standing == Standing::Current)
    }

    /// Returns the position of the line that `cluster` has written last.
    pub(crate) fn last_of(&self, cluster: &str) -> Option<usize> {
        let own = self.lines.iter().enumerate().filter(|(_, line)| line.cluster == cluster);
        own.max_by_key(|(at, line)| (line.standing == Standing::Current, line.is_claiming(), *at)).map(|(at, _)| at)
    }

    pub(crate) fn position(&self, cluster: &str, timeline: &str) -> Option<usize> {
        self.lines.iter().position(|line| line.cluster == cluster && line.timeline == timeline)
    }

    pub(crate) fn has_rival(&self) -> bool {
        self.lines.iter().any(|line| line.is_claiming() || line.standing == Standing::Answered)
    }

    /// Returns a line that isn't current, but [may be the successor](Line::may_be_successor) of the one that is.
    pub(crate) fn contesting(&self) -> Option<&Line> {
        self.lines.iter().find(|line| line.may_be_successor && line.standing != Standing::Current)
    }

    pub(crate) fn knows(&self, cluster: &str) -> bool {
        self.last_of(cluster).is_some() || self.backups.contains_key(cluster)
    }

    /// Records the newest full backup of `cluster`. If it has replaced the backup of another cluster, that backup was
    /// first copied to `NAME.CLUSTER`, so the other cluster's record is updated too.
    pub(crate) fn record_backup(&mut self, cluster: &str, record: &BackupRecord) {
        let number = |record: &BackupRecord| identity::number(&record.labels);
        if self.backups.get(cluster).is_some_and(|old| old.name == record.name && number(old) > number(record)) {
            return;
        }
        for (id, other) in self.backups.iter_mut().filter(|(id, other)| *id != cluster && other.name == record.name) {
            other.name = format!("{}.{id}", other.name);
            other.is_copy = true;
        }
        self.backups.insert(cluster.into(), record.clone());
    }
}

impl Line {
    /// Returns the line's directory in the `archive`.
    pub(crate) fn directory(&self, archive: &str) -> String {
        format!("{archive}{}", self.path())
    }

    /// Returns the line's directory, relative to the archive.
    pub(crate) fn path(&self) -> String {
        format!("{}/{}/", self.cluster, self.timeline)
    }

    /// Returns the timeline with the base backups that are recorded. They may have been moved or removed since.
    pub(crate) fn recorded(&self, archive: &str) -> Timeline {
        let mut timeline = Timeline::new(&self.directory(archive));
        self.roots.iter().for_each(|root| timeline.add_name(root));
        timeline.known_segment = Some(self.segment).filter(|first| *first > 0);
        timeline
    }

    /// Whether this line is a rival that may have been running after the current line.
    pub(crate) fn is_claiming(&self) -> bool {
        matches!(self.standing, Standing::Claiming | Standing::Outlived)
    }

    fn notes(&self) -> Vec<String> {
        let standing = match self.standing {
            Standing::Current => "the current timeline, which a recovery takes",
            _ if self.may_be_successor => "begun while the current cluster was down, perhaps as its successor",
            Standing::Former => "an earlier timeline",
            Standing::Claiming => "written beside the current timeline, and perhaps after it",
            Standing::Outlived => "written after the current timeline had ended",
            Standing::Answered => "written beside the current timeline",
        };
        let keys = self.keys.iter().map(|KeyPeriod { from, encrypt_to }| match &encrypt_to[..] {
            [] => format!("not encrypted from entry {from} on"),
            keys => format!("from entry {from} on, it needs the secret key for {}", keys.join(" or ")),
        });
        [format!("cluster {}: {standing}", self.cluster)].into_iter().chain(keys).collect()
    }
}

impl BackupRecord {
    pub(crate) fn state(&self) -> Option<DatabaseState> {
        identity::state(&self.labels)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_that_could_mislead_is_refused() {
        let decode = |format: u32, cluster: &str| {
            let text =
                format!(r#"{{"format":{format},"location":"","lines":[{{"cluster":"{cluster}"}}],"backups":{{}}}}"#);
            Manifest::decode("m", text.as_bytes())
        };
        assert!(decode(8, "c1").is_ok());
        assert!(matches!(decode(8, "../other"), Err(Error::Damaged(_))));
        assert!(!decode(format_version::LATEST + 1, "c1").unwrap_err().affects_one_object());
        assert!(matches!(Manifest::decode("m", b"{\"format\":8,"), Err(Error::Damaged(_))));
    }
}
