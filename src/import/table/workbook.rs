//! Reads the sheets of Excel and LibreOffice. XLSX is streamed ([`super::xlsx`]); other formats are loaded whole.

use std::io::{Cursor, Read, Seek, SeekFrom};
use std::ops::RangeInclusive;
use std::sync::Arc;

use calamine::{
    Data, ExcelDateTime, ExcelDateTimeType, Reader, SheetVisible, Sheets, Xls, XlsOptions, open_workbook_auto_from_rs,
};

use super::cell::{Cell, Form, Row, TakeRow};
use super::options::Limits;
use super::xlsx::{self, Consumer, Format, SheetCell, Xlsx, unreadable};
use crate::{Error, compression};
use rqlite_base::world::lanes::check_cancelled;

/// The first bytes of a workbook of Excel before 2007.
const OLD_EXCEL: &[u8] = b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1";

/// The record with which the data of a workbook of Excel 97 to 2003 (BIFF8) begins.
const BIFF8: &[u8] = b"\x09\x08\x10\x00\x00\x06\x05\x00";

/// The code page that stands for UTF-16.
const UTF_16: u16 = 1200;

/// A sheet of a workbook.
pub(crate) struct Sheet<R> {
    book: Book<R>,
    name: String,
    /// From the first to the last column with values.
    columns: RangeInclusive<usize>,
    /// Maximum number of bytes in the strings of one row. The file's size doesn't bound this, because many cells may
    /// refer to the same shared string.
    row_max: usize,
}

/// A sheet that has values, and may be chosen.
struct FilledSheet {
    name: String,
    columns: RangeInclusive<usize>,
    rank: Rank,
}

/// How likely a sheet is to be the one that the user means. The fields are compared in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_visible: bool,
    /// A sheet with a single column often has only notes.
    has_several_columns: bool,
    values: u64,
}

enum Book<R> {
    Xlsx(Box<Xlsx<R>>),
    Whole(Box<Sheets<Cursor<Arc<[u8]>>>>),
}

/// Whether a file that begins with `head` is a workbook.
pub(crate) fn is_workbook(head: &[u8], file: &mut (impl Read + Seek)) -> bool {
    head.starts_with(OLD_EXCEL) || (head.starts_with(b"PK\x03\x04") && compression::is_document(file))
}

impl<R: Read + Seek> Sheet<R> {
    /// Opens the sheet that is `wanted`, or the one with the most values. Also returns a description.
    pub(crate) fn open(mut file: R, wanted: Option<&str>, limits: Limits) -> Result<(Sheet<R>, String), Error> {
        let (mut book, sheets) = if xlsx::is_one(&mut file) {
            let book = Xlsx::open(file, limits.workbook)?;
            let sheets: Vec<_> = book.sheets.iter().map(|it| (it.name.clone(), it.is_visible)).collect();
            (Book::Xlsx(book.into()), sheets)
        } else if limits.workbook.is_some() {
            let why = "a node reads only workbooks of Excel since 2007; save this one as .xlsx, or use .import in the shell rqlite";
            return Err(Error::unusable(why));
        } else {
            let mut bytes = Vec::new();
            file.seek(SeekFrom::Start(0)).and_then(|_| file.read_to_end(&mut bytes)).map_err(Error::Read)?;
            let book = open_whole(bytes.into())?;
            let sheets = book
                .sheets_metadata()
                .iter()
                .map(|it| (it.name.clone(), it.visible == SheetVisible::Visible))
                .collect();
            (Book::Whole(book.into()), sheets)
        };
        let mut filled = Vec::new();
        for (name, is_visible) in sheets {
            let mut values = 0_u64;
            let mut first = usize::MAX;
            let mut last = 0;
            book.for_each_cell(&name, &mut |SheetCell { column, .. }| {
                values += 1;
                first = first.min(column);
                last = last.max(column);
                Ok(true)
            })?;
            let rank = Rank { is_visible, has_several_columns: last > first, values };
            filled.extend((values > 0).then_some(FilledSheet { name, columns: first..=last, rank }));
        }
        let names = |sheets: &[FilledSheet]| sheets.iter().map(|it| it.name.clone()).collect::<Vec<_>>().join(", ");
        let at = match wanted {
            Some(name) => filled
                .iter()
                .position(|it| it.name == name)
                .ok_or(format!("has no sheet '{name}' with values, but {}", names(&filled))),
            // If two sheets rank equally, the first one wins.
            None => (0..filled.len()).rev().max_by_key(|at| filled[*at].rank).ok_or("is empty".into()),
        };
        let FilledSheet { name, columns, .. } =
            filled.remove(at.map_err(|why| Error::unusable(format!("the workbook {why}")))?);
        let others = if filled.is_empty() {
            String::new()
        } else {
            format!(" (it also has {}; --sheet chooses)", names(&filled))
        };
        let description = format!("the sheet '{name}' of a workbook{others}");
        Ok((Sheet { book, name, columns, row_max: limits.row }, description))
    }

    /// Calls `take` with each row up to the last one with values, until it returns false. Returns the number of that
    /// row.
    pub(crate) fn for_each_row(&mut self, take: TakeRow<'_>) -> Result<u64, Error> {
        let (first, last) = self.columns.clone().into_inner();
        let row_max = self.row_max;
        let new = |line| Row {
            line,
            number: line,
            cells: vec![Cell::new(Form::Null, ""); last - first + 1],
            has_total: false,
        };
        let mut row = new(1);
        let mut bytes = 0;
        let mut continues = true;
        self.book.for_each_cell(&self.name, &mut |SheetCell { line, column, cell, is_total }| {
            while row.line < line && continues {
                // Two cells that are far apart produce millions of empty rows without any read from the file, so
                // cancellation has to be checked here too.
                check_cancelled().map_err(Error::Read)?;
                let next = new(row.line + 1);
                continues = take(&mut std::mem::replace(&mut row, next))?;
                bytes = 0;
            }
            let wrong = |why: &str| Error::unusable(format!("line {line}: {why}"));
            bytes += cell.text.len();
            if bytes > row_max || line < row.line {
                return Err(wrong(&format!("a row is out of order, or longer than {} MiB", row_max >> 20)));
            }
            row.cells[column - first] = cell;
            row.has_total |= is_total;
            Ok(continues)
        })?;
        let lines = row.line;
        if continues { take(&mut row).map(|_| lines) } else { Ok(lines) }
    }

