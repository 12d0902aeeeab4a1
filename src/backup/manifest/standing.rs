//! Marks the lines of the manifest with the result of the [rule](crate::lineage), which tells retention what it may remove.

use serde::{Deserialize, Serialize};

use super::{Line, Manifest};
use crate::lineage::history::Writes;
use crate::lineage::record::{Record, Status};

/// The stored names are those of release 0.4.0, which shares the manifest during an upgrade.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Standing {
    Current,
    /// A predecessor of the current line. Their base backups count as one sequence.
    Former,
    /// Another line that no recovery takes. It is removed as a whole.
    #[serde(rename = "answered")]
    Beside,
    /// The line may have writes that the current one lacks, so it stays.
    #[default]
    #[serde(alias = "outlived")]
    Claiming,
}

impl Manifest {
    /// Adds lines for those of the `record` that it lacks. Retention doesn't manage them.
    pub(crate) fn complete(&mut self, record: &Record) {
        let uploaded = || record.lines.iter().filter(|line| line.reached.is_some() || line.writer.is_empty());
        for line in uploaded().filter(|line| line.timeline().is_some()).chain(uploaded()) {
            if self.line_for(line).is_none() {
                let standing = if line.status == Status::Closed { Standing::Former } else { Standing::Claiming };
                self.lines.push(Line { standing, ..Line::of(line) });
            }
        }
    }

    /// Makes the line at `at` the current and last one. Its `writes` contain all open lines of the `record`.
    pub(crate) fn settle(&mut self, at: usize, writes: &Writes, record: &Record, now_ms: u64) {
        let current = Line { standing: Standing::Current, ..self.lines.remove(at) };
        for line in self.lines.iter_mut().filter(|line| matches!(line.standing, Standing::Current | Standing::Claiming))
        {
            // The line may have begun since the record was read.
            let mut recorded = record.lines_of(&line.cluster);
            if !recorded
                .any(|known| line.timeline.is_empty() || known.timeline().is_some_and(|id| **id == line.timeline))
            {
                line.standing = Standing::Claiming;
                continue;
            }
            let is_ancestor = writes.reach.iter().any(|mark| *mark.run == line.cluster);
            line.standing = if is_ancestor { Standing::Former } else { Standing::Beside };
            line.ended_ms = line.ended_ms.max(now_ms);
        }
        self.lines.push(current);
    }
}
