//! The replicated state that isn't in the database itself. Each checkpoint stores it in `db.state`.

use std::mem;
use std::sync::Arc;

use prost::Message;

use super::activity::Activity;
use super::attestation::Digest;
use super::convert;
use super::ids::TimelineId;
use super::runs::{self, Runs};
use super::types::{LogId, StoredMembership, proto};
use super::undos::Undos;
use rqlite_base::format_version;
use rqlite_db::command::{DutyRecord, Saved};
use rqlite_peer::identity::ClusterInfo;
use rqlite_peer::ids::ClusterId;

/// The replicated state outside the database, as of `last_applied`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Applied {
    pub last_applied: Option<LogId>,
    pub membership: StoredMembership,
    /// Whether foreign keys are enforced now.
    pub foreign_keys: bool,
    /// Whether foreign keys are enforced after a load.
    pub foreign_keys_default: bool,
    /// Whether Hrana streams enforce foreign keys by default. If false, a stream begins with the value of
    /// `foreign_keys`.
    pub stream_foreign_keys: bool,
    /// Whether freed pages are filled with zeros, whatever a stream has set.
    pub secure_delete: bool,
    /// The mode that the last `PRAGMA auto_vacuum` has asked for. The next VACUUM applies this mode to the database.
    pub next_auto_vacuum: Option<u32>,
    /// Fingerprint ([`rqlite_db::fingerprint::fingerprint`]) of the SQLite that the cluster has agreed on.
    pub fingerprint: String,
    /// Index of the entry that switched the cluster to another SQLite. The log archive's timeline ends at that entry.
    /// If there were several switches since the last archived entry, this is the index of the first.
    pub fingerprint_since: u64,
    pub cluster_id: ClusterId,
    /// Name of the cluster's current incarnation. Each boot and each recovery begins a new incarnation.
    pub incarnation: String,
    /// The last entry that changed the database.
    pub last_change: Option<LogId>,
    /// Entries up to here are discarded, because a boot has replaced the database without going through the log.
    /// Replaying these entries wouldn't produce the current database, so they must not be sent to any node
    /// (docs/design/hazards.md#h12).
    pub discarded_by_boot: Option<LogId>,
    /// Membership entries up to here are ignored, because a recovery (`raft/peers.json`) has set the members on this
    /// node directly.
    pub recovered: Option<LogId>,
    /// Identifies the recovery that is under way on this node; empty if there is none.
    pub recovering: String,
    /// Indexes of the entries that an operator wants skipped (`-skip-entry`), in ascending order. Some of these entries
    /// may not have been reached yet.
    pub skipped: Vec<u64>,
    /// SHA-256 of the file that was loaded last, in hexadecimal digits. The checksum identifies the backup from which
    /// the database was restored. A recovery and a takeover store other forms, which `rqlite_store::origin` lists.
    pub loaded_sha256: String,
    /// Whether changes of rows are recorded ([`rqlite_db::changes`]).
    pub captures: bool,
    /// Number of changes that were recorded so far, and how many of them are delivered.
    pub changes: u64,
    pub delivered: u64,
    /// When the last command was proposed, in milliseconds since 1970.
    pub time_ms: u64,
    /// The archive's timeline that continues from this database; empty if there is none.
    pub timeline: TimelineId,
    /// Index of the last entry that the archive has.
    pub archived: u64,
    /// The cluster's format version ([`rqlite_base::format_version`]).
    pub format_version: u32,
    /// How much memory each voter has for the large values of a statement, in bytes; 0 if that isn't known yet.
    pub statement_bytes: u64,
    /// Digest of everything that was computed up to here ([`super::attestation`]); `None` before format version 3.
    pub digest: Option<Digest>,
    /// The writes of clients. This field and the next two are empty before format version 9.
    pub runs: Runs,
    /// What `loaded_sha256` was after the first change of the database.
    pub began_with: String,
    /// The location in an object store that is known to have had backups of this cluster.
    pub backup_location: String,
    /// The last run of each periodic duty.
    pub duties: Arc<[DutyRecord]>,
    pub times: Times,
    pub activity: Activity,
    pub undos: Undos,
    /// The loads that the archive has yet to store as base backups, the oldest first.
    pub unarchived_loads: Arc<[proto::UnarchivedLoad]>,
    /// Set on a standby, whose other fields are those of the cluster that it follows.
    pub following: Option<proto::Following>,
}

