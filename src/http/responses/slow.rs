//! Logs slow statements with their query plans (`-log-slow`), and passes the times of all statements to the query log
//! (`-query-log`).

use std::time::Duration;

use crate::api::Call;
use crate::middleware::trace;
use rqlite_base::go;
use rqlite_base::world::panics::spawn_contained;
use rqlite_db::command::{Statement, Statements};
use rqlite_db::value::{Columns, RowSink, ValueRef};
use rqlite_store::Store;
use rqlite_store::query::{ConsistencyLevel, Query};

/// Maximum length of a logged statement, in characters.
const TEXT_MAX: usize = 1000;

/// Maximum size of a logged plan.
const PLAN_BYTES_MAX: usize = 64 << 10;

/// The statements of a request, of which the slow ones are logged.
pub(crate) struct SlowLog {
    store: Store,
    statements: Statements,
    /// See [`crate::middleware::trace`].
    request_id: String,
    /// The value of `-log-slow`.
    threshold: Option<Duration>,
    /// How long each statement took, if the query log is on.
    times: Vec<Duration>,
    /// The positions of the slow statements in the request, and how long each took.
    found: Vec<(usize, Duration)>,
}

impl SlowLog {
    /// Returns `None` if no statements are logged.
    pub(crate) fn new(call: &Call, statements: &Statements) -> Option<Self> {
        let threshold = call.api.config.log.slow;
        let store = call.api.store().filter(|store| threshold.is_some() || store.query_log().is_some())?.clone();
        let request_id = trace::id(&call.headers).unwrap_or_default().into();
        Some(Self {
            store,
            statements: statements.clone(),
            request_id,
            threshold,
            times: Vec::new(),
            found: Vec::new(),
        })
    }

    /// Called when statement number `n` has ended.
    pub(crate) fn record(&mut self, n: usize, elapsed: Duration) {
        if self.store.query_log().is_some() {
            self.times.push(elapsed);
        }
        if self.threshold.is_some_and(|threshold| elapsed >= threshold) {
            self.found.push((n, elapsed));
        }
    }

    /// Logs the statements.
    pub(crate) fn report(self) {
        if let Some(log) = self.store.query_log() {
            log.log_all(&self.statements, self.times.iter().copied());
        }
        for (n, elapsed) in &self.found {
            self.log(*n, *elapsed);
        }
    }

    fn log(&self, n: usize, elapsed: Duration) {
        let Some(Ok(statement)) =
            self.statements.iter().filter(|one| one.as_ref().is_ok_and(|one| !one.sql.is_empty())).nth(n)
        else {
            return;
        };
        let explain = Statement {
            sql: format!("EXPLAIN QUERY PLAN {}", statement.sql),
            parameters: statement.parameters.to_vec(),
        };
        let text: String = statement.sql.chars().take(TEXT_MAX).collect();
        let store = self.store.clone();
        let request_id = self.request_id.clone();
        let took = go::Duration::from_std(elapsed);
        spawn_contained(async move {
            let plan = plan(&store, explain).await.unwrap_or_else(|| "unknown".into());
            tracing::warn!("slow statement ({took}, request {request_id}): {text}; its plan: {plan}");
        });
    }
}

/// Returns how SQLite would run the statement now.
async fn plan(store: &Store, explain: Statement) -> Option<String> {
    let query = Query {
        statements: vec![explain].into(),
        level: ConsistencyLevel::None,
        transaction: false,
        db_timeout: None,
        linearizable_timeout: Duration::ZERO,
    };
    let reads = store.query(query).await.ok()?;
    let (Plan(steps), _) = reads.reading.next(Plan(Vec::new()), PLAN_BYTES_MAX).await;
    Some(steps.join(", ")).filter(|plan| !plan.is_empty())
}

/// Collects the last column of EXPLAIN QUERY PLAN.
struct Plan(Vec<String>);

impl RowSink for Plan {
    fn begin(&mut self, _: &Columns) {}

    fn row(&mut self, row: &[ValueRef<'_>]) -> Result<(), String> {
        if let Some(ValueRef::Text(step)) = row.last() {
            self.0.push(String::from_utf8_lossy(step).into());
        }
        Ok(())
    }

    fn end(&mut self, _: Duration) {}

    fn error(&mut self, text: &str) {
        self.0 = vec![text.into()];
    }

    fn buffered(&self) -> usize {
        self.0.iter().map(String::len).sum()
    }
}
