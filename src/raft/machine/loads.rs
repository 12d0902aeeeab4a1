//! What the sender of a load tells the machine, and asks it, between the load's entries. [`super::command`] applies the
//! entries themselves.

use super::{Machine, Refusal};
use crate::load::{Spool, StageError};
use rqlite_db::command::LoadCommit;

impl Machine {
    /// Id of the load in progress.
    pub fn open_load(&self) -> Option<u64> {
        self.load.as_ref().map(|load| load.id)
    }

    /// Id of the load in progress, if this process isn't sending it. Either another node began the load, or this node
    /// began it and has since restarted or given up.
    pub fn foreign_load(&self) -> Option<u64> {
        self.load.as_ref().filter(|load| load.spool.is_none()).map(|load| load.id)
    }

    /// Discards the load in progress. Only for a machine that will apply no more entries.
    pub fn forget_load(&mut self) {
        self.load = None;
    }

    /// Registers a file that this node has received, and whose load or boot is about to begin.
    pub fn add_spool(&mut self, spool: Spool) {
        self.spools.push(spool);
    }

    /// Called when this node stops sending the received file `id`. If the file's load hasn't begun, the file is
    /// removed. Otherwise the load becomes foreign, and the leader aborts it (see [`Machine::foreign_load`]).
    pub fn forget_spool(&mut self, id: u64) {
        self.spools.retain(|spool| spool.id != id);
        if let Some(load) = self.load.as_mut().filter(|load| load.spool == Some(id)) {
            load.spool = None;
        }
    }

    /// Records that this process has given up the load `load_id`. If the load is still open, it counts as
    /// [foreign](Self::foreign_load) from now on.
    pub fn abandon_load(&mut self, load_id: u64) {
        if let Some(load) = self.load.as_mut().filter(|load| load.id == load_id) {
            load.spool = None;
        }
    }

    /// Prepares the load `load_id` for its commit. Steps that can fail on this node run here, because a failure after
    /// the commit would stop the node.
    pub fn stage(&mut self, load_id: u64) -> Result<(), StageError> {
        self.load.as_mut().filter(|load| load.id == load_id).ok_or(StageError::NoSuchLoad)?.prepare(&*self.world.disk)
    }

    /// Returns the term in which `commit` is sure to find its load open and complete: that of the last applied entry.
    /// The leader of that term doesn't abort a load that it is sending, but the leader of any later term may.
    pub fn term_for_commit(&self, commit: &LoadCommit) -> Result<u64, Refusal> {
        let load = self.load.as_ref().filter(|load| load.id == commit.load_id);
        let (load, last) = load.zip(self.applied.last_applied).ok_or(Refusal::NoSuchLoad)?;
        if load.is_complete(commit.size, commit.crc32c) { Ok(last.leader_id.term) } else { Err(Refusal::LoadDamaged) }
    }
}