/// Times of entries, in milliseconds since 1970. Each is 0 if there is no such entry, and before format version 9.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Times {
    /// When the cluster began to keep a schedule. A duty that has never run counts from here.
    pub scheduled_ms: u64,
    /// The oldest write of a client that the object store lacks.
    pub unsaved_ms: u64,
    /// The load with which `-auto-restore` has given the cluster its database.
    pub restored_ms: u64,
}

/// The names of the duties that the state machine knows about.
pub const FULL_BACKUP: &str = "full_backup";
pub const INSPECTION: &str = "inspection";

/// Keeps the replicated state small during an outage of the object store. So many large loads take more of the log than
/// the nodes keep for the archive, so the timeline has to end anyway.
const UNARCHIVED_LOADS_MAX: usize = 128;

impl Applied {
    /// Returns what the database began with. Before format version 9, only the last load is known.
    pub fn origin(&self) -> &str {
        if self.format_version >= runs::FORMAT_VERSION { &self.began_with } else { &self.loaded_sha256 }
    }

    /// Makes this state equal to `source`. Unlike a clone, this allocates only for what differs, so it is cheap enough
    /// for each batch of writes.
    pub(crate) fn copy_from(&mut self, source: &Self) {
        fn reuse<T: Clone + Default + PartialEq>(old: &mut T, new: &T) -> T {
            if *old == *new { mem::take(old) } else { new.clone() }
        }
        *self = Self {
            membership: reuse(&mut self.membership, &source.membership),
            fingerprint: reuse(&mut self.fingerprint, &source.fingerprint),
            cluster_id: reuse(&mut self.cluster_id, &source.cluster_id),
            incarnation: reuse(&mut self.incarnation, &source.incarnation),
            recovering: reuse(&mut self.recovering, &source.recovering),
            skipped: reuse(&mut self.skipped, &source.skipped),
            loaded_sha256: reuse(&mut self.loaded_sha256, &source.loaded_sha256),
            timeline: reuse(&mut self.timeline, &source.timeline),
            began_with: reuse(&mut self.began_with, &source.began_with),
            backup_location: reuse(&mut self.backup_location, &source.backup_location),
            following: reuse(&mut self.following, &source.following),
            // The clones of these share their memory.
            runs: source.runs.clone(),
            duties: source.duties.clone(),
            activity: source.activity.clone(),
            undos: source.undos.clone(),
            unarchived_loads: source.unarchived_loads.clone(),
            ..*source
        };
    }

    /// Notes an entry that was applied. The parameters are those of [`Runs::note`].
    pub(crate) fn note_entry(&mut self, log_id: LogId, seed: Option<u64>, has_changed: bool) {
        self.runs.note(log_id, seed, has_changed);
        if seed.is_some() && has_changed && self.times.unsaved_ms == 0 {
            self.times.unsaved_ms = self.time_ms;
        }
    }

    pub(crate) fn note_saved(&mut self, Saved { index, time_ms }: Saved) {
        if index >= self.runs.last_write() {
            self.times.unsaved_ms = 0;
        } else if self.times.unsaved_ms > 0 {
            self.times.unsaved_ms = self.times.unsaved_ms.max(time_ms);
        }
    }

    /// Records that this is the state right after a load which the archive, if there is one, stores as a base backup.
    pub(crate) fn record_load(&mut self, load_id: u64, index: u64, size: u64) {
        if self.timeline.is_empty() || self.unarchived_loads.len() >= UNARCHIVED_LOADS_MAX {
            return;
        }
        let mut loads = mem::take(&mut self.unarchived_loads).to_vec();
        loads.push(proto::UnarchivedLoad { load_id, index, size, applied: self.encode().into() });
        self.unarchived_loads = loads.into();
    }

