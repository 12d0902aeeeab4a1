//! Describes an undo for its client: how many rows are reverted, a few samples of them, and the rows that are kept.

use sha2::{Digest, Sha256};

use super::change::{Change, SchemaChange};
use super::fate::{CONFLICTS, Fate, HAS_RETURNED};
use super::pairs::{Pair, Way};
use super::schema::Table;
use super::{Planner, Result, fingerprint, list};
use rqlite_db::value::{Value, ValueRef};

/// Number of samples for each kind of change in a table.
pub(super) const SAMPLES: usize = 3;

/// Values in a report are truncated to this length.
pub(super) const VALUE_BYTES_MAX: usize = 1 << 10;

/// Maximum number of kept rows that a report lists, and maximum total size of their values.
const KEPT_ROWS_MAX: usize = 1000;
const KEPT_BYTES_MAX: usize = 1 << 20;

/// The changes of the schema that an undo doesn't make.
#[derive(Clone, Debug, PartialEq)]
pub struct KeptSchema {
    pub changes: Vec<SchemaChange>,
    pub reason: String,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Report {
    pub schema: Vec<SchemaChange>,
    pub kept_schema: Option<KeptSchema>,
    /// Tables whose rows differ.
    pub tables: Vec<TableReport>,
    /// Why nothing can be undone.
    pub refusal: Option<String>,
    /// A digest of everything that is kept. `None` if the undo is complete.
    pub conflicts: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct TableReport {
    pub name: String,
    pub columns: Vec<String>,
    pub counts: Counts,
    pub samples: Vec<Sample>,
    pub kept: Vec<KeptRow>,
}

/// Numbers of rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub added: u64,
    pub removed: u64,
    pub changed: u64,
    /// Rows that are kept, wholly or in part. A row that is kept in part also counts as `changed`.
    pub kept: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    pub change: Change,
    pub row: Vec<Value>,
    /// For a changed row, its values now.
    pub now: Option<Vec<Value>>,
}

/// A row that is kept as it is now. `sample` shows the change that the undo doesn't make.
#[derive(Clone, Debug, PartialEq)]
pub struct KeptRow {
    pub sample: Sample,
    pub reason: &'static str,
    /// The columns whose values a later write has changed again.
    pub columns: Vec<String>,
}

impl Report {
    /// Returns the number of kept rows.
    pub fn kept(&self) -> u64 {
        self.tables.iter().map(|table| table.counts.kept).sum()
    }

    /// Adds the rows that `other`, the report of another part of the same undo, has kept.
    pub fn add_kept(&mut self, other: &Self) {
        let Some(conflicts) = &other.conflicts else { return };
        self.conflicts =
            Some(abbreviate(Sha256::new_with_prefix(self.conflicts.take().unwrap_or_default() + conflicts)));
        for TableReport { name, columns, counts, kept, .. } in other.tables.iter().filter(|table| table.counts.kept > 0)
        {
            let listed = || self.tables.iter().flat_map(|table| &table.kept);
            let bytes: usize = listed().flat_map(|row| &row.sample.row).map(size).sum();
            let room = if bytes < KEPT_BYTES_MAX { KEPT_ROWS_MAX.saturating_sub(listed().count()) } else { 0 };
            let at =
                self.tables.iter().position(|table| table.name == *name && table.columns == *columns).unwrap_or_else(
                    || {
                        self.tables.push(TableReport {
                            name: name.clone(),
                            columns: columns.clone(),
                            ..TableReport::default()
                        });
                        self.tables.len() - 1
                    },
                );
            self.tables[at].counts.kept += counts.kept;
            self.tables[at].kept.extend(kept.iter().take(room).cloned());
        }
    }

