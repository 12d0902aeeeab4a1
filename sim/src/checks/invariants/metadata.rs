//! The replicated state outside of the database is the same on every node at the same index. It is compared as a whole,
//! so a new field is compared too. [`Metadata::of`] names what may differ.
//!
//! Source: Ongaro, "Consensus: bridging theory and practice", figure 3.2, State Machine Safety.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::mem::take;

use rqlite::raft::applied::Applied;
use rqlite::raft::types::StoredMembership;

use crate::checks::operations::Index;

#[derive(Clone, Debug, PartialEq)]
pub struct Metadata {
    /// The members, and the entry that set them. `None`: the members come from a recovery on this node, and not from
    /// the log.
    members: Option<StoredMembership>,
    /// The incarnation of the cluster. Members are only compared within one incarnation, because after a recovery the
    /// nodes read the same log as before, but ignore the membership entries in it.
    incarnation: String,
    /// Everything else, and the load in progress.
    rest: (Applied, Option<u64>),
}

impl Metadata {
    pub fn of(applied: &Applied, open_load: Option<u64>) -> Self {
        let mut rest = applied.clone();
        // A recovery sets these four on each node, outside of the log.
        let members = take(&mut rest.membership);
        let incarnation = take(&mut rest.incarnation);
        let recovered = rest.recovered.take();
        rest.recovering.clear();
        // An operator gives these to each node, before it has reached them.
        rest.skipped.clear();
        // A node that has passed over entries, and was then repaired by a load, lacks their counts.
        rest.activity = Default::default();
        // Each of these has a copy of the state after its load, with the fields above. That was compared at its index.
        let mut loads = rest.unarchived_loads.to_vec();
        loads.iter_mut().for_each(|load| load.applied.clear());
        rest.unarchived_loads = loads.into();

        // A node that was recovered with an empty log has no last entry to record, but it has members without an entry.
        let was_recovered = recovered.is_some() || members.log_id().is_none() && members.voter_ids().next().is_some();
        Self { members: (!was_recovered).then_some(members), incarnation, rest: (rest, open_load) }
    }
}

/// The state that was seen at each index so far.
pub type MetadataByIndex = BTreeMap<Index, Metadata>;

/// Checks the state that `node` has at `index`.
pub fn check(node: &str, index: Index, now: Metadata, seen: &mut MetadataByIndex) -> Result<(), String> {
    let Some(before) = seen.get_mut(&index) else {
        seen.insert(index, now);
        return Ok(());
    };
    ensure!(before.rest == now.rest, "metadata: at {index} {node} has {}", difference(&now.rest, &before.rest));
    match (&before.members, &now.members) {
        (Some(members), Some(now_members)) if before.incarnation == now.incarnation && members != now_members => {
            Err(format!("metadata: at {index} {node} has the members {now_members:?}; before they were {members:?}"))
        }
        (None, Some(_)) => {
            before.members = now.members;
            before.incarnation = now.incarnation;
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Describes the first field in which two states differ, and then both of them.
fn difference(now: &impl Debug, before: &impl Debug) -> String {
    let lines = [format!("{now:#?}"), format!("{before:#?}")];
    let (new, old) = lines[0].lines().zip(lines[1].lines()).find(|(new, old)| new != old).unwrap_or_default();
    format!("`{}` instead of `{}`. It has {now:?}; before it was {before:?}", new.trim(), old.trim())
}

#[cfg(test)]
mod tests {
    use rqlite::raft::convert::log_id;

    use super::*;

    #[test]
    fn a_node_with_other_metadata_is_found() {
        let mut seen = MetadataByIndex::new();
        let mut at = |index, applied: Applied| check("n1", index, Metadata::of(&applied, None), &mut seen);
        let first = || Applied { cluster_id: "a".into(), ..Applied::default() };
        assert_eq!(at(7, first()), Ok(()));
        assert_eq!(at(7, Applied { skipped: vec![9], ..first() }), Ok(()));
        let other = at(7, Applied { archived: 5, ..first() }).unwrap_err();
        assert!(other.contains("`archived: 5,` instead of `archived: 0,`"), "{other}");
        assert_eq!(at(8, Applied { archived: 5, ..first() }), Ok(()));

        let membership = || StoredMembership::new(Some(log_id(1, 3)), Default::default());
        assert_eq!(at(7, Applied { membership: membership(), recovered: Some(log_id(1, 5)), ..first() }), Ok(()));
        assert!(at(7, Applied { membership: membership(), ..first() }).unwrap_err().contains("has the members"));
    }
}