    pub(crate) fn release_archived_loads(&mut self) {
        let needed =
            self.unarchived_loads.iter().filter(|load| !self.timeline.is_empty() && load.index > self.archived);
        self.unarchived_loads = needed.cloned().collect();
    }

    pub(crate) fn record_duty(&mut self, record: DutyRecord) {
        let mut duties = self.duties.to_vec();
        duties.retain(|other| other.duty != record.duty);
        duties.push(record);
        self.duties = duties.into();
    }

    /// Makes a comparison of the nodes' files due at once.
    pub(crate) fn want_inspection(&mut self) {
        let last = self.duties.iter().find(|record| record.duty == INSPECTION).cloned().unwrap_or_default();
        self.record_duty(DutyRecord { duty: INSPECTION.into(), position: 0, is_unfinished: true, ..last });
    }

    /// Encodes the state for `db.state`.
    pub fn encode(&self) -> Vec<u8> {
        proto::Applied::from(self).encode_to_vec()
    }

    /// Returns the part of the state that is sent in the handshake.
    pub(crate) fn cluster_info(&self) -> ClusterInfo {
        let Self { cluster_id, incarnation, skipped, format_version: level, .. } = self.clone();
        ClusterInfo { cluster_id, incarnation, skipped, format_version: level }
    }

    /// Decodes the state from `db.state`. Empty `bytes` mean that nothing was applied yet.
    pub fn decode(bytes: &[u8]) -> Result<Self, convert::Error> {
        proto::Applied::decode(bytes)?.try_into()
    }
}

impl From<&Applied> for proto::Applied {
    fn from(applied: &Applied) -> Self {
        Self {
            last_applied: applied.last_applied.as_ref().map(Into::into),
            membership: Some((&applied.membership).into()),
            foreign_keys: applied.foreign_keys,
            foreign_keys_default: applied.foreign_keys_default,
            stream_foreign_keys: applied.stream_foreign_keys,
            next_auto_vacuum: applied.next_auto_vacuum,
            fingerprint: applied.fingerprint.clone(),
            engine_since: applied.fingerprint_since,
            cluster_id: applied.cluster_id.to_string(),
            incarnation: applied.incarnation.clone(),
            last_change: applied.last_change.as_ref().map(Into::into),
            void: applied.discarded_by_boot.as_ref().map(Into::into),
            recovered: applied.recovered.as_ref().map(Into::into),
            recovering: applied.recovering.clone(),
            skipped: applied.skipped.clone(),
            loaded_sha256: applied.loaded_sha256.clone(),
            captures: applied.captures,
            changes: applied.changes,
            delivered: applied.delivered,
            time_ms: applied.time_ms,
            timeline: applied.timeline.to_string(),
            archived: applied.archived,
            format_version: applied.format_version,
            release: format_version::release(applied.format_version).into(),
            statement_bytes: applied.statement_bytes,
            digest: applied.digest.map_or_else(Default::default, |digest| digest.to_vec().into()),
            runs: applied.runs.to_vec(),
            began_with: applied.began_with.clone(),
            backup_location: applied.backup_location.clone(),
            duties: applied.duties.iter().map(|record| record.encode_to_vec().into()).collect(),
            scheduled_ms: applied.times.scheduled_ms,
            unsaved_ms: applied.times.unsaved_ms,
            restored_ms: applied.times.restored_ms,
            unarchived_loads: applied.unarchived_loads.to_vec(),
            following: applied.following.clone(),
            undos: applied.undos.0.to_vec(),
            secure_delete: applied.secure_delete,
            activity: (applied.activity != Activity::default()).then(|| (&applied.activity).into()),
        }
    }
}

impl TryFrom<proto::Applied> for Applied {
    type Error = convert::Error;

