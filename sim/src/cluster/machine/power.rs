//! Chooses the moments at which the simulation checks what a power failure would do to a node ([`durability`]). Such a
//! check reads the whole log, which takes milliseconds. It therefore always runs after rare changes of the log, such as
//! a truncation, but only occasionally after ordinary appends.

use std::ops::RangeInclusive;
use std::path::Path;

use parking_lot::Mutex;
use rqlite::db::database::Paths;
use rqlite::db::state;
use rqlite::raft::applied::Applied;
use rqlite::world::Event;

use super::{DATA, Machine};
use crate::checks::history::History;
use crate::checks::invariants::durability;
use crate::checks::operations::Index;
use crate::random::Random;
use crate::world::disk::{PowerFailure, SimDisk};

/// On disks with more data than this, the log is read less often.
const SMALL_BYTES: u64 = 40 << 20;

/// What a process has last reported about the end of its log.
#[derive(Default)]
pub(super) struct LogProgress {
    next: u64,
    /// How often the end of the log has moved since the process started, or since the last truncation.
    moves: u64,
}

impl Machine {
    /// Checks the log after a start or a truncation, and after the first entries that follow.
    pub(super) fn check_log(&self, next: RangeInclusive<u64>) {
        let moves = {
            let log = &mut self.state().log;
            let before = std::mem::replace(&mut log.next, *next.end());
            if before == log.next {
                return;
            }
            log.moves = if before > log.next { 1 } else { log.moves + 1 };
            log.moves
        };
        if (moves <= 2 || moves % 500 == 0) && self.disk.is_powered() {
            let result = durability::check_log(&self.disk, Path::new(DATA), next, PowerFailure::DropAll);
            record(&self.name, result, &mut self.shared.history());
        }
    }

    pub(super) fn watch_syncs(&self) {
        let name = self.name.clone();
        let shared = self.shared.clone();
        let memory = Mutex::new((Random::new(self.options.seed).fork(&name).fork("power"), None));
        self.disk.watch_syncs(move |disk, path| {
            let (random, checkpoint) = &mut *memory.lock();
            let is_due = match path.extension() {
                // The node of a drill has a directory of its own.
                _ if !path.starts_with(DATA) => false,
                _ if path == Path::new(DATA) => {
                    let mut history = shared.history();
                    let result = disk.undisturbed(|| check_state(disk, checkpoint, &history));
                    return record(&name, result, &mut history);
                }
                _ if path.ends_with("raft/vote.tmp") => {
                    let result = disk.undisturbed(|| durability::check_vote(disk, Path::new(DATA)));
                    return record(&name, result, &mut shared.history());
                }
                Some(extension) if extension == "seg" => random.chance(1, 20),
                _ => path.ends_with("raft") && random.chance(1, 2),
            };
            if is_due && (disk.used() < SMALL_BYTES || random.chance(1, 10)) {
                let result = durability::check_log(disk, Path::new(DATA), 0..=u64::MAX, PowerFailure::Random);
                record(&name, result, &mut shared.history());
            }
        });
    }
}

/// Checks a new `db.state`. `checkpoint` is the index of the previous `db.state`, and is updated.
fn check_state(disk: &SimDisk, checkpoint: &mut Option<Index>, history: &History) -> Result<(), String> {
    let data = Path::new(DATA);
    let Ok(Some(state)) = state::read(disk, &Paths::new(data).state()) else { return Ok(()) };
    let index = Applied::decode(&state.applied).ok().and_then(|applied| applied.last_applied).map(|id| id.index);
    // A checkpoint in the middle of a load would break the load: a restart deletes the chunks received so far, and
    // doesn't replay the entries before the checkpoint that would bring them back.
    if index.is_some_and(|index| history.loading.contains(&index)) {
        return Err(format!("db.state is at {index:?}, in the middle of a load"));
    }
    let before = std::mem::replace(checkpoint, index);
    durability::check_state(disk, data, &state, before.is_some() && before < index)
}

fn record(node: &str, result: Result<(), String>, history: &mut History) {
    history.reached.note(Event::PowerFailureForeseen);
    let result = result.map_err(|why| format!("durability: {node}: {why}"));
    history.check("durability: a power failure would lose nothing", result);
}
