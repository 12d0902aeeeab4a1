//! The statements that undo the step from one state of the database to another.
//!
//! Each row has a statement of its own, which does nothing if the row has changed since. So every node does the same, and what
//! others write meanwhile stays. All of them run in one transaction, in this order:
//!
//! ```text
//! drop triggers ─► update rows ─► delete rows ─► retry updates ─► create tables, insert rows ─► create triggers
//! ```
//!
//! The statements of a small restore become an ordinary write. Those of a large one are written to a file, which is loaded as SQL text.

use std::io::Write;

use super::row::{Form, Relations};
use super::schema::{self, Identity, Object, Table};
use super::{BEFORE, Change, Comparison, Counts, Difference, Error, NOW, Pair, content};
use crate::command::{Statement, Statements};
use crate::db::SqlError;
use crate::db::execute::Executed;
use crate::db::value::StatementResult;
use rqlite_base::sql::{identifier, literal};

/// The error of [`fails_if_any`].
const OVERFLOW: &str = "integer overflow";

/// A restore that is ready to be written.
pub struct Plan<'a> {
    comparison: &'a Comparison,
    relations: Relations,
    /// What differs in the schema.
    changes: Vec<(Change, &'a Object)>,
    /// What to do, without what has changed since.
    difference: Difference,
    /// The tables of the difference.
    tables: Vec<Pair>,
    foreign_keys: bool,
    /// About how many bytes the statements take.
    pub bytes: usize,
}

/// The statements of a restore.
pub struct Script<'a> {
    output: Output<'a>,
    /// What the statements are for, and how many have the same purpose.
    steps: Vec<(Step, usize)>,
}

enum Output<'a> {
    Entry(Statements),
    Text(&'a mut dyn Write),
}

#[derive(Clone, Debug, PartialEq)]
enum Step {
    /// Each changes at most one row of this table of the difference.
    Rows(usize, Change),
    /// Fails if this table has rows, so that they aren't lost with it.
    IsEmpty(String),
    /// Fails if a table has triggers that didn't exist when the restore was planned.
    HasNoTriggers,
    Other,
}

/// Interprets the results of a restore's statements.
pub struct ResultInterpreter {
    difference: Difference,
    steps: Vec<(Step, usize)>,
}

impl Comparison {
    /// Plans how to undo the difference of these tables, or of all if there are none. `foreign_keys` says whether they are
    /// enforced.
    pub fn plan(&self, wanted: &[String], foreign_keys: bool) -> Result<Plan<'_>, Error> {
        let is_wanted = |name: &str| wanted.is_empty() || wanted.iter().any(|wanted| wanted.eq_ignore_ascii_case(name));
        let changes: Vec<_> = self.schema_changes().filter(|(_, object)| is_wanted(&object.table)).collect();
        for (_, object) in changes.iter().filter(|(change, object)| *change == Change::Changed && object.is_table()) {
            if self.pair(&object.name)?.is_none_or(|pair| !pair.is_equal) {
                return Err(other_columns(&object.name));
            }
        }
        let relations = self.relations()?;
        let mut bytes = 0;
        let difference = self.run(wanted, &mut |pair, row| {
            let statement = relations.statement(&pair.table, row, Form::Parameters, foreign_keys);
            bytes += prost::Message::encoded_len(&statement);
            Ok(())
        })?;
        let mut tables = Vec::new();
        for table in &difference.tables {
            match self.pair(&table.name)? {
                Some(pair) if pair.is_equal => tables.push(pair),
                _ => return Err(other_columns(&table.name)),
            }
        }
        Ok(Plan { comparison: self, relations, changes, difference, tables, foreign_keys, bytes })
    }
}

fn other_columns(table: &str) -> Error {
    Error::Refused(format!(
        "the columns of {table} have changed since, so the changes to its rows can't be undone; read them with /db/query?at= and write them \
         yourself, or restore the whole database"
    ))
}

