//! Writes JSON exactly as Go's encoder does. (Request bodies are parsed by `src/http/requests/body.rs`.) The output so
//! far can be taken and sent at any time, so that a response can be streamed.

use std::collections::TryReserveError;
use std::io::Write;

use base64::{display::Base64Display, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde_json::Value;

/// Size in bytes of a new buffer. Most responses fit into it.
const FIRST_BYTES: usize = 256;

/// A JSON text that is being written. It adds commas, line breaks and indentation by itself. The caller has to call the
/// methods in an order that gives valid JSON.
pub struct Json {
    buffer: Vec<u8>,
    /// Number of bytes that were taken from the buffer.
    taken: usize,
    pretty: bool,
    place: Place,
}

/// The place in the document where the next byte goes.
#[derive(Clone, Copy)]
struct Place {
    depth: usize,
    /// Whether the innermost array or object has no items yet.
    empty: bool,
}

/// A position that [`Json::rewind`] can return to.
#[derive(Clone, Copy)]
pub struct Mark {
    position: usize,
    place: Place,
}

impl Json {
    pub fn new(pretty: bool) -> Json {
        Json { buffer: Vec::with_capacity(FIRST_BYTES), taken: 0, pretty, place: Place { depth: 0, empty: true } }
    }

    #[inline]
    pub fn open(&mut self, bracket: u8) {
        self.buffer.push(bracket);
        self.place = Place { depth: self.place.depth + 1, empty: true };
    }

    #[inline]
    pub fn close(&mut self, bracket: u8) {
        let was_empty = self.place.empty;
        self.place = Place { depth: self.place.depth - 1, empty: false };
        if !was_empty {
            self.break_line();
        }
        self.buffer.push(bracket);
    }

    /// Starts the next item of an array; its value has to follow.
    #[inline]
    pub fn item(&mut self) {
        if !self.place.empty {
            self.buffer.push(b',');
        }
        self.place.empty = false;
        self.break_line();
    }

    /// Starts the next field of an object; its value has to follow.
    pub fn key(&mut self, key: &str) {
        self.item();
        self.string(key.as_bytes());
        self.buffer.push(b':');
        if self.pretty {
            self.buffer.push(b' ');
        }
    }

    /// Writes `text` unchanged, such as `null`, `true` or `false`.
    #[inline]
    pub fn literal(&mut self, text: &str) {
        self.buffer.extend_from_slice(text.as_bytes());
    }

    pub fn integer(&mut self, integer: i64) {
        self.buffer.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes());
    }

    pub fn unsigned(&mut self, integer: u64) {
        self.buffer.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes());
    }

    /// Writes a finite number with the fewest digits that read back as the same number. From 1e-6 up to 1e21 there is
    /// no exponent. Whole numbers have no `.0`.
    ///
    /// Source: Go `encoding/json` `floatEncoder`.
    pub fn real(&mut self, real: f64) {
        debug_assert!(real.is_finite(), "JSON can't express infinity or NaN");
        let plain = real == 0.0 || (1e-6..1e21).contains(&real.abs());
        // Writing to a vector can't fail: it grows.
        let _ = if plain {
            write!(self.buffer, "{real}")
        } else {
            let text = format!("{real:e}");
            let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
            let sign = if exponent.starts_with('-') { "" } else { "+" };
            write!(self.buffer, "{digits}e{sign}{exponent}")
        };
    }

    /// Writes a string. Escapes characters that have a meaning in HTML or JavaScript, and writes bytes that aren't
    /// valid UTF-8 as `\ufffd`.
    ///
    /// Source: Go `encoding/json` `appendString`.
    pub fn string(&mut self, text: &[u8]) {
        self.buffer.push(b'"');
        let plain = text.iter().position(|byte| CLASSES[usize::from(*byte)] != Class::Plain);
        self.buffer.extend_from_slice(&text[..plain.unwrap_or(text.len())]);
        if let Some(plain) = plain {
            escape_bytes(&mut self.buffer, &text[plain..]);
        }
        self.buffer.push(b'"');
    }

    /// Writes bytes as a string of padded base64.
    pub fn base64(&mut self, bytes: &[u8]) {
        let _ = write!(self.buffer, "\"{}\"", Base64Display::new(bytes, &STANDARD));
    }

    pub fn byte_array(&mut self, bytes: &[u8]) {
        self.open(b'[');
        for byte in bytes {
            self.item();
            self.integer((*byte).into());
        }
        self.close(b']');
    }

    /// Writes any JSON value.
    pub fn value(&mut self, value: &Value) {
        match value {
            Value::Null => self.literal("null"),
            Value::Bool(is) => self.literal(if *is { "true" } else { "false" }),
            Value::String(text) => self.string(text.as_bytes()),
            Value::Number(number) => match (number.as_i64(), number.as_f64()) {
                (Some(integer), _) => self.integer(integer),
                (None, Some(real)) if number.is_f64() => self.real(real),
                _ => self.literal(&number.to_string()),
            },
            Value::Array(items) => {
                self.open(b'[');
                for item in items {
                    self.item();
                    self.value(item);
                }
                self.close(b']');
            }
            Value::Object(fields) => {
                self.open(b'{');
                for (key, value) in fields {
                    self.key(key);
                    self.value(value);
                }
                self.close(b'}');
            }
        }
    }

    /// Reserves exactly `bytes` more. The buffer would otherwise grow by doubling, which takes several times as much
    /// memory. Fails if the allocation fails.
    pub fn reserve(&mut self, bytes: usize) -> Result<(), TryReserveError> {
        self.buffer.try_reserve_exact(bytes)
    }

    #[inline]
    pub fn buffered(&self) -> usize {
        self.buffer.len()
    }

    /// Takes the bytes that were written so far and not taken yet.
    pub fn take(&mut self) -> Bytes {
        self.taken += self.buffer.len();
        std::mem::take(&mut self.buffer).into()
    }

    #[inline]
    pub fn mark(&self) -> Mark {
        Mark { position: self.taken + self.buffer.len(), place: self.place }
    }

    /// Removes everything written after `mark`. Returns `false`, and removes nothing, if a part of it was already
    /// taken.
    pub fn rewind(&mut self, mark: Mark) -> bool {
        let Some(length) = mark.position.checked_sub(self.taken) else { return false };
        self.buffer.truncate(length);
        self.place = mark.place;
        true
    }

    #[inline]
    fn break_line(&mut self) {
        if self.pretty {
            self.buffer.push(b'\n');
            self.buffer.resize(self.buffer.len() + 4 * self.place.depth, b' ');
        }
    }
}

