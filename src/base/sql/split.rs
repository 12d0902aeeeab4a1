//! Splits SQL text into statements.
//!
//! The rule is that of `sqlite3_complete`: a statement ends at a semicolon outside of literals, names and comments,
//! except that a `CREATE TRIGGER` ends at `;END;`.
//!
//! Source: SQLite 3.54.1 `src/complete.c`, states and table.

use super::token::{BYTE_ORDER_MARK, TokenKind, first_piece, first_token, is_name, tokens};

/// Returns the statements in `text`, each with its leading white space and comments, and its semicolon. Empty
/// statements are left out.
pub fn statements(text: &str) -> impl Iterator<Item = &str> {
    let mut tokens = tokens(text);
    let mut end = 0;
    std::iter::from_fn(move || {
        let mut start = end;
        let mut position = SplitState::Invalid;
        for token in tokens.by_ref() {
            end += token.text.len();
            match position.after(Symbol::of(token.kind, token.text.as_bytes())) {
                Some(next) => position = next,
                None if position == SplitState::Invalid => start = end,
                None => break,
            }
        }
        (position != SplitState::Invalid).then(|| &text[start..end])
    })
}

/// Splits SQL text that arrives in pieces, and keeps its state between them.
///
/// The default splitter is used when a load is applied, so on every node and in every release it must split at the same
/// places: exactly where `sqlite3_complete` does. Unlike SQLite's parser, that function doesn't recognise byte-order
/// marks, vertical tabs or parameters. [`Splitter::for_input`] recognises them.
#[derive(Default)]
pub struct Splitter {
    buffer: Vec<u8>,
    /// Start of the current statement in `buffer`. Everything before it was returned.
    start: usize,
    /// Offset in `buffer` up to which the text was parsed.
    seen: usize,
    position: SplitState,
    is_for_input: bool,
    has_replaced_blanks: bool,
    has_misleading_parameter: bool,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum SplitState {
    /// Only white space since the last statement.
    #[default]
    Invalid,
    Normal,
    Explain,
    Create,
    Trigger,
    Semi,
    End,
}

/// What a token means for the end of a statement.
#[derive(Clone, Copy)]
enum Symbol {
    Semi,
    White,
    Other,
    Explain,
    Create,
    Temp,
    Trigger,
    End,
}

impl Splitter {
    /// Returns a splitter for a user's input, which splits where SQLite's parser does. It replaces byte-order marks and
    /// vertical tabs with spaces where they would mislead the default splitter. A zero byte counts as a space, but the
    /// caller has to replace it.
    pub fn for_input() -> Splitter {
        Splitter { is_for_input: true, ..Splitter::default() }
    }

    /// Whether any character was replaced with a space, so that the statements differ from the text that was pushed.
    pub fn has_replaced_blanks(&self) -> bool {
        self.has_replaced_blanks
    }

    /// Whether there was a parameter such as `$a(';)`, in which the default splitter may see a semicolon, a quote or a
    /// comment.
    pub fn has_misleading_parameter(&self) -> bool {
        self.has_misleading_parameter
    }

    /// Appends text.
    pub fn push(&mut self, text: &[u8]) {
        self.buffer.drain(..self.start);
        self.seen -= self.start;
        self.start = 0;
        self.buffer.extend_from_slice(text);
    }

    /// Returns the number of bytes that wait for the end of their statement.
    pub fn pending(&self) -> usize {
        self.buffer.len() - self.start
    }

    /// Returns the text that waits for the end of its statement.
    pub fn rest(&self) -> &[u8] {
        &self.buffer[self.start..]
    }

    /// Whether no statement has begun: there is only white space, or a whole comment.
    pub fn is_between_statements(&self) -> bool {
        self.position == SplitState::Invalid && self.is_between_tokens()
    }

    /// Whether the text so far ends outside of any literal, name or comment.
    pub fn is_between_tokens(&self) -> bool {
        self.seen == self.buffer.len()
    }

    /// Returns the first character of the literal, quoted name or comment in which the text so far ends.
    pub fn open_quote(&self) -> Option<char> {
        self.buffer.get(self.seen).filter(|first| first.is_ascii_punctuation()).map(|&first| first.into())
    }

    /// Returns the next complete statement with its semicolon. `None`: more text is needed.
    pub fn next_statement(&mut self) -> Option<&[u8]> {
        let from = self.start;
        loop {
            if self.position == SplitState::Normal {
                self.seen += plain_length(&self.buffer[self.seen..]);
            }
            let (kind, length) = self.next_piece()?;
            if self.advance(kind, length?) {
                self.position = SplitState::Invalid;
                self.start = self.seen;
                return Some(&self.buffer[from..self.seen]);
            }
        }
    }