impl Plan<'_> {
    /// Writes the statements in their order.
    pub fn write(&self, script: &mut Script<'_>) -> Result<(), Error> {
        let Self { comparison, relations, changes, difference, tables, .. } = self;
        let now = &comparison.now_objects;
        let current = |object: &Object| now.iter().find(|other| other.is(object));
        let after = |object: &Object| comparison.after_objects.iter().find(|other| other.is(object));
        // What others have changed since stays as it is.
        let is_untouched =
            |object: &Object| current(object).map(|now| &now.sql) == after(object).map(|after| &after.sql);
        let is_dropped = |(change, object): &&(Change, &Object)| *change != Change::Added && is_untouched(object);
        let is_created = |(change, object): &&(Change, &Object)| *change != Change::Removed && is_untouched(object);
        let changes_rows = |counts: &Counts| counts.added + counts.removed + counts.changed > 0;
        let is_part = |name: &str| {
            let mut parts = difference.tables.iter().filter(|table| changes_rows(&table.counts));
            parts.any(|table| table.name.eq_ignore_ascii_case(name))
        };

        let mut before = Vec::new();
        let mut at_end = Vec::new();
        for (_, object) in changes.iter().filter(is_dropped).filter(|(_, object)| !object.is_table()) {
            before.push(drop_of(object));
        }
        for (_, object) in changes.iter().filter(is_created).filter(|(_, object)| !object.is_table()) {
            at_end.push(object.sql.clone());
        }
        // Triggers must not fire again: their effects of the original write are undone too.
        for trigger in now.iter().filter(|object| object.kind == "trigger" && is_part(&object.table)) {
            if !changes.iter().any(|(_, object)| object.is(trigger) && is_untouched(object)) {
                before.push(drop_of(trigger));
                at_end.push(trigger.sql.clone());
            }
        }
        let whole = |wanted: Change| {
            let is_wanted = move |(change, object): &&(Change, &Object)| *change == wanted && object.is_table();
            changes
                .iter()
                .filter(is_wanted)
                .map(|(_, object)| *object)
                .filter(|object| is_untouched(object))
                .collect::<Vec<_>>()
        };
        let (new, old) = (whole(Change::Added), whole(Change::Removed));
        for search in now.iter().chain(new.iter().copied()) {
            if content(&search.sql).is_some_and(|texts| !texts.is_empty() && is_part(&texts)) {
                let name = identifier(&search.name);
                at_end.push(format!("INSERT INTO {name}({name}) VALUES('rebuild')"));
            }
        }

        for sql in before {
            script.push(sql, Step::Other)?;
        }
        let parts = difference.tables.iter().filter(|table| changes_rows(&table.counts));
        let names: Vec<_> = parts.map(|table| literal(&table.name)).collect();
        if !names.is_empty() {
            let names = names.join(",");
            let triggers = format!("sqlite_schema WHERE type='trigger' AND tbl_name COLLATE NOCASE IN ({names})");
            script.push(fails_if_any(&triggers), Step::HasNoTriggers)?;
            if self.foreign_keys {
                script.push("PRAGMA defer_foreign_keys=1".into(), Step::Other)?;
            }
        }
        // Each table comes after those that it refers to.
        let mut order: Vec<usize> = (0..tables.len()).collect();
        order.sort_by_key(|at| relations.position(&tables[*at].table.name));
        for &at in order.iter().rev() {
            self.rows(at, Change::Changed, false, script)?;
        }
        for &at in order.iter().rev() {
            self.rows(at, Change::Removed, false, script)?;
        }
        for object in old {
            let name = identifier(&object.name);
            if content(&object.sql).is_none() {
                script.push(fails_if_any(&name), Step::IsEmpty(object.name.clone()))?;
            }
            script.push(format!("DROP TABLE {name}"), Step::Other)?;
        }
        for &at in order.iter().rev() {
            if comparison.has_unique_values(&tables[at].table)? {
                // A row may have needed the value of another one that came later.
                self.rows(at, Change::Changed, true, script)?;
            }
        }
        for object in &new {
            script.push(object.sql.clone(), Step::Other)?;
        }
        for &at in &order {
            // A row that has to move gets the next free rowid, which must not be that of a row that is inserted later.
            let can_move = tables[at].table.identity == Identity::HiddenRowid;
            self.rows(at, Change::Added, can_move, script)?;
        }
        for object in &new {
            if let Some(last) = comparison.autoincrement_counter(&object.name)? {
                let name = literal(&object.name);
                let is_known = format!("SELECT 1 FROM sqlite_sequence WHERE name={name}");
                for sql in [
                    format!("UPDATE sqlite_sequence SET seq=max(seq,{last}) WHERE name={name}"),
                    format!("INSERT INTO sqlite_sequence(name,seq) SELECT {name},{last} WHERE NOT EXISTS({is_known})"),
                ] {
                    script.push(sql, Step::Other)?;
                }
            }
        }
        for sql in at_end {
            script.push(sql, Step::Other)?;
        }
        Ok(())
    }

    /// Writes the statements for one kind of change in a table.
    fn rows(&self, at: usize, change: Change, is_reversed: bool, script: &mut Script<'_>) -> Result<(), Error> {
        let pair = &self.tables[at];
        let mut counts = self.difference.tables[at].counts;
        if *counts.of(change) == 0 {
            return Ok(());
        }
        let form = script.form();
        self.comparison.rows(pair, Some(change), is_reversed, &mut |row| {
            if row.is_kept {
                return Ok(());
            }
            let statement = self.relations.statement(&pair.table, row, form, self.foreign_keys);
            script.add(&statement, &Step::Rows(at, change))
        })?;
        script.end_rows()
    }

    /// Returns the interpreter for the results of `script`.
    pub fn interpreter(self, script: Script<'_>) -> ResultInterpreter {
        ResultInterpreter { difference: self.difference, steps: script.steps }
    }
}