    fn try_from(message: proto::Applied) -> Result<Self, convert::Error> {
        format_version::check(message.format_version, &message.release)?;
        Ok(Self {
            last_applied: message.last_applied.as_ref().map(Into::into),
            membership: message.membership.unwrap_or_default().try_into()?,
            foreign_keys: message.foreign_keys,
            foreign_keys_default: message.foreign_keys_default,
            stream_foreign_keys: message.stream_foreign_keys,
            next_auto_vacuum: message.next_auto_vacuum,
            fingerprint: message.fingerprint,
            fingerprint_since: message.engine_since,
            cluster_id: message.cluster_id.into(),
            incarnation: message.incarnation,
            last_change: message.last_change.as_ref().map(Into::into),
            discarded_by_boot: message.void.as_ref().map(Into::into),
            recovered: message.recovered.as_ref().map(Into::into),
            recovering: message.recovering,
            skipped: message.skipped,
            loaded_sha256: message.loaded_sha256,
            captures: message.captures,
            changes: message.changes,
            delivered: message.delivered,
            time_ms: message.time_ms,
            timeline: message.timeline.into(),
            archived: message.archived,
            format_version: format_version::named(message.format_version),
            statement_bytes: message.statement_bytes,
            digest: message.digest.as_ref().try_into().ok(),
            runs: message.runs.into(),
            began_with: message.began_with,
            backup_location: message.backup_location,
            duties: message.duties.into_iter().map(DutyRecord::decode).collect::<Result<_, _>>()?,
            times: Times {
                scheduled_ms: message.scheduled_ms,
                unsaved_ms: message.unsaved_ms,
                restored_ms: message.restored_ms,
            },
            unarchived_loads: message.unarchived_loads.into(),
            following: message.following,
            undos: Undos(message.undos.into()),
            secure_delete: message.secure_delete,
            activity: message.activity.unwrap_or_default().into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::log_id;

    /// A field that isn't stored would be lost at the next restart.
    #[test]
    fn everything_is_stored() {
        let applied = Applied {
            last_applied: Some(log_id(2, 9)),
            membership: StoredMembership::new(Some(log_id(1, 1)), Default::default()),
            foreign_keys: true,
            foreign_keys_default: true,
            stream_foreign_keys: true,
            secure_delete: true,
            undos: Undos([proto::AppliedUndo { index: 23, ..Default::default() }].into()),
            next_auto_vacuum: Some(0),
            fingerprint: "engine".into(),
            fingerprint_since: 2,
            cluster_id: "cluster".into(),
            incarnation: "incarnation".into(),
            last_change: Some(log_id(2, 8)),
            discarded_by_boot: Some(log_id(1, 3)),
            recovered: Some(log_id(1, 5)),
            recovering: "file".into(),
            skipped: vec![4, 7],
            loaded_sha256: "sha256".into(),
            captures: true,
            changes: 12,
            delivered: 11,
            time_ms: 13,
            timeline: "line".into(),
            archived: 6,
            format_version: 2,
            statement_bytes: 14,
            digest: Some([15; 32]),
            runs: Runs::before(Some(log_id(1, 2))),
            began_with: "first".into(),
            backup_location: "location".into(),
            duties: [DutyRecord { ran_ms: 16, ..DutyRecord::default() }].into(),
            times: Times { scheduled_ms: 17, unsaved_ms: 18, restored_ms: 19 },
            activity: proto::Activity { loads_ms: vec![22], ..Default::default() }.into(),
            unarchived_loads: [proto::UnarchivedLoad { index: 20, ..Default::default() }].into(),
            following: Some(proto::Following { shown_index: 21, ..Default::default() }),
        };
        assert_eq!(Applied::decode(&applied.encode()).unwrap(), applied);

        let mut copy = Applied::default();
        for source in [&applied, &applied, &Applied::default()] {
            copy.copy_from(source);
            assert_eq!(&copy, source);
        }
    }

    #[test]
    fn the_oldest_unsaved_write_moves_on_with_the_uploads() {
        let mut applied = Applied::default();
        for (index, write) in [(1, None), (2, Some(7)), (3, Some(7)), (4, None)] {
            applied.time_ms = index * 100;
            applied.note_entry(log_id(1, index), write, true);
        }
        // The last upload is a slow full backup, which the log archive has overtaken.
        for (index, time_ms, unsaved_ms) in [(1, 150, 200), (2, 250, 250), (3, 350, 0), (2, 250, 0)] {
            applied.note_saved(Saved { index, time_ms });
            assert_eq!(applied.times.unsaved_ms, unsaved_ms, "{index}");
        }
    }
}
