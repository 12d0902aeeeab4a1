//! Redacts the values in SQL text, for users who lack the permission `history`.

use rqlite_base::sql::{TokenKind, tokens};

/// Tokens after which a string in double quotes is a name. Anywhere else, SQLite may treat such a string as a literal,
/// so it has to be redacted.
const BEFORE_NAMES: [&str; 9] = [".", "EXISTS", "FROM", "INDEX", "INTO", "JOIN", "REFERENCES", "TABLE", "UPDATE"];

/// Replaces each literal in `sql` by `?`, and drops comments. A token that may be a literal is treated as one.
pub(crate) fn redact(sql: &str) -> String {
    let mut redacted = String::with_capacity(sql.len());
    let mut tokens = tokens(sql).peekable();
    let mut expects_name = false;
    let mut follows_distinct = false;
    while let Some(token) = tokens.next() {
        let is_name = expects_name || !token.text.starts_with('"') || tokens.peek().is_some_and(|next| next.is("."));
        redacted += match token.kind {
            TokenKind::String | TokenKind::Blob | TokenKind::Number => "?",
            TokenKind::QuotedName if !is_name => "?",
            TokenKind::Comment if token.text.starts_with("/*") => " ",
            TokenKind::Comment => "",
            _ => token.text,
        };
        if !token.is_blank() {
            // The `FROM` in `a IS DISTINCT FROM "b"` is followed by a value, not by a name.
            expects_name = BEFORE_NAMES.iter().any(|word| token.is(word)) && !follows_distinct;
            follows_distinct = token.is("DISTINCT");
        }
    }
    redacted
}

#[cfg(test)]
mod tests {
    use super::redact;

    #[test]
    fn values_are_redacted_and_names_are_not() {
        check("INSERT INTO t1(a, b) VALUES(12, 'it''s')", "INSERT INTO t1(a, b) VALUES(?, ?)");
        check("UPDATE t SET a=1.5e-3+0x1F-.5, b=x'00ff', c=?2, d=:d1", "UPDATE t SET a=?+?-?, b=?, c=?2, d=:d1");
        check("DELETE FROM \"my table\" WHERE \"a\".\"b\"=\"secret\"", "DELETE FROM \"my table\" WHERE \"a\".\"b\"=?");
        check(
            "SELECT [a 1], `b 2` FROM t WHERE a IS DISTINCT FROM \"x\"",
            "SELECT [a 1], `b 2` FROM t WHERE a IS DISTINCT FROM ?",
        );
        check("DELETE FROM t -- of 'Fiona'\nWHERE/* 7 */a='ü'", "DELETE FROM t \nWHERE a=?");
        check("SELECT 'open", "SELECT ?");
        check("SELECT \"open", "SELECT ?");
        check("SELECT 1 /* open", "SELECT ?  ");
        check("SELECT 1 -- open", "SELECT ? ");
        check("SELECT 0x1e+5, 1e+5, 1_000", "SELECT ?+?, ?, ?");
        check("/", "/");
        check("ü→", "ü→");

        #[track_caller]
        fn check(sql: &str, want: &str) {
            assert_eq!(redact(sql), want);
        }
    }
}
