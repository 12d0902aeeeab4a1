//! What a leader changes in the record. It *announces* an upload before it begins, and *confirms* it afterwards. Most
//! uploads of log segments change nothing that matters, so these functions return whether the record has to be stored.

use std::collections::BTreeSet;

use super::history::{History, Run, Writes};
use super::record::{Found, Place, Record, Source, Status};
use super::rule::Role;
use rqlite_store::archive::{self, Descent, UNNAMED};
use rqlite_store::ids::{ClusterId, ProcessId, RunId};
use rqlite_store::origin::Origin;
use rqlite_store::points::EntryId;

/// Number of inherited runs that a history keeps, beside those in which an open source ends.
const INHERITED_MAX: usize = 64;

/// Number of sources that stay open although a later source has all their writes. A cluster may have been in the middle
/// of an upload when its successor began, and a recovery finds that upload only in an open source.
const PREDECESSORS_OPEN: usize = 4;

/// A running cluster, in the terms of the record.
#[derive(Clone, Debug)]
pub(crate) struct Leader {
    pub cluster: ClusterId,
    pub origin: Origin,
    pub history: History,
    /// What its database has now.
    pub writes: Writes,
    pub role: Role,
    process: ProcessId,
}

/// Another node has continued the source, from a copy of this node's disk or from its original.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Forked;

impl Record {
    /// Describes the `process` whose database has this `descent`.
    pub(crate) fn leader(&self, descent: &Descent, process: &ProcessId) -> Leader {
        let Descent { cluster, origin, applied, .. } = descent.clone();
        let mut history = History { inherited: self.inherited(&origin), ..History::unknown(RunId::from(&cluster)) };
        if let Some(runs) = &descent.runs {
            let named = |&archive::Run { id, term, first, written, end }: &archive::Run| Run {
                id: if id == UNNAMED { RunId::from(&cluster) } else { id.into() },
                term,
                first,
                written,
                end,
            };
            history.runs = runs.iter().map(named).collect();
            history.known = applied;
        }
        // The replicated state and the origin say only what is recent. The rest is carried on from the cluster's
        // sources, for as long as it is needed to show that this cluster contains another source.
        let last_writes = self.open().flat_map(|source| [source.uploaded().last, source.announced().last]);
        let mut wanted: BTreeSet<RunId> = last_writes.flatten().map(|last| last.run).collect();
        for History { inherited, runs, .. } in self.sources_of(&cluster).map(|source| &source.history) {
            history.inherited.absorb(inherited);
            history.inherited.last = inherited.last.clone().or(history.inherited.last);
            if let Some(shared) = runs.iter().position(|run| history.runs.first().is_some_and(|own| own.id == run.id)) {
                history.runs.splice(..0, runs[..shared].iter().filter(|run| wanted.contains(&run.id)).cloned());
            }
        }
        let Writes { reach, last } = &mut history.inherited;
        wanted.extend(reach.iter().rev().take(INHERITED_MAX).chain(&*last).map(|mark| mark.run.clone()));
        reach.retain(|mark| wanted.contains(&mark.run));
        let writes = history.at(applied);
        Leader { role: self.role(&cluster, &writes), cluster, origin, history, writes, process: process.clone() }
    }

    /// Returns the position of the source that `leader` continues in `place`, or `None` if it begins one.
    pub(crate) fn own_source(&self, leader: &Leader, place: &Place) -> Result<Option<usize>, Forked> {
        let Some(at) = self.position(&leader.cluster, place) else { return Ok(None) };
        let source = &self.sources[at];
        let (own_term, term) = (leader.history.known.term, source.history.known.term);
        // Segments don't say who has written them. The terms in a timeline must therefore tell its writers apart.
        let is_next_writer = own_term > term || source.writer == leader.process || term == 0;
        let has_writes = leader.writes.contains(&source.announced());
        match source.place {
            Place::Timeline(_) if has_writes && is_next_writer => Ok(Some(at)),
            Place::Timeline(_) => Err(Forked),
            // Another copy of the disk has got further without a write. This log can't explain its entries.
            _ if has_writes && own_term > 0 && (term > own_term || source.reached > Some(leader.history.known)) => {
                Ok(None)
            }
            _ if has_writes => Ok(Some(at)),
            _ if source.status == Status::SetAside && leader.role != Role::SetAside => Ok(None),
            _ => Err(Forked),
        }
    }

