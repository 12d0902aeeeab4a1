//! Transactions that clients run step by step on the leader, and commit as one log entry (`docs/design/transactions.md`).

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;
use sha2::{Digest, Sha256};

use super::consistency::{Consistency, ConsistencyLevel};
use super::execute::check_pragma;
use super::format_version::FormatVersion;
use super::free_space::FreeSpace;
use super::proposer::Proposer;
use super::role::Leadership;
use super::writes::{AppliedLog, Outcome};
use super::{Error, foreign_keys};
use rqlite_base::world::World;
use rqlite_raft::machine::Response;
use rqlite_raft::machine::transaction::FORMAT_VERSION_MIN;
use rqlite_raft::observed::Observed;
use rqlite_storage::command::writes::Write;
use rqlite_storage::command::{self, Author, Kind, Limits, Parameter, Statement};
use rqlite_storage::db::budget::STATEMENT_STEPS;
use rqlite_storage::db::execute::Executed;
use rqlite_storage::db::outcome::UNORDERED;
use rqlite_storage::db::readers::Readers;
use rqlite_storage::db::session::{AbortReason, Description, Session, SessionOptions, StepResponse};

/// How long a new transaction may wait until this node may answer.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The first format version in which the order of a step's rows counts.
const ROW_ORDER_FORMAT_VERSION: u32 = 4;

/// A running transaction. Dropping it ends it.
pub struct Transaction {
    transactions: Arc<Transactions>,
    session: Session,
    mark: u64,
    /// It can only be committed in the term in which it began. A later leader may have told its client that it never will be.
    term: u64,
}

/// Identifies a transaction. Its client may send a COMMIT again that another leader has carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionId {
    /// Identifies its log entry.
    mark: u64,
    /// The entry can't have a lower index.
    from: u64,
}

/// The outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionOutcome {
    Committed,
    /// Nothing of it has happened, and nothing ever will.
    Aborted,
    Unknown,
}

impl TransactionId {
    /// The inverse of [`TransactionId::to_text`].
    pub fn of_text(text: &str) -> Option<Self> {
        let (mark, from) = text.split_at_checked(16)?;
        Some(Self { mark: u64::from_str_radix(mark, 16).ok()?, from: u64::from_str_radix(from, 16).ok()? })
    }

    pub fn to_text(self) -> String {
        format!("{:016x}{:x}", self.mark, self.from)
    }
}

/// Returns a part of the checksum of a transaction's seed. The seed itself would tell the client which random numbers follow.
fn mark(seed: &[u8]) -> u64 {
    u64::from_be_bytes(*Sha256::digest(seed).first_chunk().expect("a checksum has 32 bytes"))
}

/// Begins and commits interactive transactions.
pub struct Transactions {
    pub(crate) world: World,
    pub(crate) readers: Readers,
    pub(crate) observed: Arc<Mutex<Observed>>,
    pub(crate) free_space: Arc<FreeSpace>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) format_version: Arc<FormatVersion>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) consistency: Arc<Consistency>,
    pub(crate) log: Arc<AppliedLog>,
}

impl Transactions {
    /// Begins a transaction. It sees everything that was acknowledged before. Only the leader can do this.
    ///
    /// Errors: [`Error::TransactionsNotReady`]; those of [`Store::query`].
    pub async fn begin(self: &Arc<Self>) -> Result<Transaction, Error> {
        if !self.format_version.is_at_least(FORMAT_VERSION_MIN).await? {
            return Err(Error::TransactionsNotReady);
        }
        let basis = self.consistency.wait_until_readable(ConsistencyLevel::Weak, READ_TIMEOUT).await?;
        let term = self.leadership.term();
        let mut seed = [0; 16];
        self.world.entropy.fill(&mut seed);
        let time_ms = self.world.clock.unix_now().as_millis() as u64;
        let limits = Limits {
            statement_steps: STATEMENT_STEPS,
            statement_bytes: self.proposer.statement_bytes(),
            ..Limits::default()
        };
        let session = self.readers.begin(SessionOptions { time_ms, seed, limits }, || self.last_change()).await?;
        self.consistency.confirm_lease(basis).await?;
        Ok(Transaction { transactions: self.clone(), session, mark: mark(&seed), term })
    }

