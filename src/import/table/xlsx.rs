//! Reads the cells of an XLSX workbook one by one. `calamine` can do that too, but doesn't expose a cell's number
//! format. We need it: with the format `00000`, for example, the number 1067 is the postal code 01067.
//!
//! Source: ECMA-376, part 1, 18.3 and 18.8.

use std::collections::BTreeMap;
use std::io::{BufReader, Read, Seek};

use chrono::{NaiveDate, TimeDelta};
use quick_xml::escape::unescape;
use quick_xml::events::{BytesStart, Event};
use zip::ZipArchive;

use super::cell::{Cell, Form};
use super::csv::COLUMNS_MAX;
use super::dates::MIDNIGHT;
use super::formulas;
use crate::Error;
use rqlite_base::world::lanes::check_cancelled;

const WORKBOOK: &str = "xl/workbook.xml";
const LINES_MAX: u64 = 1 << 24;
const DEPTH_MAX: usize = 100;

/// The values of a *part*, which is an XML file in the workbook's zip archive, may take this many times as much memory
/// as the XML.
const MEMORY_FACTOR: u64 = 4;

/// While a cell is read, it may take this many times as much memory as its XML, because the parser, the cell's text and
/// each conversion hold a copy.
const NODE_FACTOR: u64 = 8;

/// A callback that gets the cells of a sheet one by one, and returns whether to continue.
pub(crate) type Consumer<'a> = &'a mut dyn FnMut(SheetCell) -> Result<bool, Error>;

/// A cell that isn't empty, with its place in the sheet.
pub(crate) struct SheetCell {
    pub line: u64,
    pub column: usize,
    pub cell: Cell,
    /// Whether its formula sums up the cells above it.
    pub is_total: bool,
}

impl SheetCell {
    /// `cell` is `None` for a formula without a result. `formula` is empty if the cell has none.
    pub(crate) fn new(line: u64, column: usize, cell: Option<Cell>, formula: &str) -> SheetCell {
        let cell = cell.unwrap_or_else(|| Cell::new(Form::Uncomputed, format!("={formula}")));
        SheetCell { line, column, cell, is_total: !formula.is_empty() && formulas::is_total(formula, line, column) }
    }
}

/// A callback that gets the name of an XML element and the node, and returns whether to continue.
type Visitor<'a> = &'a mut dyn FnMut(&[u8], Node<'_>) -> Result<bool, Error>;

pub(crate) struct Xlsx<R> {
    parts: Parts<R>,
    pub sheets: Vec<ListedSheet>,
    /// The first range of merged cells with several rows, in the sheet that was read last.
    pub merged: Option<String>,
    texts: Vec<String>,
    /// The format of each style.
    formats: Vec<Format>,
    is_1904: bool,
    /// Whether the workbook asks to be computed when it is opened. Libraries that can't compute formulas set this, and
    /// write 0 in place of each result.
    is_uncomputed: bool,
}

struct Parts<R> {
    archive: ZipArchive<R>,
    /// Bytes of memory that are left. A file of a few kilobytes may unpack to gigabytes.
    memory: u64,
    /// Bytes of XML that one cell, one shared text or one other node may have.
    node_max: u64,
}

/// The number format of a cell, which says what its number means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    General,
    Date,
    DateAndTime,
    Time,
    Duration,
    /// A code with leading zeros: the length of its pattern, and a bit for each place that has a hyphen.
    Code(u8, u32),
}

/// The start tag of an XML element, or its end tag with the text since the last start tag.
enum Node<'a> {
    Start(&'a BytesStart<'a>),
    End(&'a str),
}

pub(crate) fn is_one(file: &mut (impl Read + Seek)) -> bool {
    ZipArchive::new(file)
        .is_ok_and(|archive| archive.file_names().any(|name| name.is_ok_and(|name| is_same(&name, WORKBOOK))))
}

fn is_same(name: &str, wanted: &str) -> bool {
    name.replace('\\', "/").eq_ignore_ascii_case(wanted)
}

pub(crate) fn unreadable(error: impl std::fmt::Display) -> Error {
    Error::unusable(format!("the workbook can't be read: {error}"))
}

/// A sheet as the workbook lists it.
pub(crate) struct ListedSheet {
    pub name: String,
    pub is_visible: bool,
    /// The file in the ZIP archive that has the sheet's cells.
    part: String,
}

