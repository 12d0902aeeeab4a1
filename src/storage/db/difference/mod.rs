//! Compares two states of the database, and finds the statements that undo the step between them.
//!
//! ```text
//!  before: a copy ───────────────────┐
//!  after:  a copy, or the state now ─┼─► one connection ─► rows that differ ─┬─► numbers and samples
//!  now:    the last checkpoint ──────┘                                       └─► writes ─► statements for a log entry
//! ```
//!
//! A restore undoes the step from `before` to `after`: rows that differ get their values of `before` again, unless they
//! have changed since `after`. SQLite compares the rows, one at a time, so a large table needs no memory. It gets only those
//! whose [`pages`] differ.

mod pages;
mod row;
mod rows;
mod schema;
pub mod writes;

#[cfg(test)]
mod tests;

use std::io;
use std::sync::{Arc, OnceLock};

use rusqlite::InterruptHandle;

use super::SqlError;
use super::authorizer::Role;
use super::connection::Connection;
use super::main_file::MainFile;
use super::past::DatabaseFile;
use super::value::{Value, ValueRef};
use pages::{ChangedPages, Pages, Rowids, Unknown};
use rqlite_base::sql::{VirtualTable, literal};
use schema::{Object, Table};

/// The names of the databases on the connection. If `after` is the state now, that has only one name.
const BEFORE: &str = "main";
const AFTER: &str = "after";
const NOW: &str = "now";

/// Number of samples for each kind of change in a table.
const SAMPLES: u64 = 3;

/// Longer values are cut off in samples.
const SAMPLE_BYTES: usize = 1 << 10;

/// Why a comparison failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The text tells the client what to do instead.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Sql(#[from] SqlError),
    #[error("writing the statements: {0}")]
    Write(#[from] io::Error),
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        Self::Sql(error.into())
    }
}

/// The files of the three states. They never change, and `vfs` can read all of them.
pub struct StateFiles {
    pub vfs: String,
    pub before: DatabaseFile,
    /// `None`: the state now.
    pub after: Option<DatabaseFile>,
    pub now: DatabaseFile,
}

/// Ends a comparison when it is dropped.
#[derive(Default)]
pub struct StopGuard(Arc<OnceLock<InterruptHandle>>);

impl StopGuard {
    /// Returns what a comparison needs to be stopped.
    pub fn handle(&self) -> Self {
        Self(self.0.clone())
    }
}

impl Drop for StopGuard {
    fn drop(&mut self) {
        self.0.get().into_iter().for_each(InterruptHandle::interrupt);
    }
}

/// What a restore would do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// It brings something back.
    Added,
    Removed,
    Changed,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Difference {
    /// Kind and name of each table, index, view and trigger that differs.
    pub schema: Vec<(Change, String, String)>,
    /// Tables whose rows differ.
    pub tables: Vec<TableDifference>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct TableDifference {
    pub name: String,
    pub columns: Vec<String>,
    pub counts: Counts,
    pub samples: Vec<Sample>,
}

/// Numbers of rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub added: u64,
    pub removed: u64,
    pub changed: u64,
    /// Rows that stay as they are, because they have changed since.
    pub kept: u64,
}

impl Counts {
    /// Returns the number that `change` belongs to.
    pub(crate) fn of(&mut self, change: Change) -> &mut u64 {
        match change {
            Change::Added => &mut self.added,
            Change::Removed => &mut self.removed,
            Change::Changed => &mut self.changed,
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    pub change: Change,
    pub row: Vec<Value>,
    /// For a changed row, its values now.
    pub now: Option<Vec<Value>>,
}

/// A row that differs.
struct Row<'a> {
    change: Change,
    /// Whether it has changed since.
    is_kept: bool,
    /// The rowid, if the table has one: in `before` for an added row, else in `after`.
    rowid: Option<i64>,
    before: Vec<ValueRef<'a>>,
    after: Vec<ValueRef<'a>>,
}

/// A table, and which of the states have it.
struct Pair {
    table: Table,
    is_before: bool,
    is_after: bool,
    /// Whether the table has the same columns in all states that have it.
    is_equal: bool,
    is_now: bool,
    /// The rows of `before` and of `after` that may differ. `None`: all.
    rowids: Option<[Rowids; 2]>,
}

/// A comparison of two states.
pub struct Comparison {
    connection: Connection,
    after: &'static str,
    /// The schemas of the three states.
    before_objects: Vec<Object>,
    after_objects: Vec<Object>,
    now_objects: Vec<Object>,
    /// `None`: the pages can't be compared.
    changed: Option<ChangedPages>,
}

impl Comparison {
    /// Opens the databases.
    pub fn open(states: &StateFiles, stop: &StopGuard) -> Result<Self, Error> {
        let connection = Connection::open(&states.before.path, &states.vfs, Role::Reader)?;
        // This can't fail: a comparison is opened once.
        let _ = stop.0.set(connection.interrupt_handle());
        check_encoding(&connection, &Connection::open(&states.now.path, &states.vfs, Role::Reader)?)?;
        for (file, name) in states.after.iter().map(|after| (after, AFTER)).chain([(&states.now, NOW)]) {
            connection.run(&format!("ATTACH {} AS {name}", literal(&file.path.display().to_string())))?;
        }
        let after = if states.after.is_some() { AFTER } else { NOW };
        let objects = |of| connection.inspect(|raw| schema::objects(raw, of));
        let before_objects = objects(BEFORE)?;
        let after_objects = objects(after)?;
        let now_objects = objects(NOW)?;
        let comparison = Self { connection, after, before_objects, after_objects, now_objects, changed: None };
        let changed = comparison.changed_pages([&states.before, states.after.as_ref().unwrap_or(&states.now)]).ok();
        Ok(Self { changed, ..comparison })
    }

