//! Reads the value of a pragma that switches something on or off.

use super::Pragma;

/// Returns whether a pragma switches foreign keys on or off. `None`: it is another statement.
pub fn switched_to(statement: &str) -> Option<bool> {
    Pragma::assigned(statement, "foreign_keys").map(|value| is_on(&value))
}

/// Whether a flag is on after a pragma has set it to `value`.
///
/// Source: SQLite's `sqlite3GetBoolean`.
pub fn is_on(value: &str) -> bool {
    let (digits, radix) = match value.as_bytes() {
        [b'0', b'x' | b'X', ..] => (&value[2..], 16),
        [b'0'..=b'9', ..] => (value, 10),
        _ => return is_on_in_load(value),
    };
    let end = digits.find(|digit: char| !digit.is_digit(radix)).unwrap_or(digits.len());
    i32::from_str_radix(&digits[..end], radix).is_ok_and(|number| number != 0)
}

/// The same for a load that is applied from the log, so it must never change. Unlike SQLite, it takes `256` and `0x1`
/// for off.
pub fn is_on_in_load(value: &str) -> bool {
    let digits = value.bytes().take_while(u8::is_ascii_digit).count();
    match digits {
        0 => ["on", "yes", "true"].iter().any(|on| value.eq_ignore_ascii_case(on)),
        _ => value[..digits].parse::<i32>().is_ok_and(|number| number as u8 != 0),
    }
}
