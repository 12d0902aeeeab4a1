//! Numbers as people and spreadsheets write them: `1234.5`, `1,234.5`, `1.234,5` and `1 234,5`.

/// The decimal separator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decimal {
    Point,
    Comma,
}

/// SQLite keeps 15 digits of a fraction.
const FRACTION_MAX: usize = 16;

/// Reads a number, and returns it with a decimal point and without anything else, such as `1234.5`. `None`: this isn't a
/// number, or would lose something as one: `007` and `+49301` are codes.
pub(crate) fn read(text: &str, decimal: Decimal) -> Option<String> {
    // Accounting programs write -3.50 as 3.50- or (3.50). But (3) may be a footnote.
    let in_brackets =
        text.strip_prefix('(').and_then(|text| text.strip_suffix(')')).filter(|it| it.contains(['.', ',']));
    let negative = text.strip_prefix(['-', '\u{2212}']).or(text.strip_suffix('-')).or(in_brackets);
    let (text, is_negative) = negative.map_or((text, false), |text| (text, true));
    let (point, group) = match decimal {
        Decimal::Point => ('.', ','),
        Decimal::Comma => (',', '.'),
    };
    // Spreadsheets write 4.93E+12. A text such as 12E4 is rather a code.
    let (text, exponent) = match text.split_once(['e', 'E']) {
        Some((text, exponent)) => (text, Some(exponent)),
        None => (text, None),
    };
    let exponent = match exponent {
        Some(exponent) => exponent.strip_prefix(['+', '-']).filter(|digits| are_digits(digits)).and(Some(exponent))?,
        None => "",
    };
    let (whole, fraction) = text.split_once(point).map_or((text, None), |(whole, fraction)| (whole, Some(fraction)));
    let whole = ungrouped(whole, group)?;
    if !are_digits(&whole) || (whole.len() > 1 && whole.starts_with('0')) || !fraction.is_none_or(are_digits) {
        return None;
    }
    let sign = if is_negative { "-" } else { "" };
    let Some(fraction) = fraction.filter(|_| exponent.is_empty()) else {
        if !exponent.is_empty() {
            let number: f64 = format!("{sign}{whole}.{}e{exponent}", fraction.unwrap_or("0")).parse().ok()?;
            return Some(number.to_string()).filter(|_| number.is_finite());
        }
        let number = format!("{sign}{whole}");
        return number.parse::<i64>().is_ok_and(|it| it.to_string() == number).then_some(number);
    };
    (whole.len() + fraction.len() < FRACTION_MAX).then(|| format!("{sign}{whole}.{fraction}"))
}

/// Whether a text is a number with either decimal separator.
pub(crate) fn is_number(text: &str) -> bool {
    read(text, Decimal::Point).is_some() || read(text, Decimal::Comma).is_some()
}

/// Removes the thousands separators: a comma or a point, a space, or the Swiss apostrophe. A number has only one kind.
fn ungrouped(whole: &str, group: char) -> Option<String> {
    let Some(sign) = whole.chars().find(|sign| !sign.is_ascii_digit()) else { return Some(whole.into()) };
    if !matches!(sign, ' ' | '\u{a0}' | '\u{202f}' | '\'' | '\u{2019}') && sign != group {
        return None;
    }
    let mut groups = whole.split(sign);
    let first = groups.next().filter(|first| (1..=3).contains(&first.len()) && !first.starts_with('0'))?;
    let mut digits = first.to_string();
    for group in groups {
        digits += Some(group).filter(|group| group.len() == 3 && are_digits(group))?;
    }
    Some(digits)
}

fn are_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether a text has digits only, perhaps with punctuation between them, but would lose something as a number: a postal code, a
/// phone number, or an id with many digits.
pub(crate) fn is_code(text: &str) -> bool {
    let is_part =
        |character: char| character.is_ascii_digit() || matches!(character, '+' | '-' | ' ' | '/' | '(' | ')' | '.');
    text.chars().all(is_part)
        && text.starts_with(|first: char| first != '(' || text.len() > 5)
        && text.bytes().any(|byte| byte.is_ascii_digit())
}

/// Splits a value such as `$3.50` or `12 kg` into its number and its unit.
pub(crate) fn unit(text: &str) -> Option<(&str, &str)> {
    let is_digit = |character: char| character.is_ascii_digit();
    let (start, end) = (text.find(is_digit)?, text.rfind(is_digit)? + 1);
    let (before, after) = (text[..start].trim_matches([' ', '-', '\u{a0}']), text[end..].trim());
    let unit = if before.is_empty() { after } else { before };
    let is_one = before.is_empty() != after.is_empty() && unit.chars().count() <= 4 && !unit.contains(['/', ':', '#']);
    is_one.then_some((&text[start..end], unit))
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
            ("(3.50)", "-3.50", ""),
            ("(3)", "", ""),
            ("-12-", "", ""),
            ("\u{2212}12", "-12", "-12"),
            ("9223372036854775807", "9223372036854775807", "9223372036854775807"),
            ("9223372036854775808", "", ""),
            ("3.50", "3.50", ""),
            ("3,50", "", "3.50"),
            ("1.234", "1.234", "1234"),
            ("1,234", "1234", "1.234"),
            ("0.123", "0.123", ""),
            ("1,234.5", "1234.5", ""),
            ("1.234.567,25", "", "1234567.25"),
            ("1 234,5", "", "1234.5"),
            ("1\u{a0}234\u{a0}567", "1234567", "1234567"),
            ("1'234.50", "1234.50", ""),
            ("3.50E+00", "3.5", ""),
            ("4.93E+12", "4930000000000", ""),
            ("7,5E-01", "", "0.75"),
            ("12E4", "", ""),
            ("12e999", "", ""),
            ("1.5e+999", "", ""),
            ("007", "", ""),
            ("01.5", "", ""),
            ("+49301234", "", ""),
            ("0.12345678901234567", "", ""),
            ("1.", "", ""),
            (".5", "", ""),
            ("12,34,567", "", ""),
            ("1.9.2", "", ""),
            ("12 34", "", ""),
            ("NaN", "", ""),
            ("", "", ""),
        ] {
            let got = [Decimal::Point, Decimal::Comma].map(|decimal| read(text, decimal).unwrap_or_default());
            assert_eq!(got, [point, comma], "{text}");
        }
    }

    #[test]
    fn units_beside_numbers() {
        for (text, want) in [
            ("$3.50", Some(("3.50", "$"))),
            ("-3,50 €", Some(("3,50", "€"))),
            ("12 kg", Some(("12", "kg"))),
            ("95%", Some(("95", "%"))),
            ("12", None),
            ("a 12 b", None),
            ("chapter 12", None),
        ] {
            assert_eq!(unit(text), want, "{text}");
        }
    }
}
