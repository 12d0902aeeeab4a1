//! Writes the plan of an undo. A plan is a SQLite file, so that values reach all nodes exactly as they are stored:
//!
//! ```text
//! steps(sql, digest)    the statements, in order. One with a digest must return the same as it did in the trial
//! updated_0, …          the rows and places that the statements read, each with an id
//! ```
//!
//! A [settlement](super::late) has the same format. It has a complete list of steps, which replaces the plan's. For
//! each table of rows, it has only the rows that the plan lacks, and the ids of the plan's rows that are withdrawn.

use std::path::{Path, PathBuf};

use super::schema::column;
use super::states::{NOW, States};
use super::{Error, Result, numbered};
use rqlite_base::sql::literal;
use rqlite_base::world::Open;
use rqlite_db::SqlError;
use rqlite_db::authorizer::Role;
use rqlite_db::connection::Connection;
use rqlite_db::undo::{self, PLAN, READ_SCHEMA, SETTLEMENT, attach_for_reads};

/// Page size of a plan's file. It is small because most plans have a few short rows in a few tables, and each table
/// takes at least one page.
const PAGE_BYTES: u64 = 1024;

/// The first step of every plan, which checks that the schema is unchanged. It leaves out SQLite's own tables, because
/// the statistics tables can appear and disappear without any client's request.
const SCHEMA: &str =
    "SELECT type, name, tbl_name, sql FROM main.sqlite_schema WHERE name NOT GLOB 'sqlite_s*' ORDER BY type, name";

/// A plan or a settlement that is being written.
pub(super) struct Plan<'a> {
    states: &'a States,
    path: PathBuf,
    /// The plan that this file settles, if it is a settlement.
    base: Option<PathBuf>,
    has_writes: bool,
    /// For each step that writes rows of the plan: the step's number, and how many rows it should write.
    row_counts: Vec<(usize, u64)>,
    steps: usize,
}

/// A plan after its trial.
pub(super) struct Tried {
    pub path: PathBuf,
    /// Whether SQLite has left out rows because of a constraint.
    pub has_skipped_rows: bool,
}

impl<'a> Plan<'a> {
    /// Begins a plan, and removes the file of any earlier one.
    pub(super) fn begin(states: &'a States) -> Result<Self> {
        Self::create(states, None)
    }

    /// Begins the settlement of the plan in the file `base`.
    pub(super) fn begin_settlement(states: &'a States, base: &Path) -> Result<Self> {
        states.attach_again(PLAN, &attach_for_reads(base, PLAN))?;
        Self::create(states, Some(base.into()))
    }

    fn create(states: &'a States, base: Option<PathBuf>) -> Result<Self> {
        let path = states.files.directory.join(format!("plan-{}.sqlite", states.new_name()));
        states.files.disk.open(&path, Open::CreateNew)?;
        let mut plan = Self { states, path, base, has_writes: false, row_counts: Vec::new(), steps: 0 };
        states.attach_again(plan.name(), &plan.attach())?;
        states.replace_plan(&plan.path)?;
        states.prepare_scratch(plan.name(), PAGE_BYTES)?;
        states.run(&format!("CREATE TABLE {}.steps(sql, digest)", plan.name()))?;
        plan.check(SCHEMA)?;
        Ok(plan)
    }

