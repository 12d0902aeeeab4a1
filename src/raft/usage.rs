//! What a stopped node has been used for, by its last checkpoint and the log after that.

use std::path::Path;

use prost::Message;

use crate::applied::Applied;
use crate::log;
use crate::runs::is_maintenance;
use crate::types::{Entry, EntryPayload, Membership};
use rqlite_base::sql::{self, Class};
use rqlite_base::world::Disk;
use rqlite_db::command::{Command, Kind};
use rqlite_db::database::Paths;
use rqlite_db::state;

/// The size of a database without tables: one page.
const EMPTY_BYTES: u64 = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// It has neither voted nor got an entry.
    Nothing,
    /// Nothing was written, and it is the only member of its cluster.
    Alone,
    /// Nothing was written as far as it knows, but other nodes may count on it.
    Member,
    /// It may have data. That includes every directory that can't be read, which a start then reports.
    Written,
}

impl Usage {
    /// Reads the data directory of the node `id`, and changes nothing.
    pub fn of(disk: &dyn Disk, directory: &Path, id: &str) -> Self {
        Self::if_unwritten(disk, directory, id).unwrap_or(Self::Written)
    }

    fn if_unwritten(disk: &dyn Disk, directory: &Path, id: &str) -> Option<Self> {
        let paths = Paths::new(directory);
        let state = state::read(disk, &paths.state()).ok()??;
        let applied = Applied::decode(&state.applied).ok().filter(|applied| applied.last_change.is_none())?;
        // Another program may have put data into the file.
        disk.stat(&paths.main(state.generation)).ok().filter(|file| file.size <= EMPTY_BYTES)?;
        let raft = directory.join("raft");
        let is_own = |members: &Membership| members.nodes().map(|(id, _)| id.as_str()).eq([id]);
        // A later membership of this node alone may be what is left of a larger cluster.
        let mut is_alone =
            is_own(applied.membership.membership()) && applied.membership.log_id().is_some_and(|id| id.index == 0);
        let next = applied.last_applied.map_or(0, |id| id.index + 1);
        let is_harmless = |entry: &Entry| match &entry.payload {
            EntryPayload::Blank => true,
            EntryPayload::Membership(members) => {
                is_alone = is_own(members) && (is_alone || entry.log_id.index == 0);
                true
            }
            EntryPayload::Normal(command) => {
                Command::decode(command.0.clone()).is_ok_and(|command| adds_no_data(&command))
            }
        };
        log::offline::all_from(disk, &raft, next, is_harmless).ok()?.then_some(())?;
        // A node that has replaced the founder gets the founder's first entries too, but from another leader.
        let vote = log::offline::vote(disk, &raft).ok()?;
        Some(if is_alone && vote.is_none_or(|vote| vote.leader_id.voted_for.as_str() == id) {
            Self::Alone
        } else if next > 0 || log::was_used(disk, &raft).ok()? {
            Self::Member
        } else {
            Self::Nothing
        })
    }
}

fn adds_no_data(command: &Command) -> bool {
    let only_reads = |text: &str| sql::statements(text).all(|statement| sql::classify(statement) == Class::Select);
    match &command.kind {
        Some(Kind::Execute(request) | Kind::Request(request)) => {
            request.statements.texts().all(|text| is_maintenance(text) || only_reads(text))
        }
        Some(Kind::Barrier(_) | Kind::Settings(_) | Kind::Capture(_) | Kind::Inspect(_) | Kind::Vacuum(_)) => true,
        _ => false,
    }
}
