//! The manifest: one small object that says which state in a store is the newest, and which backups exist.
//!
//! Listings can lag, clocks can be wrong, and a copy of a bucket may lose all metadata. So none of these decides what a recovery takes,
//! or what retention may remove. The leaders record it instead, with conditional writes, after the objects that they name.
//!
//! A *line* is what one cluster has written without a break: a timeline of the log archive, or only full backups. Exactly one line is
//! current. The others are its predecessors, or *rivals*: clusters that use the same settings at the same time.
//!
//! - [`standing`] has the rules by which a line becomes current, or a rival.
//! - [`keeper`] applies them on the leader, and writes the manifest.
//! - [`derive`] makes a manifest for a store that has none, because earlier releases have written it.
//!
//! It is encrypted like all other objects. `docs/reference/archive-format.md` describes its fields.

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
use rqlite_net::objects::encrypted::{NO_KEY, is_encrypted};
use rqlite_net::objects::{self, Bucket, Condition, Labels, Location, put_versioned};
use rqlite_store::backup::DatabaseState;

/// The format version in which the manifest's fields have last changed.
const FORMAT_VERSION: u32 = 8;

/// Largest manifest that is read. A year of hourly base backups takes 0.7 MB.
const BYTES_MAX: u64 = 64 << 20;

/// See the module documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub format: u32,
    /// Where it was written. If it is read somewhere else, that store is a copy.
    pub location: String,
    /// Those that have been current are in the order in which they became so.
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
    /// The state that it began with, as the text of an [`identity::Origin`]. Empty if it began without data.
    pub origin: String,
    /// Whether it is or was current, and wasn't found to be a copy for tests afterwards.
    pub was_current: bool,
    /// Whether its leader has ever owned the backup prefix.
    pub has_owned: bool,
    /// Whether it is known to have run at the same time as the current line.
    pub ran_beside: bool,
    /// The nonce of the ownership heartbeat when it began, if another cluster had that.
    pub heartbeat: String,
    /// Whether its predecessor has come back, and may have been down when this line began. Then nobody knows which one is production.
    pub may_be_successor: bool,
    /// Whether its last leader was told to stop, and none has followed. It is recorded only while there is a rival.
    pub has_stopped: bool,
    /// When another line has replaced it, or has last answered its claim, in milliseconds since 1970.
    pub ended_ms: u64,
    /// Whether it was recorded from its beginning. Otherwise only `-prune` removes it.
    pub is_managed: bool,
    /// The process that has continued the timeline last. Empty if only earlier releases have, which don't know of shared pages.
    pub writer: String,
    /// The timeline has at least the change with this index.
    pub reached: u64,
    /// The first entry of the segment that leads on from the newest base backup, or 0.
    pub segment: u64,
    /// The roots of its base backups, relative to its directory: in `base/`, `kept/` or `retired/`.
    pub roots: BTreeSet<String>,
    /// The indexes of the base backups in `kept/` that have had a name. They go when their names do, even if the settings have no tiers.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub named: BTreeSet<u64>,
    /// The other timelines whose pages its base backups may use, as `CLUSTER/TIMELINE/`.
    pub shares: BTreeSet<String>,
    /// The keys of its objects, the oldest first. Empty if none is known to be encrypted.
    pub keys: Vec<KeyPeriod>,
    /// The object of pages that was last read again to find bit rot.
    pub scrubbed: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Standing {
    /// A recovery takes this line.
    Current,
    /// A later line has replaced it.
    Former,
    /// A rival that was running after the current line's leader had last read the manifest.
    #[default]
    Claiming,
    /// A rival whose claim has been open for so long that the current cluster must be lost.
    Outlived,
    /// A rival whose last claim the current line's leader has answered. So that one was running later.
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
    /// Whether another cluster has set it aside under this name.
    pub is_copy: bool,
}

/// A manifest as a store has it.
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

/// Writes the manifest beside the backups at `location`. Returns its new version, if the store tells it.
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

/// Returns all timelines beside the backups of `name`: those that the store lists, and those that the manifest names.
pub async fn all_timelines(bucket: &dyn Bucket, name: &str) -> Result<Vec<Described>, Error> {
    let archive = timelines::root_of(name);
    let listed = timelines::list(bucket, &archive).await?;
    let mut all: Vec<Described> =
        listed.into_iter().map(|timeline| Described { timeline, notes: Vec::new() }).collect();
    // A chosen recovery point can be restored without the manifest.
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
            // It must not be taken for damaged, and be replaced.
            let why = format!("{name} has format version {format}, which needs a later release of rqlited");
            return Err(objects::Error::Failed(why).into());
        }
        let manifest: Self = serde_json::from_slice(bytes).map_err(|why| timelines::damaged(name, &why))?;
        // Retention removes objects by these names, so they must not lead out of the archive.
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

    /// Records the newest full backup of `cluster`. If that has replaced another cluster's, that one was copied to a name of its own.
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
    /// Returns its directory in the `archive`.
    pub(crate) fn directory(&self, archive: &str) -> String {
        format!("{archive}{}", self.path())
    }

    /// Returns the same relative to the archive.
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

    /// Whether it is a rival that may have been running after the current line.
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