impl<'a> Script<'a> {
    /// Begins the statements of a log entry.
    pub fn of_entry() -> Self {
        Self { output: Output::Entry(Statements::default()), steps: Vec::new() }
    }

    /// Begins a text, which is written to `file`.
    pub fn of_text(file: &'a mut dyn Write) -> Self {
        Self { output: Output::Text(file), steps: Vec::new() }
    }

    /// Takes the statements for a log entry.
    pub fn take(&mut self) -> Statements {
        match &mut self.output {
            Output::Entry(statements) => std::mem::take(statements),
            Output::Text(_) => Statements::default(),
        }
    }

    fn form(&self) -> Form {
        match &self.output {
            Output::Entry(_) => Form::Parameters,
            Output::Text(_) => Form::Literals,
        }
    }

    fn push(&mut self, sql: String, step: Step) -> Result<(), Error> {
        self.add(&Statement { sql, parameters: Vec::new() }, &step)
    }

    fn add(&mut self, statement: &Statement, step: &Step) -> Result<(), Error> {
        match &mut self.output {
            Output::Entry(statements) => statements.push(statement),
            // A comment at the end of the SQL must not hide the semicolon.
            Output::Text(file) => write!(file, "{}\n;\n", statement.sql)?,
        }
        match self.steps.last_mut() {
            Some((last, count)) if last == step => *count += 1,
            _ => self.steps.push((step.clone(), 1)),
        }
        Ok(())
    }

    /// Ends the statements for a table. A load only reports how many rows it had changed at each read.
    fn end_rows(&mut self) -> Result<(), Error> {
        match &self.output {
            Output::Entry(_) => Ok(()),
            Output::Text(_) => self.push("SELECT 1".into(), Step::Other),
        }
    }
}

impl Comparison {
    /// Whether two rows of a table can't have the same value in a column other than the one that identifies them.
    fn has_unique_values(&self, table: &Table) -> Result<bool, Error> {
        let sql = format!("PRAGMA {NOW}.index_list({})", identifier(&table.name));
        let indexes = |raw: &_| schema::list(raw, &sql, |row| Ok((row.get::<_, bool>(2)?, row.get::<_, String>(3)?)));
        Ok(self.connection.inspect(indexes)?.iter().any(|(is_unique, origin)| *is_unique && origin != "pk"))
    }

    /// Returns a table's AUTOINCREMENT counter.
    fn autoincrement_counter(&self, table: &str) -> Result<Option<i64>, Error> {
        let has_numbers = format!("SELECT 1 FROM {BEFORE}.sqlite_schema WHERE name='sqlite_sequence'");
        let sql = format!("SELECT seq FROM {BEFORE}.sqlite_sequence WHERE name={}", literal(table));
        self.connection.inspect(|raw| {
            if schema::list(raw, &has_numbers, |_| Ok(()))?.is_empty() {
                return Ok(None);
            }
            Ok(schema::list(raw, &sql, |row| row.get(0))?.pop())
        })
    }
}

