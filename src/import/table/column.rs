//! Infers a column's type from all of its values: numbers, dates or texts.
//!
//! Where a value is ambiguous, such as `1.234` or `01/02/2024`, the other values of the file decide. If they don't, the
//! file is refused, and the message names the option that decides.

use std::collections::BTreeMap;

use serde_json::Value;

use super::dates::{self, DATE_FORMATS, DateFormat};
use super::numbers::{self, Decimal};
use super::{Cell, Options};
use crate::Error;

/// Whether a number may be a day: the number of days since 1900 for Excel, here from 1955 to 2064, or a date such as 20240131.
fn is_day(number: i64) -> bool {
    (20_000..60_000).contains(&number) || ((19_000_101..21_000_101).contains(&number) && number / 100 % 100 <= 12)
}

/// Number of characters of a value that a message shows.
const EXAMPLE_MAX: usize = 60;

/// A value, and the line in which it stands.
type Example = Option<(u64, String)>;

/// What the values of a column have in common, as far as they were read.
#[derive(Clone, Debug, Default)]
pub(crate) struct ColumnStats {
    /// Number of values that aren't NULL.
    values: u64,
    /// Number of values that are numbers with a decimal point, and with a comma.
    points: u64,
    commas: u64,
    /// Numbers that only one of the two explains.
    only_point: Example,
    only_comma: Example,
    /// A number that has another value with a point than with a comma.
    ambiguous: Example,
    /// A value with digits that isn't a number, such as 007.
    code: Example,
    /// A value that isn't a number at all.
    other: Example,
    /// Texts in a JSON file, and those that have a number.
    literals: u64,
    texts: u64,
    /// Numbers that are stored as such in a JSON file or a workbook.
    typed: u64,
    has_fractions: bool,
    /// The decimals of the numbers, if they have points and if they have commas.
    decimals: [Decimals; 2],
    /// For each format, the number of dates that fit, and one that doesn't fit into any other.
    dates: [u64; DATE_FORMATS.len()],
    only_date: [Example; DATE_FORMATS.len()],
    any_date: u64,
    /// A text that is no date.
    no_date: Example,
    short_dates: u64,
    /// Numbers that may be days.
    days: u64,
    /// Units beside numbers.
    units: BTreeMap<String, u64>,
    no_break_space: Example,
    spaces: Example,
}

/// What the decimals in a column have in common.
#[derive(Clone, Debug, Default)]
struct Decimals {
    /// Number of digits of the last number with decimals.
    count: Option<usize>,
    are_mixed: bool,
    ends_with_zero: Example,
}

impl Decimals {
    fn add(&mut self, line: u64, text: &str, number: &str) {
        let Some((_, digits)) = number.split_once('.') else { return };
        self.are_mixed |= self.count.is_some_and(|count| count != digits.len());
        self.count = Some(digits.len());
        // Programs write 3 as 3.0, but never 3.5 as 3.50.
        if digits.len() > 1 && digits.ends_with('0') {
            keep_first(&mut self.ends_with_zero, line, text);
        }
    }
}

/// How the values of a column are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// All values are NULL, or a JSON file has numbers and texts.
    Any,
    Text,
    Integer(Decimal),
    Number(Decimal),
    Date(DateFormat),
}

impl Kind {
    /// Returns the type for a new column.
    pub fn sql(self) -> &'static str {
        match self {
            // A column without a type keeps whatever comes later.
            Kind::Any => "",
            Kind::Text | Kind::Date(_) => " TEXT",
            Kind::Integer(_) => " INTEGER",
            Kind::Number(_) => " NUMERIC",
        }
    }

    /// Returns a value as it is stored.
    pub(crate) fn convert(self, cell: Cell) -> Value {
        let text = match cell {
            Cell::Missing | Cell::Absent => return Value::Null,
            Cell::Typed(value) => return value,
            Cell::Text(text) | Cell::Literal(text) => text,
        };
        match self {
            Kind::Any | Kind::Text => text.into(),
            Kind::Integer(decimal) | Kind::Number(decimal) => match numbers::read(&text, decimal) {
                // In a column with fractions, all numbers have the same type, except for those that would lose digits.
                Some(number) if matches!(self, Kind::Number(_)) && !number.contains('.') && number.len() < 16 => {
                    number.parse::<f64>().map_or(text.into(), Value::from)
                }
                Some(number) => serde_json::from_str(&number).unwrap_or(text.into()),
                None => text.into(),
            },
            Kind::Date(date_format) => dates::read(&text, date_format).unwrap_or(text).into(),
        }
    }
}

