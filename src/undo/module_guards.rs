//! Refuses an undo that would mix the data of a virtual table from before the write with data from after it.

use super::fate::{CONFLICTS, Fate};
use super::modules::Module;
use super::plan::Plan;
use super::schema::Object;
use super::states::NOW;
use super::{Error, Planner, Result, list};

impl Planner<'_> {
    /// Refuses the undo if it would give a virtual table its old definition although it has data from after the write.
    /// The shadow tables may look the same under both definitions, but their rows can't be mixed.
    pub(super) fn guard_replaced_modules(&self, plan: &mut Plan<'_>) -> Result<()> {
        let states = self.states;
        let is_replaced =
            |table: &&&Object| Module::of(table).is_some() && self.migration.target.module(&table.name).is_some();
        for Object { name, .. } in self.migration.dropped.iter().filter(is_replaced) {
            for shadow in states.schema(NOW).shadows(name) {
                if !states.is_unwritten_since(states.after, &shadow.name)? {
                    return Err(Error::Refused(format!("the table {name} has been written to since")));
                }
                plan.check_table(&shadow.name)?;
            }
        }
        Ok(())
    }

    /// Refuses the undo if it would revert only a part of the data of a [`Module::Other`]. Otherwise adds checks to the
    /// plan that this data is unchanged since the trial.
    pub(super) fn guard_other_modules(&self, plan: &mut Plan<'_>) -> Result<()> {
        let states = self.states;
        let now = states.schema(NOW);
        for Object { name, .. } in now.objects.iter().filter(|object| Module::of(object) == Some(Module::Other)) {
            let tables = [now.shadows(name), now.possible_shadows(name)].concat();
            let pairs = self.pairs.iter().filter(|pair| tables.iter().any(|table| table.is_on(&pair.table().name)));
            let rows = format!("main.change WHERE pair IN ({})", list(pairs.map(|pair| pair.number.to_string())));
            // A module that isn't loaded can't have written anything.
            let is_loaded = || states.columns(NOW, name).is_ok();
            if !states.exists(&format!("{rows} AND fate={}", Fate::GoesBack))? || !is_loaded() {
                continue;
            }
            let refusal = |why: String| {
                let names = Vec::from_iter(tables.iter().map(|table| &*table.name)).join(", ");
                Err(Error::Refused(format!(
                    "the virtual table {name} may keep its data in {names}, which can only go back as a whole, but {why}"
                )))
            };
            for table in &tables {
                if !self.migration.wants(table.owner.as_ref().unwrap_or(&table.name)) {
                    return refusal(format!("{} isn't named", table.owner.as_ref().unwrap_or(&table.name)));
                }
                if !states.is_unwritten_since(states.after, &table.name)? {
                    return refusal(format!("{} has been written to since", table.name));
                }
                plan.check_table(&table.name)?;
            }
            if states.exists(&format!("{rows} AND {CONFLICTS}"))? {
                return refusal("some rows have to stay".into());
            }
        }
        Ok(())
    }
}
