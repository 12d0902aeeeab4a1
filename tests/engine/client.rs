//! A client that runs a transaction in an overlay of a node's database, and commits it as a log entry.

use rqlite::command::{Command, Kind, Limits, Step, Transaction};
use rqlite::db::entry;
use rqlite::db::execute::Executed;
use rqlite::db::execute::step::StepResult;
use rqlite::db::overlay::Overlay;
use rqlite::db::read_memory::{self, ReadMemory};
use rqlite::db::value::StatementResult;
use rqlite::raft::machine::Response;

use crate::node::{Node, TIME_MS, show};

const SEED: [u8; 16] = [3; 16];

pub struct Client {
    pub overlay: Overlay,
    steps: Vec<Step>,
    unchanged_since: u64,
    foreign_keys: bool,
}

/// Opens an overlay of what a node has applied.
pub fn overlay(node: &mut Node) -> Overlay {
    let memory = ReadMemory::new(read_memory::Limits::NONE, &node.world().host).share();
    let (path, foreign_keys) = (node.main_path(), node.machine().applied().foreign_keys);
    Overlay::open(&path, node.world().disk.sqlite_vfs(), foreign_keys, &memory).unwrap()
}

impl Client {
    pub fn begin(node: &mut Node) -> Self {
        let applied = node.machine().applied();
        let (unchanged_since, foreign_keys) = (applied.last_change.map_or(0, |id| id.index), applied.foreign_keys);
        Self { overlay: overlay(node), steps: Vec::new(), unchanged_since, foreign_keys }
    }

    pub fn step(&mut self, sql: &str) -> StepResult {
        let number = self.steps.len();
        let ran = entry::scope(TIME_MS, &SEED, || self.overlay.run(number, sql, &[], &Limits::default())).unwrap();
        let is_read = !ran.is_write && sql.starts_with("SELECT");
        let outcome = ran.outcome.as_bytes().to_vec().into();
        self.steps.push(Step { sql: sql.into(), parameters: Vec::new(), is_read, outcome });
        ran
    }

    /// Runs a statement, and returns its answer as [`show`] prints it.
    pub fn run(&mut self, sql: &str) -> String {
        match self.step(sql).result {
            StatementResult::Write { rows_affected, .. } => rows_affected.to_string(),
            result => show(&Executed { results: vec![result], ..Executed::default() }),
        }
    }

    /// The entry that commits the transaction.
    pub fn command(self) -> Command {
        let Self { steps, unchanged_since, foreign_keys, .. } = self;
        let transaction =
            Transaction { time_ms: TIME_MS, seed: SEED.to_vec().into(), foreign_keys, unchanged_since, steps };
        Command { time_ms: TIME_MS + 5, kind: Some(Kind::Transaction(transaction)), ..Command::default() }
    }

    /// Commits the transaction. Returns `committed`, `conflict`, or SQLite's error.
    pub fn commit(self, node: &mut Node) -> String {
        let command = self.command();
        ending(node.respond(command))
    }
}

/// Tells how a transaction has ended.
pub fn ending(response: Response) -> String {
    match response {
        Response::Conflict => "conflict".into(),
        Response::Executed(executed) => executed.error.map_or("committed".into(), |error| error.message),
        other => panic!("{other:?}"),
    }
}