impl ColumnStats {
    pub(crate) fn add(&mut self, line: u64, cell: &Cell) {
        let (text, is_literal) = match cell {
            Cell::Missing | Cell::Absent => return,
            Cell::Typed(value) => {
                self.values += 1;
                self.typed += 1;
                // The number of digits isn't known, and can't tell versions from prices.
                self.has_fractions |= value.is_f64();
                self.days += u64::from(value.as_i64().is_some_and(is_day));
                return;
            }
            Cell::Text(text) => (text.as_str(), false),
            Cell::Literal(text) => (text.as_str(), true),
        };
        self.values += 1;
        let [point, comma] = [Decimal::Point, Decimal::Comma].map(|decimal| numbers::read(text, decimal));
        self.literals += u64::from(is_literal);
        self.texts += u64::from(is_literal && point.is_some());
        if is_literal || (point.is_none() && comma.is_none()) {
            self.add_text(line, text);
            return;
        }
        self.points += u64::from(point.is_some());
        self.commas += u64::from(comma.is_some());
        match (&point, &comma) {
            (Some(_), None) => keep_first(&mut self.only_point, line, text),
            (None, Some(_)) => keep_first(&mut self.only_comma, line, text),
            (point, comma) if point != comma => keep_first(&mut self.ambiguous, line, text),
            (Some(number), _) => self.days += u64::from(number.parse().is_ok_and(is_day)),
            _ => {}
        }
        for (decimals, number) in self.decimals.iter_mut().zip([point, comma]) {
            decimals.add(line, text, &number.unwrap_or_default());
        }
    }

    /// Notes a value that isn't a number.
    fn add_text(&mut self, line: u64, text: &str) {
        if text.contains('\u{a0}') {
            keep_first(&mut self.no_break_space, line, text);
        }
        if text.trim() != text {
            keep_first(&mut self.spaces, line, text);
        }
        let fits =
            DATE_FORMATS.iter().enumerate().filter(|(_, date_format)| dates::read(text, **date_format).is_some());
        let fits: Vec<usize> = fits.map(|(index, _)| index).collect();
        fits.iter().for_each(|index| self.dates[*index] += 1);
        if let [only] = fits[..] {
            keep_first(&mut self.only_date[only], line, text);
        }
        self.any_date += u64::from(!fits.is_empty());
        if fits.is_empty() {
            keep_first(&mut self.no_date, line, text);
        }
        self.short_dates += u64::from(dates::is_short(text));
        let with_unit = numbers::unit(text);
        if let Some((_, unit)) = with_unit.filter(|(number, _)| numbers::is_number(number)) {
            *self.units.entry(unit.to_string()).or_default() += 1;
        }
        keep_first(if numbers::is_code(text) { &mut self.code } else { &mut self.other }, line, text);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.values == 0
    }

    /// Whether all values are numbers.
    pub(crate) fn is_numeric(&self) -> bool {
        self.values > 0 && self.values == self.points.max(self.commas) + self.typed
    }
}

fn keep_first(example: &mut Example, line: u64, text: &str) {
    example.get_or_insert_with(|| (line, shortened(text)));
}

/// Returns the beginning of a value, in one line.
pub(crate) fn shortened(text: &str) -> String {
    let start: String =
        text.chars().take(EXAMPLE_MAX).map(|character| if character == '\n' { ' ' } else { character }).collect();
    if start.len() < text.len() { start + ".." } else { start }
}

/// Infers the types of all columns. Adds a warning for values that stay as they are although they look like something else.
pub(crate) fn infer_kinds(
    columns: &[ColumnStats],
    names: &[String],
    options: &Options,
    are_commas_separators: bool,
    warnings: &mut Vec<String>,
) -> Result<Vec<Kind>, Error> {
    if options.as_text {
        return Ok(vec![Kind::Text; columns.len()]);
    }
    let file_formats = FileFormats::of(columns, options);
    let mut kinds = Vec::new();
    for (column, name) in columns.iter().zip(names) {
        let kind = match column {
            column if column.is_empty() || (column.literals > 0 && column.typed > 0) => Kind::Any,
            // Most values are dates, and one format fits all of these.
            column if column.any_date * 2 > column.values && column.dates.contains(&column.any_date) => {
                Kind::Date(date(column, name, &file_formats)?)
            }
            column => number(column, name, &file_formats, are_commas_separators, warnings)?,
        };
        warn(column, name, kind, warnings);
        kinds.push(kind);
    }
    Ok(kinds)
}

/// How the whole file, or the user, resolves ambiguous numbers and dates.
struct FileFormats {
    decimal: Option<Decimal>,
    /// Whether the user has said that there are numbers with decimals.
    has_decimals: bool,
    date: Option<DateFormat>,
}

impl FileFormats {
    fn of(columns: &[ColumnStats], options: &Options) -> FileFormats {
        // Only columns with numbers count: 3.1 may also be a chapter.
        let has = |example: fn(&ColumnStats) -> &Example| {
            columns.iter().any(|column| column.is_numeric() && example(column).is_some())
        };
        let decimal = match (has(|column| &column.only_point), has(|column| &column.only_comma)) {
            (true, false) => Some(Decimal::Point),
            (false, true) => Some(Decimal::Comma),
            _ => None,
        };
        let [day, month] = [DateFormat::DayFirst, DateFormat::MonthFirst].map(|date_format| {
            let index = DATE_FORMATS.iter().position(|known| *known == date_format).expect("all are in the list");
            columns.iter().any(|column| column.only_date[index].as_ref().is_some_and(|(_, text)| !text.contains('.')))
        });
        let date = match (day, month) {
            (true, false) => Some(DateFormat::DayFirst),
            (false, true) => Some(DateFormat::MonthFirst),
            _ => None,
        };
        let has_decimals = options.decimal.is_some();
        FileFormats { decimal: options.decimal.or(decimal), has_decimals, date: options.dates.or(date) }
    }
}