/// Returns a statement that fails if there are `rows`. Its error isn't shown: see [`ResultInterpreter`].
fn fails_if_any(rows: &str) -> String {
    format!("SELECT CASE WHEN EXISTS(SELECT 1 FROM {rows}) THEN abs(-9223372036854775808) END")
}

fn drop_of(object: &Object) -> String {
    format!("DROP {} {}", object.kind.to_uppercase(), identifier(&object.name))
}

impl ResultInterpreter {
    /// Returns what the statements of an entry have done in each table, from their results.
    pub fn outcome(&self, executed: &Executed) -> Result<Vec<(String, Counts)>, Error> {
        if let Some(error) = &executed.error {
            return Err(refusal(error));
        }
        let mut done = vec![Counts::default(); self.difference.tables.len()];
        let mut results = executed.results.iter();
        for (step, count) in &self.steps {
            for result in results.by_ref().take(*count) {
                match (step, result) {
                    (Step::IsEmpty(table), StatementResult::Error(_)) => return Err(has_rows(table)),
                    (Step::HasNoTriggers, StatementResult::Error(_)) => return Err(has_triggers()),
                    (_, StatementResult::Error(error)) => return Err(refusal(error)),
                    (Step::Rows(table, change), StatementResult::Write { rows_affected, .. }) => {
                        // A virtual table also counts what it writes to its own tables.
                        *done[*table].of(*change) += u64::from(*rows_affected != 0);
                    }
                    _ => {}
                }
            }
        }
        Ok(self.total(&done))
    }

    /// Returns what a loaded text has done.
    pub fn outcome_of_text(&self, executed: &Executed) -> Result<Vec<(String, Counts)>, Error> {
        if let Some(StatementResult::Error(error)) = executed.results.last() {
            let emptied = self.steps.iter().find_map(|(step, _)| match step {
                Step::IsEmpty(table) => Some(table),
                _ => None,
            });
            return Err(match emptied {
                _ if error.message != OVERFLOW => refusal(error),
                Some(table) => has_rows(table),
                None => has_triggers(),
            });
        }
        let mut done = vec![Counts::default(); self.difference.tables.len()];
        let mut reads = executed.changes_at_reads.iter();
        let mut before = 0;
        for (step, _) in &self.steps {
            match step {
                // Nothing else in the text changes rows that are counted here.
                Step::Rows(table, change) => {
                    let now = reads.next().copied().unwrap_or(before);
                    let mut planned = self.difference.tables[*table].counts;
                    let changed = done[*table].of(*change);
                    *changed = (*changed + now.saturating_sub(before)).min(*planned.of(*change));
                    before = now;
                }
                Step::IsEmpty(_) | Step::HasNoTriggers => before = reads.next().copied().unwrap_or(before),
                Step::Other => {}
            }
        }
        Ok(self.total(&done))
    }

    /// Adds what was kept.
    fn total(&self, done: &[Counts]) -> Vec<(String, Counts)> {
        let outcome = self.difference.tables.iter().zip(done).map(|(table, done)| {
            let total = |counts: &Counts| counts.added + counts.removed + counts.changed;
            let kept = table.counts.kept + total(&table.counts).saturating_sub(total(done));
            (table.name.clone(), Counts { kept, ..*done })
        });
        outcome.collect()
    }
}

fn has_rows(table: &str) -> Error {
    Error::Refused(format!(
        "nothing was changed: the table {table} would be removed, but others have written to it since"
    ))
}

fn has_triggers() -> Error {
    Error::Refused("nothing was changed: somebody has just created a trigger; try again".into())
}

fn refusal(error: &SqlError) -> Error {
    let why = if error.message.contains("FOREIGN KEY") {
        " (rows that would come back refer to others that are gone; restore their tables too)"
    } else {
        ""
    };
    Error::Refused(format!("nothing was changed: {error}{why}"))
}
