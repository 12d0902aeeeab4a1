//! How the rows of a virtual table are reverted, which depends on its module.
//!
//! Deleting and inserting rows through the module keeps later writes, but is exact only if the module shows everything
//! that it stores. Reverting the module's own tables is always exact, but later writes may depend on what they have.

use super::fate::{CONFLICTS, Fate};
use super::plan::Plan;
use super::schema::{Object, Schema, Table, column};
use super::states::{BEFORE, NOW, RESULT, States};
use super::{Error, Planner, Result, list};
use rqlite_base::sql::VirtualTable;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Module {
    /// One of SQLite's full-text indexes and R-trees. Rows are reverted through the module.
    BuiltIn,
    /// sqlite-vec. Rows are reverted through the module.
    Vectors,
    /// spellfix1, which doesn't show how a word sounds. It stores each word in a row of its own, so those rows are
    /// reverted, each as a whole.
    Words,
    /// Its tables are reverted together, and only if none of them has been written to since.
    Other,
}

impl Module {
    /// Returns `None` unless `object` is a virtual table.
    pub(super) fn of(object: &Object) -> Option<Self> {
        (object.is_table() && !object.is_stored()).then(|| {
            match VirtualTable::of(&object.sql).map(|table| table.module).as_deref() {
                Some("fts3" | "fts4" | "fts5" | "geopoly" | "rtree" | "rtree_i32") => Self::BuiltIn,
                Some("vec0") => Self::Vectors,
                Some("spellfix1") => Self::Words,
                _ => Self::Other,
            }
        })
    }
}

impl Schema {
    pub(super) fn module(&self, table: &str) -> Option<Module> {
        Module::of(self.table(table)?)
    }

    /// Whether `table` is a virtual table whose rows are reverted through its module.
    pub(super) fn shows_its_data(&self, table: &str) -> bool {
        matches!(self.module(table), Some(Module::BuiltIn | Module::Vectors))
    }
}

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

impl States {
    /// Returns the expressions that insert the columns `c0`, `c1` and so on of a plan into the `columns` of `table`.
    /// sqlite-vec takes a blob for a vector of floats, unless a function has marked it with another subtype.
    pub(super) fn inserted_values(&self, table: &Table, columns: &[String]) -> Result<String> {
        const BITS: u8 = 224;
        const BYTES: u8 = 225;
        let has_vectors = self.schema(BEFORE).module(&table.name) == Some(Module::Vectors);
        let value = |(at, name): (usize, &String)| {
            let subtype =
                || self.value(&format!("SELECT subtype({}) FROM {} t LIMIT 1", column("t", name), table.path()));
            Ok(match has_vectors.then(subtype).transpose()? {
                Some(BITS) => format!("vec_bit(c{at})"),
                Some(BYTES) => format!("vec_int8(c{at})"),
                _ => format!("c{at}"),
            })
        };
        Ok(list(columns.iter().enumerate().map(value).collect::<Result<Vec<_>>>()?))
    }

    /// Does the same as [`States::candidates`] for a table of sqlite-vec, which is slow to read as a whole. Each of its
    /// shadow tables has a row for each vector, or one for each *chunk* of vectors. Source: sqlite-vec 0.1.9.
    pub(super) fn vector_candidates(&self, from: &Table, to: &Table) -> Result<Option<String>> {
        // The result of a trial has the definition of the state that it is compared with.
        let state = if from.state == RESULT { to.state } else { from.state };
        if from.name != to.name || self.definition(from) != self.definition(to) {
            return Ok(None);
        }
        let mut conditions = vec!["FALSE".to_string()];
        for shadow in self.schema(state).shadows(&from.name) {
            let key = match shadow.name[from.name.len()..].trim_end_matches(|last: char| last.is_ascii_digit()) {
                "_info" => continue,
                "_chunks" | "_vector_chunks" | "_metadatachunks" => "chunk_id",
                "_rowids" | "_auxiliary" | "_metadatatext" => "rowid",
                _ => return Ok(None),
            };
            let own = Table { state: from.state, ..self.table(state, &shadow.name)? };
            if let Some(rows) = self.differing(&own, Some(&Table { state: to.state, ..own.clone() }))? {
                let changed =
                    format!("SELECT s.rowid FROM {rows} d CROSS JOIN {} s ON {}", own.path(), own.is_at("s", "d.p"));
                conditions.push(format!("{key} IN ({changed})"));
            }
        }
        let rowids = column(from.state, &format!("{}_rowids", from.name));
        let name = format!("main.{}", self.new_name());
        // `id` is the key if that is a text.
        self.run(&format!(
            "CREATE TABLE {name} AS SELECT coalesce(id, rowid) AS p0 FROM {rowids} WHERE {}",
            conditions.join(" OR ")
        ))?;
        Ok(Some(format!("{name} c CROSS JOIN {} f ON {}", from.path(), from.is_at("f", "c.p"))))
    }
}
