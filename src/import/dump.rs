//! Prepares SQL dumps for a load. They may come from `sqlite3`, from a graphical tool, or from another database.
//!
//! Pragmas that only configure the database file or tune a connection are removed, because a cluster chooses these
//! settings itself. A pragma that would change results stays in the text, so that the load either applies it or fails
//! with its name. SQL that only MySQL or PostgreSQL understand is detected here, because SQLite would report just a
//! syntax error, which doesn't tell the user what is wrong.

use std::borrow::Cow;
use std::io::{Read, Seek, Write};

use super::foreign_keys::{self, PragmaCheck};
use super::origin::{Origin, refuse_binary_dump};
use super::own_dump::{self, TextEncoding};
use super::rqlite_dump::Repairer;
use super::{Error, stray_characters};
use rqlite_base::encoding::{self, DetectedEncoding, UTF_8};
pub use rqlite_base::sql::dump::LENGTH_MAX;
use rqlite_base::sql::{Class, Splitter, TOKEN_BYTES, Token, bytes_to_prepare, classify, tokens};

/// Number of bytes that are read at once. For a longer statement, the chunks grow with its length.
const CHUNK_BYTES: usize = 256 << 10;

/// Pragmas that change neither data nor results of a cluster.
const SKIPPED_PRAGMAS: &[&str] = &[
    "analysis_limit",
    "auto_vacuum",
    "automatic_index",
    "busy_timeout",
    "cache_size",
    "cache_spill",
    "cell_size_check",
    "checkpoint_fullfsync",
    "default_cache_size",
    "encoding",
    "fullfsync",
    "incremental_vacuum",
    "journal_mode",
    "journal_size_limit",
    "locking_mode",
    "max_page_count",
    "mmap_size",
    "page_size",
    "read_uncommitted",
    "secure_delete",
    "shrink_memory",
    "soft_heap_limit",
    "synchronous",
    "temp_store",
    "temp_store_directory",
    "threads",
    "trusted_schema",
    "wal_autocheckpoint",
    "wal_checkpoint",
];

/// Commands of the `sqlite3` shell that dumps contain, and that only concern that shell.
const SHELL_SETTINGS: &[&str] = &[".bail", ".changes", ".dbconfig", ".echo", ".headers", ".mode", ".timeout", ".timer"];

/// What a pass over an SQL text has found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TextSummary {
    /// Number of statements that SQLite has to run.
    pub statements: u64,
    /// Number of statements that are left out.
    pub skipped: u64,
    /// Whether there are zero bytes between words, where SQLite would stop reading.
    pub has_zeros: bool,
    /// Whether there are byte-order marks or vertical tabs that would keep the nodes from finding the end of a
    /// statement when they apply the text.
    pub has_odd_blanks: bool,
    /// Whether lines end with a bare carriage return. SQLite ends a `--` comment only at a line feed, so it would take
    /// the rest of the text for a part of the first comment.
    pub has_only_returns: bool,
    /// Whether `PRAGMA foreign_keys=OFF` comes too late to have an effect, and has to be moved to the beginning (see
    /// [`super::foreign_keys`]).
    pub has_late_pragma: bool,
    /// Whether a statement has to be changed, so that a dump can be loaded (see [`super::rqlite_dump`]).
    pub is_repaired: bool,
    /// Whether the text has virtual tables as rqlite dumps them.
    pub has_dumped_virtual_tables: bool,
    /// The encoding that the text sets with `PRAGMA encoding`. It takes effect only if the load creates a new database.
    pub text_encoding: Option<TextEncoding>,
    /// Whether a value would change in a database with another encoding.
    pub depends_on_encoding: bool,
}

impl TextSummary {
    /// Whether SQLite can run the text as it is.
    pub fn is_clean(&self) -> bool {
        let has_odd_bytes = self.has_zeros || self.has_odd_blanks || self.has_only_returns;
        self.skipped == 0
            && !has_odd_bytes
            && !self.has_late_pragma
            && !self.is_repaired
            && !self.has_dumped_virtual_tables
    }
}

/// How a text is read.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// This field and the next two repeat the [`TextSummary`] of an earlier pass over the same text.
    pub has_only_returns: bool,
    pub has_late_pragma: bool,
    pub has_dumped_virtual_tables: bool,
    /// Whether the cluster enforces foreign keys.
    pub has_foreign_keys: bool,
    /// Number of bytes that a statement may have. A statement is held in memory.
    pub length_max: usize,
    /// Bytes of memory that SQLite may need to prepare a statement.
    pub preparing_max: usize,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            has_only_returns: false,
            has_late_pragma: false,
            has_dumped_virtual_tables: false,
            has_foreign_keys: false,
            length_max: LENGTH_MAX,
            preparing_max: usize::MAX,
        }
    }
}

