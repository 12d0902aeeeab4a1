//! Writes the plan of an undo. It is a SQLite file, so that values reach all nodes exactly as they are stored:
//!
//! ```text
//! steps(sql, digest)    statements in their order; each has to return what it did in the trial, unless it has no digest
//! t0, t1, …             the rows and places that they read
//! ```

use std::path::PathBuf;

use super::apply::{self, READ_SCHEMA};
use super::rows::{Pair, Way};
use super::schema::{Table, column};
use super::states::{NOW, States};
use super::{Error, Result, Undo, fingerprint, list, numbered};
use crate::db::authorizer::Role;
use crate::db::connection::Connection;
use rqlite_base::sql::{identifier, literal};
use rqlite_base::world::Open;

/// Most plans have a few short rows in a few tables, and each table takes a page.
const PAGE_BYTES: u64 = 1024;

/// Statistics come and go by themselves.
const SCHEMA: &str =
    "SELECT type, name, tbl_name, sql FROM main.sqlite_schema WHERE name NOT GLOB 'sqlite_s*' ORDER BY type, name";

/// A plan that is being written.
pub(super) struct Plan<'a> {
    states: &'a States,
    path: PathBuf,
    has_writes: bool,
}

impl<'a> Plan<'a> {
    /// Begins a plan in place of an earlier one.
    pub(super) fn begin(states: &'a States) -> Result<Self> {
        let path = states.files.directory.join("plan.sqlite");
        states.files.disk.open(&path, Open::Create)?.set_len(0)?;
        states.run(&format!("ATTACH {} AS plan", literal(&path.display().to_string())))?;
        states.prepare_scratch("plan", PAGE_BYTES)?;
        states.run("CREATE TABLE plan.steps(sql, digest)")?;
        let mut plan = Self { states, path, has_writes: false };
        plan.check(SCHEMA)?;
        Ok(plan)
    }

    /// Copies the rows of a query with `width` columns to the plan, as `c0`, `c1` and so on. Returns their table, if there are any.
    pub(super) fn table(&mut self, width: usize, query: &str) -> Result<Option<String>> {
        if !self.states.exists(&format!("({query})"))? {
            return Ok(None);
        }
        let name = format!("plan.{}", self.states.new_name());
        self.states.run(&format!("CREATE TABLE {name}({})", numbered("c", width)))?;
        self.states.run(&format!("INSERT INTO {name} {query}"))?;
        Ok(Some(name))
    }

    /// Adds a query that has to return the same on the nodes as in the trial.
    pub(super) fn check(&mut self, sql: &str) -> Result<()> {
        self.states.run(&format!("INSERT INTO plan.steps VALUES({}, x'')", literal(sql))).map(drop)
    }

    /// Adds the check that nobody writes to a table meanwhile.
    pub(super) fn check_table(&mut self, name: &str) -> Result<()> {
        self.check(&format!("SELECT * FROM {} NOT INDEXED", column("main", name)))
    }

    /// Adds a statement that has to change as many rows on the nodes as in the trial.
    pub(super) fn write(&mut self, sql: &str) -> Result<()> {
        self.has_writes = true;
        self.check(sql)
    }

    pub(super) fn write_unchecked(&mut self, sql: &str) -> Result<()> {
        self.has_writes = true;
        self.states.run(&format!("INSERT INTO plan.steps VALUES({}, NULL)", literal(sql))).map(drop)
    }

    /// Adds statements that may write to `sqlite_schema`. The first step has checked what they find there.
    pub(super) fn edit_schema(&mut self, edits: Vec<String>) -> Result<()> {
        if edits.is_empty() {
            return Ok(());
        }
        let mut steps =
            ["PRAGMA writable_schema=ON"].into_iter().chain(edits.iter().map(String::as_str)).chain([READ_SCHEMA]);
        steps.try_for_each(|sql| self.write_unchecked(sql))
    }

