//! Chooses the line that a recovery takes, and proves that its end is the newest state in the object store.

use super::full_backup::{self, FullBackup};
use super::newest::Newest;
use super::tail::TimelineEnd;
use crate::archive::restore::OnProgress;
use crate::archive::timelines;
use crate::config::Restore;
use crate::error::RestoreError;
use crate::fetch::Error;
use crate::identity::{self, Origin};
use crate::manifest::derive::{StoredHeartbeat, derive};
use crate::manifest::{self, Line, Manifest, Standing};
use rqlite_objects::{self as objects, Bucket};
use rqlite_store::points::TimelineEntry;

impl Newest {
    /// Finds the state that a recovery with these `settings` takes. Fails unless that is known to be the newest one.
    pub(crate) async fn find(
        bucket: &dyn Bucket,
        settings: &Restore,
        on_progress: OnProgress<'_>,
    ) -> Result<Self, RestoreError> {
        let found = full_backup::find(bucket, settings).await?;
        let settings = &shared_settings(settings, found.as_ref());
        let mut warnings = Vec::new();
        let manifest = load(bucket, settings, found.as_ref(), &mut warnings).await?;
        let is_chosen = !settings.cluster.is_empty();
        let line = if is_chosen {
            manifest.last_of(&settings.cluster).map(|at| &manifest.lines[at])
        } else {
            manifest.current()
        };
        let Some(mut line) = line else { return Ok(Self { warnings, ..Self::of(found, None) }) };
        // If the bucket was copied while the cluster was writing, the copy's manifest may name objects that the copy
        // lacks.
        let is_copy = !manifest.location.is_empty() && manifest.location != settings.location.to_string();
        let archive = timelines::root(&settings.location);
        let found = found.map(|found| found.with_recorded_labels(&manifest));
        if is_copy && let Some(earlier) = last_copied(bucket, &archive, &manifest, line, found.as_ref()).await? {
            let directory = line.directory(&archive);
            warnings.push(format!("this copy of the store lacks {directory}, which has later writes; copy it again"));
            line = earlier;
        }
        if let Some(replaced) = found.as_ref().filter(|found| !is_chosen && found.was_replaced(&manifest)) {
            let name = &replaced.name;
            let advice = format!("to recover from the log archive, set \"cluster\": \"{}\"", line.cluster);
            let is_of_rqlite =
                replaced.labels.as_ref().is_some_and(|labels| labels.contains_key(settings.location.index_label()));
            if line.timeline.is_empty() {
                return Ok(Self { warnings, ..Self::of(found, None) });
            } else if is_of_rqlite {
                warnings.push(format!("rqlite has replaced {name}, so the log archive isn't used; {advice}"));
                return Ok(Self { warnings, ..Self::of(found, None) });
            } else if !is_copy {
                return Err(RestoreError::Ambiguous(format!(
                    "{name} has lost its metadata, or somebody has replaced it; {advice}"
                )));
            }
        }
        let backup = full_backup::newest_of(bucket, &manifest, &line.cluster, found).await?;
        let mut newest = Self::of(backup, TimelineEnd::of_line(bucket, &archive, line).await?);
        newest.warnings.extend(warnings);
        if let Some(FullBackup { name, labels: None, .. }) = newest.backup.as_ref().filter(|_| newest.tail.is_some()) {
            newest.warnings.push(format!("the account may not read {name}, which may be newer than the log archive"));
        }
        newest.check_rivals(bucket, &archive, &manifest, line, is_chosen, on_progress).await?;
        match newest.shortfall(&archive, &manifest, line) {
            Some(why) if is_copy && newest.has_state_of(line) => {
                on_progress(&format!("this copy of the store is incomplete: {why}"))
            }
            Some(why) => return Err(RestoreError::damaged(why)),
            None => {}
        }
        Ok(newest)
    }

