//! The statement that undoes what has happened to one row.

use rusqlite::types::ValueRef;

use super::schema::{self, ForeignKey, Identity, Object, Table};
use super::{BEFORE, Change, Comparison, Error, NOW, Row};
use crate::command::{Parameter, Statement, Value as Given};
use crate::db::dump::write_value;
use rqlite_base::sql::identifier;

/// How tables refer to each other.
pub(super) struct Relations {
    keys: Vec<ForeignKey>,
    /// The names of all tables. Each comes after those that it refers to, unless they form a cycle.
    order: Vec<String>,
}

impl Comparison {
    pub(super) fn relations(&self) -> Result<Relations, Error> {
        let names = |objects: &[Object]| {
            let tables = objects.iter().filter(|object| object.is_table());
            tables.map(|table| table.name.clone()).collect::<Vec<_>>()
        };
        let now = names(&self.now_objects);
        let mut gone = names(&self.before_objects);
        gone.retain(|name| !now.iter().any(|other| other.eq_ignore_ascii_case(name)));
        let keys = |of, names: &[String]| {
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            self.connection.inspect(|raw| schema::foreign_keys(raw, of, &names))
        };
        let mut relations = Relations { keys: keys(NOW, &now)?, order: Vec::new() };
        relations.keys.extend(keys(BEFORE, &gone)?);
        let mut waiting: Vec<String> = now.into_iter().chain(gone).collect();
        while !waiting.is_empty() {
            let waits = |name: &String| {
                let parents = relations.keys.iter().filter(|key| key.child.eq_ignore_ascii_case(name));
                let is_waiting = |parent: &str| waiting.iter().any(|other| other.eq_ignore_ascii_case(parent));
                parents.into_iter().any(|key| !key.parent.eq_ignore_ascii_case(name) && is_waiting(&key.parent))
            };
            let (later, ready): (Vec<_>, Vec<_>) = waiting.iter().cloned().partition(waits);
            // In a cycle, any order is as good as another.
            let is_cycle = ready.is_empty();
            relations.order.extend(if is_cycle { later.clone() } else { ready });
            waiting = if is_cycle { Vec::new() } else { later };
        }
        Ok(relations)
    }
}

impl Relations {
    pub(super) fn position(&self, table: &str) -> usize {
        self.order.iter().position(|name| name.eq_ignore_ascii_case(table)).unwrap_or(usize::MAX)
    }

    /// Returns the condition that no row refers to the row of `table` that is to be removed. What was written later would be lost
    /// with it, or would refer to nothing.
    fn is_unreferenced(&self, table: &Table) -> String {
        let own = identifier(&table.name);
        let keys = self.keys.iter().filter(|key| key.parent.eq_ignore_ascii_case(&table.name));
        let condition = |key: &ForeignKey| {
            let pair = |(from, to): &(String, String)| format!("r.{}={own}.{}", identifier(from), identifier(to));
            let mut refers: Vec<_> = key.columns.iter().map(pair).collect();
            if key.child.eq_ignore_ascii_case(&table.name) {
                refers.push(format!("NOT ({})", table.is_at("r", &own)));
            }
            format!(" AND NOT EXISTS(SELECT 1 FROM {} r WHERE {})", identifier(&key.child), refers.join(" AND "))
        };
        keys.map(condition).collect()
    }

    /// Returns the conditions that a row with these values refers only to rows that exist. Rows that come back later are left to SQLite.
    fn has_parents(&self, table: &Table, values: &Values<'_>) -> Vec<String> {
        let position = self.position(&table.name);
        let is_own = |key: &&ForeignKey| key.child.eq_ignore_ascii_case(&table.name);
        let keys = self.keys.iter().filter(is_own).filter(|key| self.position(&key.parent) < position);
        let condition = |key: &ForeignKey| {
            let mut alternatives = Vec::new();
            let mut same = Vec::new();
            for (from, to) in &key.columns {
                let at = table.columns.iter().position(|column| column.name.eq_ignore_ascii_case(from))?;
                let value = values.text(at);
                alternatives.push(format!("{value} IS NULL"));
                same.push(format!("{}={value}", identifier(to)));
            }
            let found = format!("EXISTS(SELECT 1 FROM {} WHERE {})", identifier(&key.parent), same.join(" AND "));
            Some(format!("({} OR {found})", alternatives.join(" OR ")))
        };
        keys.filter_map(condition).collect()
    }
}

/// How values get into a statement.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Form {
    Parameters,
    /// As a part of the text.
    Literals,
}

/// Values of a row for a statement.
struct Values<'a> {
    form: Form,
    rowid: ValueRef<'a>,
    values: &'a [ValueRef<'a>],
    /// The number of the parameter for the first one. The rowid always has number 1.
    first: usize,
}

