//! The manifest: one small object that says which base backups and full backups exist, and which keys they need.
//!
//! Listings can lag, and a copy of a bucket may lose all metadata. Neither can therefore decide where a timeline ends,
//! or what retention may remove. Instead, the leaders record these facts in the manifest ([`keeper`]). They write it
//! conditionally, and only after the objects that it names.
//!
//! The manifest describes each timeline, and has one without a name for each cluster that makes only full backups. It
//! is encrypted like the backups. `docs/reference/archive-format.md` describes its fields.

pub(crate) mod keeper;
mod standing;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::access::document::{self, Document};
use crate::access::identity;
use crate::access::unpack::Error;
use crate::archive::timelines::{self, Timeline};
use crate::archive::view;
use crate::lineage::record;
use rqlite_objects::{Bucket, Labels};
use rqlite_store::ids::{ClusterId, ProcessId, TimelineId};
pub(crate) use standing::Standing;

/// See the module documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// The location where the manifest was written. Empty while it exists only in memory.
    pub location: String,
    /// The timelines that are or have been current are in the order in which they became current.
    #[serde(rename = "lines")]
    pub timelines: Vec<TimelineRecord>,
    /// The newest full backup of each cluster, by the cluster's id.
    #[serde(deserialize_with = "unchecked_keys")]
    pub backups: BTreeMap<ClusterId, BackupRecord>,
}

