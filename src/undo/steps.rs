//! Writes the statements that revert the rows.

use super::cells::{joined, letter};
use super::pairs::{Pair, Way};
use super::plan::Plan;
use super::schema::Table;
use super::states::NOW;
use super::{Planner, Result, list, numbered};
use rqlite_base::sql::identifier;

/// The plan's tables for those rows of one table that exist now and are reverted: the rows to update, and the rows to
/// delete. In both, the first columns are a row's place.
#[derive(Default)]
struct PresentRows {
    updated: Option<String>,
    deleted: Option<String>,
}

impl Planner<'_> {
    /// Adds all steps. Returns whether they change anything.
    pub(super) fn write(&self, plan: &mut Plan<'_>) -> Result<bool> {
        let mut pairs = Vec::new();
        for pair in self.pairs.iter().filter(|pair| !matches!(pair.way, Way::Confirm | Way::Shadows)) {
            if !self.is_left_to_search(pair)? {
                pairs.push((pair, self.guard_rows(pair, plan)?));
            }
        }
        self.guard_children(plan)?;
        self.guard_searches(plan)?;
        self.guard_replaced_modules(plan)?;
        self.guard_other_modules(plan)?;
        self.guard_feeding_triggers(plan)?;
        self.migration.write(plan)?;
        for (pair, present) in pairs {
            if let Some(table) = &pair.before {
                self.write_present_rows(pair, table, present, plan)?;
                self.write_missing_rows(pair, table, plan)?;
                self.write_carried(pair, plan)?;
            }
        }
        self.migration.write_indexes(plan)?;
        self.write_searches(plan)?;
        self.write_counters(plan)?;
        self.migration.write_pragmas(plan)?;
        self.guard_parents(plan)?;
        if !plan.has_writes() {
            self.check_searches(NOW)?;
        }
        Ok(plan.has_writes())
    }

    /// Adds the check that the rows which are overwritten or removed are unchanged.
    fn guard_rows(&self, pair: &Pair, plan: &mut Plan<'_>) -> Result<PresentRows> {
        let Some(now) = &pair.now else { return Ok(PresentRows::default()) };
        // The shadow tables of a virtual table are only consistent as a whole, so they are checked whole if its
        // definition is reverted.
        let is_redefined = |owner: &String| self.migration.old.iter().any(|old| old.name == *owner);
        let is_altered = pair.way == Way::Rebuild || pair.is_renamed() && !now.is_virtual;
        if is_altered || pair.owner.as_ref().is_some_and(is_redefined) {
            plan.check_table(&now.name)?;
        }
        if pair.way == Way::Rebuild {
            return Ok(PresentRows::default());
        }
        let id = pair.id_in_plan();
        let width = now.place.len();
        let deleted = format!(
            "SELECT {id},{} FROM main.change w WHERE {} AND n0 NOT NULL AND NOT {}",
            numbered("n", width),
            pair.going(),
            pair.is_updated()
        );
        let rows = PresentRows {
            updated: self.updated_rows(pair, now, plan)?,
            deleted: plan.table(&pair.name("deleted"), width, &deleted)?,
        };
        let guarded = Table { columns: [now.columns.clone(), pair.new_columns.clone()].concat(), ..now.clone() };
        for places in rows.updated.iter().chain(&rows.deleted) {
            plan.check(&format!(
                "SELECT {},{} FROM {places} r LEFT JOIN {} t ON {}",
                now.is_found("t"),
                list(guarded.values("t")),
                now.on_node(),
                now.is_at("t", "r.c")
            ))?;
        }
        Ok(rows)
    }

    /// Copies the rows that are updated to the plan. For each row, that is its place, a letter for each updated column,
    /// and the old values to restore.
    fn updated_rows(&self, pair: &Pair, now: &Table, plan: &mut Plan<'_>) -> Result<Option<String>> {
        let Some(table) = pair.before.as_ref().filter(|_| pair.way == Way::Update) else { return Ok(None) };
        let updated = format!("{} AND {}", pair.going(), pair.is_updated());
        if pair.updated_columns.get().is_none() {
            let is_used = joined((0..table.columns.len()).map(|position| format!("max({}='b')", letter(position))));
            let patterns = format!("(SELECT DISTINCT cells FROM main.change w WHERE {updated}) w");
            let used: String = self.states.value(&format!("SELECT {is_used} FROM {patterns}"))?;
            pair.updated_columns.get_or_init(|| used.match_indices('1').map(|(position, _)| position).collect());
        }
        let columns = pair.updated_columns.get().expect("they were just found");
        if columns.is_empty() {
            return Ok(None);
        }
        let values = columns.iter().map(|at| format!("iif({}='b',{},NULL)", letter(*at), table.value("b", *at)));
        let query = format!(
            "SELECT {},{},{},{} FROM main.change w CROSS JOIN {} b ON {} WHERE {updated}",
            pair.id_in_plan(),
            numbered("w.n", now.place.len()),
            joined(columns.iter().copied().map(letter)),
            list(values),
            table.path(),
            table.is_at("b", "w.b")
        );
        plan.table(&pair.name("updated"), now.place.len() + 1 + columns.len(), &query)
    }

    /// Adds the steps that delete and update rows. `table` is the version in `before`, because earlier steps have
    /// already reverted the schema.
    fn write_present_rows(&self, pair: &Pair, table: &Table, rows: PresentRows, plan: &mut Plan<'_>) -> Result<()> {
        let name = table.on_node();
        let width = table.place.len();
        if let Some(places) = rows.deleted {
            let place = if table.has_rowid {
                table.place("t")
            } else {
                list(table.place.iter().map(|part| part.collated("t")))
            };
            let places = format!("SELECT {} FROM {places}", numbered("c", width));
            plan.write(&format!("DELETE FROM {name} AS t WHERE ({place}) IN ({places})"))?;
        }
        if let Some((rows, columns)) = rows.updated.zip(pair.updated_columns.get()) {
            let set = list((1..).zip(columns).map(|(number, position)| {
                let column = identifier(&table.columns[*position]);
                format!("{column}=iif(substr(r.c{width},{number},1)='b',r.c{},t.{column})", width + number)
            }));
            let update =
                format!("UPDATE OR IGNORE {name} AS t SET {set} FROM {rows} r WHERE {}", table.is_at("t", "r.c"));
            plan.write_each(&update, &rows)?;
        }
        Ok(())
    }

    /// Adds the steps that insert rows.
    fn write_missing_rows(&self, pair: &Pair, table: &Table, plan: &mut Plan<'_>) -> Result<()> {
        let mut insert = |kind: &str, columns: &[String], values: &[String], condition: &str| {
            let query = format!(
                "SELECT {},{} FROM main.change w CROSS JOIN {} b ON {} WHERE {} AND NOT {} AND {condition} ORDER BY w.id",
                pair.id_in_plan(),
                list(values.to_vec()),
                table.path(),
                table.is_at("b", "w.b"),
                pair.going(),
                pair.is_updated()
            );
            let Some(rows) = plan.table(&pair.name(kind), values.len(), &query)? else { return Ok(()) };
            let values = self.states.inserted_values(table, columns)?;
            let columns = list(columns.iter().map(|name| identifier(name)));
            plan.write_each(
                &format!("INSERT OR IGNORE INTO {}({columns}) SELECT {values} FROM {rows}", table.on_node()),
                &rows,
            )
        };
        let rowid = &table.place[0].name;
        let values = pair.targets("b");
        if !table.has_rowid || table.columns.contains(rowid) {
            return insert("inserted", &table.columns, &values, "TRUE");
        }
        let with_rowid = |first: String, rest: &[String]| [&[first], rest].concat();
        let all_columns = with_rowid(rowid.clone(), &table.columns);
        let all_values = with_rowid(pair.rowid(), &values);
        insert("inserted", &all_columns, &all_values, &format!("NOT {}", pair.is_moved()))?;
        // These rows can't get their old rowids back. They are inserted without one, so SQLite appends them after the
        // row that is the last at that time.
        insert("moved", &table.columns, &values, &pair.is_moved())
    }
}