    /// Notes that `leader` is about to upload its entries up to `index` to `place`.
    pub(crate) fn announce(&mut self, leader: &Leader, place: &Place, index: u64) -> Result<bool, Forked> {
        let own = self.own_source(leader, place)?;
        let at = own.unwrap_or_else(|| self.begin(leader, place));
        let source = &mut self.sources[at];
        let status = if leader.role == Role::SetAside { Status::SetAside } else { Status::Open };
        if own.is_some() && source.status == status && source.history.covers(&leader.history, index) {
            return Ok(false);
        }
        source.status = status;
        source.history = leader.history.clone();
        source.writer.clone_from(&leader.process);
        self.forget_stops(leader, own.is_none());
        Ok(true)
    }

    /// Adds a source, and returns its position.
    fn begin(&mut self, leader: &Leader, place: &Place) -> usize {
        // A promotion since the recovery is the later decision.
        let has_chosen = leader.origin.chosen.as_ref().is_some_and(|chosen| !self.is_set_aside(chosen));
        if self.sources_of(&leader.cluster).next().is_none() && has_chosen {
            self.pass_over(&leader.origin);
        }
        // Each attempt at a first base backup has a timeline of its own. This process has given its earlier ones up.
        if matches!(place, Place::Timeline(_)) {
            self.sources.retain(|source| {
                source.writer != leader.process || source.timeline().is_none() || source.reached.is_some()
            });
        }
        let chosen = leader.origin.chosen.clone();
        self.sources.push(Source { chosen, ..Source::new(leader.cluster.clone(), place.clone()) });
        self.sources.len() - 1
    }

    /// Sets aside the clusters that `origin` has passed over. Returns whether that changes anything.
    fn pass_over(&mut self, origin: &Origin) -> bool {
        let passed_over = self.sources.iter_mut().filter(|source| origin.passed_over.contains(&source.cluster));
        let before: Vec<_> =
            passed_over.map(|source| std::mem::replace(&mut source.status, Status::SetAside)).collect();
        before.iter().any(|status| *status != Status::SetAside)
    }

    /// Notes that `place` has the entries of `leader` up to `last`.
    pub(crate) fn confirm(&mut self, leader: &Leader, place: &Place, last: EntryId) -> Result<bool, Forked> {
        // The announcement may have been lost since. Another cluster may have closed the source, and in an object store
        // that ignores conditions, a deposed leader may have put back the record of its own term.
        let is_announced = self.own_source(leader, place)?.map(|at| &self.sources[at]).is_some_and(|source| {
            source.status != Status::Closed && source.history.known.term == leader.history.known.term
        });
        let mut is_due = !is_announced && self.announce(leader, place, last.index)?;
        let at = self.position(&leader.cluster, place).expect("it is announced");
        let source = &mut self.sources[at];
        let before = source.uploaded();
        is_due |= source.reached.is_none();
        source.reached = source.reached.max(Some(last));
        source.found = Some(Found { last, sha256: None });
        let now = source.uploaded();

        // Other leaders watch only the record. They must learn of the first write that they lack.
        let others = self.open().filter(|source| source.writer != leader.process).map(Source::announced);
        is_due |= others.into_iter().any(|other| other.contains(&before) && !other.contains(&now));
        // A promoted standby waits with this until it has uploaded something, or no source would have the newest writes.
        if leader.origin.is_promotion() && leader.role != Role::SetAside {
            is_due |= self.pass_over(&leader.origin);
        }
        if leader.role == Role::Current {
            let is_contained = |source: &&mut Source| {
                let is_own = source.cluster == leader.cluster && source.place == Place::Backups;
                source.status == Status::Open && !is_own && now.contains(&source.uploaded())
            };
            for source in self.sources[..at].iter_mut().rev().filter(is_contained).skip(PREDECESSORS_OPEN) {
                source.status = Status::Closed;
                let inherited = &mut source.history.inherited;
                *inherited = Writes::up_to(inherited.last.as_slice());
                is_due = true;
            }
        }
        Ok(is_due)
    }

    /// Announces a full backup whose name begins with `stamp`.
    pub(crate) fn announce_backup(
        &mut self,
        leader: &Leader,
        place: &Place,
        last: EntryId,
        stamp: &str,
    ) -> Result<bool, Forked> {
        let mut is_due = self.announce(leader, place, last.index)?;
        let at = self.position(&leader.cluster, place).expect("it is announced");
        let Source { history, backups: stamps, .. } = &mut self.sources[at];
        // A segment needn't announce further writes of a run, because its name can be taken only once. But a copy of
        // the disk could take the full backups over during this upload, and then neither log would explain them.
        if !history.at(history.known).contains(&leader.history.at(last)) {
            *history = leader.history.clone();
            is_due = true;
        }
        let is_new = !stamps.iter().any(|known| known == stamp);
        if is_new {
            stamps.truncate(1);
            stamps.push(stamp.into());
        }
        Ok(is_due || is_new)
    }