impl<R: Read + Seek> Xlsx<R> {
    /// Reads everything but the sheets, in about `memory` bytes at most.
    pub(crate) fn open(file: R, memory: Option<u64>) -> Result<Self, Error> {
        let archive = ZipArchive::new(file).map_err(unreadable)?;
        let memory = memory.unwrap_or(u64::MAX);
        let mut parts = Parts { archive, memory, node_max: memory / NODE_FACTOR };
        let mut targets = BTreeMap::new();
        let mut codes = BTreeMap::new();
        let mut is_for_cells = false;
        let mut sheets = vec![];
        let mut texts = vec![];
        let mut formats = vec![];
        let mut is_1904 = false;
        let mut text = String::new();
        let mut is_uncomputed = false;
        for part in ["xl/_rels/workbook.xml.rels", WORKBOOK, "xl/styles.xml", "xl/sharedStrings.xml"] {
            parts.walk(part, true, &mut |name, node| {
                let get = |name| {
                    if let Node::Start(element) = node {
                        attribute(element, name).unwrap_or_default()
                    } else {
                        String::new()
                    }
                };
                match (name, &node) {
                    (b"Relationship", Node::Start(_)) => drop(targets.insert(get("Id"), get("Target"))),
                    (b"sheet", Node::Start(_)) => {
                        let target = targets.remove(&get("id")).ok_or_else(|| unreadable("a sheet is missing"))?;
                        let part = target.strip_prefix('/').map_or(format!("xl/{target}"), String::from);
                        let is_visible = matches!(get("state").as_str(), "" | "visible");
                        sheets.push(ListedSheet { name: get("name"), is_visible, part });
                    }
                    (b"workbookPr", Node::Start(_)) => is_1904 |= matches!(get("date1904").as_str(), "1" | "true"),
                    (b"calcPr", Node::Start(_)) => {
                        is_uncomputed |= matches!(get("fullCalcOnLoad").as_str(), "1" | "true")
                    }
                    (b"numFmt", Node::Start(_)) => drop(codes.insert(get("numFmtId"), Format::of(&get("formatCode")))),
                    (b"cellXfs", _) => is_for_cells = matches!(node, Node::Start(_)),
                    (b"xf", Node::Start(_)) if is_for_cells => {
                        formats.push(
                            codes.get(&get("numFmtId")).copied().unwrap_or_else(|| Format::built_in(&get("numFmtId"))),
                        );
                    }
                    (b"t", Node::End(piece)) => text += &decoded(piece),
                    (b"si", Node::End(_)) => texts.push(std::mem::take(&mut text)),
                    _ => {}
                }
                Ok(true)
            })?;
        }
        Ok(Xlsx { parts, sheets, merged: None, texts, formats, is_1904, is_uncomputed })
    }

    /// Calls `take` with each cell of a sheet that isn't empty.
    pub(crate) fn for_each_cell(&mut self, sheet: &str, take: Consumer<'_>) -> Result<(), Error> {
        let Xlsx { parts, sheets, merged, texts, formats, is_1904, is_uncomputed } = self;
        *merged = None;
        let ListedSheet { part, .. } =
            sheets.iter().find(|listed| listed.name == sheet).expect("the caller has the name from here");
        let mut line = 0;
        let mut next = 0;
        let mut kind = String::new();
        let mut format = Format::General;
        let mut value = None::<String>;
        let mut formula = None::<String>;
        parts.walk(part, false, &mut |name, node| {
            match (name, node) {
                (b"row", Node::Start(row)) => {
                    line = attribute(row, "r").and_then(|it| it.parse().ok()).unwrap_or(line + 1);
                    next = 0;
                }
                (b"c", Node::Start(cell)) => {
                    let place = attribute(cell, "r").unwrap_or_default();
                    let letters =
                        place.bytes().take_while(u8::is_ascii_alphabetic).take(4).map(|it| usize::from(it & 31));
                    next = letters.reduce(|column, letter| column * 26 + letter).unwrap_or(next + 1);
                    let style =
                        attribute(cell, "s").and_then(|style| formats.get(style.parse::<usize>().ok()?).copied());
                    kind = attribute(cell, "t").unwrap_or_default();
                    format = style.unwrap_or(Format::General);
                    value = None;
                    formula = None;
                }
                (b"mergeCell", Node::Start(cells)) if merged.is_none() => {
                    let line = |place: &str| place.replace(char::is_alphabetic, "");
                    *merged = attribute(cells, "ref")
                        .filter(|it| it.split_once(':').is_some_and(|(from, to)| line(from) != line(to)));
                }
                (b"f", Node::End(text)) => formula = Some(text.into()),
                (b"v", Node::End(text)) if kind != "inlineStr" => value = Some(decoded(text)),
                (b"t", Node::End(piece)) => *value.get_or_insert_default() += &decoded(piece),
                (b"c", Node::End(_)) => {
                    let wrong = || unreadable(format!("line {line} has an invalid cell"));
                    let placed = |cell| SheetCell::new(line, next - 1, cell, formula.as_deref().unwrap_or_default());
                    // An empty value counts only with the type `str`, which a formula has if its result is the empty
                    // string.
                    let value = value.take().filter(|it| !it.is_empty() || kind == "str");
                    let value = value.filter(|it| !(*is_uncomputed && formula.is_some() && it == "0"));
                    let cell = match (kind.as_str(), value) {
                        _ if !(1..=COLUMNS_MAX).contains(&next) || line > LINES_MAX => return Err(wrong()),
                        (_, None) => return if formula.is_some() { take(placed(None)) } else { Ok(true) },
                        ("s", Some(at)) => Cell::new(
                            Form::Label,
                            at.trim().parse().ok().and_then(|at: usize| texts.get(at)).ok_or_else(wrong)?,
                        ),
                        ("b", Some(truth)) => Cell::new(Form::Bool, matches!(truth.trim(), "1" | "true").to_string()),
                        // Programs write ids with all their digits, which a floating-point number would round.
                        ("" | "n", Some(number)) if is_long_integer(number.trim()) => {
                            Cell::new(Form::Number, number.trim())
                        }
                        ("" | "n", Some(number)) => format.cell(number.trim().parse().map_err(|_| wrong())?, *is_1904),
                        ("d", Some(date)) => iso_date(&date),
                        (_, Some(text)) => Cell::new(Form::Label, text),
                    };
                    return if cell.text.is_empty() { Ok(true) } else { take(placed(Some(cell))) };
                }
                _ => {}
            }
            Ok(true)
        })
    }
}

