//! The catalogue of timestamped backups. With `timestamp`, each backup is a separate object with a time in its name:
//! `a/db.gz` becomes `a/20261122215447_db.gz`. This module finds the newest backup, and the backups that have expired.
//!
//! Clocks can be wrong by years, so the times in the names don't decide the order. The sequence numbers in the backups'
//! labels show which cluster is the newest, and the backups of one cluster are ordered by log index.

use std::collections::{BTreeMap, BTreeSet};

use chrono::{DateTime, NaiveDateTime};

use super::retention::expired;
use crate::access::identity;
use crate::config::Keep;
use crate::recovery::restore_error::RestoreError;
use rqlite_base::world::UnixTime;
use rqlite_objects::{Bucket, Error, Labels, TIME_DIGITS, has_time, split};
use rqlite_store::backup::DatabaseState;
use rqlite_store::ids::ClusterId;
use rqlite_store::points::EntryId;

const TIME_FORMAT: &str = "%Y%m%d%H%M%S";

/// Number of backups whose labels are read in one batch.
const BATCH_SIZE: usize = 1000;

/// Returns the digits with which the name of a backup that is made `now` begins.
pub(crate) fn stamp(now: UnixTime) -> String {
    DateTime::from_timestamp(now.as_secs() as i64, 0).unwrap_or_default().format(TIME_FORMAT).to_string()
}

/// Returns the time in a name.
fn time_of(name: &str) -> UnixTime {
    let digits = split(name).1.get(..TIME_DIGITS).unwrap_or_default();
    let time = NaiveDateTime::parse_from_str(digits, TIME_FORMAT).unwrap_or_default().and_utc().timestamp();
    UnixTime::from_secs(u64::try_from(time).unwrap_or(0))
}

/// The backups in an object store, according to their names and labels.
#[derive(Clone, Debug, Default)]
pub(crate) struct Catalogue(BTreeMap<String, Entry>);

#[derive(Clone, Debug)]
struct Entry {
    number: u64,
    /// Its cluster id is empty if the backup doesn't say which state it holds.
    state: DatabaseState,
}

impl Entry {
    /// Returns the cluster and its incarnation, which together identify a Raft log.
    fn log(&self) -> (&ClusterId, &str) {
        (&self.state.cluster_id, &self.state.incarnation)
    }

    /// Returns the sequence number. If the backup has none, the index of its last entry is used instead, because a
    /// number is never lower than that index.
    fn rank(&self) -> u64 {
        self.number.max(self.state.changed.index)
    }
}

impl Catalogue {
    /// Reads the labels of all new backups of `name`, and forgets removed ones.
    pub(crate) async fn complete(&mut self, bucket: &dyn Bucket, name: &str) -> Result<(), Error> {
        let there = self.list(bucket, name).await?;
        self.read_labels(bucket, there).await
    }

    /// Like [`Self::complete`], but skips backups that the account may not read. Returns the last name among the
    /// skipped ones.
    pub(crate) async fn complete_readable(&mut self, bucket: &dyn Bucket, name: &str) -> Result<Option<String>, Error> {
        let there = self.list(bucket, name).await?;
        match self.read_labels(bucket, there.clone()).await {
            Err(Error::Forbidden(_)) => {}
            read => return read.map(|()| None),
        }
        let mut unreadable = None;
        for name in there {
            match self.read_labels(bucket, vec![name.clone()]).await {
                Err(Error::Forbidden(_)) => unreadable = Some(name),
                read => read?,
            }
        }
        Ok(unreadable)
    }

    /// Returns the names of all backups of `name`, sorted, and forgets what is gone.
    async fn list(&mut self, bucket: &dyn Bucket, name: &str) -> Result<Vec<String>, Error> {
        let names = bucket.names(split(name).0).await?;
        let there: BTreeSet<String> = names.into_iter().filter(|found| has_time(name, found)).collect();
        self.0.retain(|name, _| there.contains(name));
        Ok(there.into_iter().collect())
    }

    /// Reads the labels of those `names` that aren't known yet.
    async fn read_labels(&mut self, bucket: &dyn Bucket, names: Vec<String>) -> Result<(), Error> {
        let new: Vec<String> = names.into_iter().filter(|name| !self.0.contains_key(name)).collect();
        // After an error, the next call resumes with the failed batch.
        for names in new.chunks(BATCH_SIZE) {
            let found = bucket.head_all(names).await?;
            for (name, found) in names.iter().zip(found) {
                if let Some(found) = found {
                    self.add(name.clone(), &found.labels);
                }
            }
        }
        Ok(())
    }

