//! VACUUM in parts: makes the database file smaller without blocking other writes for long.
//!
//! SQLite's own VACUUM rewrites the whole database, and nothing else can be written meanwhile. Here, the work is split
//! into *parts*, each of which is a short transaction. A part visits some leaves of the b-trees, and does two things
//! with these leaves and the pages above them:
//!
//! ```text
//! pack   rows of neighbouring leaves move together   [a b . .][c . . .][d e . .]  ──►  [a b c d][e . . .] free
//! move   pages from the end go to free pages         1 2 . 4 . 6                  ──►  1 2 6 4
//! ```
//!
//! The free pages at the end of the file are then truncated. The rows, their rowids and their order stay as they are,
//! so no client notices anything. Each part verifies this before it is committed (`src/db/writes/vacuum/proof.rs`).
//!
//! A part depends only on the file, which is the same on all nodes, and on the position at which the previous part has
//! ended. It is therefore deterministic, and can be a log entry. Other entries may change the file between two parts.
//! At worst, some pages are then skipped or visited twice, and the next pass handles the skipped ones.
//!
//! SQLite can move pages too, but only in a database that is in auto-vacuum mode. This module doesn't handle such
//! databases, so they can't be vacuumed in parts.
//!
//! Source: <https://sqlite.org/fileformat2.html>.

pub(crate) mod file;
mod free;
pub(crate) mod node;
mod pack;
mod proof;
mod schema;
mod walk;

use super::writer::Writer;
use crate::binding::fault::{self, Fault};
use crate::command::{Vacuum, VacuumPlace};
use crate::semantics::authorizer::seen;
use crate::semantics::growth::Count;
use file::{File, Stop};
use walk::Walk;

/// What a part of a VACUUM has done.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Vacuumed {
    /// Where the next part begins. `None`: the pass has reached the end of the database.
    pub next: Option<VacuumPlace>,
    /// Number of pages that are left, and how many of them are free.
    pub pages: u32,
    pub free: u32,
    /// Whether the file was changed.
    pub changed: bool,
}

impl Writer {
    /// Does a part of a VACUUM. `None`: only SQLite itself can vacuum this database.
    pub fn vacuum(&mut self, part: &Vacuum) -> Result<Option<Vacuumed>, Fault> {
        fault::clear();
        if let Some(mode) = self.next_auto_vacuum()
            && self.connection.pragma("auto_vacuum").map_err(Fault::of)? != Some(mode.into())
        {
            // A pending change of the auto-vacuum mode adds or removes the pointer maps. Only SQLite's own VACUUM can
            // do that, by rebuilding the file.
            return Ok(None);
        }
        self.count_growth(u64::MAX, Count::Loose)?;
        self.internal("BEGIN IMMEDIATE")?;
        let (vacuumed, moved_root) = match self.vacuum_part(part) {
            Ok(done) => done,
            Err(Stop::Unfit) => {
                self.internal("ROLLBACK")?;
                return Ok(None);
            }
            // This indicates a bug, but a panic would crash all nodes, and crash them again at each restart. SQLite's
            // own VACUUM takes over instead.
            Err(Stop::Disproved(what)) => {
                tracing::error!(
                    "a part of a VACUUM was rolled back, because {what}; run PRAGMA integrity_check, and report a bug if it finds nothing"
                );
                self.internal("ROLLBACK")?;
                return Ok(None);
            }
            Err(Stop::Fault(fault)) => return Err(fault),
        };
        self.internal("COMMIT")?;
        self.note_pages();
        if moved_root {
            // The schema records the root page of each table and index, so it has to be reloaded, and the cached
            // statements are stale.
            self.connection.statements.clear();
            self.renew_schema(seen::STATISTICS)?;
            self.shared.database = None;
        }
        fault::check()?;
        Ok(Some(vacuumed))
    }

    /// Does the work of a part, in the open transaction. Also returns whether a root page was moved.
    fn vacuum_part(&self, part: &Vacuum) -> Result<(Vacuumed, bool), Stop> {
        let mut file = File::open(&self.connection)?;
        let mut walk = Walk::begin(&mut file, part)?;
        let next = walk.run(part.from.clone().unwrap_or_default())?;
        let (free, moved_root) = walk.end()?;
        Ok((Vacuumed { next, pages: file.count, free, changed: file.is_changed }, moved_root))
    }
}

#[cfg(test)]
mod tests;
