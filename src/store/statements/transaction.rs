//! Interactive transactions: a client runs their statements ("steps") one by one on the leader, and they are committed
//! as one log entry (`docs/design/transactions.md`).

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use sha2::{Digest, Sha256};

use super::consistency::{Consistency, ConsistencyLevel};
use super::proposer::{Proposer, RequestWrites, Sender};
use super::write_lock::Hold;
use crate::Error;
use crate::leadership::gate::Pass;
use crate::leadership::role::Leadership;
use crate::lifecycle::core::Core;
use crate::past::writes::{AppliedLog, Outcome};
use crate::upkeep::damage::Damage;
use rqlite_db::SqlError;
use rqlite_db::command::writes::Write;
use rqlite_db::command::{self, Author, Kind, RowCounts, Step, StreamState};
use rqlite_db::execute::Executed;
use rqlite_db::read_memory::Share;
use rqlite_db::session::{AbortReason, Description, Session, SessionOptions, Start, StepResponse, Stepped};
use rqlite_db::stream_settings::BUSY_TIMEOUT;
use rqlite_raft::machine::Response;

/// How long a new transaction waits until this node is allowed to answer reads.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Number of round trips between nodes from an answer to the next request, if a follower forwards them: one, and up to
/// three more for a new connection.
const FORWARDING_ROUND_TRIPS: u32 = 4;

/// A running transaction. Dropping it ends it.
pub struct Transaction {
    transactions: Arc<Transactions>,
    session: Session,
    mark: u64,
    /// The term in which the transaction began. It can be committed only in that term, because a later leader may have
    /// told its client that it was aborted.
    term: u64,
    stream: StreamState,
    locking: Locking,
    hold: Option<Hold>,
    _pass: Pass,
    /// Whether a statement has read the database. The first read fixes the snapshot that the transaction sees.
    has_read: bool,
    has_written: bool,
}

/// When a transaction takes the write lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Locking {
    AtFirstWrite,
    AtOnce,
    /// At once, for a transaction that ends within the current request. It can't lose the lock during that request.
    ForThisRequest,
    Never,
}

/// How a transaction begins.
pub struct Begin {
    pub locking: Locking,
    pub stream: StreamState,
    pub busy_timeout: Option<Duration>,
    pub memory: Arc<Share>,
    /// The request's pass for the [gate](crate::leadership::gate), if it has one. Otherwise the transaction waits for a
    /// pass of its own.
    pub pass: Option<Pass>,
}

/// Identifies a transaction, so that its outcome can be looked up. Its client may resend a COMMIT that an earlier
/// leader has already carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionId {
    /// Identifies its log entry.
    mark: u64,
    /// Lower bound of that entry's index.
    from: u64,
}

/// The outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionOutcome {
    Committed,
    /// The transaction wrote nothing, and can no longer be committed.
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

/// Returns the first bytes of the hash of a transaction's seed. The seed itself would let the client predict the
/// transaction's random numbers.
fn mark(seed: &[u8]) -> u64 {
    u64::from_be_bytes(*Sha256::digest(seed).first_chunk().expect("a checksum has 32 bytes"))
}

/// Begins and commits interactive transactions.
pub struct Transactions {
    pub(crate) core: Arc<Core>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) consistency: Arc<Consistency>,
    pub(crate) log: Arc<AppliedLog>,
    pub(crate) damage: Arc<Damage>,
}

impl Transactions {
    /// Begins a transaction. It sees everything that is acknowledged before its first read. Only the leader can do
    /// this.
    ///
    /// Errors: [`Error::Sql`] after the busy timeout; those of [`Store::query`].
    pub async fn begin(self: &Arc<Self>, begin: Begin) -> Result<Transaction, Error> {
        let Begin { locking, stream, busy_timeout, memory, pass } = begin;
        // The pass is taken after the lock, so that a transfer of leadership doesn't wait for transactions that haven't
        // begun.
        let (hold, pass) = loop {
            let hold = match locking {
                Locking::AtOnce | Locking::ForThisRequest => Some(self.lock(busy_timeout).await?),
                Locking::AtFirstWrite | Locking::Never => None,
            };
            if let Some(pass) = pass.clone().or_else(|| self.leadership.gate.try_enter()) {
                break (hold, pass);
            }
            drop(hold);
            self.leadership.gate.wait_until_open().await;
        };
        if let (Some(hold), Locking::ForThisRequest) = (&hold, locking) {
            hold.keep();
        }
        self.consistency.wait_until_readable(ConsistencyLevel::Weak, READ_TIMEOUT).await?;
        let term = self.leadership.term();
        let mut seed = [0; 16];
        self.core.world.entropy.fill(&mut seed);
        let limits = self.proposer.statement_limits();
        let start = Start { foreign_keys: stream.foreign_keys, stream: Some(stream) };
        let reserves_rowids = locking == Locking::Never;
        let session = self.core.readers.begin(SessionOptions {
            time_ms: self.now_ms(),
            seed,
            limits,
            start,
            reserves_rowids,
            memory,
        });
        Ok(Transaction {
            transactions: self.clone(),
            session,
            mark: mark(&seed),
            term,
            stream,
            locking,
            hold,
            _pass: pass,
            has_read: false,
            has_written: false,
        })
    }

