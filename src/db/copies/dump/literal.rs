//! Writes values and names as SQL text, in a form that SQLite parses back to exactly the same value.

use std::ffi::CStr;

use rusqlite::ffi;

use crate::SqlError;
use crate::binding::value::ValueRef;
use rqlite_base::sql::dump::{NONCHARACTERS, TextEncoding};
use rqlite_base::sql::write_quoted;

/// Writes a value like SQLite's `quote()`, except where the output of `quote()` wouldn't restore the value. A string
/// that isn't valid UTF-8 is written as its bytes, which only give the same string in a UTF-8 database.
pub fn write_value(value: ValueRef<'_>, out: &mut Vec<u8>) {
    match value {
        ValueRef::Null => out.extend_from_slice(b"NULL"),
        ValueRef::Integer(integer) => out.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes()),
        ValueRef::Real(real) => write_real(real, out),
        ValueRef::Text(text) if str::from_utf8(text).is_ok() => write_text(text, out),
        ValueRef::Text(text) => write_cast(text, out),
        ValueRef::Blob(blob) => write_blob(blob, out),
    }
}

/// Writes a string of a UTF-16 database, given as its `stored` bytes. A string that SQLite would change by converting
/// it to UTF-8 and back, such as one with half of a surrogate pair, is written as bytes.
pub(crate) fn write_utf16(stored: &[u8], encoding: TextEncoding, out: &mut Vec<u8>) -> Result<(), SqlError> {
    let (units, []) = stored.as_chunks() else {
        return Err(SqlError::generic("a UTF-16 text has an odd number of bytes, which no SQL text can restore"));
    };
    let unit = if encoding == TextEncoding::Utf16Be { u16::from_be_bytes } else { u16::from_le_bytes };
    match char::decode_utf16(units.iter().copied().map(unit)).collect::<Result<String, _>>() {
        Ok(text) if !text.contains(NONCHARACTERS) => write_text(text.as_bytes(), out),
        _ => write_cast(stored, out),
    }
    Ok(())
}

/// Writes a string in a form that means the same in a database of any encoding.
///
/// SQLite stops parsing at a zero byte, and the sqlite3 shell drops the CR of a CR LF. These bytes are therefore
/// escaped with a backslash, and restored by `replace()`. Joining the pieces with `||` instead could exceed SQLite's
/// limit on the depth of an expression.
pub(crate) fn write_text(text: &[u8], out: &mut Vec<u8>) {
    const ESCAPES: [(u8, &str, &str); 3] = [(0, r"\0", "char(0)"), (b'\r', r"\r", "char(13)"), (b'\\', r"\b", r"'\'")];

    if memchr::memchr2(0, b'\r', text).is_none() || !(text.contains(&0) || text.windows(2).any(|two| two == b"\r\n")) {
        return write_quoted(text, b'\'', out);
    }
    let escapes: Vec<_> = ESCAPES.into_iter().filter(|(byte, ..)| text.contains(byte)).collect();
    out.extend("replace(".repeat(escapes.len()).bytes());
    out.push(b'\'');
    for &byte in text {
        match escapes.iter().find(|(escaped, ..)| *escaped == byte) {
            Some((_, escape, _)) => out.extend(escape.bytes()),
            None if byte == b'\'' => out.extend(b"''"),
            None => out.push(byte),
        }
    }
    out.push(b'\'');
    for (_, escape, original) in escapes {
        out.extend(format!(",'{escape}',{original})").bytes());
    }
}

fn write_cast(stored: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(b"CAST(");
    write_blob(stored, out);
    out.extend_from_slice(b" AS TEXT)");
}

fn write_blob(blob: &[u8], out: &mut Vec<u8>) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    out.extend_from_slice(b"X'");
    for byte in blob {
        out.extend([DIGITS[(byte >> 4) as usize], DIGITS[(byte & 15) as usize]]);
    }
    out.push(b'\'');
}

/// Writes a number like SQLite's `quote()`: with enough digits to read the same number back, and infinity as a number
/// that overflows. Unlike in `quote()`, minus zero keeps its sign.
fn write_real(real: f64, out: &mut Vec<u8>) {
    if real.is_sign_negative() {
        out.push(b'-');
    }
    // SAFETY: the format takes one double. SQLite returns NULL or a string, which we must free once.
    unsafe {
        let text = ffi::sqlite3_mprintf(c"%!0.17g".as_ptr(), real.abs());
        assert!(!text.is_null(), "out of memory");
        out.extend_from_slice(CStr::from_ptr(text).to_bytes());
        ffi::sqlite3_free(text.cast());
    }
}