    /// Fails if another line may have replaced `line`. `self` is the end of `line`. If the operator has chosen a
    /// cluster, only the lines of that cluster count.
    async fn check_rivals(
        &self,
        bucket: &dyn Bucket,
        archive: &str,
        manifest: &Manifest,
        line: &Line,
        is_chosen: bool,
        on_progress: OnProgress<'_>,
    ) -> Result<(), RestoreError> {
        let mut rivals = Vec::new();
        for other in
            manifest.lines.iter().filter(|other| *other != line && (!is_chosen || other.cluster == line.cluster))
        {
            // A running test copy has an open claim most of the time, which must not stop a recovery. It is recognised
            // by having run at the same time as the current cluster, which has written more since the copy was made.
            let is_test_copy =
                other.ran_beside && line.has_owned && !line.has_stopped && !self.is_origin(&other.origin);
            match other.standing {
                _ if other.may_be_successor && !is_chosen => rivals.push(other),
                Standing::Claiming if !is_test_copy => rivals.push(other),
                Standing::Outlived => rivals.push(other),
                Standing::Claiming | Standing::Answered if other.cluster != line.cluster => {
                    let id = &other.cluster;
                    on_progress(&format!(
                        "cluster {id} has run beside this one; to recover that one, set \"cluster\": \"{id}\""
                    ));
                }
                _ => {}
            }
        }
        // A line that is current only because it has continued another line may be a test copy, if the original hasn't
        // read the manifest since. The original is then a rival if its timeline goes on beyond the fork.
        let mut successor = line;
        while let Some(TimelineEntry { timeline, index }) =
            Origin::parse(&successor.origin).end.filter(|_| !is_chosen && !successor.has_owned)
            && let Some(before) =
                manifest.lines.iter().take_while(|other| *other != successor).find(|other| other.timeline == timeline)
        {
            let end = TimelineEnd::of_line(bucket, archive, before).await?;
            if before.cluster != successor.cluster && end.is_some_and(|end| end.end() > index) {
                rivals.push(before);
            }
            successor = before;
        }
        if rivals.is_empty() { Ok(()) } else { Err(ambiguous(bucket, archive, line, rivals).await?) }
    }

    /// Whether the object store has anything that `line` has written itself.
    fn has_state_of(&self, line: &Line) -> bool {
        self.tail.is_some()
            || self
                .backup
                .as_ref()
                .is_some_and(|backup| backup.state().is_none_or(|state| state.cluster_id == line.cluster))
    }

    /// Returns a message about the missing objects, if the manifest shows that `line` had reached a later state than
    /// this one.
    fn shortfall(&self, archive: &str, manifest: &Manifest, line: &Line) -> Option<String> {
        let own = self.backup.as_ref().and_then(FullBackup::state).filter(|state| state.cluster_id == line.cluster);
        let last = self.tail.as_ref().and_then(|tail| tail.last.as_ref().ok());
        if self.tail.as_ref().is_some_and(|tail| tail.last.is_err()) {
            // The recovery fails with that error, or has warned of it.
            return None;
        }
        let has = own.as_ref().map(|state| state.changed).max(last.map(|last| last.id()));
        if has.map_or(!line.timeline.is_empty(), |has| has.index < line.reached) {
            let directory = line.directory(archive);
            return Some(match last {
                Some(last) => timelines::missing(&directory, last.index + 1),
                None => format!("the log archive in {directory}, which has the newest writes, is missing"),
            });
        }
        let record = manifest.backups.get(&line.cluster).filter(|_| self.backup.is_some() || self.tail.is_some())?;
        let is_readable = self.backup.as_ref().is_none_or(|backup| backup.labels.is_some());
        let is_lost = is_readable && Some(record.state()?.changed) > has;
        is_lost.then(|| format!("the newest full backup, {}, is missing", record.name))
    }
}

/// If a copy of a bucket has nothing of `line`, returns the newest earlier line whose timeline the copy has. This
/// happens if `line` began while the copy was being made. `found` is the copy's full backup.
async fn last_copied<'a>(
    bucket: &dyn Bucket,
    archive: &str,
    manifest: &'a Manifest,
    line: &Line,
    found: Option<&FullBackup>,
) -> Result<Option<&'a Line>, Error> {
    if line.timeline.is_empty() || TimelineEnd::of_line(bucket, archive, line).await?.is_some() {
        return Ok(None);
    }
    let maker = found.and_then(FullBackup::state).map(|state| state.cluster_id);
    let mut later = line;
    let before: Vec<&Line> = manifest.lines.iter().take_while(|other| *other != line).collect();
    for earlier in before.into_iter().rev().filter(|other| other.was_current) {
        if earlier.cluster != later.cluster && maker.as_ref() == Some(&later.cluster) {
            // A cluster's full backup is newer than anything of its predecessors.
            break;
        }
        if TimelineEnd::of_line(bucket, archive, earlier).await?.is_some() {
            return Ok(Some(earlier));
        }
        later = earlier;
    }
    Ok(None)
}

/// Returns the settings with which the manifest and the log archive are found. When a cluster's full backups move to
/// `NAME.CLUSTER`, the manifest and the archive stay under `NAME`, so this removes the suffix.
fn shared_settings(settings: &Restore, found: Option<&FullBackup>) -> Restore {
    let maker = found.and_then(FullBackup::state).map(|state| state.cluster_id).unwrap_or_default();
    match settings.location.name().strip_suffix(&format!(".{maker}")).filter(|_| !maker.is_empty()) {
        Some(name) => Restore { location: settings.location.with_name(name), cluster: maker, ..settings.clone() },
        None => settings.clone(),
    }
}

