//! A client that runs a transaction in an overlay of a node's database, and commits it as a log entry.

use rqlite::db::command::{Command, Kind, Limits, Step, StreamState, Transaction};
use rqlite::db::entry;
use rqlite::db::execute::Executed;
use rqlite::db::execute::step::StepResult;
use rqlite::db::overlay::{Overlay, Start, Stop};
use rqlite::db::read_memory::{self, ReadMemory};
use rqlite::db::value::StatementResult;
use rqlite::raft::machine::Response;

use crate::node::{Node, TIME_MS, show};

const SEED: [u8; 16] = [3; 16];

pub struct Client {
    pub overlay: Overlay,
    steps: Vec<Step>,
    unchanged_since: u64,
    start: Start,
}

impl Client {
    pub fn begin(node: &mut Node) -> Self {
        let foreign_keys = node.machine().applied().foreign_keys;
        Self::begin_with(node, Some(StreamState { foreign_keys, ..StreamState::default() }))
    }

    /// Begins a transaction. Without a `stream`, its entry has the form of format version 4.
    pub fn begin_with(node: &mut Node, stream: Option<StreamState>) -> Self {
        let applied = node.machine().applied();
        let unchanged_since = applied.last_change.map_or(0, |id| id.index);
        let start = Start { foreign_keys: stream.map_or(applied.foreign_keys, |stream| stream.foreign_keys), stream };
        let memory = ReadMemory::new(read_memory::Limits::NONE, &node.world().host).share();
        let path = node.main_path();
        let snapshots = node.machine().current().snapshots().clone();
        let overlay = Overlay::open(&snapshots, &path, &node.scratch(), start, &memory).unwrap();
        overlay.allow_writes();
        Self { overlay, steps: Vec::new(), unchanged_since, start }
    }

    pub fn step(&mut self, sql: &str) -> Result<StepResult, Stop> {
        let number = self.steps.len();
        let step = step(sql);
        let (ran, _) = entry::scope(TIME_MS, &SEED, || self.overlay.run(number, &step, &Limits::default()))?;
        let is_read = !ran.is_write && sql.starts_with("SELECT");
        self.steps.push(Step { is_read, outcome: ran.outcome.as_bytes().to_vec().into(), ..step });
        Ok(ran)
    }

    /// Runs a statement, and returns its answer as [`show`] prints it.
    pub fn run(&mut self, sql: &str) -> String {
        match self.step(sql).map(|ran| ran.result) {
            Ok(StatementResult::Write { rows_affected, .. }) => rows_affected.to_string(),
            Ok(result) => show(&Executed { results: vec![result], ..Executed::default() }),
            Err(stop) => format!("{stop:?}"),
        }
    }

    /// The entry that commits the transaction.
    pub fn command(self) -> Command {
        let Self { steps, unchanged_since, start: Start { foreign_keys, stream }, .. } = self;
        let transaction =
            Transaction { time_ms: TIME_MS, seed: SEED.to_vec().into(), foreign_keys, unchanged_since, steps };
        Command { time_ms: TIME_MS + 5, stream, kind: Some(Kind::Transaction(transaction)), ..Command::default() }
    }

    /// Commits the transaction. Returns `committed`, `conflict`, or SQLite's error.
    pub fn commit(self, node: &mut Node) -> String {
        let command = self.command();
        ending(node.respond(command))
    }
}

/// Returns a step for `sql`. As with Hrana, its client sees the row counts only if the statement is of a kind that
/// counts rows.
pub fn step(sql: &str) -> Step {
    Step { sql: sql.into(), hides_counts: !rqlite::sql::classify(sql).counts_rows(), ..Step::default() }
}

/// Returns how a transaction has ended: `committed`, `conflict`, or SQLite's error.
pub fn ending(response: Response) -> String {
    match response {
        Response::Conflict => "conflict".into(),
        Response::Executed(executed) => executed.error.map_or("committed".into(), |error| error.message),
        other => panic!("{other:?}"),
    }
}
