//! VACUUM in parts: makes the database file smaller without blocking other writes for long.
//!
//! SQLite's own VACUUM writes everything anew, and nothing else can be written meanwhile. Here, each part is a short
//! transaction of its own. It goes through some leaves of the b-trees, and does two things with them and the pages above them:
//!
//! ```text
//! pack    rows of neighbouring leaves move together     [a b . .][c . . .][d e . .]  ──►  [a b c d][e . . .] free
//! move    pages from the end go to free pages           1 2 . 4 . 6                  ──►  1 2 6 4
//! ```
//!
//! The free pages at the end of the file are then cut off. Rows, their rowids and their order stay as they are, so no client
//! notices anything. Each part proves this before it is committed (`proof`).
//!
//! A part depends only on the file, which is the same on all nodes, and on where the part before has ended. So it can be an entry of
//! the log. It doesn't matter if other entries have changed the file since: at worst, some pages are left out or come twice. The
//! next pass finds them.
//!
//! SQLite could move pages too, but only in a database that has been in auto-vacuum mode since its creation. Such databases
//! can't be vacuumed in parts.
//!
//! Source: <https://sqlite.org/fileformat2.html>.

pub(super) mod file;
mod free;
pub(super) mod node;
mod pack;
mod proof;
mod schema;
mod walk;

use super::authorizer::seen;
use super::fault::{self, Fault};
use super::growth::Count;
use super::writer::Writer;
use crate::command::{Vacuum, VacuumPlace};
use file::{File, Stop};
use walk::Walk;

/// What a part of a VACUUM has done.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Vacuumed {
    /// Where the next part begins. `None`: the whole database was gone through.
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
            // The file has to be built anew, with or without pointer maps.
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
            // A panic would end all nodes, and again at each start. SQLite's own VACUUM takes over instead.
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
            // The schema says where each table begins.
            self.connection.statements.clear();
            self.renew_schema(seen::STATISTICS)?;
            self.shared.database = None;
        }
        match fault::take() {
            Some(recorded) => Err(Fault(recorded)),
            None => Ok(Some(vacuumed)),
        }
    }

    /// Also returns whether a root page was moved.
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