    /// Returns what is left after the last semicolon when the text has ended. `None`: only white space and comments are
    /// left.
    pub fn finish(&mut self) -> Option<&[u8]> {
        while let Some((kind, length)) = self.next_piece() {
            self.advance(kind, length.unwrap_or(self.buffer.len() - self.seen));
        }
        (self.position != SplitState::Invalid).then_some(&self.buffer[self.start..])
    }

    /// Returns the kind and the length of the next token. The length is `None` if more text could continue it.
    fn next_piece(&self) -> Option<(TokenKind, Option<usize>)> {
        let (before, text) = self.buffer.split_at(self.seen);
        match text {
            _ if !self.is_for_input => first_piece(text),
            _ if text.starts_with(BYTE_ORDER_MARK) => Some((TokenKind::Space, Some(BYTE_ORDER_MARK.len()))),
            [0, ..] => Some((TokenKind::Space, Some(1))),
            [0x0b, ..] if matches!(before, [.., 0 | b' ' | 9..=13]) => Some((TokenKind::Space, Some(1))),
            [b':' | b'@' | b'#' | b'$', ..] => {
                let (kind, length) = first_token(text)?;
                Some((kind, Some(length).filter(|_| !matches!(text[length..], [] | [b':']))))
            }
            _ => first_piece(text),
        }
    }

