//! Change data capture is complete: a consumer that applies the delivered changes ends up with the same rows as the
//! database. This means that no change is missing, arrives before its commit, or arrives out of order.
//!
//! Source: `docs/reference/server.md`; rqlite's issues about lost events (`docs/design/hazards.md#s26`).

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rusqlite::Connection;
use rusqlite::types::ValueRef;
use serde_json::{Map, Value, json};

use crate::checks::operations::{Index, Work};
use crate::database::lines;
use crate::world::trace::{HASH_START, fold};

/// The events that the CDC endpoint has accepted, by the index of their log entry.
#[derive(Default)]
pub struct Deliveries {
    pub by_index: BTreeMap<Index, Vec<Value>>,
}

impl Deliveries {
    /// Returns the log index of the last delivered change. All changes of an entry come in one request.
    pub fn last(&self) -> Index {
        self.by_index.last_key_value().map_or(0, |(index, _)| *index)
    }

    /// Adds the changes of one request. `applied` is the last log entry that any node has applied.
    pub fn add(&mut self, envelope: &Value, applied: Index) -> Result<(), String> {
        let before = self.last();
        for transaction in envelope["payload"].as_array().into_iter().flatten() {
            let index = transaction["index"].as_u64().unwrap_or_default();
            ensure!(index <= applied, "changes: those of entry {index} came before it was committed ({applied})");
            // A new leader may resend the last changes that its predecessor delivered. Skip these duplicates.
            if index > before {
                ensure!(index >= self.last(), "changes: those of entry {index} came after those of {}", self.last());
                self.by_index
                    .entry(index)
                    .or_default()
                    .extend(transaction["events"].as_array().into_iter().flatten().cloned());
            }
        }
        Ok(())
    }
}

/// A consumer's copy of the database's rows, built from the delivered changes. It maps the description of each row to
/// the number of such rows.
#[derive(Default)]
pub struct Replica(BTreeMap<String, u64>);

impl Replica {
    /// Whether the captured changes describe everything that an operation does. This is not so for a load or a schema
    /// migration.
    pub fn captures(work: &Work) -> bool {
        let (Work::Execute { statements, .. } | Work::Stream { statements, .. }) = work else { return false };
        let is_migration = |sql: &str| ["CREATE", "DROP", "ALTER"].iter().any(|verb| sql.starts_with(verb));
        !statements.iter().any(|statement| is_migration(&statement.sql) && !statement.sql.contains(" words"))
    }

    /// Reads all tables, as a consumer does after a change that isn't captured.
    pub fn of(connection: &Connection) -> rusqlite::Result<Self> {
        let mut replica = Self::default();
        for table in lines::tables(connection)?.iter().filter(|table| !table.is_virtual && table.name != "filler") {
            let mut query = connection.prepare(&table.query())?;
            let mut rows = query.raw_query();
            while let Some(row) = rows.next()? {
                let values =
                    table.columns.iter().enumerate().map(|(at, name)| (name.clone(), as_json(row.get_ref_unwrap(at))));
                *replica.0.entry(line(&table.name, row.get(table.columns.len())?, &values.collect())).or_default() += 1;
            }
        }
        Ok(replica)
    }

    pub fn apply(&mut self, event: &Value, index: Index) -> Result<(), String> {
        let table = event["table"].as_str().unwrap_or_default();
        let row =
            |values: &str, id: &str| Some(line(table, event[id].as_i64().unwrap_or(0), event[values].as_object()?));
        if let Some(before) = row("before", "old_row_id") {
            let count =
                self.0.remove(&before).ok_or_else(|| format!("changes: {event} of entry {index} changes no row"))?;
            self.0.extend((count > 1).then_some((before, count - 1)));
        }
        row("after", "new_row_id").into_iter().for_each(|after| *self.0.entry(after).or_default() += 1);
        Ok(())
    }

    /// Compares the copy with the rows that the `database` has before the entry at `index`.
    pub fn check(&self, database: &Self, index: Index) -> Result<(), String> {
        let only = |one: &Self, other: &Self| {
            one.0.iter().find(|(row, n)| other.0.get(*row) != Some(n)).map(|(row, _)| row.clone())
        };
        let extra = only(self, database);
        let missing = only(database, self);
        ensure!(
            self.0 == database.0,
            "changes: before entry {index}, the consumer has {extra:?}, and lacks {missing:?}"
        );
        Ok(())
    }
}

fn as_json(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Null => Value::Null,
        ValueRef::Integer(integer) => json!(integer),
        ValueRef::Real(f64::INFINITY) => json!("Infinity"),
        ValueRef::Real(f64::NEG_INFINITY) => json!("-Infinity"),
        ValueRef::Real(real) => json!(real),
        ValueRef::Text(text) => json!(String::from_utf8_lossy(text)),
        ValueRef::Blob(blob) => json!(STANDARD.encode(blob)),
    }
}

/// Describes a row, without the details that are lost in JSON: whether a number is an integer or a real, and how many
/// bytes of a string are invalid UTF-8.
fn line(table: &str, rowid: i64, values: &Map<String, Value>) -> String {
    let shown = |(name, value): (&String, &Value)| match value {
        Value::String(text) => match text.replace('\u{fffd}', "") {
            text if text.len() > 20 => format!("{name}={:x}", fold(HASH_START, text.as_bytes())),
            text => format!("{name}={text:?}"),
        },
        number => format!("{name}={:?}", number.as_f64().map(|number| number + 0.0)),
    };
    let mut values: Vec<String> =
        values.iter().filter(|(name, _)| table != "noise" || *name == "op").map(shown).collect();
    values.sort();
    format!("{table} {rowid} {}", values.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_that_are_missing_or_early_or_wrong_are_found() {
        let event = |side: &str, a: i64| json!({"table": "t", "new_row_id": 1, "old_row_id": 1, side: {"a": a}});
        let request = |index: u64| json!({"payload": [{"index": index, "events": [event("after", 1)]}]});
        let mut deliveries = Deliveries::default();
        assert!(deliveries.add(&request(6), 5).unwrap_err().contains("before it was committed"));
        [5, 3].into_iter().for_each(|index| deliveries.add(&request(index), 5).unwrap());
        assert_eq!(deliveries.by_index.len(), 1);

        let mut copy = Replica::default();
        copy.apply(&event("after", 1), 5).unwrap();
        assert!(copy.check(&Replica::default(), 6).unwrap_err().contains("the consumer has Some"));
        assert!(copy.apply(&event("before", 7), 6).unwrap_err().contains("changes no row"));
        copy.apply(&event("before", 1), 6).unwrap();
        copy.check(&Replica::default(), 7).unwrap();
    }
}
