//! Checks everything that a cluster has put into the object store.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use bucket::{Name, Object, Outcome};
use rqlite::backup::archive::pages::needed_objects;
use rqlite::world::Event;

use super::{AGE, BUCKET, HEARTBEAT, NAME, OF_RQLITE, OTHER, Store, is_own};
use crate::checks::invariants::uploads::{self, Upload};
use crate::checks::invariants::{retention, roots};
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
        let was_handed_over = self.was_handed_over();
        let misplaced =
            backups.iter().find(|(name, _)| name.ends_with(NAME) == is_neighbour && !may_move && !was_handed_over);
        let is_kept = |(name, object): &&(String, Object)| {
            self.objects.get(BUCKET, name).is_some_and(|now| now.etag == object.etag)
        };
        let kept = was_handed_over
            || uploads::newest(&backups, 1 + usize::from(self.storage.is_timestamped)).iter().all(is_kept);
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
        history.record_check(uploads::check_place(backups.len(), misplaced.map(|(name, _)| name), kept));
    }

    /// Whether a cluster has taken the name of the backups after a clean stop had freed it, or without being able to
    /// know that another one held it. Both clusters then upload their state again, under their new names.
    fn was_handed_over(&self) -> bool {
        self.objects.versions(BUCKET, HEARTBEAT).windows(2).any(|pair| {
            let [Some(old), Some(new)] = pair else { return false };
            let wait = old.metadata.get("rqlite-released").and_then(|seconds| seconds.parse().ok());
            let was_free = wait.is_some_and(|wait| old.modified + Duration::from_secs(wait) <= new.modified);
            (was_free || self.was_written_blindly(HEARTBEAT, new))
                && old.metadata.get("rqlite-cluster") != new.metadata.get("rqlite-cluster")
        })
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
        self.objects.remove(BUCKET, name);
        // With one backup a day, a new leader would rightly be content with an earlier backup of that day.
        if self.storage.interval_ms == 0 {
            for (earlier, _) in self.backups(shared) {
                if self.objects.get(BUCKET, &earlier).is_some() {
                    self.objects.remove(BUCKET, &earlier);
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
        let mut history = shared.history();
        history.record_check(roots);
        history.reached.add(Event::Upload, backups.len() as u64);
        let Some(states) = history.record_check(read) else { return };
        // With timestamped names, conditional writes don't help: no condition can keep a deposed leader from adding an
        // object under a new name.
        history.record_check(uploads::check(
            &states,
            index,
            self.storage.is_conditional && !self.storage.is_timestamped && !self.was_handed_over(),
        ));
        let others = self
            .objects
            .names()
            .into_iter()
            .map(|(_, name)| name)
            .filter(|name| !name.contains(NAME) || name == OTHER.0);
        history.record_check(uploads::check_others(&others.collect::<Vec<_>>(), OTHER.0));
        if let Some(keep) = self.storage.keep_ms {
            history.reached.add(
                Event::ArchiveObjectsNotKept,
                archive.iter().filter(|object| object.removed.is_some()).count() as u64,
            );
            history.record_check(retention::check(&archive, Duration::from_millis(keep)));
        }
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
        let names = self.objects.names().into_iter().chain(self.objects.removed());
        let read = |(_, name): Name| {
            let versions = self.objects.versions(BUCKET, &name);
            let first = versions.iter().flatten().next()?;
            let needs = name
                .ends_with(".root.gz")
                .then(|| needed_objects(&name, &plain(&first.body)).expect("nobody damages roots"));
            let written = first.modified.duration_since(UNIX_EPOCH).ok()?;
            let removed = self.removed_at(&name).filter(|_| !self.lost.lock().contains(&name));
            Some((name, roots::Object { written, removed, needs: needs.unwrap_or_default() }))
        };
        let objects: BTreeMap<String, roots::Object> = names.filter_map(read).collect();
        let collected =
            objects.iter().filter(|(name, object)| name.contains("/retired/") && object.removed.is_some()).count();
        shared.history().reached.add(Event::BaseBackupPagesCollected, collected as u64);
        let grace = self.storage.keep_ms.filter(|_| !self.has_been_full.load(Ordering::Relaxed));
        roots::check(&objects, grace.map_or(Duration::ZERO, Duration::from_millis))
    }

    fn removed_at(&self, name: &str) -> Option<Duration> {
        self.objects.removed_at(BUCKET, name)?.duration_since(UNIX_EPOCH).ok()
    }

    /// Returns all objects that the log archive ever had.
    fn archive(&self) -> Vec<retention::Object> {
        let all = self.objects.names().into_iter().chain(self.objects.removed());
        let all = all.filter(|(_, name)| !self.lost.lock().contains(name));
        let read = |(_, name): Name| {
            let (directory, file) = name.rsplit_once('/')?;
            let (timeline, kind) = directory.strip_prefix(NAME)?.rsplit_once('/')?;
            if matches!(kind, "kept" | "retired") {
                return None;
            }
            let last = self.objects.versions(BUCKET, &name).into_iter().flatten().next_back()?;
            Some(retention::Object {
                timeline: timeline.into(),
                is_base: kind == "base",
                index: file.split('.').next()?.parse().ok()?,
                written: last.modified.duration_since(UNIX_EPOCH).ok()?,
                removed: self.removed_at(&name),
            })
        };
        all.filter_map(read).collect()
    }
}

const ENCRYPTED: &[u8] = b"age-encryption.org/";

/// Returns an object's content without its encryption.
pub(super) fn plain(body: &[u8]) -> Vec<u8> {
    if !body.starts_with(ENCRYPTED) {
        return body.into();
    }
    let key: age::x25519::Identity = AGE.1.parse().expect("the key is valid");
    age::decrypt(&key, body).expect("the key opens what the nodes have encrypted")
}
