//! Divides SQL text into tokens.
//!
//! Source: SQLite 3.54.1 `sqlite3GetToken`. Here, each character of an operator is a token of its own, except in `==`.

use std::borrow::Cow;

/// SQLite treats a byte-order mark as white space wherever a token can begin.
pub(super) const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token<'a> {
    pub kind: TokenKind,
    /// The token's text, including its quotes. At the end of the input, the closing quote may be missing.
    pub text: &'a str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    Space,
    Comment,
    /// A keyword, or a name without quotes.
    Word,
    /// A name in `""`, `[]` or backticks. SQLite treats a name in `""` as a string if nothing has that name.
    QuotedName,
    String,
    Blob,
    Number,
    Parameter,
    /// An operator, punctuation, or a character that SQL doesn't have.
    Sign,
}

impl<'a> Token<'a> {
    /// Whether SQLite skips the token.
    pub fn is_blank(&self) -> bool {
        matches!(self.kind, TokenKind::Space | TokenKind::Comment)
    }

    /// Whether the token is this keyword or sign.
    pub fn is(&self, text: &str) -> bool {
        self.text.eq_ignore_ascii_case(text)
    }

    /// Returns the name that the token stands for where a name is expected. SQLite accepts a string there too.
    pub fn name(&self) -> Option<Cow<'a, str>> {
        match self.kind {
            TokenKind::Word => Some(self.text.into()),
            TokenKind::QuotedName | TokenKind::String => unquote(self.text),
            _ => None,
        }
    }
}

/// Returns `None` if the closing quote is missing.
fn unquote(text: &str) -> Option<Cow<'_, str>> {
    let (quote, rest) = text.split_at(1);
    if quote == "[" {
        return rest.strip_suffix(']').map(Cow::from);
    }
    let inside = rest.strip_suffix(quote)?;
    match inside.matches(quote).count() {
        0 => Some(inside.into()),
        count => count.is_multiple_of(2).then(|| inside.replace(&quote.repeat(2), quote).into()),
    }
}

/// Returns all tokens of `text`. Concatenated, they equal the text.
pub fn tokens(text: &str) -> impl Iterator<Item = Token<'_>> + Clone {
    let mut rest = text;
    std::iter::from_fn(move || {
        let (kind, length) = first_token(rest.as_bytes())?;
        let (text, after) = rest.split_at(length);
        rest = after;
        Some(Token { kind, text })
    })
}

/// Returns the tokens that aren't white space or comments.
pub fn words(text: &str) -> impl Iterator<Item = Token<'_>> + Clone {
    tokens(text).filter(|token| !token.is_blank())
}

/// Whether `text` has more than white space, comments and semicolons.
pub fn has_statement(text: &str) -> bool {
    words(text.trim_start()).any(|word| word.text != ";")
}

pub(super) fn first_token(text: &[u8]) -> Option<(TokenKind, usize)> {
    Some(match *text {
        _ if text.starts_with(BYTE_ORDER_MARK) => (TokenKind::Space, BYTE_ORDER_MARK.len()),
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => (TokenKind::Number, number_length(text)),
        [b'x' | b'X', b'\'', ..] => (TokenKind::Blob, after(b'\'', text, 2).unwrap_or(text.len())),
        [b'?', ..] => (TokenKind::Parameter, skip(text, 1, |byte| byte.is_ascii_digit())),
        [b':' | b'@' | b'#' | b'$', next, ..] if is_name(next) => (TokenKind::Parameter, parameter_length(text)),
        [b'=', b'=', ..] => (TokenKind::Sign, 2),
        [b'-', b'-', ..] => (TokenKind::Comment, skip(text, 2, |byte| byte != b'\n')),
        [b'/', b'*'] => (TokenKind::Sign, 1),
        [quote @ (b'\'' | b'"' | b'`'), ..] => {
            let mut length = 0;
            // A doubled quote ends one piece, and begins the next.
            while text.get(length) == Some(&quote) {
                length = after(quote, text, length + 1).unwrap_or(text.len());
            }
            (first_piece(text)?.0, length)
        }
        _ => match first_piece(text)? {
            // A vertical tab can continue white space, but not begin it.
            (TokenKind::Space, _) => (TokenKind::Space, skip(text, 1, |byte| matches!(byte, b' ' | 9..=13))),
            (kind, length) => (kind, length.unwrap_or(text.len())),
        },
    })
}