    /// Moves past the next token. Returns true at the end of a statement.
    fn advance(&mut self, kind: TokenKind, length: usize) -> bool {
        let text = &mut self.buffer[self.seen..self.seen + length];
        // Replace blanks only where a keyword could change the state. Elsewhere they don't affect the split, and the
        // text should stay unchanged, because SQLite may store it in the schema.
        let awaits_keyword = !matches!(self.position, SplitState::Normal | SplitState::Trigger);
        match kind {
            TokenKind::Space if awaits_keyword && (text == BYTE_ORDER_MARK || text == b"\x0b") => {
                text.fill(b' ');
                self.has_replaced_blanks = true;
            }
            TokenKind::Parameter => self.has_misleading_parameter |= text.iter().any(|byte| b";'\"`[-/".contains(byte)),
            _ => {}
        }
        let next = self.position.after(Symbol::of(kind, text));
        self.seen += length;
        self.position = next.unwrap_or(self.position);
        next.is_none()
    }
}

/// Returns how many bytes at the start of `text` are whole tokens that can't end an ordinary statement: words, numbers,
/// strings and most signs. The rows of a large INSERT consist of these, and are skipped several times as fast this way
/// as token by token.
fn plain_length(text: &[u8]) -> usize {
    // Where the last token that is known to be complete ends.
    let mut end = 0;
    let mut at = 0;
    while let Some(&byte) = text.get(at) {
        at += 1;
        match byte {
            b'\'' => match memchr::memchr(b'\'', &text[at..]) {
                Some(length) => at += length + 1,
                None => break,
            },
            // These may begin a comment, a quoted name or a parameter.
            b';' | b'"' | b'`' | b'[' | b'-' | b'/' | b':' | b'@' | b'#' | b'$' => break,
            _ if is_name(byte) => continue,
            _ => {}
        }
        end = at;
    }
    end
}

impl SplitState {
    /// Returns the next position, or `None` at the end of a statement.
    fn after(self, symbol: Symbol) -> Option<SplitState> {
        use SplitState as S;
        use Symbol as T;
        Some(match (self, symbol) {
            (position, T::White) => position,
            (S::Trigger, T::Semi) => S::Semi,
            (S::Semi, T::Semi) => S::Semi,
            (S::Semi, T::End) => S::End,
            (S::End, T::Semi) => return None,
            (S::Trigger | S::Semi | S::End, _) => S::Trigger,
            (_, T::Semi) => return None,
            (S::Invalid, T::Explain) => S::Explain,
            (S::Invalid, T::Create) => S::Create,
            (S::Explain, T::Create) => S::Create,
            (S::Explain, T::Other) => S::Explain,
            (S::Create, T::Temp) => S::Create,
            (S::Create, T::Trigger) => S::Trigger,
            _ => S::Normal,
        })
    }
}

impl Symbol {
    fn of(kind: TokenKind, text: &[u8]) -> Symbol {
        let is = |keyword: &str| text.eq_ignore_ascii_case(keyword.as_bytes());
        match kind {
            TokenKind::Space | TokenKind::Comment => Symbol::White,
            TokenKind::Sign if text == b";" => Symbol::Semi,
            TokenKind::Word if is("CREATE") => Symbol::Create,
            TokenKind::Word if is("TRIGGER") => Symbol::Trigger,
            TokenKind::Word if is("TEMP") || is("TEMPORARY") => Symbol::Temp,
            TokenKind::Word if is("END") => Symbol::End,
            TokenKind::Word if is("EXPLAIN") => Symbol::Explain,
            _ => Symbol::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::CString;

    use proptest::prelude::*;

    use super::*;

    /// Splits `text`, which is passed in pieces of `size` bytes.
    fn cut(splitter: &mut Splitter, text: &str, size: usize) -> Vec<String> {
        let mut statements = Vec::new();
        for piece in text.as_bytes().chunks(size) {
            splitter.push(piece);
            while let Some(statement) = splitter.next_statement() {
                statements.push(statement.to_vec());
            }
        }
        statements.extend(splitter.finish().map(<[u8]>::to_vec));
        statements.into_iter().map(|statement| String::from_utf8(statement).unwrap()).collect()
    }

    #[test]
    fn statements_end_at_semicolons() {
        check("", &[]);
        check(" \n-- comment", &[]);
        check("a;b", &["a;", "b"]);
        check(";;", &[";", ";"]);
        check("a 'x;y' \"p;q\" [r;s] `t;u`;b;", &["a 'x;y' \"p;q\" [r;s] `t;u`;", "b;"]);
        check("a -- x;y\n;b /* ; */ ;", &["a -- x;y\n;", "b /* ; */ ;"]);
        check("insert into t values('it''s;');x;", &["insert into t values('it''s;');", "x;"]);
        let trigger =
            "create temp trigger t after insert on a begin delete from b; select case 1 when 1 then 2 end; end;";
        check(&format!("{trigger}next;"), &[trigger, "next;"]);
        let explained = "explain query plan create trigger t after insert on a begin x; end;";
        check(&format!("{explained} y;"), &[explained, " y;"]);
        check("create table trigger_log(a);b;", &["create table trigger_log(a);", "b;"]);

        #[track_caller]
        fn check(text: &str, want: &[&str]) {
            for size in [1, 2, 3, 1000] {
                assert_eq!(cut(&mut Splitter::default(), text, size), want, "in pieces of {size}");
            }
            assert!(statements(text).eq(want.iter().copied().filter(|statement| *statement != ";")));
        }
    }

    proptest! {
        /// A user's text is cut where the tokenizer says, and the default splitter cuts the result at the same places.
        #[test]
        fn both_splitters_agree_on_what_was_read(
            words in prop::collection::vec(
                prop::sample::select(vec![
                    "create trigger ", "create ", "trigger ", "end", ";", ";end;", "'", "--", "\n", " ", "\u{feff}", " \u{b}",
                    "$a(", "@a::b(", ")",
                ]),
                0..20,
            ),
            size in 1usize..9,
        ) {
            let text = words.concat();
            let mut splitter = Splitter::for_input();
            let got = cut(&mut splitter, &text, size);
            let is_empty = |statement: &str| statements(statement).next().is_none();
            let lengths = got.iter().filter(|statement| !is_empty(statement)).map(String::len);
            prop_assert!(lengths.eq(statements(&text).map(str::len)), "{:?}", got);
            if !splitter.has_misleading_parameter() {
                prop_assert_eq!(cut(&mut Splitter::default(), &got.concat(), size), got);
            }
        }

        /// Each statement ends at the first place where `sqlite3_complete` returns true, however the text is cut into
        /// pieces.
        #[test]
        fn cuts_are_where_sqlite_says(
            words in prop::collection::vec(
                prop::sample::select(vec![
                    "create ", "temp ", "trigger ", "end", "explain ", ";", "'", "\"", "[", "]", "`", "--", "\n", "/*",
                    "*/", "x", " ", "-", "/", "é",
                ]),
                0..20,
            ),
            size in 1usize..9,
        ) {
            let text = words.concat();
            let is_complete = |text: &str| {
                let text = CString::new(text).unwrap();
                // SAFETY: the string ends with a zero byte.
                unsafe { rusqlite::ffi::sqlite3_complete(text.as_ptr()) != 0 }
            };
            let mut want = Vec::new();
            let mut rest = text.as_str();
            while let Some(end) = rest.match_indices(';').map(|(at, _)| at + 1).find(|&end| is_complete(&rest[..end])) {
                want.push(rest[..end].to_owned());
                rest = &rest[end..];
            }
            let got = cut(&mut Splitter::default(), &text, size);
            prop_assert_eq!(&got[..want.len()], &want[..]);
            prop_assert!(got.len() <= want.len() + 1);
        }
    }
}
