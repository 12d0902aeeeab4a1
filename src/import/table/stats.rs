//! Collects statistics on the values of a column. [`super::column`] uses them to decide how the column is stored.

use std::collections::BTreeMap;

use super::blobs::{self, Notation};
use super::cell::{Cell, Form, Value};
use super::dates::{self, DATE_FORMATS, DateFormat};
use super::numbers::{self, Decimal, Number};
use super::spellings::Spellings;
use super::tally::{Seen, Tally};

/// Words that stand for a missing number.
const NO_NUMBERS: [&str; 15] =
    ["na", "n/a", "#n/a", "nan", "null", "none", "nil", "-", "--", ".", "?", "inf", "-inf", "infinity", "-infinity"];

/// Maximum number of distinct strings in a file that are remembered, to find strings that differ only in the spaces
/// around them. As many fractions are remembered.
const REMEMBERED_MAX: usize = 50_000;

/// An observation about a single value. [`Stats`] counts how many values of a column show each sign.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sign {
    /// A value of this form that is neither empty nor NULL.
    Filled(Form),
    Empty(Form),
    /// `\N`, or a string that the user has declared to mean NULL.
    SpelledNull,
    /// The number of spaces before the value. `None`: there are spaces after it.
    Padding(Option<u8>),
    /// A number with either decimal separator.
    Number,
    /// A value that is a number only if it is read with this decimal separator.
    Only(Decimal),
    /// A number whose value depends on the decimal separator, such as `1,234`.
    Ambiguous,
    /// An integer, if it is read with this decimal separator. The next six signs depend on the separator in the same
    /// way.
    Integer(Decimal),
    Fraction(Decimal),
    /// A whole number with a fraction, such as 3.0, which a NUMERIC column would turn into an integer.
    Whole(Decimal),
    /// The number has digits after the separator.
    Decimals(Decimal),
    /// The decimals end with a zero. Programs write 3 as 3.0, but never 3.5 as 3.50.
    LastZero(Decimal),
    /// The number has thousands separators. The flag says that its first group is shorter than the others, which
    /// distinguishes it from a code with groups of equal length.
    Groups(Decimal, bool),
    /// It has a decimal comma, and can't be a list of integers: `12,05` or `1.234,5`.
    NoList,
    /// See [`Number::is_doubtful`].
    Doubtful,
    Negative,
    /// An integer that may be a number of days since 1900, or a date such as 20240131.
    Day,
    /// One of [`NO_NUMBERS`].
    NoNumber,
    /// See [`numbers::is_code`].
    Code,
    /// A string that SQLite itself would convert to a number in a numeric column.
    NumberForSqlite,
    /// A date or a time in any format.
    AnyDate,
    /// A date that is valid in these formats, with one bit for each.
    Date(u8),
    /// A date or a time that SQLite's functions don't understand.
    Unreadable,
    /// See [`dates::is_bare_clock`].
    BareClock,
    /// A date of a sheet that has a time. The flag says that the time is midnight.
    DateWithTime(bool),
}

/// A property of a value that matters only if all values of the column have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Property {
    Hex,
    PrefixedHex,
    Base64,
    Unit,
    ShortYear,
    NumberAsText,
}

/// What the values of a column have in common, as far as they were read.
#[derive(Clone, Debug)]
pub(super) struct Stats {
    pub signs: Tally<Sign>,
    /// The first value that is neither empty nor NULL, and the number of such values.
    pub values: Option<Seen>,
    /// The properties that all values so far have. For most columns the list is empty after the first value, so later
    /// values needn't be tested.
    common: Vec<Property>,
    /// The sum of the column's numbers, and the number in the last row.
    sum: f64,
    last: f64,
    /// Maps the checksum of each trimmed string to the checksum of the string with its spaces.
    texts: BTreeMap<u32, u32>,
    /// Whether two strings differ only in the spaces around them.
    has_twins: bool,
    /// Whether there were too many strings to remember, so that `has_twins` may be false by mistake.
    has_forgotten: bool,
    /// How the fractions are written, if they are read with a point, and with a comma.
    spellings: [Spellings; 2],
}

/// The statistics of a column under two interpretations: one ignores what quotes and cell types declare, and the other
/// respects it.
///
/// Both are collected because the choice is made for the whole column, and therefore only after its last row.
#[derive(Clone, Debug, Default)]
pub(super) struct Readings {
    /// The statistics if any value may be a number, even one that the file marks as a string.
    pub open: Stats,
    /// The statistics if every quoted value is a string. `None` as long as they are the same as `open`.
    marked: Option<Box<Stats>>,
    /// Whether the file marks any value of this column as a string.
    has_marks: bool,
}

