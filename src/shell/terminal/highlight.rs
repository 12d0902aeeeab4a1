//! Syntax highlighting for the line editor.

use console::{Color, style};

use crate::terminal::completion::KEYWORDS;
use rqlite_base::sql::{Token, TokenKind, tokens};

/// Colours a line. Its length on the terminal stays the same.
pub(crate) fn sql(line: &str) -> String {
    let coloured = tokens(line).map(|token| match colour(token) {
        Some(colour) => style(token.text).fg(colour).to_string(),
        None => token.text.to_string(),
    });
    coloured.collect()
}

fn colour(token: Token<'_>) -> Option<Color> {
    match token.kind {
        TokenKind::Comment => Some(Color::Color256(244)),
        TokenKind::String | TokenKind::Blob => Some(Color::Green),
        TokenKind::Number => Some(Color::Magenta),
        TokenKind::Word if KEYWORDS.split(' ').any(|keyword| token.is(keyword)) => Some(Color::Cyan),
        _ => None,
    }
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
