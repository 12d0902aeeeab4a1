//! Numbers as people and spreadsheets write them: `1234.5`, `1,234.5`, `1.234,5` and `1 234,5`.

use super::cell::Value;

/// The decimal separator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Decimal {
    Point,
    Comma,
}

/// How SQLite writes infinity.
const INFINITY: &str = "9.0e+999";

/// A number, and how it was written.
#[derive(Debug, PartialEq)]
pub(crate) struct Number<'a> {
    pub value: Value,
    /// The digits after the separator, unless there is an exponent.
    pub decimals: &'a str,
    /// Number of digits before the first thousands separator; 0: there is none.
    pub first_group: usize,
    /// Whether it may as well be a code or an ordinal: `+49301`, `12E4`, `3.`, `2-` or `-0`.
    pub is_doubtful: bool,
}

impl Number<'_> {
    /// Whether `text`, from which this number was read, is also how SQLite shows it.
    pub(crate) fn is_spelled_as_stored(&self, text: &str) -> bool {
        // Up to 15 digits survive the conversion, so short numbers need not be formatted to compare them.
        let is_plain = text.len() <= 15
            && text.strip_prefix('-').unwrap_or(text).starts_with(|first: char| first.is_ascii_digit())
            && text.bytes().skip(1).all(|byte| byte.is_ascii_digit() || byte == b'.')
            && self.first_group == 0
            && !self.is_doubtful;
        match self.value {
            Value::Integer(_) if is_plain => true,
            Value::Real(real) if is_plain && real.abs() >= 1e-4 => {
                self.decimals == "0" || !self.decimals.ends_with('0')
            }
            _ => self.value.literal() == text,
        }
    }

    pub(crate) fn real(&self) -> f64 {
        match self.value {
            Value::Integer(integer) => integer as f64,
            Value::Real(real) => real,
            _ => 0.0,
        }
    }
}

/// Parses a number. Returns `None` if `text` isn't a number, or would lose information as a number, like `007` or a
/// value with more digits than SQLite keeps.
#[inline]
pub(crate) fn read(text: &str, decimal: Decimal) -> Option<Number<'_>> {
    if !text.starts_with(|first| matches!(first, '0'..='9' | '-' | '+' | '.' | '(' | '\u{2212}')) {
        return None;
    }
    read_plain(text, decimal).unwrap_or_else(|| read_any(text, decimal))
}

/// The fast path of [`read`], for the formats that nearly all numbers have, such as `-12` and `3.50`. It allocates no
/// memory. Returns `None` if [`read_any`] has to decide, and `Some(None)` if `text` certainly isn't a number.
fn read_plain(text: &str, decimal: Decimal) -> Option<Option<Number<'_>>> {
    let bare = text.strip_prefix('-').unwrap_or(text);
    let (whole, rest) = bare.split_at(bare.bytes().take_while(u8::is_ascii_digit).count());
    if whole.is_empty() || bare.len() > 15 || (whole.starts_with('0') && (whole.len() > 1 || bare.len() < text.len())) {
        return None;
    }
    let plain = |value, decimals| Some(Some(Number { value, decimals, first_group: 0, is_doubtful: false }));
    match (rest.as_bytes(), decimal) {
        ([], _) => plain(Value::Integer(text.parse().ok()?), ""),
        ([b'.', ..], Decimal::Point) if are_digits(&rest[1..]) => plain(Value::Real(text.parse().ok()?), &rest[1..]),
        // Neither is a number: a point separates thousands only before three digits, and the second pattern matches
        // dates and times.
        ([b'.', _] | [b'.', _, _], Decimal::Comma) | ([b'-' | b'/' | b':', _, ..], _) => Some(None),
        _ => None,
    }
}

