//! Checks everything that a cluster has put into the object store.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bucket::{Object, Outcome};
use rqlite::world::Event;

use super::{AFTERMATH, BUCKET, ENCRYPTED, HEARTBEAT, NAME, OF_RQLITE, OTHER, Store, is_own, plain};
use crate::checks::invariants::uploads::{self, Upload};
use crate::checks::invariants::{retention, roots};
use crate::checks::ledger;
use crate::checks::ledger::content::{self, Content, Shelf};
use crate::checks::ledger::timeline::View;
use crate::checks::operations::Index;
use crate::cluster::shared::Shared;
use crate::database::backup_form::{Form, Format};
use crate::plan::options::{Options, Origin};

/// The longest wait for a backup. It is long because a cluster that shares the object store first has to find out that
/// the other cluster is still running.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(150);

impl Store {
    /// Returns all full backups that the cluster has ever uploaded, with their names, the oldest first.
    pub(super) fn backups(&self, shared: &Shared) -> Vec<(String, Object)> {
        let mut names: Vec<_> =
            self.objects.names().into_iter().chain(self.objects.removed()).map(|(_, name)| name).collect();
        names.retain(|name| !name.contains('/') && !name.ends_with(".probe"));
        let versions = |name: String| {
            self.objects.versions(BUCKET, &name).into_iter().flatten().map(move |object| (name.clone(), object))
        };
        let is_upload = |(_, Object { metadata, .. }): &(String, Object)| {
            metadata.get("rqlite-cluster").is_some_and(|id| is_own(id, shared))
                && !metadata.contains_key("rqlite-copy-of")
        };
        let mut backups: Vec<_> = names.into_iter().flat_map(versions).filter(is_upload).collect();
        backups.sort_by_key(|(_, object)| object.modified);
        backups
    }

    /// Checks that the write at `index` is in the log archive, or in a full backup if there is no log archive.
    pub fn check_has(&self, index: Index, shared: &Shared) -> Result<(), String> {
        if self.archive_interval().is_some() {
            let current = self.current_timeline(shared)?;
            let has_it = current.points(View::Possible).last() >= Some(&index);
            return has_it.then_some(()).ok_or_else(|| format!("the write at {index} isn't in {current:?}"));
        }
        let backups = self.backups(shared);
        let states = backups.iter().filter_map(|(_, object)| uploads::read(&object.metadata).ok());
        let newest = states.map(|upload| upload.changed.1).max();
        (newest >= Some(index)).then_some(()).ok_or_else(|| format!("the backups end at {newest:?}, before {index}"))
    }