/// Returns the object store's manifest, or derives one if there is none that is up to date. `found` is the newest full
/// backup.
async fn load(
    bucket: &dyn Bucket,
    settings: &Restore,
    found: Option<&FullBackup>,
    warnings: &mut Vec<String>,
) -> Result<Manifest, RestoreError> {
    let name = settings.location.name();
    let maker = found.and_then(FullBackup::state).map(|state| state.cluster_id);
    let heartbeat = StoredHeartbeat::head(bucket, name).await?;
    let unread = match manifest::read(bucket, name).await {
        Ok(stored) => {
            // The manifest is out of date if an earlier release, or an account that may not write the manifest, has
            // used the prefix since. The backup or the heartbeat then names a cluster or timeline that the manifest
            // lacks.
            let knows_all = |manifest: &Manifest| {
                // A backup that is older than those in the manifest doesn't make the manifest out of date, whoever has
                // made it. It was found only because the later backups are lost.
                let maker = maker.as_ref().filter(|_| !found.is_some_and(|found| found.precedes(manifest)));
                maker.into_iter().chain(&heartbeat.cluster).all(|cluster| manifest.knows(cluster))
                    && heartbeat.timeline.iter().all(|name| manifest.lines.iter().any(|line| line.timeline == *name))
            };
            match stored.map(|stored| stored.manifest).filter(knows_all) {
                Some(mut manifest) => {
                    if let StoredHeartbeat { cluster: Some(owner), nonce: Some(nonce), .. } = &heartbeat {
                        manifest.heed_heartbeat(owner, nonce);
                    }
                    return Ok(manifest);
                }
                None => None,
            }
        }
        Err(error) if error.affects_one_object() => Some(error),
        Err(error) => return Err(error.into()),
    };
    let labels = found.and_then(|found| found.labels.as_ref());
    match derive(bucket, &Restore { has_archive: true, ..settings.clone() }).await {
        Ok(derived) => {
            let unread = unread.filter(|_| derived.lines.iter().any(|line| !line.timeline.is_empty()));
            warnings.extend(
                unread.map(|why| format!("{why}; without it, the newest state is inferred from the other objects")),
            );
            Ok(derived)
        }
        Err(error) => {
            // A recovery from a full backup must work without the permission to list objects, and with an object store
            // that can't list them.
            let is_forbidden = matches!(error, RestoreError::Read(Error::Store(objects::Error::Forbidden(_))));
            let is_optional = is_forbidden || labels.is_some() && maker.is_none();
            let is_continued = labels.and_then(identity::has_archive);
            let why = format!("cannot look for a log archive in {}: {error}", timelines::root_of(name));
            if !is_optional {
                return Err(RestoreError::context(
                    format!("cannot look for a log archive in {}", timelines::root_of(name)),
                    error,
                ));
            } else if settings.has_archive || heartbeat.timeline.is_some() || is_continued == Some(true) {
                return Err(RestoreError::Ambiguous(format!(
                    "{why}. It has later writes than the full backup; to do without them, set \"at\": \"backup\""
                )));
            } else if maker.is_some() && is_continued.is_none() {
                warnings.push(format!(
                    "{why}; the full backup is of an earlier release, and doesn't say whether there is one"
                ));
            }
            Ok(Manifest::default())
        }
    }
}

/// Returns the error that asks the operator to choose between `line` and its `rivals`.
async fn ambiguous(bucket: &dyn Bucket, archive: &str, line: &Line, rivals: Vec<&Line>) -> Result<RestoreError, Error> {
    let cluster = &line.cluster;
    let mut others: Vec<&str> = rivals.iter().map(|rival| &*rival.cluster).filter(|other| other != cluster).collect();
    others.dedup();
    if !others.is_empty() {
        return Ok(RestoreError::Ambiguous(format!(
            "several clusters may have the newest state: {cluster} and, later, {}. Choose one with \"cluster\" in the configuration \
             file; -history shows what each has",
            others.join(", ")
        )));
    }
    let mut ends = String::new();
    for line in [line].into_iter().chain(rivals) {
        ends.extend(TimelineEnd::of_line(bucket, archive, line).await?.map(|end| format!("\n  {}", end.describe())));
    }
    Ok(RestoreError::Ambiguous(format!(
        "cluster {cluster} has several timelines that may be the newest; choose one with \"at\":{ends}"
    )))
}
