//! Hides the values in SQL text from those who may only see which statements there were.

/// The words before a name. Elsewhere, SQLite may take a text in double quotes for a value.
const BEFORE_NAMES: [&str; 8] = ["EXISTS", "FROM", "INDEX", "INTO", "JOIN", "REFERENCES", "TABLE", "UPDATE"];

/// Replaces each literal in `sql` by `?`, and leaves out comments. What may be a literal counts as one.
pub(crate) fn hidden(sql: &str) -> String {
    let (mut shown, mut rest, mut before) = (String::with_capacity(sql.len()), sql, String::new());
    while let Some(first) = rest.chars().next() {
        let (length, is_value) = match first {
            '\'' => (quoted(rest, '\''), true),
            '"' => {
                let length = quoted(rest, '"');
                let is_name = before == "." || BEFORE_NAMES.contains(&&*before) || rest[length..].starts_with('.');
                (length, !is_name)
            }
            '`' => (quoted(rest, '`'), false),
            '[' => (rest.find(']').map_or(rest.len(), |end| end + 1), false),
            '-' if rest.starts_with("--") => {
                rest = rest.find('\n').map_or("", |end| &rest[end..]);
                continue;
            }
            '/' if rest.starts_with("/*") => {
                rest = rest.get(2..).and_then(|text| text.split_once("*/")).map_or("", |(_, after)| after);
                shown.push(' ');
                continue;
            }
            'x' | 'X' if rest[1..].starts_with('\'') => (1 + quoted(&rest[1..], '\''), true),
            '0'..='9' => (number(rest), true),
            // The number belongs to a parameter.
            '?' => (1 + word(&rest[1..]), false),
            _ => (word(rest).max(first.len_utf8()), false),
        };
        let (token, after) = rest.split_at(length);
        rest = after;
        if is_value {
            shown.push('?');
        } else {
            shown.push_str(token);
        }
        if !token.trim().is_empty() {
            let token = token.to_ascii_uppercase();
            // `a IS DISTINCT FROM "b"` compares values.
            before = if before == "DISTINCT" && token == "FROM" { String::new() } else { token };
        }
    }
    shown
}

/// Returns the length of a text in quotes. Two quotes stand for one.
fn quoted(text: &str, quote: char) -> usize {
    let mut at = 1;
    while let Some(found) = text[at..].find(quote) {
        at += found + 1;
        if !text[at..].starts_with(quote) {
            return at;
        }
        at += 1;
    }
    text.len()
}

/// Returns the length of the word at the beginning.
fn word(text: &str) -> usize {
    text.find(|c: char| !(c.is_alphanumeric() || c == '_' || c == '$')).unwrap_or(text.len())
}

/// Returns the length of the number at the beginning, such as `1.5e-3` or `0x1f`.
fn number(text: &str) -> usize {
    let mut before = ' ';
    let is_over = |c: char| {
        let is_exponent = matches!(before, 'e' | 'E') && matches!(c, '+' | '-') && !text.starts_with("0x");
        before = c;
        !(c.is_alphanumeric() || matches!(c, '.' | '_') || is_exponent)
    };
    text.find(is_over).unwrap_or(text.len())
}

#[cfg(test)]
mod tests {
    use super::hidden;

    #[test]
    fn values_are_hidden_and_names_are_not() {
        check("INSERT INTO t1(a, b) VALUES(12, 'it''s')", "INSERT INTO t1(a, b) VALUES(?, ?)");
        check("UPDATE t SET a=1.5e-3+0x1F-.5, b=x'00ff', c=?2, d=:d1", "UPDATE t SET a=?+?-.?, b=?, c=?2, d=:d1");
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
            assert_eq!(hidden(sql), want);
        }
    }
}
