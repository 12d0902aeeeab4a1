//! Measures the cost of the digest that each node keeps of its results (`docs/design/attestation.md`).
//!
//! A server can't switch digests off, so this benchmark applies the same log to two databases directly. One of them has
//! the last format version without digests. Applying an entry is only a part of a write, so a whole write slows down
//! less than this benchmark shows.

use std::fs;
use std::path::Path;
use std::time::Instant;

use openraft::EntryPayload;
use rqlite::db::command::{Command, Execute, Kind, Limits, Settings, Statement};
use rqlite::db::database::Paths;
use rqlite::db::setup;
use rqlite::raft::attestation::FORMAT_VERSION_MIN;
use rqlite::raft::convert::log_id;
use rqlite::raft::machine::Machine;
use rqlite::raft::types::{Entry, Payload};
use rqlite::world::os;

use super::{MANY, verdict};
use crate::Options;

/// More rounds than elsewhere, because the difference is small.
const ROUNDS: usize = 51;
const ENTRIES: usize = 10_000;

/// Runs the benchmark if it is chosen.
pub fn run(directory: &Path, options: &Options) {
    if !options.is_chosen("attestation") {
        return;
    }
    let mut without = Log::begin(&directory.join("without"), FORMAT_VERSION_MIN - 1);
    let mut with = Log::begin(&directory.join("with"), FORMAT_VERSION_MIN);
    let mut rounds = Vec::new();
    for round in 0..ROUNDS {
        // The order alternates, because going first may be an advantage or a disadvantage.
        let (ours, theirs) = if round % 2 == 0 {
            let theirs = without.rate();
            (with.rate(), theirs)
        } else {
            (with.rate(), without.rate())
        };
        rounds.push((ours / theirs, ours, theirs));
    }
    rounds.sort_by(|one, other| one.0.total_cmp(&other.0));
    let (ratio, ours, theirs) = rounds[ROUNDS / 2];
    let low = rounds[ROUNDS / 4].0;
    let high = rounds[ROUNDS * 3 / 4].0;
    println!(
        "attestation              {ours:>8.0}/s applied   without it {theirs:>8.0}/s   ratio {ratio:.3} (half of the \
         rounds: {low:.3}..{high:.3}), at least 0.98  {}",
        verdict(ratio >= 0.98)
    );
}

/// A database, and the number of entries that were applied to it.
struct Log {
    machine: Machine,
    index: u64,
}

impl Log {
    /// Creates a database that belongs to a cluster with this format version.
    fn begin(directory: &Path, level: u32) -> Self {
        let paths = Paths::new(directory);
        fs::create_dir_all(paths.directory()).unwrap();
        fs::create_dir_all(paths.temporary()).unwrap();
        setup::initialize(&paths.temporary());
        let machine = Machine::open(&os::world(), &paths, Default::default()).unwrap();
        let mut log = Self { machine, index: 0 };
        let settings = Settings { format_version: Some(level), ..Settings::default() };
        log.apply(&[Kind::Settings(settings), execute("CREATE TABLE foo(id INTEGER PRIMARY KEY, name TEXT)")]);
        log
    }

    /// Returns how many writes are applied per second, with as many in a batch as [`MANY`] clients send.
    fn rate(&mut self) -> f64 {
        let insert = execute("INSERT INTO foo(name) VALUES('fiona')");
        let kinds = vec![insert; ENTRIES];
        let seconds = self.apply(&kinds);
        // Otherwise the WAL would grow, and each round would be slower than the last one.
        self.machine.checkpoint().unwrap();
        ENTRIES as f64 / seconds
    }

    /// Applies an entry for each of `kinds`, and returns how many seconds that took.
    fn apply(&mut self, kinds: &[Kind]) -> f64 {
        let entry = |kind: &Kind| {
            self.index += 1;
            let limits = Some(Limits::default());
            let seed = vec![7; 32].into();
            let command =
                Command { time_ms: 1_767_225_600_000, seed, limits, kind: Some(kind.clone()), ..Command::default() };
            let payload = EntryPayload::Normal(Payload::from(&command));
            (Entry { log_id: log_id(1, self.index), payload }, true)
        };
        let entries: Vec<_> = kinds.iter().map(entry).collect();
        let began = Instant::now();
        for batch in entries.chunks(MANY) {
            let mut done = 0;
            while done < batch.len() {
                done += self.machine.apply_some(&batch[done..]).unwrap().len();
            }
        }
        began.elapsed().as_secs_f64()
    }
}

fn execute(sql: &str) -> Kind {
    let statement = Statement { sql: sql.into(), parameters: Vec::new() };
    Kind::Execute(Execute { statements: vec![statement].into(), transaction: false })
}
