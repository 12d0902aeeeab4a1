//! Judges a column by its own values: are they numbers, dates or texts?
//!
//! A value is converted only if no other reading explains the column. Otherwise it stays as it is written, with a warning. If there is
//! no such plain reading, as for `01/02/2024`, the file is refused, and the message names the option that decides.

use std::collections::BTreeMap;

use super::cell::{Cell, Form, Value};
use super::convert::{Affinity, Plan, base64};
use super::dates::{self, DATE_FORMATS, DateFormat};
use super::layout::Layout;
use super::numbers::{self, Decimal};
use super::options::{Options, Target};
use super::tally::{Seen, Tally};

/// Words for a number that is missing, or none.
const NO_NUMBERS: &str = "na n/a #n/a nan null none nil - -- . ? inf -inf infinity -infinity";

/// Number of different texts in a file that are remembered, to find those that differ only in their padding.
const REMEMBERED_MAX: usize = 50_000;

/// What a value may show.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Sign {
    /// Any value that isn't empty, with its form, and one that is.
    Value,
    Filled(Form),
    Empty(Form),
    /// `\N`, or the text that the user has named for NULL.
    Null,
    Base64,
    /// So many spaces come before the value, or some after it (`None`).
    Padding(Option<u8>),
    /// A number with either separator, with only this one, or with another value for each.
    Number,
    Only(Decimal),
    Ambiguous,
    /// These are signs of a number that is read with this separator.
    Integer(Decimal),
    Fraction(Decimal),
    /// 3.0, which a NUMERIC column would make an integer.
    Whole(Decimal),
    Decimals(Decimal, u8),
    /// Programs write 3 as 3.0, but never 3.5 as 3.50.
    LastZero(Decimal),
    /// It has thousands separators, and whether its first group is short, as codes of equal parts aren't.
    Groups(Decimal, bool),
    /// No list of integers looks like it: `12,05` or `1.234,5`.
    NoList,
    Doubtful,
    Negative,
    /// A number of days since 1900, or a date such as 20240131.
    Day,
    NoNumber,
    Code,
    /// A date in any format, in this one, and not in this one.
    AnyDate,
    Date(DateFormat),
    NoDate(DateFormat),
    /// A text that looks like more. The text says why it stays.
    Hint(&'static str),
}

/// What the values of a column have in common, as far as they were read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stats {
    signs: Tally<Sign>,
    /// The sum of its numbers, and the last one.
    sum: f64,
    last: f64,
    /// Checksums of texts without and with their padding.
    texts: BTreeMap<u32, u32>,
    /// Whether two texts differ only in their padding, and whether that can't be known any more.
    has_twins: bool,
    has_forgotten: bool,
}

/// The file around the column `at`.
pub(crate) struct File<'a> {
    pub layout: &'a Layout,
    pub separator: Option<u8>,
    pub columns: &'a [Stats],
    pub at: usize,
}

