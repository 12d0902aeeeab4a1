//! Reads the table in an uploaded file, so that the console needs no parser of its own.
//!
//! Nothing is written to the log here. For an import, the table is converted to SQL text, which
//! [`crate::transfers::load::Loads::load`] then loads like any other SQL text.

use std::io::{self, Read, Seek};

use bytes::Bytes;
use futures::{Stream, stream};

use super::convert::{Converter, Failure, FileReader, LAYERS_MAX};
use super::{CHUNK_SIZE, Received, Uploads};
use crate::Error;
use rqlite_base::world::panics::contain;
use rqlite_base::world::{File, Lane};
use rqlite_db::temporary::TemporaryFile;
use rqlite_import::table::{Column, Limits, Options, Table, Value};
use rqlite_import::{Error as ImportError, compression};

/// Number of rows in a preview.
const PREVIEW: usize = 20;

/// A preview has fewer rows if their strings reach this number of bytes.
const PREVIEW_BYTES: usize = 1 << 20;

/// In memory, a row may take this many times its size in the file. A JSON array of small numbers is the worst case.
const ROW_GROWTH: usize = 16;

/// What to do with a table.
pub enum TableRequest {
    Preview,
    /// The rows go to the table with this name.
    Import(String),
}

/// The result of reading a table.
pub enum TableResult {
    Preview(Preview),
    Sql(SqlText),
}

/// What a table looks like.
pub struct Preview {
    pub description: String,
    pub lines: Vec<String>,
    pub warnings: Vec<String>,
    pub columns: Vec<Column>,
    /// Number of rows.
    pub count: u64,
    /// The first rows. `None`: a JSON object lacks this column.
    pub rows: Vec<Vec<Option<Value>>>,
}

/// SQL text in a temporary file.
pub struct SqlText {
    file: TemporaryFile,
    opened: Box<dyn File>,
    /// Number of bytes.
    pub length: u64,
    /// Whether each row is in the line that it has in the uploaded file.
    pub keeps_lines: bool,
}

impl Uploads {
    /// Reads the table in `body`. The inner error says what is wrong with the file, and the outer one why the node
    /// failed. `announced` is the length of the body, if known. The work takes about `memory` bytes at most. `permit`
    /// is held until the work has ended, even if the client disconnects before that.
    pub async fn read_table<S, E>(
        &self,
        body: S,
        announced: Option<u64>,
        options: Options,
        request: TableRequest,
        memory: usize,
        permit: impl Send + 'static,
    ) -> Result<Result<TableResult, ImportError>, Error>
    where
        S: Stream<Item = Result<Bytes, E>> + Unpin + Send,
    {
        let file = self.core.temporaries.file("upload");
        let path = file.path().to_path_buf();
        let Some(received) = self.receive(body, announced, super::Copies::AlsoInLog, path).await? else {
            return Ok(Err(ImportError::Unusable("the file is empty".into())));
        };
        let limits = Limits { row: memory / ROW_GROWTH, workbook: Some(memory as u64) };
        let converter = self.converter(LAYERS_MAX + 1);
        let lane = Lane::background(&*self.core.world.lanes, "receive", ());
        let read = lane.call_cancellable(move |()| {
            let _permit = permit;
            // If a damaged file makes a parser panic, only this request must fail, and not the node.
            let read = contain(|| read(converter, file, received, options, limits, request));
            read.unwrap_or_else(|_| Err(ImportError::Unusable("the file is damaged".into()).into()))
        });
        match read.await {
            Ok(answer) => Ok(Ok(answer)),
            Err(Failure::Import(error @ (ImportError::Unusable(_) | ImportError::NoTable(_)))) => Ok(Err(error)),
            Err(failure) => Err(self.refused(failure)),
        }
    }

    /// Streams the content of `text`. Its temporary file is removed when the stream is dropped.
    pub fn read_text(&self, text: SqlText) -> impl Stream<Item = io::Result<Bytes>> + Send + use<> {
        let SqlText { file, opened, length, .. } = text;
        let lane = Lane::background(&*self.core.world.lanes, "send", opened);
        stream::unfold((lane, file, 0), move |(lane, file, offset)| async move {
            let size = CHUNK_SIZE.min((length - offset) as usize);
            if size == 0 {
                return None;
            }
            let read = lane.call(move |text| {
                let mut piece = vec![0; size];
                match text.read_at(&mut piece, offset)? {
                    read if read == size => Ok(Bytes::from(piece)),
                    _ => Err(io::ErrorKind::UnexpectedEof.into()),
                }
            });
            let read = read.await;
            let next = if read.is_ok() { offset + size as u64 } else { length };
            Some((read, (lane, file, next)))
        })
    }
}

fn read(
    mut converter: Converter,
    file: TemporaryFile,
    received: Received,
    options: Options,
    limits: Limits,
    request: TableRequest,
) -> Result<TableResult, Failure> {
    // A workbook is a zip archive too.
    let (file, _) = converter.unpack(file, received, |archive| compression::is_document(archive))?;
    let opened = converter.open(file.path())?;
    let mut table = Table::open(FileReader::new(&*opened)?, options, limits)?;
    match request {
        TableRequest::Preview => Ok(TableResult::Preview(preview(table)?)),
        TableRequest::Import(target) => {
            let (file, Received { length, .. }) = converter.write(|to| table.write_sql(&target, to))?;
            let opened = converter.open(file.path())?;
            Ok(TableResult::Sql(SqlText { file, opened, length, keeps_lines: table.keeps_lines(&target) }))
        }
    }
}

fn preview(mut table: Table<impl Read + Seek>) -> Result<Preview, ImportError> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    table.rows(&mut |_, row| {
        if rows.len() < PREVIEW && bytes < PREVIEW_BYTES {
            bytes += row.iter().flatten().map(|value| value.literal().len()).sum::<usize>();
            rows.push(row.to_vec());
        }
        // The later rows are converted too, because the report covers all of them.
        Ok(true)
    })?;
    let Table { description, lines, warnings, columns, count, .. } = table;
    Ok(Preview { description, lines, warnings, columns, count, rows })
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    #[test]
    fn a_preview_has_the_first_rows() {
        let rows: String = (1..=30).map(|row| format!("{row}\tx\n")).collect();
        let table =
            Table::open(Cursor::new(format!("id\tname\n{rows}")), Options::default(), Limits::default()).unwrap();
        let preview = preview(table).unwrap();
        assert_eq!((preview.count, preview.rows.len()), (30, 20));
        let columns: Vec<_> = preview.columns.iter().map(|column| (&*column.name, &*column.kind)).collect();
        assert_eq!(columns, [("id", "INTEGER"), ("name", "TEXT")]);
    }

    #[test]
    fn a_preview_of_long_rows_is_short() {
        let rows: String = (0..30).map(|row| format!("{row}\t{}\n", "x".repeat(400 << 10))).collect();
        let table =
            Table::open(Cursor::new(format!("id\tname\n{rows}")), Options::default(), Limits::default()).unwrap();
        let preview = preview(table).unwrap();
        assert_eq!((preview.count, preview.rows.len()), (30, 3));
    }
}
