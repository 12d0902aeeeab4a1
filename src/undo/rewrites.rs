//! Finds the values that later writes have *rewritten*: changed, and then changed back to what the undone write had made
//! them. No state shows that, so the caller replays the later writes, and passes on how they have changed rows.
//!
//! The findings are in a scratch database of their own, because they outlast an attempt at the undo:
//!
//! ```text
//! given(row, name, write, is_own, count)   how much more often a transaction has given the column `name` of a row its present
//!                                          value than taken it away. `REPLACE` with the same values thus counts 0
//! rewritten(row, name)                     the values that were last given by another write than the undone ones
//! ```

use std::path::Path;

use rusqlite::types::ValueRef;
use rusqlite::{OptionalExtension, params, params_from_iter};

use super::fate::Fate;
use super::pairs::{Pair, Way};
use super::schema::{KeyColumn, Table};
use super::states::States;
use super::{Result, all, fingerprint, list};
use rqlite_base::sql::literal;
use rqlite_base::world::Open;
use rqlite_db::changes::{Change, Kind, Value};

/// The name under which the scratch database is attached.
const LATER: &str = "later";

/// A transaction that is replayed.
#[derive(Clone, Copy, Debug)]
pub struct ReplayedWrite {
    /// Grows from each transaction to the next.
    pub number: i64,
    /// Whether it is one of the writes that the undo reverts. `None`: that holds for some of the queued requests in its
    /// entry. If the requests of such entries have given a value only once, the undone one is taken to have given it.
    pub is_own: Option<bool>,
}

impl States {
    /// Keeps what is found about later writes in the file at `path`, which may have earlier findings.
    pub fn keep_rewrites_in(&mut self, path: &Path) -> Result<()> {
        self.files.disk.open(path, Open::Create)?;
        self.run(&format!("ATTACH {} AS {LATER}", literal(&path.display().to_string())))?;
        self.prepare_scratch(LATER, 4096)?;
        for table in [
            "given(row,name,write,is_own,count,PRIMARY KEY(row,name,write))",
            "rewritten(row,name,PRIMARY KEY(row,name))",
        ] {
            self.run(&format!("CREATE TABLE IF NOT EXISTS {LATER}.{table} WITHOUT ROWID"))?;
        }
        self.has_rewrites = self.exists(&format!("{LATER}.rewritten"))?;
        Ok(())
    }

    /// Concludes from the changes that were noted so far. Returns whether more values are rewritten than were known.
    pub fn find_rewrites(&mut self) -> Result<bool> {
        // With `max`, SQLite takes `is_own` from the last write.
        let last = format!(
            "SELECT row,name,is_own,max(write),sum(is_own IS NULL) AS unsure FROM {LATER}.given WHERE count>0 GROUP BY row,name"
        );
        let has_more = self.run(&format!(
            "INSERT OR IGNORE INTO {LATER}.rewritten SELECT row,name FROM ({last}) WHERE coalesce(NOT is_own,unsure>1)"
        ))? > 0;
        self.has_rewrites |= has_more;
        Ok(has_more)
    }

    /// Returns the condition that the column `name` of the row `n` in `table` is rewritten, or any of its columns.
    pub(super) fn is_rewritten(&self, table: &Table, name: Option<&str>) -> String {
        if !self.has_rewrites {
            return "FALSE".into();
        }
        let column = name.map_or(String::new(), |name| format!(" AND r.name={}", literal(name)));
        format!("EXISTS(SELECT 1 FROM {LATER}.rewritten r WHERE r.row={}{column})", identity(table))
    }
}

/// Returns the expression that identifies the row `n` of `table` in every state.
fn identity(table: &Table) -> String {
    let key = table.key.iter().map(|part| part.of("n"));
    let is_placed = if table.key.is_empty() { "TRUE".into() } else { table.is_anonymous("n") };
    let place = table.place.iter().map(|part| format!("iif({is_placed},{},NULL)", part.of("n")));
    fingerprint::of([literal(&table.name)].into_iter().chain(key).chain(place))
}

/// A table of which the undo would revert or remove values that are there now.
pub struct WatchedTable {
    now: Table,
    /// For each column, the position of its letter in `cells`.
    letters: Vec<Option<usize>>,
    /// The statements that find a row of `change` by its key, and by its place.
    by_key: String,
    by_place: String,
}

/// The columns in which one version of a row has a value that the undo would revert.
struct Held<'a> {
    id: i64,
    row: Vec<u8>,
    names: Vec<&'a String>,
}

impl WatchedTable {
    /// Returns the tables among `pairs` that need watching. SQLite doesn't report the changes of a virtual table.
    pub(super) fn among(states: &States, pairs: &[Pair]) -> Result<Vec<Self>> {
        let mut tables = Vec::new();
        for pair in pairs.iter().filter(|pair| pair.owner.is_none() && pair.stands_for.is_none()) {
            if let Some(now) = pair.now.as_ref().filter(|now| !now.is_virtual)
                && states.exists(&format!("main.change w WHERE {} AND w.n0 NOT NULL", pair.going()))?
            {
                tables.push(Self::new(pair, now));
            }
        }
        Ok(tables)
    }

