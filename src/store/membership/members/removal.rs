//! Removes members, unless the voters that stay would be left without the database.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::change::remove;
use super::{Error, Members, run_to_completion};
use rqlite_base::world::Event;
use rqlite_raft::types::{Membership, NodeId};

/// What a leader knows about the database of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holding {
    /// The member has the current database.
    Current,
    /// The member is waiting for the database of another node.
    Waiting,
    /// The member hasn't reported lately, or is waiting with another SQLite. With another SQLite it may never get the
    /// database, and can [recompute](crate::membership::sqlite_upgrade) it instead.
    Unknown,
}

/// Whether the member that is `leaving` has the only known copy of a database that one of the other `voters` needs.
fn is_only_copy(leaving: Holding, voters: &[Holding]) -> bool {
    leaving == Holding::Current && voters.contains(&Holding::Waiting) && !voters.contains(&Holding::Current)
}

impl Members {
    /// Removes the node `id` from the cluster. Does nothing if the node isn't a member.
    pub async fn remove(self: &Arc<Self>, id: &str, timeout: Duration) -> Result<(), Error> {
        let members = self.clone();
        let id = NodeId::from(id);
        run_to_completion(async move {
            members.remove_member(&id, timeout, |membership| members.check_copies(membership, &id)).await
        })
        .await
    }

    /// Removes the node `id` if `check` allows that. `check` gets the very membership that the change replaces, so two
    /// removals at once can't each count on the node that the other one removes.
    pub(super) async fn remove_member(
        &self,
        id: &NodeId,
        timeout: Duration,
        check: impl Fn(&Membership) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let deadline = Instant::now() + timeout;
        let leads = id.as_str() == self.core.options.node_id && self.leadership.is_leader() && self.has_vote(id);
        let was_member = self.core.raft.state().membership().get_node(id).is_some();
        self.change(deadline, |membership| check(membership).and_then(|()| remove(membership, id))).await?;
        if leads && !self.has_vote(id) {
            self.core.world.chaos.note(Event::LeaderRemoved);
        }
        self.core.raft.network.acknowledgements.forget(id);
        if was_member {
            tracing::info!("node {id} was removed from the cluster");
        }
        Ok(())
    }

    /// Fails if the member `id` has the only copy of the database. Only a leader has the reports to tell.
    pub(super) fn check_copies(&self, membership: &Membership, id: &NodeId) -> Result<(), Error> {
        let others = membership.voter_ids().filter(|voter| voter != id);
        let voters: Vec<_> = others.map(|voter| self.holding(voter.as_str())).collect();
        if self.core.raft.is_leader()
            && membership.get_node(id).is_some()
            && is_only_copy(self.holding(id.as_str()), &voters)
        {
            return Err(Error::OnlyCopy(id.to_string()));
        }
        Ok(())
    }

    fn holding(&self, id: &str) -> Holding {
        let (is_current, required) = {
            let observed = self.core.observed.get();
            (observed.database.is_current(), observed.required_fingerprint.clone())
        };
        let is_waiting = if id == self.id() {
            Some(!is_current)
        } else {
            self.core.raft.network.reports.of(id).map(|it| it.is_waiting)
        };
        match is_waiting {
            Some(false) => Holding::Current,
            Some(true) if self.introduction(id).is_some_and(|hello| hello.fingerprint == required) => Holding::Waiting,
            _ => Holding::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Holding::{Current, Unknown, Waiting};
    use super::*;

    #[test]
    fn only_the_last_known_copy_that_a_voter_waits_for_is_kept() {
        assert!(is_only_copy(Current, &[Waiting]));
        assert!(is_only_copy(Current, &[Unknown, Waiting]));
        assert!(!is_only_copy(Current, &[Current, Waiting]));
        assert!(!is_only_copy(Current, &[Unknown]));
        assert!(!is_only_copy(Waiting, &[Waiting]));
        // An operator must be able to remove a node that is gone, whatever it had.
        assert!(!is_only_copy(Unknown, &[Waiting]));
    }
}