impl<R: Read + Seek> Parts<R> {
    /// Calls `visit` with each node of the part and its name, until `visit` returns false. `is_held` says that the
    /// caller keeps the part's content in memory, so that it is deducted from the budget.
    fn walk(&mut self, part: &str, is_held: bool, visit: Visitor<'_>) -> Result<(), Error> {
        let Some(at) = self.archive.file_names().position(|name| name.is_ok_and(|name| is_same(&name, part))) else {
            return if is_held { Ok(()) } else { Err(unreadable("a sheet is missing")) };
        };
        let part = self.archive.by_index(at).map_err(unreadable)?;
        let size = part.size();
        let why = "the workbook takes more memory than this node has for it; save the sheet as CSV, or use .import in the shell rqlite";
        let left = self
            .memory
            .checked_sub(size.saturating_mul(if is_held { MEMORY_FACTOR } else { 1 }))
            .ok_or(Error::unusable(why))?;
        self.memory = if is_held { left } else { self.memory };
        let mut reader = quick_xml::Reader::from_reader(BufReader::new(part.take(size.saturating_add(1))).take(0));
        reader.config_mut().expand_empty_elements = true;
        let mut buffer = Vec::new();
        let mut text = String::new();
        let mut depth = 0;
        // A string may have a phonetic guide, which isn't a part of its value.
        let mut continues = true;
        let mut is_phonetic = false;
        // The depth of the cell or shared text that is being read. Its pieces add up, so they share one limit.
        let mut cell_depth = None;
        while continues {
            check_cancelled().map_err(Error::Read)?;
            if cell_depth.take_if(|cell| depth <= *cell).is_some() || cell_depth.is_none() && text.is_empty() {
                reader.get_mut().set_limit(self.node_max);
            }
            buffer.clear();
            let event = reader.read_event_into(&mut buffer);
            if reader.get_ref().limit() == 0 {
                return Err(Error::unusable(why));
            }
            match event.map_err(unreadable)? {
                Event::Start(element) if depth < DEPTH_MAX => {
                    if matches!(element.local_name().as_ref(), b"c" | b"si") {
                        cell_depth.get_or_insert(depth);
                    }
                    is_phonetic |= element.local_name().as_ref() == b"rPh";
                    text.clear();
                    depth += 1;
                    continues = visit(element.local_name().as_ref(), Node::Start(&element))?;
                }
                Event::End(element) => {
                    depth -= 1;
                    continues = is_phonetic || visit(element.local_name().as_ref(), Node::End(&text))?;
                    is_phonetic &= element.local_name().as_ref() != b"rPh";
                }
                Event::Text(piece) => text += &piece.xml10_content().map_err(unreadable)?,
                Event::CData(piece) => text += &piece.xml10_content().map_err(unreadable)?,
                Event::GeneralRef(name) => {
                    text += &unescape(&format!("&{};", name.decode().map_err(unreadable)?)).map_err(unreadable)?
                }
                Event::Eof if depth == 0 => break,
                Event::Eof | Event::Start(_) => return Err(unreadable("it is damaged")),
                _ => {}
            }
        }
        Ok(())
    }
}