impl Readings {
    /// Notes a cell. `columns` is the width of the file. `quotes_may_mark` is false if the file quotes every value.
    pub(super) fn add(&mut self, line: u64, cell: &Cell, columns: usize, quotes_may_mark: bool) {
        let (open, marked) = match cell.form {
            form if cell.text.is_empty() => (form, form),
            Form::Quoted if quotes_may_mark => (Form::Quoted, Form::Literal),
            Form::Literal => (Form::Quoted, Form::Literal),
            Form::Label => (Form::Plain, Form::Label),
            form => (form, form),
        };
        self.has_marks |= cell.form.is_text() && !cell.text.is_empty();
        if open != marked || self.marked.is_some() {
            self.marked.get_or_insert_with(|| self.open.clone().into()).add(line, marked, cell, columns);
        }
        self.open.add(line, open, cell, columns);
    }

    pub(super) fn has_marks(&self) -> bool {
        self.has_marks
    }

    /// Returns the statistics that respect what the file declares.
    pub(super) fn declared(&self) -> &Stats {
        self.marked.as_deref().filter(|_| self.has_marks).unwrap_or(&self.open)
    }
}

impl Default for Stats {
    fn default() -> Self {
        use Property::{Base64, Hex, NumberAsText, PrefixedHex, ShortYear, Unit};
        Stats {
            signs: Tally::default(),
            values: None,
            common: vec![Hex, PrefixedHex, Base64, Unit, ShortYear, NumberAsText],
            sum: 0.0,
            last: 0.0,
            texts: BTreeMap::new(),
            has_twins: false,
            has_forgotten: false,
            spellings: Default::default(),
        }
    }
}

impl Stats {
    /// Notes `cell` as if it had the given `form`.
    fn add(&mut self, line: u64, form: Form, cell: &Cell, columns: usize) {
        let text = cell.bare();
        self.last = 0.0;
        if matches!(form, Form::Plain | Form::Label) {
            self.add_padding(line, cell, columns);
        }
        if text.is_empty() {
            return self.signs.add(Sign::Empty(form), line, String::new);
        }
        if form == Form::Null {
            return self.signs.add(Sign::SpelledNull, line, String::new);
        }
        self.values.get_or_insert_with(|| Seen::new(line, text)).count += 1;
        let mut add = |sign| self.signs.add(sign, line, || text.into());
        add(Sign::Filled(form));
        let read = |decimal| match form {
            Form::Number => numbers::read(text, Decimal::Point),
            _ if form.is_untyped() => numbers::read(text, decimal),
            _ => None,
        };
        let numbers = [read(Decimal::Point), read(Decimal::Comma)];
        let is_number = numbers.iter().any(Option::is_some);
        if is_number {
            self.last = number_signs(&numbers, form, &mut add);
            self.sum += self.last;
            for (spellings, number) in self.spellings.iter_mut().zip(&numbers) {
                if let Some(number) = number
                    && form.is_untyped()
                {
                    spellings.add(number.real(), number.decimals, REMEMBERED_MAX / columns.max(1));
                }
            }
        } else {
            text_signs(text, form, &mut add);
        }
        if !self.common.is_empty() {
            self.drop_properties(text, form, is_number);
        }
    }

    /// Drops the common properties that this value lacks.
    fn drop_properties(&mut self, text: &str, form: Form, is_number: bool) {
        self.common.retain(|property| match property {
            Property::Hex => form != Form::Number && blobs::read(text, Notation::Hex).is_some(),
            Property::PrefixedHex => blobs::is_prefixed_hex(text),
            Property::Base64 => form != Form::Number && blobs::read(text, Notation::Base64).is_some(),
            Property::Unit => !is_number && numbers::has_unit(text),
            Property::ShortYear => dates::is_short(text),
            Property::NumberAsText => form.is_text() && numbers::is_number(text),
        });
    }

    fn add_padding(&mut self, line: u64, cell: &Cell, columns: usize) {
        let text = cell.bare();
        let before = cell.text.len() - cell.text.trim_ascii_start().len();
        let padding = u8::try_from(before).ok().filter(|_| before + text.len() == cell.text.len());
        self.signs.add(Sign::Padding(padding), line, || text.into());
        if !self.has_forgotten {
            let [bare, padded] = [text, &cell.text].map(|text| crc32c::crc32c(text.as_bytes()));
            self.has_twins |= *self.texts.entry(bare).or_insert(padded) != padded;
            self.has_forgotten = self.texts.len() * columns >= REMEMBERED_MAX;
        }
    }

    /// Whether trimming might make two different values equal.
    pub(super) fn may_merge(&self) -> bool {
        let paddings = self.signs.all().filter(|(sign, _)| matches!(sign, Sign::Padding(_))).count();
        let is_even = paddings == 1 && !self.has(Sign::Padding(None));
        self.has_twins || (self.has_forgotten && !is_even)
    }

    /// Whether two different values might be the same number, as 1.1 and 1.10 are.
    pub(super) fn may_collide(&self, decimal: Decimal) -> bool {
        self.spellings[usize::from(decimal == Decimal::Comma)].may_collide()
    }

