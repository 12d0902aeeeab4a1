//! Attaches the states of the database to one connection, whose main database is the scratch database, and finds the
//! rows in which two states differ.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::types::FromSql;
use rusqlite::{InterruptHandle, Row, params_from_iter};

use super::modules::Module;
pub(super) use super::schema::State;
use super::schema::{Object, Schema, Table};
use super::{Error, Result, numbered};
use rqlite_base::sql::literal;
use rqlite_base::world::{Disk, Open};
use rqlite_db::SqlError;
use rqlite_db::authorizer::Role;
use rqlite_db::comparison::pages::{ChangedPages, Pages, Unknown};
use rqlite_db::comparison::row_hash;
use rqlite_db::connection::Connection;
use rqlite_db::main_file::MainFile;
use rqlite_db::past::DatabaseFile;
use rqlite_db::table_set::TableSet;
use rqlite_db::undo::attach_for_reads;
use rqlite_db::value::Value;

pub(super) const BEFORE: State = "before";
const AFTER: State = "after";
pub(super) const NOW: State = "now";
/// While a plan is settled: the state that was `now` when the plan was made.
pub(super) const PLANNED: State = "planned";
/// The result of the last trial: `now` with the plan applied.
pub(super) const RESULT: State = "result";

/// A part of SQLite's error for an attached database with another encoding.
const OTHER_ENCODING: &str = "same text encoding";

/// The files of the states. They never change.
pub struct StateFiles {
    /// The node's disk, and the name of a VFS over that disk which can open layers.
    pub disk: Arc<dyn Disk>,
    pub vfs: String,
    pub before: DatabaseFile,
    /// `None`: `after` is the same state as `now`.
    pub after: Option<DatabaseFile>,
    /// Must be a layer, because each trial forks it.
    pub now: DatabaseFile,
    /// The directory for scratch files, and how many bytes each of them may have.
    pub directory: PathBuf,
    pub room: u64,
    pub deletions: Deletions,
}

/// The tables from which rows may have been deleted, by the write itself (`in_step`) and by later writes (`since`).
/// Only in these tables can SQLite have reused a rowid.
#[derive(Clone, Copy)]
pub struct Deletions {
    pub in_step: TableSet,
    pub since: TableSet,
}

/// Interrupts the running statements of a comparison when it is dropped.
#[derive(Default)]
pub struct StopGuard(Arc<Mutex<Vec<InterruptHandle>>>);

impl StopGuard {
    /// Returns a second guard, for the comparison, that shares this guard's list of connections.
    pub fn handle(&self) -> Self {
        Self(self.0.clone())
    }

    pub(super) fn watch(&self, connection: &Connection) {
        self.0.lock().push(connection.interrupt_handle());
    }
}

impl Drop for StopGuard {
    fn drop(&mut self) {
        self.0.lock().iter().for_each(InterruptHandle::interrupt);
    }
}

/// The open states.
pub struct States {
    pub(super) connection: Connection,
    pub(super) files: StateFiles,
    pub(super) stop: StopGuard,
    /// The state after the write. It is [`NOW`] if the undo reverts everything up to the present.
    pub(super) after: State,
    /// Whether a VACUUM may have renumbered hidden rowids since the write. Each such VACUUM raises the schema version.
    pub(super) may_have_other_rowids: bool,
    /// Whether [`super::rewrites`] has found any.
    pub(super) has_rewrites: bool,
    schemas: BTreeMap<State, Schema>,
    planned: Option<DatabaseFile>,
    result: RefCell<Option<DatabaseFile>>,
    result_schema: RefCell<Arc<Schema>>,
    /// Caches the pages that differ between two states. `None`: the pages of these states can't be compared.
    changed: RefCell<BTreeMap<[State; 2], Option<Arc<ChangedPages>>>>,
    /// The file of the last plan or settlement.
    plan: RefCell<Option<PathBuf>>,
    names: Cell<u32>,
}

