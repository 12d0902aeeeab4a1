//! What a stream has to answer: what a connection to SQLite answers, with these exceptions.
//!
//! 1. A write doesn't fail with `SQLITE_BUSY_SNAPSHOT` if all that its transaction has read is still the same. That
//!    includes the messages of its errors.
//! 2. After a BEGIN has failed, or a statement has rolled back its transaction, the other statements of that
//!    transaction in the same request are refused. A ROLLBACK after a failed BEGIN succeeds.
//! 3. A deferred transaction that writes and commits in one request asks for the lock when it begins.
//! 4. Arguments that don't match are refused ([`Connection::run`]).
//! 5. DROP TABLE may spare the rows that refer to its table, so the workload drops no table that has such rows.
//!    If it spares them, it doesn't delete the table's own rows first, so these don't count as changes. To get the same
//!    counts, the model runs such a DROP TABLE with the server's switch in SQLite.
//! 6. There are no attached databases, and no temporary tables that outlast a transaction, so the workload has none.
//! 7. A write that fails with `SQLITE_BUSY` or `SQLITE_READONLY` leaves `changes()` as it was. SQLite sets it to 0.

use std::path::{Path, PathBuf};

use super::connection::{Connection, Counts, PRAGMAS};
use super::request::{Answer, Codes, Condition, Form, Request, Response, Rows, Statement};

pub(super) struct Model {
    file: PathBuf,
    connection: Connection,
    transaction: Transaction,
    /// If the transaction has ended early, the error that its remaining statements in this request get.
    refusal: Option<Codes>,
    /// Whether the last statement was a failed BEGIN, or was refused because of a failed BEGIN.
    has_begin_failed: bool,
    /// Whether the stream itself has switched foreign keys on, instead of having them by default.
    has_asked_for_foreign_keys: bool,
}

/// The last transaction that was begun.
#[derive(Default)]
struct Transaction {
    /// The values of [`PRAGMAS`] before the transaction.
    pragmas: [bool; 5],
    steps: Vec<Step>,
    /// If the transaction began with a savepoint, the `RELEASE` statement that commits it.
    release: Option<String>,
}

/// A statement of a transaction.
struct Step {
    statement: Statement,
    /// The counts before the statement.
    counts: Counts,
    /// What the client has seen. Many errors share a code, and differ only in their message.
    answer: Answer,
    message: String,
}

impl Model {
    pub(super) fn new(file: &Path) -> Self {
        let connection = Connection::open(file);
        let transaction = Transaction::default();
        Self {
            file: file.into(),
            connection,
            transaction,
            refusal: None,
            has_begin_failed: false,
            has_asked_for_foreign_keys: false,
        }
    }

    pub(super) fn connection(&self) -> &Connection {
        &self.connection
    }

    pub(super) fn is_autocommit(&self) -> bool {
        self.connection.is_autocommit()
    }

    /// Whether a statement of the open transaction couldn't be prepared, and none has read the database.
    pub(super) fn has_failed_before_reading(&self) -> bool {
        let has_failed = self.transaction.steps.iter().any(|step| step.answer == Err(Codes::primary("SQLITE_ERROR")));
        has_failed && !self.connection.is_autocommit() && !self.connection.has_snapshot()
    }

    pub(super) fn answer(&mut self, request: &Request) -> Response {
        let mut answers = Vec::new();
        for (at, statement) in request.statements.iter().enumerate() {
            let is_due = statement.condition.as_ref().is_none_or(|condition| self.is_met(condition, &answers));
            answers.push(is_due.then(|| self.statement(statement, &request.statements[at + 1..])));
            if request.form == Form::Sequence && matches!(answers[at], Some(Err(_))) {
                break;
            }
        }
        if request.form == Form::Sequence {
            answers = vec![answers.pop().flatten().filter(Result::is_err)];
        }
        self.refusal = None;
        let response = Response { answers, is_autocommit: self.is_autocommit() };
        if request.closes {
            *self = Self::new(&self.file);
        }
        response
    }

    fn is_met(&self, condition: &Condition, answers: &[Option<Answer>]) -> bool {
        match condition {
            Condition::Ok(step) => matches!(answers[*step], Some(Ok(_))),
            Condition::Error(step) => matches!(answers[*step], Some(Err(_))),
            Condition::Not(inner) => !self.is_met(inner, answers),
            Condition::And(all) => all.iter().all(|inner| self.is_met(inner, answers)),
            Condition::Or(any) => any.iter().any(|inner| self.is_met(inner, answers)),
            Condition::IsAutocommit => self.is_autocommit(),
        }
    }

    /// Answers a statement. `following` are the later statements of the same request.
    fn statement(&mut self, statement: &Statement, following: &[Statement]) -> Answer {
        if statement.sql == "ROLLBACK" {
            self.refusal = None;
            if std::mem::take(&mut self.has_begin_failed) {
                return Ok(Rows::default());
            }
        }
        if statement.starts_with(&["BEGIN"]) {
            self.refusal = None;
        }
        if let Some(codes) = &self.refusal {
            let codes = codes.clone();
            if statement.commits() || self.transaction.release.as_ref() == Some(&statement.sql) {
                self.has_begin_failed |= !self.is_autocommit();
                self.refusal = None;
            }
            return Err(codes);
        }
        self.has_begin_failed &= statement.commits();
        if statement.sql == "PRAGMA foreign_keys=OFF" {
            // This holds even in a transaction, where the pragma has no other effect.
            self.has_asked_for_foreign_keys = false;
        }
        if self.is_autocommit() {
            self.outside_transaction(statement, following)
        } else {
            self.in_transaction(statement)
        }
    }

