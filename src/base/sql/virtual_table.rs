//! Reads the definition of a virtual table, for which SQLite has no pragma.

use super::token::words;

/// The module of a virtual table, and the words that follow it. All are in lower case, and without their quotes.
pub struct VirtualTable {
    pub module: String,
    arguments: Vec<String>,
}

impl VirtualTable {
    /// Parses a statement from `sqlite_schema`, where SQLite stores it as `CREATE VIRTUAL TABLE name USING
    /// module(...)`. Returns `None` if the statement defines something else.
    pub fn of(sql: &str) -> Option<Self> {
        let mut words = words(sql);
        words.nth(1).filter(|word| word.is("VIRTUAL"))?;
        let mut names = words.skip(3).map(|word| word.name().unwrap_or(word.text.into()).to_ascii_lowercase());
        Some(Self { module: names.next()?, arguments: names.collect() })
    }

    /// Returns the external content table of a full-text index. An empty name means that the index is contentless.
    /// `None` means that the virtual table stores its content itself, or isn't a full-text index.
    pub fn content(&self) -> Option<&str> {
        if !matches!(self.module.as_str(), "fts4" | "fts5") {
            return None;
        }
        // FTS5 also accepts a prefix of an option's name.
        let option = self.arguments.windows(3).find(|words| "content".starts_with(&words[0]) && words[1] == "=")?;
        Some(if matches!(option[2].as_str(), "," | ")") { "" } else { &option[2] })
    }

    /// Returns the column of the content table that holds the documents' rowids.
    pub fn content_rowid(&self) -> &str {
        let is_named = |name: &str| name.starts_with("content_") && "content_rowid".starts_with(name);
        let option = self.arguments.windows(3).find(|words| is_named(&words[0]) && words[1] == "=");
        option.map_or("rowid", |option| &option[2])
    }

    /// Returns the table or view whose rows the virtual table shows.
    pub fn source(&self) -> Option<&str> {
        match (self.module.as_str(), &self.arguments[..]) {
            ("fts4aux", [.., table, _]) | ("fts5vocab", [.., table, _, _, _]) => Some(table),
            _ => self.content().filter(|table| !table.is_empty()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A full-text index that stores its own content has a shadow table for it.
    #[test]
    fn the_content_is_where_sqlite_has_it() {
        for (definition, want) in [
            ("fts5(a)", None),
            ("fts5(a /* ,content=t */)", None),
            ("fts3(a, content=t)", None),
            ("fts5(a, content='')", Some("")),
            ("fts4(a, content=)", Some("")),
            ("FTS5(a, /**/ cont = [My Table])", Some("my table")),
            ("\"fts4\"(content=\"a,\"\"b\", a)", Some("a,\"b")),
        ] {
            let connection = rusqlite::Connection::open_in_memory().unwrap();
            connection
                .execute_batch(&format!("create virtual table if not exists main.'f' using {definition}"))
                .unwrap();
            let sql =
                |name| connection.query_row("SELECT sql FROM sqlite_schema WHERE name=?", [name], |row| row.get(0));
            let (stored, shadow): (Result<String, _>, Result<String, _>) = (sql("f"), sql("f_content"));
            assert_eq!(VirtualTable::of(&stored.unwrap()).unwrap().content(), want, "{definition}");
            assert_eq!(shadow.is_ok(), want.is_none(), "{definition}");
        }
        assert!(VirtualTable::of("CREATE TABLE t(a, b, content)").is_none());
    }
}
