//! Replays the archived writes that have followed an undone one, through all timelines up to the cluster's own.

use futures::future::BoxFuture;

use super::ancestry::{Ancestor, Ancestry};
use super::time_travel::{ARCHIVE_TIMEOUT, CopySource, PITR_OFF};
use crate::access::store_errors::explain;
use crate::archive::restoring::restore::{LostObjects, RecoveryPoint};
use crate::archive::view::ranges::Range;
use rqlite_store::course::Watch;
use rqlite_store::time_travel::undo::{ArchivedPast, NextEntry};

impl ArchivedPast for CopySource {
    fn replay(&self, next: NextEntry, last: u64, watch: Watch) -> BoxFuture<'_, Result<NextEntry, String>> {
        let mut source = self.clone();
        source.course.watch = Some(watch);
        Box::pin(async move { source.replay_watched(next, last).await })
    }
}

impl CopySource {
    async fn replay_watched(&self, next: NextEntry, mut last: u64) -> Result<NextEntry, String> {
        let (http, location) = self.archive.as_ref().ok_or(PITR_OFF)?;
        if next.timeline.is_none() {
            // The recent past is quicker, and has the last writes at once.
            let recent = self.store.time_travel().recent_past_begins().map(|begins| begins.index);
            last = recent.filter(|begins| *begins >= next.index).map_or(last, |begins| begins.min(last));
            let archived = self.store.archive().wait_until_archived(last, ARCHIVE_TIMEOUT).await;
            archived.ok_or("the log archive doesn't have the last writes yet")?;
        }
        let own = self.store.log().applied_end().timeline;
        let read = Ancestry::read(http, location, &self.store).await;
        let (bucket, Ancestry { ancestors, .. }) = read.map_err(|error| explain(location, error.into()).to_string())?;
        let at = match &next.timeline {
            Some(name) => ancestors.iter().position(|ancestor| ancestor.range.timeline.name == *name),
            None => Ancestor::with_own_entry(&ancestors, next.index),
        };
        let at = at.ok_or("the log archive doesn't lead from this write to the present database")?;
        let ancestor = &ancestors[at];
        let Range { timeline, base, first, .. } = &ancestor.range;
        if (base.changed + 1..=first.index).contains(&next.index) {
            // The first base backup ends with entries that have changed nothing.
            return Ok(NextEntry { index: first.index + 1, ..next });
        }
        let wanted = if next.timeline.is_none() { last.min(ancestor.last) } else { ancestor.last };
        let end = wanted.min(ancestor.range.last.index);
        if next.index <= end {
            let point = RecoveryPoint::Entry { timeline: timeline.name.clone(), index: end };
            let (bucket, lost) = (bucket.into(), LostObjects::default());
            let restored = self.restore(&bucket, &ancestor.range, &point, &lost, &mut |_: &str| ()).await;
            let reached = restored.map_err(|error| error.to_string())?.1.index;
            if reached < end {
                return Ok(NextEntry::after(next.timeline, reached, end));
            }
        }
        // The entries that the archive lacks up to `wanted` have changed nothing.
        let successor = at.checked_sub(1).map(|at| &ancestors[at].range);
        Ok(NextEntry {
            timeline: next.timeline.and(successor.map(|it| it.timeline.name.clone())).filter(|name| *name != own),
            // The log of a recovered cluster has indexes of its own.
            index: 1 + if ancestor.is_recovered { successor.map_or(0, |it| it.first.index) } else { wanted },
        })
    }
}
