//! A machine and entries for tests.

use openraft::EntryPayload;
use tempfile::TempDir;

use super::Machine;
use crate::convert::log_id;
use crate::types::{Entry, Payload};
use rqlite_db::command::{Command, Execute, Kind, Statement, Statements};
use rqlite_db::database::Paths;
use rqlite_db::setup;

/// Returns a new machine, and its directory.
#[allow(clippy::disallowed_methods)]
pub(super) fn machine() -> (Machine, TempDir) {
    setup::initialize(&std::env::temp_dir());
    let directory = TempDir::new().unwrap();
    std::fs::create_dir(directory.path().join("db")).unwrap();
    let machine = Machine::open(&rqlite_os::world(), &Paths::new(directory.path()), Default::default()).unwrap();
    (machine, directory)
}

pub(super) fn execute(sql: &str) -> Kind {
    let mut statements = Statements::default();
    statements.push(&Statement { sql: sql.into(), parameters: Vec::new() });
    Kind::Execute(Execute { statements, transaction: false })
}

pub(super) fn entry(index: u64, kind: Kind) -> Entry {
    let payload = Payload::from(&Command { kind: Some(kind), ..Command::default() });
    Entry { log_id: log_id(1, index), payload: EntryPayload::Normal(payload) }
}
