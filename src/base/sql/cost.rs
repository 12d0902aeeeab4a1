//! Estimates the cost of a statement from its SQL text.

use std::hash::{Hash, Hasher};

use super::{TokenKind, statements, words};

/// Memory that SQLite takes for one token while it prepares a statement. A long `IN` list takes the most, about 115
/// bytes.
pub const TOKEN_BYTES: usize = 128;

/// Memory for one token in the constant rows of a `VALUES`. It is less, because SQLite compiles each row at once, and
/// doesn't keep its syntax tree.
const CONSTANT_ROW_TOKEN_BYTES: usize = 48;

/// SQL text that is shorter than this needs so little memory that its tokens aren't counted.
const COUNTED_BYTES_MIN: usize = 4 << 10;

/// The shape of a statement is made from its first `SHAPE_TOKENS` tokens. A quoted name is included only among the
/// first `NAME_TOKENS`, where it is probably the table's name.
const SHAPE_TOKENS: usize = 24;
const NAME_TOKENS: usize = 5;

/// Estimates how much memory SQLite needs to prepare the largest statement in `text`, not counting copies of its
/// strings.
///
/// That can be a hundred times the size of the text. The memory consists of small allocations, which no limit inside
/// SQLite counts.
pub fn bytes_to_prepare(text: &str) -> usize {
    if text.len() < COUNTED_BYTES_MIN {
        return 0;
    }
    statements(text).map(bytes_for_statement).max().unwrap_or(0)
}

fn bytes_for_statement(sql: &str) -> usize {
    let mut bytes = 0;
    let mut depth = 0_usize;
    let mut is_in_constant_rows = false;
    // SQLite keeps all rows of a statement with a WITH clause.
    let is_insert = words(sql).next().is_some_and(|first| first.is("INSERT") || first.is("REPLACE"));
    for token in words(sql) {
        depth = (depth + usize::from(token.is("("))).saturating_sub(usize::from(token.is(")")));
        is_in_constant_rows = match token.kind {
            TokenKind::Word if token.is("VALUES") => is_insert && depth == 0,
            TokenKind::Word => is_in_constant_rows && token.is("NULL"),
            _ => is_in_constant_rows && depth <= 1,
        };
        bytes += if is_in_constant_rows { CONSTANT_ROW_TOKEN_BYTES } else { TOKEN_BYTES };
    }
    bytes
}

/// Adds the shape of a statement to `hasher`: its first keywords and names, without its values. Statements that an
/// application builds from one template have the same shape.
pub fn hash_shape(sql: &str, hasher: &mut impl Hasher) {
    for (number, token) in words(sql).take(SHAPE_TOKENS).take_while(|token| !token.is("VALUES")).enumerate() {
        // Later quoted names are skipped, because many programs put their string values in double quotes.
        if token.kind == TokenKind::Word || token.kind == TokenKind::QuotedName && number < NAME_TOKENS {
            token.text.hash(hasher);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::hash::DefaultHasher;

    use super::*;

    #[test]
    fn long_lists_cost_much_and_long_strings_little() {
        let kib = |first: &str, item: &str| bytes_to_prepare(&(first.to_string() + &item.repeat(4096))) >> 10;
        assert_eq!(kib("DELETE FROM t WHERE v IN (", "1,"), 1024);
        assert_eq!(kib("INSERT INTO t VALUES ", "(NULL),"), 768);
        assert_eq!(kib("INSERT INTO t VALUES (v IN (", "1,"), 1024);
        assert_eq!((kib("SELECT '", "1,"), kib("", "SELECT 1;")), (0, 0));
    }

    #[test]
    fn values_are_no_part_of_a_shape() {
        let shape = |sql: &str| {
            let mut hasher = DefaultHasher::new();
            hash_shape(sql, &mut hasher);
            hasher.finish()
        };
        assert_eq!(shape("INSERT INTO t VALUES (1, NULL)"), shape("INSERT INTO t VALUES ('a'), (2)"));
        assert_eq!(shape(r#"UPDATE "t" SET v = "a" WHERE id = 1"#), shape(r#"UPDATE "t" SET v = "b" WHERE id = ?"#));
        assert_ne!(shape(r#"DELETE FROM "t""#), shape(r#"DELETE FROM "u""#));
        assert_ne!(shape("DELETE FROM t WHERE id = 1"), shape("DELETE FROM t WHERE note = 1"));
    }
}
