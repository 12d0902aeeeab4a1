//! Compares two states of the database, and undoes the step between them (`docs/design/undo.md`).
//!
//! ```text
//! before ─┐                     ┌─► what stays, and why ◄───────────────┐
//! after  ─┼─► rows that differ ─┤                                       │
//! now    ─┘                     └─► plan ─► trial on a layer over now ─► proof ─► log entry
//! ```
//!
//! SQLite does all comparing, and what it finds is kept in a scratch database, so a large write needs no memory.
//!
//! - [`states`] opens the databases, [`describe`] reads their [`schema`], and [`pages`] says where they can differ.
//! - [`migration`] finds what differs in the schema, and [`rows`] in the tables.
//! - [`foreign_keys`], [`search`] and [`ties`] look after what depends on these rows, and [`counters`] after the numbers beside them.
//! - [`plan`] writes the steps, [`apply`] runs them, and [`proof`] checks their result.
//! - [`report`] is what the client learns.

mod apply;
mod beside;
mod counters;
mod describe;
mod fingerprint;
mod foreign_keys;
mod migration;
mod pages;
mod plan;
mod proof;
mod report;
mod rows;
mod schema;
mod search;
mod states;
mod ties;

#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::io;
use std::path::PathBuf;

use rusqlite::ffi;

use super::SqlError;
pub use apply::PlanSource;
pub use beside::restore_beside;
use migration::Migration;
use plan::Plan;
pub use report::{Change, Counts, KeptRow, Report, Sample, TableReport};
use rows::Pair;
use search::Search;
pub use states::{Deletions, StateFiles, States, StopGuard};

/// After this many trials, a table stays as it is if its rows still get in each other's way.
const TRIALS_MAX: usize = 8;

/// Why a comparison failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request makes no sense.
    #[error("{0}")]
    Invalid(String),
    /// The text says what is in the way of an exact undo.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Sql(SqlError),
    #[error("cannot write a scratch file: {0}")]
    Write(#[from] io::Error),
}

type Result<T, E = Error> = std::result::Result<T, E>;

impl From<SqlError> for Error {
    fn from(error: SqlError) -> Self {
        match error.primary() {
            ffi::SQLITE_FULL => Self::Write(io::ErrorKind::StorageFull.into()),
            _ => Self::Sql(error),
        }
    }
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        SqlError::from(error).into()
    }
}

/// An undo that is ready to be written.
pub struct Proved {
    pub report: Report,
    /// The file with its steps. `None`: there is nothing to do, or the report has a refusal.
    pub plan: Option<PathBuf>,
}

/// The step from `before` to `after`, and what can be undone of it.
struct Undo<'a> {
    states: &'a States,
    migration: Migration<'a>,
    /// The tables whose rows differ.
    pairs: Vec<Pair>,
    searches: Vec<Search>,
    /// Whether moved values were looked for. That waits until a row stays.
    has_moved_values: Cell<bool>,
}

/// Returns what differs between `before` and `after`.
pub fn compare(states: &States) -> Result<Report> {
    Undo::find(states, &[])?.report()
}

/// Plans how to undo the step in the `wanted` tables, or in all if there are none, and proves that plan.
pub fn prove(states: &States, wanted: &[String]) -> Result<Proved> {
    let all = ties::with_followers(states, wanted);
    let mut undo = Undo::find(states, all.as_deref().unwrap_or(wanted))?;
    let planned = match &all {
        Ok(_) => undo.settle(),
        Err(why) => Err(Error::Refused(why.clone())),
    };
    let report = undo.report()?;
    match planned {
        Ok(plan) => Ok(Proved { report, plan }),
        Err(Error::Refused(why)) => Ok(Proved { report: Report { refusal: Some(why), ..report }, plan: None }),
        Err(error) => Err(error),
    }
}

impl<'a> Undo<'a> {
    fn find(states: &'a States, wanted: &'a [String]) -> Result<Self> {
        let migration = Migration::find(states, wanted)?;
        let mut undo =
            Self { states, migration, pairs: Vec::new(), searches: Vec::new(), has_moved_values: false.into() };
        undo.find_searches()?;
        undo.find_rows()?;
        Ok(undo)
    }

    /// Leaves out rows until SQLite takes all others, and returns the plan for these.
    fn settle(&mut self) -> Result<Option<PathBuf>> {
        self.migration.check()?;
        self.find_conflicts()?;
        self.find_dependencies()?;
        self.tie_followers()?;
        for trial in 1.. {
            self.keep_dependents()?;
            let mut plan = Plan::begin(self.states)?;
            if !self.write(&mut plan)? {
                return Ok(None);
            }
            let path = plan.try_out()?;
            if !self.keep_rejected(trial >= TRIALS_MAX)? {
                self.check_result()?;
                return Ok(Some(path));
            }
        }
        unreachable!("each trial leaves out more rows")
    }
}

/// Returns the items, separated by commas.
fn list(items: impl IntoIterator<Item = String>) -> String {
    items.into_iter().collect::<Vec<_>>().join(",")
}

/// Returns the condition that all of these hold.
fn all(conditions: impl IntoIterator<Item = String>) -> String {
    format!("({})", conditions.into_iter().collect::<Vec<_>>().join(" AND "))
}

/// Returns `count` names of columns: `prefix0,prefix1,…`.
fn numbered(prefix: &str, count: usize) -> String {
    list((0..count).map(|number| format!("{prefix}{number}")))
}