/// Finds out the encoding of an SQL text.
///
/// SQLite doesn't validate strings, so a node's dump is UTF-8 even if some of its bytes aren't. A node says so with a
/// pragma. If the text only looks like a node's dump, as those of rqlite do, an editor may have saved it in a code
/// page. UTF-8 is then returned as a guess only if no code page fits.
pub fn detect_encoding(mut text: impl Read + Seek) -> Result<DetectedEncoding, Error> {
    let mut start = Vec::new();
    (&mut text).take(CHUNK_BYTES as u64).read_to_end(&mut start).map_err(Error::Read)?;
    text.rewind().map_err(Error::Read)?;
    refuse_binary_dump(&start)?;
    if own_dump::names_encoding(&start) {
        return Ok(DetectedEncoding { encoding: UTF_8, guessed_from: None });
    }
    match encoding::detect(text) {
        Err(encoding::Error::Mixed { line }) if own_dump::is_written_by_a_node(&start) => {
            Ok(DetectedEncoding { encoding: UTF_8, guessed_from: Some(line) })
        }
        found => Ok(found?),
    }
}

/// Refuses a statement with so many tokens that SQLite would need more than `preparing_max` bytes to prepare it.
fn check_memory(statement: &[u8], options: Options) -> Result<(), Error> {
    // Each token takes at least one byte, so a short statement can't exceed the limit, and its tokens needn't be
    // counted.
    let may_exceed = statement.len() > options.preparing_max / TOKEN_BYTES;
    if may_exceed && bytes_to_prepare(&String::from_utf8_lossy(statement)) > options.preparing_max {
        let limit = options.preparing_max >> 20;
        return Err(Error::unusable(format!(
            "the SQL text has a statement that needs more than {limit} MiB; split it"
        )));
    }
    Ok(())
}

/// Reads a whole SQL text, and returns a summary of it. If `out` is given, the statements that SQLite has to run are
/// written to it. Each statement keeps its line number, so that an error names the right line of the user's file.
pub fn clean(mut text: impl Read, options: Options, out: Option<&mut dyn Write>) -> Result<TextSummary, Error> {
    let mut splitter = Splitter::for_input();
    let mut lines = 0;
    let mut cleaner = Cleaner {
        out,
        content: TextSummary::default(),
        lines: 0,
        last_line: 0,
        second_splitter: None,
        origin: None,
        foreign_keys_check: PragmaCheck::new(options.has_foreign_keys),
        has_late_pragma: options.has_late_pragma,
        repairer: Repairer::new(options.has_dumped_virtual_tables),
    };
    if options.has_late_pragma {
        cleaner.write(b"PRAGMA foreign_keys=OFF;")?;
    }
    loop {
        let mut chunk = Vec::new();
        let length = CHUNK_BYTES.max(splitter.pending() / 4) as u64;
        (&mut text).take(length).read_to_end(&mut chunk).map_err(Error::reading)?;
        if chunk.is_empty() {
            break;
        }
        if options.has_only_returns {
            chunk.iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
        }
        lines += memchr::memchr_iter(b'\n', &chunk).count();
        splitter.push(&chunk);
        while let Some(statement) = splitter.next_statement() {
            check_memory(statement, options)?;
            cleaner.add(statement)?;
            cleaner.check_split(&splitter)?;
        }
        if splitter.pending().max(cleaner.second_splitter.as_ref().map_or(0, Splitter::pending)) > options.length_max {
            let length = options.length_max >> 20;
            return Err(Error::unusable(format!("the SQL text has a statement of more than {length} MiB")));
        }
    }
    // If the text has no line feed at all, a `--` comment hides everything after it.
    let comment =
        Some(splitter.rest()).filter(|_| lines == 0).and_then(|rest| Some(&rest[memchr::memmem::find(rest, b"--")?..]));
    let has_only_returns = comment.is_some_and(|comment| comment.contains(&b'\r'));
    let hides_statement = comment.is_some_and(|comment| comment.contains(&b';')) && !has_only_returns;
    if let Some(statement) = splitter.finish() {
        check_memory(statement, options)?;
        cleaner.add(statement)?;
        cleaner.check_split(&splitter)?;
    } else if hides_statement {
        return Err(Error::unusable(
            "the SQL text is a single line, and a comment in it hides the rest; if curl sends it, use --data-binary instead \
             of -d, which removes line breaks",
        ));
    }
    if let Some(rest) = cleaner.second_splitter.take().as_mut().and_then(Splitter::finish) {
        cleaner.write(rest)?;
    }
    let has_late_pragma = cleaner.foreign_keys_check.must_begin_with_pragma()?;
    let has_dumped_virtual_tables = cleaner.repairer.has_dumped_virtual_tables;
    let content = TextSummary { has_only_returns, has_late_pragma, has_dumped_virtual_tables, ..cleaner.content };
    if content.statements == 0 && content.skipped == 0 && !has_only_returns {
        return Err(Error::unusable("the SQL text has no statement"));
    }
    Ok(content)
}

