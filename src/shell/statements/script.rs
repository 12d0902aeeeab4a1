//! Assembles lines into statements, and buffers the statements of a transaction.
//!
//! A statement ends at a semicolon, by SQLite's rules. It may take several lines, and a line may have several
//! statements. The statements after `BEGIN` are buffered, and `COMMIT` sends them together, which is the fastest way
//! for a dump. If a result is needed earlier, `transaction` sends them to a node, which then keeps the transaction
//! open.

use crate::error::{Error, LENGTH_MAX};
use crate::terminal::confirm::confirm_all_rows;

use crate::statements::pending::{Stage, Transaction};
use crate::statements::runnable::Runnable;
use crate::statements::source::ScriptLine;
use rqlite_base::sql::{BeginMode, Class, Pragma, Splitter, classify, surplus_word};
use rqlite_import::dump::{self, Action};
use rqlite_import::stray_characters;

pub(crate) struct Script {
    splitter: Splitter,
    transaction: Option<Transaction>,
    /// Where the current statement begins. `None`: it is typed.
    pub position: Option<ScriptLine>,
    /// Whether a person is asked before a statement writes to all rows of a table.
    pub confirms: bool,
}

impl Default for Script {
    fn default() -> Self {
        Script { splitter: Splitter::for_input(), transaction: None, position: None, confirms: false }
    }
}

impl Script {
    /// Returns the text so far, which decides whether the next line may be a command.
    pub(crate) fn splitter(&self) -> &Splitter {
        &self.splitter
    }

    pub(crate) fn is_in_statement(&self) -> bool {
        !self.splitter.is_between_statements()
    }

    pub(crate) fn stage(&self) -> Option<Stage> {
        self.transaction.as_ref().map(|open| open.stage)
    }

    pub(crate) fn transaction(&mut self) -> &mut Option<Transaction> {
        &mut self.transaction
    }

    /// Adds a line with its line break.
    pub(crate) fn push(&mut self, line: &str) -> Result<(), Error> {
        if self.splitter.pending() + line.len() > LENGTH_MAX {
            self.splitter = Splitter::for_input();
            return Err(Error::TooLong("statement"));
        }
        self.splitter.push(line.as_bytes());
        Ok(())
    }

    /// Discards the unfinished statement, and all text after it.
    pub(crate) fn drop_statement(&mut self) {
        self.splitter = Splitter::for_input();
    }

    /// Returns what can run after the lines so far.
    pub(crate) fn next(&mut self) -> Option<Result<Runnable, Error>> {
        loop {
            let statement = String::from_utf8_lossy(self.splitter.next_statement()?).trim().to_string();
            if let Some(runnable) = self.take(statement).transpose() {
                return Some(runnable);
            }
        }
    }

    /// Returns the statement at the end of the input, which needs no semicolon.
    pub(crate) fn finish(&mut self) -> Option<Result<Runnable, Error>> {
        let statement = String::from_utf8_lossy(self.splitter.finish()?).trim().to_string();
        self.drop_statement();
        self.take(statement).transpose()
    }

    fn take(&mut self, mut statement: String) -> Result<Option<Runnable>, Error> {
        stray_characters::check(&statement)?;
        if statement.contains('\0') {
            statement = statement.replace('\0', " ").trim().to_string();
        }
        let refused = |text: &str| Err(Error::Sql(text.to_string()));
        let class = match classify(&statement) {
            Class::Empty => return Ok(None),
            // The shell handles these statements itself and never sends them as typed, so it has to report their syntax
            // errors too.
            Class::Begin | Class::Commit | Class::Rollback if let Some(word) = surplus_word(&statement) => {
                return refused(&format!("near \"{word}\": syntax error"));
            }
            class if self.transaction.as_mut().is_some_and(|open| open.is_ended_by(&class)) => Class::Commit,
            class => class,
        };
        if self.confirms && self.stage() != Some(Stage::Aborted) {
            confirm_all_rows(&statement)?;
        }
        let position = self.position.clone();
        match (class, &mut self.transaction) {
            (Class::Begin, None | Some(Transaction { stage: Stage::Aborted, .. })) => {
                self.transaction = Some(Transaction::of_mode(BeginMode::of(&statement)));
                Ok(None)
            }
            (Class::Begin, Some(_)) => refused("cannot start a transaction within a transaction"),
            // As in SQLite, a `SAVEPOINT` outside of a transaction begins one.
            (Class::Savepoint(name), None) => {
                let begun = self.transaction.insert(Transaction::of_savepoint(name));
                Ok(begun.add(statement, position))
            }
            (Class::Commit, None) => refused("cannot commit - no transaction is active"),
            (Class::Rollback, None) => refused("cannot rollback - no transaction is active"),
            (_, None) => Ok(Some(Runnable::Statement(statement))),
            (Class::Commit, Some(_)) => self.commit(),
            (Class::Rollback, Some(open)) if open.stage.is_on_a_node() => Ok(Some(Runnable::Rollback)),
            (Class::Rollback, Some(open)) => {
                let count = open.count();
                self.transaction = None;
                Ok(Some(Runnable::Discarded(count)).filter(|_| count > 0))
            }
            (_, Some(Transaction { stage: Stage::Aborted, .. })) => Ok(Some(Runnable::Refused)),
            (Class::Select | Class::Explain, Some(open)) => Ok(Some(Runnable::Read(statement, open.count()))),
            (_, Some(open)) => Ok(open.add(statement, position)),
        }
    }

