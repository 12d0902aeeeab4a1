//! Finds stray characters that get into SQL when it is saved or copied. SQLite silently ends a statement at a zero
//! byte, and takes a no-break space for a letter.

use super::Error;
use rqlite_base::sql::{TokenKind, words};

const ESCAPE: char = '\u{1b}';
const NO_BREAK_SPACE: char = '\u{a0}';

/// Fails if a statement has a character that SQLite would misread. Zero bytes are accepted only between tokens, where
/// the caller may replace them by spaces.
pub fn check(statement: &str) -> Result<(), Error> {
    if words(statement).next().is_some_and(|first| first.kind == TokenKind::Word && first.text.contains(NO_BREAK_SPACE))
    {
        return Err(Error::unusable("there is a no-break space, as in text from a web page; write a space instead"));
    }
    if memchr::memchr2(0, ESCAPE as u8, statement.as_bytes()).is_none() {
        return Ok(());
    }
    for token in words(statement) {
        if token.kind != TokenKind::Sign && token.text.contains('\0') {
            let why = "there is a zero byte in a text, where SQLite would stop reading; write the value as CAST(x'..' AS TEXT)";
            return Err(Error::unusable(why));
        }
        if token.text.starts_with(ESCAPE) {
            return Err(Error::unusable("the text has ANSI colour codes; save it again without them"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stray_characters() {
        expect("SELECT 1;", "");
        expect("\0\0\nINSERT INTO t VALUES(1)\0;", "");
        expect("-- a\0b\nSELECT 1;", "");
        expect("SELECT 'a\0b';", "there is a zero byte in a text");
        expect("CREATE\u{a0}TABLE t(a);", "there is a no-break space");
        expect("SELECT 'a\u{a0}b', \u{a0}c FROM t;", "");
        expect("\u{1b}[31mCREATE TABLE t(a);", "the text has ANSI colour codes");
        expect("SELECT '\u{1b}[31m';", "");

        #[track_caller]
        fn expect(statement: &str, want: &str) {
            let got = check(statement).err().map_or(String::new(), |error| error.to_string());
            assert!(got.starts_with(want) && got.is_empty() == want.is_empty(), "{got:?}");
        }
    }
}
