//! Compares two states of the database, and undoes the change between them (`docs/design/undo.md`).
//!
//! An undo works with three *states* of the database: `before` the write that is undone, `after` that write, and `now`.
//! "The write" may also be a range of writes. A row that the write has changed is either *reverted*, or *kept* as it is
//! now, for example because a later write has changed it again. The *plan* holds the statements that revert the rows. A
//! *trial* runs the plan on a private layer over `now`, and the *proof* checks the result of the trial.
//!
//! ```text
//! before ─┐                     ┌─► what is kept, and why ◄─────────────┐
//! after  ─┼─► rows that differ ─┤                                       │
//! now    ─┘                     └─► plan ─► trial on a layer over now ─► proof ─► log entry
//! ```
//!
//! All comparisons are SQL statements, and their results are stored in a scratch database, so memory use doesn't grow
//! with the size of the write. Many functions here therefore return pieces of SQL. In these, the alias `w` is a row of
//! the scratch table `change`, and `b`, `a` and `n` are usually a row's versions before, after and now. A row's *place*
//! is its rowid, or its primary key in a table WITHOUT ROWID. Its *print* is the [`fingerprint`] of its values.
//!
//! - [`states`] opens the databases, [`describe`] reads their [`schema`], and
//!   [`pages`](rqlite_db::comparison::pages) narrows down where they can differ.
//! - [`migration`] finds what differs in the schema, [`pairs`] which tables differ, and [`rows`] which rows. Each row
//!   gets a [`fate`].
//! - [`modules`] says how the rows of a virtual table are reverted, and [`module_guards`] when they can't be.
//!   [`vectors`] has what is special about sqlite-vec.
//! - [`locate`] finds these rows in `now`, and [`cells`] and [`carry`] merge them with later writes.
//! - [`rewrites`] finds the later writes that no state shows, from the changes in a replay. [`watched`], [`copies`],
//!   [`comebacks`] and [`interruptions`] note each [`version`] of a row, under all names that [`renames`] knows.
//! - [`foreign_keys`], [`search`] and [`ties`] find the rows that depend on each other. If a row is kept,
//!   [`dependents`] also keeps the rows that depend on it. [`counters`] restores the counters of AUTOINCREMENT.
//! - [`steps`] writes the statements to a [`plan`], [`rqlite_db::undo`] runs them, and [`proof`] checks their result.
//! - [`late`] brings a plan up to date with what other clients have written while it was made.
//! - [`report`] describes each [`change`] for the client.

mod beside;
mod carry;
mod cells;
mod change;
mod comebacks;
mod copies;
mod counters;
mod dependents;
mod describe;
mod fate;
mod fingerprint;
mod foreign_keys;
mod interruptions;
mod late;
mod locate;
mod migration;
mod module_guards;
mod modules;
mod pairs;
mod plan;
mod proof;
mod renames;
mod report;
mod rewrites;
mod rows;
mod schema;
mod search;
mod states;
mod steps;
mod ties;
mod vectors;
mod version;
mod watched;

#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;

use rusqlite::ffi;

pub use beside::restore_beside;
pub use change::{Change, SchemaChange};
pub use late::{Findings, Settled, settle};
use locate::Scope;
use migration::{Migration, Reach};
use pairs::Pair;
use plan::Plan;
pub use renames::Renames;
pub use report::{Counts, KeptRow, KeptSchema, Report, Sample, TableReport};
pub use rewrites::{ReplayedChange, ReplayedWrite};
use rqlite_db::SqlError;
use search::Search;
pub use states::{Deletions, StateFiles, States, StopGuard};
pub use watched::Watched;

/// Number of trials after which all rows of a table are kept, if SQLite still rejects some of them for a constraint.
const TRIALS_MAX: usize = 8;

/// Why a comparison failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request is invalid, for example because it names a table that doesn't exist.
    #[error("{0}")]
    Invalid(String),
    /// An exact undo isn't possible. The string says why.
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
    /// The plan's file. `None`: there is nothing to do, or the report has a refusal.
    pub plan: Option<PathBuf>,
    /// What [`settle`] needs. `None`: this plan can't be settled.
    pub findings: Option<Findings>,
}

impl From<Report> for Proved {
    fn from(report: Report) -> Self {
        Self { report, plan: None, findings: None }
    }
}

/// The change from `before` to `after`, and the findings on how much of it can be undone.
struct Planner<'a> {
    states: &'a States,
    migration: Migration<'a>,
    /// The reason why the schema can't be reverted as a whole, if it can't.
    obstacle: Option<String>,
    /// The tables whose rows differ.
    pairs: Vec<Pair>,
    searches: Vec<Search>,
    /// The tables that have no pair, so that all their rows stay as they are: the write has dropped the table or one of
    /// its columns, and the undo doesn't restore that.
    left_out: Vec<String>,
}

/// Returns what differs between `before` and `after`.
pub fn compare(states: &States) -> Result<Report> {
    Planner::find(states, Migration::find(states, &[], Reach::All)?, None)?.report()
}

/// Plans the undo of the `wanted` tables, or of all tables if `wanted` is empty, and proves that plan.
///
/// If the schema changes can't be reverted as a whole, this tries again with a smaller [`Reach`]. The undo is refused
/// only if these attempts can't revert anything either.
pub fn prove(states: &States, wanted: &[String]) -> Result<Proved> {
    let refused = |report: Report, why: String| Ok(Report { refusal: Some(why), ..report }.into());
    let wanted = match ties::with_followers(states, wanted) {
        Ok(all) => all,
        Err(why) => {
            return refused(Planner::find(states, Migration::find(states, wanted, Reach::All)?, None)?.report()?, why);
        }
    };
    let mut undo = Planner::find(states, Migration::find(states, &wanted, Reach::All)?, None)?;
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
        let mut undo = Planner::find(states, migration, Some(obstacle.clone()))?;
        match undo.plan() {
            Ok(None) | Err(Error::Refused(_)) => {}
            plan => return undo.proved(plan?),
        }
    }
    refused(report, obstacle)
}

impl<'a> Planner<'a> {
    fn find(states: &'a States, migration: Migration<'a>, obstacle: Option<String>) -> Result<Self> {
        states.clear_scratch()?;
        let mut undo =
            Self { states, migration, obstacle, pairs: Vec::new(), searches: Vec::new(), left_out: Vec::new() };
        undo.find_searches()?;
        undo.find_pairs()?;
        undo.find_rows()?;
        Ok(undo)
    }

    /// Decides which rows are reverted, and returns the file of the plan that reverts them.
    fn plan(&mut self) -> Result<Option<PathBuf>> {
        self.migration.check()?;
        self.find_conflicts()?;
        self.find_dependencies()?;
        self.tie_followers()?;
        self.try_until_accepted(Scope::All, Plan::begin)
    }

    /// Writes a plan and tries it. Rows that SQLite rejects are kept, and the trial is repeated until SQLite accepts
    /// all remaining rows. Returns the plan's file, or `None` if nothing is left to do. `scope` selects the rows that
    /// no earlier trial has proved.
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
        let Self { states, migration, obstacle, pairs, searches, left_out } = self;
        let wanted = migration.wanted.to_vec();
        let reach = migration.reach;
        // Without a separate `after`, the undo reverts everything up to the present, including what is written during
        // the planning. Such a plan has no later writes to keep, so it can't be settled.
        let findings =
            states.files.after.is_some().then_some(Findings { wanted, reach, obstacle, pairs, searches, left_out });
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