impl States {
    pub fn open(files: StateFiles, stop: StopGuard) -> Result<Self> {
        let connection = connect(&files)?;
        stop.watch(&connection);
        row_hash::install(&connection)?;
        let after = if files.after.is_some() { AFTER } else { NOW };
        let mut states = Self {
            connection,
            files,
            stop,
            after,
            may_have_other_rowids: false,
            has_rewrites: false,
            schemas: Default::default(),
            planned: None,
            result: Default::default(),
            result_schema: Default::default(),
            changed: Default::default(),
            plan: Default::default(),
            names: Default::default(),
        };
        states.prepare_scratch("main", 4096)?;
        for state in [BEFORE, after, NOW] {
            if !states.schemas.contains_key(state) {
                states.schemas.insert(state, Schema::read(&states, state)?);
            }
        }
        let version = |state: State| states.value::<i64>(&format!("PRAGMA {state}.schema_version"));
        states.may_have_other_rowids = version(after)? != version(NOW)?;
        Ok(states)
    }

    /// Renames the state [`NOW`] to [`PLANNED`], and attaches `latest` as the new [`NOW`]. Returns whether the two
    /// differ only in rows, and not in their schema or settings.
    pub(super) fn advance(&mut self, latest: DatabaseFile, deletions: Deletions) -> Result<bool> {
        let planned = std::mem::replace(&mut self.files.now, latest);
        self.files.deletions = deletions;
        self.run(&format!("DETACH {NOW}"))?;
        self.run(&attach_for_reads(&planned.path, PLANNED))?;
        self.planned = Some(planned);
        // The plan's file belongs to the caller now, and must not be removed when the settlement is written.
        self.plan.take();
        self.changed.get_mut().retain(|states, _| !states.contains(&NOW));
        match self.run(&attach_for_reads(&self.files.now.path, NOW)) {
            Err(Error::Sql(error)) if error.message.contains(OTHER_ENCODING) => return Ok(false),
            attached => attached?,
        };
        let schema = Schema::read(self, NOW)?;
        let earlier = self.schemas.insert(NOW, schema).expect("it was read when the states were opened");
        self.schemas.insert(PLANNED, earlier);
        for pragma in ["schema_version", "user_version", "application_id"] {
            let value = |state: State| self.value::<i64>(&format!("PRAGMA {state}.{pragma}"));
            if value(PLANNED)? != value(NOW)? {
                return Ok(false);
            }
        }
        Ok(self.schema(PLANNED).objects == self.schema(NOW).objects)
    }

    /// Removes what an earlier attempt at the same undo has found.
    pub(super) fn clear_scratch(&self) -> Result<()> {
        let tables = ["change", "needs", "moved"];
        tables.iter().try_for_each(|table| self.run(&format!("DROP TABLE IF EXISTS main.{table}")).map(drop))
    }

    /// Attaches a database with `sql`, in place of any other that has this `name`.
    pub(super) fn attach_again(&self, name: &str, sql: &str) -> Result<()> {
        if self.exists(&format!("pragma_database_list WHERE name={}", literal(name)))? {
            self.run(&format!("DETACH {name}"))?;
        }
        self.run(sql).map(drop)
    }

    /// Configures the empty database `name` for fast writes without a journal, and limits its size so that it can't
    /// fill the disk.
    pub(super) fn prepare_scratch(&self, name: &str, page_size: u64) -> Result<()> {
        let pages = (self.files.room / page_size).clamp(1, u32::MAX.into());
        let pragmas = [
            &format!("page_size={page_size}"),
            "journal_mode=off",
            "synchronous=off",
            &format!("max_page_count={pages}"),
        ];
        pragmas.iter().try_for_each(|pragma| Ok(_ = self.connection.pragma(&format!("{name}.{pragma}"))?))
    }

    /// Replaces `result` with the real cause if a page of one of the states could not be read. SQLite reports only that
    /// a read failed, and reports nothing if our own code read the page.
    pub fn explain<T>(&self, result: Result<T>) -> Result<T> {
        self.failure().map_or(result, |why| Err(SqlError::generic(why).into()))
    }

    fn failure(&self) -> Option<String> {
        let StateFiles { before, after, now, .. } = &self.files;
        [before, now]
            .into_iter()
            .chain(after)
            .chain(&self.planned)
            .chain(&*self.result.borrow())
            .find_map(DatabaseFile::failure)
    }