impl Values<'_> {
    fn rowid(&self) -> String {
        self.write(self.rowid, 1)
    }

    fn text(&self, at: usize) -> String {
        self.write(self.values[at], self.first + at)
    }

    fn write(&self, value: ValueRef<'_>, number: usize) -> String {
        // Neither a parameter nor the text of a statement can have such a value.
        let raw = match value {
            ValueRef::Text(text) if std::str::from_utf8(text).is_err() => Some(text),
            _ => None,
        };
        let written = match self.form {
            Form::Parameters => format!("?{number}"),
            Form::Literals => {
                let mut literal = Vec::new();
                write_value(raw.map_or(value, ValueRef::Blob), &mut literal);
                String::from_utf8(literal).expect("it was checked before")
            }
        };
        if raw.is_some() { format!("CAST({written} AS TEXT)") } else { written }
    }

    /// Returns the values so that they can be compared with [`Table::values`].
    fn all(&self, table: &Table) -> String {
        let value = |(at, column): (usize, &schema::Column)| {
            let text = self.text(at);
            if column.is_untyped { format!("{text},typeof({text})") } else { text }
        };
        format!("({})", table.columns.iter().enumerate().map(value).collect::<Vec<_>>().join(","))
    }
}

fn parameter(value: ValueRef<'_>) -> Parameter {
    let value = match value {
        ValueRef::Null => None,
        ValueRef::Integer(integer) => Some(Given::Integer(integer)),
        ValueRef::Real(real) => Some(Given::Real(real)),
        ValueRef::Text(text) => Some(match std::str::from_utf8(text) {
            Ok(text) => Given::Text(text.into()),
            Err(_) => Given::Blob(text.to_vec().into()),
        }),
        ValueRef::Blob(blob) => Some(Given::Blob(blob.to_vec().into())),
    };
    Parameter { value, name: String::new() }
}

impl Relations {
    /// Returns the statement that undoes what has happened to a row. `foreign_keys`: whether they are enforced.
    pub(super) fn statement(&self, table: &Table, row: &Row<'_>, form: Form, foreign_keys: bool) -> Statement {
        let name = identifier(&table.name);
        let rowid = row.rowid.map_or(ValueRef::Null, ValueRef::Integer);
        let given = if row.change == Change::Added { &row.before } else { &row.after };
        let values = Values { form, rowid, values: given, first: 2 };
        let mut parameters: Vec<ValueRef<'_>> = std::iter::once(rowid).chain(given.iter().copied()).collect();
        let sql = match row.change {
            Change::Added => insert(table, &values, self, foreign_keys),
            Change::Removed => {
                format!("DELETE FROM {name} WHERE {}{}", is_unchanged(table, &values), self.is_unreferenced(table))
            }
            Change::Changed => {
                let mut set = Vec::new();
                for (at, column) in table.columns.iter().enumerate() {
                    let (before, after) = (row.before[at], row.after[at]);
                    if before != after {
                        parameters.push(before);
                        set.push(format!("{}={}", identifier(&column.name), values.write(before, parameters.len())));
                    }
                }
                format!("UPDATE OR IGNORE {name} SET {} WHERE {}", set.join(","), is_unchanged(table, &values))
            }
        };
        let parameters = parameters.into_iter().filter(|_| form == Form::Parameters).map(parameter).collect();
        Statement { sql, parameters }
    }
}

/// Returns the condition that a row still has these values.
fn is_unchanged(table: &Table, values: &Values<'_>) -> String {
    let name = identifier(&table.name);
    let place = match (&table.rowid, &table.identity) {
        (Some(rowid), _) => format!("{name}.{rowid}={}", values.rowid()),
        (None, Identity::Key { columns, .. }) => {
            let key = columns.iter().filter_map(|key| {
                let at = table.columns.iter().position(|column| column.name == *key)?;
                Some(format!("{name}.{}={}", identifier(key), values.text(at)))
            });
            key.collect::<Vec<_>>().join(" AND ")
        }
        (None, _) => unreachable!("a table without a rowid has a primary key"),
    };
    format!("{place} AND {} IS {}", table.values(&name), values.all(table))
}

/// Returns the statement that brings a row back, unless another one has its place.
fn insert(table: &Table, values: &Values<'_>, relations: &Relations, foreign_keys: bool) -> String {
    let name = identifier(&table.name);
    let mut columns: Vec<_> = table.columns.iter().map(|column| identifier(&column.name)).collect();
    let mut row: Vec<_> = (0..columns.len()).map(|at| values.text(at)).collect();
    let mut conditions = if foreign_keys { relations.has_parents(table, values) } else { Vec::new() };
    if let Some(rowid) = table.rowid.as_ref().filter(|rowid| !columns.contains(rowid)) {
        let own = values.rowid();
        let is_taken = format!("EXISTS(SELECT 1 FROM {name} WHERE {rowid}={own})");
        let place = match table.identity {
            Identity::Rowid => {
                conditions.push(format!("NOT {is_taken}"));
                own
            }
            // Clients need not know this rowid, so another one will do.
            Identity::HiddenRowid | Identity::Key { .. } => {
                format!("CASE WHEN {is_taken} THEN NULL ELSE {own} END")
            }
        };
        if table.identity == Identity::HiddenRowid {
            conditions.push(format!("NOT EXISTS(SELECT 1 FROM {name} WHERE {})", is_unchanged(table, values)));
        }
        columns.insert(0, rowid.clone());
        row.insert(0, place);
    }
    let condition = if conditions.is_empty() { String::new() } else { format!(" WHERE {}", conditions.join(" AND ")) };
    format!("INSERT OR IGNORE INTO {name}({}) SELECT {}{condition}", columns.join(","), row.join(","))
}