    /// Runs the plan on a layer over `now`, which becomes the state `result`, and notes what each step returns. Returns its file.
    pub(super) fn try_out(self) -> Result<PathBuf> {
        let (states, files) = (self.states, &self.states.files);
        states.run("DETACH plan")?;
        let result = files.now.fork(&*files.disk, files.directory.join(format!("{}.sqlite", states.new_name())))?;
        let trial = Connection::open(&result.path, &files.vfs, Role::Internal)?;
        states.stop.watch(&trial);
        let [size, count] =
            ["page_size", "page_count"].map(|pragma| states.value::<i64>(&format!("PRAGMA {NOW}.{pragma}")));
        let pages = (count? as u64 + files.room / size? as u64).min(u32::MAX.into());
        trial.run(&format!("ATTACH {} AS plan", literal(&self.path.display().to_string())))?;
        // After a failure, both files are thrown away.
        for pragma in [
            "journal_mode=off",
            "main.synchronous=off",
            "plan.synchronous=off",
            &format!("main.max_page_count={pages}"),
        ] {
            trial.pragma(pragma)?;
        }
        let tried = apply::try_out(&trial).map_err(Error::from);
        drop(trial);
        match (tried, result.failure()) {
            (Err(_), Some(why)) => return Err(Error::Sql(crate::db::SqlError::generic(why))),
            (Err(Error::Sql(error)), _) if apply::is_about_content(&error) => {
                return Err(Error::Refused(format!("SQLite refuses it: {error}")));
            }
            (tried, _) => tried?,
        }
        states.set_result(result)?;
        Ok(self.path)
    }
}

impl Undo<'_> {
    /// Adds all steps. Returns whether they change anything.
    pub(super) fn write(&self, plan: &mut Plan<'_>) -> Result<bool> {
        let mut pairs = Vec::new();
        for pair in self.pairs.iter().filter(|pair| !matches!(pair.way, Way::Confirm | Way::Shadows)) {
            pairs.extend((!self.is_left_to_search(pair)?).then_some(pair));
        }
        let mut leaving = Vec::new();
        for pair in &pairs {
            leaving.push(self.guard_rows(pair, plan)?);
        }
        self.guard_children(plan)?;
        self.guard_searches(plan)?;
        self.migration.write(plan)?;
        for (pair, leaving) in pairs.iter().zip(leaving) {
            if let Some(table) = &pair.before {
                self.write_rows(pair, table, leaving, plan)?;
            }
        }
        self.migration.write_indexes(plan)?;
        self.write_searches(plan)?;
        self.write_counters(plan)?;
        self.guard_parents(plan)?;
        if !plan.has_writes {
            self.check_searches(NOW)?;
        }
        Ok(plan.has_writes)
    }

    /// Adds the check that the rows which are overwritten or removed are unchanged. Returns the table of those that are deleted.
    fn guard_rows(&self, pair: &Pair, plan: &mut Plan<'_>) -> Result<Option<String>> {
        let Some(now) = &pair.now else { return Ok(None) };
        // The data of a virtual table is only sound as a whole.
        let is_redefined = |owner: &String| self.migration.old.iter().any(|old| old.name == *owner);
        let is_altered = pair.way == Way::Rebuild || pair.is_renamed() && !now.is_virtual;
        if is_altered || pair.owner.as_ref().is_some_and(is_redefined) {
            plan.check_table(&now.name)?;
        }
        if pair.way == Way::Rebuild {
            return Ok(None);
        }
        let width = now.place.len();
        let places =
            format!("SELECT {} FROM main.change w WHERE {} AND n0 NOT NULL", numbered("n", width), pair.going());
        let [updated, deleted] =
            ["", "NOT"].map(|not| plan.table(width, &format!("{places} AND {not} {}", pair.is_updated())));
        let (updated, deleted) = (updated?, deleted?);
        for places in updated.iter().chain(&deleted) {
            let values = list(now.values("t"));
            plan.check(&format!(
                "SELECT {},{values} FROM {places} r LEFT JOIN {} t ON {}",
                now.is_found("t"),
                now.on_node(),
                now.is_at("t", "r.c")
            ))?;
        }
        Ok(deleted)
    }

    /// `table` is the one of `before`: the schema has gone back by now.
    fn write_rows(&self, pair: &Pair, table: &Table, deleted: Option<String>, plan: &mut Plan<'_>) -> Result<()> {
        let (name, width) = (table.on_node(), table.place.len());
        let old = format!("main.change w CROSS JOIN {} b ON {}", table.path(), table.is_at("b", "w.b"));
        if let Some(places) = deleted {
            let place = if table.has_rowid {
                table.place("t")
            } else {
                list(table.place.iter().map(|part| part.collated("t")))
            };
            plan.write(&format!("DELETE FROM {name} AS t WHERE ({place}) IN (SELECT * FROM {places})"))?;
        }
        let updated = format!("WHERE {} AND {}", pair.going(), pair.is_updated());
        if let Some(now) = pair.now.as_ref().filter(|_| pair.way == Way::Update) {
            let differs =
                |(old, new): (String, String)| format!("max({}<>{})", fingerprint::of([old]), fingerprint::of([new]));
            let differences = list(table.values("b").into_iter().zip(now.values("n")).map(differs));
            let sql = format!(
                "SELECT {differences} FROM {old} CROSS JOIN {} n ON {} {updated}",
                now.path(),
                now.is_at("n", "w.n")
            );
            let differing = |row: &rusqlite::Row<'_>| {
                Ok(Vec::from_iter((0..).zip(&table.columns).filter(|(at, _)| row.get(*at) == Ok(true))))
            };
            let columns: Vec<&String> =
                self.states.rows(&sql, differing)?.concat().into_iter().map(|(_, name)| name).collect();
            let values = list([numbered("w.n", width)].into_iter().chain(columns.iter().map(|name| column("b", name))));
            if let Some(rows) = plan.table(width + columns.len(), &format!("SELECT {values} FROM {old} {updated}"))? {
                let set = list((width..).zip(&columns).map(|(at, name)| format!("{}=r.c{at}", identifier(name))));
                plan.write(&format!(
                    "UPDATE OR IGNORE {name} AS t SET {set} FROM {rows} r WHERE {}",
                    table.is_at("t", "r.c")
                ))?;
            }
        }
        let inserted = format!("{old} WHERE {} AND NOT {}", pair.going(), pair.is_updated());
        let (mut columns, mut values) = (table.columns.clone(), table.values("b"));
        let rowid = &table.place[0].name;
        if table.has_rowid && !columns.contains(rowid) {
            columns.insert(0, rowid.clone());
            values.insert(0, pair.rowid());
        }
        let insert =
            format!("INSERT OR IGNORE INTO {name}({}) SELECT", list(columns.iter().map(|name| identifier(name))));
        let select = |values: &[String], condition: &str| {
            format!("SELECT {} FROM {inserted} AND {condition} ORDER BY w.id", list(values.to_vec()))
        };
        if let Some(rows) = plan.table(columns.len(), &select(&values, &format!("NOT {}", pair.is_moved())))? {
            plan.write(&format!("{insert} * FROM {rows}"))?;
        }
        // Others may append rows meanwhile, so these follow whichever is the last one then.
        values[0] = "row_number() OVER (ORDER BY w.id)".into();
        if let Some(rows) = plan.table(columns.len(), &select(&values, &pair.is_moved()))? {
            let last = format!("(SELECT coalesce(max({}),0) FROM {name})", identifier(rowid));
            plan.write(&format!("{insert} {last}+{} FROM {rows}", numbered("c", columns.len())))?;
        }
        Ok(())
    }
}

