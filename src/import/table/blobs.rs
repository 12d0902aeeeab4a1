//! The notations in which programs write a BLOB into a text file.

use base64::prelude::{BASE64_STANDARD, Engine};

/// How the bytes of a BLOB are spelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notation {
    /// Two hexadecimal digits for each byte: bare as from `hex()`, or as in `\x00ff` (PostgreSQL), `0x00FF` (MySQL) and
    /// `X'00FF'` (SQL).
    Hex,
    Base64,
    /// The values aren't encoded, and are stored as strings.
    Text,
}

/// Returns the bytes that `text` stands for, or `None` if it isn't valid in this notation.
pub(crate) fn read(text: &str, notation: Notation) -> Option<Vec<u8>> {
    match notation {
        Notation::Hex => {
            let (pairs, []) = after_prefix(text).unwrap_or(text).as_bytes().as_chunks() else { return None };
            let digit = |byte: u8| char::from(byte).to_digit(16);
            pairs.iter().map(|&[high, low]| Some((digit(high)? * 16 + digit(low)?) as u8)).collect()
        }
        Notation::Base64 => BASE64_STANDARD.decode(text).ok(),
        Notation::Text => None,
    }
}

/// Whether `text` is valid hex with a prefix such as `0x`.
pub(crate) fn is_prefixed_hex(text: &str) -> bool {
    after_prefix(text).is_some() && read(text, Notation::Hex).is_some()
}

fn after_prefix(text: &str) -> Option<&str> {
    match text.as_bytes() {
        [b'\\' | b'0', b'x', ..] => Some(&text[2..]),
        [b'x' | b'X', b'\'', .., b'\''] => Some(&text[2..text.len() - 1]),
        _ => None,
    }
}
