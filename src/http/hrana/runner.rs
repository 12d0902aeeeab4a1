//! Runs one HTTP request of a stream. The runner decides which statements of the request run, and where each runs: in
//! an overlay, on a reader, or as a log entry.

use tokio::time::Instant;

use super::baton::{Baton, Ending};
use super::messages::{BatchResult, Condition, Error, Response, Rows};
use super::responses::RequestKey;
use super::state::{Open, Stream, TransactionState};
use super::task::{Step, Task};
use crate::api::Call;
use crate::responses::error::Failure;
use rqlite_auth::Permission;
use rqlite_base::sql::{self, BeginMode, Class, Pragma, TemporaryObjects};
use rqlite_db::SqlError;
use rqlite_db::command::{Author, StreamState};
use rqlite_db::ledger::Ledger;
use rqlite_store::Store;
use rqlite_store::gate::Pass;
use rqlite_store::stream::RequestWrites;
use rqlite_store::transaction::TransactionOutcome;

/// The result of a statement or of a Hrana request. An error doesn't stop the later statements and requests.
pub(super) type Outcome<T> = Result<T, Error>;

/// The results of the steps so far. `None` stands for a step that was skipped.
pub(super) type Done = Vec<Option<Outcome<Rows>>>;

/// Memory that a statement and its result take, beside texts and rows.
pub(super) const STEP_BYTES: usize = 512;

/// If this header has the value `cluster`, a new stream treats foreign keys as rqlite's endpoints do. The shell sends
/// the header, because it uses both streams and rqlite's endpoints.
const FOREIGN_KEYS_HEADER: &str = "x-rqlite-foreign-keys";

/// A request while it runs.
pub(super) struct Runner<'a> {
    pub call: &'a Call,
    pub store: &'a Store,
    pub stream: &'a mut Stream,
    /// Memory for the results.
    pub results: Ledger,
    /// A checksum that identifies this request in its log entries, so that a retry can be recognised. It is 0 if the
    /// request can't be identified, for example because it has no unique baton.
    pub mark: u64,
    /// Size of the request.
    pub body_bytes: usize,
    history: History,
    /// Whether the client has the permission `execute`. `None` until the permission is first checked.
    has_permission: Option<bool>,
    /// Whether the outcome of every write is known.
    pub is_outcome_known: bool,
    /// Whether a statement has failed because this node doesn't lead.
    pub lacks_leader: bool,
    /// Whether an entry of this request may be in the log.
    pub may_have_written: bool,
    /// Makes a transfer of leadership wait briefly for this request, so that the leader doesn't change between two of
    /// the request's writes.
    pub pass: Option<Pass>,
    pub writes: &'a RequestWrites,
    /// If this is set, the remaining statements of this request don't run, and fail with this error.
    pub abandoned: Option<Error>,
}

/// Whether the log has an entry of an earlier attempt of a request.
#[derive(Clone, Copy)]
enum History {
    Unchecked,
    /// The log has no such entry. That stays true for as long as this term lasts.
    New(u64),
    Repeated,
}

impl<'a> Runner<'a> {
    pub(super) async fn new(
        call: &'a Call,
        stream: &'a mut Stream,
        mark: u64,
        body_bytes: usize,
        writes: &'a RequestWrites,
    ) -> Result<Self, Failure> {
        let store = call.store()?;
        if stream.baton.settings.get("foreign_keys").is_none() {
            if call.headers.get(FOREIGN_KEYS_HEADER).is_some_and(|value| value == "cluster") {
                stream.baton.settings.follow_cluster(store.has_foreign_keys().await?);
            } else {
                stream.baton.settings.set("foreign_keys", store.streams_have_foreign_keys().await?.into());
            }
        }
        let results = Ledger::new(&stream.memory);
        Ok(Self {
            call,
            store,
            stream,
            results,
            mark,
            body_bytes,
            history: History::Unchecked,
            has_permission: None,
            is_outcome_known: true,
            lacks_leader: false,
            may_have_written: false,
            pass: None,
            writes,
            abandoned: None,
        })
    }

