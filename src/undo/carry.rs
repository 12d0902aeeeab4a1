//! Carries later writes over into a table that gets its old definition back, for example when a `DROP COLUMN` is
//! undone.
//!
//! Rows that later writes have updated are [merged](super::cells) as in any other table. All rows that aren't reverted,
//! above all those that were inserted after the write, are *carried*: they keep their values in the columns that both
//! definitions have, and get the defaults in the other columns.

use super::pairs::Pair;
use super::plan::Plan;
use super::schema::{Table, column};
use super::states::RESULT;
use super::{Error, Planner, Result, fingerprint, list, numbered};
use rqlite_base::sql::identifier;

/// The rows of a table that are carried.
struct Carried<'a> {
    before: &'a Table,
    now: &'a Table,
    /// SQL that selects these rows after a `FROM`, under the alias `n`. It ends with a `WHERE` condition, so callers
    /// can append `AND …`.
    rows: String,
    /// The columns that both definitions have.
    columns: Vec<String>,
}

impl<'a> Carried<'a> {
    fn of(pair: &'a Pair) -> Option<Self> {
        let (before, now) = pair.before.as_ref().zip(pair.now.as_ref()).filter(|_| pair.carries_rows)?;
        let goes_back = format!("SELECT 1 FROM main.change w WHERE {} AND {}", pair.going(), now.is_noted("n", "w.n"));
        let columns = now.columns.iter().filter(|name| before.position(name).is_some()).cloned().collect();
        Some(Self { before, now, rows: format!("{} n WHERE NOT EXISTS({goes_back})", now.path()), columns })
    }

    fn values(&self, alias: &str) -> Vec<String> {
        self.columns.iter().map(|name| column(alias, name)).collect()
    }
}

impl Planner<'_> {
    /// Adds the steps that insert the carried rows. They must follow the steps for the reverted rows.
    pub(super) fn write_carried(&self, pair: &Pair, plan: &mut Plan<'_>) -> Result<()> {
        let Some(carried) = Carried::of(pair) else { return Ok(()) };
        let Carried { before, now, rows, .. } = &carried;
        if self.states.exists(&format!("{rows} AND {}", self.has_new_values(pair, now, None)?))? {
            let columns = pair.new_columns.join(", ");
            return Err(Error::Refused(format!("later writes to {} have used its new columns: {columns}", now.name)));
        }
        let names = Vec::from_iter(carried.columns.iter().map(|name| identifier(name)));
        let values = carried.values("n");
        let id = fingerprint::of(now.place.iter().map(|part| part.of("n")).chain(values.clone()));
        let mut insert = |kind: &str, names: &[String], values: &[String], condition: &str| {
            let query = format!("SELECT {id},{} FROM {rows} AND {condition}", list(values.to_vec()));
            let Some(source) = plan.table(&pair.name(kind), values.len(), &query)? else { return Ok(()) };
            let table = before.on_node();
            let names = list(names.to_vec());
            let values = numbered("c", values.len());
            plan.write(&format!("INSERT OR IGNORE INTO {table}({names}) SELECT {values} FROM {source}"))
        };
        let rowid = &before.place[0];
        if before.columns.contains(&rowid.name) || !before.has_rowid {
            return insert("carried", &names, &values, "TRUE");
        }
        // A carried row keeps its hidden rowid, unless a reverted row needs that rowid.
        let is_taken =
            format!("EXISTS(SELECT 1 FROM main.change w WHERE {} AND w.b0=+{})", pair.going(), rowid.of("n"));
        let with_rowid = |first: String, rest: &[String]| [&[first], rest].concat();
        let all_names = with_rowid(identifier(&rowid.name), &names);
        let all_values = with_rowid(rowid.of("n"), &values);
        insert("carried", &all_names, &all_values, &format!("NOT {is_taken}"))?;
        insert("carried_elsewhere", &names, &values, &is_taken)
    }

    /// Refuses the undo unless the trial's result has all carried rows with their values. Returns the number of these
    /// rows.
    pub(super) fn check_carried(&self, pair: &Pair) -> Result<i64> {
        let (states, Some(carried)) = (self.states, Carried::of(pair)) else { return Ok(0) };
        let result = column(RESULT, &carried.before.name);
        let [wanted, found] = ["n", "r"].map(|alias| fingerprint::of(carried.values(alias)));
        let count = |rows: &str| states.value::<i64>(&format!("SELECT count(*) FROM {rows}"));
        let rows = count(&carried.rows)?;
        let old_rows = count(&format!("main.change w WHERE {} AND old NOT NULL", pair.going()))?;
        let altered = format!("(SELECT {wanted} FROM {} EXCEPT SELECT {found} FROM {result} r)", carried.rows);
        if count(&result)? != rows + old_rows || rows > 0 && states.exists(&altered)? {
            return Err(Error::Refused(format!("later rows of {} don't fit its old definition", carried.now.name)));
        }
        Ok(rows)
    }
}
