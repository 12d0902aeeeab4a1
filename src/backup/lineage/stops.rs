//! What the record knows of writes that haven't reached the object store.
//!
//! A leader that stops records its last write *before* its last upload. Whatever ends that upload, the record then shows
//! that the objects are incomplete, and no further request is needed to take that back.

use super::changes::Leader;
use super::history::Writes;
use super::record::{Record, Status, Stop};
use rqlite_store::ids::ClusterId;
use rqlite_store::points::EntryId;

impl Record {
    /// Notes that `leader` stops, and uploads its entries up to `end`. Returns whether that is new.
    pub(crate) fn note_stop(&mut self, leader: &Leader, node: &str, end: EntryId) -> bool {
        let stop = Stop { node: node.into(), write: leader.writes.last.clone(), end };
        self.stops.insert(leader.cluster.clone(), stop.clone()) != Some(stop)
    }

    /// Drops the stops that have no meaning any more. If `leader` `begins` a source, a person has already accepted the
    /// loss of the clusters that never uploaded anything.
    pub(super) fn forget_stops(&mut self, leader: &Leader, begins: bool) {
        let mut stops = std::mem::take(&mut self.stops);
        stops.retain(|cluster, stop| {
            let mut timelines = self.sources_of(cluster).filter(|source| source.timeline().is_some());
            let is_uploaded = timelines.any(|source| source.reached >= Some(stop.end));
            let is_open = self.sources_of(cluster).any(|it| it.status == Status::Open && it.reached.is_some());
            !is_uploaded && (*cluster == leader.cluster || is_open || !begins)
        });
        self.stops = stops;
    }

    /// Says which acknowledged writes a stop has left behind, if the state with these `writes` lacks any. That state is
    /// one of the cluster `taken`. An earlier cluster doesn't count, because a person has let this one follow it.
    pub(crate) fn left_behind(&self, taken: Option<&ClusterId>, writes: &Writes) -> Option<String> {
        let (cluster, Stop { node, end, .. }) = self.stops.iter().find(|(cluster, stop)| {
            let has_no_state = self.sources_of(cluster).all(|source| source.reached.is_none());
            let counts = Some(*cluster) == taken || has_no_state && !self.is_set_aside(cluster);
            counts && !writes.contains(&Writes::up_to(stop.write.as_slice()))
        })?;
        Some(format!(
            "cluster {cluster} has stopped before the store had all its writes: node {node} has them, up to log entry {}, \
             and uploads them when that cluster is started again",
            end.index
        ))
    }

    /// Whether a later leader of this cluster, with all writes of `leader`, has been here.
    pub(crate) fn has_later_leader(&self, leader: &Leader) -> bool {
        self.sources_of(&leader.cluster).any(|source| {
            source.history.known.term > leader.history.known.term && source.announced().contains(&leader.writes)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::record::Place;
    use super::*;
    use rqlite_store::archive::{Descent, Run};
    use rqlite_store::ids::TimelineId;
    use rqlite_store::origin::Origin;

    fn at(index: u64) -> EntryId {
        EntryId { term: 1, index }
    }

    /// Returns the leader of `cluster` after its write at `index`.
    fn leader(record: &Record, cluster: &str, index: u64) -> Leader {
        let runs = Some(vec![Run { id: cluster.len() as u64, term: 1, first: 2, written: index, end: index }]);
        let cluster = ClusterId::parse(cluster).unwrap();
        let origin = Origin::default();
        record.leader(
            &Descent { cluster, origin, runs, applied: at(index), backup_location: String::new() },
            &"process".into(),
        )
    }

    /// Returns the cluster and its writes.
    fn upload(record: &mut Record, cluster: &str, index: u64) -> (ClusterId, Writes) {
        let leader = leader(record, cluster, index);
        record.confirm(&leader, &Place::Timeline(TimelineId::parse(cluster).unwrap()), at(index)).unwrap();
        (leader.cluster, leader.writes)
    }

    #[test]
    fn a_stop_counts_until_its_writes_arrive_or_another_cluster_follows() {
        let refuses = |record: &Record, (cluster, writes): &(ClusterId, Writes)| {
            record.left_behind(Some(cluster), writes).is_some()
        };
        let mut record = Record::default();
        let before = upload(&mut record, "a", 5);
        record.note_stop(&leader(&record, "a", 9), "n1", at(9));
        assert!(refuses(&record, &before));
        for (cluster, index) in [("a", 9), ("bb", 3)] {
            let mut record = record.clone();
            let after = upload(&mut record, cluster, index);
            assert!(!refuses(&record, &after), "{cluster}");
        }
    }

    #[test]
    fn a_cluster_that_has_uploaded_nothing_counts_until_another_one_begins() {
        let mut record = Record::default();
        record.note_stop(&leader(&record, "a", 9), "n1", at(9));
        assert!(record.left_behind(None, &Writes::default()).is_some());
        let (cluster, writes) = upload(&mut record, "bb", 3);
        assert_eq!(record.left_behind(Some(&cluster), &writes), None);
    }
}