    /// Waits until the newest backup holds the last change of the database, which is at `index`. Then checks all
    /// objects.
    pub async fn check(&self, index: Index, options: &Options, shared: &Shared) {
        let newest = || self.backups(shared).pop();
        let due = Some(index).filter(|_| self.storage.interval_ms > 0);
        let is_neighbour = options.cluster.is_neighbour;
        for _ in 0..BACKUP_TIMEOUT.as_millis() / 250 {
            let changed = newest().and_then(|(_, object)| uploads::read(&object.metadata).ok());
            if changed.is_some_and(|upload| due.is_none_or(|due| upload.changed.1 >= due)) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
        // Leave the present leader enough time to upload the same state again, which would be wrong.
        tokio::time::sleep(Duration::from_millis(self.storage.interval_ms) * 3).await;
        self.check_backups(due, shared);
        let backups = self.backups(shared);
        // A cluster that was restored from an earlier state takes over the backup's name only with the setting `adopt`.
        // Otherwise it may upload under another name.
        let may_move = options.origin == Origin::Store && self.storage.at == "backup" && !self.storage.adopts;
        let hand_overs = self.hand_overs();
        let has_moved = |object: &Object| may_move || hand_overs.iter().any(|time| *time <= object.modified);
        for (name, object) in &backups {
            let result = uploads::check_name(name, name.ends_with(NAME) != is_neighbour);
            shared.history().judge("uploads: the right name", result.is_err() && has_moved(object), result);
        }
        for (name, object) in uploads::newest(&backups, 1 + usize::from(self.storage.is_timestamped)) {
            let is_kept = self.objects.get(BUCKET, name).is_some_and(|now| now.etag == object.etag);
            let is_excused = !is_kept && hand_overs.iter().any(|time| object.modified <= *time + AFTERMATH);
            shared.history().judge("uploads: the newest are kept", is_excused, uploads::check_kept(name, is_kept));
        }
        let replacement = backups.iter().find(|(name, _)| name == NAME);
        let lacks_copy = replacement
            .is_some_and(|(_, first)| !self.was_written_blindly(NAME, first) && !self.has_copy(first, shared));
        if options.origin == Origin::Store && !is_neighbour && lacks_copy {
            shared
                .history()
                .record_violation("uploads: the backup of the lost cluster was replaced without a copy".into());
        }
        if options.has_backup_of_rqlite() {
            shared.history().record_check(self.check_backup_of_rqlite());
        }
        if let Some((name, _)) = backups.last().filter(|_| self.storage.losses > 1) {
            self.check_replaced(name, shared).await;
        }
        let mut history = shared.history();
        history.reached.note(Event::UnchangedUploadChecked);
        history.reached.add(
            Event::UploadRemoved,
            backups.iter().filter(|(name, _)| self.objects.get(BUCKET, name).is_none()).count() as u64,
        );
        if backups.is_empty() {
            history.record_violation("uploads: the cluster has never made a backup".into());
        }
    }

    /// Returns when a cluster has taken the name of the backups after a clean stop had freed it, or without being able
    /// to know that another one held it. Both clusters then upload their state again, under their new names.
    fn hand_overs(&self) -> Vec<SystemTime> {
        let hand_over = |pair: &[Option<Object>]| {
            let [Some(old), Some(new)] = pair else { return None };
            let wait = old.metadata.get("rqlite-released").and_then(|seconds| seconds.parse().ok());
            let was_free = wait.is_some_and(|wait| old.modified + Duration::from_secs(wait) <= new.modified);
            let has_changed = old.metadata.get("rqlite-cluster") != new.metadata.get("rqlite-cluster");
            (has_changed && (was_free || self.was_written_blindly(HEARTBEAT, new))).then_some(new.modified)
        };
        self.objects.versions(BUCKET, HEARTBEAT).windows(2).filter_map(hand_over).collect()
    }

    /// Whether the object store gave a stale answer about `name` right before this `object` was written there, and
    /// enforces no conditions. Nothing can then tell the leader what it replaces.
    fn was_written_blindly(&self, name: &str, object: &Object) -> bool {
        let heads = self.faults.heads.lock();
        let last = heads.iter().rfind(|(time, asked, _)| *time <= object.modified && asked == name);
        !self.storage.is_conditional && last.is_some_and(|(.., fate)| *fate == Outcome::Stale)
    }

    /// Whether the object store has, or has had until it expired, a copy of another cluster's backup, which this cluster
    /// has overwritten with `replacement`.
    fn has_copy(&self, replacement: &Object, shared: &Shared) -> bool {
        let is_foreign = |object: &Object| object.metadata.get("rqlite-cluster").is_some_and(|id| !is_own(id, shared));
        let versions = |name: &str| self.objects.versions(BUCKET, name).into_iter().flatten().filter(is_foreign);
        // Retention removes the copy once the lost cluster's last backup is older than `keep`. Later backups of
        // another cluster are those of a neighbour that has taken the name over.
        let last = versions(NAME).map(|object| object.modified).filter(|time| *time <= replacement.modified).max();
        let expires = last.zip(self.storage.keep_ms).map(|(last, keep)| last + Duration::from_millis(keep));
        let has_expired = |name: &str| expires.is_some() && self.objects.removed_at(BUCKET, name) >= expires;
        let expired = self.objects.removed().into_iter().filter(|(_, name)| has_expired(name));
        let mut names = self.objects.names().into_iter().chain(expired);
        names.any(|(_, name)| versions(&name).any(|object| object.metadata.contains_key("rqlite-copy-of")))
    }

    /// Checks that the backup of rqlite is still in its place, or was copied.
    fn check_backup_of_rqlite(&self) -> Result<(), String> {
        let has_it = |name: &str| self.objects.get(BUCKET, name).is_some_and(|object| plain(&object.body) == OF_RQLITE);
        let is_kept = has_it(NAME) || has_it(&format!("{NAME}.rqlite"));
        is_kept.then_some(()).ok_or("uploads: the backup of rqlite was replaced without a copy".into())
    }

    /// Removes the newest backup, `name`, and waits for the next one.
    async fn check_replaced(&self, name: &str, shared: &Shared) {
        let before = self.backups(shared).len();
        self.lose(name, shared);
        // With one backup a day, a new leader would rightly be content with an earlier backup of that day.
        if self.storage.interval_ms == 0 {
            for (earlier, _) in self.backups(shared) {
                if self.objects.get(BUCKET, &earlier).is_some() {
                    self.lose(&earlier, shared);
                }
            }
        }
        for _ in 0..BACKUP_TIMEOUT.as_secs() {
            tokio::time::sleep(Duration::from_secs(1)).await;
            if self.backups(shared).len() > before {
                return;
            }
        }
        shared.history().record_violation(format!("uploads: {name} was removed, and no other backup is made"));
    }

    /// Checks all objects of the cluster. The newest backup must have the change at `index`, if there is one.
    pub fn check_backups(&self, index: Option<Index>, shared: &Shared) {
        let backups = self.backups(shared);
        let read =
            backups.iter().map(|(_, object)| uploads::read(&object.metadata)).collect::<Result<Vec<Upload>, _>>();
        let roots = self.check_roots(shared);
        let mut archive = self.archive();
        archive.retain(|object| is_own(&object.timeline, shared));
        let hand_overs = self.hand_overs();
        let mut history = shared.history();
        history.record_check(roots);
        history.reached.add(Event::Upload, backups.len() as u64);
        let Some(states) = history.record_check(read) else { return };
        history.record_check(uploads::check_newest(&states, index));
        // Only conditional writes promise an order. With timestamped names they don't help: no condition can keep a
        // deposed leader from adding an object under a new name.
        if self.storage.is_conditional && !self.storage.is_timestamped {
            for (pair, objects) in states.windows(2).zip(backups.windows(2)) {
                let result = uploads::check_order(&pair[0], &pair[1]);
                let is_near =
                    |time: &SystemTime| *time <= objects[1].1.modified && objects[0].1.modified <= *time + AFTERMATH;
                history.judge("uploads: in order", result.is_err() && hand_overs.iter().any(is_near), result);
            }
        }
        let others = self
            .objects
            .names()
            .into_iter()
            .map(|(_, name)| name)
            .filter(|name| !name.contains(NAME) || name == OTHER.0);
        history.record_check(uploads::check_others(&others.collect::<Vec<_>>(), OTHER.0));
        let removed = archive.iter().filter(|object| object.removed.is_some()).count();
        history.reached.add(Event::ArchiveObjectsNotKept, removed as u64);
        history.record_check(retention::check(&archive, self.keep()));
        if self.objects.get(BUCKET, OTHER.0).is_none_or(|object| object.body != OTHER.1) {
            history.record_violation("uploads: somebody else's object was changed".into());
        }
        drop(history);
        let format = if self.storage.is_vacuumed { Format::Vacuum } else { Format::Binary };
        let form = Form { format, is_compressed: self.storage.is_compressed, is_noleader: true };
        for ((name, object), upload) in backups.into_iter().zip(states) {
            if self.storage.is_encrypted != object.body.starts_with(ENCRYPTED) {
                shared.history().record_violation(format!("uploads: {name} isn't encrypted as the settings say"));
            }
            shared.check_backup(None, form, Some(upload.changed.1), &plain(&object.body));
        }
    }

    /// Checks that the root of each base backup was written after its pages, and that no page was removed while a root
    /// still needed it.
    fn check_roots(&self, shared: &Shared) -> Result<(), String> {
        // Look at the objects of all clusters, because a timeline may share pages with a timeline of another cluster.
        let ledger = self.ledger();
        let read = |(name, object): (&str, ledger::Object<'_>)| {
            let needs = if let Content::Root(root) = object.first.content { root.needs.clone() } else { Vec::new() };
            (name.to_string(), roots::Object { written: object.first.written, removed: object.removed, needs })
        };
        let objects: BTreeMap<String, roots::Object> = ledger.objects().into_iter().map(read).collect();
        let collected =
            objects.iter().filter(|(name, object)| name.contains("/retired/") && object.removed.is_some()).count();
        shared.history().reached.add(Event::BaseBackupPagesCollected, collected as u64);
        let full = ledger.full.as_ref().map(|full| full.start..full.end + AFTERMATH).unwrap_or_default();
        roots::check(&objects, self.storage.keep_ms.map_or(Duration::ZERO, Duration::from_millis), &full)
    }

    /// Returns all base backups and log segments that the log archive ever had.
    fn archive(&self) -> Vec<retention::Object> {
        let read = |(name, object): (&str, ledger::Object<'_>)| {
            let (is_base, index) = match object.last.content {
                Content::Root(root) if content::shelf(name) == Some(Shelf::Base) => (true, root.index),
                Content::Segment(entries) => (false, entries.first()?.index),
                _ => return None,
            };
            let timeline = content::directory(name).into();
            Some(retention::Object { timeline, is_base, index, written: object.last.written, removed: object.removed })
        };
        let ledger = self.ledger();
        ledger.objects().into_iter().filter_map(read).collect()
    }
}