/// Returns the first token of `text` by the simpler rules of `sqlite3_complete`, which only needs to find semicolons
/// and a few keywords. The length is `None` if more text could continue the token.
pub(super) fn first_piece(text: &[u8]) -> Option<(TokenKind, Option<usize>)> {
    Some(match *text {
        [] => return None,
        [b' ' | b'\r' | b'\t' | b'\n' | 0x0c, ..] => (TokenKind::Space, Some(1)),
        [b'/' | b'-'] => (TokenKind::Sign, None),
        [b'/', b'*', ..] => (TokenKind::Comment, memchr::memmem::find(&text[2..], b"*/").map(|at| at + 4)),
        [b'-', b'-', ..] => (TokenKind::Comment, after(b'\n', text, 2)),
        [b'[', ..] => (TokenKind::QuotedName, after(b']', text, 1)),
        [quote @ (b'`' | b'"'), ..] => (TokenKind::QuotedName, after(quote, text, 1)),
        [b'\'', ..] => (TokenKind::String, after(b'\'', text, 1)),
        [first, ..] if is_name(first) => (TokenKind::Word, text.iter().position(|&byte| !is_name(byte))),
        _ => (TokenKind::Sign, Some(1)),
    })
}

/// Letters right after a number belong to it, and make it a syntax error.
fn number_length(text: &[u8]) -> usize {
    if let [b'0', b'x' | b'X', ..] = text {
        return skip(text, 0, is_name);
    }
    let digits = |from| skip(text, from, |byte| byte.is_ascii_digit() || byte == b'_');
    let mut end = digits(0);
    if text.get(end) == Some(&b'.') {
        end = digits(end + 1);
    }
    if let [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] = text[end..] {
        end += 2;
    }
    skip(text, end, is_name)
}

/// As in Tcl, the name of a parameter may contain `::`, and end with anything in parentheses.
fn parameter_length(text: &[u8]) -> usize {
    let mut end = skip(text, 1, is_name);
    while text[end..].starts_with(b"::") {
        end = skip(text, end + 2, is_name);
    }
    if text.get(end) == Some(&b'(') {
        end = skip(text, end, |byte| !matches!(byte, b')' | b' ' | 9..=13));
        end += usize::from(text.get(end) == Some(&b')'));
    }
    end
}

/// Returns the offset after the next `byte` from `from` on.
fn after(byte: u8, text: &[u8], from: usize) -> Option<usize> {
    Some(from + memchr::memchr(byte, &text[from..])? + 1)
}

/// Returns the offset of the first byte, starting at `from`, for which `belongs` is false.
fn skip(text: &[u8], from: usize, belongs: impl Fn(u8) -> bool) -> usize {
    from + text[from..].iter().take_while(|&&byte| belongs(byte)).count()
}

pub(super) fn is_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'$' || byte >= 0x80
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_name_needs_its_closing_quote() {
        for open in ["'", "'a", "'a''", "\"a\"\"", "[a", "`"] {
            assert_eq!(tokens(open).map(|token| token.name()).collect::<Vec<_>>(), [None], "{open}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4000))]

        /// No statement begins with these tokens, so SQLite's syntax error quotes the first one that isn't blank.
        #[test]
        fn a_token_ends_where_sqlite_says(
            parts in prop::collection::vec(
                prop::sample::select(vec![
                    "'", "\"", "`", "[", "]", "x", "e", "é", "0", "0x", "1", "_", ".", "+", "-", "--", "/", "/*", "*/", "\n",
                    " ", "\u{b}", "\u{feff}", "?", ":a", "@a", "$a", "a::a", "(", ")", "=",
                ]),
                1..7,
            ),
        ) {
            let text = parts.concat();
            prop_assert_eq!(&tokens(&text).map(|token| token.text).collect::<String>(), &text);
            let error = rusqlite::Connection::open_in_memory().unwrap().execute_batch(&text).err().map(|error| error.to_string());
            let Some(first) = words(&text).next() else {
                prop_assert_eq!(error, None);
                return Ok(());
            };
            let error = error.unwrap_or_default();
            let is_named = [format!("near \"{}\": ", first.text), format!("unrecognized token: \"{}\" in ", first.text)];
            prop_assert!(is_named.iter().any(|start| error.starts_with(start)), "{:?}: {}", first, error);
        }
    }
}
