//! Keeps the rows that depend on a row which can't be reverted. The scratch table `needs` lists the dependencies
//! between rows of `change`: if the row `other` is kept, then `row` has to be kept too.
//! [`foreign_keys`](super::foreign_keys) and [`ties`](super::ties) fill that table.

use super::cells::{joined, letter};
use super::fate::{CONFLICTS, Fate, STAYS};
use super::pairs::{Pair, Way};
use super::{Error, Planner, Result, list};

impl Planner<'_> {
    /// Keeps every row that depends on a kept row, directly or through other rows.
    pub(super) fn keep_dependents(&self) -> Result<()> {
        use Fate::{Changed, GoesBack, HasMovedValue, MayBeMoved};
        let states = self.states;
        if !self.left_out.is_empty() {
            self.keep_possible_copies()?;
        }
        if !states.exists(&format!("main.change WHERE {CONFLICTS}"))? {
            return Ok(());
        }
        // `missed` selects the kept rows whose old content the undo fails to restore. A row that a later write has
        // changed again doesn't count, because that write would have replaced the old values anyway. Neither does a row
        // that a later write has deleted from a table that is rebuilt.
        let rebuilt = self.numbers(|pair| pair.way == Way::Rebuild);
        let missed = format!(
            "main.change WHERE {STAYS} AND old NOT NULL AND fate<>{Changed} AND NOT (fate={} AND pair IN ({rebuilt}))",
            Fate::Deleted
        );
        let dependents = format!(
            "WITH RECURSIVE staying(id, reason) AS (SELECT id, fate FROM main.change WHERE {CONFLICTS} \
             UNION SELECT row, needs.reason FROM staying CROSS JOIN main.needs ON other=id \
             WHERE needs.reason<>{HasMovedValue} OR staying.reason NOT IN ({GoesBack},{Changed})) \
             UPDATE main.change SET fate=reason FROM staying WHERE change.id=staying.id AND fate={GoesBack} AND reason<>fate"
        );
        // The write may have moved the content of such a row to any row that it has inserted. Keep all inserted rows,
        // because one of them may be the only copy.
        let copies = format!(
            "UPDATE main.change SET fate={MayBeMoved} WHERE fate={GoesBack} AND old IS NULL AND pair IN ({})",
            self.numbers(|pair| pair.owner.is_none())
        );
        loop {
            let mut kept = 0;
            if states.exists(&missed)? {
                self.tie_moved_values()?;
                kept += states.run(&copies)?;
            }
            if kept + states.run(&dependents)? == 0 {
                break;
            }
        }
        let is_whole = |pair: &Pair| pair.way == Way::Rebuild && pair.after.is_some() && !pair.carries_rows;
        let drops_values = |pair: &Pair| is_whole(pair) || pair.way == Way::Rebuild && !pair.new_columns.is_empty();
        if states
            .exists(&format!("main.change WHERE {STAYS} AND new NOT NULL AND pair IN ({})", self.numbers(is_whole)))?
            || self.pairs.iter().any(drops_values) && states.exists(&missed)?
            || self.migration.changes_virtual_tables()
        {
            return Err(Error::Refused("tables and columns are only dropped if all rows can go back".into()));
        }
        Ok(())
    }

    /// Keeps every row in which the write has stored a value. This is for a write that has dropped a table or a column
    /// which isn't restored: the value may have come from there, and would then be the only copy.
    fn keep_possible_copies(&self) -> Result<()> {
        for pair in self.pairs.iter().filter(|pair| pair.owner.is_none()) {
            let Some(after) = &pair.after else { continue };
            let is_stored = |position: usize| {
                format!("coalesce({}='b',TRUE) AND {} NOT NULL", letter(position), after.value("a", position))
            };
            self.states.run(&format!(
                "UPDATE main.change AS w SET fate={} WHERE {} AND EXISTS(SELECT 1 FROM {} a WHERE {} AND {} GLOB '*1*')",
                Fate::MayBeMoved,
                pair.going(),
                after.path(),
                after.is_at("a", "w.a"),
                joined((0..after.columns.len()).map(is_stored))
            ))?;
        }
        Ok(())
    }

    /// Returns the numbers of the pairs that satisfy `is_wanted`, separated by commas.
    fn numbers(&self, is_wanted: impl Fn(&Pair) -> bool) -> String {
        list(self.pairs.iter().filter(|pair| is_wanted(pair)).map(|pair| pair.number.to_string()))
    }
}