/// Returns how many bytes [`Json::string`] writes for `text`. The result is too low if the text contains U+2028 or
/// U+2029, which are rare.
pub fn string_length(text: &[u8]) -> usize {
    let length = |byte: &u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' | 0x08 | 0x0c => 2,
        0..0x20 | b'<' | b'>' | b'&' => 6,
        _ => 1,
    };
    let invalid = text.utf8_chunks().map(|chunk| chunk.invalid().len()).sum::<usize>();
    2 + text.iter().map(length).sum::<usize>() + 5 * invalid
}

/// How a byte in a string has to be handled. Most strings have only plain bytes, and are copied as a whole.
#[derive(Clone, Copy, PartialEq)]
enum Class {
    Plain,
    /// It has to be a part of valid UTF-8.
    NotAscii,
    /// It may have to be escaped.
    Special,
}

const CLASSES: [Class; 256] = {
    let mut classes = [Class::Plain; 256];
    let mut byte = 0;
    while byte < 256 {
        classes[byte] = match byte as u8 {
            0..0x20 | b'"' | b'\\' | b'<' | b'>' | b'&' | 0xe2 => Class::Special,
            0x80.. => Class::NotAscii,
            _ => Class::Plain,
        };
        byte += 1;
    }
    classes
};

fn escape_bytes(buffer: &mut Vec<u8>, text: &[u8]) {
    // This is faster than `utf8_chunks`.
    if let Ok(valid) = std::str::from_utf8(text) {
        return escape(buffer, valid);
    }
    for chunk in text.utf8_chunks() {
        escape(buffer, chunk.valid());
        chunk.invalid().iter().for_each(|_| buffer.extend_from_slice(b"\\ufffd"));
    }
}