/// Filters statements, and counts them.
struct Cleaner<'a> {
    out: Option<&'a mut dyn Write>,
    content: TextSummary,
    /// Number of line breaks before the current statement.
    lines: usize,
    /// The line in which the last statement begins.
    last_line: usize,
    /// Splits the output a second time, once the text has had a command of the `sqlite3` shell. Such a command keeps
    /// the first splitter from recognising a `CREATE TRIGGER` that follows it.
    second_splitter: Option<Splitter>,
    /// The database that the text's first comment names.
    origin: Option<Origin>,
    foreign_keys_check: PragmaCheck,
    /// Whether `PRAGMA foreign_keys=OFF` was already written at the beginning of the output. The text's own pragmas for
    /// foreign keys are then left out.
    has_late_pragma: bool,
    repairer: Repairer,
}

impl Cleaner<'_> {
    fn add(&mut self, statement: &[u8]) -> Result<(), Error> {
        let text = encoding::lossy(statement);
        stray_characters::check(&text)
            .map_err(|error| Error::unusable(format!("line {}: {error}", self.line(&text))))?;
        if memchr::memchr(0, statement).is_none() {
            return self.add_without_zeros(statement);
        }
        self.content.has_zeros = true;
        let cleared: Vec<u8> = statement.iter().map(|byte| if *byte == 0 { b' ' } else { *byte }).collect();
        self.add_without_zeros(&cleared)
    }

    /// Checks that the nodes will find the end of the last statement at the same place as `splitter` did. Otherwise
    /// they would silently skip statements.
    fn check_split(&mut self, splitter: &Splitter) -> Result<(), Error> {
        self.content.has_odd_blanks = splitter.has_replaced_blanks();
        if splitter.has_misleading_parameter() {
            let why =
                "a parameter has punctuation in its name, which hides where the statement ends; write NULL instead";
            return Err(Error::unusable(format!("line {}: {why}", self.last_line)));
        }
        Ok(())
    }

    /// Returns the line in which the next statement begins.
    fn line(&self, statement: &str) -> usize {
        self.lines + 1 + statement[..start(statement)].matches('\n').count()
    }

    fn add_without_zeros(&mut self, mut statement: &[u8]) -> Result<(), Error> {
        loop {
            let text = encoding::lossy(statement);
            if self.content.statements == 0 && self.origin.is_none() {
                self.origin = Origin::named(&text);
            }
            let line = self.line(&text);
            self.last_line = line;
            let mut is_skipped = false;
            let mut repaired = None;
            match action_for(&text, self.origin) {
                Action::Nothing => {}
                Action::Run if self.has_late_pragma && foreign_keys::switched_to(&text).is_some() => is_skipped = true,
                Action::Run => {
                    self.foreign_keys_check.add(line, &text);
                    self.content.statements += 1;
                    self.content.depends_on_encoding |= own_dump::depends_on_encoding(statement);
                    // Repairing works on the decoded text, in which bytes that aren't UTF-8 were replaced. A statement
                    // with such bytes is therefore repaired only if that removes it altogether.
                    let is_exact = matches!(text, Cow::Borrowed(_));
                    repaired = self.repairer.repair(&text).filter(|repaired| is_exact || repaired.trim().is_empty());
                    self.content.is_repaired |= repaired.is_some();
                }
                Action::Skip => {
                    self.content.text_encoding = self.content.text_encoding.or(TextEncoding::set_by(&text));
                    self.content.skipped += 1;
                    is_skipped = true;
                }
                Action::SkipLines(count) => {
                    self.content.skipped += 1;
                    self.lines += count;
                    self.write(&b"\n".repeat(count))?;
                    self.second_splitter.get_or_insert_with(Splitter::for_input);
                    let end = memchr::memchr_iter(b'\n', statement).nth(count - 1).expect("these lines are there");
                    statement = &statement[end + 1..];
                    continue;
                }
                Action::Foreign(origin) => {
                    return Err(Error::Foreign(format!("line {line}: {}", origin.message())));
                }
                Action::Command(command) => {
                    return Err(Error::unusable(format!(
                        "line {line}: {command} is a command of a shell; .read runs texts with commands"
                    )));
                }
            }
            let line_breaks = memchr::memchr_iter(b'\n', statement).count();
            self.lines += line_breaks;
            let Some(changed) = repaired.or(is_skipped.then(String::new)) else { return self.write(statement) };
            let missing = line_breaks.saturating_sub(changed.matches('\n').count());
            return self.write((changed + &"\n".repeat(missing)).as_bytes());
        }
    }

    fn write(&mut self, text: &[u8]) -> Result<(), Error> {
        let Some(out) = &mut self.out else { return Ok(()) };
        let Some(splitter) = &mut self.second_splitter else { return out.write_all(text).map_err(Error::Write) };
        splitter.push(text);
        while let Some(statement) = splitter.next_statement() {
            out.write_all(statement).map_err(Error::Write)?;
        }
        Ok(())
    }
}

