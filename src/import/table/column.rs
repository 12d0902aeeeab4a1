//! Decides how a column is stored: as numbers, dates, booleans, BLOBs or strings.
//!
//! The order of precedence is: the user's options, the declared type of an existing column, what the file declares
//! about its values, and only then a guess. Each decision is made for the whole column. A guess converts values only if
//! the column can't be interpreted in another way; otherwise the values are stored as they are written, with a warning.
//! If there are two interpretations and both need a conversion, as for `01/02/2024`, the file is refused, and the
//! message names the option with which the user can choose.

use super::blobs::Notation;
use super::cell::Form;
use super::convert::{Affinity, Midnight, Plan};
use super::dates::DateFormat;
use super::layout::Layout;
use super::numbers::Decimal;
use super::options::{Options, Target};
use super::stats::{Property, Readings, Sign, Stats};
use super::tally::Seen;

/// Explanations for a column that stays text although all of its values look like something else.
const HINTS: [(Property, &str); 4] = [
    (Property::PrefixedHex, "its values may be BLOBs; --blobs hex decodes them"),
    (Property::Unit, "its numbers have a unit"),
    (Property::ShortYear, "the years of its dates have only two digits"),
    (Property::NumberAsText, "the file has its numbers as texts"),
];

/// What is known about the whole file while the column with the index `at` is judged.
pub(super) struct File<'a> {
    pub layout: &'a Layout,
    pub separator: Option<u8>,
    pub is_json: bool,
    /// Whether the file writes NULL as `\N`. An empty value then stands for the empty string.
    pub spells_null: bool,
    pub columns: &'a [Readings],
    pub at: usize,
}