    pub(crate) fn doubt(&self) -> Option<String> {
        let why = "zeros that only a cell's format shows, as in 01067, aren't read from this kind of workbook; they are from .xlsx";
        let Book::Xlsx(book) = &self.book else { return Some(why.into()) };
        Some(format!(
            "merged cells such as {} have their value in the first row, and NULL in the others",
            book.merged.as_ref()?
        ))
    }
}

impl<R: Read + Seek> Book<R> {
    fn for_each_cell(&mut self, sheet: &str, take: Consumer<'_>) -> Result<(), Error> {
        let book = match self {
            Book::Xlsx(book) => return book.for_each_cell(sheet, take),
            Book::Whole(book) => book,
        };
        let values = book.worksheet_range(sheet).map_err(unreadable)?;
        let formulas = book.worksheet_formula(sheet).unwrap_or_default();
        let (top, left) = formulas.start().unwrap_or_default();
        let mut places = formulas.used_cells().map(|(row, column, _)| (top + row as u32, left + column as u32));
        if let Some((row, _)) = places.find(|place| matches!(values.get_value(*place), None | Some(Data::Empty))) {
            return Err(uncomputed(u64::from(row) + 1));
        }
        let (top, left) = values.start().unwrap_or_default();
        for (row, column, data) in values.used_cells() {
            let row = top + row as u32;
            let column = left + column as u32;
            let line = u64::from(row) + 1;
            if matches!(**book, Sheets::Ods(_)) && is_rounded(data) {
                let why = "a number has more digits than can be read from this kind of workbook; save the sheet as CSV";
                return Err(Error::unusable(format!("line {line}: {why}")));
            }
            let formula = formulas.get_value((row, column)).map_or("", String::as_str);
            if !take(SheetCell::new(line, column as usize, Some(cell(data)), formula))? {
                break;
            }
        }
        Ok(())
    }
}

/// Returns the error for a formula in `line` that no program has computed.
pub(crate) fn uncomputed(line: u64) -> Error {
    Error::unusable(format!(
        "line {line}: a formula has no stored result; open the workbook in a spreadsheet, and save it"
    ))
}

fn open_whole(bytes: Arc<[u8]>) -> Result<Sheets<Cursor<Arc<[u8]>>>, Error> {
    // Since Excel 97, strings are Unicode whatever code page the file names. The libraries of R and Perl name 1252, and
    // calamine would then decode each byte of a UTF-16 character separately. The BIFF8 record is searched at multiples
    // of 64 bytes, where the streams of the container begin.
    if bytes.starts_with(OLD_EXCEL) && bytes.chunks(64).any(|chunk| chunk.starts_with(BIFF8)) {
        let mut options = XlsOptions::default();
        options.force_codepage = Some(UTF_16);
        return Xls::new_with_options(Cursor::new(bytes), options).map(Sheets::Xls).map_err(unreadable);
    }
    open_workbook_auto_from_rs(Cursor::new(bytes)).map_err(unreadable)
}

/// Whether a number was a long id in the file, and lost its last digits when calamine parsed it as a float. A real
/// float can't have that many digits, because LibreOffice writes at most 15 significant ones.
fn is_rounded(data: &Data) -> bool {
    let Data::Float(number) = data else { return false };
    number.abs() > (1_u64 << 53) as f64 && format!("{number:.14e}").parse() != Ok(*number)
}

fn cell(data: &Data) -> Cell {
    match data {
        Data::Int(_) | Data::Float(_) => Format::General.cell(data.to_string().parse().unwrap_or_default(), false),
        Data::Bool(_) => Cell::new(Form::Bool, data.to_string()),
        Data::DateTime(time) if time.is_duration() => Format::Duration.cell(time.as_f64(), false),
        Data::DateTime(time) => {
            let is_1904 = *time == ExcelDateTime::new(time.as_f64(), ExcelDateTimeType::DateTime, true);
            if (0.0..1.0).contains(&time.as_f64()) { Format::Time } else { Format::Date }.cell(time.as_f64(), is_1904)
        }
        Data::DateTimeIso(date) => xlsx::iso_date(date),
        Data::DurationIso(duration) if let Some(days) = days(duration) => Format::Duration.cell(days, false),
        other => Cell::new(Form::Label, other.to_string()),
    }
}

/// Reads a time as LibreOffice writes it, such as `PT09H05M00S`, and returns it as a number of days.
fn days(duration: &str) -> Option<f64> {
    let (sign, duration) = duration.strip_prefix('-').map_or((1.0, duration), |rest| (-1.0, rest));
    let mut rest = duration.strip_prefix('P')?;
    let mut days = 0.0;
    for (unit, per_day) in [('D', 1.0), ('H', 24.0), ('M', 1440.0), ('S', 86_400.0)] {
        if let Some((count, after)) = rest.split_once(unit) {
            days += count.trim_start_matches('T').parse::<f64>().ok()? / per_day;
            rest = after;
        }
    }
    rest.is_empty().then_some(sign * days)
}