/// Returns where a statement begins, after white space and comments.
fn start(text: &str) -> usize {
    tokens(text).take_while(Token::is_blank).map(|blank| blank.text.len()).sum()
}

/// What to do with a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// There is only white space, comments and a semicolon.
    Nothing,
    Run,
    /// The statement has no effect on a cluster.
    Skip,
    /// This number of lines is skipped at the beginning, because they hold a setting of the `sqlite3` shell.
    SkipLines(usize),
    /// The statement is in the dialect of another database, and SQLite can't run it.
    Foreign(Origin),
    /// A command of a shell.
    Command(String),
}

/// Decides what to do with a statement. `origin` is the database that the text has named, if any.
pub fn action_for(statement: &str, origin: Option<Origin>) -> Action {
    match classify(statement) {
        Class::Empty => Action::Nothing,
        Class::Pragma(pragma) if SKIPPED_PRAGMAS.contains(&pragma.name.as_str()) => Action::Skip,
        // `VACUUM` can't run in a transaction, and a SQL text is loaded in one transaction.
        Class::Vacuum => Action::Skip,
        Class::Other if statement[start(statement)..].starts_with('.') => shell_command_action(statement),
        _ => match Origin::of(statement) {
            Some(guess) => Action::Foreign(origin.unwrap_or(guess)),
            None => Action::Run,
        },
    }
}