    fn pages(&self) -> Result<[Pages<'_>; 2], Unknown> {
        let of = |name| Pages::of(MainFile::attached(&self.connection, name));
        Ok([of(BEFORE)?, of(self.after)?])
    }

    /// Returns the root pages of the b-trees in the database `of` that meet a `condition` on `sqlite_schema`.
    fn roots(&self, of: &str, condition: &str) -> Result<Vec<u32>, Unknown> {
        let sql = format!("SELECT rootpage FROM {of}.sqlite_schema WHERE rootpage > 0 AND {condition} ORDER BY name");
        self.connection.inspect(|raw| schema::list(raw, &sql, |row| row.get(0))).map_err(|_| Unknown)
    }

    fn changed_pages(&self, files: [&DatabaseFile; 2]) -> Result<ChangedPages, Unknown> {
        let [before, after] = self.pages()?;
        let mut changed = ChangedPages::find(files, [&before, &after])?;
        changed.explain(&before, &self.roots(BEFORE, "TRUE")?)?;
        changed.explain(&after, &self.roots(self.after, "TRUE")?)?;
        Ok(changed)
    }

    /// Returns which rows of `table` may differ.
    fn changed_rows(&self, table: &Table) -> Result<[Rowids; 2], Unknown> {
        let changed = self.changed.as_ref().ok_or(Unknown)?;
        let [before, after] = [&self.before_objects, &self.after_objects].map(|objects| {
            objects.iter().find(|object| object.is_table() && object.name.eq_ignore_ascii_case(&table.name))
        });
        // With another definition, the same bytes may be other values.
        let object = before.filter(|before| Some(*before) == after).ok_or(Unknown)?;
        let name = literal(&object.name);
        let is_virtual = VirtualTable::of(&object.sql).is_some();
        // A virtual table keeps its rows in tables that are named after it, if they are in the file at all.
        let condition = match is_virtual {
            true => format!("type = 'table' AND substr(name, 1, length({name}) + 1) = {name} || '_'"),
            false => format!("type = 'table' AND name = {name}"),
        };
        let roots = [self.roots(BEFORE, &condition)?, self.roots(self.after, &condition)?];
        let [before, after] = self.pages()?;
        match (&roots[0][..], &roots[1][..]) {
            (&[old], &[new]) if !is_virtual && table.rowid.is_some() => {
                Ok([changed.rowids((&before, old), (&after, new))?, changed.rowids((&after, new), (&before, old))?])
            }
            (old @ [_, ..], new) if old == new && old.iter().all(|root| changed.is_unchanged(&before, *root)) => {
                Ok(Default::default())
            }
            _ => Err(Unknown),
        }
    }

    /// Compares these tables, or all if there are none.
    pub fn compare(&self, wanted: &[String]) -> Result<Difference, Error> {
        self.run(wanted, &mut |_, _| Ok(()))
    }

