//! Requests that may both read and write. If all statements read, the request is a query. Otherwise it is one entry in
//! the log.

use super::execute::check_pragmas;
use super::query::{Query, Reads};
use crate::{Error, Store};
use rqlite_db::command::{Execute, Kind, Statements};
use rqlite_db::execute::Executed;
use rqlite_db::query::Class;

/// How a request was run.
pub enum Requested {
    /// A query, whose rows are still to be read.
    Reads(Reads),
    /// An entry in the log, with its results and its index.
    Logged(Executed, u64),
}

/// Statements, and whether all of them only read, according to this node's schema.
pub struct Classified {
    pub statements: Statements,
    pub reads_only: bool,
}

impl Store {
    /// Finds out whether all statements only read. A statement that can't be prepared here counts as a write, because
    /// the leader's schema may be newer. A standby has no leader, and reports the statement's error itself.
    pub async fn classify(&self, statements: Statements) -> Result<Classified, Error> {
        check_pragmas(&statements)?;
        let (statements, classes) = self.parts.core.readers.classify(statements).await.ok_or(Error::TooBusy)?;
        let reads_only =
            classes?.iter().all(|class| matches!(class, Ok(Class::Read)) || class.is_err() && self.is_standby());
        Ok(Classified { statements, reads_only })
    }

    /// Whether a statement would write, with this node's schema.
    pub async fn has_write(&self, statements: Statements) -> Result<bool, Error> {
        let (_, classes) = self.parts.core.readers.classify(statements).await.ok_or(Error::TooBusy)?;
        Ok(classes?.iter().any(|class| matches!(class, Ok(Class::Write))))
    }

    /// Runs reads and writes in their order. `query` has the statements that [`Store::classify`] returned.
    ///
    /// Errors: those of [`Store::query`] and [`Store::execute`].
    /// Source: rqlite `store/store.go` `Store.Request`; `docs/reference/http.md`.
    pub async fn request(&self, query: Query, reads_only: bool) -> Result<Requested, Error> {
        if reads_only {
            return Ok(Requested::Reads(self.query_for(None, query).await?));
        }
        let request = Execute { statements: query.statements, transaction: query.transaction };
        let (executed, index) =
            self.parts.executor.run(self.author.as_ref().into(), request, Kind::Request, query.db_timeout).await?;
        Ok(Requested::Logged(executed, index))
    }

    /// Returns SQLite's error for each statement that can't be prepared with the current schema. Nothing is run.
    pub async fn analyze(&self, statements: Statements) -> Result<(Statements, Vec<Option<String>>), Error> {
        let (statements, classes) = self.parts.core.readers.classify(statements).await.ok_or(Error::TooBusy)?;
        let errors = classes?.into_iter().map(|class| class.err().map(|error| error.message)).collect();
        Ok((statements, errors))
    }
}
