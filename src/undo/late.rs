//! *Settles* a plan: brings it up to date with what other clients have written while it was made.
//!
//! Making a large plan takes seconds, and the application keeps writing during that time. Afterwards, the leader takes
//! the write lock. The state from which it has planned is renamed to `planned`, and the newest state becomes `now`.
//! Only the rows that differ between these two states are examined again. Such a row may drop out of the undo, wholly
//! or in part, but no row is added to the undo. The result is a small second file, the *settlement*, which the log
//! entry carries together with the plan.

use std::path::{Path, PathBuf};

use super::fate::Fate;
use super::locate::Scope;
use super::migration::{Migration, Reach};
use super::pairs::{Pair, Way};
use super::plan::Plan;
use super::schema::Table;
use super::search::Search;
use super::states::{Deletions, NOW, PLANNED, States};
use super::watched::Watched;
use super::{Error, Planner, Report, Result, all, numbered};
use rqlite_db::past::DatabaseFile;

/// What is kept of an [`Planner`] until its plan is settled. The rest is in the scratch database.
pub struct Findings {
    pub(super) wanted: Vec<String>,
    pub(super) reach: Reach,
    pub(super) obstacle: Option<String>,
    pub(super) pairs: Vec<Pair>,
    pub(super) searches: Vec<Search>,
    pub(super) left_out: Vec<String>,
}

impl Findings {
    /// Returns what the plan relies on not having been [rewritten](super::rewrites).
    pub fn watched(&self, states: &States, is_narrowed: bool) -> Result<Watched> {
        Watched::among(states, &self.pairs, &self.searches, is_narrowed)
    }
}

/// The outcome of settling a plan.
pub enum Settled {
    /// The tables that the plan concerns haven't been written to, so it needs no settlement.
    Unchanged,
    /// The new report, and the settlement's file. `None`: nothing is left to undo.
    Revised(Report, Option<PathBuf>),
    /// The plan can't be settled, for example because the schema has changed. A new plan is needed.
    Outdated,
}

/// Settles the plan in the file `plan` for the `latest` state, which has to be a layer.
pub fn settle(
    states: &mut States,
    findings: Findings,
    plan: &Path,
    latest: DatabaseFile,
    deletions: Deletions,
) -> Result<Settled> {
    if !states.advance(latest, deletions)? {
        return Ok(Settled::Outdated);
    }
    let Findings { wanted, reach, obstacle, pairs, searches, left_out } = findings;
    let migration = Migration::find(states, &wanted, reach)?;
    match (Planner { states, migration, obstacle, pairs, searches, left_out }).settle(plan) {
        Err(Error::Refused(_)) => Ok(Settled::Outdated),
        settled => settled,
    }
}

