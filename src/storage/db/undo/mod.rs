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
//! - [`migration`] finds what differs in the schema, [`pairs`] in which tables, and [`rows`] in which rows. Each gets a [`fate`].
//! - [`locate`] finds these rows in the present, and [`cells`] and [`carry`] merge them with later writes.
//! - [`foreign_keys`], [`search`] and [`ties`] find what depends on them, and [`dependents`] lets that stay with a row that stays.
//!   [`counters`] looks after the numbers beside the rows.
//! - [`steps`] writes the statements to a [`plan`], [`apply`] runs them, and [`proof`] checks their result.
//! - [`late`] brings a plan up to date with what others have written while it was made.
//! - [`report`] is what the client learns about each [`change`].

mod apply;
mod beside;
mod carry;
mod cells;
mod change;
mod counters;
mod dependents;
mod describe;
mod fate;
mod fingerprint;
mod foreign_keys;
mod late;
mod locate;
mod migration;
mod pages;
mod pairs;
mod plan;
mod proof;
mod report;
mod rows;
mod schema;
mod search;
mod states;
mod steps;
mod ties;

#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;

use rusqlite::ffi;

use super::SqlError;
pub use apply::PlanSource;
pub use beside::restore_beside;
pub use change::{Change, SchemaChange};
pub use late::{Findings, Settled, settle};
use locate::Scope;
use migration::{Migration, Reach};
use pairs::Pair;
use plan::Plan;
pub use report::{Counts, KeptRow, KeptSchema, Report, Sample, TableReport};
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
    /// What [`settle`] needs. `None`: this plan can't be settled.
    pub findings: Option<Findings>,
}

impl From<Report> for Proved {
    fn from(report: Report) -> Self {
        Self { report, plan: None, findings: None }
    }
}

/// The step from `before` to `after`, and what can be undone of it.
struct Undo<'a> {
    states: &'a States,
    migration: Migration<'a>,
    /// Why the schema doesn't go back as a whole.
    obstacle: Option<String>,
    /// The tables whose rows differ.
    pairs: Vec<Pair>,
    searches: Vec<Search>,
    /// Whether the write has dropped a table or a column that doesn't come back.
    lacks_a_table: bool,
}

/// Returns what differs between `before` and `after`.
pub fn compare(states: &States) -> Result<Report> {
    Undo::find(states, Migration::find(states, &[], Reach::All)?, None)?.report()
}

/// Plans how to undo the step in the `wanted` tables, or in all if there are none, and proves that plan.
///
/// If the changes of the schema can't go back as a whole, it tries with less of them. The undo is only refused if nothing can go back then.
pub fn prove(states: &States, wanted: &[String]) -> Result<Proved> {
    let refused = |report: Report, why: String| Ok(Report { refusal: Some(why), ..report }.into());
    let wanted = match ties::with_followers(states, wanted) {
        Ok(all) => all,
        Err(why) => {
            return refused(Undo::find(states, Migration::find(states, wanted, Reach::All)?, None)?.report()?, why);
        }
    };
    let mut undo = Undo::find(states, Migration::find(states, &wanted, Reach::All)?, None)?;
    let obstacle = match undo.plan() {
        Err(Error::Refused(why)) => why,
        plan => return undo.proved(plan?),
    };
    let report = undo.report()?;
    for reach in [Reach::DroppedTables, Reach::Rows] {
        let migration = Migration::find(states, &wanted, reach)?;
        if migration.kept()?.is_empty() || reach == Reach::DroppedTables && migration.created.is_empty() {
            continue;
        }
        let mut undo = Undo::find(states, migration, Some(obstacle.clone()))?;
        match undo.plan() {
            Ok(None) | Err(Error::Refused(_)) => {}
            plan => return undo.proved(plan?),
        }
    }
    refused(report, obstacle)
}

impl<'a> Undo<'a> {
    fn find(states: &'a States, migration: Migration<'a>, obstacle: Option<String>) -> Result<Self> {
        states.clear_scratch()?;
        let mut undo =
            Self { states, migration, obstacle, pairs: Vec::new(), searches: Vec::new(), lacks_a_table: false };
        undo.find_searches()?;
        undo.find_pairs()?;
        undo.find_rows()?;
        Ok(undo)
    }

    /// Decides what goes back, and returns the plan for it.
    fn plan(&mut self) -> Result<Option<PathBuf>> {
        self.migration.check()?;
        self.find_conflicts()?;
        self.find_dependencies()?;
        self.tie_followers()?;
        self.try_until_accepted(Scope::All, Plan::begin)
    }

    /// Leaves out rows until SQLite takes all others, and returns the file for these. The rows in `scope` have no proof yet.
    fn try_until_accepted(
        &mut self,
        scope: Scope,
        begin: impl Fn(&'a States) -> Result<Plan<'a>>,
    ) -> Result<Option<PathBuf>> {
        self.keep_reindexed()?;
        for trial in 1.. {
            self.keep_dependents()?;
            let mut plan = begin(self.states)?;
            if !self.write(&mut plan)? {
                return Ok(None);
            }
            let tried = plan.try_out()?;
            if !self.keep_rejected(scope, tried.has_skipped_rows, trial >= TRIALS_MAX)? {
                self.check_result(scope)?;
                return Ok(Some(tried.path));
            }
        }
        unreachable!("each trial leaves out more rows")
    }

    fn proved(self, plan: Option<PathBuf>) -> Result<Proved> {
        let report = self.report()?;
        let Self { states, migration, obstacle, pairs, searches, lacks_a_table } = self;
        let (wanted, reach) = (migration.wanted.to_vec(), migration.reach);
        // If the step leads up to the present, whatever is written meanwhile becomes a part of it.
        let findings = states.files.after.is_some().then_some(Findings {
            wanted,
            reach,
            obstacle,
            pairs,
            searches,
            lacks_a_table,
        });
        Ok(Proved { report, plan, findings })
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
