//! Escapes untrusted text where it leaves the program: in the log, at a terminal, and in a spreadsheet. Names, values
//! and errors may contain whatever a client has sent. Because all such output goes through this module, no other code
//! needs to check for control characters.
//!
//! Web pages and HTTP headers are protected elsewhere: the console never inserts HTML, and `HeaderValue` refuses line
//! breaks.

use std::borrow::Cow;
use std::io::{self, Write};

use crate::secret;

/// Whether a character can move the cursor, start a terminal's escape sequence, or disguise the content of a line, as
/// the bidirectional control characters do.
fn is_harmful(letter: char) -> bool {
    letter.is_control()
        || matches!(letter, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes any text for a log line. The result has no line break, so it can't forge a second log line, and passwords in
/// URLs are redacted. A line of JSON stays valid.
pub fn line(text: &str) -> Cow<'_, str> {
    let text = secret::hide_passwords(text);
    if !text.chars().any(is_harmful) {
        return text;
    }
    let mut line = String::with_capacity(text.len() + 16);
    for letter in text.chars() {
        match letter {
            '\n' => line.push_str("\\n"),
            '\r' => line.push_str("\\r"),
            '\t' => line.push_str("\\t"),
            letter if is_harmful(letter) => line.push_str(&format!("\\u{:04x}", letter as u32)),
            letter => line.push(letter),
        }
    }
    line.into()
}

/// Escapes any text for a terminal. Line breaks and tabs stay. Other control characters are replaced with visible
/// symbols, mostly from Unicode's Control Pictures.
pub fn screen(text: &str) -> Cow<'_, str> {
    if !text.chars().any(|letter| picture(letter) != letter) {
        return text.into();
    }
    text.chars().map(picture).collect::<String>().into()
}

fn picture(letter: char) -> char {
    match letter {
        '\n' | '\t' => letter,
        '\0'..='\x1f' => char::from_u32(0x2400 + letter as u32).expect("each of them has a picture"),
        '\x7f'..='\u{9f}' => '␡',
        letter if is_harmful(letter) => char::REPLACEMENT_CHARACTER,
        letter => letter,
    }
}

/// Escapes any text for a cell of a spreadsheet. Spreadsheets evaluate a cell that begins like a formula, even in a CSV
/// file, and a formula can leak the content of other cells. A leading apostrophe makes the cell plain text. A text that
/// looks escaped already gets one more, so that [`unescaped_cell`] always returns the original.
///
/// Source: <https://owasp.org/www-community/attacks/CSV_Injection>.
pub fn cell(text: &str) -> Cow<'_, str> {
    if is_like_formula(text) { format!("'{text}").into() } else { text.into() }
}

/// Returns the text that [`cell`] has turned into `cell`.
pub fn unescaped_cell(cell: &str) -> &str {
    cell.strip_prefix('\'').filter(|text| is_like_formula(text)).unwrap_or(cell)
}

/// Some spreadsheets trim a cell before they look at it.
fn is_like_formula(text: &str) -> bool {
    text.trim_start_matches(['\'', ' ']).starts_with(['=', '+', '-', '@', '\t', '\r', '\n', '＝', '＋', '－', '＠'])
}

/// Passes text on to a terminal, escaped by [`screen`].
pub struct Screen<W: Write> {
    out: W,
    /// The first bytes of an incomplete UTF-8 character, kept until the next write completes it.
    begun: Vec<u8>,
}

impl<W: Write> Screen<W> {
    pub fn new(out: W) -> Self {
        Self { out, begun: Vec::new() }
    }
}

impl<W: Write> Write for Screen<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut text = std::mem::take(&mut self.begun);
        text.extend_from_slice(bytes);
        let last = text.utf8_chunks().last().map_or(&[][..], |chunk| chunk.invalid());
        let is_begun = std::str::from_utf8(last).is_err_and(|error| error.error_len().is_none());
        if is_begun {
            self.begun = last.to_vec();
        }
        let complete = String::from_utf8_lossy(&text[..text.len() - self.begun.len()]);
        self.out.write_all(screen(&complete).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hostile strings. Each kind of output is tested with all of them, here and in `tests/it/untrusted_input.rs`.
    const NASTY: &[&str] = &[
        "a\n[rqlited] 2026/01/01 00:00:00 forged",
        "a\r\nforged",
        "\x1b[2J\x1b]0;title\x07\x1b]52;c;aGk=\x07",
        "\u{9b}2J\u{85}\u{90}x\u{9c}",
        "a\u{202e}txt.exe\u{2066}b\u{2028}c\u{2029}",
        "\0\x08\x0b\x0c\x7f",
        "=HYPERLINK(\"http://evil.example\")",
        "<script>alert(1)</script>",
        "http://sink:geheim@host/x",
    ];

    #[test]
    fn a_line_of_the_log_is_one_line_without_control_characters() {
        for nasty in NASTY {
            let line = line(nasty);
            assert!(!line.chars().any(is_harmful) && !line.contains("geheim"), "{line:?}");
            let json = serde_json::json!({ "message": nasty }).to_string();
            let shown: serde_json::Value = serde_json::from_str(&super::line(&json)).unwrap();
            assert!(nasty.contains("geheim") || shown["message"] == *nasty, "{shown}");
        }
        assert_eq!(line("é 日本 \"x\" \\n"), "é 日本 \"x\" \\n");
        assert_eq!(line("a\n\u{9b}b"), "a\\n\\u009bb");
    }

    #[test]
    fn a_terminal_gets_no_commands() {
        for nasty in NASTY {
            let want = screen(nasty);
            assert!(!want.chars().any(|letter| is_harmful(letter) && !"\n\t".contains(letter)), "{want:?}");
            // The result is the same however the text is split into writes.
            for size in 1..6 {
                let mut out = Vec::new();
                let mut screen = Screen::new(&mut out);
                nasty.as_bytes().chunks(size).for_each(|piece| screen.write_all(piece).unwrap());
                assert_eq!(String::from_utf8(out).unwrap(), want);
            }
        }
        let mut out = Vec::new();
        Screen::new(&mut out).write_all(b"a\xff\x9bb\n").unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "a��b\n");
    }

    #[test]
    fn a_spreadsheet_gets_no_formulas() {
        let escaped = [("=1+1", "'=1+1"), ("@SUM(A1)", "'@SUM(A1)"), (" -2+3", "' -2+3"), ("'=1", "''=1")];
        for (text, want) in escaped.into_iter().chain(["a=1", "", "'", "'s-Gravenhage"].map(|text| (text, text))) {
            assert_eq!((&*cell(text), unescaped_cell(want)), (want, text));
        }
    }
}
