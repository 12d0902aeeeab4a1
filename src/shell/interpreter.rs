//! Runs lines: hands each to its command or to the script, and reports errors with the line that they belong to.

use std::io::BufRead;
use std::path::Path;

use crate::command::{self, Action, Line};
use crate::error::Error;
use crate::files::source_file;
use crate::names;
use crate::session::Session;
use crate::statements::pending::{Stage, Transaction};
use crate::statements::source::ScriptSource;
use crate::statements::sql::{self, end_source};
use crate::statements::transaction;
use crate::terminal::input::next_line;

/// Maximum nesting depth of `.read`.
const FILES_MAX: usize = 16;

impl Session {
    /// Runs the commands in a text, and the statements that end in it. Their errors are printed here.
    ///
    /// Errors: the rest of the input can't be used, or nobody reads the output any more.
    pub(crate) async fn run(&mut self, text: &str) -> Result<(), Error> {
        for line in text.split_inclusive('\n') {
            if self.is_over() {
                break;
            }
            if let Some(source) = self.sources.last_mut() {
                source.line += 1;
            }
            if !self.script.is_in_statement() {
                self.begin_statement();
            }
            match command::parse(line, self.script.splitter()) {
                Line::Exit => self.has_exited = true,
                Line::Command(command, argument) => {
                    let ran = match command.action {
                        Action::Call(run) => run(self, argument).await,
                        Action::Read => Box::pin(read(self, argument)).await,
                    };
                    self.report_failure(ran)?;
                }
                Line::Misplaced(command) => {
                    let text = format!("{} is inside of a statement; is a semicolon missing before it?", command.name);
                    self.script.drop_statement();
                    self.report_failure(Err(Error::Usage(text)))?;
                }
                Line::Unknown(word) if !self.sources.is_empty() && command::is_ignored_in_scripts(word, line) => {}
                Line::Unknown(word) => self.report_failure(Err(Error::Usage(command::unknown(word))))?,
                Line::Sql => self.run_sql(line).await?,
            }
        }
        if self.is_typed() {
            let ran = transaction::run_typed(self).await;
            self.report_failure(ran)?;
        }
        Ok(())
    }

    async fn run_sql(&mut self, line: &str) -> Result<(), Error> {
        self.script.push(line)?;
        self.script.confirms = self.behaviour.confirms && self.is_typed() && self.settings.recovery_point.is_none();
        while let Some(runnable) = self.script.next() {
            let ran = match runnable {
                Ok(runnable) => sql::run(self, runnable).await,
                Err(error) => Err(error),
            };
            if ran.is_err() {
                // The rest of the line is discarded, because it may rely on the statement that has failed.
                self.script.drop_statement();
            }
            self.report_failure(ran)?;
            self.begin_statement();
        }
        Ok(())
    }

    /// Notes that the next statement begins in this line.
    fn begin_statement(&mut self) {
        if let Some(source) = self.sources.last_mut() {
            source.start.line = source.line;
        }
        self.script.position = self.sources.last().map(|source| source.start.clone());
    }

    /// Runs the statement at the end of an input, which needs no semicolon.
    pub(crate) async fn run_rest(&mut self) -> Result<(), Error> {
        let ran = match self.script.finish() {
            Some(Ok(runnable)) if !self.is_over() => sql::run(self, runnable).await,
            Some(Err(error)) => Err(error),
            _ => Ok(()),
        };
        self.report_failure(ran)
    }

    /// Ends the session. An open transaction is lost, and that is an error.
    pub(crate) async fn finish(&mut self) -> Result<(), Error> {
        let count = self.script.transaction().as_ref().map_or(0, Transaction::changes);
        transaction::roll_back(self).await;
        if count == 0 {
            return Ok(());
        }
        let statements = if count == 1 { "1 statement".to_string() } else { format!("{count} statements") };
        self.report(Error::Usage(format!("there was no COMMIT, so {statements} had no effect")))
    }

    /// Prints the error of what was just read, with its line.
    fn report_failure(&mut self, ran: Result<(), Error>) -> Result<(), Error> {
        let position = self.failed_at.take().or_else(|| self.sources.last().map(|source| source.start.clone()));
        ran.or_else(|error| self.report_at(position, error))
    }
}

/// Runs the statements and commands in a file.
async fn read(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let argument = argument.ok_or_else(|| Error::Usage("please specify an input file to read from".into()))?;
    let (encoding, name) = names::option(argument, "--encoding");
    let name = names::only(name);
    let mut lines = source_file::open_sql(Path::new(&name), encoding.as_deref())?;
    if session.sources.len() > FILES_MAX {
        return Err(Error::Usage(format!("{name} reads itself, or .read is nested more than {FILES_MAX} deep")));
    }
    if lines.fill_buf().map_err(Error::Input)?.is_empty() {
        notice!("{name} is empty");
    }
    session.sources.push(ScriptSource::file(name));
    let ran = async {
        while let Some(line) = next_line(&mut lines)? {
            // Classic Mac OS ends lines with a carriage return.
            let line = if line.ends_with('\n') { line } else { line.replace('\r', "\n") };
            session.run(&line).await?;
        }
        session.run_rest().await?;
        // Buffered statements run now, so that their errors name the lines of this file.
        if session.script.stage() == Some(Stage::Typed) { transaction::flush(session).await } else { Ok(()) }
    };
    let ran = ran.await;
    session.script.drop_statement();
    end_source(session).await?;
    ran
}