    /// For [`RESULT`], see [`States::result_schema`].
    pub(super) fn schema(&self, state: State) -> &Schema {
        &self.schemas[state]
    }

    /// Opens `file` as [`RESULT`], in place of an earlier one.
    pub(super) fn set_result(&self, file: DatabaseFile) -> Result<()> {
        if let Some(earlier) = self.result.take() {
            self.run(&format!("DETACH {RESULT}"))?;
            self.files.disk.remove(&earlier.path)?;
        }
        self.changed.borrow_mut().retain(|states, _| !states.contains(&RESULT));
        self.run(&attach_for_reads(&file.path, RESULT))?;
        self.result.replace(Some(file));
        self.result_schema.replace(Arc::new(Schema::read(self, RESULT)?));
        Ok(())
    }

    /// Records the file of a new plan or settlement, and removes the file of the previous trial.
    pub(super) fn replace_plan(&self, path: &Path) -> Result<()> {
        Ok(self.plan.replace(Some(path.into())).map_or(Ok(()), |earlier| self.files.disk.remove(&earlier))?)
    }

    /// Closes the states, and returns the result of the last trial.
    pub fn into_result(self) -> Option<DatabaseFile> {
        self.result.take()
    }

    pub(super) fn result_schema(&self) -> Arc<Schema> {
        self.result_schema.borrow().clone()
    }

    /// Returns a new, unique name for a scratch table or file.
    pub(super) fn new_name(&self) -> String {
        format!("t{}", self.names.replace(self.names.get() + 1))
    }

    /// Runs a statement. Returns how many rows it has changed.
    pub(super) fn run(&self, sql: &str) -> Result<usize> {
        Ok(self.connection.raw.execute(sql, [])?)
    }

    pub(super) fn value<T: FromSql>(&self, sql: &str) -> Result<T> {
        Ok(self.connection.value(sql)?)
    }

    /// Whether `SELECT … FROM rows` has a row.
    pub(super) fn exists(&self, rows: &str) -> Result<bool> {
        self.value(&format!("SELECT EXISTS(SELECT 1 FROM {rows})"))
    }

