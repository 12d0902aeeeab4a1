//! Gathers what the rule needs from an object store: the record, and where the objects of each open source end.

use std::collections::BTreeMap;

use super::record::{Found, Place, Record, Source, Status};
use crate::access::document::{self, Document};
use crate::access::identity;
use crate::access::unpack::Error;
use crate::archive::timelines;
use crate::archive::view::tail::TimelineEnd;
use crate::config::Restore;
use crate::manifest::{self, Manifest, Standing};
use crate::recovery::full_backup::{self, FullBackup};
use rqlite_objects::{self as objects, Bucket};
use rqlite_store::points::EntryId;

/// Number of closed sources that are examined in an incomplete copy of a store, which may lack all open sources.
const CLOSED_IN_COPY: usize = 20;

impl Document for Record {
    const FILE: &str = "lineage.json";
    const FORMAT_VERSION: u32 = 9;
}

#[derive(Default)]
pub(crate) struct Evidence {
    /// The stored record, followed by sources for whatever it doesn't account for.
    pub record: Record,
    /// The version of the stored record, and its number of sources.
    pub version: Option<String>,
    pub recorded: usize,
    pub manifest: Manifest,
    /// The newest objects of the sources, by their positions.
    tails: BTreeMap<usize, TimelineEnd>,
    backups: BTreeMap<usize, FullBackup>,
    /// A full backup that the account may not read. It may not exist either.
    pub hidden_backup: Option<FullBackup>,
    /// Why the log archive can't be listed, and whether there is known to be one.
    pub hidden_archive: Option<Error>,
    pub has_archive: bool,
    /// Why the record or the manifest can't be read.
    pub unread: Option<Error>,
}

impl Evidence {
    /// Reads the object store that `settings` name. The number of requests depends only on the number of open sources.
    pub(crate) async fn gather(bucket: &dyn Bucket, settings: &Restore) -> Result<Self, Error> {
        let name = settings.location.name();
        let mut evidence = Self::default();
        // Leaders write the record first, so in this order the manifest has no timeline that is too new for the record.
        let manifest = document::read::<Manifest>(bucket, name).await;
        evidence.manifest = evidence.tolerate(manifest)?.map(|stored| stored.content).unwrap_or_default();
        let record = document::read::<Record>(bucket, name).await;
        if let Some(stored) = evidence.tolerate(record)? {
            evidence.recorded = stored.content.sources.len();
            evidence.record = stored.content;
            evidence.version = Some(stored.version);
            evidence.unread = None;
        }
        for at in 0..evidence.recorded {
            let source = &mut evidence.record.sources[at];
            // Release 0.4.0 says only in the manifest that a closed source is in use again.
            let is_claimed =
                evidence.manifest.timeline_for(source).is_some_and(|listed| listed.standing == Standing::Claiming);
            let is_in_copy = settings.copy && at + CLOSED_IN_COPY >= evidence.recorded;
            if source.status == Status::Closed && (is_claimed && source.writer.is_empty() || is_in_copy) {
                source.status = Status::Open;
            }
            evidence.find_end(bucket, settings, at).await?;
        }
        Box::pin(evidence.add_unrecorded(bucket, settings)).await?;
        evidence.has_archive |= evidence.record.open().any(|source| source.timeline().is_some());
        Ok(evidence)
    }

    fn tolerate<T>(&mut self, read: Result<Option<T>, Error>) -> Result<Option<T>, Error> {
        match read {
            Err(error) if error.affects_one_object() => {
                self.unread = Some(error);
                Ok(None)
            }
            read => read,
        }
    }

    /// Finds the newest objects of the source at `at`, if they matter.
    pub(super) async fn find_end(&mut self, bucket: &dyn Bucket, settings: &Restore, at: usize) -> Result<(), Error> {
        let source = self.record.sources[at].clone();
        if source.status != Status::Open && source.cluster != settings.cluster {
            return Ok(());
        }
        let name = settings.location.name();
        if source.timeline().is_some() {
            let listed =
                self.manifest.timeline_for(&source).cloned().unwrap_or_else(|| manifest::TimelineRecord::of(&source));
            match TimelineEnd::of_recorded(bucket, &timelines::root_of(name), &listed).await {
                Err(error @ Error::Store(objects::Error::Forbidden(_))) => self.hidden_archive = Some(error),
                tail => self.add_tail(at, tail?, listed.reached),
            }
            return Ok(());
        }
        // A cluster that replaces the backup of another one copies it first.
        let copy = (source.place == Place::Backups).then(|| format!("{name}.{}", source.cluster));
        let names = source.backups.iter().rev().map(|stamp| full_backup::name_in(name, &source, stamp));
        for object in names.chain(copy) {
            let found =
                full_backup::head(bucket, &object).await?.map(|found| found.with_recorded_labels(&self.manifest));
            if let Some(backup) = found.filter(|backup| backup.belongs_to(&source)) {
                self.add_backup(name, at, backup);
                break;
            }
        }
        Ok(())
    }

    /// Notes where a timeline ends. `reached` is the index that the manifest has for it.
    fn add_tail(&mut self, at: usize, tail: Option<TimelineEnd>, reached: u64) {
        let source = &mut self.record.sources[at];
        // Where only an index is known, the last recorded term stands in for that of the entry.
        let term = source.history.known.term;
        if let Some(tail) = tail {
            let (changed, last) = match &tail.last {
                Ok(last) => (tail.state.as_ref().map_or(last.id(), |state| state.changed), last.id()),
                // The source isn't passed over for being unreadable. If it has the newest writes, the recovery fails on
                // it.
                Err(_) => {
                    let index = tail.highest.max(reached).max(source.reached.unwrap_or_default().index);
                    (EntryId { term, index }, EntryId { term: if term == 0 { u64::MAX } else { term }, index })
                }
            };
            if source.reached.is_none_or(|reached| reached.index <= changed.index) {
                source.reached =
                    Some(EntryId { term: changed.term.max(source.reached.unwrap_or_default().term), ..changed });
            }
            if !tail.timeline.bases.is_empty() {
                source.found = Some(Found { last, sha256: None });
            }
            self.tails.insert(at, tail);
        }
        let before = source.reached.unwrap_or_default();
        if reached > before.index {
            source.reached = Some(EntryId { term: term.max(before.term), index: reached });
        }
    }

    /// Notes a full backup of the source at `at`, unless a newer one is known. `name` is that of the settings.
    pub(super) fn add_backup(&mut self, name: &str, at: usize, backup: FullBackup) {
        let source = &mut self.record.sources[at];
        let last = backup.entry();
        self.record.number = self.record.number.max(backup.labels.as_ref().map_or(0, identity::number));
        if source.found.as_ref().is_none_or(|found| found.last < last) {
            if source.reached < Some(last) {
                let stamp = backup.stamp(name);
                source.backups = source.backups.drain(..).skip(1).filter(|next| *next != stamp).collect();
                source.backups.insert(0, stamp);
            }
            source.reached = source.reached.max(Some(last));
            source.found = Some(Found { last, sha256: backup.sha256() });
            self.backups.insert(at, backup);
        }
    }

    pub(crate) fn tail_of(&self, source: &Source) -> Option<&TimelineEnd> {
        self.tails.get(&self.record.sources.iter().position(|other| other == source)?)
    }

    pub(crate) fn backup_of(&self, source: &Source) -> Option<&FullBackup> {
        self.backups.get(&self.record.sources.iter().position(|other| other == source)?)
    }
}