    /// Does the checks that can fail the request as a whole, before any of its `tasks` run. They find out whether an
    /// earlier attempt of the request has written, and what has become of the stream's transaction.
    pub(super) async fn prepare(&mut self, tasks: &[Task]) -> Result<(), Failure> {
        if !matches!(self.stream.state, TransactionState::Open(_)) {
            // This check comes before the statements, so that its failure fails the whole request. As the error of a
            // statement, the failure would tell the client that nothing was written, although an earlier attempt may
            // have written.
            self.check_history().await?;
            let classes = tasks.iter().flat_map(Task::classes);
            if classes.filter(|class| matches!(class, Class::Write(..))).nth(1).is_some() {
                self.pass = Some(self.store.transactions().pass().await);
            }
        }
        if !matches!(tasks, [] | [Task::Close]) {
            self.resolve_transaction(may_begin_again(&self.stream.baton, tasks)).await?;
        }
        Ok(())
    }

    /// Runs the tasks of a request. Returns a response for each of the client's requests.
    pub(super) async fn tasks(&mut self, tasks: Vec<Task>) -> Vec<Outcome<Response>> {
        let mut responses = Vec::with_capacity(tasks.len());
        let mut tasks = tasks.into_iter();
        while let Some(task) = tasks.next() {
            let later = tasks.as_slice();
            let response = match task {
                Task::Execute(steps) => {
                    let done = self.steps(&steps, later).await.into_iter().flatten();
                    responses.extend(done.map(|result| result.map(|result| Response::Execute { result })));
                    continue;
                }
                Task::Batch(steps) => {
                    let split = |done: Option<Outcome<Rows>>| match done.transpose() {
                        Ok(rows) => (rows, None),
                        Err(error) => (None, Some(error)),
                    };
                    let (step_results, step_errors) = self.steps(&steps, later).await.into_iter().map(split).unzip();
                    Ok(Response::Batch { result: BatchResult { step_results, step_errors } })
                }
                Task::Sequence(Ok(text)) => self.sequence(&text, later).await.map(|()| Response::Sequence),
                Task::Sequence(Err(error)) => Err(self.state_error().unwrap_or(error)),
                Task::Describe(Ok(text)) => {
                    let described =
                        self.describe(&text).await.inspect_err(|error| self.lacks_leader |= error.lacks_leader);
                    described.map(|result| Response::Describe { result })
                }
                Task::Describe(Err(error)) | Task::Done(Err(error)) => Err(error),
                Task::GetAutocommit => Ok(Response::GetAutocommit { is_autocommit: self.stream.is_autocommit() }),
                Task::Close => {
                    self.stream.end_transaction(Ending::Usual);
                    Ok(Response::Close)
                }
                Task::Done(Ok(response)) => Ok(response),
            };
            responses.push(response);
        }
        responses
    }

    /// If the baton names a transaction that this node doesn't have, looks up whether that transaction was committed,
    /// and sets the stream's state accordingly.
    async fn resolve_transaction(&mut self, may_begin_again: bool) -> Result<(), Failure> {
        let (TransactionState::InDoubt, Some(name)) = (&self.stream.state, self.stream.baton.transaction) else {
            return Ok(());
        };
        // An untouched transaction can begin again in a later term. In its own term, it is missing only because another
        // request has taken it, and the response to that request never arrived. That request may have written in the
        // transaction, so the client must not continue as if nothing had happened. The client may only repeat that same
        // request.
        let is_later_term = || self.stream.baton.untouched_term < Some(self.store.leadership().term());
        let request = RequestKey { baton: self.stream.baton.random, mark: self.mark };
        let is_repeated = || self.call.api.streams.was_cancelled(request);
        match self.store.transactions().outcome(name).await? {
            TransactionOutcome::Committed => self.stream.skip_transaction(Ending::Committed, Error::results_lost()),
            TransactionOutcome::Aborted if may_begin_again && (is_later_term() || is_repeated()) => {
                if let Err(error) = self.begin(BeginMode::Deferred, false).await {
                    if error.lacks_leader {
                        return Err(Failure::LeaderNotFound);
                    }
                    self.stream.baton.transaction = Some(name);
                    self.stream.state = TransactionState::Lost(error);
                }
            }
            TransactionOutcome::Aborted => self.stream.state = TransactionState::Lost(Error::gone()),
            TransactionOutcome::Unknown => {
                self.is_outcome_known = false;
                self.stream.state = TransactionState::Lost(Error::unknown());
            }
        }
        Ok(())
    }

    /// Runs those `steps` whose conditions are met. `later` are the tasks that follow in the same request.
    async fn steps(&mut self, steps: &[Step], later: &[Task]) -> Done {
        let mut done = Done::with_capacity(steps.len());
        while done.len() < steps.len() {
            self.next_steps(steps, &mut done, later).await;
        }
        done
    }

