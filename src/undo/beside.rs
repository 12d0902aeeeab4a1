//! Restores an old version of a table beside the present one, under another name. The copy gets the columns with their
//! types, and the rows with their rowids. It gets no constraints, indexes or triggers, so it can't conflict with any
//! existing data.

use super::change::{Change, SchemaChange};
use super::plan::Plan;
use super::report::{Counts, Report, TableReport};
use super::schema::{Table, column};
use super::states::{BEFORE, NOW, RESULT, States};
use super::{Error, Proved, Result, list, numbered};
use rqlite_base::sql::{identifier, literal};
use rqlite_db::value::ROWID_NAMES;

/// Plans to copy the table `source` of `before` to a new table `name`, and proves that plan.
pub fn restore_beside(states: &States, source: &str, name: &str) -> Result<Proved> {
    let invalid = |why: String| Err(Error::Invalid(why));
    let Some(source) = states.schema(BEFORE).table(source) else {
        return invalid(format!("there is no table {source} at this recovery point"));
    };
    if source.content().is_some_and(|content| content.is_empty()) {
        return invalid(format!("{} is a full-text index without texts, so it has no rows to copy", source.name));
    }
    if let Some(taken) = states.schema(NOW).named(name) {
        return invalid(format!("there is a {} {} already; choose another name", taken.kind, taken.name));
    }
    if name.to_ascii_lowercase().starts_with("sqlite_") || name.contains('\0') {
        return invalid(format!("SQLite allows no table with the name {name}"));
    }
    let mut found = states.columns(BEFORE, &source.name)?;
    found.retain(|column| column.hidden != 1);
    let table = Table {
        columns: found.iter().map(|column| column.name.clone()).collect(),
        ..states.table(BEFORE, &source.name)?
    };
    let listed = format!("pragma_table_list({}) WHERE schema='{BEFORE}' AND strict", literal(&source.name));
    let is_strict = states.exists(&listed)?;
    // Leave out a declared type that would convert values in the copy but didn't in the source. Outside a STRICT table,
    // ANY converts numeric strings to numbers. A virtual table ignores its declared types.
    let is_typed = |declared: &str| {
        !(declared.is_empty() || table.is_virtual || is_strict && declared.eq_ignore_ascii_case("ANY"))
    };
    let definitions = found.iter().map(|it| match is_typed(&it.declared) {
        true if it.declared.bytes().all(|byte| byte.is_ascii_alphabetic()) => {
            format!("{} {}", identifier(&it.name), it.declared)
        }
        true => format!("{} {}", identifier(&it.name), identifier(&it.declared)),
        false => identifier(&it.name),
    });
    let target = column("main", name);
    let mut columns: Vec<_> = table.columns.iter().map(|name| identifier(name)).collect();
    let mut values = table.values("t");
    let is_free = |rowid: &&str| table.has_rowid && !table.columns.iter().any(|name| name.eq_ignore_ascii_case(rowid));
    if let Some(rowid) = ROWID_NAMES.into_iter().find(is_free) {
        columns.push(rowid.into());
        values.push(table.place("t"));
    }
    let mut plan = Plan::begin(states)?;
    plan.write(&format!("CREATE TABLE {target}({})", list(definitions)))?;
    // This plan is never settled, so its rows need no ids.
    if let Some(rows) =
        plan.table("copied", values.len(), &format!("SELECT NULL,{} FROM {} t", list(values.clone()), table.path()))?
    {
        plan.write(&format!(
            "INSERT INTO {target}({}) SELECT {} FROM {rows}",
            list(columns),
            numbered("c", values.len())
        ))?;
    }
    let path = plan.try_out()?.path;
    let prints = |table: &str, print: &str| format!("SELECT {print}, count(*) FROM {table} t GROUP BY 1");
    let [old, copy] = [table.path(), column(RESULT, name)].map(|path| prints(&path, &table.print("t")));
    if states.exists(&format!("({old} EXCEPT {copy})"))? {
        return Err(Error::Refused(format!(
            "the copy of {} would have other values, according to a trial",
            source.name
        )));
    }
    let added: i64 = states.value(&format!("SELECT count(*) FROM {}", column(RESULT, name)))?;
    let counts = Counts { added: added as u64, ..Counts::default() };
    let tables = vec![TableReport { name: name.into(), columns: table.columns, counts, ..TableReport::default() }];
    let report = Report {
        schema: vec![SchemaChange { change: Change::Added, kind: "table".into(), name: name.into() }],
        tables,
        ..Report::default()
    };
    Ok(Proved { report, plan: Some(path), findings: None })
}
