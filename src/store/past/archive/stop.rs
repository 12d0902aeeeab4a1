//! What the store does for the log archive while its node stops. `src/backup/archive/writing/stop.rs` leads through the stages.
//!
//! Committed entries never change, so uploading them needs no quorum. The last leader therefore finishes the archive
//! *alone*: Raft has stopped, and what it would have replicated stays in memory. The next leader finds the same in the
//! object store.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;

use super::Archive;
use crate::Error;
use crate::ids::TimelineId;
use crate::past::points::EntryId;
use rqlite_base::world::Event;
use rqlite_db::command::writes::Write;
use rqlite_raft::types::LogId;

/// How long a stopping leader waits for the archive while it still takes writes. This is short, because a successor
/// can upload them too.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) enum Stage {
    #[default]
    Running,
    Stopping,
    /// The values, once they are set, take the place of those in the replicated state.
    Alone {
        timeline: Option<TimelineId>,
        archived: Option<u64>,
    },
}

/// Writes that clients may know of, and that the archive isn't known to have.
#[derive(Clone, Debug)]
pub struct Debt {
    /// The last of them.
    pub last: EntryId,
    /// What they are, for an operator.
    pub text: String,
    /// False if this node can't tell whether they were committed, because it has crashed since.
    pub is_certain: bool,
}

fn entry_id(id: Option<LogId>) -> EntryId {
    id.map_or_else(EntryId::default, |id| EntryId { term: id.leader_id.term, index: id.index })
}

impl Archive {
    /// Notes that the node stops, so that the last writes get the link to the object store for themselves.
    pub fn begin_stop(&self) {
        self.stage.send_replace(Stage::Stopping);
    }

    pub fn is_stopping(&self) -> bool {
        !matches!(*self.stage.borrow(), Stage::Running)
    }

    pub async fn wait_for_stop(&self) {
        drop(self.stage.subscribe().wait_for(|stage| !matches!(stage, Stage::Running)).await);
    }

    /// Gives a leader a moment to upload its last writes with a quorum.
    pub async fn flush_briefly(&self) {
        if self.leadership.is_leader() {
            drop(self.flush(FLUSH_TIMEOUT).await);
        }
    }

    /// From now on, this node acknowledges no write. Returns the end of its log, which none that it has acknowledged
    /// is beyond.
    pub fn seal(&self) -> EntryId {
        self.proposer.is_sealed.store(true, Ordering::SeqCst);
        entry_id(self.core.raft.log.last()).max(self.last_change_id())
    }

    /// Returns the last entry that has changed the database.
    pub fn last_change_id(&self) -> EntryId {
        entry_id(self.core.observed.get().applied.last_change)
    }

    /// Returns what the archive lacks of the log up to the entry `sealed`.
    pub async fn debt(&self, sealed: EntryId) -> Option<Debt> {
        if let Some(last) = self.unapplied_write().await {
            let text = format!("the log entries {} to {}", self.position().1 + 1, last.index);
            return Some(Debt { last, text, is_certain: false });
        }
        let changed = self.last_change_id();
        let text = self.lacking_up_to(changed.index.min(sealed.index))?;
        Some(Debt { last: changed.min(sealed), text, is_certain: true })
    }

    /// Returns the last write that an earlier process has left in the log, and that this one hasn't applied yet.
    async fn unapplied_write(&self) -> Option<EntryId> {
        let applied = entry_id(self.core.raft.state().applied()).index.max(self.position().1);
        if applied >= self.inherited_end {
            return None;
        }
        let mut entries = self.core.raft.log.archived(applied + 1, self.inherited_end, Default::default());
        let mut last = None;
        // The log ends early if a leader has replaced these entries.
        while let Some(Ok(entry)) = entries.next().await {
            if entry.command.as_deref().and_then(Write::of).is_some() {
                last = Some(EntryId { term: entry.term, index: entry.index });
            }
        }
        last
    }

    pub(super) fn led_term(&self) -> u64 {
        self.leadership.led_term.load(Ordering::Relaxed)
    }

    pub fn has_led(&self) -> bool {
        self.led_term() > 0
    }

    /// Whether this process has led the last term of which it has applied an entry.
    pub fn is_last_leader(&self) -> bool {
        self.has_led() && entry_id(self.core.raft.state().applied()).term == self.led_term()
    }

    /// If this node is the last leader and keeps running, returns the last write that it would upload at its own stop.
    pub fn liable_for(&self) -> Option<EntryId> {
        // Read first, so that a stop that begins meanwhile has this write in its debt.
        let last = self.last_change_id();
        (self.is_last_leader() && self.is_wanted() && !self.is_stopping()).then_some(last)
    }

    /// Lets the last leader upload whether or not it has a quorum. Raft stops, so that the other voters can elect a
    /// leader meanwhile. A sole voter is its own quorum, and goes on as it is.
    pub async fn finish_alone(&self) {
        let is_own_quorum = self.leadership.votes_alone(&self.core.raft.state()) && self.core.raft.is_leader();
        if !self.is_alone() && !is_own_quorum {
            self.stage.send_replace(Stage::Alone { timeline: None, archived: None });
            self.core.world.chaos.note(Event::ArchiveFinishedAlone);
            // The last step of the stop reports a failure.
            drop(self.core.raft.shutdown().await);
        }
        self.wake();
    }

    pub fn is_alone(&self) -> bool {
        matches!(*self.stage.borrow(), Stage::Alone { .. })
    }

    /// Whether this node writes the archive.
    pub fn may_upload(&self) -> bool {
        self.leadership.is_leader() || self.is_alone()
    }

    pub async fn wait_until_alone(&self) {
        drop(self.stage.subscribe().wait_for(|stage| matches!(stage, Stage::Alone { .. })).await);
    }

    /// Runs a `step` that needs a quorum. It is left out, or cut short, if this node finishes the archive alone.
    pub(super) async fn unless_alone(&self, step: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
        tokio::select! {
            biased;
            () = self.wait_until_alone() => Ok(()),
            done = step => done,
        }
    }

    /// Returns [`Archive::position`], given these values of the replicated state.
    pub(super) fn position_or(&self, replicated_timeline: TimelineId, replicated_index: u64) -> (TimelineId, u64) {
        match &*self.stage.borrow() {
            Stage::Alone { timeline, archived } => {
                (timeline.clone().unwrap_or(replicated_timeline), archived.unwrap_or(replicated_index))
            }
            _ => (replicated_timeline, replicated_index),
        }
    }

    pub(super) fn note_position(&self, new_timeline: Option<TimelineId>, index: u64) {
        self.stage.send_if_modified(|stage| {
            if let Stage::Alone { timeline, archived } = stage {
                *timeline = new_timeline.or(timeline.take());
                *archived = Some(index);
            }
            false
        });
    }
}
