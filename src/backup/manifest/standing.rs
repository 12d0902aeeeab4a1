//! The rules by which a line becomes current, or a rival. Each leader applies them to its own line whenever it reads
//! the manifest.
//!
//! The successor of a lost cluster and a test copy of a running one look the same when they begin. What tells them
//! apart is which of the two clusters is still running later. The manifest records that without comparing clocks. A
//! rival keeps making a *claim*, by setting its standing to `Claiming`, and the current cluster keeps *answering*, by
//! setting it to `Answered`. If a claim is still open after a disaster, the rival may have been running last.
//!
//! ```text
//! new line ─┬─ continues the end of the current one, or owns the prefix ─► Current ─► Former
//!           └─ otherwise ─► Claiming ◄──► Answered
//!                              └─ no sign of the current cluster for a while ─► Outlived
//! ```

use super::{Line, Manifest, Standing};
use crate::prefix::process_of;

/// What a leader knows about its own line.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Evidence {
    /// The line is new, and has all the writes that the current line has.
    pub continues_current: bool,
    /// This cluster holds the ownership heartbeat.
    pub owns_prefix: bool,
    /// This cluster has seen the heartbeat of another one change.
    pub has_seen_owner: bool,
    /// For a while, neither an answer nor a heartbeat has come from the current cluster.
    pub has_outlived: bool,
    /// The leader's clock, in milliseconds since 1970.
    pub now_ms: u64,
}

impl Manifest {
    /// Updates the standings for the leader of the line at `own`.
    pub(super) fn take_stand(&mut self, mut own: usize, evidence: Evidence) {
        self.lines[own].has_owned |= evidence.owns_prefix;
        self.lines[own].may_be_successor &= !evidence.owns_prefix;
        let was_current = self.lines[own].standing == Standing::Current;
        if was_current && !self.lines[own].has_owned && evidence.has_seen_owner {
            self.give_back(own);
        }
        if self.lines[own].standing != Standing::Current && self.may_lead(own, evidence) {
            own = self.make_current(own, evidence.now_ms);
        }
        if self.lines[own].standing == Standing::Current {
            self.answer_claims(own, was_current, evidence.now_ms);
        } else {
            let line = &mut self.lines[own];
            line.standing = if evidence.has_outlived { Standing::Outlived } else { Standing::Claiming };
            line.ran_beside |= evidence.has_seen_owner;
        }
    }

    /// Notes that `cluster` is running, as the given `process`. If other lines have followed that cluster, and the same
    /// process was already running when they began, they are test copies. Otherwise the cluster was down in between,
    /// and they may have been meant to replace it.
    pub(super) fn note_running(&mut self, cluster: &str, process: &str) {
        let Some(at) = self.last_of(cluster) else { return };
        if self.lines[at].standing == Standing::Former && self.lines[at].writer != process {
            for later in self.lines[at + 1..].iter_mut().filter(|later| later.was_current && !later.has_owned) {
                later.may_be_successor |= process_of(&later.heartbeat) != process;
            }
        }
    }

    /// Takes into account that `owner` has written the ownership heartbeat, with this `nonce`. If the nonce has changed
    /// since the current line began, the owner is still running, even if it hasn't read the manifest since. The owner's
    /// line then becomes current again.
    pub(crate) fn heed_heartbeat(&mut self, owner: &str, nonce: &str) {
        let Some(at) = self.lines.iter().position(|line| line.standing == Standing::Current) else { return };
        let Line { cluster, heartbeat, has_owned, .. } = &self.lines[at];
        if !has_owned && cluster != owner && !heartbeat.is_empty() && heartbeat != nonce {
            self.note_running(owner, process_of(nonce));
            self.give_back(at);
            self.lines[at].ran_beside = true;
        }
    }

    fn may_lead(&self, own: usize, evidence: Evidence) -> bool {
        let line = &self.lines[own];
        // A cluster that was wrongly considered lost becomes current again, unless one of its successors has taken over
        // the prefix.
        let mut successors = self.lines[own + 1..].iter().filter(|later| later.was_current);
        let is_back = line.was_current && successors.all(|later| later.cluster != line.cluster && !later.has_owned);
        let continues = evidence.continues_current && !evidence.has_seen_owner;
        self.current().is_none() || evidence.owns_prefix || continues || is_back
    }

    /// Makes the predecessor of the line at `own` current again, because it is still running. The predecessor may be
    /// unable to write the manifest itself.
    fn give_back(&mut self, own: usize) {
        if let Some(owner) =
            self.lines[..own].iter().rposition(|line| line.has_owned && line.standing == Standing::Former)
        {
            self.make_current(owner, 0);
        }
    }

    /// Makes the line at `own` current, and returns its new position.
    fn make_current(&mut self, mut own: usize, now_ms: u64) -> usize {
        if self.lines[own].was_current {
            // The lines that have followed this line weren't its successors after all, so they become rivals.
            for later in self.lines[own + 1..].iter_mut().filter(|later| later.was_current) {
                later.was_current = false;
                later.standing = Standing::Claiming;
            }
        } else {
            let line = self.lines.remove(own);
            self.lines.push(line);
            own = self.lines.len() - 1;
        }
        for line in self.lines.iter_mut().filter(|line| line.standing == Standing::Current) {
            line.standing = Standing::Former;
            line.ended_ms = now_ms;
        }
        self.lines[own].standing = Standing::Current;
        self.lines[own].was_current = true;
        own
    }