/// Decides what to do with a text that begins with a command of the `sqlite3` shell. A command takes the rest of its
/// line.
fn shell_command_action(statement: &str) -> Action {
    let start = start(statement);
    let command = statement[start..].split_whitespace().next().unwrap_or_default();
    if !SHELL_SETTINGS.contains(&command) {
        return Action::Command(command.into());
    }
    match statement[start..].find('\n') {
        Some(length) => Action::SkipLines(statement[..=start + length].matches('\n').count()),
        None => Action::Skip,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_left_of_dumps() {
        let recovered = ".dbconfig defensive off\nBEGIN;\nPRAGMA writable_schema = on;\nPRAGMA encoding = 'UTF-8';\n\
                         PRAGMA page_size = '4096';\nPRAGMA user_version = '4';\nCREATE TABLE t(a);\nCOMMIT;\n";
        check(recovered, {
            "\nBEGIN;\nPRAGMA writable_schema = on;\n\n\nPRAGMA user_version = '4';\nCREATE TABLE t(a);\nCOMMIT;"
        });
        check("PRAGMA synchronous = OFF;\nPRAGMA main.journal_mode = MEMORY;\nBEGIN;\nEND;", "\n\nBEGIN;\nEND;");
        check("INSERT INTO t VALUES('PRAGMA encoding;');\nVACUUM;\n", "INSERT INTO t VALUES('PRAGMA encoding;');\n");
        check("PRAGMA \"Journal_Mode\"(OFF);\nVACUUM main;\nSELECT 1;", "\n\nSELECT 1;");
        check("PRAGMA case_sensitive_like=ON;", "PRAGMA case_sensitive_like=ON;");
        check("-- old Mac\rCREATE TABLE t(a);\r", "-- old Mac\nCREATE TABLE t(a);");
        check("ALTER TABLE a ADD b;\nPRAGMA foreign_keys=OFF;\nDROP TABLE c;\nPRAGMA foreign_keys=ON;", {
            "PRAGMA foreign_keys=OFF;ALTER TABLE a ADD b;\n\nDROP TABLE c;\n"
        });
        check("SELECT 1", "SELECT 1");
        check(".mode csv\n\u{feff}CREATE TRIGGER g DELETE ON t BEGIN SELECT 1; END \u{feff};SELECT 2", {
            "\n   CREATE TRIGGER g DELETE ON t BEGIN SELECT 1; END    ;SELECT 2"
        });
        check("CREATE TABLE t(a);\0\nINSERT INTO t VALUES(1);\0", "CREATE TABLE t(a); \nINSERT INTO t VALUES(1);");
        check("INSERT INTO t VALUES('a\rb');", "INSERT INTO t VALUES('a\rb');");
    }

    #[test]
    fn a_dump_may_replace_the_rows_of_shadow_tables() {
        let create = "CREATE VIRTUAL TABLE f USING fts3(a);\n";
        let rows = "DELETE FROM \"f_content\";\nDELETE FROM \"f_segdir\";\n";
        let stat = "DELETE FROM \"f_stat\";";
        let unlock = "PRAGMA writable_schema=ON;";
        let missing = "CREATE TABLE IF NOT EXISTS 'f_stat'(id INTEGER PRIMARY KEY, value BLOB);";
        check(&format!("{create}{rows}{stat}"), &format!("{create}{unlock} {rows}{unlock} {missing} {stat}"));
        for other in ["DELETE FROM \"f\";", "DELETE FROM f_content;", "DELETE FROM \"f_content\" WHERE docid = 1;"] {
            check(&format!("{create}{other}"), &format!("{create}{other}"));
        }
    }

    #[test]
    fn texts_that_sqlite_cannot_run() {
        let mysql = "line 3: this is SQL of MySQL or MariaDB, which the program mysql2sqlite converts";
        check("-- MySQL dump 10.13\n/*!40101 SET NAMES utf8 */;\nCREATE TABLE `t` (`a` int) ENGINE=InnoDB;\n", mysql);
        check("-- phpMyAdmin SQL Dump\n\nSET SQL_MODE = \"NO_AUTO_VALUE_ON_ZERO\";", mysql);
        let postgres = "this is SQL of PostgreSQL; the program db-to-sqlite copies the server's tables into a file that can be \
                        loaded";
        check("--\n-- PostgreSQL database dump\n--\n\n\\restrict x\n\nSET a = 0;", &format!("line 5: {postgres}"));
        check("SET statement_timeout = 0;", &format!("line 1: {postgres}"));
        check("CREATE TABLE t(a);\nCOPY t (a) FROM stdin;\n1\n", &format!("line 2: {postgres}"));
        check("SELECT 1;\n\n.import a.csv t\n", {
            "line 3: .import is a command of a shell; .read runs texts with commands"
        });
        let one_line = "the SQL text is a single line, and a comment in it hides the rest; if curl sends it, use --data-binary \
                        instead of -d, which removes line breaks";
        check("-- exported on MondayCREATE TABLE crew(name);", one_line);
        check("CREATE TABLE a(b);-- and nowCREATE TABLE b(c);", one_line);
        check("SELECT 1;\n\nCREATE\u{a0}TABLE t(a);", {
            "line 3: there is a no-break space, as in text from a web page; write a space instead"
        });
        check("-- nothing\n;\n", "the SQL text has no statement");
        check("SELECT 1; -- done", "SELECT 1;");
    }

    #[track_caller]
    fn check(text: &str, want: &str) {
        let options = Options { has_foreign_keys: true, ..Options::default() };
        let cleaned = clean(text.as_bytes(), options, None).and_then(|content| {
            let TextSummary { has_only_returns, has_late_pragma, .. } = content;
            let mut out = Vec::new();
            clean(text.as_bytes(), Options { has_only_returns, has_late_pragma, ..options }, Some(&mut out))?;
            Ok(String::from_utf8(out).unwrap())
        });
        assert_eq!(cleaned.unwrap_or_else(|error| error.to_string()), want, "{text}");
    }
}