/// A value that can't be read without the user, and why.
pub(crate) struct Question(Seen, &'static str);

impl Question {
    pub(crate) fn of(&self, column: &str) -> String {
        format!("line {}: column {column} has '{}', {}", self.0.line, self.0.example, self.1)
    }
}

impl Stats {
    /// Notes a cell of a row with so many `columns`.
    pub(crate) fn add(&mut self, line: u64, cell: &Cell, columns: usize) {
        let text = cell.bare();
        self.last = 0.0;
        let mut add = |sign, is_shown: bool| is_shown.then(|| self.signs.add(sign, line, || text.into())).is_some();
        if matches!(cell.form, Form::Plain | Form::Label) {
            let before = cell.text.len() - cell.text.trim_ascii_start().len();
            add(Sign::Padding(u8::try_from(before).ok().filter(|_| before + text.len() == cell.text.len())), true);
            let [bare, padded] = [text, &cell.text].map(|text| crc32c::crc32c(text.as_bytes()));
            self.has_twins |= self.texts.get(&bare).is_some_and(|known| *known != padded);
            self.has_forgotten |= self.texts.len() * columns >= REMEMBERED_MAX;
            self.texts.extend((!self.has_forgotten).then_some((bare, padded)));
        }
        if add(Sign::Empty(cell.form), text.is_empty()) || add(Sign::Null, cell.form == Form::Null) {
            return;
        }
        add(Sign::Value, true);
        add(Sign::Filled(cell.form), true);
        add(Sign::Base64, text.len().is_multiple_of(4) && cell.form != Form::Number && base64(text).is_some());
        let may_be = |decimal| cell.is_untyped() || (cell.form == Form::Number && decimal == Decimal::Point);
        let read = [Decimal::Point, Decimal::Comma]
            .map(|it| may_be(it).then(|| Some((it, numbers::read(text, it)?))).flatten());
        match &read {
            [Some((_, point)), Some((_, comma))] => add(Sign::Ambiguous, point.value != comma.value),
            [Some((only, _)), None] | [None, Some((only, _))] => add(Sign::Only(*only), cell.is_untyped()),
            [None, None] => {
                let formats: Vec<_> = dates::formats_of(text).collect();
                for format in DATE_FORMATS.iter().filter(|_| !formats.is_empty()) {
                    add(if formats.contains(format) { Sign::Date(*format) } else { Sign::NoDate(*format) }, true);
                }
                add(Sign::AnyDate, !formats.is_empty());
                let is_open = cell.is_untyped() || cell.form == Form::Number;
                add(Sign::Code, is_open && numbers::is_code(text));
                add(Sign::NoNumber, NO_NUMBERS.split(' ').any(|word| word.eq_ignore_ascii_case(text)));
                add(Sign::Hint("its numbers have a unit"), numbers::has_unit(text));
                add(Sign::Hint("the years of its dates have only two digits"), dates::is_short(text));
                add(Sign::Hint("the file has its numbers as texts"), !is_open && numbers::is_number(text));
                return;
            }
        };
        add(Sign::Number, true);
        for (decimal, number) in read.iter().rev().flatten() {
            let (decimals, is_real) = (number.decimals, matches!(number.value, Value::Real(_)));
            add(Sign::Fraction(*decimal), is_real && !(number.is_doubtful && cell.is_untyped()));
            add(Sign::Decimals(*decimal, decimals.len() as u8), cell.is_untyped() && !decimals.is_empty());
            add(Sign::LastZero(*decimal), cell.is_untyped() && decimals.len() > 1 && decimals.ends_with('0'));
            add(Sign::Groups(*decimal, number.first_group < 3), number.first_group > 0);
            let is_padded = decimals.len() > 1 && decimals.starts_with('0');
            add(Sign::NoList, *decimal == Decimal::Comma && is_real && (is_padded || number.first_group > 0));
            add(Sign::Doubtful, number.is_doubtful && cell.is_untyped());
            self.last = number.real();
            add(Sign::Negative, self.last < 0.0 && !number.is_doubtful);
            add(Sign::Whole(*decimal), is_real && self.last.fract() == 0.0 && decimals.len() < 2);
            if let Value::Integer(integer) = number.value {
                add(Sign::Integer(*decimal), true);
                let is_day = (20_000..60_000).contains(&integer) || (19_000_101..21_000_101).contains(&integer);
                add(Sign::Day, is_day && *decimal == Decimal::Point);
            }
        }
        self.sum += self.last;
    }

    /// Whether the last value is the sum of several others.
    pub(crate) fn ends_with_sum(&self) -> bool {
        self.count(Sign::Number) > 2 && (self.sum - 2.0 * self.last).abs() < self.last.abs() * 1e-6
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.has(Sign::Value)
    }

    fn has(&self, sign: Sign) -> bool {
        self.signs.get(sign).is_some()
    }

    fn count(&self, sign: Sign) -> u64 {
        self.signs.get(sign).map_or(0, |seen| seen.count)
    }

    fn ask<T>(&self, sign: Sign, why: &'static str) -> Result<T, Question> {
        Err(Question(self.signs.get(sign).expect("the caller has seen it").clone(), why))
    }

    /// Says why the column stays text, with the first value that shows `sign`.
    fn stays(&self, sign: Sign, why: &str) -> Option<String> {
        self.signs.get(sign).map(|seen| format!("stays text: {why} (line {}: {})", seen.line, seen.example))
    }

    /// Decides how the values are stored, in `target` or in a new column. Also returns a warning about all of them.
    pub(crate) fn judge(
        &self,
        options: &Options,
        target: Option<&Target>,
        file: &File<'_>,
    ) -> Result<(Plan, Option<String>), Question> {
        let affinity = target.map_or(Affinity::None, |target| Affinity::of(&target.kind));
        let values = self.count(Sign::Value);
        let texts = self.count(Sign::Filled(Form::Label)) + self.count(Sign::Filled(Form::Literal));
        let mut plan = Plan { affinity, is_as_written: options.as_text, ..Plan::default() };
        let mut doubt = None;
        plan.is_base64 = affinity == Affinity::Blob && values > 0 && self.count(Sign::Base64) == values;
        plan.is_base64 &= !options.as_text && self.count(Sign::Number) < values;
        if !options.as_text && !plan.is_base64 {
            let is_as_in_sqlite3 = options.is_exact && target.is_some() && options.dates.is_none();
            let has_dates = self.count(Sign::AnyDate) * 2 > values && !is_as_in_sqlite3;
            if has_dates {
                (plan.date, doubt) = self.date(options, texts > 0)?;
            }
            if affinity != Affinity::Text && self.has(Sign::Number) && (!has_dates || texts > 0) {
                (plan.decimal, doubt) = self.decimal(options, affinity, values - texts, file)?;
            }
            let hint = self.signs.all().find(|(sign, seen)| matches!(sign, Sign::Hint(_)) && seen.count == values);
            if let Some((sign @ Sign::Hint(why), _)) = hint.filter(|_| target.is_none()) {
                doubt = self.stays(sign, why);
            }
        }
        let bools = self.count(Sign::Filled(Form::Bool));
        plan.has_bools =
            !options.as_text && (affinity.is_for_numbers() || !self.has(Sign::Number)) && affinity != Affinity::Text;
        plan.kind = match plan.decimal {
            _ if options.as_text => "TEXT",
            // A column without a type keeps whatever it gets.
            _ if values == 0 => "",
            None if bools == values => "INTEGER",
            None if bools == 0 => "TEXT",
            _ if bools + texts > 0 || self.has(Sign::Code) => "",
            Some(decimal) if !self.has(Sign::Fraction(decimal)) => "INTEGER",
            Some(decimal) if !self.has(Sign::Integer(decimal)) => "REAL",
            Some(decimal) if self.has(Sign::Whole(decimal)) => "",
            _ => "NUMERIC",
        };
        let is_numeric = plan.decimal.is_some() || affinity.is_for_numbers();
        let is_even = self.signs.all().filter(|(sign, _)| matches!(sign, Sign::Padding(_))).count() == 1
            && !self.has(Sign::Padding(None));
        let may_merge = self.has_twins || (self.has_forgotten && !is_even);
        plan.trims = is_numeric || plan.date.is_some() || !(may_merge || options.as_text || options.is_exact);
        // NULL and the empty text are told apart wherever the file does that. But Python writes `""` for a missing number if it quotes
        // all texts, or if the line would be empty.
        let Layout { marks_texts, quoted_names, .. } = file.layout;
        let quotes_nulls =
            !marks_texts || (is_numeric && texts == 0 && quoted_names.contains(&file.at) != (file.columns.len() == 1));
        let is_required = target.is_some_and(|target| target.is_not_null) && affinity == Affinity::Text;
        plan.keeps_quotes = is_required
            || (!is_numeric && (options.as_text || options.is_exact))
            || self.has(Sign::Empty(Form::Plain))
            || !quotes_nulls;
        plan.keeps_nothing =
            (!is_numeric && self.has(Sign::Null) && options.null.is_empty() && options.nulls.is_empty())
                || (is_required && options.is_exact);
        Ok((plan, doubt))
    }

    /// Returns the format of a column that has mostly dates.
    fn date(&self, options: &Options, are_texts: bool) -> Result<(Option<DateFormat>, Option<String>), Question> {
        let fitting: Vec<_> = DATE_FORMATS.iter().copied().filter(|format| !self.has(Sign::NoDate(*format))).collect();
        let has_order = self.has(Sign::Date(DateFormat::DayFirst)) || self.has(Sign::Date(DateFormat::MonthFirst));
        Ok(match (options.dates, &fitting[..]) {
            (_, [DateFormat::Iso]) => (None, None),
            (Some(given), _) if has_order && !fitting.contains(&given) => {
                return self.ask(Sign::NoDate(given), "which is no date in the order that --dates names");
            }
            (Some(given), _) if has_order => (Some(given), None),
            (None, _) if are_texts => {
                (None, self.stays(Sign::AnyDate, "the file has its dates as texts; --dates converts them"))
            }
            (_, []) => (None, self.stays(Sign::AnyDate, "its dates are spelled in different ways")),
            (_, [only]) => (Some(*only), None),
            _ => {
                return self.ask(
                    Sign::AnyDate,
                    "which may begin with the day or with the month; --dates dmy or --dates mdy decides",
                );
            }
        })
    }

    /// Returns the decimal separator if the column has numbers. `open` is the number of values that the file doesn't call texts.
    fn decimal(
        &self,
        options: &Options,
        affinity: Affinity,
        open: u64,
        file: &File<'_>,
    ) -> Result<(Option<Decimal>, Option<String>), Question> {
        use Decimal::{Comma, Point};
        let is_declared = affinity.is_for_numbers();
        let (numbers, text) = (self.count(Sign::Number), |sign, why| Ok((None, self.stays(sign, why))));
        let has_fractions = self.has(Sign::Fraction(Point)) || self.has(Sign::Fraction(Comma));
        if self.has(Sign::Filled(Form::Number)) {
            return Ok((Some(Point), None));
        }
        // A few words among numbers don't make them texts. Codes do: 007 would lose its zeros.
        let is_minority = (numbers + self.count(Sign::NoNumber)) * 2 <= open;
        let doubtful = (!has_fractions && !self.has(Sign::Negative)).then_some(Sign::Doubtful);
        match [Sign::Code].into_iter().chain(doubtful).find(|sign| self.has(*sign)) {
            Some(Sign::Doubtful) if is_declared && options.decimal.is_none() => {
                return self.ask(Sign::Doubtful, "which may be a code; --decimal says that it is a number");
            }
            _ if is_declared => {}
            Some(sign) if has_fractions => return text(sign, "as a number, a value would lose something"),
            None if is_minority && has_fractions => return text(Sign::Number, "only some of its values are numbers"),
            None if !is_minority => {}
            _ => return Ok((None, None)),
        }
        let is_european = file.separator == Some(b';');
        let others_have =
            |decimal| file.columns.iter().any(|it| it.has(Sign::Only(decimal)) && it.has(Sign::Fraction(decimal)));
        let decimal = match (options.decimal, self.has(Sign::Only(Point)), self.has(Sign::Only(Comma))) {
            (Some(given), ..) => {
                let other = Sign::Only(if given == Point { Comma } else { Point });
                return match self.count(other) {
                    0 => Ok((Some(given), None)),
                    wrong if wrong == numbers && !is_declared => text(other, "its numbers don't fit --decimal"),
                    _ => self.ask(other, "which is no number with the separator that --decimal names"),
                };
            }
            (_, true, true) if is_declared => {
                return self.ask(Sign::Only(Comma), "but other numbers there have a decimal point");
            }
            (_, true, true) => return text(Sign::Only(Comma), "it has decimal points and commas"),
            (_, true, false) => Point,
            (_, false, true) if is_european || is_declared || self.has(Sign::NoList) => Comma,
            (_, false, true) => {
                return text(Sign::Only(Comma), "its values may be lists or codes; --decimal comma makes numbers");
            }
            // Other columns never cause a conversion, but may cast doubt on the plain reading.
            _ => match self.signs.get(Sign::Ambiguous).map(|seen| seen.example.contains(',')) {
                Some(has_comma)
                    if has_comma
                        || (affinity == Affinity::Integer && (file.separator != Some(b',') || self.has(Sign::LastZero(Point))))
                        // No program writes both 1.000 and 950 with a decimal point.
                        || (self.has(Sign::LastZero(Point)) && self.has(Sign::Integer(Point)))
                        || (is_european && !others_have(Point))
                        || (file.separator != Some(b',') && others_have(Comma)) =>
                {
                    return self.ask(
                        Sign::Ambiguous,
                        "which may have decimals or thousands; --decimal point or --decimal comma decides",
                    );
                }
                _ => Point,
            },
        };
        let lengths =
            self.signs.all().filter(|(sign, _)| matches!(sign, Sign::Decimals(of, _) if *of == decimal)).count();
        if !is_declared && lengths > 1 && !self.has(Sign::Negative) && self.has(Sign::LastZero(decimal)) {
            return text(
                Sign::LastZero(decimal),
                "as numbers, versions such as 1.1 and 1.10 would be the same; --decimal makes numbers",
            );
        }
        if !is_declared
            && self.has(Sign::Groups(decimal, false))
            && !self.has(Sign::Groups(decimal, true))
            && !self.has(Sign::Fraction(decimal))
        {
            return text(Sign::Groups(decimal, false), "its groups of digits may be codes; --decimal makes numbers");
        }
        Ok((Some(decimal), None))
    }

    /// Returns a warning if a column with the name of a date has numbers that may be days.
    pub(crate) fn doubt_days(&self, name: &str) -> Option<String> {
        let words = "date datum fecha day birth created updated joined since until start end";
        let is_for_dates = words.split(' ').any(|word| name.to_lowercase().contains(word)) || name.ends_with("_at");
        (is_for_dates && self.has(Sign::Day) && self.count(Sign::Day) == self.count(Sign::Value))
            .then(|| format!("column {name} has numbers that may be days; save them as dates to get dates"))
    }
}