    fn answer_claims(&mut self, own: usize, was_current: bool, now_ms: u64) {
        let cluster = self.lines[own].cluster.clone();
        // Two copies of a whole cluster both own the prefix, and take turns at being current. A copy that has only just
        // become current must not answer the other's claim, or a recovery wouldn't notice the conflict.
        let is_twin = |line: &Line| !was_current && line.cluster == cluster && line.has_owned;
        for line in self.lines.iter_mut().filter(|line| line.is_claiming()) {
            line.ran_beside = !is_twin(line);
            if line.ran_beside {
                line.standing = Standing::Answered;
                line.ended_ms = now_ms;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Standing::{Answered, Claiming, Current, Former, Outlived};
    use super::*;

    const NOTHING: Evidence = Evidence {
        continues_current: false,
        owns_prefix: false,
        has_seen_owner: false,
        has_outlived: false,
        now_ms: 1,
    };
    const OWNER: Evidence = Evidence { owns_prefix: true, ..NOTHING };
    const CONTINUES: Evidence = Evidence { continues_current: true, ..NOTHING };

    /// Runs `steps`. Each has the name of a line (a letter for the cluster and a digit for the timeline) and its
    /// leader's evidence. Returns the standings, sorted by these names.
    fn play(steps: &[(&str, Evidence)]) -> Vec<Standing> {
        let mut manifest = Manifest::default();
        for (name, evidence) in steps {
            let (cluster, timeline) = name.split_at(1);
            let own = manifest.position(cluster, timeline).unwrap_or_else(|| {
                manifest.lines.push(Line { cluster: cluster.into(), timeline: timeline.into(), ..Line::default() });
                manifest.lines.len() - 1
            });
            manifest.take_stand(own, *evidence);
            assert_eq!(manifest.lines.iter().filter(|line| line.standing == Current).count(), 1);
        }
        manifest.lines.sort_by_key(Line::path);
        manifest.lines.iter().map(|line| line.standing).collect()
    }

    #[test]
    fn a_successor_is_current_until_its_predecessor_turns_out_to_be_running() {
        assert_eq!(play(&[("a1", OWNER), ("b1", CONTINUES), ("c1", CONTINUES)]), [Former, Former, Current]);
        assert_eq!(play(&[("a1", OWNER), ("b1", CONTINUES), ("a1", NOTHING)]), [Current, Answered]);
        let has_seen_owner = Evidence { has_seen_owner: true, ..NOTHING };
        assert_eq!(play(&[("a1", OWNER), ("b1", CONTINUES), ("b1", has_seen_owner)]), [Current, Claiming]);
        // The predecessor comes back too late: its successor owns the prefix already.
        assert_eq!(play(&[("a1", OWNER), ("b1", CONTINUES), ("b1", OWNER), ("a1", NOTHING)]), [Claiming, Current]);
    }

    #[test]
    fn the_claim_of_the_cluster_that_ran_last_stays_open() {
        let beside = [("a1", OWNER), ("b1", NOTHING), ("a1", OWNER)];
        assert_eq!(play(&beside), [Current, Answered]);
        assert_eq!(play(&[&beside[..], &[("b1", NOTHING)]].concat()), [Current, Claiming]);
        let outlived = ("b1", Evidence { has_outlived: true, ..NOTHING });
        assert_eq!(play(&[&beside[..], &[outlived]].concat()), [Current, Outlived]);
        assert_eq!(play(&[&beside[..], &[outlived, ("b1", OWNER)]].concat()), [Former, Current]);
    }

    #[test]
    fn a_line_is_a_copy_only_if_its_predecessor_was_running_all_the_time() {
        let nonce = |process: &str, count: u64| format!("{process}{count:016x}");
        for (now, standing, is_contested) in
            [(nonce("p", 1), Current, false), (nonce("p", 2), Claiming, false), (nonce("q", 2), Claiming, true)]
        {
            let line = |cluster: &str| Line { cluster: cluster.into(), ..Line::default() };
            let mut manifest = Manifest { lines: vec![line("a")], ..Manifest::default() };
            manifest.take_stand(0, OWNER);
            manifest.lines.push(Line { heartbeat: nonce("p", 1), ..line("b") });
            manifest.take_stand(1, CONTINUES);
            manifest.heed_heartbeat("a", &now);
            assert_eq!(
                (manifest.lines[1].standing, manifest.contesting().is_some()),
                (standing, is_contested),
                "{now}"
            );
        }
    }

    #[test]
    fn a_copy_of_a_disk_replaces_its_original_only_as_the_owner() {
        assert_eq!(play(&[("a1", OWNER), ("a2", NOTHING)]), [Current, Claiming]);
        assert_eq!(play(&[("a1", OWNER), ("a2", CONTINUES), ("a1", NOTHING)]), [Claiming, Current]);
        assert_eq!(play(&[("a1", OWNER), ("a2", OWNER), ("a1", OWNER)]), [Current, Claiming]);
    }
}
