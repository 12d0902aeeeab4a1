//! Finds the rows of an `INSERT` with several of them, and the lines of a text that a statement or a row takes.

use std::fmt;
use std::ops::Range;

use super::token::tokens;

/// Consecutive lines of a text, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lines {
    pub first: u64,
    pub last: u64,
}

impl Lines {
    /// Returns the lines of `sql` without the white space and comments before it. `line` is the line in which it
    /// begins.
    pub fn of(sql: &str, line: u64) -> Lines {
        let blanks = tokens(sql).take_while(|token| token.is_blank());
        let first = line + blanks.map(|blank| line_breaks(blank.text.as_bytes())).sum::<u64>();
        Lines { first, last: first.max(line + line_breaks(sql.trim_end_matches(';').trim_end().as_bytes())) }
    }
}

impl fmt::Display for Lines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last { write!(f, "{}", self.first) } else { write!(f, "{}-{}", self.first, self.last) }
    }
}

/// Counts the line feeds of a text.
pub fn line_breaks(text: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', text).count() as u64
}

/// Returns where each row of `INSERT .. VALUES (..), (..)` is, with its brackets. Any other statement has none, and so
/// has an `INSERT` with a further clause after its rows.
pub fn inserted_rows(sql: &str) -> Vec<Range<usize>> {
    let mut end = 0;
    let places = tokens(sql).map(|token| {
        end += token.text.len();
        (token, end)
    });
    let mut words = places.filter(|(token, _)| !token.is_blank());
    let is_insert = words.next().is_some_and(|(first, _)| first.is("INSERT"));
    let after_names = words.find(|(token, _)| token.is("VALUES") || token.is("SELECT"));
    if !is_insert || after_names.is_none_or(|(token, _)| !token.is("VALUES")) {
        return Vec::new();
    }
    let mut rows = Vec::new();
    let mut start = 0;
    let mut depth = 0;
    for (token, end) in words {
        match (token.text, depth) {
            ("(", 0) => start = end - 1,
            (")", 1) => rows.push(start..end),
            ("," | ";", 0) | (_, 1..) => {}
            _ => return Vec::new(),
        }
        depth += i32::from(token.is("(")) - i32::from(token.is(")"));
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_insert_has_rows() {
        let rows = |sql: &'static str| Vec::from_iter(inserted_rows(sql).into_iter().map(|row| &sql[row]));
        assert_eq!(rows("insert into t(a) values (1), -- (2)\n(abs(')'));"), ["(1)", "(abs(')'))"]);
        for sql in [
            "INSERT INTO t VALUES(1),(2) ON CONFLICT DO NOTHING",
            "INSERT INTO t SELECT 1 UNION VALUES(2)",
            "VALUES(1)",
        ] {
            assert!(rows(sql).is_empty(), "{sql}");
        }
    }
}
