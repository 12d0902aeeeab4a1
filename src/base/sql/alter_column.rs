//! Reads libSQL's `ALTER TABLE t ALTER COLUMN a TO a <definition>`, which SQLite's parser doesn't know, and edits the
//! text of a `CREATE TABLE` for it.
//!
//! Source: libSQL `libsql-sqlite3/doc/libsql_extensions.md`, "Altering columns".

use std::ops::Range;

use super::quote::identifier;
use super::token::{Token, TokenKind, tokens, words};

/// Keywords that begin a table constraint, which stands where a column's name could otherwise stand.
const TABLE_CONSTRAINTS: [&str; 5] = ["CONSTRAINT", "PRIMARY", "UNIQUE", "CHECK", "FOREIGN"];

/// Keywords that end the type of a column.
const COLUMN_CONSTRAINTS: [&str; 11] =
    ["CONSTRAINT", "PRIMARY", "UNIQUE", "CHECK", "NOT", "NULL", "DEFAULT", "COLLATE", "REFERENCES", "DEFERRABLE", "AS"];

/// A statement that gives a column another definition. The names are without their quotes.
#[derive(Debug)]
pub struct AlterColumn<'a> {
    pub schema: Option<String>,
    pub table: String,
    pub column: String,
    /// The new definition, or why the text can't be the definition of a single column. SQLite checks the rest of its
    /// syntax.
    pub definition: Result<ColumnDefinition<'a>, String>,
    /// Offset at which the rest of the text begins.
    pub tail: usize,
}

/// The name, the type and the constraints of a column.
#[derive(Clone, Copy, Debug)]
pub struct ColumnDefinition<'a>(&'a str);

/// A `CREATE TABLE` as `sqlite_schema` stores it.
pub struct TableDefinition<'a>(pub &'a str);

impl<'a> AlterColumn<'a> {
    /// Parses the first statement of `sql`. Returns `None` if it is any other statement, such as SQLite's own `ALTER
    /// COLUMN a SET NOT NULL`.
    pub fn of(sql: &'a str) -> Option<Self> {
        let mut words = words(sql).skip_while(|word| word.is(";")).peekable();
        words.next_if(|word| word.is("ALTER"))?;
        words.next_if(|word| word.is("TABLE"))?;
        let mut table = words.next()?.name()?.into_owned();
        let mut schema = None;
        if words.next_if(|word| word.is(".")).is_some() {
            schema = Some(std::mem::replace(&mut table, words.next()?.name()?.into_owned()));
        }
        words.next_if(|word| word.is("ALTER"))?;
        words.next_if(|word| word.is("COLUMN"))?;
        let column = words.next()?.name()?.into_owned();
        let start = span(sql, words.next_if(|word| word.is("TO"))?).end;
        let end = words.find(|word| word.is(";")).map_or(sql.len()..sql.len(), |word| span(sql, word));
        let definition = ColumnDefinition::checked(&sql[start..end.start]);
        // SQLite stops reading at a zero byte.
        (!sql[..end.end].contains('\0')).then_some(Self { schema, table, column, definition, tail: end.end })
    }
}

impl<'a> ColumnDefinition<'a> {
    /// Refuses text that would escape from its column when it is inserted into a `CREATE TABLE`, for example through a
    /// comma or an unclosed quote. The errors are worded like SQLite's.
    fn checked(text: &'a str) -> Result<Self, String> {
        let near = |word: Token<'_>| Err(format!("near \"{}\": syntax error", word.text));
        let (Some(first), Some(last)) = (words(text).next(), words(text).last()) else {
            return Err("incomplete input".into());
        };
        let is_open = match last.kind {
            TokenKind::String | TokenKind::QuotedName => last.name().is_none(),
            TokenKind::Blob => !last.text[2..].ends_with('\''),
            _ => false,
        };
        if is_open {
            return Err(format!("unrecognized token: \"{}\"", last.text));
        }
        if first.name().is_none() || TABLE_CONSTRAINTS.iter().any(|keyword| first.is(keyword)) {
            return near(first);
        }
        let is_beyond = |(depth, word): &(isize, Token<'_>)| {
            *depth < 0 || (*depth == 0 && word.is(",")) || word.kind == TokenKind::Parameter
        };
        match nested(text).find(is_beyond) {
            Some((_, word)) => near(word),
            // Drop a trailing comment, which could comment out what follows the column.
            None => Ok(Self(&text[span(text, first).start..span(text, last).end])),
        }
    }

    pub fn name(&self) -> String {
        words(self.0).next().and_then(|word| word.name()).unwrap_or_default().into()
    }