    /// Runs a query, and converts each row with `item`.
    pub(super) fn rows<T>(&self, sql: &str, item: impl FnMut(&Row<'_>) -> rusqlite::Result<T>) -> Result<Vec<T>> {
        Ok(self.connection.raw.prepare(sql)?.query_map([], item)?.collect::<rusqlite::Result<_>>()?)
    }

    /// Creates a scratch table of the rows of `from` that `to` doesn't have with the same place and values. The columns
    /// `p0` and so on hold a row's place, and `print` its fingerprint. Returns the table's name, or `None` if there are
    /// no such rows.
    pub(super) fn differing(&self, from: &Table, to: Option<&Table>) -> Result<Option<String>> {
        let mut source = format!("{} f", from.path());
        let mut condition = String::new();
        if let Some(to) = to {
            // Comparing pages only works under the same definition. Under two definitions, the same page can stand for
            // different rows.
            let is_alike = !(from.is_redefined || to.is_redefined) || self.definition(from) == self.definition(to);
            if is_alike && self.are_pages_cheaper(from.state, to.state, &from.name)? {
                if self.is_untouched(from.state, to.state, [&from.name, &to.name]) {
                    return Ok(None);
                }
                source = self.candidates(from, to)?.unwrap_or(source);
            }
            let place = to.is_beside("t", from, "f");
            let print = to.print("t");
            condition = format!(
                "WHERE NOT EXISTS(SELECT 1 FROM {} t WHERE {place} AND {print}={})",
                to.path(),
                from.print("f")
            );
        }
        let name = format!("main.{}", self.new_name());
        self.run(&format!("CREATE TABLE {name}({},print)", numbered("p", from.place.len())))?;
        let rows = self.run(&format!(
            "INSERT INTO {name} SELECT {},{} FROM {source} {condition}",
            from.place("f"),
            from.print("f")
        ))?;
        Ok((rows > 0).then_some(name))
    }

    pub(super) fn definition(&self, table: &Table) -> Option<String> {
        let result = self.result_schema();
        let schema = if table.state == RESULT { &result } else { self.schema(table.state) };
        schema.table(&table.name).map(|table| table.sql.clone())
    }

    /// Creates a scratch table that says, for each fingerprint `print`, how many `more` rows have it in `to` than in
    /// `from`. Fingerprints with equal counts are left out. Returns the table's name.
    pub(super) fn surplus(&self, from: Option<&Table>, to: &Table) -> Result<String> {
        let name = format!("main.{}", self.new_name());
        self.run(&format!("CREATE TABLE {name}(print PRIMARY KEY, more) WITHOUT ROWID"))?;
        let left = from.map(|from| self.differing(from, Some(to))).transpose()?.flatten();
        for (rows, sign) in [(self.differing(to, from)?, 1), (left, -1)] {
            if let Some(rows) = rows {
                let upsert = "ON CONFLICT DO UPDATE SET more = more + excluded.more";
                self.run(&format!("INSERT INTO {name} SELECT print, {sign} FROM {rows} WHERE TRUE {upsert}"))?;
            }
        }
        self.run(&format!("DELETE FROM {name} WHERE more = 0"))?;
        Ok(name)
    }

    /// Whether the table `name` has the same definition and rows now as in `state`. Hidden rowids aren't compared, so a
    /// VACUUM doesn't count as a write.
    pub(super) fn is_unwritten_since(&self, state: State, name: &str) -> Result<bool> {
        if self.schema(state).table(name) != self.schema(NOW).table(name) {
            return Ok(false);
        }
        Ok(self.are_pages_cheaper(state, NOW, name)? && self.is_untouched(state, NOW, [name; 2])
            || !self.exists(&self.surplus(Some(&self.table(state, name)?), &self.table(NOW, name)?)?)?)
    }

    /// Whether the pages show that a table, which has these `names` in two states, has the same rows in both.
    pub(super) fn is_untouched(&self, one: State, other: State, names: [&str; 2]) -> bool {
        let is_unchanged = || {
            let roots = self.roots(one, names[0])?;
            let changed = self.changed(one, other).ok_or(Unknown)?;
            let pages = self.pages(one)?;
            Ok::<_, Unknown>(
                roots == self.roots(other, names[1])? && roots.iter().all(|root| changed.is_unchanged(&pages, *root)),
            )
        };
        one == other || is_unchanged().unwrap_or(false)
    }

    /// Returns the root pages of the b-trees with the rows of a table.
    fn roots(&self, state: State, name: &str) -> Result<Vec<u32>, Unknown> {
        let result = self.result_schema();
        let schema = if state == RESULT { &result } else { self.schema(state) };
        let table = schema.table(name).ok_or(Unknown)?;
        let tables = if table.is_stored() { vec![table] } else { schema.shadows(name) };
        Ok(tables.into_iter().map(|table: &Object| table.root).collect())
    }

    /// Returns SQL for a `FROM` that selects those rows `f` of `from` whose pages differ in `to`. Returns `None` if the
    /// pages can't be compared.
    pub(super) fn candidates(&self, from: &Table, to: &Table) -> Result<Option<String>> {
        if from.is_virtual {
            let schema = self.schema(if from.state == RESULT { to.state } else { from.state });
            if schema.module(&from.name) == Some(Module::Vectors) {
                return self.vector_candidates(from, to);
            }
            if schema.table(&format!("{}_content", from.name)).is_none_or(|content| content.owner.is_none()) {
                return Ok(None);
            }
        }
        // A full-text table stores its rows in the shadow table `_content`, under the same rowids.
        let root = |table: &Table| match &self
            .roots(table.state, &(table.name.clone() + if table.is_virtual { "_content" } else { "" }))?[..]
        {
            [root] => Ok::<_, Unknown>((self.pages(table.state)?, *root)),
            _ => Err(Unknown),
        };
        let (Some(changed), Ok(own), Ok(other)) = (self.changed(from.state, to.state), root(from), root(to)) else {
            return Ok(None);
        };
        let name = self.new_name();
        let width = if from.has_rowid { 2 } else { from.place.len() };
        self.run(&format!("CREATE TABLE main.{name}({})", numbered("p", width)))?;
        let mut insert =
            self.connection.raw.prepare(&format!("INSERT INTO main.{name} VALUES({})", vec!["?"; width].join(",")))?;
        let mut add = |values: &[Value]| {
            let values = values.iter().map(|value| value.borrow());
            insert.execute(params_from_iter(values)).map(drop).map_err(|_| Unknown)
        };
        let found = changed.places((&own.0, own.1), (&other.0, other.1), width, &mut add);
        let condition =
            if from.has_rowid { format!("{} BETWEEN c.p0 AND c.p1", from.place("f")) } else { from.is_at("f", "c.p") };
        Ok(found.ok().map(|()| format!("main.{name} c CROSS JOIN {} f ON {condition}", from.path())))
    }

    fn pages(&self, state: State) -> Result<Pages<'_>, Unknown> {
        let roots =
            self.rows(&format!("SELECT rootpage FROM {state}.sqlite_schema WHERE rootpage > 0"), |row| row.get(0));
        Pages::of(MainFile::attached(&self.connection, state), roots.map_err(|_| Unknown)?)
    }