    fn commit(&mut self) -> Result<Option<Runnable>, Error> {
        if self.stage().is_some_and(Stage::is_on_a_node) {
            return Ok(Some(Runnable::Commit));
        }
        let mut ended = self.transaction.take().unwrap_or_default();
        if ended.stage == Stage::Aborted {
            return Ok(Some(Runnable::Refused));
        }
        let statements: Vec<String> = ended.take()?.into_iter().map(|buffered| buffered.statement).collect();
        let may_write = |statement: &String| {
            use Class::{Release, RollbackTo, Savepoint};
            !matches!(
                classify(statement),
                Savepoint(_) | Release(_) | RollbackTo(_) | Class::Pragma(Pragma { value: None, .. })
            )
        };
        if ended.mode == BeginMode::Readonly && statements.iter().any(may_write) {
            return Err(Error::Sql("attempt to write a readonly database".into()));
        }
        Ok(Some(Runnable::Transaction(statements)).filter(|runnable| *runnable != Runnable::Transaction(Vec::new())))
    }
}

/// Whether a statement surely changes nothing.
pub(crate) fn is_read(statement: &str) -> bool {
    matches!(classify(statement), Class::Select | Class::Explain)
}

/// Whether a statement of a script has an effect on a cluster. Dumps begin with pragmas that only configure a
/// connection or a file, and have none. Fails if the statement is in the dialect of another database.
pub(crate) fn affects_cluster(statement: &str) -> Result<bool, Error> {
    match dump::action_for(statement, None) {
        Action::Skip => Ok(match classify(statement) {
            // A load skips these two pragmas, because it can't run the VACUUM that they belong to. A script can run it,
            // so they are kept here.
            Class::Pragma(Pragma { name, value: Some(_) }) => name == "auto_vacuum" || name == "incremental_vacuum",
            // Without a value, a pragma is a query.
            _ => true,
        }),
        Action::Foreign(origin) => Err(Error::Usage(origin.message().into())),
        _ => Ok(true),
    }
}

#[cfg(test)]
mod tests {
    use super::{Runnable, Script, Stage};

    #[test]
    fn statements_end_at_semicolons() {
        check("SELECT 1;", "Statement(\"SELECT 1;\")");
        check("DELETE FROM users\nWHERE id = 1;", "Statement(\"DELETE FROM users\\nWHERE id = 1;\")");
        check("a; b;\nc", "Statement(\"a;\") Statement(\"b;\") | Statement(\"c\")");
        check(" -- nothing\n;;", "");
        check("a;\n\u{feff}CREATE TRIGGER r BEGIN b;\nEND;\nc $d(';);\n", {
            r#"Statement("a;") Statement("CREATE TRIGGER r BEGIN b;\nEND;") Statement("c $d(';);")"#
        });
        check("CREATE TRIGGER r AFTER INSERT ON t BEGIN\nDELETE FROM u;\nEND", {
            "| Statement(\"CREATE TRIGGER r AFTER INSERT ON t BEGIN\\nDELETE FROM u;\\nEND\")"
        });
    }

    #[test]
    fn a_transaction_waits_for_its_end() {
        check("BEGIN; a; b; COMMIT; c;", "Transaction([\"a;\", \"b;\"]) Statement(\"c;\")");
        check(
            "begin immediate; a; /* x */ rollback transaction; end;",
            "Discarded(1) cannot commit - no transaction is active",
        );
        check("BEGIN; SAVEPOINT s; a; ROLLBACK TO s; ROLLBACK TRANSACTION TO s; END", {
            "| Transaction([\"SAVEPOINT s;\", \"a;\", \"ROLLBACK TO s;\", \"ROLLBACK TRANSACTION TO s;\"])"
        });
        check("BEGIN; a; SELECT 1; COMMIT;", "Read(\"SELECT 1;\", 1) Transaction([\"a;\"])");
        check("BEGIN; COMMIT;", "");
        check("BEGIN;\0\na;\0\nCOMMIT;\0\n", "Transaction([\"a;\"])");
        check("BEGIN; \u{1b}[31ma; COMMIT;", "| the text has ANSI colour codes; save it again without them");
        check("BEGIN; BEGIN;", "cannot start a transaction within a transaction");
        check("ROLLBACK;", "cannot rollback - no transaction is active");
    }