/// An ambiguous value on which the user has to decide, and the explanation for the error message.
pub(super) struct Question(Seen, &'static str);

/// A decision about a column, and a warning about all of its values.
type Decision<T> = Result<(Option<T>, Option<String>), Question>;

impl Question {
    pub(super) fn of(&self, column: &str) -> String {
        format!("line {}: column {column} has '{}', {}", self.0.line, self.0.example, self.1)
    }
}

/// Decides how the values of a column are stored. `target` is the existing column that gets them, or `None` for a new
/// column. Also returns a warning about the values, if there is one.
pub(super) fn judge(
    options: &Options,
    target: Option<&Target>,
    file: &File<'_>,
) -> Result<(Plan, Option<String>), Question> {
    let readings = &file.columns[file.at];
    let affinity = target.map_or(Affinity::None, |target| Affinity::of(&target.kind));
    let mut plan = Plan { affinity, is_as_written: options.as_text, ..Plan::default() };
    let mut stats = readings.declared();
    let mut doubt = None;
    plan.quotes_mark_texts = readings.has_marks();
    if !options.as_text {
        (plan.blobs, doubt) = stats.blobs(options, target.map(|_| affinity))?;
    }
    if !options.as_text && plan.blobs.is_none() {
        if overrides_marks(readings, options, affinity, file) {
            plan.decimal = readings.open.decimal(options, affinity, readings.open.values(), file)?.0;
            plan.reads_texts_as_numbers = plan.decimal.is_some();
        }
        if plan.reads_texts_as_numbers {
            stats = &readings.open;
        } else {
            doubt = stats.dates_or_numbers(&mut plan, options, target, file)?.or(doubt);
        }
        if let Some((_, why)) = HINTS.iter().find(|(property, _)| stats.all_have(*property) && target.is_none()) {
            let remedy = if readings.open.has_separators() { "; --decimal makes numbers" } else { "" };
            doubt = stats.values.as_ref().map(|first| stays(first, &format!("{why}{remedy}")));
        }
    }
    plan.has_bools = !options.as_text
        && affinity != Affinity::Text
        && (affinity.is_for_numbers() || affinity == Affinity::Boolean || !stats.has(Sign::Number));
    plan.has_truth_words = affinity == Affinity::Boolean && !options.as_text && !options.is_exact;
    plan.midnight = match (stats.has(Sign::DateWithTime(false)), stats.has(Sign::DateWithTime(true))) {
        (false, true) if affinity == Affinity::Date => Midnight::Omitted,
        (false, false) => Midnight::Omitted,
        _ => Midnight::Written,
    };
    plan.kind = stats.kind(&plan);
    stats.plan_empty_values(&mut plan, options, target, file);
    Ok((plan, doubt))
}

/// Whether `--decimal` or the column's declared type turns values into numbers although the file marks them as strings.
fn overrides_marks(readings: &Readings, options: &Options, affinity: Affinity, file: &File<'_>) -> bool {
    if !readings.has_marks() || !readings.open.has(Sign::Number) || affinity == Affinity::Text {
        return false;
    }
    if options.decimal.is_some() {
        // The option only says what the separators in a number mean. It doesn't apply to a column without separators,
        // such as one of postal codes.
        return affinity.is_for_numbers() || readings.open.has_separators();
    }
    // SQLite keeps a string such as '1,2' even in a numeric column, and an export of that column must be imported
    // unchanged. But if the column has a string that SQLite would have converted to a number, the file can't be such an
    // export.
    let may_be_export =
        (file.is_json || file.separator == Some(b',')) && !readings.declared().has(Sign::NumberForSqlite);
    affinity.is_for_numbers() && !may_be_export
}

/// Says why a column stays text, with an example.
fn stays(seen: &Seen, why: &str) -> String {
    format!("stays text: {why} (line {}: {})", seen.line, seen.example)
}

impl Stats {
    fn ask<T>(&self, sign: Sign, why: &'static str) -> Result<T, Question> {
        Err(Question(self.signs.get(sign).expect("the caller has seen it").clone(), why))
    }

    /// Says why the column stays text, with the first value that shows `sign`.
    fn stays(&self, sign: Sign, why: &str) -> Option<String> {
        self.signs.get(sign).map(|seen| stays(seen, why))
    }

    /// Number of values that can't be numbers, because the file declares them as strings or dates.
    fn texts(&self) -> u64 {
        [Form::Label, Form::Literal, Form::Date].into_iter().map(|form| self.count(Sign::Filled(form))).sum()
    }

    /// Whether a number of the column has a decimal or a thousands separator.
    fn has_separators(&self) -> bool {
        self.signs.all().any(|(sign, _)| matches!(sign, Sign::Decimals(..) | Sign::Groups(..)))
    }

    /// Returns the type of a new column that is stored by `plan`.
    fn kind(&self, plan: &Plan) -> &'static str {
        let bools = self.count(Sign::Filled(Form::Bool));
        match plan.decimal {
            _ if plan.is_as_written => "TEXT",
            _ if plan.blobs.is_some() => "BLOB",
            // A column without a declared type never converts the values that are written to it later.
            _ if self.values() == 0 => "",
            None if bools == self.values() => "INTEGER",
            None if bools == 0 => "TEXT",
            _ if bools + self.texts() > 0 || self.has(Sign::Code) => "",
            Some(decimal) if !self.has(Sign::Fraction(decimal)) => "INTEGER",
            Some(decimal) if !self.has(Sign::Integer(decimal)) => "REAL",
            Some(decimal) if self.has(Sign::Whole(decimal)) => "",
            _ => "NUMERIC",
        }
    }

    /// Decides whether values are trimmed, and whether an empty value is NULL or the empty string.
    fn plan_empty_values(&self, plan: &mut Plan, options: &Options, target: Option<&Target>, file: &File<'_>) {
        let is_numeric = plan.decimal.is_some() || plan.affinity.is_for_numbers() || plan.has_truth_words;
        let keeps_texts = options.as_text || options.is_literal();
        plan.trims = is_numeric || plan.date.is_some() || plan.blobs.is_some() || !(self.may_merge() || keeps_texts);
        // If the file distinguishes NULL from the empty string, so does the import. The exception is Python, which
        // writes `""` for a missing number if it quotes all strings, or if the line would otherwise be empty.
        let Layout { marks_texts, quoted_names, .. } = file.layout;
        let quotes_nulls = !marks_texts
            || (is_numeric && self.texts() == 0 && quoted_names.contains(&file.at) != (file.columns.len() == 1));
        let is_required = target.is_some_and(|target| target.is_not_null) && plan.affinity == Affinity::Text;
        plan.keeps_quotes =
            is_required || (!is_numeric && keeps_texts) || self.has(Sign::Empty(Form::Plain)) || !quotes_nulls;
        // In a CSV file, `\N` may be an ordinary string, so finding it in one column says nothing about the other
        // columns.
        let is_affected = options.escapes.is_some() || file.separator == Some(b'\t') || self.has(Sign::SpelledNull);
        plan.keeps_nothing = (!is_numeric && file.spells_null && is_affected) || (is_required && options.is_exact);
    }

    /// Returns the notation if the column has BLOBs. `affinity` is `None` for a new column.
    fn blobs(&self, options: &Options, affinity: Option<Affinity>) -> Decision<Notation> {
        let Some(first) = &self.values else { return Ok((None, None)) };
        if affinity != Some(Affinity::Blob) {
            // Without a declared type, `--blobs` applies only to the columns whose values all have a prefix such as
            // `0x`.
            let is_meant =
                affinity.is_none_or(|affinity| affinity == Affinity::None) && self.all_have(Property::PrefixedHex);
            return Ok((options.blobs.filter(|notation| *notation == Notation::Hex && is_meant), None));
        }
        let are_numbers = self.count(Sign::Number) == first.count;
        let ask = |why| Err(Question(first.clone(), why));
        match (options.blobs, self.all_have(Property::Hex), self.all_have(Property::Base64)) {
            (Some(Notation::Text), ..) => Ok((None, None)),
            (Some(given), ..) => Ok((Some(given), None)),
            (None, false, false) if are_numbers => Ok((None, None)),
            (None, false, false) => {
                Ok((None, Some(stays(first, "it is for BLOBs, but its values aren't all hex or all base64"))))
            }
            (None, true, true) => {
                ask("which may be hex or base64; --blobs hex, --blobs base64 or --blobs text decides")
            }
            (None, ..) if are_numbers => {
                ask("which may be a number or bytes; --blobs hex, --blobs base64 or --blobs text decides")
            }
            (None, true, false) => Ok((Some(Notation::Hex), None)),
            (None, false, true) => Ok((Some(Notation::Base64), None)),
        }
    }

    /// Sets the format of the column's dates, or the decimal separator of its numbers. Returns a warning.
    fn dates_or_numbers(
        &self,
        plan: &mut Plan,
        options: &Options,
        target: Option<&Target>,
        file: &File<'_>,
    ) -> Result<Option<String>, Question> {
        let is_as_in_sqlite3 = options.is_exact && target.is_some() && options.dates.is_none();
        let has_dates = self.count(Sign::AnyDate) * 2 > self.values() && !is_as_in_sqlite3;
        let mut doubt = None;
        if has_dates {
            (plan.date, doubt) = self.date(options, plan.affinity)?;
        }
        if plan.affinity != Affinity::Text && self.has(Sign::Number) && (!has_dates || self.texts() > 0) {
            (plan.decimal, doubt) = self.decimal(options, plan.affinity, self.values() - self.texts(), file)?;
        }
        Ok(doubt)
    }

    /// Returns the format of a column that has mostly dates or times, if these have to be rewritten.
    fn date(&self, options: &Options, affinity: Affinity) -> Decision<DateFormat> {
        let has_order = [DateFormat::DayFirst, DateFormat::MonthFirst]
            .iter()
            .any(|format| self.first_date(*format, true).is_some());
        let is_declared = matches!(affinity, Affinity::Date | Affinity::Time);
        // SQLite doesn't enforce a format in a date column. An export of such a column may therefore have dates in any
        // format, and must be imported unchanged.
        let are_texts = self.has(Sign::Filled(Form::Literal)) || (self.has(Sign::Filled(Form::Label)) && !is_declared);
        let text = |sign, why| Ok((None, self.stays(sign, why)));
        match (options.dates, &self.date_formats()[..]) {
            _ if !self.has(Sign::Unreadable) => Ok((None, None)),
            (Some(given), _) if has_order => match self.first_date(given, false) {
                Some(other) => Err(Question(other.clone(), "which is no date in the order that --dates names")),
                None => Ok((Some(given), None)),
            },
            (None, _) if are_texts => text(Sign::Unreadable, "the file has its dates as texts; --dates converts them"),
            (None, [DateFormat::Clock]) if self.has(Sign::BareClock) && !is_declared => text(
                Sign::BareClock,
                "its values may be times, which SQLite's functions don't understand; --dates converts them",
            ),
            (_, []) => text(Sign::AnyDate, "its dates are spelled in different ways"),
            (_, [only]) => Ok((Some(*only), None)),
            _ => self.ask(
                Sign::AnyDate,
                "which may begin with the day or with the month; --dates dmy or --dates mdy decides",
            ),
        }
    }

    /// Returns the decimal separator if the column has numbers. `open` is the number of values that the file doesn't
    /// declare as strings.
    fn decimal(&self, options: &Options, affinity: Affinity, open: u64, file: &File<'_>) -> Decision<Decimal> {
        use Decimal::{Comma, Point};
        let is_declared = affinity.is_for_numbers() || affinity == Affinity::Boolean;
        let numbers = self.count(Sign::Number);
        let text = |sign, why| Ok((None, self.stays(sign, why)));
        let has_fractions = self.has(Sign::Fraction(Point)) || self.has(Sign::Fraction(Comma));
        let has_untyped = self.has(Sign::Filled(Form::Plain)) || self.has(Sign::Filled(Form::Quoted));
        if self.has(Sign::Filled(Form::Number)) && !has_untyped {
            return Ok((Some(Point), None));
        }
        // A column stays numeric if it has a few words among its numbers. It becomes text if it has codes, because 007
        // would lose its zeros as a number.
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
        let others_have = |decimal| {
            let mut others = file.columns.iter().map(Readings::declared);
            others.any(|other| other.has(Sign::Only(decimal)) && other.has(Sign::Fraction(decimal)))
        };
        let others_prove_commas =
            file.columns.iter().any(|other| other.open.has(Sign::NoList) && other.open.has(Sign::Only(Comma)));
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
            // In a file with decimal commas, 10.2020 is more likely a month than a number. As a number, it would lose
            // its last zero.
            (_, true, false) if others_prove_commas && !is_declared && self.has(Sign::LastZero(Point)) => {
                return text(Sign::LastZero(Point), "other columns have decimal commas, so its values may be codes");
            }
            (_, true, false) => Point,
            (_, false, true) if is_european || is_declared || self.has(Sign::NoList) => Comma,
            (_, false, true) => {
                return text(Sign::Only(Comma), "its values may be lists or codes; --decimal comma makes numbers");
            }
            // All values are valid with both separators. Other columns never decide for a conversion here, but they can
            // make the default, the decimal point, so doubtful that the user is asked.
            _ => match self.signs.get(Sign::Ambiguous).map(|seen| seen.example.contains(',')) {
                Some(has_comma)
                    if has_comma
                        || (affinity == Affinity::Integer && (file.separator != Some(b',') || self.has(Sign::LastZero(Point))))
                        // A program that uses a decimal point wouldn't write both 1.000 and 950 in one column.
                        || (self.has(Sign::LastZero(Point)) && self.has(Sign::Integer(Point)))
                        || (is_european && !others_have(Point))
                        || others_prove_commas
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
        if !is_declared && !self.has(Sign::Negative) && self.may_collide(decimal) {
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

    /// Returns a warning if the column's name suggests dates, and all its values are integers that may stand for dates.
    pub(super) fn doubt_days(&self, name: &str) -> Option<String> {
        let words = "date datum fecha day birth created updated joined since until start end";
        let is_for_dates = words.split(' ').any(|word| name.to_lowercase().contains(word)) || name.ends_with("_at");
        (is_for_dates && self.has(Sign::Day) && self.count(Sign::Day) == self.values())
            .then(|| format!("column {name} has numbers that may be days; save them as dates to get dates"))
    }
}
