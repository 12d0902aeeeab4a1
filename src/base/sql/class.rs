//! Classifies a statement from its SQL text, regardless of case, quotes, white space and comments. Checking its syntax
//! is left to SQLite.

mod temporary;

use std::iter::Peekable;

use super::token::{Token, TokenKind, words};
pub use temporary::TemporaryObjects;

/// The kind of a statement. The names of savepoints and pragmas are converted to lower case, because SQLite ignores the
/// case of ASCII letters in names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Class {
    /// There are only white space, comments and semicolons.
    Empty,
    Begin,
    Commit,
    Rollback,
    Savepoint(String),
    Release(String),
    RollbackTo(String),
    Pragma(Pragma),
    /// A `VACUUM` of the main database, without `INTO`.
    Vacuum,
    Explain,
    /// `SELECT` or `VALUES`.
    Select,
    /// The second field is the table whose rows or definition the statement changes. It is `None` for an index, a view
    /// or a trigger.
    Write(Verb, Option<String>),
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Insert,
    /// `REPLACE` or `INSERT OR REPLACE`.
    Replace,
    Update,
    Delete,
    Create,
    Alter,
    Drop,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pragma {
    pub name: String,
    /// Without quotes. `None`: the pragma has no argument.
    pub value: Option<String>,
}

impl Class {
    /// Whether SQLite counts the rows that the statement changes. After any other statement, it repeats an earlier
    /// count.
    pub fn counts_rows(&self) -> bool {
        matches!(self, Class::Write(Verb::Insert | Verb::Replace | Verb::Update | Verb::Delete, _))
    }
}

/// How a transaction begins. The last two modes exist only in libSQL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BeginMode {
    #[default]
    Deferred,
    /// In WAL mode, `EXCLUSIVE` means the same.
    Immediate,
    Concurrent,
    Readonly,
}

impl BeginMode {
    /// Returns the mode of a statement of the class [`Class::Begin`]. libSQL's modes are recognised only in their usual
    /// spellings.
    pub fn of(sql: &str) -> Self {
        let mut statement = first_statement(sql);
        statement.take("BEGIN");
        if statement.take("IMMEDIATE") || statement.take("EXCLUSIVE") {
            return Self::Immediate;
        }
        statement.take("TRANSACTION");
        let modes = [("CONCURRENT", Self::Concurrent), ("READONLY", Self::Readonly)];
        let mode = modes.into_iter().find(|(word, _)| statement.take(word)).map(|(_, mode)| mode);
        statement.take("TRANSACTION");
        mode.filter(|_| statement.0.next().is_none()).unwrap_or(Self::Deferred)
    }
}

/// Returns the first extra word after a complete `BEGIN`, `COMMIT` or `ROLLBACK`. Such a word appears, for example, if
/// a semicolon was forgotten.
pub fn surplus_word(sql: &str) -> Option<&str> {
    let mut statement = first_statement(sql);
    if statement.0.next()?.is("BEGIN") {
        let modes = ["DEFERRED", "IMMEDIATE", "EXCLUSIVE", "CONCURRENT", "READONLY"];
        statement.0.next_if(|word| modes.iter().any(|mode| word.is(mode)));
    }
    // A transaction may have a name.
    let may_have_name = statement.take("TRANSACTION");
    let next = statement.0.next()?;
    let is_name = may_have_name && next.name().is_some() && statement.0.next().is_none();
    (!is_name).then_some(next.text)
}

/// Whether a statement is a `BEGIN`, `COMMIT` or `ROLLBACK` in a usual spelling, whose syntax needs no check.
pub fn is_plain_control(sql: &str) -> bool {
    let mut statement = first_statement(sql);
    let mut take_any = |words: &[&str]| words.iter().any(|word| statement.take(word));
    if take_any(&["BEGIN"]) {
        take_any(&["DEFERRED", "IMMEDIATE", "EXCLUSIVE"]);
    } else if !take_any(&["COMMIT", "END", "ROLLBACK"]) {
        return false;
    }
    take_any(&["TRANSACTION"]);
    statement.0.next().is_none()
}

impl Pragma {
    /// Returns the value that the first statement of `sql` gives the pragma `name`.
    pub fn assigned(sql: &str, name: &str) -> Option<String> {
        let pragma = first_pragma(sql)?.pragma()?;
        pragma.value.filter(|_| pragma.name == name)
    }

    /// Returns the name of the pragma that begins `sql`, and whether it has an argument, even an invalid one.
    pub fn named(sql: &str) -> Option<(String, bool)> {
        first_pragma(sql)?.pragma_name()
    }

    /// Whether the pragma that begins `sql` names the schema `temp`.
    pub fn is_for_temp(sql: &str) -> bool {
        first_pragma(sql).is_some_and(|mut pragma| {
            let first = pragma.0.next().and_then(|word| word.name());
            first.is_some_and(|name| name.eq_ignore_ascii_case("temp")) && pragma.take(".")
        })
    }

    /// Returns the pragmas that `sql` uses as table-valued functions, such as `pragma_table_info`.
    pub fn functions(sql: &str) -> impl Iterator<Item = String> {
        const PREFIX: &str = "pragma_";
        // Fast path: tokenize only the few statements that contain the prefix.
        let ends_prefix = |(at, _): (usize, &str)| {
            let start = (at + 1).saturating_sub(PREFIX.len());
            sql.as_bytes()[start..=at].eq_ignore_ascii_case(PREFIX.as_bytes())
        };
        let names = words(if sql.match_indices('_').any(ends_prefix) { sql } else { "" });
        let names = names.filter(|word| !word.text.starts_with('\''));
        names.filter_map(|word| Some(word.name()?.to_ascii_lowercase().strip_prefix(PREFIX)?.into()))
    }
}

