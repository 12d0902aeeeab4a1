//! Change data capture is complete: a consumer that applies the delivered changes has the same rows as the database. So
//! no change is missing, arrives before its commit, or arrives out of order.
//!
//! Source: `docs/reference/server.md`; rqlite's issues about lost events (`docs/design/known-bugs.md#s26`).

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::checks::operations::Index;

/// A copy of the database's rows, made of the delivered changes alone.
#[derive(Default)]
pub struct Replica {
    /// Log entry of the last change. All changes of an entry come in one request.
    last: Index,
    /// The rows of each table, by rowid.
    tables: BTreeMap<String, BTreeMap<i64, Value>>,
}

impl Replica {
    /// The tables that are compared.
    pub const TABLES: [&str; 9] = ["ops", "kv", "audit", "noise", "counter", "parent", "child", "account", "register"];

    /// Applies the changes of one request. `applied` is the last log entry that any node has applied.
    pub fn apply(&mut self, envelope: &Value, applied: Index) -> Result<(), String> {
        let before = self.last;
        for transaction in envelope["payload"].as_array().into_iter().flatten() {
            let index = transaction["index"].as_u64().unwrap_or_default();
            ensure!(index <= applied, "changes: those of entry {index} came before it was committed ({applied})");
            // A new leader repeats the last changes of its predecessor.
            if index <= before {
                continue;
            }
            ensure!(index >= self.last, "changes: those of entry {index} came after those of {}", self.last);
            self.last = index;
            for event in transaction["events"].as_array().into_iter().flatten() {
                self.change(event).ok_or_else(|| format!("changes: {event} of entry {index} changes no row"))?;
            }
        }
        Ok(())
    }

    fn change(&mut self, event: &Value) -> Option<()> {
        let table = self.tables.entry(event["table"].as_str()?.into()).or_default();
        let row = |key: &str| event[key].as_i64().unwrap_or_default();
        if let Some(before) = event.get("before") {
            table.remove(&row("old_row_id")).filter(|known| known == before)?;
        }
        if let Some(after) = event.get("after") {
            table.insert(row("new_row_id"), after.clone());
        }
        Some(())
    }

    /// Compares the copy of a table with its rows in the database.
    pub fn check(&self, table: &str, rows: &[Value]) -> Result<(), String> {
        let copy = self.tables.get(table).into_iter().flatten();
        let copy: Vec<_> = copy.map(|(rowid, row)| (*rowid, row.clone())).collect();
        let mut found: Vec<_> =
            rows.iter().map(|row| (row["rowid"].as_i64().unwrap_or_default(), row.clone())).collect();
        found.sort_by_key(|(rowid, _)| *rowid);
        for (_, row) in &mut found {
            row.as_object_mut().expect("rows are objects").remove("rowid");
        }
        let first = copy.iter().zip(&found).find(|(copy, found)| copy.0 != found.0 || !are_equal(&copy.1, &found.1));
        match first {
            None if copy.len() == found.len() => Ok(()),
            None => Err(format!("changes: {} rows of {table} were delivered, not {}", copy.len(), found.len())),
            Some((copy, found)) => Err(format!("changes: a row of {table} was delivered as {copy:?}, not {found:?}")),
        }
    }
}

/// Whether two rows are equal. In answers to queries, a BLOB in a column without a type is text, with a replacement for
/// each byte that isn't valid.
fn are_equal(copy: &Value, found: &Value) -> bool {
    let (Some(copy), Some(found)) = (copy.as_object(), found.as_object()) else { return false };
    let is_equal = |(name, value): (&String, &Value)| {
        let found = &found[name];
        let decoded = value.as_str().and_then(|text| STANDARD.decode(text).ok());
        let text = decoded.map(|bytes| {
            let chunks = bytes.utf8_chunks();
            chunks
                .map(|chunk| chunk.valid().to_string() + &"\u{fffd}".repeat(chunk.invalid().len()))
                .collect::<String>()
        });
        value == found || (text.is_some() && text.as_deref() == found.as_str())
    };
    copy.len() == found.len() && copy.iter().all(is_equal)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn changes_that_are_missing_or_early_or_wrong_are_found() {
        let insert = |index: u64, row: i64| {
            let event = json!({"op": "INSERT", "table": "t", "new_row_id": row, "after": {"a": row}});
            json!({"payload": [{"index": index, "events": [event]}]})
        };
        let rows = [json!({"rowid": 1, "a": 1}), json!({"rowid": 2, "a": 2})];
        let mut copy = Replica::default();
        copy.apply(&insert(3, 1), 5).unwrap();
        assert!(copy.check("t", &rows).unwrap_err().contains("1 rows"));
        assert!(copy.apply(&insert(6, 2), 5).unwrap_err().contains("before it was committed"));
        copy.apply(&insert(5, 2), 5).unwrap();
        copy.apply(&insert(3, 1), 5).unwrap();
        copy.check("t", &rows).unwrap();
        let delete = json!({"op": "DELETE", "table": "t", "old_row_id": 7, "before": {"a": 7}});
        let unknown = json!({"payload": [{"index": 6, "events": [delete]}]});
        assert!(copy.apply(&unknown, 6).unwrap_err().contains("changes no row"));
    }
}
