//! Changes of the replicated state that don't come from the log, but from an operator or from the leader's handshake.
//! They are made before any entry is applied, and are stored at once.

use super::Machine;
use crate::applied::Applied;
use crate::peer_refusal::PeerRefusal;
use rqlite_base::world::Event;
use rqlite_db::database::Fault;

impl Machine {
    /// Replaces the replicated state outside the database. Nothing may have been applied since the last checkpoint.
    pub fn replace_applied(&mut self, applied: Applied) -> Result<(), Fault> {
        assert_eq!(
            self.applied, self.last_checkpoint,
            "the replicated state is replaced only before anything is applied"
        );
        assert_eq!(
            applied.last_applied, self.last_checkpoint.last_applied,
            "db.state would name another entry than the main file"
        );
        self.database.replace_applied(&applied.encode())?;
        self.cluster.set(applied.cluster_info());
        self.last_checkpoint = applied.clone();
        self.applied = applied;
        self.observe(None);
        Ok(())
    }

    /// Skips the entries at `indexes`, in this process and all later ones.
    pub fn skip(&mut self, indexes: &[u64]) -> Result<(), Fault> {
        let mut skipped = self.applied.skipped.clone();
        for &index in indexes.iter().filter(|index| !self.applied.skipped.contains(index)) {
            if Some(index) <= self.last_index() {
                tracing::warn!("log entry {index} is already applied: -skip-entry {index} has no effect");
            } else {
                skipped.push(index);
            }
        }
        skipped.sort_unstable();
        if skipped == self.applied.skipped {
            Ok(())
        } else {
            self.replace_applied(Applied { skipped, ..self.applied.clone() })
        }
    }

    /// Adopts two values from the leader that aren't in the log: the incarnation, if a recovery began it, and the
    /// entries that an operator wants skipped. Only a node without data adopts them. A node that has data must already
    /// belong to that incarnation, or the inner result is an error.
    pub(crate) fn adopt_incarnation(
        &mut self,
        incarnation: &str,
        skipped: &[u64],
    ) -> Result<Result<(), PeerRefusal>, Fault> {
        let is_other = !incarnation.is_empty() && self.applied.incarnation != incarnation;
        if is_other && (self.applied.last_applied.is_some() || !self.applied.incarnation.is_empty()) {
            return Ok(Err(PeerRefusal::OtherIncarnation));
        }
        if self.applied.last_applied.is_none() {
            self.skip(skipped)?;
        }
        if is_other {
            self.replace_applied(Applied { incarnation: incarnation.into(), ..self.applied.clone() })?;
            self.world.chaos.note(Event::IncarnationAdopted);
        }
        Ok(Ok(()))
    }
}