/// SQL conditions and expressions for a row `w` of `change` that is reverted.
impl Pair {
    /// Returns the name of this pair's table of the given `kind` in a plan.
    pub(super) fn name(&self, kind: &str) -> String {
        format!("{kind}_{}", self.number)
    }

    /// Returns the condition that the row is reverted by an UPDATE: it stays in its place, and gets other values.
    pub(super) fn is_updated(&self) -> String {
        match self.way {
            Way::Update => format!("(w.old NOT NULL AND w.n0 NOT NULL AND {})", self.has_kept_rowid("w")),
            _ => "FALSE".into(),
        }
    }

    /// Returns the condition that the row `alias` of `change` had the same rowid before and after the write. It is
    /// always true for a table whose definition isn't reverted, because rowids aren't reverted there either.
    fn has_kept_rowid(&self, alias: &str) -> String {
        if self.table().has_rowid && !self.is_redefined() {
            format!("({alias}.b0 IS {alias}.a0)")
        } else {
            "TRUE".into()
        }
    }

    /// Returns the expression for the row's rowid after the undo. It doesn't apply to a row that [is
    /// moved](Self::is_moved).
    pub(super) fn rowid(&self) -> String {
        match self.way {
            Way::Rebuild => "w.b0".into(),
            _ => format!("iif(w.n0 NOT NULL AND {}, w.n0, w.b0)", self.has_kept_rowid("w")),
        }
    }

    /// Returns the condition that the row gets a new rowid, because another row has its old one and keeps it.
    pub(super) fn is_moved(&self) -> String {
        let Some(now) = self.now.as_ref().filter(|now| now.hides_rowid && self.way != Way::Rebuild) else {
            return "FALSE".into();
        };
        let is_taken = format!("EXISTS(SELECT 1 FROM {} n WHERE {})", now.path(), now.is_at("n", "w.b"));
        let leaves = format!("(o.old IS NULL OR NOT {})", self.has_kept_rowid("o"));
        let is_freed = format!(
            "EXISTS(SELECT 1 FROM main.change o WHERE o.pair=w.pair AND o.n0=w.b0 AND o.fate=w.fate AND {leaves})"
        );
        format!("((w.n0 IS NULL OR NOT {}) AND {is_taken} AND NOT {is_freed})", self.has_kept_rowid("w"))
    }
}