fn read_any(text: &str, decimal: Decimal) -> Option<Number<'_>> {
    // Accounting programs write -3.50 as 3.50- or (3.50). But (3) may be a footnote.
    let in_brackets = text.strip_prefix('(').and_then(|it| it.strip_suffix(')')).filter(|it| it.contains(['.', ',']));
    let negative = text.strip_prefix(['-', '\u{2212}']).or(text.strip_suffix('-')).or(in_brackets);
    let (sign, bare) = negative.map_or(("", text.strip_prefix('+').unwrap_or(text)), |bare| ("-", bare));
    let (point, group) = if decimal == Decimal::Point { ('.', ',') } else { (',', '.') };
    let (digits, exponent) = bare.split_once(['e', 'E']).map_or((bare, None), |(digits, it)| (digits, Some(it)));
    let (whole, fraction) = digits.split_once(point).map_or((digits, None), |(whole, it)| (whole, Some(it)));
    let (whole, first_group) = ungrouped(whole, group)?;
    let decimals = fraction.unwrap_or_default();
    let is_padded = whole.len() > 1 && whole.starts_with('0');
    if !are_digits(&format!("{whole}{decimals}")) || is_padded || (whole.is_empty() && decimal == Decimal::Comma) {
        return None;
    }
    if fraction.is_none() && exponent.is_none() {
        let integer = format!("{sign}{whole}").parse().ok()?;
        let is_doubtful = text.starts_with('+') || text.ends_with('-') || (integer == 0 && negative.is_some());
        return Some(Number { value: Value::Integer(integer), decimals, first_group, is_doubtful });
    }
    let real: f64 = format!("{sign}{whole}.{decimals}e{}", exponent.unwrap_or("0")).parse().ok()?;
    if !(is_exact(real, format!("{whole}{decimals}").trim_matches('0')) || bare == INFINITY) {
        return None;
    }
    let is_doubtful = decimals.is_empty() && exponent.is_none_or(|exponent| !exponent.starts_with(['+', '-']));
    Some(Number {
        value: Value::Real(real),
        decimals: if exponent.is_some() { "" } else { decimals },
        first_group,
        is_doubtful,
    })
}

/// Whether a program could have printed `real` with these significant `digits`. If so, storing `real` loses nothing.
fn is_exact(real: f64, digits: &str) -> bool {
    let significant = |written: String| written.split('e').next().unwrap_or_default().replace(['-', '.'], "");
    // SQLite rounds twice: to 18 digits, and then to 17.
    let as_sqlite = || significant(format!("{real:.17e}")).parse().map(|all: u64| ((all + 5) / 10).to_string());
    (real.is_normal() && digits.len() <= 15)
        || digits.is_empty()
        || significant(format!("{real:e}")) == digits
        || (digits.len() < 800 && significant(format!("{real:.*e}", digits.len() - 1)) == digits)
        || as_sqlite().is_ok_and(|written| written == digits)
}

/// Whether a text is a number with either decimal separator.
pub(crate) fn is_number(text: &str) -> bool {
    read(text, Decimal::Point).is_some() || read(text, Decimal::Comma).is_some()
}

/// Removes the thousands separators: a comma or a point, a space, or the Swiss apostrophe. A number has only one kind.
/// Also returns the length of the first group.
fn ungrouped(whole: &str, group: char) -> Option<(String, usize)> {
    let Some(sign) = whole.chars().find(|sign| !sign.is_ascii_digit()) else { return Some((whole.into(), 0)) };
    let groups: Vec<&str> =
        [' ', '\u{a0}', '\u{202f}', '\'', '\u{2019}', group].contains(&sign).then(|| whole.split(sign).collect())?;
    let is_address =
        sign == '.' && groups.len() == 4 && groups.iter().all(|it| !it.starts_with('0') && it.parse::<u8>().is_ok());
    let are_thousands = (1..=3).contains(&groups[0].len()) && groups[1..].iter().all(|it| it.len() == 3);
    (are_thousands && !is_address).then(|| (groups.concat(), groups[0].len()))
}

fn are_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether SQLite converts this string to a number in a numeric column.
pub(crate) fn is_number_for_sqlite(text: &str) -> bool {
    let text = text.trim_matches(|it: char| it.is_ascii_whitespace() || it == '\x0b');
    let is_digit = |sign: char| sign.is_ascii_digit() || sign == '.';
    text.trim_start_matches(['+', '-']).starts_with(is_digit) && text.ends_with(is_digit) && text.parse::<f64>().is_ok()
}

/// Whether a string that [`read`] has rejected consists of digits and punctuation, like a postal code, a phone number,
/// an IP address, a list or a long id.
pub(crate) fn is_code(text: &str) -> bool {
    let is_part = |it: char| matches!(it, '0'..='9' | '+' | '-' | ' ' | '/' | '(' | ')' | '.' | ',');
    let is_footnote = text.starts_with('(') && text.len() <= 5;
    (text.chars().all(is_part) && text.contains(|it: char| it.is_ascii_digit()) && !is_footnote)
        || is_number_for_sqlite(text)
}

