//! Checks the result of a trial: everything that is reverted must be as it was before the write, and everything else
//! must be as it is now.

use super::fate::Fate;
use super::locate::Scope;
use super::pairs::{Pair, Way};
use super::schema::{Object, Table, column};
use super::states::{BEFORE, NOW, RESULT, State};
use super::{Error, Planner, Result, list};
use rqlite_base::sql::identifier;
use rqlite_db::SqlError;
use rqlite_db::undo::is_about_content;

impl Planner<'_> {
    /// Returns the tables to which the plan writes rows, each with its version in the trial's result.
    fn written(&self) -> Result<Vec<(&Pair, Table)>> {
        let mut written = Vec::new();
        for pair in self.pairs.iter().filter(|pair| !matches!(pair.way, Way::Confirm | Way::Shadows)) {
            let exists = pair.now.is_some() || pair.way == Way::Rebuild;
            if let Some(before) = pair.before.as_ref().filter(|_| exists)
                && !self.is_left_to_search(pair)?
            {
                written.push((pair, Table { state: RESULT, is_redefined: pair.is_redefined(), ..before.clone() }));
            }
        }
        Ok(written)
    }

    /// Returns a query for the ids of the reverted rows in `scope` that are missing from `result`, or have the wrong
    /// values there.
    fn missing(&self, pair: &Pair, result: &Table, scope: Scope) -> Result<String> {
        const WANTED: &str = "coalesce(w.merged,w.old)";
        let rows = format!("FROM main.change w WHERE {} AND w.old NOT NULL", pair.going());
        let place =
            if result.has_rowid { format!("{}={}", result.place("r"), pair.rowid()) } else { result.is_at("r", "w.b") };
        let is_there =
            format!("EXISTS(SELECT 1 FROM {} r WHERE {place} AND {}={WANTED})", result.path(), result.print("r"));
        let mut missing =
            format!("SELECT id {rows} AND {} AND NOT {} AND NOT {is_there}", scope.rows(pair), pair.is_moved());
        if let Some(now) = pair.now.as_ref().filter(|_| pair.way != Way::Rebuild)
            && self.states.exists(&format!("(SELECT 1 {rows} AND {})", pair.is_moved()))?
        {
            let none = "(SELECT NULL AS p0, NULL AS print WHERE FALSE)";
            let arrived = self.states.differing(result, Some(now))?.unwrap_or(none.into());
            // A moved row may have got the rowid of a row that SQLite has rejected.
            let placed = format!("SELECT {} {rows} AND NOT {} AND {is_there}", pair.rowid(), pair.is_moved());
            let found =
                format!("SELECT print, count(*) AS count FROM {arrived} WHERE p0 NOT IN ({placed}) GROUP BY print");
            let moved = format!(
                "SELECT id, {WANTED} AS print, row_number() OVER (PARTITION BY {WANTED}) AS rank {rows} AND {}",
                pair.is_moved()
            );
            missing += &format!(
                " UNION ALL SELECT id FROM ({moved}) LEFT JOIN ({found}) USING(print) WHERE rank > coalesce(count, 0)"
            );
        }
        Ok(missing)
    }

    /// Keeps the rows that SQLite has skipped in the trial because of a constraint. If this was the last trial, keeps
    /// all rows of their tables. Returns whether another trial is needed.
    ///
    /// Rows outside `scope` have passed an earlier trial, so they are only examined if SQLite `has_skipped` any row.
    pub(super) fn keep_rejected(&mut self, scope: Scope, has_skipped: bool, is_last: bool) -> Result<bool> {
        let mut is_repeated = false;
        let mut replaced = Vec::new();
        for (pair, result) in self.written()? {
            let missing = self.missing(pair, &result, if has_skipped { Scope::All } else { scope })?;
            if !self.states.exists(&format!("({missing})"))? {
                continue;
            }
            is_repeated = true;
            let rows = match pair.way {
                _ if pair.owner.is_some() || pair.way == Way::Rebuild => {
                    return Err(Error::Refused(format!(
                        "rows of {} don't fit its old types or constraints",
                        result.name
                    )));
                }
                // The rows may only conflict with each other, for example if they swap unique values, so try deleting
                // and inserting them. That isn't possible if the table has new columns, which would lose their values.
                Way::Update if scope == Scope::All && pair.new_columns.is_empty() => {
                    replaced.push(pair.number);
                    continue;
                }
                _ if is_last => pair.going(),
                _ => format!("id IN ({missing})"),
            };
            self.states.run(&format!("UPDATE main.change AS w SET fate={} WHERE {rows}", Fate::Rejected))?;
        }
        replaced.into_iter().for_each(|number| self.pairs[number].way = Way::Replace);
        Ok(is_repeated)
    }

    /// Refuses the undo unless the rest of the trial's result is right. [`Self::keep_rejected`] has already checked
    /// that the reverted rows are there.
    pub(super) fn check_result(&self, scope: Scope) -> Result<()> {
        let carried = self.pairs.iter().map(|pair| self.check_carried(pair)).collect::<Result<Vec<_>>>()?;
        // A settlement can skip this check. It has the same statements as its plan, whose trial has shown that they
        // change nothing else.
        if scope == Scope::All {
            self.check_other_rows(&carried)?;
        }
        self.check_foreign_keys()?;
        self.check_searches(RESULT)?;
        if scope == Scope::All { self.check_statements() } else { Ok(()) }
    }

    /// Refuses the undo unless the schema is the planned one, and only the reverted rows have changed. `carried` has
    /// the number of carried rows for each pair.
    fn check_other_rows(&self, carried: &[i64]) -> Result<()> {
        let states = self.states;
        let target = &self.migration.target;
        let unproved =
            |what: &str| Err(Error::Refused(format!("{what} wouldn't be as it should, according to a trial")));
        let schema = states.result_schema();
        let mut objects = target.objects.iter().chain(&schema.objects);
        if let Some(object) = objects.find(|object| !schema.has(object) || !target.has(object)) {
            return unproved(&format!("the {} {}", object.kind, object.name));
        }
        let written = self.written()?;
        for (pair, result) in &written {
            let now = pair.now.as_ref().filter(|_| pair.way != Way::Rebuild);
            let count = |rows: Option<String>| {
                rows.map_or(Ok(0), |rows| states.value::<i64>(&format!("SELECT count(*) FROM {rows}")))
            };
            let going = |condition: &str| count(Some(format!("main.change w WHERE {} AND {condition}", pair.going())));
            let mut lost = None;
            let mut removed = 0;
            if let Some(now) = now {
                lost = states.differing(now, Some(result))?;
                removed = going("w.n0 NOT NULL")?;
                let place = super::all((0..now.place.len()).map(|at| format!("w.n{at}=l.p{at}")));
                let others = lost.as_ref().map(|lost| {
                    format!("{lost} l WHERE NOT EXISTS(SELECT 1 FROM main.change w WHERE {} AND {place})", pair.going())
                });
                if count(others)? > 0 {
                    return unproved(&format!("a later row of {}", result.name));
                }
            }
            let arrived = if now.is_some() { states.differing(result, now)? } else { Some(result.path()) };
            if count(arrived)? - count(lost)? != going("w.old NOT NULL")? - removed + carried[pair.number] {
                return unproved(&format!("the number of rows in {}", result.name));
            }
        }
        // Check that all remaining tables are unchanged. Shadow tables are exempt, because they change with the rows of
        // their virtual table. A table that is only renamed is among the written ones, and has been compared above.
        let is_written = |name: &str| written.iter().any(|(_, table)| table.name == name);
        for table in
            target.objects.iter().filter(|table| table.is_stored() && table.owner.is_none() && !is_written(&table.name))
        {
            if !states.is_untouched(NOW, RESULT, [&table.name; 2]) {
                let now = states.table(NOW, &table.name)?;
                if states.exists(&states.surplus(Some(&now), &Table { state: RESULT, ..now.clone() })?)? {
                    return unproved(&format!("the table {}", table.name));
                }
            }
        }
        Ok(())
    }

    /// Refuses the undo if the resulting schema makes a table or a view unusable, for example because a later trigger
    /// or foreign key needs something that the undo removes.
    fn check_statements(&self) -> Result<()> {
        let states = self.states;
        let migration = &self.migration;
        if migration.dropped.is_empty() && migration.created.is_empty() && migration.labels.is_empty() {
            return Ok(());
        }
        states.connection.pragma("foreign_keys=on")?;
        for object in migration.target.objects.iter().filter(|object| object.is_stored() || object.kind == "view") {
            for (at, error) in self.statement_errors(RESULT, object)?.into_iter().enumerate() {
                let Some(error) = error else { continue };
                let mut has_failed = false;
                for state in
                    [BEFORE, NOW].into_iter().filter(|state| states.schema(state).named(&object.name).is_some())
                {
                    has_failed |= self.statement_errors(state, object)?[at].is_some();
                }
                if !has_failed {
                    let error = error.message.replace(&format!("{RESULT}."), "");
                    return Err(Error::Refused(format!(
                        "statements on {} would fail afterwards: {error}",
                        object.name
                    )));
                }
            }
        }
        Ok(_ = states.connection.pragma("foreign_keys=off")?)
    }

    /// Compiles a SELECT, an INSERT, an UPDATE and a DELETE on `object`, with their triggers and foreign keys. Returns
    /// the error of each statement that doesn't compile.
    fn statement_errors(&self, state: State, object: &Object) -> Result<[Option<SqlError>; 4]> {
        let columns = self.states.columns(state, &object.name).unwrap_or_default();
        let set = columns.iter().filter(|it| it.hidden == 0).map(|it| format!("{}=NULL", identifier(&it.name)));
        let name = column(state, &object.name);
        let set = list(set);
        let statements = [
            format!("SELECT * FROM {name}"),
            format!("INSERT INTO {name} DEFAULT VALUES"),
            format!("UPDATE {name} SET {set}"),
            format!("DELETE FROM {name}"),
        ];
        let errors = statements.map(|sql| self.states.connection.raw.prepare(&sql).err().map(SqlError::from));
        match errors.iter().flatten().find(|error| !is_about_content(error)) {
            Some(error) => Err(error.clone().into()),
            None => Ok(errors),
        }
    }
}
