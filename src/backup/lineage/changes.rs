//! What a leader changes in the record. It *announces* an upload before it begins, and *confirms* it afterwards. Most
//! uploads of log segments change nothing that matters, so these functions return whether the record has to be stored.

use std::collections::BTreeSet;

use super::history::{History, Run, Writes};
use super::record::{Found, Line, Place, Record, Status};
use super::rule::Role;
use rqlite_store::archive::{self, Descent, UNNAMED};
use rqlite_store::ids::{ClusterId, RunId};
use rqlite_store::origin::Origin;
use rqlite_store::points::EntryId;

/// Number of inherited runs that a history keeps, beside those in which an open line ends.
const INHERITED_MAX: usize = 64;

/// Number of lines that stay open although a later line has all their writes. A cluster may have been in the middle of an
/// upload when its successor began, and a recovery finds that upload only in an open line.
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
    process: String,
}

/// Another node has continued the line, from a copy of this node's disk or from its original.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Forked;

impl Record {
    /// Describes the `process` whose database has this `descent`.
    pub(crate) fn leader(&self, descent: &Descent, process: &str) -> Leader {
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
        // The replicated state and the origin say only what is recent. The rest is carried on from the cluster's lines,
        // for as long as it is needed to show that this cluster contains another line.
        let last_writes = self.open().flat_map(|line| [line.uploaded().last, line.announced().last]);
        let mut wanted: BTreeSet<RunId> = last_writes.flatten().map(|last| last.run).collect();
        for History { inherited, runs, .. } in self.lines_of(&cluster).map(|line| &line.history) {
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
        Leader { role: self.role(&cluster, &writes), cluster, origin, history, writes, process: process.into() }
    }

    /// Returns the position of the line that `leader` continues in `place`, or `None` if it begins one.
    pub(crate) fn own_line(&self, leader: &Leader, place: &Place) -> Result<Option<usize>, Forked> {
        let Some(at) = self.position(&leader.cluster, place) else { return Ok(None) };
        let line = &self.lines[at];
        let (own_term, term) = (leader.history.known.term, line.history.known.term);
        // Segments don't say who has written them. The terms in a timeline must therefore tell its writers apart.
        let is_next_writer = own_term > term || line.writer == leader.process || term == 0;
        let has_writes = leader.writes.contains(&line.announced());
        match line.place {
            Place::Timeline(_) if has_writes && is_next_writer => Ok(Some(at)),
            Place::Timeline(_) => Err(Forked),
            // Another copy of the disk has got further without a write. This log can't explain its entries.
            _ if has_writes && own_term > 0 && line.reached > Some(leader.history.known) => Ok(None),
            _ if has_writes => Ok(Some(at)),
            _ if line.status == Status::SetAside && leader.role != Role::SetAside => Ok(None),
            _ => Err(Forked),
        }
    }

    /// Notes that `leader` is about to upload its entries up to `index` to `place`.
    pub(crate) fn announce(&mut self, leader: &Leader, place: &Place, index: u64) -> Result<bool, Forked> {
        let own = self.own_line(leader, place)?;
        let at = own.unwrap_or_else(|| self.begin(leader, place));
        let line = &mut self.lines[at];
        let status = if leader.role == Role::SetAside { Status::SetAside } else { Status::Open };
        if own.is_some() && line.status == status && line.history.covers(&leader.history, index) {
            return Ok(false);
        }
        line.status = status;
        line.history = leader.history.clone();
        line.writer.clone_from(&leader.process);
        Ok(true)
    }

    /// Adds a line, and returns its position.
    fn begin(&mut self, leader: &Leader, place: &Place) -> usize {
        // A promotion since the recovery is the later decision.
        let is_overruled = leader.origin.chosen.as_ref().is_some_and(|chosen| self.is_set_aside(chosen));
        if self.lines_of(&leader.cluster).next().is_none() && !is_overruled {
            let passed_over = self.lines.iter_mut().filter(|line| leader.origin.passed_over.contains(&line.cluster));
            passed_over.for_each(|line| line.status = Status::SetAside);
        }
        // Each attempt at a first base backup has a timeline of its own. This process has given its earlier ones up.
        if matches!(place, Place::Timeline(_)) {
            self.lines
                .retain(|line| line.writer != leader.process || line.timeline().is_none() || line.reached.is_some());
        }
        let chosen = leader.origin.chosen.clone();
        self.lines.push(Line { chosen, ..Line::new(leader.cluster.clone(), place.clone()) });
        self.lines.len() - 1
    }

    /// Notes that `place` has the entries of `leader` up to `last`.
    pub(crate) fn confirm(&mut self, leader: &Leader, place: &Place, last: EntryId) -> Result<bool, Forked> {
        // The announcement may have been lost since.
        let is_announced = self.own_line(leader, place)?.is_some_and(|at| self.lines[at].status != Status::Closed);
        let mut is_due = !is_announced && self.announce(leader, place, last.index)?;
        let at = self.position(&leader.cluster, place).expect("it is announced");
        let line = &mut self.lines[at];
        let before = line.uploaded();
        is_due |= line.reached.is_none();
        line.reached = line.reached.max(Some(last));
        line.found = Some(Found { last, sha256: None });
        let now = line.uploaded();

        // Other leaders watch only the record. They must learn of the first write that they lack.
        let others = self.open().filter(|line| line.writer != leader.process).map(Line::announced);
        is_due |= others.into_iter().any(|other| other.contains(&before) && !other.contains(&now));
        if leader.role == Role::Current {
            let is_contained = |line: &&mut Line| {
                let is_own = line.cluster == leader.cluster && line.place == Place::Backups;
                line.status == Status::Open && !is_own && now.contains(&line.uploaded())
            };
            for line in self.lines[..at].iter_mut().rev().filter(is_contained).skip(PREDECESSORS_OPEN) {
                line.status = Status::Closed;
                let inherited = &mut line.history.inherited;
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
        let is_due = self.announce(leader, place, last.index)?;
        let at = self.position(&leader.cluster, place).expect("it is announced");
        let stamps = &mut self.lines[at].backups;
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
        self.lines[at].backups = vec![stamp.into()];
        self.number = self.number.max(number);
        Ok(true)
    }

    /// Whether `adopt` in the settings of `leader` is a new decision. Like `cluster`, it is stale once there is a successor.
    pub(crate) fn may_adopt(&self, leader: &Leader) -> bool {
        let is_successor = |line: &Line| line.history.inherited.of_run(&leader.history.log).is_some();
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
        // Without a line, the cluster would take this store for an unknown one again.
        if self.lines_of(&leader.cluster).next().is_none() {
            self.begin(leader, &Place::Backups);
        }
        for line in &mut self.lines {
            let is_own = line.cluster == leader.cluster && leader.writes.contains(&line.announced());
            line.status = if is_own { Status::Open } else { Status::SetAside };
        }
        self.began_anew.clear();
    }
}