fn escape(buffer: &mut Vec<u8>, text: &str) {
    let bytes = text.as_bytes();
    let mut start = 0;
    let mut next = 0;
    while let Some(plain) = bytes[next..].iter().position(|byte| CLASSES[usize::from(*byte)] == Class::Special) {
        let at = next + plain;
        next = at + 1;
        let (escaped, length): (&[u8], usize) = match bytes[at] {
            b'"' => (b"\\\"", 1),
            b'\\' => (b"\\\\", 1),
            b'\n' => (b"\\n", 1),
            b'\r' => (b"\\r", 1),
            b'\t' => (b"\\t", 1),
            0x08 => (b"\\b", 1),
            0x0c => (b"\\f", 1),
            b'<' => (b"\\u003c", 1),
            b'>' => (b"\\u003e", 1),
            b'&' => (b"\\u0026", 1),
            byte @ 0..0x20 => {
                buffer.extend_from_slice(&bytes[start..at]);
                let _ = write!(buffer, "\\u{byte:04x}");
                start = at + 1;
                continue;
            }
            0xe2 if bytes[at..].starts_with("\u{2028}".as_bytes()) => (b"\\u2028", 3),
            0xe2 if bytes[at..].starts_with("\u{2029}".as_bytes()) => (b"\\u2029", 3),
            _ => continue,
        };
        buffer.extend_from_slice(&bytes[start..at]);
        buffer.extend_from_slice(escaped);
        start = at + length;
    }
    buffer.extend_from_slice(&bytes[start..]);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{Json, string_length};

    #[test]
    fn reals_are_written_as_go_does() {
        check(0.0, "0");
        check(-0.0, "-0");
        check(2.0, "2");
        check(-1.5, "-1.5");
        check(0.1, "0.1");
        check(1e20, "100000000000000000000");
        check(1e21, "1e+21");
        check(-1e21, "-1e+21");
        check(1e-6, "0.000001");
        check(9.99e-7, "9.99e-7");
        check(1e-7, "1e-7");
        check(5e-324, "5e-324");
        check(f64::MAX, "1.7976931348623157e+308");
        check(9223372036854775808.0, "9223372036854776000");
        check(1.0 / 3.0, "0.3333333333333333");

        #[track_caller]
        fn check(real: f64, want: &str) {
            assert_eq!(written(|json| json.real(real)), want);
        }
    }

    #[test]
    fn strings_are_escaped_as_go_does() {
        check("a\"b\\c/d".as_bytes(), r#""a\"b\\c/d""#);
        check(b"\n\r\t\x08\x0c\x01\x1f\x00", r#""\n\r\t\b\f\u0001\u001f\u0000""#);
        check("<a>&'\u{7f}é😀".as_bytes(), "\"\\u003ca\\u003e\\u0026'\u{7f}é😀\"");
        check("\u{2028}\u{2029}\u{2030}".as_bytes(), "\"\\u2028\\u2029\u{2030}\"");
        check(b"\xff<\xe2\x82\"", r#""\ufffd\u003c\ufffd\ufffd\"""#);

        #[track_caller]
        fn check(text: &[u8], want: &str) {
            assert_eq!(written(|json| json.string(text)), want);
            // U+2028 and U+2029 each have three bytes in UTF-8, and six when escaped.
            let rare = 3 * (want.matches("\\u2028").count() + want.matches("\\u2029").count());
            assert_eq!(string_length(text) + rare, want.len());
        }
    }

    proptest! {
        #[test]
        fn strings_and_reals_read_back(text: String, real in proptest::num::f64::NORMAL | proptest::num::f64::SUBNORMAL) {
            prop_assert_eq!(serde_json::from_str::<String>(&written(|json| json.string(text.as_bytes()))).unwrap(), text);
            prop_assert_eq!(written(|json| json.real(real)).parse::<f64>().unwrap(), real);
        }
    }

    #[test]
    fn a_mark_is_reachable_until_something_behind_it_is_taken() {
        let mut json = Json::new(false);
        json.open(b'[');
        let start = json.mark();
        json.item();
        json.integer(1);
        assert!(json.rewind(start));
        json.item();
        json.integer(2);
        assert_eq!(&json.take()[..], b"[2");
        assert!(!json.rewind(start));
        let behind = json.mark();
        json.item();
        assert!(json.rewind(behind));
        json.close(b']');
        assert_eq!(&json.take()[..], b"]");
    }

    fn written(write: impl FnOnce(&mut Json)) -> String {
        let mut json = Json::new(false);
        write(&mut json);
        String::from_utf8(json.take().to_vec()).unwrap()
    }
}