    /// Whether the last value is the sum of several others.
    pub(super) fn ends_with_sum(&self) -> bool {
        self.count(Sign::Number) > 2 && (self.sum - 2.0 * self.last).abs() < self.last.abs() * 1e-6
    }

    /// Number of values that are neither empty nor NULL.
    pub(super) fn values(&self) -> u64 {
        self.values.as_ref().map_or(0, |seen| seen.count)
    }

    pub(super) fn has(&self, sign: Sign) -> bool {
        self.signs.get(sign).is_some()
    }

    pub(super) fn count(&self, sign: Sign) -> u64 {
        self.signs.get(sign).map_or(0, |seen| seen.count)
    }

    /// Whether the column has values, and all of them have `property`.
    pub(super) fn all_have(&self, property: Property) -> bool {
        self.values.is_some() && self.common.contains(&property)
    }

    /// Returns the first date that is valid in `format`, or with `is_valid` false, the first one that isn't.
    pub(super) fn first_date(&self, format: DateFormat, is_valid: bool) -> Option<&Seen> {
        let is_meant = |sign: &Sign| matches!(sign, Sign::Date(formats) if (formats & format.bit() != 0) == is_valid);
        self.signs.all().filter(|(sign, _)| is_meant(sign)).map(|(_, seen)| seen).min_by_key(|seen| seen.line)
    }

    /// Returns the formats in which all dates of the column are valid.
    pub(super) fn date_formats(&self) -> Vec<DateFormat> {
        DATE_FORMATS.into_iter().filter(|format| self.first_date(*format, false).is_none()).collect()
    }
}

/// Reports the signs of a value that is a number with a decimal point, with a decimal comma, or with both. Returns the
/// number.
fn number_signs([point, comma]: &[Option<Number<'_>>; 2], form: Form, add: &mut impl FnMut(Sign)) -> f64 {
    add(Sign::Number);
    let mut add_if = |is_shown: bool, sign| {
        if is_shown {
            add(sign);
        }
    };
    match (point, comma) {
        (Some(point), Some(comma)) => add_if(point.value != comma.value, Sign::Ambiguous),
        _ => add_if(true, Sign::Only(if point.is_some() { Decimal::Point } else { Decimal::Comma })),
    }
    for (decimal, number) in [(Decimal::Point, point), (Decimal::Comma, comma)] {
        let Some(number) = number else { continue };
        let decimals = number.decimals;
        let is_doubtful = number.is_doubtful && form.is_untyped();
        add_if(is_doubtful, Sign::Doubtful);
        add_if(number.first_group > 0, Sign::Groups(decimal, number.first_group < 3));
        add_if(number.real() < 0.0 && !number.is_doubtful, Sign::Negative);
        if let Value::Integer(integer) = number.value {
            add_if(true, Sign::Integer(decimal));
            let is_day = (20_000..60_000).contains(&integer) || (19_000_101..21_000_101).contains(&integer);
            add_if(is_day && decimal == Decimal::Point, Sign::Day);
            continue;
        }
        add_if(!is_doubtful, Sign::Fraction(decimal));
        add_if(decimals.len() < 2 && number.real().fract() == 0.0, Sign::Whole(decimal));
        if form.is_untyped() {
            add_if(!decimals.is_empty(), Sign::Decimals(decimal));
            add_if(decimals.len() > 1 && decimals.ends_with('0'), Sign::LastZero(decimal));
            let is_padded = decimals.len() > 1 && decimals.starts_with('0');
            add_if(decimal == Decimal::Comma && (is_padded || number.first_group > 0), Sign::NoList);
        }
    }
    point.as_ref().or(comma.as_ref()).map_or(0.0, Number::real)
}

/// Reports the signs of a value that isn't a number.
fn text_signs(text: &str, form: Form, add: &mut impl FnMut(Sign)) {
    let formats = dates::formats_of(text);
    if formats != 0 {
        add(Sign::AnyDate);
        add(Sign::Date(formats));
        if !dates::is_readable(text) {
            add(Sign::Unreadable);
        }
        if dates::is_bare_clock(text) {
            add(Sign::BareClock);
        }
        if form == Form::Date && formats == DateFormat::Iso.bit() && text.contains(' ') {
            add(Sign::DateWithTime(text.ends_with(dates::MIDNIGHT)));
        }
    }
    if form.is_text() && numbers::is_number_for_sqlite(text) {
        add(Sign::NumberForSqlite);
    }
    if (form.is_untyped() || form == Form::Number) && numbers::is_code(text) {
        add(Sign::Code);
    }
    let may_be_missing = text.starts_with(['n', 'N', 'i', 'I', '#', '-', '.', '?']);
    if may_be_missing && NO_NUMBERS.iter().any(|word| word.eq_ignore_ascii_case(text)) {
        add(Sign::NoNumber);
    }
}