    pub(crate) fn add(&mut self, name: String, labels: &Labels) {
        let unknown = || DatabaseState {
            cluster_id: ClusterId::default(),
            incarnation: String::new(),
            changed: EntryId { term: 0, index: 0 },
        };
        let state = identity::state(labels).unwrap_or_else(unknown);
        self.0.insert(name, Entry { number: identity::number(labels), state });
    }

    /// Returns the backups of `cluster`, or of all clusters, with the oldest first.
    ///
    /// Backups are first ordered by their Raft log (see [`Entry::log`]): the log with the highest sequence number is
    /// the newest. Older releases write no numbers; their logs are ordered by the name of their last backup. Within a
    /// log, backups are ordered by their last entry, and only then by number, because an account that may not list
    /// objects chooses its number without knowing the others.
    fn in_order(&self, cluster: Option<&ClusterId>) -> Vec<(&str, &Entry)> {
        let with_numbers = self.0.values().filter(|entry| entry.number > 0);
        let with_numbers: BTreeSet<&ClusterId> = with_numbers.map(|entry| &entry.state.cluster_id).collect();
        let mut logs = BTreeMap::new();
        for (name, entry) in &self.0 {
            let number = if with_numbers.contains(&entry.state.cluster_id) { entry.rank() } else { 0 };
            let (highest, last) = logs.entry(entry.log()).or_insert((0, ""));
            *highest = number.max(*highest);
            *last = name.as_str();
        }
        let all = self.0.iter().map(|(name, entry)| (name.as_str(), entry));
        let is_wanted = |entry: &Entry| cluster.is_none_or(|cluster| entry.state.cluster_id == *cluster);
        let mut found: Vec<_> = all.filter(|(_, entry)| is_wanted(entry)).collect();
        found.sort_by_key(|(name, entry)| (logs[&entry.log()], entry.state.changed, entry.number, *name));
        found
    }

    /// Returns the name of the newest backup of `cluster`.
    pub(crate) fn newest_of(&self, cluster: &ClusterId) -> Option<&str> {
        self.in_order(Some(cluster)).pop().map(|(name, _)| name)
    }

    /// Returns the name of the newest backup of any cluster. Fails if the labels don't show which one that is.
    pub(crate) fn newest(&self) -> Result<Option<&str>, RestoreError> {
        let found = self.in_order(None);
        let Some(&(newest, entry)) = found.last() else { return Ok(None) };
        let cluster = entry.state.cluster_id.as_str();
        if !cluster.is_empty() && found.iter().all(|(_, entry)| entry.number == 0) {
            // Older releases made all these backups, so none has a number. If other clusters have also made backups
            // since the first backup of `cluster`, it is unclear which cluster is the right one.
            let begun = found.iter().filter(|(_, other)| other.state.cluster_id == cluster).map(|(name, _)| name).min();
            let since =
                found.iter().filter(|(name, _)| Some(name) >= begun).map(|(_, entry)| entry.state.cluster_id.as_str());
            let living: BTreeSet<&str> = since.filter(|cluster| !cluster.is_empty()).collect();
            if living.len() > 1 {
                let living = living.into_iter().collect::<Vec<_>>().join(", ");
                return Err(RestoreError::Ambiguous(format!(
                    "several clusters have made backups like {newest}; choose one with \"cluster\": {living}"
                )));
            }
        }
        Ok(Some(newest))
    }

    /// Returns the clusters that have made backups.
    pub(crate) fn clusters(&self) -> BTreeSet<&ClusterId> {
        self.0.values().map(|entry| &entry.state.cluster_id).filter(|id| !id.is_empty()).collect()
    }