    pub fn is_complete(&self) -> bool {
        self.refusal.is_none() && self.kept_schema.is_none() && self.kept() == 0
    }
}

/// For each kind of change, the condition that selects its rows in the table `change`.
const CHANGES: [(Change, &str); 3] = [
    (Change::Added, "new IS NULL"),
    (Change::Changed, "old NOT NULL AND new NOT NULL"),
    (Change::Removed, "old IS NULL"),
];

impl Planner<'_> {
    pub(super) fn report(&self) -> Result<Report> {
        let changes = self.migration.kept()?;
        let kept_schema = self.obstacle.clone().map(|reason| KeptSchema { changes, reason });
        let mut report = Report { schema: self.migration.shown()?, kept_schema, ..Report::default() };
        let mut rows_left = KEPT_ROWS_MAX;
        let mut bytes_left = KEPT_BYTES_MAX;
        let is_shown = |pair: &&Pair| {
            pair.owner.is_none()
                || pair.table().name.ends_with("_config") && pair.before.is_some() && pair.after.is_some()
        };
        for pair in self.pairs.iter().filter(is_shown) {
            let going = CHANGES.map(|(_, change)| format!("{} AND {change}", pair.going()));
            let staying = format!("w.pair={} AND ({CONFLICTS} OR {HAS_RETURNED})", pair.number);
            let count = |rows: &str| {
                self.states
                    .value::<i64>(&format!("SELECT count(*) FROM main.change w WHERE {rows}"))
                    .map(|count| count as u64)
            };
            let counts = Counts {
                added: count(&going[0])?,
                changed: count(&going[1])?,
                removed: count(&going[2])?,
                kept: count(&staying)?,
            };
            if counts == Counts::default() {
                continue;
            }
            let name = pair.stands_for.as_ref().unwrap_or(&pair.table().name).clone();
            let columns = pair.table().columns.clone();
            let mut table = TableReport { name, columns, counts, ..TableReport::default() };
            for rows in &going {
                self.each_row(pair, rows, SAMPLES, |row| {
                    table.samples.push(row.showing(b"b"));
                    true
                })?;
            }
            self.each_row(pair, &staying, rows_left, |row| {
                let conflicts = row.cells.bytes().zip(&table.columns).filter(|(letter, _)| *letter == b'x');
                let columns = conflicts.map(|(_, name)| name.clone()).collect();
                let reason = Fate::REASONS[row.fate];
                let sample = if row.fate == Fate::GoesBack as usize { row.showing(b"x") } else { row.showing(b"bx") };
                let bytes = sample.row.iter().chain(sample.now.iter().flatten()).map(size).sum();
                rows_left -= 1;
                bytes_left = bytes_left.saturating_sub(bytes);
                table.kept.push(KeptRow { sample, reason, columns });
                bytes_left > 0
            })?;
            report.tables.push(table);
        }
        if !report.is_complete() {
            report.conflicts = Some(self.conflicts()?);
        }
        report
            .schema
            .extend(self.changed_searches()?.iter().map(|name| SchemaChange::changed("full-text index", name)));
        // A counter of AUTOINCREMENT normally changes together with rows, so it is only reported if nothing else
        // changes.
        if report.schema.is_empty() && report.tables.is_empty() {
            report
                .schema
                .extend(self.counters()?.iter().map(|counter| SchemaChange::changed("counter of", &counter.table)));
        }
        Ok(report)
    }

    fn conflicts(&self) -> Result<String> {
        let print =
            fingerprint::of(["pair", "old", "new", "fate=0", "replace(cells,'b','n')", "returned"].map(String::from));
        let mut query = self.states.connection.raw.prepare(&format!(
            "SELECT hex({print}) FROM main.change WHERE {CONFLICTS} OR {HAS_RETURNED} ORDER BY id"
        ))?;
        let mut digest = Sha256::new_with_prefix([self.migration.reach as u8]);
        for print in query.query_map([], |row| row.get::<_, String>(0))? {
            digest.update(print?);
        }
        Ok(abbreviate(digest))
    }