    /// Returns the name under which its file is attached.
    fn name(&self) -> &'static str {
        if self.base.is_some() { SETTLEMENT } else { PLAN }
    }

    fn attach(&self) -> String {
        format!("ATTACH {} AS {}", literal(&self.path.display().to_string()), self.name())
    }

    /// Whether any step changes something.
    pub(super) fn has_writes(&self) -> bool {
        self.has_writes
    }

    /// Copies the rows of `query` to the table `name` of the plan. Returns SQL that selects these rows after a `FROM`,
    /// or `None` if there are none.
    ///
    /// The query returns an id and `width` more columns, which are named `c0`, `c1` and so on. A settlement stores only
    /// the rows whose ids the plan lacks, so rows with the same id must be equal in both.
    pub(super) fn table(&mut self, name: &str, width: usize, query: &str) -> Result<Option<String>> {
        let states = self.states;
        if !states.exists(&format!("({query})"))? {
            return Ok(None);
        }
        let own = format!("{}.{name}", self.name());
        let columns = format!("id,{}", numbered("c", width));
        states.run(&format!("CREATE TABLE {own}({columns})"))?;
        if self.base.is_none() || !states.exists(&format!("{PLAN}.sqlite_schema WHERE name={}", literal(name)))? {
            states.run(&format!("INSERT INTO {own} {query}"))?;
            return Ok(Some(own));
        }
        let base = format!("{PLAN}.{name}");
        let withdrawn = format!("{own}_withdrawn");
        let wanted = format!("WITH wanted({columns}) AS ({query})");
        states.run(&format!("CREATE TABLE {withdrawn}(id PRIMARY KEY) WITHOUT ROWID"))?;
        states.run(&format!(
            "{wanted} INSERT INTO {withdrawn} SELECT id FROM {base} WHERE id NOT IN (SELECT id FROM wanted)"
        ))?;
        states
            .run(&format!("{wanted} INSERT INTO {own} SELECT * FROM wanted WHERE id NOT IN (SELECT id FROM {base})"))?;
        Ok(Some(format!("(SELECT * FROM {base} WHERE id NOT IN {withdrawn} UNION ALL SELECT * FROM {own})")))
    }

    /// Adds a query that has to return the same result on each node as in the trial.
    pub(super) fn check(&mut self, sql: &str) -> Result<()> {
        self.add_step(sql, "x''")
    }

    fn add_step(&mut self, sql: &str, digest: &str) -> Result<()> {
        self.steps += 1;
        self.states.run(&format!("INSERT INTO {}.steps VALUES({}, {digest})", self.name(), literal(sql))).map(drop)
    }

    /// Adds a check that the whole table is the same on each node as in the trial.
    pub(super) fn check_table(&mut self, name: &str) -> Result<()> {
        self.check(&format!("SELECT * FROM {} NOT INDEXED", column("main", name)))
    }

    /// Adds a statement that has to change as many rows on the nodes as in the trial.
    pub(super) fn write(&mut self, sql: &str) -> Result<()> {
        self.has_writes = true;
        self.check(sql)
    }

    /// Like [`Self::write`], for a statement that writes one row for each of the `rows`, but skips those that violate a
    /// constraint. The trial reports whether any were skipped.
    pub(super) fn write_each(&mut self, sql: &str, rows: &str) -> Result<()> {
        let count: i64 = self.states.value(&format!("SELECT count(*) FROM {rows}"))?;
        self.row_counts.push((self.steps, count as u64));
        self.write(sql)
    }

    pub(super) fn write_unchecked(&mut self, sql: &str) -> Result<()> {
        self.has_writes = true;
        self.add_step(sql, "NULL")
    }

    /// Adds statements that may write to `sqlite_schema`. They need no digests, because the first step of the plan has
    /// checked the schema.
    pub(super) fn edit_schema(&mut self, edits: Vec<String>) -> Result<()> {
        if edits.is_empty() {
            return Ok(());
        }
        let mut steps =
            ["PRAGMA writable_schema=ON"].into_iter().chain(edits.iter().map(String::as_str)).chain([READ_SCHEMA]);
        steps.try_for_each(|sql| self.write_unchecked(sql))
    }

    /// Runs the plan on a layer over `now`, and stores the digest of each step in the plan. The layer becomes the state
    /// `result`.
    pub(super) fn try_out(self) -> Result<Tried> {
        let states = self.states;
        let files = &self.states.files;
        states.run(&format!("DETACH {}", self.name()))?;
        let result = files.now.fork(&*files.disk, files.directory.join(format!("{}.sqlite", states.new_name())))?;
        let trial = Connection::open(&result.path, &files.vfs, Role::Internal)?;
        states.stop.watch(&trial);
        let [size, count] =
            ["page_size", "page_count"].map(|pragma| states.value::<i64>(&format!("PRAGMA {NOW}.{pragma}")));
        let pages = (count? as u64 + files.room / size? as u64).min(u32::MAX.into());
        trial.run(&self.attach())?;
        self.base.iter().try_for_each(|base| trial.run(&attach_for_reads(base, PLAN)))?;
        // No journal and no fsync are needed, because both the layer and the plan are discarded after a failure.
        for pragma in [
            "journal_mode=off",
            "main.synchronous=off",
            &format!("{}.synchronous=off", self.name()),
            &format!("main.max_page_count={pages}"),
        ] {
            trial.pragma(pragma)?;
        }
        let tried = undo::try_out(&trial, self.name()).map_err(Error::from);
        drop(trial);
        let changes = match (tried, result.failure()) {
            (Err(_), Some(why)) => return Err(Error::Sql(SqlError::generic(why))),
            (Err(Error::Sql(error)), _) if undo::is_about_content(&error) => {
                return Err(Error::Refused(format!("SQLite refuses it: {error}")));
            }
            (tried, _) => tried?,
        };
        states.set_result(result)?;
        let has_skipped_rows = self.row_counts.iter().any(|(step, rows)| changes[*step] != *rows);
        Ok(Tried { path: self.path, has_skipped_rows })
    }
}
