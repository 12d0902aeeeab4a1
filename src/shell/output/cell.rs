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
        Mode::Markdown => visible(&text).replace('|', "\\|"),
        Mode::Table | Mode::Box => visible(&text),
        _ => text,
    }
}

/// Replaces control characters, so that a value stays in its line.
pub(crate) fn visible(text: &str) -> String {
    escape::screen(text).replace('\n', "␊").replace('\t', "␉")
}
