//! Quotes names and strings for use in statements. [`super::Token::name`] is the inverse.

/// Returns a name in double quotes.
pub fn identifier(name: &str) -> String {
    String::from_utf8(identifier_bytes(name.as_bytes())).expect("only quotes were added")
}

/// Like [`identifier`], for a name from a database, which needn't be UTF-8.
pub fn identifier_bytes(name: &[u8]) -> Vec<u8> {
    let mut quoted = Vec::new();
    write_quoted(name, b'"', &mut quoted);
    quoted
}

/// Returns a string literal. SQLite stops reading at a zero byte, so `text` must not contain one.
pub fn literal(text: &str) -> String {
    let mut quoted = Vec::new();
    write_quoted(text.as_bytes(), b'\'', &mut quoted);
    String::from_utf8(quoted).expect("only quotes were added")
}

/// Appends `text` enclosed in `quote`, and doubles each `quote` inside it.
pub fn write_quoted(text: &[u8], quote: u8, out: &mut Vec<u8>) {
    out.push(quote);
    for part in text.split_inclusive(|&byte| byte == quote) {
        out.extend_from_slice(part);
        if part.ends_with(&[quote]) {
            out.push(quote);
        }
    }
    out.push(quote);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::sql::tokens;

    proptest! {
        #[test]
        fn sqlite_and_the_tokenizer_read_back_what_was_quoted(text in "['\"`\\[\\]; aé\n-]{0,8}") {
            let sql = format!("SELECT {} AS {}", literal(&text), identifier(&text));
            let connection = rusqlite::Connection::open_in_memory().unwrap();
            let mut statement = connection.prepare(&sql).unwrap();
            prop_assert_eq!(statement.column_name(0).unwrap(), &text);
            prop_assert_eq!(&statement.query_row([], |row| row.get::<_, String>(0)).unwrap(), &text);

            let names: Vec<_> = tokens(&sql).filter_map(|token| token.name()).collect();
            prop_assert_eq!(names, ["SELECT", &text, "AS", &text]);
        }
    }
}
