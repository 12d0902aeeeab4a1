//! Converts a cell according to the plan for its column. The result is exactly the value that the database will store:
//! a value that SQLite's type affinity would change is refused.

use super::blobs::{self, Notation};
use super::cell::{Cell, Form, Value};
use super::dates::{self, DateFormat};
use super::numbers::{self, Decimal};
use super::tally::Tally;

/// SQLite's type affinity of a column, refined by what the name of the declared type suggests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Affinity {
    /// The column is new, or has no declared type.
    #[default]
    None,
    Blob,
    Text,
    Integer,
    Real,
    Numeric,
    /// This type and those below aren't meant for numbers. SQLite still gives them numeric affinity, so it converts
    /// strings that look like numbers.
    Boolean,
    Date,
    /// A time, with or without a date.
    Time,
    Other,
}

/// A remark in the report on how some values of a column are converted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Note {
    Change(&'static str),
    /// A conversion that the user may not expect.
    Doubt(&'static str),
}

/// Whether a date of a sheet is stored with the time 00:00:00. All dates of a column get the same form, because dates
/// are compared as strings, and `2024-02-01` would sort before `2024-02-01 00:00:00`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Midnight {
    #[default]
    Omitted,
    Written,
}

/// How the values of a column are stored.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Plan {
    /// The type for a new column.
    pub kind: &'static str,
    pub affinity: Affinity,
    /// The decimal separator; `None` if numbers stay strings. Likewise, `date` is `None` if dates stay as they are
    /// written.
    pub decimal: Option<Decimal>,
    pub date: Option<DateFormat>,
    /// Whether `true` and `false` become 1 and 0.
    pub has_bools: bool,
    /// Whether words such as `t` and `no` also become 1 and 0.
    pub has_truth_words: bool,
    pub blobs: Option<Notation>,
    pub midnight: Midnight,
    /// Whether every quoted value is a string.
    pub quotes_mark_texts: bool,
    /// Whether an option or the column's type turns values into numbers although the file marks them as strings.
    pub reads_texts_as_numbers: bool,
    pub is_as_written: bool,
    pub trims: bool,
    /// Whether `""` is stored as the empty string instead of NULL. `keeps_nothing` says the same about an empty value
    /// without quotes.
    pub keeps_quotes: bool,
    pub keeps_nothing: bool,
}

/// The spellings of false and true that PostgreSQL accepts. Spreadsheets use some of them too.
const TRUTH_WORDS: [[&str; 5]; 2] = [["f", "false", "n", "no", "off"], ["t", "true", "y", "yes", "on"]];

impl Affinity {
    /// Source: SQLite, "Datatypes", 3.1.
    pub(crate) fn of(kind: &str) -> Affinity {
        let has = |words: &str| words.split(' ').any(|word| kind.to_ascii_uppercase().contains(word));
        let kinds = [
            ("INT", Self::Integer),
            ("CHAR CLOB TEXT", Self::Text),
            ("BLOB", Self::Blob),
            ("REAL FLOA DOUB", Self::Real),
            ("NUM DEC", Self::Numeric),
            ("BOOL", Self::Boolean),
            ("TIME", Self::Time),
            ("DATE", Self::Date),
        ];
        let other = if kind.is_empty() { Self::None } else { Self::Other };
        kinds.into_iter().find(|(words, _)| has(words)).map_or(other, |(_, affinity)| affinity)
    }

    pub(crate) fn is_for_numbers(self) -> bool {
        matches!(self, Self::Integer | Self::Real | Self::Numeric)
    }

    /// Whether SQLite converts a string that looks like a number to a number.
    fn converts_texts(self) -> bool {
        !matches!(self, Self::None | Self::Blob | Self::Text)
    }
}

