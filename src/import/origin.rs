//! Detects SQL in the dialect of another database. SQLite would report just a syntax error, which doesn't tell the user
//! what is wrong.

use super::Error;
use rqlite_base::sql::{Token, words};

/// Fails if a file that begins with `start` is a dump in the binary format of PostgreSQL's own tools.
pub(crate) fn refuse_binary_dump(start: &[u8]) -> Result<(), Error> {
    if start.starts_with(b"PGDMP") {
        return Err(Error::Foreign(Origin::PostgreSql.message().replacen("SQL", "a dump", 1)));
    }
    Ok(())
}

/// The database that a text comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    MySql,
    PostgreSql,
    SqlServer,
}

impl Origin {
    /// Detects the database by the comments at the beginning of a dump.
    pub(crate) fn named(text: &str) -> Option<Origin> {
        let names = [
            ("PostgreSQL database", Origin::PostgreSql),
            ("MySQL dump", Origin::MySql),
            ("MariaDB dump", Origin::MySql),
            ("phpMyAdmin SQL Dump", Origin::MySql),
        ];
        let comment = text.trim_start();
        let is_comment = comment.starts_with("--") || comment.starts_with("/*");
        names.into_iter().find(|(name, _)| is_comment && comment.contains(name)).map(|(_, origin)| origin)
    }

    /// Detects the database by a statement that SQLite can't run.
    pub(crate) fn of(statement: &str) -> Option<Origin> {
        let mut words = words(statement);
        let first = words.next()?.text.to_ascii_uppercase();
        let mut next = || words.next().map_or("", |word| word.text).to_ascii_uppercase();
        match first.as_str() {
            // Commands of psql.
            "\\" | "COPY" => Some(Origin::PostgreSql),
            "SET" => Some(match next().as_str() {
                "ANSI_NULLS" | "IDENTITY_INSERT" | "NOCOUNT" | "QUOTED_IDENTIFIER" => Origin::SqlServer,
                variable if variable.starts_with('@') => Origin::MySql,
                "AUTOCOMMIT" | "CHARACTER" | "FOREIGN_KEY_CHECKS" | "GLOBAL" | "NAMES" | "SESSION" | "SQL_MODE"
                | "TIME_ZONE" | "UNIQUE_CHECKS" => Origin::MySql,
                _ => Origin::PostgreSql,
            }),
            "DELIMITER" | "LOCK" | "START" | "UNLOCK" | "USE" => Some(Origin::MySql),
            "SELECT" => (next() == "PG_CATALOG").then_some(Origin::PostgreSql),
            "ALTER" if next() == "TABLE" && next() == "ONLY" => Some(Origin::PostgreSql),
            "CREATE" => match next().as_str() {
                "DATABASE" => Some(Origin::MySql),
                "EXTENSION" | "FUNCTION" | "SCHEMA" | "SEQUENCE" | "TYPE" => Some(Origin::PostgreSql),
                "TABLE" if is_mysql_table(statement) => Some(Origin::MySql),
                _ => is_in_public(statement).then_some(Origin::PostgreSql),
            },
            "ALTER" | "INSERT" => is_in_public(statement).then_some(Origin::PostgreSql),
            _ => None,
        }
    }

    /// Returns a message that names the dialect, and a way to convert the data.
    pub fn message(self) -> &'static str {
        match self {
            Origin::MySql => "this is SQL of MySQL or MariaDB, which the program mysql2sqlite converts",
            Origin::PostgreSql => {
                "this is SQL of PostgreSQL; the program db-to-sqlite copies the server's tables into a file that can be loaded"
            }
            Origin::SqlServer => {
                "this is SQL of Microsoft SQL Server; export its tables as CSV files, which the shell's .import reads"
            }
        }
    }
}

/// Whether a `CREATE TABLE` has MySQL's `ENGINE` after its columns, or `AUTO_INCREMENT` after `NULL`. Directly after a
/// column's type, SQLite accepts `AUTO_INCREMENT` as a part of the type's name.
fn is_mysql_table(statement: &str) -> bool {
    let options = statement.rfind(')').map_or("", |end| &statement[end + 1..]);
    let has_engine = words(options).next().is_some_and(|word| word.is("ENGINE"));
    let mut pairs = words(statement).zip(words(statement).skip(1));
    has_engine || pairs.any(|(before, word)| before.is("NULL") && word.is("AUTO_INCREMENT"))
}

/// Whether a statement refers to a table in PostgreSQL's schema `public`. SQLite would look for an attached database
/// with that name.
fn is_in_public(statement: &str) -> bool {
    let start: Vec<Token<'_>> = words(statement).take(8).collect();
    start.windows(3).any(|words| {
        let is_table = ["TABLE", "INTO", "EXISTS", "VIEW"].iter().any(|before| words[0].is(before));
        is_table && words[2].is(".") && words[1].name().is_some_and(|schema| schema.eq_ignore_ascii_case("public"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_of_other_databases() {
        for (statement, want) in [
            ("SELECT pg_catalog.set_config('search_path', '', false);", Some(Origin::PostgreSql)),
            ("CREATE TABLE public.crew (id integer);", Some(Origin::PostgreSql)),
            ("INSERT INTO \"public\".\"crew\" VALUES (1);", Some(Origin::PostgreSql)),
            ("ALTER TABLE public.crew OWNER TO postgres;", Some(Origin::PostgreSql)),
            ("ALTER TABLE ONLY public.crew ADD CONSTRAINT k PRIMARY KEY (id);", Some(Origin::PostgreSql)),
            ("INSERT INTO t SELECT public.a FROM public;", None),
            ("CREATE TABLE t(a int NOT NULL AUTO_INCREMENT, PRIMARY KEY (a));", Some(Origin::MySql)),
            ("CREATE TABLE t(a INT AUTO_INCREMENT PRIMARY KEY);", None),
            ("CREATE TABLE t(a int) ENGINE=InnoDB;", Some(Origin::MySql)),
            ("SET NOCOUNT ON;", Some(Origin::SqlServer)),
            ("ALTER TABLE t ADD a;", None),
            ("SELECT 1;", None),
            (";", None),
        ] {
            assert_eq!(Origin::of(statement), want, "{statement}");
        }
    }
}
