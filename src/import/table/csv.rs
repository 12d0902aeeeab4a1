//! Reads the rows of delimited text: CSV, TSV, and the variants that spreadsheets write.
//!
//! The crate `csv` isn't used. It follows RFC 4180, but real files don't: they have spaces around quotes and all kinds
//! of line ends. Also, our messages have to name the line number that an editor shows.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read};

use super::cell::{Cell, Form, Row};
use super::escapes;
use crate::Error;
use rqlite_base::encoding::{UTF_8, Utf8};

/// The maximum number of columns in a spreadsheet.
pub(crate) const COLUMNS_MAX: usize = 16_384;

/// Number of bytes of capacity that a cell keeps, to reuse them for the next row.
const KEPT_BYTES: usize = 256;

/// ASCII's unit separator, which sqlite3's `--ascii` puts between values. In that format, the byte 0x1e ends a row, and
/// quotes are ordinary characters.
pub(crate) const UNIT: u8 = 0x1f;

/// The separators that are detected, with their names for messages. If two fit equally well, the earlier one wins. The
/// comma is last, because it also occurs in numbers and sentences.
pub(crate) const SEPARATORS: &[(u8, &str)] = &[(b'\t', "tabs"), (b';', "semicolons"), (b'|', "bars"), (b',', "commas")];

/// Reads rows one by one.
pub(crate) struct Rows<R> {
    text: BufReader<Utf8<R>>,
    separator: u8,
    pub has_quotes: bool,
    /// Whether a backslash escapes the character after it.
    pub has_escapes: bool,
    /// Number of bytes that a row may have. It must fit into memory.
    row_max: usize,
    /// Number of lines and of rows that were read.
    pub lines: u64,
    rows: u64,
    /// How the last line ended.
    line_end: &'static str,
    /// The lines of the current row, without their ends.
    row: Vec<u8>,
    /// The current value, if it isn't simply a part of `row`.
    value: Vec<u8>,
}

impl<R: Read> Rows<R> {
    pub(crate) fn new(text: Utf8<R>, separator: u8, row_max: usize) -> Rows<R> {
        Rows {
            text: BufReader::with_capacity(64 << 10, text),
            separator,
            has_quotes: separator != UNIT,
            has_escapes: false,
            row_max,
            lines: 0,
            rows: 0,
            line_end: "",
            row: Vec::new(),
            value: Vec::new(),
        }
    }

    /// Reads the next row into `row`, whose strings are reused. Returns false at the end of the text.
    pub(crate) fn next(&mut self, row: &mut Row) -> Result<bool, Error> {
        self.row.clear();
        if !self.read_line()? {
            return Ok(false);
        }
        let line = self.lines;
        let mut at = 0;
        for count in 1..=COLUMNS_MAX {
            let (form, value, end) = self.value(at, line)?;
            let value = str::from_utf8(value).map_err(|_| Error::unusable(format!("line {line} isn't UTF-8")))?;
            if row.cells.len() < count {
                row.cells.push(Cell::default());
            }
            let cell = &mut row.cells[count - 1];
            cell.form = form;
            cell.text.clear();
            // Otherwise each column would keep the memory of its longest value.
            cell.text.shrink_to(KEPT_BYTES);
            cell.text.push_str(value);
            if end == self.row.len() {
                self.rows += 1;
                row.cells.truncate(count);
                row.line = line;
                row.number = self.rows;
                return Ok(true);
            }
            at = end + 1;
        }
        Err(Error::unusable(format!("line {line} has more than {COLUMNS_MAX} values")))
    }

    /// Returns the value that begins at `at`, and where it ends: at a separator, or at the end of the row.
    fn value(&mut self, at: usize, line: u64) -> Result<(Form, &[u8], usize), Error> {
        let is_space = |byte: &&u8| **byte == b' ' || (**byte == b'\t' && self.separator != b'\t');
        let start = at + self.row[at..].iter().take_while(is_space).count();
        if self.row.get(start) == Some(&b'"') && self.has_quotes {
            return self.quoted_value(at, start, line);
        }
        let end = self.end(at);
        if !self.has_escapes {
            return Ok((Form::Plain, &self.row[at..end], end));
        }
        if &self.row[at..end] == escapes::NULL.as_bytes() {
            return Ok((Form::Null, &self.row[at..end], end));
        }
        self.value.clear();
        let mut from = at;
        while let Some(length) = memchr::memchr2(self.separator, b'\\', &self.row[from..])
            && self.row[from + length] == b'\\'
        {
            self.value.extend_from_slice(&self.row[from..from + length]);
            from = self.unescape(from + length)?;
        }
        let end = self.end(from);
        self.value.extend_from_slice(&self.row[from..end]);
        Ok((Form::Plain, &self.value, end))
    }

