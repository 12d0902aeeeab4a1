//! Converts SQLite's results to those of Hrana, and counts their memory.

use std::io;
use std::time::Duration;

use serde::{Serialize, Serializer};

use super::messages::{Column, Description, Error, Parameter, Row, Rows, Value};
use super::task::{Step, Wanted};
use rqlite_base::sql::{Class, Verb};
use rqlite_db::SqlError;
use rqlite_db::command::RowCounts;
use rqlite_db::ledger::Ledger;
use rqlite_db::query::Progress;
use rqlite_db::read_memory::Refusal;
use rqlite_db::readers::Reading;
use rqlite_db::session;
use rqlite_db::value::{Columns, RowSink, StatementResult, ValueRef};

/// Memory that a row or a column takes beside its text.
const OVERHEAD: usize = 64;

/// The memory that is reserved for a row, as a multiple of the size of its JSON. The row's allocation may be twice as
/// large as the JSON, the response is another copy, and the allocator keeps some of the memory from which the row was
/// built.
const COPIES: usize = 4;

/// For a row with more bytes than this, the length of its JSON is computed and reserved before the JSON is written.
const LARGE_ROW: usize = 16 << 10;

/// Converts the result of a step. `counts` are the connection's counts after the step. `is_final` means that the step
/// has written, so its result must reach the client even if memory is short.
pub(crate) fn result(
    step: &Step,
    result: StatementResult,
    counts: RowCounts,
    is_final: bool,
    ledger: &mut Ledger,
) -> Result<Rows, Error> {
    let mut done = Rows::default();
    match result {
        StatementResult::Write { .. } => {}
        StatementResult::Rows { .. } if step.wanted == Wanted::Nothing => {}
        StatementResult::Rows { columns, rows, .. } => {
            let mut count = |bytes| {
                if !is_final {
                    return ledger.add(bytes);
                }
                ledger.add_allocated(bytes);
                Ok(())
            };
            done.cols = counted_columns(&columns, &mut count)?;
            for row in rows.into_iter().filter(|_| step.wanted == Wanted::Rows) {
                done.rows.push(encode(&row.iter().map(|value| value.borrow()).collect::<Vec<_>>(), &mut count)?);
            }
        }
        StatementResult::Error(error) | StatementResult::ReadError(error) => return Err(error.into()),
    }
    if step.class.counts_rows() {
        let inserts = matches!(step.class, Class::Write(Verb::Insert | Verb::Replace, _)) && counts.changes > 0;
        done.affected_row_count = counts.changes as u64;
        done.last_insert_rowid = Some(counts.last_insert_rowid).filter(|rowid| *rowid != 0 || inserts);
    }
    Ok(done)
}

/// Reads the rows of a statement, and adds their memory to `ledger`.
pub(crate) async fn read(reading: Reading, wanted: Wanted, ledger: Ledger) -> (Result<Rows, Error>, Ledger) {
    let before = ledger.used();
    let sink = RowCollector { rows: Rows::default(), wanted, error: None, ledger };
    let (RowCollector { rows, error, mut ledger, .. }, progress) = reading.next(sink, usize::MAX).await;
    assert_eq!(progress, Progress::Finished, "the collector never pauses a read");
    if error.is_some() {
        ledger.remove(ledger.used() - before);
    }
    (error.map_or(Ok(rows), Err), ledger)
}

/// Collects the rows of one statement.
struct RowCollector {
    rows: Rows,
    wanted: Wanted,
    error: Option<Error>,
    ledger: Ledger,
}

impl RowSink for RowCollector {
    fn begin(&mut self, columns: &Columns) {
        if self.wanted != Wanted::Nothing {
            match counted_columns(columns, &mut |bytes| self.ledger.add(bytes)) {
                Ok(columns) => self.rows.cols = columns,
                Err(refusal) => self.refuse(refusal),
            }
        }
    }

    fn row(&mut self, row: &[ValueRef<'_>]) -> Result<(), String> {
        if self.wanted == Wanted::Rows {
            let encoded = encode(row, &mut |bytes| self.ledger.add(bytes));
            let encoded =
                encoded.inspect_err(|refusal| self.refuse(*refusal)).map_err(|refusal| refusal.to_string())?;
            self.rows.rows.push(encoded);
        }
        Ok(())
    }

    fn end(&mut self, _: Duration) {}

    fn error(&mut self, text: &str) {
        self.error.get_or_insert_with(|| Error::text(text));
    }

    fn fail(&mut self, error: &SqlError, text: &str) {
        self.error = Some(SqlError::new(error.code, text).into());
    }

    fn refuse(&mut self, refusal: Refusal) {
        self.error = Some(refusal.into());
    }

    fn buffered(&self) -> usize {
        0
    }
}

/// A function that reserves the given number of bytes, or refuses them.
trait Count: FnMut(usize) -> Result<(), Refusal> {}

impl<F: FnMut(usize) -> Result<(), Refusal>> Count for F {}

/// The values of a row, which are written as a JSON array.
pub(super) struct Values<'a>(pub &'a [ValueRef<'a>]);

impl Serialize for Values<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.0.iter().copied().map(Value))
    }
}

/// Whether a row is so large that its memory has to be reserved before it is written.
pub(super) fn is_large(row: &[ValueRef<'_>]) -> bool {
    row.iter().map(|value| value.as_bytes().map_or(0, <[u8]>::len)).sum::<usize>() > LARGE_ROW
}

/// Writes a row as JSON.
fn encode(row: &[ValueRef<'_>], count: &mut impl Count) -> Result<Row, Refusal> {
    let write = || serde_json::value::to_raw_value(&Values(row)).expect("values can be written as JSON");
    if is_large(row) {
        count(COPIES * json_length(&Values(row)))?;
        return Ok(write());
    }
    let row = write();
    count(COPIES * row.get().len() + OVERHEAD).map(|()| row)
}

/// Returns how many bytes `message` has as JSON.
pub(crate) fn json_length(message: &impl Serialize) -> usize {
    struct Length(usize);

    impl io::Write for Length {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 += bytes.len();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    let mut length = Length(0);
    serde_json::to_writer(&mut length, message).expect("messages can be written as JSON");
    length.0
}

fn counted_columns(columns: &Columns, count: &mut impl Count) -> Result<Vec<Column>, Refusal> {
    count(columns.names.iter().chain(&columns.decltypes).map(|text| 2 * text.len() + OVERHEAD).sum())?;
    Ok(self::columns(columns))
}

pub(super) fn columns(columns: &Columns) -> Vec<Column> {
    let types = columns.decltypes.iter().map(|of| Some(of.clone()).filter(|of| !of.is_empty()));
    columns.names.iter().zip(types).map(|(name, decltype)| Column { name: name.clone(), decltype }).collect()
}

/// Converts what SQLite says about a statement that wasn't run.
pub(crate) fn description(described: session::Description, ledger: &mut Ledger) -> Result<Description, Refusal> {
    let session::Description { parameters, columns, is_explain, is_readonly } = described;
    ledger.add(parameters.iter().map(|name| 2 * name.as_ref().map_or(0, String::len) + OVERHEAD).sum())?;
    let params = parameters.into_iter().map(|name| Parameter { name }).collect();
    Ok(Description {
        params,
        cols: counted_columns(&columns, &mut |bytes| ledger.add(bytes))?,
        is_explain,
        is_readonly,
    })
}
