//! A row before or after a change that a replay reports.

use rusqlite::types::ValueRef;

use super::schema::{KeyColumn, Table};
use rqlite_db::changes::{Change, Kind, Operation, Value};

pub(super) struct Version<'a> {
    /// The values of the table's key if it has one beside a hidden rowid, and the row has no NULL there. Otherwise its place.
    pub key: Vec<ValueRef<'a>>,
    pub is_keyed: bool,
    /// Whether only a hidden rowid identifies the row.
    pub is_anonymous: bool,
    columns: &'a [String],
    /// A virtual table reports no old values, and only the new ones that are set.
    values: &'a [Value],
}

impl<'a> Version<'a> {
    /// Returns the row of `table` before and after `change`. `is_virtual`: the change is a write to a virtual table.
    pub(super) fn of(table: &Table, is_virtual: bool, change: &'a Change) -> [Option<Self>; 2] {
        let version = |rowid: i64, values: &'a [Value]| {
            let row = Self { key: Vec::new(), is_keyed: false, is_anonymous: false, columns: &change.columns, values };
            let parts =
                |key: &[KeyColumn]| Vec::from_iter(key.iter().map(|it| row.value(&it.name).unwrap_or(ValueRef::Null)));
            let key = parts(&table.key);
            let is_keyed = !key.is_empty() && !key.contains(&ValueRef::Null);
            // In a copy of the table, the column for the rowid may be an ordinary one.
            let alias = row.value(&table.place[0].name).filter(|_| !is_virtual && !table.hides_rowid);
            let place =
                if table.has_rowid { vec![alias.unwrap_or(ValueRef::Integer(rowid))] } else { parts(&table.place) };
            Self {
                key: if is_keyed { key } else { place },
                is_keyed,
                is_anonymous: table.hides_rowid && !is_keyed,
                ..row
            }
        };
        let mut before = (change.operation() != Operation::Insert).then(|| version(change.old_row, &change.before));
        let mut after = (change.operation() != Operation::Delete).then(|| version(change.new_row, &change.after));
        if let Some(before) = before.as_mut().filter(|_| is_virtual) {
            (before.key, before.values) = (change.before.iter().map(borrow).collect(), &[]);
            if let Some(after) = after.as_mut().filter(|after| after.key.contains(&ValueRef::Null)) {
                after.key.clone_from(&before.key);
            }
        }
        [before, after]
    }

    pub(super) fn cells(&self) -> impl Iterator<Item = (&'a str, ValueRef<'a>)> + use<'a> {
        self.columns.iter().map(String::as_str).zip(self.values.iter().map(borrow))
    }

    pub(super) fn value(&self, name: &str) -> Option<ValueRef<'a>> {
        self.value_at(self.columns.iter().position(|own| own.eq_ignore_ascii_case(name))?)
    }

    /// Returns its values in the columns of `table`, with NULL for those that it lacks.
    pub(super) fn values_in(&self, table: &Table) -> impl Iterator<Item = ValueRef<'a>> {
        table.columns.iter().map(|name| self.value(name).unwrap_or(ValueRef::Null))
    }

    pub(super) fn value_at(&self, position: usize) -> Option<ValueRef<'a>> {
        self.values.get(position).map(borrow)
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
pub(super) fn is_same(reported: ValueRef<'_>, read: ValueRef<'_>) -> bool {
    match (reported, read) {
        (ValueRef::Integer(integer), ValueRef::Real(real)) => integer as f64 == real,
        _ => reported == read,
    }
}
