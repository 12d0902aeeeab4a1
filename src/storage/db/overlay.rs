//! An overlay: a private, writable snapshot of the database. It shows the state as of when it was opened, and what was written in
//! it. No other connection sees these writes, and they are gone with the overlay.
//!
//! Opening an overlay copies nothing, and blocks neither writers nor readers. An overlay holds back a checkpoint as any read
//! does, so its owner must close it on request (`super::readers`).

use std::path::Path;
use std::sync::Arc;

use super::SqlError;
use super::authorizer::Role;
use super::connection::Connection;
use super::execute::step::{self, Replay, StepResult};
use super::fault::{self, Fault};
use super::outcome::Precision;
use super::overlay_file::{self, Pages};
use super::read_memory::{Account, Share};
use super::statement::Statement;
use super::value::Columns;
use super::writer::Writer;
use crate::command::{Limits, Parameter, Step};

/// An overlay. A transaction is open in it all the time, and is never committed.
pub struct Overlay {
    writer: Writer,
    memory: Option<Account>,
}

/// What SQLite says about a statement without running it.
#[derive(Debug)]
pub struct Description {
    /// The name of each parameter, with its sign; `None` if it has none.
    pub parameters: Vec<Option<String>>,
    pub columns: Columns,
    pub is_explain: bool,
    pub is_readonly: bool,
}

impl Overlay {
    /// Opens an overlay of the database at `path`. Its memory is charged to `memory`.
    pub fn open(path: &Path, vfs: &str, foreign_keys: bool, memory: &Arc<Share>) -> Result<Self, SqlError> {
        let pin = Connection::open(path, vfs, Role::Reader)?;
        let connection = overlay_file::open(Pages::pin(pin, memory.clone())?, vfs)?;
        connection.set_foreign_keys(foreign_keys)?;
        connection.begin_request();
        connection.budget.begin_request(0);
        connection.run("BEGIN")?;
        Ok(Self { writer: Writer::new(connection), memory: Some(Account::new(memory.clone())) })
    }

    /// Limits the page cache to `bytes`.
    pub(crate) fn limit_cache(&self, bytes: i64) -> Result<(), SqlError> {
        self.writer.connection.run(&format!("PRAGMA cache_size={}", -bytes / 1024))
    }

    /// Runs step number `number`, within an entry's time and randomness. A fault concerns only this overlay.
    pub fn run(
        &mut self,
        number: usize,
        sql: &str,
        parameters: &[Parameter],
        limits: &Limits,
    ) -> Result<StepResult, Fault> {
        self.charged(|writer| step::run(writer, number, sql, parameters, limits))
    }

    /// Runs `steps` again, within an entry's time and randomness. Returns the number of the first one that returns something else
    /// than before, if there is one.
    pub(crate) fn replay(&mut self, steps: &[Step], limits: &Limits) -> Result<Option<usize>, Fault> {
        self.charged(|writer| step::replay(writer, steps, Replay::All, Precision::Exact, limits)).map(Result::err)
    }

    /// Describes a statement without running it.
    pub(crate) fn describe(&self, sql: &str) -> Result<Description, SqlError> {
        let statement = self.writer.connection.prepare(sql, 0)?.0.statement;
        Ok(Description {
            parameters: statement.as_ref().map_or_else(Vec::new, Statement::parameter_names),
            columns: statement.as_ref().map_or_else(Columns::default, Statement::columns),
            is_explain: statement.as_ref().is_some_and(Statement::is_explain),
            is_readonly: statement.as_ref().is_none_or(Statement::is_readonly),
        })
    }

    /// Returns about how many milliseconds all steps in this overlay have taken together. The number doesn't depend on the machine.
    pub(crate) fn cost_ms(&self) -> u64 {
        self.writer.connection.budget.request_ms()
    }

    /// Whether a statement has rolled back everything in the overlay, which is then of no use any more.
    pub fn is_rolled_back(&self) -> bool {
        self.writer.connection.is_autocommit()
    }

    /// Whether the transaction couldn't be committed now because it violates deferred foreign keys.
    pub fn has_deferred_violations(&self) -> bool {
        self.writer.connection.has_deferred_violations()
    }

    /// Returns a handle with which another thread can interrupt the running step.
    pub(crate) fn interrupt_handle(&self) -> rusqlite::InterruptHandle {
        self.writer.connection.interrupt_handle()
    }

    fn charged<R>(&mut self, work: impl FnOnce(&mut Writer) -> Result<R, Fault>) -> Result<R, Fault> {
        fault::clear();
        let (result, _) = Account::charge(&mut self.memory, || work(&mut self.writer));
        match fault::take() {
            // SQLite ignores some failures.
            Some(recorded) if result.is_ok() => Err(Fault(recorded)),
            _ => result,
        }
    }
}