    /// Runs the first of the `steps` that isn't `done`. If that step begins a transaction that can run as a whole, runs
    /// the whole transaction. Adds the results to `done`.
    pub(super) async fn next_steps(&mut self, steps: &[Step], done: &mut Done, later: &[Task]) {
        let first = done.len();
        let step = &steps[done.len()];
        if !step.is_due(&|at| succeeded(done, at), self.stream.is_autocommit()) {
            return done.push(None);
        }
        let logged = self.store.query_log().map(|log| (log, Instant::now()));
        let begins = matches!(step.class, Class::Begin | Class::Savepoint(_)) && self.stream.is_autocommit();
        if begins
            && self.abandoned.is_none()
            && let Some(whole) = self.whole(steps, done).await
        {
            done.extend(whole);
        } else if self.begins_temporary_objects(step) {
            Box::pin(self.with_temporary_objects(steps, done)).await;
        } else {
            let following = steps[first + 1..].iter().map(|step| step.class.clone());
            let is_whole =
                begins && writes_and_commits(&step.class, following.chain(later.iter().flat_map(Task::classes)));
            done.push(Some(self.step(step, is_whole).await));
        }
        if let Some((log, began)) = logged {
            // Steps that have run together have only one time.
            let time = began.elapsed();
            for (step, _) in steps[first..].iter().zip(&done[first..]).filter(|(_, result)| result.is_some()) {
                step.log(log, time);
            }
        }
        self.lacks_leader |=
            done[first..].iter().any(|result| matches!(result, Some(Err(error)) if error.lacks_leader));
    }

    /// Runs the statements in `text`, and stops at the first error. The statements of a transaction are run as one
    /// group of steps, and so are statements that share a temporary table.
    async fn sequence(&mut self, text: &str, later: &[Task]) -> Outcome<()> {
        let mut statements = sql::statements(text).peekable();
        while statements.peek().is_some() {
            let mut steps: Vec<Step> = Vec::new();
            let mut ledger = Ledger::new(&self.stream.memory);
            let mut temporary = TemporaryObjects::default();
            for sql in statements.by_ref() {
                temporary.follow(sql);
                ledger.add(sql.len() + STEP_BYTES)?;
                let mut step = Step::new(Ok(sql.into()));
                step.condition = steps.len().checked_sub(1).map(|step| Condition::Ok { step });
                let ends = matches!(step.class, Class::Commit | Class::Rollback);
                steps.push(step);
                let is_transaction = matches!(steps[0].class, Class::Begin | Class::Savepoint(_));
                if ends || (!is_transaction && temporary.is_empty()) {
                    break;
                }
            }
            self.steps(&steps, later).await.into_iter().flatten().try_for_each(|result| result.map(drop))?;
        }
        Ok(())
    }

    /// Runs one statement. `is_whole` means that the statement begins a transaction which writes, and which this same
    /// request commits.
    pub(super) async fn step(&mut self, step: &Step, is_whole: bool) -> Outcome<Rows> {
        let result = self.run_step(step, is_whole).await;
        result.inspect_err(|error| self.results.add_allocated(2 * error.message.len()))
    }

    async fn run_step(&mut self, step: &Step, is_whole: bool) -> Outcome<Rows> {
        if let Some(error) = &self.abandoned {
            return Err(error.clone());
        }
        let sql = step.sql().map_err(|error| self.state_error().unwrap_or(error))?;
        if let Some(done) = self.control(step, sql, is_whole).await {
            return done.map(|()| Rows::default());
        }
        if let Some(error) = self.state_error() {
            return Err(error);
        }
        self.stream.baton.ending = Ending::Usual;
        // Adding zero bytes fails if the earlier results have already exceeded the memory limit.
        self.results.add(0)?;
        match &step.class {
            Class::Pragma(pragma) => self.pragma(step, sql, pragma).await,
            _ => self.statement(step, sql).await,
        }
    }

    /// Runs an ordinary statement: one that neither begins or ends a transaction, nor changes a setting of the stream.
    pub(super) async fn statement(&mut self, step: &Step, sql: &str) -> Outcome<Rows> {
        if let TransactionState::Open(_) = self.stream.state {
            return self.in_transaction(step, sql).await;
        }
        let done = self.autocommit(step, sql).await;
        self.stream.baton.settings.reset("defer_foreign_keys");
        done
    }