    /// Finds out what has become of a transaction that isn't open on this node. Only the leader can do this.
    pub async fn outcome(&self, name: TransactionId) -> Result<TransactionOutcome, Error> {
        // After this, everything that was proposed before is applied here, or never will be. A linearizable read wouldn't wait for an
        // entry of this very leader whose client was told that its outcome is unknown.
        self.consistency.wait_until_readable(ConsistencyLevel::Strong, READ_TIMEOUT).await?;
        let mut end = self.log.applied_end().next;
        while end > name.from {
            let entries = self.log.entries_before(end).await?;
            let Some(first) = entries.first() else { return Ok(TransactionOutcome::Unknown) };
            end = first.index;
            let seed = |command| Write::of(command).and_then(|write| write.seed());
            let is_it = |command| seed(command).is_some_and(|seed| mark(seed) == name.mark);
            if let Some(found) = entries.iter().find(|entry| entry.command.as_deref().is_some_and(is_it)) {
                return Ok(match self.log.outcome(found.index) {
                    Outcome::Rows { .. } => TransactionOutcome::Committed,
                    Outcome::Failed => TransactionOutcome::Aborted,
                    Outcome::Unknown => TransactionOutcome::Unknown,
                });
            }
        }
        // On a full disk no barrier was written, and the next start may apply more of the log.
        Ok(if self.free_space.is_full() { TransactionOutcome::Unknown } else { TransactionOutcome::Aborted })
    }

    /// Returns the index of the last entry that has changed the database, as far as its changes can be read.
    fn last_change(&self) -> u64 {
        self.observed.lock().last_change.map_or(0, |id| id.index)
    }

    /// Writes a transaction that began in `term` to the log, and returns its index.
    async fn commit(&self, author: &Author, mut transaction: command::Transaction, term: u64) -> Result<u64, Error> {
        if self.free_space.is_full() {
            return Err(Error::DiskLow);
        }
        if self.format_version.current() < ROW_ORDER_FORMAT_VERSION {
            // An older node would take the longer digests for a conflict, and differ from the others.
            transaction.steps.iter_mut().for_each(|step| step.outcome.truncate(UNORDERED));
        }
        self.proposer.enqueue().await?;
        let limits = self.proposer.limits(transaction.encoded_len(), None)?;
        let proposed =
            self.proposer.propose_for(Some(author), Some(term), Kind::Transaction(transaction), limits).await;
        let proposed = proposed.map_err(|error| match error {
            Error::LeaderNotFound if self.leadership.term() != term => {
                Error::TransactionLost("there was an election since it began, so run it again".into())
            }
            // The entry may be in the log.
            Error::Stopped(_) | Error::Raft(_) => Error::LeadershipLost,
            refusal => refusal,
        })?;
        match proposed.response {
            Response::Conflict => Err(Error::Conflict),
            Response::Executed(Executed { error: Some(error), .. }) => Err(error.into()),
            Response::Executed(_) => Ok(proposed.index),
            other => unreachable!("a transaction is committed or not, but the answer was {other:?}"),
        }
    }
}

impl Transaction {
    /// Names the transaction before its next statement.
    pub fn name(&self) -> TransactionId {
        TransactionId { mark: self.mark, from: self.transactions.log.applied_end().next }
    }

    /// Runs a statement. After an error, the transaction is over, and nothing of it has happened.
    pub async fn run(&self, sql: String, parameters: Vec<Parameter>) -> Result<StepResponse, Error> {
        check_pragma(&sql)?;
        let statement = Statement { sql, parameters: Vec::new() };
        foreign_keys::check(&self.transactions.observed, &[statement.clone()].into(), true)?;
        let sql = statement.sql;
        Ok(self.session.run(sql, parameters, || self.transactions.last_change()).await?)
    }

    /// Describes a statement without running it.
    pub async fn describe(&self, sql: String) -> Result<Description, Error> {
        Ok(self.session.describe(sql, || self.transactions.last_change()).await??)
    }

    /// Commits the transaction. Returns the index of its entry; `None` if it has only read.
    ///
    /// Errors: [`Error::Conflict`], and those of [`Store::execute`].
    pub async fn commit(self: Box<Self>, author: Author) -> Result<Option<u64>, CommitError> {
        match self.session.finish(|| self.transactions.last_change()).await.map_err(Error::from)? {
            Err(error) => Err(CommitError { error: error.into(), open: Some(self) }),
            Ok(None) => Ok(None),
            Ok(Some(transaction)) => {
                self.transactions.commit(&author, transaction, self.term).await.map(Some).map_err(CommitError::from)
            }
        }
    }
}

/// Why a transaction wasn't committed.
pub struct CommitError {
    pub error: Error,
    /// The transaction, if it is still open: it violates a foreign key, which its client may mend.
    pub open: Option<Box<Transaction>>,
}

impl From<Error> for CommitError {
    fn from(error: Error) -> Self {
        Self { error, open: None }
    }
}

impl From<AbortReason> for Error {
    fn from(lost: AbortReason) -> Self {
        match lost {
            AbortReason::Conflict => Self::Conflict,
            AbortReason::Busy => Self::TooBusy,
            AbortReason::Other(why) => Self::TransactionLost(why),
        }
    }
}