    fn file(&self, state: State) -> Option<DatabaseFile> {
        match state {
            BEFORE => Some(self.files.before.clone()),
            AFTER => self.files.after.clone(),
            NOW => Some(self.files.now.clone()),
            PLANNED => self.planned.clone(),
            _ => self.result.borrow().clone(),
        }
    }

    /// Whether to compare two states by their pages, instead of by the rows of the table `name`. Nothing says which pages
    /// differ between a state from the archive and the present, so all would be read, however small the table is.
    fn are_pages_cheaper(&self, one: State, other: State, name: &str) -> Result<bool> {
        let (Some(ours), Some(theirs)) = (self.file(one), self.file(other)) else { return Ok(true) };
        let are_related = ours.shares_image(&theirs) || ours.changed_since().and(theirs.changed_since()).is_some();
        let is_stored = || self.schema(NOW).table(name).is_some_and(Object::is_stored);
        match ours.image_pages().filter(|_| !are_related && is_stored()) {
            Some(pages) => {
                self.exists(&format!("(SELECT 1 FROM {} LIMIT 1 OFFSET {pages})", self.table(NOW, name)?.path()))
            }
            None => Ok(true),
        }
    }

    fn changed(&self, one: State, other: State) -> Option<Arc<ChangedPages>> {
        let find = || {
            let files = self.file(one).zip(self.file(other))?;
            let pages = [self.pages(one).ok()?, self.pages(other).ok()?];
            let mut changed = ChangedPages::find([&files.0, &files.1], [&pages[0], &pages[1]]).ok()?;
            pages.iter().try_for_each(|state| changed.explain(state)).ok()?;
            Some(Arc::new(changed))
        };
        self.changed.borrow_mut().entry([one.min(other), one.max(other)]).or_insert_with(find).clone()
    }
}

/// Opens the scratch database, and attaches the states. All databases on a connection must have the same text encoding.
/// SQLite only reports a mismatch, and not the encoding of the attached file, so each encoding is tried in turn.
fn connect(files: &StateFiles) -> Result<Connection> {
    let path = files.directory.join("work.sqlite");
    files.disk.open(&path, Open::CreateNew)?;
    let states = [(Some(&files.before), BEFORE), (files.after.as_ref(), AFTER), (Some(&files.now), NOW)];
    for encoding in ["UTF-8", "UTF-16le", "UTF-16be"] {
        let connection = Connection::open(&path, &files.vfs, Role::Internal)?;
        connection.run(&format!("PRAGMA encoding='{encoding}'"))?;
        let mut attach = states.iter().filter_map(|(file, name)| Some(attach_for_reads(&(*file)?.path, name)));
        match attach.try_for_each(|sql| connection.run(&sql)) {
            Ok(()) => return Ok(connection),
            Err(error) if error.message.contains(OTHER_ENCODING) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(Error::Invalid("the database has another encoding now, so it can only be restored as a whole".into()))
}