    /// Calls `each` for the first `count` rows of `change` that meet a `condition`, while it returns true.
    fn each_row(
        &self,
        pair: &Pair,
        condition: &str,
        count: usize,
        mut each: impl FnMut(Described) -> bool,
    ) -> Result<()> {
        let shown = pair.table();
        // A table that is rebuilt has other columns.
        let is_alike = |table: &Table| pair.way != Way::Rebuild && table.columns.len() == shown.columns.len();
        let mut values = Vec::new();
        let mut joins = String::new();
        for (table, alias) in [(&pair.before, "b"), (&pair.after, "a"), (&pair.now, "n")] {
            let value = |(at, name): (usize, &String)| match table {
                Some(table) if is_alike(table) => table.value(alias, at),
                Some(table) if table.columns.contains(name) => super::schema::column(alias, name),
                _ => "NULL".into(),
            };
            values.push(list(shown.columns.iter().enumerate().map(value)));
            joins.extend(table.as_ref().map(|table| {
                format!(" LEFT JOIN {} {alias} ON {}", table.path(), table.is_at(alias, &format!("w.{alias}")))
            }));
        }
        let raw = &self.states.connection.raw;
        let read = |side: usize, id: i64| {
            let sql = format!("SELECT {} FROM main.change w{joins} WHERE w.id=?", values[side]);
            raw.prepare_cached(&sql)?
                .query_row([id], |row| (0..shown.columns.len()).map(|at| row.get_ref(at).map(cut)).collect())
        };
        let sql = format!(
            "SELECT id, fate, coalesce(cells,returned,''), coalesce(returned,''), old NOT NULL, new NOT NULL, n0 NOT NULL FROM main.change w WHERE {condition} ORDER BY id LIMIT {count}"
        );
        for (id, fate, cells, returned, has_old, has_new, has_now) in
            self.states.rows(&sql, |row| <(i64, u8, String, String, bool, bool, bool)>::try_from(row))?
        {
            let has_returned = |at: usize| returned.as_bytes().get(at) == Some(&b'x');
            let cells = cells.char_indices().map(|(at, letter)| if has_returned(at) { 'x' } else { letter }).collect();
            let current = || read(if has_now { 2 } else { 1 }, id);
            let sample = match (has_old, has_new) {
                (true, false) => Sample { change: Change::Added, row: read(0, id)?, now: None },
                (true, true) => {
                    let now = (has_now || fate == Fate::GoesBack as u8).then(current).transpose()?;
                    Sample { change: Change::Changed, row: read(0, id)?, now }
                }
                (false, _) => Sample { change: Change::Removed, row: current()?, now: None },
            };
            if !each(Described { sample, fate: fate.into(), cells }) {
                break;
            }
        }
        Ok(())
    }
}

/// A row of `change` with its values.
struct Described {
    sample: Sample,
    fate: usize,
    cells: String,
}

impl Described {
    /// Returns the sample with old values only in the cells that have one of these `letters`. All other cells get their
    /// present values, so that only the chosen cells differ from the present row.
    fn showing(self, letters: &[u8]) -> Sample {
        let Self { mut sample, cells, .. } = self;
        for ((value, present), letter) in sample.row.iter_mut().zip(sample.now.iter().flatten()).zip(cells.bytes()) {
            if !letters.contains(&letter) {
                value.clone_from(present);
            }
        }
        sample
    }
}

fn abbreviate(digest: Sha256) -> String {
    digest.finalize()[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}

fn size(value: &Value) -> usize {
    match value {
        Value::Text(bytes) | Value::Blob(bytes) => size_of::<Value>() + bytes.len(),
        _ => size_of::<Value>(),
    }
}

fn cut(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Text(text) if text.len() > VALUE_BYTES_MAX => {
            let text = String::from_utf8_lossy(&text[..VALUE_BYTES_MAX]);
            Value::Text(format!("{}…", text.trim_end_matches('\u{fffd}')).into_bytes())
        }
        ValueRef::Blob(blob) => Value::Blob(blob[..blob.len().min(VALUE_BYTES_MAX)].into()),
        value => value.into(),
    }
}
