//! The end of a line: the end of its timeline, or its full backup if that is later.

use super::full_backup::FullBackup;
use super::tail::TimelineEnd;
use crate::fetch::Error;
use crate::identity::{self, Origin};
use crate::manifest::{Line, Manifest};
use crate::target::RecoverySource;
use rqlite_objects::Bucket;
use rqlite_store::points::TimelineEntry;

/// The end of a line.
pub(crate) struct Newest {
    /// The newest full backup. It may have been made by a predecessor of the line's cluster.
    pub backup: Option<FullBackup>,
    pub(crate) tail: Option<TimelineEnd>,
    /// Whether the full backup or the timeline has the newest state.
    pub source: RecoverySource,
    /// Whether both have the same state.
    pub(crate) are_equal: bool,
    /// See [`super::Recovered::warnings`].
    pub warnings: Vec<String>,
}

impl Newest {
    /// Returns the end of `line`, with the full backup that the `manifest` names.
    pub(crate) async fn recorded(
        bucket: &dyn Bucket,
        archive: &str,
        manifest: &Manifest,
        line: &Line,
    ) -> Result<Self, Error> {
        let backup = manifest.backups.get(&line.cluster).map(FullBackup::from);
        Ok(Self::of(backup, TimelineEnd::of_line(bucket, archive, line).await?))
    }

    /// Compares a full backup with the end of a timeline.
    pub(crate) fn of(backup: Option<FullBackup>, tail: Option<TimelineEnd>) -> Self {
        let source = if tail.is_some() { RecoverySource::Archive } else { RecoverySource::Backup };
        let mut newest = Self { backup, tail, source, are_equal: false, warnings: Vec::new() };
        let (Some(backup), Some(tail)) = (&newest.backup, &newest.tail) else { return newest };
        let Some(state) = backup.state().filter(|state| state.cluster_id == tail.cluster) else { return newest };
        let has_all = match &tail.last {
            Ok(last) => {
                newest.are_equal = state.changed == last.id() || tail.state.as_ref() == Some(&state);
                // As in Raft, the later term wins: indexes may go back in a recovery with `peers.json`.
                newest.are_equal || state.changed > last.id()
            }
            // The unreadable object begins before the last entry of the full backup, so it probably has no later
            // writes.
            Err(why) if tail.highest <= state.changed.index && why.affects_one_object() => {
                if backup.labels.as_ref().and_then(identity::time).unwrap_or_default() < tail.written {
                    newest.warnings.push(format!("a few writes after {} may be lost: {why}", backup.name));
                }
                true
            }
            Err(_) => false,
        };
        if has_all {
            newest.source = RecoverySource::Backup;
        }
        newest
    }

    /// Whether a line with this `origin` has begun with exactly this state.
    pub(crate) fn is_origin(&self, origin: &str) -> bool {
        let Origin { sha256, end } = Origin::parse(origin);
        let has_backup = self.backup.as_ref().and_then(FullBackup::sha256) == Some(sha256);
        match (end, &self.tail) {
            (Some(TimelineEntry { timeline, index }), Some(tail)) => {
                let is_backup_newer = self.source == RecoverySource::Backup && !self.are_equal;
                timeline == tail.timeline.name && index >= tail.end() && (has_backup || !is_backup_newer)
            }
            _ => self.source == RecoverySource::Backup && has_backup,
        }
    }
}