    /// Runs a statement. If it fails with `SQLITE_BUSY` or `SQLITE_READONLY`, the counts stay as they were.
    fn run(&self, connection: &Connection, statement: &Statement) -> Answer {
        let counts = connection.counts();
        let answer = if statement.starts_with(&["DROP TABLE"]) && !self.has_asked_for_foreign_keys {
            connection.run_sparing_children(statement)
        } else {
            connection.run(statement)
        };
        if answer.as_ref().is_err_and(|codes| codes.is_busy() || codes.0 == "SQLITE_READONLY") {
            connection.set_counts(counts);
        }
        answer
    }

    fn outside_transaction(&mut self, statement: &Statement, following: &[Statement]) -> Answer {
        self.load_schema();
        if statement.starts_with(&["BEGIN", "SAVEPOINT"]) {
            return self.begin(statement, following);
        }
        self.has_asked_for_foreign_keys |= statement.sql == "PRAGMA foreign_keys=ON";
        self.run(&self.connection, statement)
    }

    fn load_schema(&self) {
        // Loading the schema is a read, and the end of a read resets `defer_foreign_keys`. Save the value and restore
        // it.
        let is_deferred = self.connection.pragma("defer_foreign_keys");
        self.connection.load_schema();
        if is_deferred {
            self.connection.set_pragma("defer_foreign_keys", true);
        }
    }

    fn begin(&mut self, statement: &Statement, following: &[Statement]) -> Answer {
        let release = statement.sql.strip_prefix("SAVEPOINT").map(|name| format!("RELEASE{name}"));
        let ends = |next: &Statement| next.commits() || release.as_ref() == Some(&next.sql);
        let end = following.iter().position(|next| ends(next) || next.starts_with(&["BEGIN"]));
        let is_whole = end.is_some_and(|end| ends(&following[end]) && following[..end].iter().any(Statement::writes));
        let pragmas = PRAGMAS.map(|name| self.connection.pragma(name));
        self.transaction = Transaction { pragmas, release, ..Transaction::default() };

        let mut answer = self.connection.run(statement);
        // `PRAGMA incremental_vacuum` is only used to take the write lock. It does nothing else in this database.
        if answer.is_ok()
            && is_whole
            && !self.connection.pragma("query_only")
            && let Err(busy) = self.connection.run(&Statement::new("PRAGMA incremental_vacuum"))
        {
            self.roll_back();
            answer = Err(busy);
        }
        match &answer {
            Ok(_) => self.record(statement, self.connection.counts(), &answer),
            Err(codes) => {
                self.refusal = Some(codes.clone());
                self.has_begin_failed = true;
            }
        }
        answer
    }

    fn in_transaction(&mut self, statement: &Statement) -> Answer {
        let counts = self.connection.counts();
        if !self.connection.has_snapshot() {
            // The schema may have changed since the transaction began.
            self.move_to_current_state(counts);
        }
        let mut answer = self.run(&self.connection, statement);
        let is_stale = matches!(&answer, Err(Codes(_, Some(code))) if code == "SQLITE_BUSY_SNAPSHOT");
        if is_stale && self.move_to_current_state(counts) {
            answer = self.run(&self.connection, statement);
        }
        if !answer.as_ref().is_err_and(Codes::is_busy) {
            self.record(statement, counts, &answer);
        }
        if answer.is_err() && self.connection.is_autocommit() {
            self.refusal = Some(Codes::primary("SQLITE_ABORT"));
        }
        answer
    }

    /// Adds the statement that has just run to the transaction.
    fn record(&mut self, statement: &Statement, counts: Counts, answer: &Answer) {
        let message = self.connection.message();
        self.transaction.steps.push(Step { statement: statement.clone(), counts, answer: answer.clone(), message });
    }

    /// Replays the transaction on a new connection, which sees the current state. If all answers are the same, the
    /// transaction continues on that connection with `counts`, and this returns true.
    fn move_to_current_state(&mut self, counts: Counts) -> bool {
        let connection = Connection::open(&self.file);
        connection.load_schema();
        for (name, is_on) in PRAGMAS.into_iter().zip(self.transaction.pragmas) {
            connection.set_pragma(name, is_on);
        }
        let is_same = self.transaction.steps.iter().all(|Step { statement, counts, answer, message }| {
            connection.set_counts(*counts);
            self.run(&connection, statement) == *answer && connection.message() == *message
        });
        if is_same {
            connection.set_counts(counts);
            self.connection = connection;
        }
        is_same
    }

    fn roll_back(&self) {
        self.connection.run(&Statement::new("ROLLBACK")).unwrap();
    }
}