    /// Compares tables, and gives `each` the rows that can be undone.
    fn run(
        &self,
        wanted: &[String],
        each: &mut dyn FnMut(&Pair, &Row<'_>) -> Result<(), Error>,
    ) -> Result<Difference, Error> {
        let is_wanted = |name: &str| wanted.is_empty() || wanted.iter().any(|wanted| wanted.eq_ignore_ascii_case(name));
        let objects = || self.before_objects.iter().chain(&self.after_objects);
        let is_known =
            |name: &&String| objects().any(|object| object.is_table() && object.name.eq_ignore_ascii_case(name));
        if let Some(unknown) = wanted.iter().find(|name| !is_known(name)) {
            return Err(Error::Refused(format!("there is no table {unknown}, neither now nor at this recovery point")));
        }
        let mut difference = Difference::default();
        for (change, object) in self.schema_changes() {
            if is_wanted(&object.table) {
                difference.schema.push((change, object.kind.clone(), object.name.clone()));
            }
        }
        let mut names: Vec<&str> = Vec::new();
        for object in objects().filter(|object| object.is_table() && !is_index_only(&object.sql)) {
            if is_wanted(&object.name) && !names.iter().any(|name| name.eq_ignore_ascii_case(&object.name)) {
                names.push(&object.name);
            }
        }
        for name in names {
            let Some(pair) = self.pair(name)? else { continue };
            let columns = pair.table.columns.iter().map(|column| column.name.clone()).collect();
            let mut found = TableDifference { name: name.into(), columns, ..TableDifference::default() };
            self.rows(&pair, None, false, &mut |row| {
                let number = found.counts.of(row.change);
                if row.is_kept {
                    found.counts.kept += 1;
                    return Ok(());
                }
                *number += 1;
                if *number <= SAMPLES {
                    found.samples.push(Sample::of(row));
                }
                each(&pair, row)
            })?;
            if found.counts != Counts::default() {
                difference.tables.push(found);
            }
        }
        Ok(difference)
    }

    /// Returns what a restore would do with the schema.
    fn schema_changes(&self) -> impl Iterator<Item = (Change, &Object)> {
        let (before, after) = (&self.before_objects, &self.after_objects);
        let back = before.iter().filter_map(|object| match after.iter().find(|other| other.is(object)) {
            None => Some((Change::Added, object)),
            Some(other) => (other.sql != object.sql).then_some((Change::Changed, object)),
        });
        let gone = after.iter().filter(|object| !before.iter().any(|other| other.is(object)));
        back.chain(gone.map(|object| (Change::Removed, object)))
    }

    /// Describes a table by the columns that both states have. `None`: its rows can't be compared.
    fn pair(&self, name: &str) -> Result<Option<Pair>, Error> {
        let is_in = |objects: &[Object]| {
            objects.iter().any(|object| object.is_table() && object.name.eq_ignore_ascii_case(name))
        };
        let table = |of| self.connection.inspect(|raw| schema::table(raw, of, name));
        let is_before = is_in(&self.before_objects);
        let is_after = is_in(&self.after_objects);
        let Some(mut own) = table(if is_before { BEFORE } else { self.after })? else { return Ok(None) };
        let mut is_equal = true;
        if is_before && is_after {
            let Some(other) = table(self.after)? else { return Ok(None) };
            is_equal = other.columns == own.columns && other.identity == own.identity;
            own.columns
                .retain(|column| other.columns.iter().any(|other| other.name.eq_ignore_ascii_case(&column.name)));
            if other.identity != own.identity || other.rowid != own.rowid || own.columns.is_empty() {
                return Ok(None);
            }
        }
        let is_now = is_in(&self.now_objects);
        if self.after != NOW && is_now {
            is_equal &= table(NOW)?.is_some_and(|now| now.columns == own.columns && now.identity == own.identity);
        }
        let rowids = self.changed_rows(&own).ok();
        Ok(Some(Pair { table: own, is_before, is_after, is_equal, is_now, rowids }))
    }
}

/// Whether a table only has the index for a full-text search, and its texts are in another table or nowhere.
fn is_index_only(sql: &str) -> bool {
    content(sql).is_some()
}

/// Returns the table that has the texts of a full-text search, if the search doesn't keep them itself. Empty: there is none.
fn content(sql: &str) -> Option<String> {
    VirtualTable::of(sql)?.content().map(String::from)
}

impl Sample {
    fn of(Row { change, before, after, .. }: &Row<'_>) -> Self {
        let shown = |values: &[ValueRef<'_>]| values.iter().copied().map(cut).collect::<Vec<_>>();
        match change {
            Change::Added => Self { change: *change, row: shown(before), now: None },
            Change::Removed => Self { change: *change, row: shown(after), now: None },
            Change::Changed => Self { change: *change, row: shown(before), now: Some(shown(after)) },
        }
    }
}

fn cut(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Text(text) if text.len() > SAMPLE_BYTES => {
            let text = String::from_utf8_lossy(&text[..SAMPLE_BYTES]);
            Value::Text(format!("{}…", text.trim_end_matches('\u{fffd}')).into_bytes())
        }
        ValueRef::Blob(blob) => Value::Blob(blob[..blob.len().min(SAMPLE_BYTES)].into()),
        value => value.into(),
    }
}

/// Fails if the texts of the state `now` have another encoding than those that `connection` has open. SQLite can't compare them.
fn check_encoding(connection: &Connection, now: &Connection) -> Result<(), Error> {
    // The file's header has a number for it, which is 0 as long as there is no table.
    const ENCODINGS: [&str; 3] = ["UTF-8", "UTF-16le", "UTF-16be"];
    const OFFSET: u64 = 56;
    let mut number = [0; 4];
    let is_read = MainFile::of(now).read_at(&mut number, OFFSET).is_ok();
    let now = ENCODINGS.get((u32::from_be_bytes(number) as usize).wrapping_sub(1)).filter(|_| is_read);
    let before: String = connection.inspect(|raw| {
        // SQLite knows it only after it has read the schema.
        raw.query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()))?;
        raw.query_row("PRAGMA encoding", [], |row| row.get(0))
    })?;
    match now {
        Some(now) if *now != before => Err(Error::Refused(format!(
            "the database has another encoding now, {now} instead of {before}, so it can only be restored as a whole"
        ))),
        _ => Ok(()),
    }
}