/// Returns the words after `PRAGMA`. A pragma after `EXPLAIN` counts too, because most pragmas take effect as soon as
/// they are prepared.
fn first_pragma(sql: &str) -> Option<Parser<impl Iterator<Item = Token<'_>>>> {
    // Fast path: this runs for each statement of each request, and the first letter usually rules out a pragma.
    if sql.starts_with(|first: char| first.is_ascii_alphabetic() && !matches!(first, 'E' | 'e' | 'P' | 'p')) {
        return None;
    }
    let mut statement = first_statement(sql);
    if statement.take("EXPLAIN") && statement.take("QUERY") {
        statement.take("PLAN");
    }
    statement.take("PRAGMA").then_some(statement)
}

/// Returns the class of the first statement in `sql`. It reads no more of the text than that needs.
pub fn classify(sql: &str) -> Class {
    first_statement(sql).class().unwrap_or(Class::Other)
}

/// The words of a statement that aren't read yet.
struct Parser<I: Iterator>(Peekable<I>);

fn first_statement(sql: &str) -> Parser<impl Iterator<Item = Token<'_>>> {
    Parser(words(sql).skip_while(|word| word.is(";")).take_while(|word| !word.is(";")).peekable())
}

impl<'a, I: Iterator<Item = Token<'a>>> Parser<I> {
    fn class(&mut self) -> Option<Class> {
        let Some(mut first) = self.0.next() else { return Some(Class::Empty) };
        if first.is("WITH") {
            first = self.after_common_tables()?;
        }
        Some(match first.text.to_ascii_uppercase().as_str() {
            "BEGIN" => Class::Begin,
            "COMMIT" | "END" => Class::Commit,
            "ROLLBACK" if self.0.any(|word| word.is("TO")) => Class::RollbackTo(self.savepoint()?),
            "ROLLBACK" => Class::Rollback,
            "SAVEPOINT" => Class::Savepoint(self.savepoint()?),
            "RELEASE" => Class::Release(self.savepoint()?),
            "PRAGMA" => Class::Pragma(self.pragma()?),
            "VACUUM" => self.is_only_main().then_some(Class::Vacuum)?,
            "EXPLAIN" => Class::Explain,
            "SELECT" | "VALUES" => Class::Select,
            "INSERT" => {
                let replaces = self.take("OR") && self.0.next()?.is("REPLACE");
                Class::Write(if replaces { Verb::Replace } else { Verb::Insert }, self.table_after("INTO"))
            }
            "REPLACE" => Class::Write(Verb::Replace, self.table_after("INTO")),
            "UPDATE" => {
                if self.take("OR") {
                    self.0.next();
                }
                Class::Write(Verb::Update, self.name_in_schema())
            }
            "DELETE" => Class::Write(Verb::Delete, self.table_after("FROM")),
            "CREATE" => Class::Write(Verb::Create, self.defined_table()),
            "ALTER" => Class::Write(Verb::Alter, self.table_after("TABLE")),
            "DROP" => Class::Write(Verb::Drop, self.defined_table()),
            _ => Class::Other,
        })
    }

    /// Skips the next word if it is this keyword or sign.
    fn take(&mut self, text: &str) -> bool {
        self.0.next_if(|word| word.is(text)).is_some()
    }

    /// Skips `name(columns) AS (query), ...`, and returns the statement's verb.
    fn after_common_tables(&mut self) -> Option<Token<'a>> {
        let mut depth = 0_usize;
        loop {
            match self.0.next()?.text {
                "(" => depth += 1,
                ")" => {
                    depth = depth.checked_sub(1)?;
                    if depth == 0 && !self.take("AS") && !self.take(",") {
                        return self.0.next();
                    }
                }
                _ => {}
            }
        }
    }

    /// Returns the name of the savepoint, which is the last word. The keyword `SAVEPOINT` may precede the name, and may
    /// also be the name.
    fn savepoint(&mut self) -> Option<String> {
        Some(self.0.by_ref().last()?.name()?.to_ascii_lowercase())
    }

    fn is_only_main(&mut self) -> bool {
        self.0.next_if(|word| word.name().is_some_and(|schema| schema.eq_ignore_ascii_case("main")));
        self.0.next().is_none()
    }

    /// Reads the name of a pragma. Also returns whether an argument follows.
    fn pragma_name(&mut self) -> Option<(String, bool)> {
        let name = self.name_in_schema()?.to_ascii_lowercase();
        Some((name, self.take("=") || self.take("==") || self.take("(")))
    }

    fn pragma(&mut self) -> Option<Pragma> {
        let (name, has_argument) = self.pragma_name()?;
        if !has_argument {
            return Some(Pragma { name, value: None });
        }
        self.take("+");
        let sign = if self.take("-") { "-" } else { "" };
        let value = self.0.next()?;
        let value =
            if value.kind == TokenKind::Number { format!("{sign}{}", value.text) } else { value.name()?.into() };
        Some(Pragma { name, value: Some(value) })
    }

    fn defined_table(&mut self) -> Option<String> {
        self.0.next_if(|word| word.is("TEMP") || word.is("TEMPORARY") || word.is("VIRTUAL"));
        self.take("TABLE").then_some(())?;
        if self.take("IF") {
            self.take("NOT");
            self.take("EXISTS");
        }
        self.name_in_schema()
    }

    fn table_after(&mut self, keyword: &str) -> Option<String> {
        self.take(keyword).then(|| self.name_in_schema())?
    }

    /// Reads `name` or `schema.name`, and returns the name.
    fn name_in_schema(&mut self) -> Option<String> {
        let first = self.0.next()?;
        let name = if self.take(".") { self.0.next()? } else { first };
        Some(name.name()?.into())
    }
}

#[cfg(test)]
mod tests;
