//! Reads the sheets of Excel and LibreOffice.
//!
//! XLSX workbooks are streamed cell by cell in each pass, so that a sheet needn't fit into memory. Other formats are loaded
//! whole.

use std::io::{BufReader, Cursor, Read, Seek, SeekFrom};
use std::sync::Arc;

use calamine::{
    Data, DataRef, ExcelDateTime, Range, Reader, SheetVisible, Xlsx, XlsxError, open_workbook_auto_from_rs,
};
use serde_json::{Number, Value};
use zip::ZipArchive;

use super::{COLUMNS_MAX, Cell, Row};
use crate::{Error, compression};

/// The first bytes of a workbook of Excel before 2007.
const OLD_EXCEL: &[u8] = b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1";

/// A sheet of a workbook.
pub(crate) struct Sheet<R> {
    pub name: String,
    /// The names of the others that have values.
    pub others: Vec<String>,
    content: Content<R>,
}

enum Content<R> {
    Cells { workbook: Box<Xlsx<BufReader<R>>>, extent: Extent },
    Whole(Range<Data>),
}

/// Where a sheet has values.
#[derive(Clone, Debug, Default)]
struct Extent {
    values: u64,
    /// The first and the last column.
    first: usize,
    last: usize,
}

/// What the choice of a sheet depends on.
struct SheetSummary {
    name: String,
    is_visible: bool,
    extent: Extent,
}

/// Whether a file that begins with `head` is a workbook.
pub(crate) fn is_workbook(head: &[u8], file: &mut (impl Read + Seek)) -> bool {
    head.starts_with(OLD_EXCEL) || (head.starts_with(b"PK\x03\x04") && compression::is_document(file))
}

/// Whether a workbook can be read cell by cell.
pub(crate) fn is_streamable(file: &mut (impl Read + Seek)) -> bool {
    let is_one = |name: &str| name.to_lowercase().ends_with("workbook.xml");
    ZipArchive::new(file).is_ok_and(|archive| archive.file_names().any(|name| name.is_ok_and(|name| is_one(&name))))
}

impl<R: Read + Seek> Sheet<R> {
    /// Opens the sheet with this name, or the one with the most values.
    pub(crate) fn open(mut file: R, name: Option<&str>) -> Result<Sheet<R>, Error> {
        if !is_streamable(&mut file) {
            return Sheet::whole(file, name);
        }
        let mut workbook = Xlsx::new(BufReader::new(file)).map_err(unreadable)?;
        let mut sheets = Vec::new();
        for sheet in workbook.sheets_metadata().to_vec() {
            let mut extent = Extent::default();
            each_cell(&mut workbook, &sheet.name, &mut |(_, column), _| {
                extent.add(column);
                Ok(true)
            })?;
            sheets.push(SheetSummary { name: sheet.name, is_visible: sheet.visible == SheetVisible::Visible, extent });
        }
        let (SheetSummary { name, extent, .. }, others) = choose(sheets, name)?;
        Ok(Sheet { name, others, content: Content::Cells { workbook: Box::new(workbook), extent } })
    }

    fn whole(mut file: R, name: Option<&str>) -> Result<Sheet<R>, Error> {
        let mut bytes = Vec::new();
        file.seek(SeekFrom::Start(0)).map_err(Error::Read)?;
        file.read_to_end(&mut bytes).map_err(Error::Read)?;
        let mut workbook = open_workbook_auto_from_rs(Cursor::new(Arc::<[u8]>::from(bytes))).map_err(unreadable)?;
        let mut sheets = Vec::new();
        for sheet in workbook.sheets_metadata().to_vec() {
            let range = workbook.worksheet_range(&sheet.name).map_err(unreadable)?;
            let values = range.used_cells().count() as u64;
            let extent = Extent { values, first: 0, last: range.width().saturating_sub(1) };
            sheets.push(SheetSummary { name: sheet.name, is_visible: sheet.visible == SheetVisible::Visible, extent });
        }
        let (SheetSummary { name, .. }, others) = choose(sheets, name)?;
        let range = workbook.worksheet_range(&name).map_err(unreadable)?;
        Ok(Sheet { name, others, content: Content::Whole(range) })
    }

    /// Calls `take` with each row that has values, until it returns false. Fails if the texts of a row have more than `row_max`
    /// bytes: many cells may refer to the same text.
    pub(crate) fn for_each_row(
        &mut self,
        row_max: usize,
        take: &mut dyn FnMut(Row) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        match &mut self.content {
            Content::Whole(range) => {
                let first = range.start().map_or(1, |(row, _)| u64::from(row) + 1);
                for (line, cells) in (first..).zip(range.rows()) {
                    if !take(Row { line, cells: cells.iter().map(cell).collect() })? {
                        break;
                    }
                }
                Ok(())
            }
            Content::Cells { workbook, extent: Extent { first, last, .. } } => {
                let new = |line| Row { line, cells: vec![Cell::Missing; *last - *first + 1] };
                let mut row = new(0);
                let mut continues = true;
                let mut bytes = 0;
                each_cell(workbook, &self.name, &mut |(line, column), value| {
                    if line != row.line {
                        bytes = 0;
                        let done = std::mem::replace(&mut row, new(line));
                        continues = done.line == 0 || take(done)?;
                    }
                    if let Data::String(text) = &value {
                        bytes += text.len();
                    }
                    if bytes > row_max {
                        let most = row_max >> 20;
                        return Err(Error::unusable(format!("line {line}: a row is longer than {most} MiB")));
                    }
                    row.cells[column - *first] = cell(&value);
                    Ok(continues)
                })?;
                if continues && row.line > 0 {
                    take(row)?;
                }
                Ok(())
            }
        }
    }
}

