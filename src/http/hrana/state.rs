//! The state of a stream between two statements.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::baton::{Baton, Ending};
use super::messages::{Error, SqlRef};
use rqlite_db::ledger::Ledger;
use rqlite_db::read_memory::Share;
use rqlite_store::transaction::Transaction;

/// Memory that a stored text takes beside its bytes.
const TEXT_OVERHEAD: usize = 64;

/// The equivalent of one client's connection to SQLite.
pub(crate) struct Stream {
    pub state: TransactionState,
    /// The part of the state that the client carries.
    pub baton: Baton,
    /// The name of the user who has opened the stream.
    pub user: Option<String>,
    /// The stream's share of the memory for reads. Everything that the stream holds is charged to this share.
    pub memory: Arc<Share>,
    /// The SQL texts that the client has stored, by the ids that the client gave them. `ledger` counts their memory.
    texts: BTreeMap<i32, Arc<str>>,
    ledger: Ledger,
}

pub(crate) enum TransactionState {
    /// Each statement is its own transaction.
    Autocommit,
    Open(Open),
    /// The transaction has ended, but the client couldn't know that when it sent this request. The transaction's
    /// remaining statements in the request fail with this error, because otherwise each would be committed by itself.
    Skipping(Error),
    /// The transaction was lost in a situation in which SQLite would have kept it open. Every statement fails with this
    /// error until the client ends the transaction.
    Lost(Error),
    /// This node doesn't have the transaction. An earlier request may have committed it.
    InDoubt,
}

/// An open transaction.
pub(crate) struct Open {
    pub transaction: Box<Transaction>,
    pub is_readonly: bool,
    /// The names of the transaction's savepoints, oldest first.
    pub savepoints: Vec<String>,
}

impl Stream {
    /// Returns the stream that `baton` describes.
    pub(crate) fn new(user: Option<String>, baton: Baton, memory: Arc<Share>) -> Self {
        let state = if baton.transaction.is_some() { TransactionState::InDoubt } else { TransactionState::Autocommit };
        Self { state, baton, user, ledger: Ledger::new(&memory), memory, texts: BTreeMap::new() }
    }

    pub(crate) fn is_autocommit(&self) -> bool {
        matches!(self.state, TransactionState::Autocommit | TransactionState::Skipping(_))
    }

    /// Whether this node has to keep the stream in memory, because the baton can't hold all of the stream's state.
    pub(crate) fn must_be_kept(&self) -> bool {
        !self.is_autocommit() || self.has_texts()
    }

    /// Whether the stream has an open transaction that has changed anything.
    pub(crate) fn has_written(&self) -> bool {
        matches!(&self.state, TransactionState::Open(open) if open.transaction.has_written())
    }

    pub(crate) fn has_texts(&self) -> bool {
        !self.texts.is_empty()
    }

    /// Ends the transaction. Returns the previous state.
    pub(crate) fn end_transaction(&mut self, ending: Ending) -> TransactionState {
        self.baton.transaction = None;
        self.baton.savepoint = None;
        self.baton.ending = ending;
        self.baton.settings.reset("defer_foreign_keys");
        std::mem::replace(&mut self.state, TransactionState::Autocommit)
    }

    /// Ends the transaction, and makes its remaining statements in this request fail with `error`.
    pub(crate) fn skip_transaction(&mut self, ending: Ending, error: Error) {
        let savepoint = self.baton.savepoint;
        self.end_transaction(ending);
        self.state = TransactionState::Skipping(error);
        self.baton.savepoint = savepoint;
    }

    /// Prepares the stream for the pause until its next request.
    pub(crate) fn pause(&mut self, is_forwarded: bool) {
        self.baton.untouched_term = None;
        match &self.state {
            TransactionState::Open(Open { transaction, is_readonly, savepoints }) => {
                transaction.pause(is_forwarded);
                self.baton.transaction = Some(transaction.name());
                let is_plain = !is_readonly && savepoints.is_empty();
                self.baton.untouched_term = transaction.untouched_term().filter(|_| is_plain);
            }
            TransactionState::Skipping(_) => drop(self.end_transaction(self.baton.ending)),
            _ => {}
        }
    }

    /// Releases the write lock of the open transaction, if there is one. The transaction continues without the lock.
    pub(crate) fn release_write_lock(&self) {
        if let TransactionState::Open(Open { transaction, .. }) = &self.state {
            transaction.release_write_lock();
        }
    }

    /// Frees what an abandoned stream holds. Returns whether it had an open transaction.
    pub(crate) fn expire(&mut self) -> bool {
        self.texts.clear();
        self.ledger.remove(self.ledger.used());
        matches!(std::mem::replace(&mut self.state, TransactionState::Lost(Error::gone())), TransactionState::Open(_))
    }

    pub(crate) fn store_text(&mut self, id: i32, sql: String) -> Result<(), Error> {
        if self.texts.contains_key(&id) {
            return Err(Error::new("SQL_EXISTS", format!("an SQL text is stored with sql_id {id} already")));
        }
        self.ledger.add(sql.len() + TEXT_OVERHEAD)?;
        self.texts.insert(id, sql.into());
        Ok(())
    }

    pub(crate) fn close_text(&mut self, id: i32) {
        if let Some(sql) = self.texts.remove(&id) {
            self.ledger.remove(sql.len() + TEXT_OVERHEAD);
        }
    }

    pub(crate) fn text(&self, text: SqlRef) -> Result<Arc<str>, Error> {
        match text {
            SqlRef { sql: Some(sql), sql_id: None } => Ok(sql.into()),
            SqlRef { sql: None, sql_id: Some(id) } => self.texts.get(&id).cloned().ok_or_else(|| {
                let why = "texts are lost when another node leads, and after five minutes without a request";
                Error::new("SQL_NOT_FOUND", format!("no SQL text is stored with sql_id {id}: {why}"))
            }),
            _ => Err(Error::text("a statement needs either sql or sql_id")),
        }
    }
}
