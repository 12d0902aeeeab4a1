//! The replicated metadata is the same on every node at the same index: the members of the cluster, whether foreign
//! keys are enforced, the cluster's id and SQLite fingerprint, the last change, the load in progress, and the digest of
//! all results.
//!
//! Source: Ongaro, "Consensus: bridging theory and practice", figure 3.2, State Machine Safety.

use std::collections::BTreeMap;

use rqlite::raft::applied::Applied;

use crate::checks::operations::Index;

#[derive(Clone, Debug, PartialEq)]
pub struct Metadata {
    /// The members, and the entry that set them. `None`: the members come from a recovery on this node, and not from
    /// the log.
    pub members: Option<String>,
    /// The incarnation of the cluster. Members are only compared within one incarnation, because after a recovery the
    /// nodes read the same log as before, but ignore the membership entries in it.
    pub incarnation: String,
    pub others: String,
}

impl Metadata {
    pub fn of(applied: &Applied, open_load: Option<u64>) -> Self {
        let Applied {
            foreign_keys,
            foreign_keys_default,
            stream_foreign_keys,
            next_auto_vacuum,
            fingerprint,
            cluster_id,
            last_change,
            loaded_sha256,
            digest,
            runs,
            began_with,
            duties,
            times,
            ..
        } = applied;
        let ran_ms = Vec::from_iter(duties.iter().map(|record| record.ran_ms));
        // A node that was recovered with an empty log has no last entry to record, but it has members without an entry.
        let was_recovered = applied.recovered.is_some()
            || applied.membership.log_id().is_none() && applied.membership.voter_ids().next().is_some();
        Self {
            incarnation: applied.incarnation.clone(),
            members: (!was_recovered).then(|| format!("{:?}", applied.membership)),
            others: format!(
                "foreign keys {foreign_keys} (default {foreign_keys_default}, streams {stream_foreign_keys}), next \
                 auto-vacuum {next_auto_vacuum:?}, SQLite {fingerprint}, cluster {cluster_id}, last \
                 change {last_change:?}, loaded {loaded_sha256}, load {open_load:?}, digest {digest:02x?}, {runs:?}, \
                 began with {began_with}, {times:?}, duties at {ran_ms:?}"
            ),
        }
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
    ensure!(
        before.others == now.others,
        "metadata: at {index} {node} has {}; before it was {}",
        now.others,
        before.others
    );
    match (&before.members, &now.members) {
        (Some(members), Some(now_members)) if before.incarnation == now.incarnation && members != now_members => {
            Err(format!("metadata: at {index} {node} has the members {now_members}; before they were {members}"))
        }
        (None, Some(_)) => {
            before.members = now.members;
            before.incarnation = now.incarnation;
            Ok(())
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_with_other_metadata_is_found() {
        let applied = Applied { cluster_id: "a".into(), ..Applied::default() };
        let mut seen = MetadataByIndex::new();
        let metadata = Metadata::of(&applied, None);
        assert_eq!(check("n1", 7, metadata.clone(), &mut seen), Ok(()));
        assert_eq!(check("n2", 7, metadata.clone(), &mut seen), Ok(()));
        let enforced = Metadata::of(&Applied { foreign_keys: true, ..applied }, None);
        assert!(check("n2", 7, enforced.clone(), &mut seen).unwrap_err().contains("foreign keys true"));
        assert_eq!(check("n2", 8, enforced, &mut seen), Ok(()));

        let recovered = Metadata { members: None, ..metadata.clone() };
        assert_eq!(check("n3", 7, recovered, &mut seen), Ok(()));
        let others = Metadata { members: Some("somebody else".into()), ..metadata };
        assert!(check("n2", 7, others, &mut seen).unwrap_err().contains("somebody else"));
    }
}