    /// Returns a pass for a request that writes several times. A transfer of leadership waits briefly for the pass to
    /// be returned, as it does for a transaction.
    pub async fn pass(&self) -> Pass {
        self.leadership.gate.enter().await
    }

    async fn lock(&self, busy_timeout: Option<Duration>) -> Result<Hold, SqlError> {
        self.proposer.write_lock.hold(busy_timeout.unwrap_or(BUSY_TIMEOUT)).await
    }

    fn now_ms(&self) -> u64 {
        self.core.world.clock.now().as_millis()
    }

    /// Looks up the outcome of a transaction that isn't open on this node. Only the leader can do this.
    pub async fn outcome(&self, name: TransactionId) -> Result<TransactionOutcome, Error> {
        if self.consistency.is_standby() {
            // The transaction may have begun on production.
            return Ok(TransactionOutcome::Unknown);
        }
        // After a strong read, every entry that was proposed earlier is either applied here, or never will be. A
        // linearizable read isn't enough: it wouldn't wait for this leader's own uncommitted entry, whose client was
        // told that the outcome is unknown.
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
        // On a full disk, the strong read wrote no barrier entry, and the next start may apply more of the log.
        Ok(if self.core.free_space.is_full() { TransactionOutcome::Unknown } else { TransactionOutcome::Aborted })
    }

    /// Returns the index of the last entry that has changed the database, and whose changes readers can see.
    fn last_change(&self) -> u64 {
        self.core.observed.get().applied.last_change.map_or(0, |id| id.index)
    }

    /// Writes a transaction that began in `term` to the log.
    async fn commit(
        &self,
        sender: Sender<'_>,
        transaction: command::Transaction,
        term: u64,
    ) -> Result<Executed, Error> {
        if self.core.free_space.is_full() {
            return Err(Error::DiskLow);
        }
        if self.damage.is_damaged() {
            return Err(Error::NotReady);
        }
        let admission = self.proposer.enqueue(None).await?;
        let limits = self.proposer.limits(transaction.encoded_len(), None)?;
        let sender = Sender { term: Some(term), ..sender };
        let proposed = self.proposer.propose_for(sender, Kind::Transaction(transaction), limits).await;
        admission.finish();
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
            Response::Executed(executed) => Ok(executed),
            other => unreachable!("a transaction is committed or not, but the answer was {other:?}"),
        }
    }
}

impl Transaction {
    /// Returns the transaction's id, as of before its next statement.
    pub fn name(&self) -> TransactionId {
        TransactionId { mark: self.mark, from: self.transactions.log.applied_end().next }
    }

    /// Whether it has changed anything.
    pub fn has_written(&self) -> bool {
        self.has_written
    }

    /// Returns the term in which the transaction began, if it is still indistinguishable from a deferred transaction
    /// that begins later: it has no lock, and has neither read nor written.
    pub fn untouched_term(&self) -> Option<u64> {
        let is_deferred = self.locking == Locking::AtFirstWrite && self.hold.is_none();
        (is_deferred && !self.has_read && !self.has_written).then_some(self.term)
    }

    /// Records that the client has its answer. If the client then stays idle for long, the transaction loses the write
    /// lock.
    pub fn pause(&self, is_forwarded: bool) {
        let Some(hold) = &self.hold else { return };
        let round_trip = if is_forwarded { self.transactions.leadership.round_trip() } else { Duration::ZERO };
        hold.pause(FORWARDING_ROUND_TRIPS * round_trip);
    }

    /// Releases the write lock. The transaction stays open, and is checked for conflicts at its commit, like any
    /// transaction that has lost the lock.
    pub fn release_write_lock(&self) {
        self.hold.iter().for_each(Hold::release);
    }

