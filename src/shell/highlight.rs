//! Colours the SQL that somebody types.

use console::{Color, style};

use super::completion::WORDS;
use rqlite_base::split;

/// Colours a line. Its length on the terminal stays the same.
pub(crate) fn sql(line: &str) -> String {
    let coloured = split::tokens(line).map(|(part, is_space)| match colour(part, is_space) {
        Some(colour) => style(part).fg(colour).to_string(),
        None => part.to_string(),
    });
    coloured.collect()
}

fn colour(part: &str, is_space: bool) -> Option<Color> {
    match part.chars().next()? {
        '-' | '/' if is_space => Some(Color::Color256(244)),
        '\'' => Some(Color::Green),
        '0'..='9' => Some(Color::Magenta),
        'A'..='Z' | 'a'..='z' if is_keyword(part) => Some(Color::Cyan),
        _ => None,
    }
}

fn is_keyword(word: &str) -> bool {
    WORDS.split(' ').any(|keyword| keyword.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_line_with_colours() {
        console::set_colors_enabled(true);
        let line = "select 'it''s', 12 from selection -- all";
        let shown = super::sql(line);
        assert_eq!(console::strip_ansi_codes(&shown), line);
        insta::assert_snapshot!(shown.replace('\x1b', "^"));
    }
}
