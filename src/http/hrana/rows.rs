//! Converts between SQLite's values and results, and those of Hrana.

use std::time::Duration;

use super::messages::{Column, Description, Error, Named, Parameter as Described, Rows, Value};
use rqlite_storage::command::{self, Parameter};
use rqlite_storage::db::query::Progress;
use rqlite_storage::db::read_memory::{Held, LARGE, Share};
use rqlite_storage::db::readers::Reading;
use rqlite_storage::db::session;
use rqlite_storage::db::value::{Columns, RowSink, StatementResult, ValueRef};

/// Whether a client wants the rows of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WantRows {
    Yes,
    No,
}

/// Memory that a value takes in a response, beside its text.
const VALUE_BYTES: usize = 48;

/// Converts the parameters of a statement. Names lose their prefix, because binding tries every prefix.
pub(crate) fn parameters(args: Vec<Value>, named: Vec<Named>) -> Vec<Parameter> {
    let value = |value| match value {
        Value::Null => None,
        Value::Integer { value } => Some(command::Value::Integer(value)),
        Value::Float { value } => Some(command::Value::Real(value)),
        Value::Text { value } => Some(command::Value::Text(value)),
        Value::Blob { value } => Some(command::Value::Blob(value.into())),
    };
    let by_position = args.into_iter().map(|arg| Parameter { value: value(arg), name: String::new() });
    let by_name = named.into_iter().map(|arg| {
        let name = arg.name.strip_prefix([':', '@', '$']).unwrap_or(&arg.name).to_owned();
        Parameter { value: value(arg.value), name }
    });
    by_position.chain(by_name).collect()
}

/// Returns how much memory a parameter takes.
pub(crate) fn size(parameter: &Parameter) -> usize {
    let value = match &parameter.value {
        Some(command::Value::Text(text)) => text.len(),
        Some(command::Value::Blob(blob)) => blob.len(),
        _ => 0,
    };
    size_of::<Parameter>() + parameter.name.len() + value
}

/// Converts a result. `is_change` says whether the statement counts changed rows.
pub(crate) fn result(
    result: StatementResult,
    is_change: bool,
    last_insert_rowid: i64,
    want_rows: WantRows,
) -> Result<Rows, Error> {
    let last_insert_rowid = (last_insert_rowid != 0).then_some(last_insert_rowid);
    match result {
        StatementResult::Write { rows_affected, .. } => {
            let affected_row_count = if is_change { rows_affected as u64 } else { 0 };
            Ok(Rows { affected_row_count, last_insert_rowid, ..Rows::default() })
        }
        StatementResult::Rows { columns, rows, is_read, .. } => Ok(Rows {
            // RETURNING has a row for each row that was changed.
            affected_row_count: if is_read { 0 } else { rows.len() as u64 },
            cols: self::columns(&columns),
            rows: match want_rows {
                WantRows::Yes => {
                    rows.iter().map(|row| row.iter().map(|value| convert(value.borrow())).collect()).collect()
                }
                WantRows::No => Vec::new(),
            },
            last_insert_rowid,
        }),
        StatementResult::Error(error) | StatementResult::ReadError(error) => Err(Error::sql(&error)),
    }
}

/// Reads the rows of a statement. The memory that they take goes to `results`.
pub(crate) async fn read(reading: Reading, want_rows: WantRows, results: &mut Vec<Held>) -> Result<Rows, Error> {
    let sink = RowCollector {
        rows: Rows::default(),
        want_rows,
        error: None,
        memory: reading.memory.clone(),
        held: Vec::new(),
        free: 0,
    };
    let (sink, progress) = reading.next(sink, usize::MAX).await;
    assert_eq!(progress, Progress::Finished, "the collector never pauses a read");
    results.extend(sink.held);
    match sink.error {
        Some(error) => Err(error),
        None => Ok(sink.rows),
    }
}

/// Collects the rows of one statement.
struct RowCollector {
    rows: Rows,
    want_rows: WantRows,
    error: Option<Error>,
    /// The rows' memory is reserved in blocks (`held`), of which `free` bytes are unused.
    memory: std::sync::Arc<Share>,
    held: Vec<Held>,
    free: usize,
}

impl RowSink for RowCollector {
    fn begin(&mut self, columns: &Columns) {
        self.rows.cols = self::columns(columns);
    }

    fn row(&mut self, row: &[ValueRef<'_>]) -> Result<(), String> {
        if self.want_rows == WantRows::No {
            return Ok(());
        }
        let bytes = |value: &ValueRef<'_>| match value {
            // The response is another copy.
            ValueRef::Text(bytes) | ValueRef::Blob(bytes) => 3 * bytes.len() + VALUE_BYTES,
            _ => 2 * VALUE_BYTES,
        };
        let need: usize = row.iter().map(bytes).sum();
        if need > self.free {
            let block = need.max(LARGE);
            self.held.push(self.memory.take(block as u64).map_err(|refusal| refusal.to_string())?);
            self.free += block;
        }
        self.free -= need;
        self.rows.rows.push(row.iter().map(|value| convert(*value)).collect());
        Ok(())
    }

    fn end(&mut self, _: Duration) {}

    fn error(&mut self, text: &str) {
        self.error = Some(Error::text(text));
    }

    fn buffered(&self) -> usize {
        0
    }
}

fn columns(columns: &Columns) -> Vec<Column> {
    let types = columns.decltypes.iter().map(|of| Some(of.clone()).filter(|of| !of.is_empty()));
    columns.names.iter().zip(types).map(|(name, decltype)| Column { name: name.clone(), decltype }).collect()
}

fn convert(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Null => Value::Null,
        ValueRef::Integer(value) => Value::Integer { value },
        ValueRef::Real(value) => Value::Float { value },
        ValueRef::Text(text) => Value::Text { value: String::from_utf8_lossy(text).into_owned() },
        ValueRef::Blob(blob) => Value::Blob { value: blob.to_vec() },
    }
}

/// Converts what SQLite says about a statement that wasn't run.
pub(crate) fn description(described: session::Description) -> Description {
    let session::Description { parameters, columns, is_explain, is_readonly } = described;
    let params = parameters.into_iter().map(|name| Described { name }).collect();
    Description { params, cols: self::columns(&columns), is_explain, is_readonly }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_lose_their_prefix() {
        let named = [":a", "@b", "$c", "d"].map(|name| Named { name: name.into(), value: Value::Null });
        let names: Vec<_> = parameters(vec![Value::Null], named.into()).into_iter().map(|one| one.name).collect();
        assert_eq!(names, ["", "a", "b", "c", "d"]);
    }
}
