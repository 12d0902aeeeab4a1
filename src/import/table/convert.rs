//! Converts a cell by the plan for its column. The result is what the database has afterwards: a value that SQLite's affinity would
//! change is refused.

use base64::prelude::{BASE64_STANDARD, Engine};

use super::cell::{Cell, Form, Value};
use super::dates::{self, DateFormat};
use super::numbers::{self, Decimal};
use super::tally::Tally;

/// What a column of the database does with a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Affinity {
    /// It is new, or has no type.
    #[default]
    None,
    Blob,
    Text,
    Integer,
    Real,
    Numeric,
    /// Its type, such as DATE, isn't one of numbers. SQLite makes them of texts all the same.
    Other,
}

/// What happens to some values of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Note {
    Change(&'static str),
    /// The user may not expect this.
    Doubt(&'static str),
}

/// How the values of a column are stored.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Plan {
    /// The type for a new column.
    pub kind: &'static str,
    pub affinity: Affinity,
    /// `None`: numbers stay texts. The same for dates.
    pub decimal: Option<Decimal>,
    pub date: Option<DateFormat>,
    /// Whether `true` and `false` become 1 and 0.
    pub has_bools: bool,
    pub is_base64: bool,
    pub is_as_written: bool,
    pub trims: bool,
    /// Whether `""` is the empty text instead of NULL, and whether nothing at all is.
    pub keeps_quotes: bool,
    pub keeps_nothing: bool,
}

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
        ];
        let other = if kind.is_empty() { Self::None } else { Self::Other };
        kinds.into_iter().find(|(words, _)| has(words)).map_or(other, |(_, affinity)| affinity)
    }

    pub(crate) fn is_for_numbers(self) -> bool {
        matches!(self, Self::Integer | Self::Real | Self::Numeric)
    }
}

impl Plan {
    /// Returns the value of `cell`, and adds what has happened to it to `notes`. The error says why it can't be stored.
    pub(crate) fn convert(&self, cell: &Cell, line: u64, notes: &mut Tally<Note>) -> Result<Value, &'static str> {
        let text = if self.trims { cell.bare() } else { &cell.text };
        let number = self
            .decimal
            .filter(|_| cell.is_untyped() || cell.form == Form::Number)
            .and_then(|it| numbers::read(text, it));
        let is_kept = if cell.form == Form::Quoted {
            self.keeps_quotes
        } else {
            self.keeps_nothing || cell.form == Form::Literal
        };
        let (value, change) = match (cell.form, number) {
            (Form::Null, _) => (Value::Null, "NULL"),
            _ if text.is_empty() && !is_kept => (Value::Null, "NULL"),
            _ if self.is_base64 => (Value::Blob(base64(text).unwrap_or_default()), "base64 becomes a BLOB"),
            (Form::Bool, _) if self.has_bools => {
                (Value::Integer((text == "true").into()), "true and false become 1 and 0")
            }
            (_, Some(number)) if text.ends_with(['-', ')']) => {
                (number.value, "brackets or a last minus make numbers negative")
            }
            (_, Some(number)) if number.first_group > 0 => (number.value, "thousands separators are dropped"),
            (_, Some(number)) if text.contains(',') => (number.value, "the comma is decimal"),
            (_, Some(number)) => (number.value, "numbers lose their spelling"),
            _ => match self.date.and_then(|format| dates::read(text, format)) {
                Some(date) => (Value::Text(date), "dates are rewritten"),
                None => (Value::Text(text.into()), "spaces around values are dropped"),
            },
        };
        let is_same = match &value {
            Value::Null => cell.text.is_empty() && cell.form != Form::Quoted,
            Value::Text(stored) => *stored == cell.text,
            value => cell.form == Form::Number || value.literal() == text,
        };
        if !is_same {
            let note = if change.starts_with("spaces") { Note::Doubt(change) } else { Note::Change(change) };
            let quote =
                if cell.text.is_empty() || text != cell.text || matches!(value, Value::Text(_)) { "'" } else { "" };
            notes.add(note, line, || format!("{quote}{}{quote} → {}", cell.text, value.literal()));
        }
        if let Some(doubt) = self.check(cell, &value)? {
            notes.add(Note::Doubt(doubt), line, || value.literal());
        }
        Ok(value)
    }

    /// Fails if the column contradicts `value`, or would change it. Returns why the user may not expect it there.
    fn check(&self, cell: &Cell, value: &Value) -> Result<Option<&'static str>, &'static str> {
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
        if (is_for_numbers || self.affinity == Affinity::Other) && numbers::is_number_for_sqlite(text) {
            let number = numbers::read(text.trim(), Decimal::Point).filter(|number| !number.is_doubtful);
            let number = number.filter(|number| is_for_numbers || number.value.literal() == *text);
            let number = number.ok_or("which would lose something as a number, and the table's column makes it one; import it into a TEXT column")?;
            let doubt = (!cell.is_untyped()).then_some("the table makes numbers of texts");
            return Ok(self.check(cell, &number.value)?.or(doubt));
        }
        Ok(match () {
            () if is_for_numbers && cell.is_untyped() && !self.is_as_written && !text.is_empty() => {
                return Err(
                    "but the table's column is for numbers; --null makes such a text NULL, and --text stores it",
                );
            }
            () if cell.form == Form::Number && !self.is_as_written && self.affinity != Affinity::Text => {
                Some("numbers with too many digits stay texts")
            }
            () if is_for_numbers || self.decimal.is_some() => {
                Some("texts stay among its numbers, and sort after them; --null makes one NULL")
            }
            () if self.date.is_some_and(|format| dates::read(cell.bare(), format).is_none()) => {
                Some("other texts stay among its dates")
            }
            () if self.is_as_written => None,
            () if text.trim_matches(' ') != text => Some("spaces around values are kept"),
            () => text.contains('\u{a0}').then_some("a no-break space isn't equal to a space"),
        })
    }
}

pub(crate) fn base64(text: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text).ok()
}