/// Conditions and values for a row `w` of `change` that goes back.
impl Pair {
    /// Whether it stays where it is, and gets other values.
    pub(super) fn is_updated(&self) -> String {
        match self.way {
            Way::Update => format!("(w.old NOT NULL AND w.n0 NOT NULL AND {})", self.has_kept_rowid()),
            _ => "FALSE".into(),
        }
    }

    fn has_kept_rowid(&self) -> &'static str {
        if self.table().has_rowid { "w.b0 IS w.a0" } else { "TRUE" }
    }

    /// Its rowid afterwards, unless it is moved.
    pub(super) fn rowid(&self) -> String {
        format!("iif(w.n0 NOT NULL AND {}, w.n0, w.b0)", self.has_kept_rowid())
    }

    /// Whether it gets a new rowid, because a row that stays has its old one.
    pub(super) fn is_moved(&self) -> String {
        let Some(now) = self.now.as_ref().filter(|now| now.hides_rowid && self.way != Way::Rebuild) else {
            return "FALSE".into();
        };
        let is_taken = format!("EXISTS(SELECT 1 FROM {} n WHERE {})", now.path(), now.is_at("n", "w.b"));
        let is_freed = "o.pair=w.pair AND o.n0=w.b0 AND o.fate=w.fate AND o.b0 IS NOT o.a0";
        format!(
            "((w.n0 IS NULL OR w.b0<>w.a0) AND {is_taken} AND NOT EXISTS(SELECT 1 FROM main.change o WHERE {is_freed}))"
        )
    }
}
