//! How a value appears in a table or a field, and the borders around it. Measuring and printing have to agree on both.

use crate::connection::results::Value;
use crate::settings::{Mode, Settings};
use rqlite_base::escape;

/// The borders of a table. Each horizontal rule has four characters: left end, line, crossing and right end.
pub(crate) struct Frame {
    pub(crate) top: Option<[char; 4]>,
    pub(crate) below_names: [char; 4],
    pub(crate) between_rows: Option<[char; 4]>,
    pub(crate) bottom: Option<[char; 4]>,
    pub(crate) side: char,
}

const ASCII: [char; 4] = ['+', '-', '+', '+'];
const TABLE: Frame = Frame { top: Some(ASCII), below_names: ASCII, between_rows: None, bottom: Some(ASCII), side: '|' };
const COLUMN: Frame = Frame { between_rows: Some(ASCII), ..TABLE };
const MARKDOWN: Frame = Frame { top: None, below_names: ['|', '-', '|', '|'], bottom: None, ..TABLE };
const BOX: Frame = Frame {
    top: Some(['┌', '─', '┬', '┐']),
    below_names: ['├', '─', '┼', '┤'],
    between_rows: None,
    bottom: Some(['└', '─', '┴', '┘']),
    side: '│',
};

pub(crate) fn frame(mode: Mode) -> Option<&'static Frame> {
    match mode {
        Mode::Column => Some(&COLUMN),
        Mode::Table => Some(&TABLE),
        Mode::Box => Some(&BOX),
        Mode::Markdown => Some(&MARKDOWN),
        _ => None,
    }
}

/// Returns a value as it appears in a table or a field.
pub(crate) fn cell(value: &Value, settings: &Settings) -> String {
    if value.is_null() {
        let default = match settings.mode {
            Mode::Column => "<nil>",
            // As in sqlite3.
            Mode::List | Mode::Tabs => "",
            _ => "NULL",
        };
        return settings.null.as_deref().unwrap_or(default).to_string();
    }
    let text = value.text();
    match settings.mode {
        Mode::Markdown if settings.keeps_markup => visible(&text).replace('|', "\\|"),
        Mode::Markdown => without_markup(&visible(&text)),
        Mode::Table | Mode::Box => visible(&text),
        _ => text,
    }
}

/// Replaces control characters, so that a value stays in its line.
pub(crate) fn visible(text: &str) -> String {
    escape::screen(text).replace('\n', "␊").replace('\t', "␉")
}

/// Escapes what a renderer of Markdown would interpret in a table: HTML, emphasis, code, links, maths and borders.
fn without_markup(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for (at, letter) in text.char_indices() {
        match letter {
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '&' => escaped.push_str("&amp;"),
            _ if is_markup(&text[..at], letter, &text[at + letter.len_utf8()..]) => escaped.extend(['\\', letter]),
            _ => escaped.push(letter),
        }
    }
    escaped
}

/// Whether `letter` has a meaning in Markdown between the texts `before` and `after`.
fn is_markup(before: &str, letter: char, after: &str) -> bool {
    match letter {
        '\\' | '`' | '*' | '[' | ']' | '|' | '~' | '$' => true,
        '_' => !(before.ends_with(char::is_alphanumeric) && after.starts_with(char::is_alphanumeric)),
        // Renderers make links of bare addresses.
        ':' => after.starts_with("//"),
        '.' => before.as_bytes().last_chunk::<3>().is_some_and(|last| last.eq_ignore_ascii_case(b"www")),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::cell;
    use crate::connection::results::Value;
    use crate::settings::{Mode, Settings};

    #[test]
    fn markdown_has_only_text() {
        check("<h1>a &amp; b</h1>", "&lt;h1&gt;a &amp;amp; b&lt;/h1&gt;");
        check("![a](b.png)", r"!\[a\](b.png)");
        check("*a* `b` ~c~ $d$", r"\*a\* \`b\` \~c\~ \$d\$");
        check(r"a|b\|c\", r"a\|b\\\|c\\");
        check("_a_ __b first_name é_é", r"\_a\_ \_\_b first_name é_é");
        check("https://a.example WWW.b.example", r"https\://a.example WWW\.b.example");
        check("a\r\n# b", "a␍␊# b");
        check("-1.5 at 12:30, 日本語.", "-1.5 at 12:30, 日本語.");

        #[track_caller]
        fn check(text: &str, want: &str) {
            assert_eq!(cell(&Value::string(text), &Settings { mode: Mode::Markdown, ..Settings::default() }), want);
        }
    }
}