/// Whether a value is a number with a unit, such as `$3.50` or `12 kg`.
pub(crate) fn has_unit(text: &str) -> bool {
    let is_digit = |character: char| character.is_ascii_digit();
    let Some((start, end)) = text.find(is_digit).zip(text.rfind(is_digit)) else { return false };
    let before = text[..start].trim_matches([' ', '-', '\u{a0}']);
    let after = text[end + 1..].trim();
    let unit = if before.is_empty() { after } else { before };
    let is_id = before.ends_with(char::is_alphabetic) && !text[..start].ends_with(' ');
    let is_one = before.is_empty() != after.is_empty() && unit.chars().count() <= 4 && !unit.contains(['/', ':', '#']);
    is_one && !is_id && is_number(&text[start..=end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_numbers() {
        for (text, point, comma) in [
            ("0", "0", "0"),
            ("-12", "-12", "-12"),
            ("12-", "-12", "-12"),
            ("(3.50)", "-3.5", ""),
            ("(3)", "", ""),
            ("-12-", "", ""),
            ("\u{2212}12", "-12", "-12"),
            ("9223372036854775807", "9223372036854775807", "9223372036854775807"),
            ("9223372036854775808", "", ""),
            ("3.50", "3.5", ""),
            ("3,50", "", "3.5"),
            ("1.234", "1.234", "1234"),
            ("1,234", "1234", "1.234"),
            ("0.123", "0.123", ""),
            ("1,234.5", "1234.5", ""),
            ("1.234.567,25", "", "1234567.25"),
            ("1 234,5", "", "1234.5"),
            ("1\u{a0}234\u{a0}567", "1234567", "1234567"),
            ("1'234.50", "1234.5", ""),
            ("3.50E+00", "3.5", ""),
            ("4.93E+12", "4930000000000.0", ""),
            ("7,5E-01", "", "0.75"),
            ("12E4", "120000.0", "120000.0"),
            ("12e999", "", ""),
            ("1.5e+999", "", ""),
            ("007", "", ""),
            ("01.5", "", ""),
            ("+1.5", "1.5", ""),
            ("0.12345678901234567", "", ""),
            ("0.30000000000000004", "0.30000000000000004", ""),
            ("1.000000000000000056e-01", "0.1", ""),
            ("-34.430735573029097", "-34.4307355730291", ""),
            ("1e-400", "", ""),
            ("-9.0e+999", "-9.0e+999", ""),
            ("192.168.100.200", "", ""),
            ("1.300.100.200", "", "1300100200"),
            ("1.", "1.0", ""),
            (".5", "0.5", ""),
            (".", "", ""),
            ("1e", "", ""),
            ("12,34,567", "", ""),
            ("1.9.2", "", ""),
            ("12 34", "", ""),
            ("NaN", "", ""),
            ("", "", ""),
        ] {
            let got = [Decimal::Point, Decimal::Comma]
                .map(|decimal| read(text, decimal).map_or(String::new(), |it| it.value.literal()));
            assert_eq!(got, [point, comma], "{text}");
        }
    }

    #[test]
    fn the_fast_reader_agrees_with_the_general_one() {
        let signs = ["", "0", "7", "123", ".", ",", "-", ":", "e"];
        for choice in 0..signs.len().pow(5) {
            let text: String = (0..5).map(|place| signs[choice / signs.len().pow(place) % signs.len()]).collect();
            for decimal in [Decimal::Point, Decimal::Comma] {
                let number = read(&text, decimal);
                assert_eq!(number, read_any(&text, decimal), "{text}");
                if let Some(number) = number {
                    assert_eq!(number.is_spelled_as_stored(&text), number.value.literal() == text, "{text}");
                }
            }
        }
    }

    #[test]
    fn units_beside_numbers() {
        assert!(["$3.50", "-3,50 €", "12 kg", "95%", "EUR 5"].into_iter().all(has_unit));
        assert!(!["12", "a 12 b", "chapter 12", "A12"].into_iter().any(has_unit));
    }
}