    #[test]
    fn no_word_of_a_begin_or_a_commit_is_dropped() {
        check("BEGIN\nDELETE FROM t;", "near \"DELETE\": syntax error");
        check("BEGIN TRANSACTION\nDELETE FROM t;", "near \"DELETE\": syntax error");
        check("BEGIN; a; COMMIT\nb; END;", r#"near "b": syntax error Transaction(["a;"])"#);
        check("BEGIN; ROLLBACK\nb;", "near \"b\": syntax error");
        check("BEGIN EXCLUSIVE TRANSACTION t; a; END TRANSACTION t;", r#"Transaction(["a;"])"#);
        check("BEGIN TRANSACTION READONLY; DELETE FROM t; COMMIT;", "attempt to write a readonly database");
    }

    #[test]
    fn a_savepoint_begins_a_transaction() {
        check("SAVEPOINT s; a; RELEASE s; b;", r#"Transaction(["SAVEPOINT s;", "a;"]) Statement("b;")"#);
        check("SAVEPOINT s; SAVEPOINT \"S\"; RELEASE s; ROLLBACK TO s; RELEASE SAVEPOINT [s]; b;", {
            r#"Transaction(["SAVEPOINT s;", "SAVEPOINT \"S\";", "RELEASE s;", "ROLLBACK TO s;"]) Statement("b;")"#
        });
        check("BEGIN; SAVEPOINT s; RELEASE s; END;", r#"Transaction(["SAVEPOINT s;", "RELEASE s;"])"#);
        check("RELEASE s;", r#"Statement("RELEASE s;")"#);
    }

    #[test]
    fn what_follows_an_aborted_transaction_is_refused() {
        let mut script = Script::default();
        let mut run = |text: &str, stage| {
            script.push(text).unwrap();
            let runnable: Vec<_> = std::iter::from_fn(|| script.next()).map(Result::unwrap).collect();
            if let (Some(stage), Some(open)) = (stage, script.transaction()) {
                open.stage = stage;
            }
            runnable
        };
        assert_eq!(run("BEGIN;", Some(Stage::Aborted)), []);
        assert_eq!(run("a; SELECT 1; COMMIT; b;", None), {
            [Runnable::Refused, Runnable::Refused, Runnable::Refused, Runnable::Statement("b;".into())]
        });
        assert_eq!(run("BEGIN;", Some(Stage::Aborted)), []);
        assert_eq!(run("ROLLBACK; a;", None), [Runnable::Statement("a;".into())]);
        assert_eq!(run("BEGIN;", Some(Stage::Aborted)), []);
        assert_eq!(run("BEGIN; a; COMMIT;", None), [Runnable::Transaction(vec!["a;".into()])]);
    }

    #[test]
    fn what_is_too_long_for_memory_is_refused() {
        let mut script = Script::default();
        let value = format!("INSERT INTO t VALUES('{}');", "x".repeat(30 << 20));
        for text in ["BEGIN;", &value, &value, &value, "INSERT INTO t VALUES(1);"] {
            script.push(text).unwrap();
            assert!(script.next().is_none());
        }
        script.push("COMMIT; SELECT 1;").unwrap();
        let why = "the transaction is longer than 64 MiB; .restore takes SQL text of any length";
        assert_eq!(script.next().unwrap().unwrap_err().to_string(), why);
        assert!(script.next().unwrap().is_ok());
        assert!(script.push(&"x".repeat(65 << 20)).is_err());
        assert!(script.splitter().is_between_tokens() && !script.is_in_statement(), "a command may follow");
    }

    #[track_caller]
    fn check(text: &str, want: &str) {
        let mut script = Script::default();
        let mut got = Vec::new();
        let show =
            |runnable: Result<_, super::Error>| runnable.map_or_else(|error| error.to_string(), |it| format!("{it:?}"));
        for line in text.split_inclusive('\n') {
            script.push(line).unwrap();
            got.extend(std::iter::from_fn(|| script.next()).map(show));
        }
        if let Some(rest) = script.finish() {
            got.extend(["|".to_string(), show(rest)]);
        }
        assert_eq!(got.join(" "), want, "{text}");
    }
}