    /// Does the same as [`Self::value`] for a value whose opening quote is at `start`.
    fn quoted_value(&mut self, at: usize, start: usize, line: u64) -> Result<(Form, &[u8], usize), Error> {
        self.value.clear();
        let escape = if self.has_escapes { b'\\' } else { b'"' };
        let mut from = start + 1;
        loop {
            let Some(length) = memchr::memchr2(b'"', escape, &self.row[from..]) else {
                self.value.extend_from_slice(&self.row[from..]);
                self.value.extend_from_slice(self.line_end.as_bytes());
                from = self.row.len();
                if !self.read_line()? {
                    return Err(Error::unusable(format!("line {line}: the quotes of a value aren't closed")));
                }
                continue;
            };
            self.value.extend_from_slice(&self.row[from..from + length]);
            if self.row[from + length] == b'\\' {
                from = self.unescape(from + length)?;
                continue;
            }
            from += length + 1;
            // A doubled quote stands for itself.
            if self.row.get(from) != Some(&b'"') {
                break;
            }
            self.value.push(b'"');
            from += 1;
        }
        // If anything but spaces follows the closing quote, as in `"Big" Bob`, the quotes belong to the value.
        let end = self.end(from);
        match self.row[from..end].trim_ascii() {
            [] => Ok((Form::Quoted, &self.value, end)),
            _ if self.lines == line => Ok((Form::Plain, &self.row[at..end], end)),
            _ => Err(Error::unusable(format!(
                "line {line}: a quote opens a value, and text follows the next one in line {}",
                self.lines
            ))),
        }
    }

    /// Appends the meaning of the escape at `at` to the value. Returns where the value continues.
    fn unescape(&mut self, at: usize) -> Result<usize, Error> {
        if let Some(&letter) = self.row.get(at + 1) {
            // The line that ends the rows of `COPY` stays as it is, so that the caller recognises it.
            self.value.extend((self.row == escapes::END.as_bytes()).then_some(b'\\'));
            self.value.push(escapes::decode(letter));
            return Ok(at + 2);
        }
        // MySQL writes a line break as a backslash followed by a real line break.
        self.value.extend_from_slice(self.line_end.as_bytes());
        self.read_line()?;
        Ok(at + 1)
    }

    /// Returns the position of the next separator, or the end of the row. Most values are short, and for these a plain
    /// loop is faster than `memchr`.
    fn end(&self, from: usize) -> usize {
        let length = self.row[from..].iter().position(|byte| *byte == self.separator);
        length.map_or(self.row.len(), |length| from + length)
    }

    /// Appends the next line to the row. Returns false at the end of the text.
    fn read_line(&mut self) -> Result<bool, Error> {
        let mut has_read = false;
        loop {
            let text = self.text.fill_buf().map_err(Error::reading)?;
            if text.is_empty() {
                self.line_end = "";
                break;
            }
            has_read = true;
            let end = if self.separator == UNIT {
                memchr::memchr(UNIT - 1, text)
            } else {
                memchr::memchr2(b'\n', b'\r', text)
            };
            self.row.extend_from_slice(&text[..end.unwrap_or(text.len())]);
            let (last, length) = end.map_or((None, text.len()), |end| (Some(text[end]), end + 1));
            self.text.consume(length);
            if self.row.len() > self.row_max {
                let most = self.row_max >> 20;
                return Err(Error::unusable(format!(
                    "line {}: a row is longer than {most} MiB; maybe the quotes of a value aren't closed",
                    self.lines + 1
                )));
            }
            self.line_end = match last {
                None => continue,
                Some(b'\r') if self.text.fill_buf().map_err(Error::reading)?.first() == Some(&b'\n') => {
                    self.text.consume(1);
                    "\r\n"
                }
                Some(b'\r') => "\r",
                Some(_) => "\n",
            };
            break;
        }
        self.lines += u64::from(has_read);
        Ok(has_read)
    }
}

/// Returns a warning if the quotes in `cell` may be ordinary characters instead of CSV's quoting, as in the output of
/// PostgreSQL and of many scripts.
pub(crate) fn doubt_quotes(cell: &Cell, separator: u8, columns: usize) -> Option<&'static str> {
    let count = |byte| memchr::memchr_iter(byte, cell.text.as_bytes()).count();
    match cell.form {
        Form::Plain if !cell.text.as_bytes().contains(&b'"') => None,
        Form::Plain => Some("some quotes are kept, and those around a whole value are dropped"),
        _ if !cell.text.as_bytes().contains(&b'\n') || columns < 2 => None,
        _ => (count(separator) == count(b'\n') * (columns - 1))
            .then_some("a value in quotes has lines that look like rows"),
    }
}