    /// Returns the words of the type, in lower case.
    pub fn declared_type(&self) -> Vec<String> {
        let is_type = |word: &Token<'_>| !COLUMN_CONSTRAINTS.iter().any(|keyword| word.is(keyword));
        words(self.0).skip(1).take_while(is_type).map(|word| word.text.to_ascii_lowercase()).collect()
    }

    /// Returns the name of the collation, in lower case.
    pub fn collation(&self) -> String {
        let outer = self.outer_words();
        let name = outer.windows(2).rfind(|pair| pair[0].is("COLLATE")).and_then(|pair| pair[1].name());
        name.map_or("binary".into(), |name| name.to_ascii_lowercase())
    }

    /// Returns the constraints that make the column a key, in their order, which decides the names of their indexes.
    pub fn keys(&self) -> Vec<&'static str> {
        let outer = self.outer_words();
        let key = |(at, word): (usize, &Token<'_>)| {
            if word.is("PRIMARY") && outer.get(at + 2).is_some_and(|order| order.is("DESC")) {
                return Some("PRIMARY KEY DESC");
            }
            let keys = [("PRIMARY", "PRIMARY KEY"), ("AUTOINCREMENT", "AUTOINCREMENT"), ("UNIQUE", "UNIQUE")];
            keys.into_iter().find(|(keyword, _)| word.is(keyword)).map(|(_, key)| key)
        };
        outer.iter().enumerate().filter_map(key).collect()
    }

    /// Returns the words of the expression that generates the column, and whether its value is stored.
    pub fn generation(&self) -> Option<(Vec<&'a str>, bool)> {
        let mut rest = nested(self.0).skip_while(|(depth, word)| *depth > 0 || !word.is("AS"));
        rest.nth(1)?;
        let expression = rest.by_ref().take_while(|(depth, _)| *depth > 0).map(|(_, word)| word.text).collect();
        Some((expression, rest.next().is_some_and(|(_, word)| word.is("STORED"))))
    }

    fn outer_words(&self) -> Vec<Token<'a>> {
        nested(self.0).filter(|(depth, _)| *depth == 0).map(|(_, word)| word).collect()
    }
}

impl<'a> TableDefinition<'a> {
    /// Returns the names of the columns.
    pub fn columns(&self) -> Vec<String> {
        let begins = |(depth, word): &(isize, Token<'_>)| matches!((depth, word.text), (0, "(") | (1, ","));
        let firsts = nested(self.0).zip(words(self.0).skip(1)).filter(|(border, _)| begins(border));
        let columns = firsts.take_while(|(_, first)| !TABLE_CONSTRAINTS.iter().any(|keyword| first.is(keyword)));
        columns.filter_map(|(_, first)| first.name().map(String::from)).collect()
    }

    /// Returns the definition of the column with this number, counted from 0, and the `CREATE TABLE` statement with
    /// `new` in place of that definition.
    pub fn replace(&self, number: usize, new: ColumnDefinition<'_>) -> Option<(ColumnDefinition<'a>, String)> {
        let sql = self.0;
        let is_border = |(depth, word): &(isize, Token<'_>)| match word.text {
            "(" | ")" => *depth == 0,
            "," => *depth == 1,
            _ => false,
        };
        let mut borders = nested(sql).filter(is_border).map(|(_, word)| span(sql, word));
        let after = borders.nth(number)?.end;
        let start = span(sql, words(&sql[after..]).next()?).start;
        let end = borders.next()?.start;
        Some((ColumnDefinition(&sql[start..end]), [&sql[..start], new.0, &sql[end..]].concat()))
    }

    /// Returns a statement that creates the same table under the name `other`. A CHECK may qualify a column with the
    /// old name, `table`, so those references are renamed too.
    pub fn renamed(&self, table: &str, other: &str) -> String {
        let other = identifier(other);
        let mut renamed = format!("CREATE TABLE {other}");
        let mut rest = tokens(self.0).skip_while(|token| !token.is("("));
        while let Some(token) = rest.next() {
            let is_table = token.name().is_some_and(|name| name.eq_ignore_ascii_case(table))
                && rest.clone().find(|next| !next.is_blank()).is_some_and(|next| next.is("."));
            renamed.push_str(if is_table { &other } else { token.text });
        }
        renamed
    }
}

/// Returns each token with the number of parentheses around it. A parenthesis itself has the depth of the text outside
/// it.
fn nested(text: &str) -> impl Iterator<Item = (isize, Token<'_>)> {
    words(text).scan(0, |open, word| {
        *open -= isize::from(word.is(")"));
        let depth = *open;
        *open += isize::from(word.is("("));
        Some((depth, word))
    })
}

/// Returns where a token of `text` is.
fn span(text: &str, token: Token<'_>) -> Range<usize> {
    let start = token.text.as_ptr().addr() - text.as_ptr().addr();
    start..start + token.text.len()
}