fn is_long_integer(number: &str) -> bool {
    let digits = number.strip_prefix('-').unwrap_or(number);
    digits.len() > 15 && digits.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns the cell for a date that the file spells as `2024-01-31T09:05:00`.
pub(crate) fn iso_date(text: &str) -> Cell {
    Cell::new(Form::Date, text.replacen('T', " ", 1))
}

fn attribute(element: &BytesStart<'_>, name: &str) -> Option<String> {
    let found =
        element.attributes().with_checks(false).flatten().find(|it| it.key.local_name().as_ref() == name.as_bytes())?;
    Some(unescape(std::str::from_utf8(&found.value).ok()?).ok()?.into())
}

/// Replaces escapes such as `_x000D_`, which stand for what XML can't hold.
fn decoded(mut text: &str) -> String {
    let mut result = String::new();
    while let Some((before, after)) = text.split_once("_x") {
        let code = after.get(..5).and_then(|it| char::from_u32(u32::from_str_radix(it.strip_suffix('_')?, 16).ok()?));
        result += before;
        result += &code.map_or("_x".into(), String::from);
        text = &after[if code.is_some() { 5 } else { 0 }..];
    }
    result + text
}

impl Format {
    fn built_in(id: &str) -> Format {
        match id.parse().unwrap_or(0) {
            14..=17 | 27..=31 | 36 | 50..=58 => Format::Date,
            22 => Format::DateAndTime,
            18..=21 | 32..=35 | 45 | 47 => Format::Time,
            46 => Format::Duration,
            _ => Format::General,
        }
    }

    fn of(code: &str) -> Format {
        let mut bare = String::new();
        let mut signs = code.chars().map(|sign| sign.to_ascii_lowercase());
        while let Some(sign) = signs.next() {
            let mut until = |end| signs.by_ref().take_while(|it| *it != end).collect::<String>();
            match sign {
                ';' => break,
                '"' => bare.extend(until('"').chars().filter(|it| *it == '-')),
                '[' if matches!(until(']').as_str(), "h" | "hh" | "m" | "mm" | "s" | "ss") => return Format::Duration,
                '[' => {}
                '\\' | '_' | '*' => bare.extend(signs.next().filter(|it| *it == '-' && sign == '\\')),
                sign => bare.push(sign),
            }
        }
        let hyphens = bare.bytes().rfold(0_u32, |bits, sign| bits << 1 | u32::from(sign == b'-'));
        match () {
            () if bare.contains(['d', 'y']) && bare.contains(['h', 's']) => Format::DateAndTime,
            () if bare.contains(['d', 'y']) || (bare.contains('m') && !bare.contains(['h', 's'])) => Format::Date,
            () if bare.contains(['h', 's']) => Format::Time,
            () if bare.starts_with("00") && bare.len() < 32 && bare.bytes().all(|it| b"0-".contains(&it)) => {
                Format::Code(bare.len() as u8, hyphens)
            }
            () => Format::General,
        }
    }

    /// Returns what a cell with `number` means. Dates and times are written as SQLite writes them.
    pub(crate) fn cell(self, number: f64, is_1904: bool) -> Cell {
        let is_whole = number.fract() == 0.0 && number.abs() <= (1_u64 << 53) as f64;
        let milliseconds = (number * 86_400_000.0).round() as i64;
        // Excel counts a 29 February 1900. LibreOffice doesn't, and has days before 1900.
        let epoch = if is_1904 {
            (1904, 1, 1)
        } else if (1.0..60.0).contains(&number) {
            (1899, 12, 31)
        } else {
            (1899, 12, 30)
        };
        let epoch = NaiveDate::from_ymd_opt(epoch.0, epoch.1, epoch.2).expect("it exists").and_time(Default::default());
        let date = (number.abs() < 3e6).then(|| epoch + TimeDelta::milliseconds(milliseconds));
        let text = match (self, date) {
            (Format::Duration | Format::Time, Some(_)) if self == Format::Duration || number.abs() < 60.0 => {
                let sign = if milliseconds < 0 { "-" } else { "" };
                let all = milliseconds.abs();
                let clock = format!(
                    "{sign}{:02}:{:02}:{:02}.{:03}",
                    all / 3_600_000,
                    all / 60_000 % 60,
                    all / 1000 % 60,
                    all % 1000
                );
                clock.trim_end_matches(".000").into()
            }
            (Format::DateAndTime | Format::Time, Some(date)) => date.to_string(),
            (Format::Date, Some(date)) => date.to_string().trim_end_matches(MIDNIGHT).into(),
            (Format::Code(length, hyphens), _) if is_whole && number >= 0.0 => {
                let mut text = format!("{number:0width$}", width = usize::from(length) - hyphens.count_ones() as usize);
                let surplus = text.len() + hyphens.count_ones() as usize - usize::from(length);
                (0..32).filter(|at| hyphens >> at & 1 == 1).for_each(|at| text.insert(surplus + at, '-'));
                return Cell::new(Form::Literal, text);
            }
            _ => {
                return Cell::new(
                    Form::Number,
                    if is_whole { format!("{}", number as i64) } else { format!("{number:?}") },
                );
            }
        };
        Cell::new(Form::Date, text)
    }
}