/// Finds the separator with which most rows have the same number of values. `None`: there is a single column.
pub(crate) fn separator(start: &str) -> Option<u8> {
    let mut best: Option<(u32, u8)> = None;
    for (separator, _) in SEPARATORS {
        let text = Utf8::new(start.as_bytes(), UTF_8);
        let mut rows = Rows::new(text, *separator, usize::MAX);
        let mut widths = BTreeMap::new();
        let mut separates = false;
        // The sample may end in the middle of a row, so an error just ends the loop.
        let mut row = Row::default();
        while rows.next(&mut row).unwrap_or(false) {
            // A wrong separator splits quoted values, which leaves their quotes in a cell.
            let is_cut =
                |cell: &Cell| cell.form == Form::Plain && cell.text.starts_with('"') && cell.text.contains("\",\"");
            if !row.is_empty() && !row.cells.iter().any(is_cut) {
                // A character that occurs only at the end of lines after the first one is a part of the values, not a
                // separator.
                separates |= row.width() > 1 || (widths.is_empty() && row.cells.len() > 1);
                *widths.entry(row.cells.len()).or_insert(0) += 1;
            }
        }
        widths.remove(&1);
        let most = widths.into_iter().map(|(width, rows)| (rows, width)).max();
        if separates && most.is_some_and(|(rows, _)| best.is_none_or(|(most, _)| rows > most)) {
            best = most.map(|(rows, _)| (rows, *separator));
        }
    }
    best.map(|(_, separator)| separator)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_and_their_lines() {
        check("id,name\n1,Ann\n", "1: id|name\n2: 1|Ann\n");
        check("id,name\r\n1,Ann\r\n2,Bo", "1: id|name\n2: 1|Ann\n3: 2|Bo\n");
        check("id,name\r1,Ann\r", "1: id|name\n2: 1|Ann\n");
        check("a,\"x\r\ny, \"\"z\"\"\"\r\nb,\r\n", "1: a|x\r\ny, \"z\"\n3: b|\n");
        check("id, \"a, b\" ,  c  , \" d \"\n", "1: id|a, b|c| d \n");
        check("5\" pipe,\"Big\" Bob,\"\"\n\n", "1: 5\" pipe|\"Big\" Bob|\n2: \n");
        check("1,a\n2,\"b\n3,c\n", "1: 1|a\nline 2: the quotes of a value aren't closed");
        check("1,\"a\n2,\"b\"\n", "line 1: a quote opens a value, and text follows the next one in line 2");
        check(&",".repeat(20_000), "line 1 has more than 16384 values");

        #[track_caller]
        fn check(text: &str, want: &str) {
            let mut rows = Rows::new(Utf8::new(text.as_bytes(), UTF_8), b',', 1 << 20);
            let mut row = Row::default();
            let mut got = String::new();
            loop {
                match rows.next(&mut row) {
                    Ok(true) => {
                        let cells: Vec<_> = row.cells.iter().map(Cell::bare).collect();
                        got += &format!("{}: {}\n", row.line, cells.join("|"));
                    }
                    Ok(false) => break,
                    Err(error) => {
                        got += &error.to_string();
                        break;
                    }
                }
            }
            assert_eq!(got, want, "{text}");
        }
    }

    #[test]
    fn separators_are_recognised() {
        check("id,name\n1,Ann\n", Some(b','));
        check("id;name;price\n1;Tea;3,50\n2;Cake;4,20\n", Some(b';'));
        check("Ann;1,5\nBo;2,5\n", Some(b';'));
        check("id\tname\n1\tAnn, Bo\n", Some(b'\t'));
        check("id|name\n1|Ann\n", Some(b'|'));
        check("A title\n\nname,note\nAnn,\"a; b\"\nBo,c; d\n", Some(b','));
        check("name\nAnn\n", None);
        check("a,b,\n\"a;b\",\"a\tb\"\n\"a;b\",\"a\tb\"\n", Some(b','));
        check("code\nx = 1;\n", None);
        check("name;\nAnn;\n", Some(b';'));

        #[track_caller]
        fn check(text: &str, want: Option<u8>) {
            assert_eq!(separator(text), want, "{text}");
        }
    }
}