fn date(column: &ColumnStats, name: &str, file_formats: &FileFormats) -> Result<DateFormat, Error> {
    let fits = |index: &usize| column.dates[*index] == column.any_date;
    let fitting: Vec<DateFormat> = (0..DATE_FORMATS.len()).filter(fits).map(|index| DATE_FORMATS[index]).collect();
    match (fitting.as_slice(), file_formats.date) {
        ([only], _) => Ok(*only),
        (several, Some(chosen)) if several.contains(&chosen) => Ok(chosen),
        _ => Err(Error::unusable(format!(
            "column {name}: the dates may begin with the day or with the month; --dates dmy or --dates mdy decides"
        ))),
    }
}

fn number(
    column: &ColumnStats,
    name: &str,
    file_formats: &FileFormats,
    are_commas_separators: bool,
    warnings: &mut Vec<String>,
) -> Result<Kind, Error> {
    let numbers = column.points.max(column.commas) + column.typed;
    // A few words among numbers, such as n/a, don't turn the numbers into texts. Codes do: 007 would lose its zeros.
    if column.code.is_some() || numbers * 2 <= column.values {
        return Ok(Kind::Text);
    }
    let decimal = match (&column.only_point, &column.only_comma, &column.ambiguous) {
        (Some(_), Some(_), _) if file_formats.decimal.is_none() => return Ok(Kind::Text),
        (Some(_), None, _) => Decimal::Point,
        (None, Some(_), _) => Decimal::Comma,
        (.., None) => file_formats.decimal.unwrap_or(Decimal::Point),
        (.., Some((line, text))) => match file_formats.decimal {
            Some(decimal) => decimal,
            // In a file with commas between values, numbers usually have a point.
            None if are_commas_separators && !text.contains(',') => Decimal::Point,
            None => {
                return Err(Error::unusable(format!(
                    "line {line}: column {name} has {text}, which may have decimals or thousands; --decimal point or --decimal \
                     comma decides"
                )));
            }
        },
    };
    // Prices such as 1.50 and 2.25 are numbers, but versions such as 1.1 and 1.10 aren't: they would be equal.
    let decimals = &column.decimals[decimal as usize];
    let is_like_version = decimals.are_mixed && !file_formats.has_decimals;
    if let Some((line, text)) = decimals.ends_with_zero.as_ref().filter(|_| is_like_version) {
        let shorter = text.trim_end_matches('0');
        warnings.push(format!(
            "column {name} stays text: as numbers, {text} in line {line} and {shorter} would be the same; --decimal point or \
             --decimal comma makes numbers"
        ));
        return Ok(Kind::Text);
    }
    let has_fractions = column.has_fractions || decimals.count.is_some();
    Ok(if has_fractions { Kind::Number(decimal) } else { Kind::Integer(decimal) })
}

/// Warns of values that are stored as they are, but may mean something else.
fn warn(column: &ColumnStats, name: &str, kind: Kind, warnings: &mut Vec<String>) {
    if let (Kind::Integer(_) | Kind::Number(_), Some((line, text))) = (kind, &column.other) {
        warnings.push(format!("line {line}: column {name} has numbers, but here '{text}', which stays text"));
    }
    if let (Kind::Date(_), Some((line, text))) = (kind, &column.no_date)
        && kind != Kind::Date(DateFormat::Iso)
    {
        warnings.push(format!("line {line}: column {name} has dates, but here '{text}', which stays text"));
    }
    if kind == Kind::Text && column.any_date == column.values {
        warnings.push(format!("column {name} stays text: its dates are spelled in different ways"));
    }
    if kind == Kind::Text && column.short_dates == column.values {
        warnings.push(format!("column {name} stays text: the years of its dates have only two digits"));
    }
    if let (Kind::Text, Some((unit, _))) = (kind, column.units.iter().find(|(_, count)| **count == column.values)) {
        warnings.push(format!("column {name} stays text, because its numbers have a unit: {unit}"));
    }
    if column.texts == column.values && column.texts > 0 {
        warnings.push(format!("column {name} stays text: its numbers are in quotes"));
    }
    if column.days == column.values && column.values > 0 && is_name_of_date(name) {
        warnings.push(format!("column {name} has numbers that may be days; save them as dates to get dates"));
    }
    if let Some((line, text)) = &column.spaces {
        warnings
            .push(format!("line {line}: '{text}' in column {name} has spaces around it, which belong to the value"));
    }
    if let Some((line, text)) = &column.no_break_space {
        warnings
            .push(format!("line {line}: '{text}' in column {name} has a no-break space, which isn't equal to a space"));
    }
}

fn is_name_of_date(name: &str) -> bool {
    let name = name.to_lowercase();
    let words =
        ["date", "datum", "fecha", "day", "birth", "created", "updated", "joined", "since", "until", "start", "end"];
    words.iter().any(|word| name.contains(word)) || name.ends_with("_at")
}