impl Extent {
    fn add(&mut self, column: usize) {
        self.first = if self.values == 0 { column } else { self.first.min(column) };
        self.last = self.last.max(column);
        self.values += 1;
    }
}

/// Calls `take` with the line and the column of each value, until it returns false.
fn each_cell<R: Read + Seek>(
    workbook: &mut Xlsx<BufReader<R>>,
    sheet: &str,
    take: &mut dyn FnMut((u64, usize), Data) -> Result<bool, Error>,
) -> Result<(), Error> {
    let mut cells = match workbook.worksheet_cells_reader(sheet) {
        Ok(cells) => cells,
        // The sheet is a chart.
        Err(XlsxError::NotAWorksheet(_)) => return Ok(()),
        Err(error) => return Err(unreadable(error)),
    };
    while let Some(cell) = cells.next_cell().map_err(unreadable)? {
        let (row, column) = cell.get_position();
        if column as usize >= COLUMNS_MAX {
            return Err(unreadable(format!("it has more than {COLUMNS_MAX} columns")));
        }
        let is_empty = matches!(cell.get_value(), DataRef::Empty);
        if !is_empty && !take((u64::from(row) + 1, column as usize), cell.get_value().clone().into())? {
            break;
        }
    }
    Ok(())
}

fn unreadable(error: impl std::fmt::Display) -> Error {
    Error::unusable(format!("the workbook can't be read: {error}"))
}

/// Returns the sheet with this name, or the one with the most values, and the names of the others that have some.
fn choose(mut sheets: Vec<SheetSummary>, name: Option<&str>) -> Result<(SheetSummary, Vec<String>), Error> {
    sheets.retain(|sheet| sheet.extent.values > 0);
    let names = |sheets: &[SheetSummary]| sheets.iter().map(|sheet| sheet.name.clone()).collect::<Vec<_>>();
    let at = match name {
        Some(name) => sheets.iter().position(|sheet| sheet.name == name).ok_or_else(|| {
            let known = names(&sheets).join(", ");
            Error::unusable(format!("the workbook has no sheet '{name}' with values, but {known}"))
        })?,
        // Notes often have a single column. The first sheet counts if two have as many values.
        None => (0..sheets.len())
            .rev()
            .max_by_key(|at| {
                let SheetSummary { is_visible, extent, .. } = &sheets[*at];
                (*is_visible, extent.last > extent.first, extent.values)
            })
            .ok_or_else(|| Error::unusable("the workbook is empty"))?,
    };
    let chosen = sheets.remove(at);
    Ok((chosen, names(&sheets)))
}

fn cell(data: &Data) -> Cell {
    match data {
        Data::Empty => Cell::Missing,
        Data::String(text) => Cell::text(text.trim()),
        Data::Int(number) => Cell::Typed((*number).into()),
        // A sheet stores integers as floats.
        Data::Float(number) if number.fract() == 0.0 && number.abs() < 1e15 => Cell::Typed((*number as i64).into()),
        Data::Float(number) => {
            Number::from_f64(*number).map_or(Cell::Missing, |number| Cell::Typed(Value::Number(number)))
        }
        Data::Bool(is_true) => Cell::Typed(i64::from(*is_true).into()),
        Data::DateTime(time) => Cell::text(date(time)),
        Data::DateTimeIso(text) | Data::DurationIso(text) => Cell::text(text.as_str()),
        Data::Error(error) => Cell::text(error.to_string()),
    }
}

/// Writes a date as SQLite does. A time without a date is stored as a part of the first day.
fn date(time: &ExcelDateTime) -> String {
    let (year, month, day, hour, minute, second, milliseconds) = time.to_ymd_hms_milli();
    let clock = match milliseconds {
        0 => format!("{hour:02}:{minute:02}:{second:02}"),
        _ => format!("{hour:02}:{minute:02}:{second:02}.{milliseconds:03}"),
    };
    let days = time.as_f64();
    if time.is_duration() {
        let seconds = (days * 86400.0).round() as i64;
        return format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60);
    }
    match (days < 1.0, days.fract() == 0.0) {
        (true, _) => clock,
        (false, true) => format!("{year:04}-{month:02}-{day:02}"),
        (false, false) => format!("{year:04}-{month:02}-{day:02} {clock}"),
    }
}
