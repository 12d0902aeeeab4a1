//! Marks the timelines of the manifest with the result of the [rule](crate::lineage), which tells retention what it may
//! remove.

use serde::{Deserialize, Serialize};

use super::{Manifest, TimelineRecord};
use crate::lineage::history::Writes;
use crate::lineage::record::{Record, Status};

/// The stored names are those that manifests have had since release 0.4.0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Standing {
    Current,
    /// A predecessor of the current timeline. Their base backups count as one sequence.
    Former,
    /// Another timeline that no recovery takes. It is removed as a whole.
    #[serde(rename = "answered")]
    Beside,
    /// The timeline may have writes that the current one lacks, so it stays.
    #[default]
    #[serde(alias = "outlived")]
    Claiming,
}

impl Manifest {
    /// Adds timelines for the sources of the `record` that it lacks. Retention doesn't manage them.
    pub(crate) fn complete(&mut self, record: &Record) {
        let uploaded = || record.sources.iter().filter(|source| source.reached.is_some() || source.writer.is_empty());
        for source in uploaded().filter(|source| source.timeline().is_some()).chain(uploaded()) {
            if self.timeline_for(source).is_none() {
                let standing = if source.status == Status::Closed { Standing::Former } else { Standing::Claiming };
                self.timelines.push(TimelineRecord { standing, ..TimelineRecord::of(source) });
            }
        }
    }

    /// Makes the timeline at `at` the current and last one. Its `writes` contain all open sources of the `record`.
    pub(crate) fn settle(&mut self, at: usize, writes: &Writes, record: &Record, now_ms: u64) {
        let current = TimelineRecord { standing: Standing::Current, ..self.timelines.remove(at) };
        for recorded in self
            .timelines
            .iter_mut()
            .filter(|recorded| matches!(recorded.standing, Standing::Current | Standing::Claiming))
        {
            // The timeline may have begun since the record was read.
            let mut sources = record.sources_of(&recorded.cluster);
            if !sources.any(|known| {
                recorded.timeline.is_empty() || known.timeline().is_some_and(|id| *id == recorded.timeline)
            }) {
                recorded.standing = Standing::Claiming;
                continue;
            }
            let is_ancestor = writes.reach.iter().any(|mark| mark.run.stands_for(&recorded.cluster));
            recorded.standing = if is_ancestor { Standing::Former } else { Standing::Beside };
            recorded.ended_ms = recorded.ended_ms.max(now_ms);
        }
        self.timelines.push(current);
    }
}