impl Planner<'_> {
    fn settle(&mut self, plan: &Path) -> Result<Settled> {
        let states = self.states;
        let rewritten = self.mark_rewritten()?;
        let is_touched = |name: &str| {
            rewritten.iter().any(|table| table == name)
                || states.schema(NOW).table(name).is_some() && !states.is_untouched(PLANNED, NOW, [name; 2])
        };
        let own = self.pairs.iter().flat_map(|pair| pair.after.iter().chain(&pair.now)).map(|table| table.name.clone());
        let mut concerned = own.chain(self.relatives()?).chain(self.search_tables());
        if !concerned.any(|name| is_touched(&name)) {
            return Ok(Settled::Unchanged);
        }
        self.find_searches_again()?;
        for pair in &self.pairs {
            let Some(now) = pair.now.as_ref().filter(|now| is_touched(&now.name)) else { continue };
            if self.is_left_to_search(pair)? {
                continue;
            }
            if pair.must_be_unwritten() || pair.owner.is_some() || matches!(pair.way, Way::Confirm | Way::Shadows) {
                return Ok(Settled::Outdated);
            }
            self.mark_touched(pair, now)?;
            if self.has_touched_a_moved_row(pair, now)? {
                return Ok(Settled::Outdated);
            }
            self.locate(pair, now, Scope::Touched)?;
        }
        self.find_dependencies()?;
        let settlement = self.try_until_accepted(Scope::Touched, |states| Plan::begin_settlement(states, plan))?;
        Ok(Settled::Revised(self.report()?, settlement))
    }

    /// Marks the rows that the plan reverts, and in which a value is rewritten, and leaves out deleted rows that have
    /// come and gone. Returns the names of their tables, whose pages may not differ at all.
    fn mark_rewritten(&self) -> Result<Vec<String>> {
        let mut tables = Vec::new();
        for pair in self.pairs.iter().filter(|_| self.states.has_rewrites) {
            let Some(now) = &pair.now else { continue };
            let planned = Table { state: PLANNED, ..now.clone() };
            let is_rewritten = self.states.is_rewritten(&planned, None);
            let row =
                format!("SELECT 1 FROM {} n WHERE {} AND {is_rewritten}", planned.path(), planned.is_at("n", "w.n"));
            let rows = format!("{} AND EXISTS({row})", pair.going());
            let mark = format!("UPDATE main.change AS w SET planned={} WHERE {rows}", pair.part_in_plan());
            let has_rewritten_values = self.states.run(&mark)? > 0;
            if self.leave_out_comebacks(pair)? || has_rewritten_values {
                tables.push(now.name.clone());
            }
        }
        Ok(tables)
    }

    /// Whether a marked row is one of which the write has changed only the hidden rowid, as `REPLACE` does. The plan
    /// has such a row twice: it removes the row, and adds it again with its old rowid. A settlement would drop only the
    /// removal, and so bring back a row that somebody has just changed or deleted.
    fn has_touched_a_moved_row(&self, pair: &Pair, now: &Table) -> Result<bool> {
        let added = format!("SELECT old FROM main.change w WHERE {} AND new IS NULL", pair.going());
        let moved = format!("main.change w WHERE {} AND old IS NULL AND new IN ({added})", Scope::Touched.rows(pair));
        Ok(now.hides_rowid && self.states.exists(&moved)?)
    }

    /// Marks the rows that the plan reverts, and that were written to after the plan was made. Also marks a deleted row
    /// that the plan restores, if another row has got its key in the meantime.
    fn mark_touched(&self, pair: &Pair, now: &Table) -> Result<()> {
        let states = self.states;
        let planned = Table { state: PLANNED, ..now.clone() };
        let mark = |rows: String| {
            let rows = format!("SELECT w.id FROM {rows} WHERE {}", pair.going());
            states.run(&format!("UPDATE main.change AS w SET planned={} WHERE id IN ({rows})", pair.part_in_plan()))
        };
        // Also compare the columns that the old definition lacks, because removing a row would destroy their values
        // too.
        let with_all_columns = |table: &Table| Table {
            columns: [table.columns.clone(), table.lacks(&pair.new_columns)].concat(),
            is_redefined: false,
            ..table.clone()
        };
        let then = with_all_columns(&planned);
        let present = with_all_columns(now);
        if let Some(left) = states.differing(&then, Some(&present))? {
            let place = all((0..now.place.len()).map(|at| format!("w.n{at}=l.p{at}")));
            mark(format!("{left} l CROSS JOIN main.change w ON {place}"))?;
        }
        let Some((before, arrived)) = pair.before.as_ref().zip(states.differing(&present, Some(&then))?) else {
            return Ok(());
        };
        let arrived = format!("{arrived} r CROSS JOIN {} n ON {}", now.path(), now.is_at("n", "r.p"));
        mark(format!(
            "{arrived} CROSS JOIN {} b ON {} CROSS JOIN main.change w ON {} AND w.new IS NULL",
            before.path(),
            before.is_same("b", now, "n"),
            before.is_noted("b", "w.b")
        ))?;
        if now.hides_rowid && pair.way != Way::Rebuild {
            // Rows without a key are identified by their values. For each equal row that was inserted in the meantime,
            // one deleted row isn't restored.
            let print = now.print("n");
            let is_anonymous = now.is_anonymous("n");
            let twins =
                format!("SELECT {print} AS old, count(*) AS count FROM {arrived} WHERE {is_anonymous} GROUP BY 1");
            let ranked = format!(
                "SELECT id, count, row_number() OVER (PARTITION BY old ORDER BY id) AS rank \
                 FROM main.change w CROSS JOIN ({twins}) USING(old) WHERE {} AND new IS NULL",
                pair.going()
            );
            let rows = format!("SELECT id FROM ({ranked}) WHERE rank<=count");
            states.run(&format!("UPDATE main.change SET fate={}, planned=NULL WHERE id IN ({rows})", Fate::HasTwin))?;
        }
        Ok(())
    }
}

impl Pair {
    /// Returns the fingerprint of the `cells` and the present place of the row `w` of `change`. Apart from the old
    /// values, these are all that a plan's UPDATE stores about the row.
    fn part_in_plan(&self) -> String {
        let width = self.now.as_ref().map_or(1, |now| now.place.len());
        format!("fingerprint(w.cells,{})", numbered("w.n", width))
    }

    /// Returns the id of the row `w` in the tables of a plan. If the settlement has to store something else for the
    /// row, the id is negated, so that the settlement's row replaces the plan's.
    pub(super) fn id_in_plan(&self) -> String {
        format!("iif(w.planned IS NULL OR {} AND w.planned={},w.id,-w.id)", self.is_updated(), self.part_in_plan())
    }
}