    /// Returns the backups that aren't kept, of `clusters` that have followed each other in this order.
    pub(crate) fn expired(&self, clusters: &[&ClusterId], keep: Keep) -> Vec<String> {
        let made: Vec<_> = clusters.iter().flat_map(|cluster| self.in_order(Some(cluster))).collect();
        let times: Vec<UnixTime> = made.iter().map(|(name, _)| time_of(name)).collect();
        let expired = made.iter().zip(expired(&times, keep)).filter(|(_, is_old)| *is_old);
        expired.map(|((name, _), _)| (*name).into()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recovery::full_backup::stamped;

    #[test]
    fn a_time_goes_before_the_last_part() {
        let now = UnixTime::from_secs(1_795_384_487);
        assert_eq!(stamped("a/b/db.gz", &stamp(now)), "a/b/20261122215447_db.gz");
        assert_eq!(stamped("db", &stamp(now)), "20261122215447_db");
        assert_eq!(time_of("a/b/20261122215447_db.gz"), now);
        assert_eq!(time_of("a/b/\u{e9}"), UnixTime::EPOCH);
    }

    /// Builds a catalogue. Each backup is given as its name, its cluster with the incarnation, its number, and its
    /// index.
    fn catalogue(backups: &[(&str, &str, u64, u64)]) -> Catalogue {
        let entry = |&(name, log, number, index): &(&str, &str, u64, u64)| {
            let (cluster, incarnation) = log.split_once(' ').unwrap_or((log, ""));
            let state = DatabaseState {
                cluster_id: cluster.into(),
                incarnation: incarnation.into(),
                changed: EntryId { term: 1, index },
            };
            (name.into(), Entry { number, state })
        };
        Catalogue(backups.iter().map(entry).collect())
    }

    #[test]
    fn the_newest_backup_is_found_whatever_clocks_say() {
        // The clock was ahead while 2028 was written.
        let ahead = [("2027_a", "c", 1, 5), ("2028_a", "c", 2, 6), ("2027_b", "c", 3, 7)];
        assert_eq!(catalogue(&ahead).newest().unwrap(), Some("2027_b"));
        // A new cluster continues with the backups of a lost one, and its log is shorter.
        let followed = [("2027_a", "c", 50, 50), ("2028_a", "d", 51, 6)];
        assert_eq!(catalogue(&followed).newest().unwrap(), Some("2028_a"));
        assert_eq!(catalogue(&followed).newest_of(&"c".into()), Some("2027_a"));
        assert_eq!(catalogue(&[]).newest().unwrap(), None);
        // Some nodes of the cluster still run an older version, and lead now and then.
        let mixed =
            [("2026", "c", 0, 3), ("2027", "c", 1, 5), ("2028", "c", 0, 7), ("2029", "c", 2, 8), ("2030", "c", 0, 9)];
        assert_eq!(catalogue(&mixed).newest().unwrap(), Some("2030"));
        assert_eq!(catalogue(&mixed[..4]).newest_of(&"c".into()), Some("2029"));
        assert_eq!(catalogue(&mixed).expired(&[&ClusterId::from("c")], Keep::Newest(2)), ["2026", "2027", "2028"]);
        // The next leader could not list the other backups, so it has chosen a low number.
        assert_eq!(catalogue(&[("2027", "c", 9, 5), ("2028", "c", 1, 7)]).newest().unwrap(), Some("2028"));
        // An older release has made the backup after a boot. Or the account may not list objects, and the number is the
        // index.
        for number in [0, 9] {
            let booted = catalogue(&[("2027", "c", 8, 8), ("2028", "c booted", number, 9), ("2029", "b", 3, 3)]);
            assert_eq!((booted.newest().unwrap(), booted.newest_of(&"b".into())), (Some("2028"), Some("2029")));
        }
        // After a recovery without its last entries, a cluster continues with lower indexes.
        assert_eq!(catalogue(&[("2027", "c", 8, 8), ("2026", "c recovered", 9, 6)]).newest().unwrap(), Some("2026"));

        // Older releases have made these backups, so they have no numbers.
        let old = |backups: &[(&'static str, &'static str, u64)]| {
            catalogue(&backups.iter().map(|&(name, cluster, index)| (name, cluster, 0, index)).collect::<Vec<_>>())
        };
        assert_eq!(old(&[("2027", "c", 5), ("2028", "c", 9), ("2029", "c", 6)]).newest().unwrap(), Some("2028"));
        assert_eq!(old(&[("2027", "c", 50), ("2028", "d", 6)]).newest().unwrap(), Some("2028"));
        assert_eq!(old(&[("2027", "", 0), ("2028", "", 0)]).newest().unwrap(), Some("2028"));
        let shared = old(&[("2027", "c", 50), ("2028", "d", 6), ("2029", "c", 51)]);
        assert!(matches!(shared.newest(), Err(RestoreError::Ambiguous(why)) if why.ends_with("\"cluster\": c, d")));
        assert_eq!(shared.newest_of(&"d".into()), Some("2028"));
    }
}
