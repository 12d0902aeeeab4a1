//! Passes on to the history what happens inside a node.

use rqlite::level::LEVEL;
use rqlite::raft::applied::Applied;
use rqlite::world::{Clock, Look, Origin};

use super::{Machine, ProcessState};
use crate::checks::invariants::beside::ReplicatedState;
use crate::checks::invariants::logs::Appended;
use crate::checks::invariants::{engines, levels};
use crate::checks::operations::State;
use crate::database::{followed, ops};
use crate::random::Random;
use crate::world::chaos::Observer;
use crate::world::clock;
use crate::world::trace::{HASH_START, fold};

/// The format that nodes know before their upgrade. All later ones are gated, so a run passes each of those gates.
const OLD_LEVEL: u32 = 2;

impl Machine {
    /// Whether the node's data differs from that of the others, because the scenario wants it to. This is where it begins.
    fn is_spoilt(&self, look: &Look<'_>) -> bool {
        // Otherwise the change could be undone together with the entry.
        let sql = self.life().spoil.take_if(|_| look.connection.is_autocommit());
        if let Some(sql) = sql {
            self.shared.trace.line(format_args!("{} is spoilt after {}", self.name, look.index));
            let changed = self.disk.undisturbed(|| look.connection.execute_batch(sql));
            changed.expect("the harness's own writes don't fail");
            self.life().is_spoilt = true;
        }
        self.life().is_spoilt
    }

    /// Returns the highest level of format that the node's process knows.
    fn known_level(&self, life: &ProcessState) -> u32 {
        if self.options.cluster.begins_old && !life.is_upgraded { OLD_LEVEL } else { LEVEL }
    }
}

impl Observer for Machine {
    fn applied(&self, look: &Look<'_>) {
        if look.index.is_multiple_of(16) {
            // Each node has another page cache, so SQLite writes pages at other moments. This must change no result.
            let pages = Random::new(self.options.seed).fork(&self.name).fork("cache").between(5, 2_000);
            let _ = look.connection.query_row(&format!("PRAGMA cache_size={pages}"), [], |_| Ok(()));
        }
        if self.is_spoilt(look) {
            let mark = self.disk.undisturbed(|| ops::mark(look.connection));
            self.shared.history().apply_unseen(look.index, mark.ok().and_then(|mark| mark.last));
            return;
        }
        let (index, connection) = (look.index, look.connection);
        // This is the harness that reads, not the node. So no fault may happen here, and only the result is traced.
        let looked = self
            .disk
            .undisturbed(|| Ok::<_, rusqlite::Error>((followed::of(connection, index)?, ops::mark(connection)?)));
        let (content, mark) =
            looked.unwrap_or_else(|error| panic!("the database can't be read after index {index}: {error}"));
        self.shared.trace.line(format_args!("{} applied {index} {:016x}", self.name, content.hash));
        let beside = Applied::decode(&(look.state)()).expect("a node can read what it writes");
        let mut history = self.shared.history();
        history.apply(&self.name, index, State { content, mark });
        let time = self.clock.is_right().then(|| self.clock.unix_now());
        history.applied_at.entry(index).or_insert((clock::elapsed(), time));
        history.record_replicated_state(&self.name, index, ReplicatedState::of(&beside, look.open_load));
        let mut life = self.life();
        if index > life.applied {
            let has_changed = beside.last_change.is_some_and(|id| id.index == index);
            life.is_recomputing &= engines::is_upgraded(&beside.engine) != life.is_upgraded;
            // The database of another node may come from another SQLite.
            if look.origin == Origin::Applied && !life.is_recomputing {
                history.record_check(engines::check(has_changed, life.is_upgraded, &beside.engine));
            }
            history.record_check(levels::check(self.known_level(&life), beside.level));
            life.applied = index;
            if std::mem::take(&mut life.was_full) {
                history.reached.note("stops: disk full, and applied again");
            }
        }
    }

    fn reached(&self, what: &'static str) {
        self.shared.trace.line(format_args!("{} reached {what}", self.name));
        let mut history = self.shared.history();
        history.reached.note(what);
        let mut life = self.life();
        if what == "engines: entries recomputed" {
            life.is_recomputing = true;
        } else if what == "snapshots: begun" {
            life.snapshots_begun += 1;
        } else if what == "snapshots: installed" {
            life.is_spoilt = false;
            if std::mem::take(&mut life.snapshots_begun) > 1 {
                history.reached.note("snapshots: installed after an attempt that was interrupted");
            }
        } else if what == "attestation: wrong data found" && !life.is_spoilt {
            history.record_violation(format!("attestation: {} gives up data that is right", self.name));
        }
    }

    fn appended(&self, index: u64, term: u64, previous_term: Option<u64>, payload: &[u8]) {
        let payload = fold(HASH_START, payload);
        self.shared.history().append(&self.name, Appended { index, term, previous_term, payload });
    }

    fn engine(&self, real: String) -> String {
        engines::fingerprint(real, self.life().is_upgraded)
    }

    fn level(&self, _real: u32) -> u32 {
        self.known_level(&self.life())
    }

    fn leads(&self, term: u64) {
        self.shared.trace.line(format_args!("{} leads in term {term}", self.name));
        self.shared.history().lead(term, &self.name);
    }
}