    fn new(pair: &Pair, now: &Table) -> Self {
        let finder = |key: &[KeyColumn]| {
            format!(
                "SELECT w.id,{},w.cells,{} FROM {} n CROSS JOIN main.change w ON w.pair={} AND {} WHERE {} \
                 AND coalesce(w.cells GLOB '*b*',w.fate NOT IN ({},{}))",
                identity(now),
                list(now.values("n")),
                now.path(),
                pair.number,
                now.is_noted("n", "w.n"),
                all(key.iter().map(|part| format!("{}=?", part.collated("n")))),
                Fate::Changed,
                Fate::IsBack
            )
        };
        let letter = |(at, name): (usize, &String)| {
            if pair.way == Way::Rebuild { pair.table().position(name) } else { Some(at) }
        };
        Self {
            letters: now.columns.iter().enumerate().map(letter).collect(),
            by_key: finder(&now.key),
            by_place: finder(&now.place),
            now: now.clone(),
        }
    }

    /// Notes what `changes` have done to these `tables`.
    pub fn note(tables: &[Self], states: &States, changes: &[(ReplayedWrite, Change)]) -> Result<()> {
        states.run("BEGIN")?;
        for (write, change) in changes {
            for table in tables.iter().filter(|table| table.now.name.eq_ignore_ascii_case(&change.table)) {
                table.note_change(states, *write, change)?;
            }
        }
        states.run("COMMIT").map(drop)
    }

    fn note_change(&self, states: &States, write: ReplayedWrite, change: &Change) -> Result<()> {
        let before = self.held(states, &change.columns, change.old_row, &change.before)?;
        let after = self.held(states, &change.columns, change.new_row, &change.after)?;
        let raw = &states.connection.raw;
        for (held, other, count) in [(&before, &after, -1), (&after, &before, 1)] {
            let Some(Held { id, row, names }) = held else { continue };
            let is_unchanged = |name| other.as_ref().is_some_and(|other| other.id == *id && other.names.contains(name));
            for name in names.iter().filter(|name| !is_unchanged(name)) {
                let upsert = "ON CONFLICT DO UPDATE SET count=count+excluded.count";
                raw.prepare_cached(&format!("INSERT INTO {LATER}.given VALUES(?,?,?,?,?) {upsert}"))?
                    .execute(params![row, name, write.number, write.is_own, count])?;
                raw.prepare_cached("UPDATE main.change SET is_given=TRUE WHERE id=?")?.execute([id])?;
            }
        }
        Ok(())
    }

    /// Compares a version of a row, which has these `values` in these `columns`, with the row as it is now.
    fn held(&self, states: &States, columns: &[String], rowid: i64, values: &[Value]) -> Result<Option<Held<'_>>> {
        if values.is_empty() {
            return Ok(None);
        }
        let value =
            |name: &str| columns.iter().position(|own| own.eq_ignore_ascii_case(name)).map(|at| borrow(&values[at]));
        let parts =
            |key: &[KeyColumn]| Vec::from_iter(key.iter().map(|part| value(&part.name).unwrap_or(ValueRef::Null)));
        let (sql, key) = match parts(&self.now.key) {
            key if !key.is_empty() && !key.contains(&ValueRef::Null) => (&self.by_key, key),
            _ if self.now.has_rowid => (&self.by_place, vec![ValueRef::Integer(rowid)]),
            _ => (&self.by_place, parts(&self.now.place)),
        };
        let mut finder = states.connection.raw.prepare_cached(sql)?;
        let held = finder.query_row(params_from_iter(key), |row| {
            let cells: Option<String> = row.get(2)?;
            let mut names = Vec::new();
            for (at, (name, letter)) in self.now.columns.iter().zip(&self.letters).enumerate() {
                let goes_back =
                    cells.as_ref().is_none_or(|cells| letter.is_some_and(|at| cells.as_bytes()[at] == b'b'));
                let present = row.get_ref(3 + at)?;
                if goes_back && value(name).is_some_and(|value| is_same(value, present)) {
                    names.push(name);
                }
            }
            Ok(Held { id: row.get(0)?, row: row.get(1)?, names })
        });
        Ok(held.optional()?)
    }
}

fn borrow(value: &Value) -> ValueRef<'_> {
    match &value.kind {
        None => ValueRef::Null,
        Some(Kind::Integer(integer)) => ValueRef::Integer(*integer),
        Some(Kind::Real(real)) => ValueRef::Real(*real),
        Some(Kind::Text(text)) => ValueRef::Text(text),
        Some(Kind::Blob(blob)) => ValueRef::Blob(blob),
    }
}

/// SQLite reports a whole number in a column of reals as an integer, as it stores it.
fn is_same(reported: ValueRef<'_>, read: ValueRef<'_>) -> bool {
    match (reported, read) {
        (ValueRef::Integer(integer), ValueRef::Real(real)) => integer as f64 == real,
        _ => reported == read,
    }
}