/// Leaves the check of the ids to `is_sound`, like that of the manifest's other ids.
fn unchecked_keys<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<ClusterId, BackupRecord>, D::Error> {
    let backups = BTreeMap::<String, BackupRecord>::deserialize(deserializer)?;
    Ok(backups.into_iter().map(|(cluster, backup)| (ClusterId::from(cluster), backup)).collect())
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TimelineRecord {
    #[serde(deserialize_with = "rqlite_store::ids::unchecked")]
    pub cluster: ClusterId,
    /// Empty if the cluster makes only full backups.
    #[serde(deserialize_with = "rqlite_store::ids::unchecked")]
    pub timeline: TimelineId,
    pub standing: Standing,
    /// The state that the timeline began with, as an [`identity::Origin`] formatted as a string. Empty if it began
    /// without data.
    pub origin: String,
    /// When the timeline was replaced, or was last known to be in use beside the current one, in milliseconds since
    /// 1970.
    pub ended_ms: u64,
    /// Whether the manifest has recorded the timeline from its beginning, so that retention may remove it. Otherwise
    /// only `-prune` removes it.
    pub is_managed: bool,
    /// A process that has written to the timeline. Empty if only earlier releases have written to it, which
    /// don't know about shared pages.
    #[serde(deserialize_with = "rqlite_store::ids::unchecked")]
    pub writer: ProcessId,
    /// The timeline contains at least the change with this index. If its objects end earlier, some have been lost.
    pub reached: u64,
    /// The first entry of the segment with which a replay from the newest base backup begins, or 0.
    pub segment: u64,
    /// The roots of the timeline's base backups, relative to its directory: in `base/`, `kept/` or `retired/`.
    pub roots: BTreeSet<String>,
    /// The indexes of the base backups in `kept/` that have or had a name. They are removed when their names are
    /// removed, even if the settings have no tiers, which otherwise leaves `kept/` alone.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub named: BTreeSet<u64>,
    /// The other timelines whose pages its base backups may use, as `CLUSTER/TIMELINE/`.
    pub shares: BTreeSet<String>,
    /// The keys of its objects, the oldest first. Empty if none is known to be encrypted.
    pub keys: Vec<KeyPeriod>,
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

impl Document for Manifest {
    const FILE: &str = "manifest.json";
    const FORMAT_VERSION: u32 = 8;

    /// Retention builds the names of the objects that it removes from these ids, so they must not point outside of the
    /// archive.
    fn is_sound(&self) -> bool {
        let is_sound = |recorded: &TimelineRecord| {
            timelines::is_id(&recorded.cluster)
                && (recorded.timeline.is_empty() || timelines::is_id(&recorded.timeline))
        };
        self.timelines.iter().all(is_sound) && self.backups.keys().all(|id| timelines::is_id(id))
    }
}

/// A timeline, and what the manifest says about it.
pub struct Described {
    pub timeline: Timeline,
    /// Sentences for operators.
    pub notes: Vec<String>,
}

/// Returns all timelines beside the backups of `name`: those that the object store lists, and those that the manifest
/// names.
pub async fn all_timelines(bucket: &dyn Bucket, name: &str) -> Result<Vec<Described>, Error> {
    let archive = timelines::root_of(name);
    let listed = timelines::list(bucket, &archive).await?;
    let mut all: Vec<Described> =
        listed.into_iter().map(|timeline| Described { timeline, notes: Vec::new() }).collect();
    let stored = read_if_sound(bucket, name).await?;
    for recorded in stored.timelines.iter().filter(|recorded| !recorded.roots.is_empty()) {
        let named = recorded.objects(&archive);
        let listed = all.iter().position(|other| other.timeline.directory == named.directory);
        let is_listed = listed.is_some();
        let timeline = match listed {
            Some(at) => all.remove(at).timeline,
            None => Timeline::new(&named.directory),
        };
        let timeline = view::complete(bucket, timeline, &named).await?;
        if is_listed || !timeline.bases.is_empty() {
            all.push(Described { timeline, notes: recorded.notes() });
        }
    }
    all.sort_by(|one, other| one.timeline.directory.cmp(&other.timeline.directory));
    Ok(all)
}

/// Returns the manifest beside the backups of `name`. One that is missing or unreadable counts as empty, because a
/// recovery point that the operator has chosen can be restored without it.
pub(crate) async fn read_if_sound(bucket: &dyn Bucket, name: &str) -> Result<Manifest, Error> {
    match document::read::<Manifest>(bucket, name).await {
        Err(error) if error.affects_one_object() => Ok(Manifest::default()),
        stored => Ok(stored?.map(|stored| stored.content).unwrap_or_default()),
    }
}

impl Manifest {
    pub(crate) fn current(&self) -> Option<&TimelineRecord> {
        self.timelines.iter().find(|recorded| recorded.standing == Standing::Current)
    }

    /// Returns the position of the timeline that `cluster` has written last.
    pub(crate) fn last_of(&self, cluster: &ClusterId) -> Option<usize> {
        let own = self.timelines.iter().enumerate().filter(|(_, recorded)| recorded.cluster == *cluster);
        own.max_by_key(|(at, recorded)| {
            (recorded.standing == Standing::Current, recorded.standing == Standing::Claiming, *at)
        })
        .map(|(at, _)| at)
    }

    pub(crate) fn position(&self, cluster: &ClusterId, timeline: &TimelineId) -> Option<usize> {
        self.timelines.iter().position(|recorded| recorded.cluster == *cluster && recorded.timeline == *timeline)
    }

    /// Returns the timeline with the objects of a source of the record.
    pub(crate) fn timeline_for(&self, source: &record::Source) -> Option<&TimelineRecord> {
        let at = source
            .timeline()
            .map_or(self.last_of(&source.cluster), |timeline| self.position(&source.cluster, timeline));
        Some(&self.timelines[at?])
    }

    /// Records the newest full backup of `cluster`. If it has replaced the backup of another cluster, that backup was
    /// first copied to `NAME.CLUSTER`, so the other cluster's record is updated too.
    pub(crate) fn record_backup(&mut self, cluster: &ClusterId, record: &BackupRecord) {
        let number = |record: &BackupRecord| identity::number(&record.labels);
        if self.backups.get(cluster).is_some_and(|old| old.name == record.name && number(old) > number(record)) {
            return;
        }
        for (id, other) in self.backups.iter_mut().filter(|(id, other)| *id != cluster && other.name == record.name) {
            other.name = format!("{}.{id}", other.name);
            other.is_copy = true;
        }
        self.backups.insert(cluster.clone(), record.clone());
    }
}

impl TimelineRecord {
    /// Returns a timeline that knows nothing about the objects of a source of the record.
    pub(crate) fn of(source: &record::Source) -> Self {
        let timeline = source.timeline().cloned().unwrap_or_default();
        Self { cluster: source.cluster.clone(), timeline, ..Self::default() }
    }

    /// Returns the timeline's directory in the `archive`.
    pub(crate) fn directory(&self, archive: &str) -> String {
        format!("{archive}{}", self.path())
    }

    /// Returns the timeline's directory, relative to the archive.
    pub(crate) fn path(&self) -> String {
        format!("{}/{}/", self.cluster, self.timeline)
    }

    /// Returns the timeline with the base backups that are recorded. They may have been moved or removed since.
    pub(crate) fn objects(&self, archive: &str) -> Timeline {
        let mut timeline = Timeline::new(&self.directory(archive));
        self.roots.iter().for_each(|root| timeline.add_name(root));
        timeline.known_segment = Some(self.segment).filter(|first| *first > 0);
        timeline.reached = self.reached;
        timeline
    }

    fn notes(&self) -> Vec<String> {
        let keys = self.keys.iter().map(|KeyPeriod { from, encrypt_to }| match &encrypt_to[..] {
            [] => format!("not encrypted from entry {from} on"),
            keys => format!("from entry {from} on, it needs the secret key for {}", keys.join(" or ")),
        });
        keys.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rqlite_base::format_version;

    #[test]
    fn a_manifest_that_could_mislead_is_refused() {
        let decode = |format: u32, cluster: &str| {
            let text =
                format!(r#"{{"format":{format},"location":"","lines":[{{"cluster":"{cluster}"}}],"backups":{{}}}}"#);
            document::decode::<Manifest>("m", text.as_bytes())
        };
        assert!(decode(8, "c1").is_ok());
        assert!(matches!(decode(8, "../other"), Err(Error::Damaged(_))));
        assert!(!decode(format_version::LATEST + 1, "c1").unwrap_err().affects_one_object());
        assert!(matches!(document::decode::<Manifest>("m", b"{\"format\":8,"), Err(Error::Damaged(_))));
    }
}
