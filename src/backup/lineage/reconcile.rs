//! Adds to the evidence what only a running cluster knows about itself.

use super::changes::Leader;
use super::evidence::Evidence;
use super::record::{Place, Record, Source, Status};
use crate::access::identity;
use crate::config;
use crate::recovery::full_backup;
use rqlite_store::archive::Descent;
use rqlite_store::ids::ProcessId;

impl Record {
    /// Whether `seen` differs from this record in anything but the progress of the sources that `process` writes.
    pub(super) fn differs_for_others(&self, seen: &Self, process: &ProcessId) -> bool {
        let is_of_other = |source: &&Source| {
            self.position(&source.cluster, &source.place).is_none_or(|at| self.sources[at].writer != *process)
        };
        seen.number > self.number || seen.sources.iter().filter(is_of_other).ne(self.sources.iter().filter(is_of_other))
    }
}

impl Evidence {
    /// Returns the record with which a leader of this `descent` goes on, and whether it has to be stored. `previous` is
    /// the record that it has had so far. `is_restore_source` says that it was to start from this location.
    pub(super) fn reconcile(
        &self,
        descent: &Descent,
        previous: &Record,
        settings: &config::Backup,
        is_restore_source: bool,
    ) -> (Record, bool) {
        let cluster = &descent.cluster;
        let leader = self.record.leader(descent, &ProcessId::default());
        let mut record = self.record.clone();
        // The first cluster in rqlite's place takes over from it, unless it was to start from its backup. In that case
        // its origin says whether it has that backup.
        let has_failed_to_restore = is_restore_source && descent.origin.is_empty();
        let replaces_all = self.is_of_rqlite(settings) && !has_failed_to_restore && descent.origin.marks.is_empty();
        if replaces_all && descent.origin.is_empty() && record.open().next().is_some() && previous.sources.is_empty() {
            tracing::warn!(
                "this cluster has begun empty, and its backups take the place of rqlite's in {}. If it was to have that data, \
                 restore rqlite's last backup by its name",
                settings.location
            );
        }
        let mut is_known = false;
        for (at, source) in record.sources.iter_mut().enumerate() {
            // A promoted standby knows the store by the backups that it has followed.
            is_known |= descent.origin.is_promotion() && descent.origin.passed_over.contains(&source.cluster);
            if source.cluster == *cluster {
                is_known |= at < self.recorded || source.found.is_some();
                if self.is_of_other_log(source, descent, &leader) {
                    source.mark_as_of_other_log();
                }
                if settings.adopt && source.writer.is_empty() && source.place == Place::Backups {
                    record.adopters.insert(cluster.clone());
                }
            }
            if replaces_all || self.version.is_none() && previous.is_set_aside(&source.cluster) {
                source.status = Status::SetAside;
            }
        }
        if !is_known && self.unread.is_none() && descent.backup_location == settings.location.to_string() {
            record.began_anew.insert(cluster.clone());
        }
        let is_due = record != self.record || record.sources.len() > self.recorded;
        // Retention has removed what the manifest no longer has.
        if !is_due && !self.manifest.timelines.is_empty() {
            record
                .sources
                .retain(|source| source.status != Status::Closed || self.manifest.timeline_for(source).is_some());
        }
        (record, is_due)
    }

    /// Whether the location has nothing but backups of rqlite.
    fn is_of_rqlite(&self, settings: &config::Backup) -> bool {
        self.record.sources.iter().all(|source| {
            let labels = self.backup_of(source).and_then(|backup| backup.labels.as_ref());
            let has_index = labels.is_some_and(|labels| labels.contains_key(settings.location.index_label()));
            full_backup::is_foreign(source) && (has_index || source.backups.iter().any(|stamp| !stamp.is_empty()))
        })
    }

    /// Whether `source` has an entry that the `leader` can't have had, because it runs from an old copy of a disk.
    fn is_of_other_log(&self, source: &Source, descent: &Descent, leader: &Leader) -> bool {
        let applied = descent.applied;
        let unnamed = leader.history.runs.first().filter(|run| run.id == leader.history.log);
        source.reached.is_some_and(|reached| reached.index > applied.index || reached.term > applied.term)
            || self.backup_of(source).is_some_and(|backup| match backup.labels.as_ref().and_then(identity::written) {
                Some(_) => !leader.writes.contains(&backup.writes()),
                None => unnamed.is_some_and(|run| backup.entry().index > run.end),
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rqlite_store::ids::ClusterId;
    use rqlite_store::points::EntryId;

    #[test]
    fn only_the_progress_of_own_sources_is_no_difference() {
        let record = |number, sources: &[(&str, &str, u64)]| {
            let source = |&(cluster, writer, index): &(&str, &str, u64)| Source {
                writer: writer.into(),
                reached: Some(EntryId { term: 1, index }),
                ..Source::new(ClusterId::parse(cluster).unwrap(), Place::Backups)
            };
            Record { number, sources: sources.iter().map(source).collect(), ..Record::default() }
        };
        let known = record(5, &[("a", "lost", 3), ("b", "own", 8)]);
        for (seen, differs) in [
            // These were read before this process took its source over, and before it began one.
            (record(4, &[("a", "lost", 3), ("b", "deposed", 7)]), false),
            (record(4, &[("a", "lost", 3)]), false),
            (record(5, &[("a", "lost", 4), ("b", "own", 8)]), true),
            (record(5, &[("a", "lost", 3), ("b", "own", 8), ("c", "", 1)]), true),
            (record(6, &[("a", "lost", 3), ("b", "own", 8)]), true),
        ] {
            assert_eq!(known.differs_for_others(&seen, &"own".into()), differs, "{seen:?}");
        }
    }
}