    /// Confirms such a backup, which has the sequence `number`.
    pub(crate) fn confirm_backup(
        &mut self,
        leader: &Leader,
        place: &Place,
        last: EntryId,
        stamp: &str,
        number: u64,
    ) -> Result<bool, Forked> {
        self.confirm(leader, place, last)?;
        let at = self.position(&leader.cluster, place).expect("it is confirmed");
        self.sources[at].backups = vec![stamp.into()];
        self.number = self.number.max(number);
        Ok(true)
    }

    /// Whether `adopt` in the settings of `leader` is a new decision. Like `cluster`, it is stale once there is a
    /// successor.
    pub(crate) fn may_adopt(&self, leader: &Leader) -> bool {
        let is_successor = |source: &Source| source.history.inherited.of_run(&leader.history.log).is_some();
        let is_leftover = self.has_adopted || self.adopters.contains(&leader.cluster);
        !is_leftover && !self.beyond(&leader.writes).into_iter().any(is_successor)
    }

    /// Notes that `leader` makes the full backups, with or without `adopt`.
    pub(crate) fn note_holder(&mut self, leader: &Leader, adopt: bool) -> bool {
        let cluster = &leader.cluster;
        let is_new = if adopt { self.adopters.insert(cluster.clone()) } else { self.adopters.remove(cluster) };
        std::mem::replace(&mut self.has_adopted, adopt) != adopt || is_new
    }

    /// Makes `leader` the cluster that recoveries take.
    pub(crate) fn promote(&mut self, leader: &Leader) {
        // Without a source, the cluster would take this store for an unknown one again.
        if self.sources_of(&leader.cluster).next().is_none() {
            self.begin(leader, &Place::Backups);
        }
        for source in &mut self.sources {
            let is_own = source.cluster == leader.cluster && leader.writes.contains(&source.announced());
            source.status = if is_own { Status::Open } else { Status::SetAside };
        }
        self.began_anew.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::super::rule::{Verdict, decide};
    use super::*;
    use rqlite_store::ids::TimelineId;

    fn at(term: u64, index: u64) -> EntryId {
        EntryId { term, index }
    }

    /// Returns the leader that has one run for each of `writes`, and has applied the entries up to `applied`.
    fn leader(record: &Record, process: &str, writes: &[EntryId], applied: EntryId) -> Leader {
        let run = |&EntryId { term, index }: &EntryId| archive::Run {
            id: term,
            term,
            first: index.min(3 * term),
            written: index,
            end: index,
        };
        let runs = Some(writes.iter().map(run).collect());
        let cluster = ClusterId::parse("c").unwrap();
        record.leader(
            &Descent { cluster, origin: Origin::default(), runs, applied, backup_location: String::new() },
            &process.into(),
        )
    }

    /// In an object store that ignores conditions, a deposed leader has overwritten its successor's announcement.
    #[test]
    fn a_confirmation_repeats_an_announcement_that_was_lost() {
        let (old, new) = (at(1, 3), at(2, 6));
        for place in [Place::Backups, Place::Timeline(TimelineId::parse("t").unwrap())] {
            let mut record = Record::default();
            let deposed = leader(&record, "deposed", &[old], old);
            record.confirm(&deposed, &place, old).unwrap();
            if place == Place::Backups {
                // The new backup has replaced the old one, and no recorded source explains it.
                record.sources[0].found = None;
                record.sources.push(Source { reached: Some(new), ..Source::new(deposed.cluster, Place::Backups) });
            }
            let successor = leader(&record, "successor", &[old, new], new);
            assert_eq!(record.confirm(&successor, &place, new), Ok(true), "{place:?}");
            let Verdict::Take(source) = decide(record.open()) else { panic!("{record:#?}") };
            assert_eq!(source.uploaded(), successor.writes);
        }
    }

    #[test]
    fn a_copy_of_the_disk_cannot_take_over_during_the_upload_of_a_write_that_it_lacks() {
        let mut record = Record::default();
        for index in [3, 11] {
            let original = leader(&record, "original", &[at(1, index)], at(1, index));
            assert_eq!(record.announce_backup(&original, &Place::Backups, at(1, index), ""), Ok(true));
        }
        assert_eq!(record.own_source(&leader(&record, "copy", &[at(1, 3)], at(2, 4)), &Place::Backups), Err(Forked));
    }
}
