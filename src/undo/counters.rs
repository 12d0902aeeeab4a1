//! Restores the counters of AUTOINCREMENT.

use super::fate::CONFLICTS;
use super::plan::Plan;
use super::schema::{Object, column};
use super::states::{BEFORE, NOW, State, States};
use super::{Planner, Result};
use rqlite_base::sql::{literal, words};

/// A counter that has to be set.
pub(super) struct Counter {
    pub table: String,
    value: Option<i64>,
    /// The counter is only set if it isn't higher than this. A higher counter means that a later write has inserted a
    /// row.
    highest: i64,
}

impl States {
    pub(super) fn has_counters(&self, state: State) -> Result<bool> {
        self.exists(&format!("{state}.sqlite_schema WHERE name='sqlite_sequence'"))
    }

    fn counter(&self, state: State, table: Option<&Object>) -> Result<Option<i64>> {
        match table {
            Some(table) if self.has_counters(state)? => self.value(&format!(
                "SELECT max(CAST(seq AS INTEGER)) FROM {state}.sqlite_sequence WHERE name={}",
                literal(&table.name)
            )),
            _ => Ok(None),
        }
    }
}

impl Planner<'_> {
    pub(super) fn counters(&self) -> Result<Vec<Counter>> {
        let states = self.states;
        let migration = &self.migration;
        let is_complete = !states.exists(&format!("main.change WHERE {CONFLICTS}"))?;
        let mut counters = Vec::new();
        let schema = states.schema(BEFORE);
        // A shadow table goes back only with its virtual table.
        let is_wanted = |table: &&Object| {
            let whole = table.owner.as_ref().and_then(|owner| schema.table(owner)).unwrap_or(table);
            table.is_stored() && migration.wants(&whole.name) && migration.target.has(whole)
        };
        let tables = schema.objects.iter().filter(is_wanted);
        for table in
            tables.filter(|table| words(&table.sql).any(|word| word.is("AUTOINCREMENT")) && migration.target.has(table))
        {
            let successor = migration.linked.iter().find(|(old, _)| *old == table).map(|(_, new)| *new);
            let before = states.counter(BEFORE, Some(table))?;
            let after = states.counter(states.after, successor)?;
            let is_created = migration.created.contains(&table);
            let name_now = successor.filter(|new| migration.is_pending(new)).or(Some(table));
            let now = if is_created { None } else { states.counter(NOW, name_now)? };
            let pair = self.pairs.iter().find(|pair| pair.before.as_ref().is_some_and(|old| old.name == table.name));
            // Inserting a restored row raises the counter to that row's rowid. This can exceed the old counter, if the
            // row originally got its rowid from an UPDATE.
            let mut restored = None;
            if let Some(pair) = pair.filter(|pair| pair.table().has_rowid) {
                restored = states.value(&format!("SELECT max(b0) FROM main.change w WHERE {}", pair.going()))?;
            }
            if pair.is_some_and(|pair| pair.carries_rows) {
                // Rebuilding the table deletes its counter. Later inserts may have raised the counter, so restore the
                // higher of the old and the present value.
                let value = before.max(states.counter(NOW, Some(table))?);
                counters.push(Counter { table: table.name.clone(), value, highest: value.unwrap_or(0) });
                continue;
            }
            let highest = match is_complete && (now == after || is_created) {
                true if now != before || restored > before => now.max(before).max(restored),
                false if now < before && before != after => before,
                _ => continue,
            };
            counters.push(Counter { table: table.name.clone(), value: before, highest: highest.unwrap_or(0) });
        }
        Ok(counters)
    }

    pub(super) fn write_counters(&self, plan: &mut Plan<'_>) -> Result<()> {
        let sequence = column("main", "sqlite_sequence");
        for Counter { table, value, highest } in self.counters()? {
            let name = literal(&table);
            plan.write_unchecked(&format!("DELETE FROM {sequence} WHERE name={name} AND seq<={highest}"))?;
            if let Some(value) = value {
                let is_missing = format!("NOT EXISTS(SELECT 1 FROM {sequence} WHERE name={name})");
                plan.write_unchecked(&format!("INSERT INTO {sequence} SELECT {name},{value} WHERE {is_missing}"))?;
            }
        }
        Ok(())
    }
}