impl Plan {
    /// Returns the value to store for `cell`, and records any conversion in `notes`. The error says why the value can't
    /// be stored.
    pub(crate) fn convert(&self, cell: &Cell, line: u64, notes: &mut Tally<Note>) -> Result<Value, &'static str> {
        let form = if self.quotes_mark_texts && cell.form == Form::Quoted && !cell.text.is_empty() {
            Form::Literal
        } else {
            cell.form
        };
        let text = if self.trims { cell.bare() } else { &cell.text };
        let (value, change) = self.value(form, text)?;
        let is_same = match &value {
            Value::Null => cell.text.is_empty() && form != Form::Quoted,
            Value::Text(stored) => *stored == cell.text || form == Form::Date,
            _ => change.is_none(),
        };
        if !is_same {
            let quote =
                if cell.text.is_empty() || text != cell.text || matches!(value, Value::Text(_)) { "'" } else { "" };
            let has_only_spaces = text.is_empty() && !cell.text.is_empty() && form != Form::Null;
            let note = change.filter(|_| !has_only_spaces).unwrap_or(Note::Doubt("spaces around values are dropped"));
            notes.add(note, line, || format!("{quote}{}{quote} → {}", cell.text, value.literal()));
        }
        if let Some(doubt) = self.check(form, &value)? {
            notes.add(Note::Doubt(doubt), line, || value.literal());
        }
        Ok(value)
    }

    /// Returns the value that `text` stands for, and how its spelling changes.
    fn value(&self, form: Form, text: &str) -> Result<(Value, Option<Note>), &'static str> {
        let changed = |value, what| Ok((value, Some(Note::Change(what))));
        let is_kept =
            if form == Form::Quoted { self.keeps_quotes } else { self.keeps_nothing || form == Form::Literal };
        if form == Form::Null || (text.is_empty() && !is_kept) {
            return changed(Value::Null, "NULL");
        }
        if let Some(notation) = self.blobs {
            let bytes = blobs::read(text, notation).ok_or("which isn't written as --blobs says")?;
            let what = if notation == Notation::Hex { "hex becomes a BLOB" } else { "base64 becomes a BLOB" };
            return changed(Value::Blob(bytes), what);
        }
        if (self.has_truth_words || (self.has_bools && form == Form::Bool))
            && let Some(truth) =
                TRUTH_WORDS.iter().position(|words| words.iter().any(|word| word.eq_ignore_ascii_case(text)))
        {
            let what = "true and false become 1 and 0";
            // If the file marks the word as a string, it may be an export of a column that really has this string, so
            // the user is warned.
            let note = if form == Form::Literal { Note::Doubt(what) } else { Note::Change(what) };
            return Ok((Value::Integer(truth as i64), Some(note)));
        }
        let decimal = match form {
            Form::Number => self.decimal.and(Some(Decimal::Point)),
            _ => self.decimal.filter(|_| form.is_untyped() || (form.is_text() && self.reads_texts_as_numbers)),
        };
        if let Some(number) = decimal.and_then(|decimal| numbers::read(text, decimal)) {
            let what = match () {
                () if form == Form::Number || number.is_spelled_as_stored(text) => return Ok((number.value, None)),
                () if text.ends_with(['-', ')']) => "brackets or a last minus make numbers negative",
                () if number.first_group > 0 => "thousands separators are dropped",
                () if text.contains(',') => "the comma is decimal",
                () => "numbers lose their spelling",
            };
            return changed(number.value, what);
        }
        if form == Form::Date && dates::has_iso_date(text) {
            let date = text.trim_end_matches(dates::MIDNIGHT);
            let time = if self.midnight == Midnight::Written && !date.contains(' ') { dates::MIDNIGHT } else { "" };
            return Ok((Value::Text(format!("{date}{time}")), None));
        }
        match self.date.and_then(|format| dates::read(text, format)).filter(|date| date != text) {
            Some(date) => changed(Value::Text(date), "dates are rewritten"),
            None => Ok((Value::Text(text.into()), None)),
        }
    }

    /// Fails if `value` doesn't fit the column's type, or if SQLite would change it there. Returns a warning if the
    /// value can be stored, but is unusual for the type.
    fn check(&self, form: Form, value: &Value) -> Result<Option<&'static str>, &'static str> {
        let text = match (value, self.affinity) {
            (Value::Integer(integer), Affinity::Real) if *integer as f64 as i128 != i128::from(*integer) => {
                return Err("which the table's column for floating-point numbers would round");
            }
            (Value::Real(real), Affinity::Integer) if real.fract() != 0.0 => {
                return Ok(Some("it is for integers, but gets fractions"));
            }
            (Value::Text(text), _) => text,
            _ => return Ok(None),
        };
        let is_for_numbers = self.affinity.is_for_numbers();
        if self.affinity.converts_texts() && numbers::is_number_for_sqlite(text) {
            let number = numbers::read(text.trim(), Decimal::Point).filter(|number| !number.is_doubtful);
            let number = number.filter(|number| is_for_numbers || number.value.literal() == *text);
            let number = number.ok_or("which would lose something as a number, and the table's column makes it one; import it into a TEXT column")?;
            let doubt = (!form.is_untyped()).then_some("the table makes numbers of texts");
            return Ok(self.check(form, &number.value)?.or(doubt));
        }
        Ok(match () {
            () if is_for_numbers && form.is_untyped() && !self.is_as_written && !text.is_empty() => {
                return Err(
                    "but the table's column is for numbers; --null makes such a text NULL, and --text stores it",
                );
            }
            () if self.has_truth_words && form.is_untyped() && !text.is_empty() => {
                return Err(
                    "but the table's column is for true and false; --null makes such a text NULL, and --text stores it",
                );
            }
            () if self.affinity == Affinity::Boolean && !self.is_as_written => {
                Some("it gets texts, which SQLite takes for false")
            }
            () if form == Form::Number && !self.is_as_written && self.affinity != Affinity::Text => {
                Some("numbers with too many digits stay texts")
            }
            () if form.is_text() && (is_for_numbers || self.decimal.is_some()) && numbers::is_number(text) => {
                Some("numbers that the file calls texts stay texts, and sort after the others; --decimal makes numbers")
            }
            () if is_for_numbers || self.decimal.is_some() => {
                Some("texts stay among its numbers, and sort after them; --null makes one NULL")
            }
            () if self.date.is_some() && !dates::is_readable(text) => Some("other texts stay among its dates"),
            () if self.is_as_written => None,
            () if matches!(self.affinity, Affinity::Date | Affinity::Time) && !dates::is_readable(text) => {
                Some("it is for dates or times, but gets texts that SQLite's functions don't understand")
            }
            () if dates::has_unreadable_time(text) => Some("SQLite's functions don't understand its times"),
            () if text.trim_matches(' ') != text => Some("spaces around values are kept"),
            () => (!text.is_ascii() && text.contains('\u{a0}')).then_some("a no-break space isn't equal to a space"),
        })
    }
}