    /// Returns the error with which every statement fails in the stream's current state, if there is such an error.
    fn state_error(&self) -> Option<Error> {
        match &self.stream.state {
            TransactionState::Autocommit | TransactionState::Open(_) => None,
            TransactionState::Skipping(error) | TransactionState::Lost(error) => Some(error.clone()),
            TransactionState::InDoubt => Some(Error::unknown()),
        }
    }

    /// Returns the state of the stream (its settings and counts) that a connection is given before it runs a statement.
    pub(super) fn state(&self) -> StreamState {
        StreamState { request: self.mark, ..self.stream.baton.settings.state(self.stream.baton.counts) }
    }

    /// Whether the client has the permission `execute`. The route has already checked `query`.
    pub(super) async fn has_permission(&mut self) -> bool {
        if self.has_permission.is_none() {
            let checked = self.call.api.auth.check(self.call.credentials.as_ref(), &[Permission::Execute]).await;
            self.has_permission = Some(checked.is_ok());
        }
        self.has_permission == Some(true)
    }

    /// Returns the error with which a write would be refused now, or `None` if the client may write.
    pub(super) async fn write_refusal(&mut self) -> Option<SqlError> {
        let is_readonly = matches!(self.stream.state, TransactionState::Open(Open { is_readonly: true, .. }));
        if is_readonly || self.stream.baton.settings.is_on("query_only") {
            return Some(SqlError::readonly());
        }
        if self.store.is_standby() {
            return Some(SqlError { message: rqlite_store::Error::Standby.to_string(), ..SqlError::readonly() });
        }
        (!self.has_permission().await).then(SqlError::unauthorized)
    }

    /// Returns the client as the author of a write. The client must [have the permission](Runner::has_permission) to
    /// write.
    pub(super) fn author(&self) -> Author {
        self.call.author(&[Permission::Query, Permission::Execute])
    }

    async fn check_history(&mut self) -> Result<(), rqlite_store::Error> {
        if self.mark != 0 && matches!(self.history, History::Unchecked) {
            let term = self.store.check_unwritten(self.mark, self.stream.baton.from).await?;
            self.history = term.map_or(History::Repeated, History::New);
        }
        Ok(())
    }

    /// Fails if an earlier attempt of this request has reached the log. Otherwise returns the term for which this check
    /// is valid, and in which the request may therefore write. `None` means that the request may write in any term.
    pub(super) async fn check_unwritten(&mut self) -> Outcome<Option<u64>> {
        self.check_history().await?;
        match self.history {
            History::Unchecked => Ok(None),
            History::New(term) => Ok(Some(term)),
            History::Repeated => Err(Error::repeated()),
        }
    }

    /// Converts the error of a write that may have been proposed.
    pub(super) fn write_error(&mut self, error: rqlite_store::Error) -> Error {
        use rqlite_store::Error::{LeadershipLost, Raft, Stopped};
        let error = Error::from(if matches!(error, Stopped(_) | Raft(_)) { LeadershipLost } else { error });
        self.is_outcome_known &= !error.is_unknown();
        self.may_have_written |= !error.lacks_leader;
        error
    }
}

/// Whether a leader that doesn't have the transaction of `baton` may begin a new transaction, and run `tasks` in it
/// instead.
///
/// The old transaction must be untouched, and the tasks must not commit. If the response to such a commit were lost,
/// the client would be left with a baton that names the old transaction, and would wrongly be told that nothing was
/// committed.
pub(super) fn may_begin_again(baton: &Baton, tasks: &[Task]) -> bool {
    baton.untouched_term.is_some() && !tasks.iter().flat_map(Task::classes).any(|class| class == Class::Commit)
}

pub(super) fn succeeded(done: &Done, at: usize) -> Option<bool> {
    Some(done.get(at)?.as_ref()?.is_ok())
}

/// Whether a transaction both writes and commits within the `following` statements. `first` is the class of the
/// statement that begins the transaction.
fn writes_and_commits(first: &Class, following: impl Iterator<Item = Class>) -> bool {
    let mut writes = false;
    for class in following {
        match (first, class) {
            (_, Class::Commit) => return writes,
            (Class::Savepoint(name), Class::Release(released)) if *name == released => return writes,
            (_, Class::Begin) => break,
            (_, Class::Write(..)) => writes = true,
            (_, Class::Pragma(Pragma { name, value: Some(_) })) => writes |= name == "user_version",
            _ => {}
        }
    }
    false
}
