//! Asks the other voters whether a load can be committed. A majority must have the whole file and be able to open it,
//! and none of the voters that answer may refuse it.

use super::Loads;
use crate::{Error, Node};
use rqlite_raft::stage;
use rqlite_raft::target::Target;
use rqlite_raft::types::NodeId;

impl Loads {
    /// Asks the other voters whether they are ready to commit the load `load_id`, whose last chunk is at `index`. This
    /// node counts as ready; the caller checks that.
    ///
    /// Errors: [`Error::LoadRefused`] with the reason if a voter refuses; [`Error::LeaderNotFound`] if too few voters
    /// answer.
    pub(super) async fn staged_elsewhere(&self, load_id: u64, index: u64) -> Result<(), Error> {
        let others: Vec<(Target, String)> = {
            let state = self.core.raft.state();
            let is_other = |id: &NodeId| id.as_str() != self.members.id() && state.is_voter(id.as_str());
            let others = state.membership().nodes().filter(|(id, _)| is_other(id));
            let target = |id: &NodeId, node: &Node| Target { id: id.clone(), instance: node.instance.clone() };
            others.map(|(id, node)| (target(id, node), node.raft_addr.clone())).collect()
        };
        let voters = others.len() + 1;
        let staged = stage::ask(&self.members.client, others, load_id, index).await;
        match staged.refusal {
            Some(refusal) => Err(Error::LoadRefused(refusal.into())),
            None if (staged.ready + 1) * 2 <= voters => Err(Error::LeaderNotFound),
            None => Ok(()),
        }
    }
}