    /// Runs a statement. If the statement needs to write, it fails with `refusal` if that is given, and otherwise waits
    /// for the write lock. `looks_like_write` is only a hint that saves time.
    ///
    /// After the inner error, the statement has had no effect. After the outer error, the transaction is over, and
    /// nothing was written.
    pub async fn run(
        &mut self,
        mut step: Step,
        looks_like_write: bool,
        refusal: Option<SqlError>,
        busy_timeout: Option<Duration>,
    ) -> Result<Result<StepResponse, SqlError>, Error> {
        self.hold.iter().for_each(Hold::resume);
        // Allow writing at once if possible. Otherwise SQLite stops the first write when it asks for its lock, and the
        // statement has to run a second time.
        let mut may_write = looks_like_write && refusal.is_none() && self.locking != Locking::AtFirstWrite;
        loop {
            step.time_ms = self.transactions.now_ms();
            let stepped =
                self.reading(async |session, last_change| session.run(step, may_write, last_change).await).await?;
            step = match stepped {
                Stepped::Ran(response) => {
                    self.has_read = response.has_read;
                    self.has_written = response.has_written;
                    return match refusal {
                        // An earlier statement was allowed to write, so SQLite already had its lock, and didn't stop
                        // this statement.
                        Some(refusal) if response.ran.is_write && response.has_written => Err(refusal.into()),
                        _ => Ok(Ok(response)),
                    };
                }
                Stepped::WantsToWrite(step) => step,
            };
            if let Some(refusal) = refusal {
                return Ok(Err(refusal));
            }
            if self.locking == Locking::AtFirstWrite
                && let Err(busy) = self.take_lock(busy_timeout).await?
            {
                return Ok(Err(busy));
            }
            may_write = true;
        }
    }

    /// Takes the write lock, and moves the transaction's snapshot to the latest state, which no other write can change
    /// while the lock is held.
    async fn take_lock(&mut self, busy_timeout: Option<Duration>) -> Result<Result<(), SqlError>, Error> {
        let hold = match self.transactions.lock(busy_timeout).await {
            Ok(hold) => hold,
            Err(busy) => return Ok(Err(busy)),
        };
        if !self.session.catch_up(self.transactions.last_change()).await? {
            return Ok(Err(SqlError::stale_snapshot()));
        }
        self.hold = Some(hold);
        Ok(Ok(()))
    }

    /// Describes a statement without running it. `is_read` says that it is a query that would run outside of a
    /// transaction.
    pub async fn describe(&self, sql: String, is_read: bool) -> Result<Description, Error> {
        Ok(self.reading(async |session, last_change| session.describe(sql, is_read, last_change).await).await??)
    }

    /// Runs `work` on the session. If the transaction hasn't read yet, `work` may fix its snapshot, so the same checks
    /// apply as for a weak read.
    async fn reading<R>(&self, work: impl AsyncFnOnce(&Session, u64) -> Result<R, AbortReason>) -> Result<R, Error> {
        let consistency = &self.transactions.consistency;
        let level = if self.has_read { ConsistencyLevel::None } else { ConsistencyLevel::Weak };
        let basis = consistency.wait_until_readable(level, READ_TIMEOUT).await?;
        let done = work(&self.session, self.transactions.last_change()).await?;
        consistency.confirm_lease(basis).await?;
        Ok(done)
    }

    /// Commits the transaction. `request` identifies the client's request. Returns the row counts after the commit, if
    /// the entry's result has them.
    ///
    /// Errors: [`Error::Conflict`], and those of [`Store::execute`].
    pub async fn commit(
        self: Box<Self>,
        author: Author,
        request: u64,
        writes: &RequestWrites,
    ) -> Result<Option<RowCounts>, CommitError> {
        let has_lock = self.hold.as_ref().is_some_and(Hold::keep);
        let mut transaction = match self.session.finish(self.transactions.last_change()).await.map_err(Error::from)? {
            Err(error) => return Err(CommitError { error: error.into(), open: Some(self) }),
            Ok(None) => return Ok(None),
            Ok(Some(transaction)) => transaction,
        };
        let _committing = self.session.begin_commit(&mut transaction).await;
        let _turn = if has_lock { None } else { self.transactions.proposer.write_lock.share().await };
        let stream = Some(StreamState { request, ..self.stream });
        let sender = Sender { stream, writes: Some(writes), ..Some(&author).into() };
        Ok(self.transactions.commit(sender, transaction, self.term).await?.row_counts.pop())
    }
}

/// Why a transaction wasn't committed.
pub struct CommitError {
    pub error: Error,
    /// The transaction, if it is still open. That is the case if it violates a foreign key, which its client may still
    /// fix.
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
            AbortReason::Limit(error) => Self::TransactionTooLarge(error),
            AbortReason::Other(why) => Self::TransactionLost(why),
        }
    }
}
