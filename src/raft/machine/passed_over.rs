//! The state of a node whose SQLite isn't the one that the cluster requires. Such a node might compute different
//! results than the other nodes, so it must not apply entries with SQL (`docs/design/hazards.md#h16`). It skips those
//! entries, which the code calls *passing over* them. The node still votes and stores the log. Once the cluster
//! requires this node's SQLite, the node gets the database of a node that has applied everything, and continues from
//! there:
//!
//! ```text
//!  applying ── an entry with SQL, and another SQLite ──► passing over ── database of another node ──► catching up ─┐
//!     ▲                                                                                                            │
//!     └────────────────────────────────────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! Raft counts a skipped entry as applied. The database still records the last entry that was really applied, so a
//! restart with the old SQLite simply continues after that entry.
//!
//! If no member has the old SQLite any more, no node could ever apply the skipped entries. The leader then writes the
//! entry `Recompute`, which chooses one node. The chosen node applies the entries with the new SQLite, and the other
//! nodes copy its database.
//!
//! The same mechanism repairs nodes whose data is wrong, which the entry `Distrust` names
//! (`docs/design/attestation.md`). When such a node gets another node's database, it keeps its old database for
//! analysis. A node that has [abandoned](super::abandoned) a damaged database does the same. A node that has missed the file
//! of a [recovery](crate::restoring) waits in the same way.

use std::ops::RangeInclusive;
use std::path::Path;

use openraft::EntryPayload;
use prost::Message;

use super::{Machine, Response};
use crate::applied::Applied;
use crate::observed::DatabaseCondition;
use crate::restoring::AttemptFiles;
use crate::types::{Entry, LogId};
use rqlite_base::world::Event;
use rqlite_db::command::{self, Command, Kind, Recompute, Settings};
use rqlite_db::database::Fault;
use rqlite_db::fingerprint::extensions;

/// The skipped entries: those after the last applied entry, up to `last`.
#[derive(Debug)]
pub(crate) struct PassedOver {
    last: LogId,
    phase: Phase,
    /// Fingerprint of the SQLite that the log requires at `last`.
    pub required: String,
    /// Name of the data directory of the node that `Recompute` has chosen; empty if no node was chosen.
    pub chosen: String,
    /// Whether this node's data is wrong.
    is_distrusted: bool,
    /// Whether this node has stopped at a recovery whose file it has missed. No SQLite can compute that file.
    pub lacks_file: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// This node needs the database of another node.
    Waiting,
    /// The database has arrived, or this node was chosen to recompute. The remaining skipped entries can be applied.
    CatchingUp,
    /// Some of the remaining skipped entries are being applied right now.
    Applying,
}

impl PassedOver {
    fn new(last: LogId, applied: &Applied, is_distrusted: bool) -> Self {
        Self {
            last,
            phase: Phase::Waiting,
            required: applied.fingerprint.clone(),
            chosen: String::new(),
            is_distrusted,
            lacks_file: false,
        }
    }
}

impl Machine {
    pub(super) fn condition(&self) -> DatabaseCondition {
        match (&self.passed_over, self.abandoned) {
            (Some(PassedOver { is_distrusted: true, .. }), _) => DatabaseCondition::Distrusted,
            (over, Some(it)) => DatabaseCondition::Abandoned { lacks_writes: it.lacks_writes || over.is_some() },
            (Some(_), None) => DatabaseCondition::Behind,
            (None, None) => DatabaseCondition::Current,
        }
    }

    /// If the first of `entries` must not be applied, skips all of them, and returns an answer for each.
    pub(super) fn pass_over(&mut self, entries: &[(Entry, bool)]) -> Option<Vec<Response>> {
        let first = &entries.first()?.0;
        let last = entries.last()?.0.log_id;
        let is_over = match &mut self.passed_over {
            Some(PassedOver { phase: Phase::Applying, .. }) | None => !self.may_apply(first),
            Some(passed_over) => {
                passed_over.last = last;
                true
            }
        };
        if !is_over {
            return None;
        }
        let is_restore = || matches!(kind(first), Some(Kind::Restore(_)));
        match &mut self.passed_over {
            // While catching up, this node has reached another switch of the cluster's SQLite, and has to wait for a
            // database again.
            Some(passed_over) if passed_over.phase == Phase::Applying => {
                passed_over.phase = Phase::Waiting;
                passed_over.lacks_file = is_restore();
            }
            Some(_) => {}
            none => {
                let is_distrusted = matches!(kind(first), Some(Kind::Distrust(_)));
                *none = Some(PassedOver {
                    lacks_file: is_restore(),
                    ..PassedOver::new(last, &self.applied, is_distrusted)
                });
                if is_distrusted {
                    self.world.chaos.note(Event::AttestationFoundWrongData);
                    tracing::error!(
                        "not ready: the data of this node is wrong, at or before log entry {}. The leader answers \
                         its requests until it has taken over the database of another node",
                        first.log_id.index
                    );
                } else if is_restore() {
                    // What is left of earlier attempts would take the space that the database needs.
                    AttemptFiles::all(&self.world.disk, &self.paths).remove();
                    tracing::info!("this node has missed the recovered database, and waits for that of the leader");
                } else {
                    self.world.chaos.note(Event::SqliteUpgradeEntriesPassedOver);
                    tracing::warn!(
                        "the cluster requires another SQLite or other options ({}; here: {}). This node keeps the log, but \
                         doesn't apply it until most voters have the same SQLite as this node",
                        self.applied.fingerprint,
                        self.fingerprint
                    );
                }
            }
        }
        self.track_requirements(entries);
        Some(vec![Response::PassedOver; entries.len()])
    }

    /// Tracks which SQLite and which format version the cluster requires, according to the skipped entries. This node
    /// may be elected, and then decides who may join.
    fn track_requirements(&mut self, entries: &[(Entry, bool)]) {
        for (entry, _) in entries {
            match kind(entry) {
                Some(Kind::Settings(Settings { fingerprint, format_version, .. })) => {
                    if let Some(fingerprint) = fingerprint {
                        self.passed_over.as_mut().expect("entries are being passed over").required = fingerprint;
                    }
                    if let Some(format_version) = format_version {
                        self.cluster.raise_format_version(format_version);
                    }
                }
                Some(Kind::Recompute(recompute)) => self.choose(entry.log_id.index, recompute),
                _ => {}
            }
        }
        self.observe(None);
    }

    /// Begins to apply the entries up to `index` with this node's SQLite, if `recompute` chooses this node.
    fn choose(&mut self, index: u64, recompute: Recompute) {
        self.cluster.raise_format_version(recompute.format_version);
        let is_chosen = self.is_chosen(&recompute);
        let first = self.last_index().map_or(0, |index| index + 1);
        let passed_over = self.passed_over.as_mut().expect("entries are being passed over");
        passed_over.phase = if is_chosen { Phase::CatchingUp } else { Phase::Waiting };
        passed_over.required = recompute.fingerprint;
        passed_over.chosen = recompute.instance;
        if is_chosen {
            self.recomputes_until = index;
            self.world.chaos.note(Event::SqliteUpgradeEntriesRecomputed);
            tracing::warn!(
                "no member has the SQLite that the log entries {first} to {} belong to ({}). This node applies them with its \
                 own, and the others take over its database",
                index - 1,
                self.applied.fingerprint
            );
        }
    }

    /// Whether `recompute` chooses this node. A machine without an instance name is replaying the log archive. Such a
    /// machine can't get a database from another node, so it always counts as chosen.
    fn is_chosen(&self, recompute: &Recompute) -> bool {
        self.instance.is_empty() || recompute.instance == self.instance && recompute.fingerprint == self.fingerprint
    }

    /// Whether this node may apply `entry`, because it would compute the same result as the other nodes. Entries
    /// without SQL have the same effect everywhere. But a node with the wrong SQLite doesn't begin a load either,
    /// because it could make no checkpoint until the load ends.
    pub(super) fn may_apply(&self, entry: &Entry) -> bool {
        let EntryPayload::Normal(payload) = &entry.payload else { return true };
        if self.is_standby() {
            // Like a recovery, it has no other node to get the database from, and so uses the SQLite that it has.
            return true;
        }
        let index = entry.log_id.index;
        let agreed = &self.applied.fingerprint;
        // A replay may pass an upgrade of SQLite. Nobody compares its results, but it needs the same extensions.
        let is_replayed = || self.request_file.is_none() && extensions(agreed) == extensions(&self.fingerprint);
        let is_ours =
            agreed.is_empty() || *agreed == self.fingerprint || index <= self.recomputes_until || is_replayed();
        if (is_ours || self.applied.skipped.contains(&index)) && !command::chooses_database(&payload.0) {
            return true;
        }
        match kind(entry) {
            // From this entry on, only the database of the chosen node counts. That node may have been lost, and a
            // later `Recompute` may have chosen this node instead. This node then applies everything before that later
            // entry, including the earlier `Recompute`.
            Some(Kind::Recompute(recompute)) => index <= self.recomputes_until || self.is_chosen(&recompute),
            Some(Kind::Restore(restore)) => !self.lacks_file(&restore),
            Some(Kind::Distrust(distrust)) => !distrust.instances.contains(&self.instance),
            Some(Kind::Execute(_) | Kind::Request(_) | Kind::Transaction(_) | Kind::Vacuum(_) | Kind::Undo(_)) => false,
            kind => !matches!(kind, Some(Kind::LoadBegin(_) | Kind::LoadCommit(_))),
        }
    }

    /// Whether this node needs another node's database, and could use the database whose state is `applied`.
    pub(crate) fn needs(&self, applied: &Applied) -> bool {
        (self.is_in(Phase::Waiting) || self.abandoned.is_some())
            && applied.fingerprint == self.fingerprint
            && self.is_newer(applied)
    }

    /// Replaces the database with that of another node; see [`Machine::install`]. Does nothing if this node no longer
    /// needs that database.
    pub(crate) fn take_over(&mut self, staged: &Path, changes: Option<&Path>, applied: Applied) -> Result<(), Fault> {
        if self.needs(&applied) {
            if let Some(last) = self.applied.last_applied.filter(|_| self.passed_over.is_none()) {
                // The node has abandoned its database, but `last_applied` has kept advancing. The new database may end
                // at an earlier entry, so the entries after that one count as skipped, and are applied again.
                self.passed_over = Some(PassedOver::new(last, &self.applied, false));
            }
            self.install_files(staged, changes, applied)?;
            tracing::info!("replaced this node's database with that of another node");
            self.world.chaos.note(Event::SqliteUpgradeDatabaseReceived);
            self.enter_phase(Phase::CatchingUp);
        }
        Ok(())
    }

    /// Returns the indexes of the entries that are still to be applied after [`Machine::take_over`].
    pub fn missing(&self) -> Option<RangeInclusive<u64>> {
        let PassedOver { last, .. } = self.passed_over.as_ref().filter(|over| over.phase != Phase::Waiting)?;
        Some(self.last_index().map_or(0, |index| index + 1)..=last.index)
    }

    /// Applies the next of the [missing](Machine::missing) entries. Does nothing if `entries` aren't the next ones.
    /// That happens if the node has got another database since the entries were read, or has to begin again.
    pub fn apply_missing(&mut self, mut entries: &[(Entry, bool)]) -> Result<(), Fault> {
        let next = self.missing().map(|missing| *missing.start());
        if next.is_none() || next != entries.first().map(|(entry, _)| entry.log_id.index) {
            return Ok(());
        }
        self.enter_phase(Phase::Applying);
        while !entries.is_empty() && self.is_in(Phase::Applying) {
            entries = &entries[self.apply_some(entries)?.len()..];
        }
        if self.is_in(Phase::Applying) {
            self.enter_phase(Phase::CatchingUp);
        }
        Ok(())
    }

    fn is_in(&self, phase: Phase) -> bool {
        self.passed_over.as_ref().is_some_and(|over| over.phase == phase)
    }

    /// Enters `phase`, or returns to normal operation if no entries are missing any more.
    fn enter_phase(&mut self, phase: Phase) {
        let Some(passed_over) = &mut self.passed_over else { return };
        passed_over.phase = phase;
        if Some(passed_over.last) <= self.applied.last_applied {
            self.passed_over = None;
            tracing::debug!("this node applies the log again");
            self.observe(None);
        }
    }
}

/// Returns what the command of `entry` does; `None` if there is no command, or if it can't be decoded.
fn kind(entry: &Entry) -> Option<Kind> {
    let EntryPayload::Normal(payload) = &entry.payload else { return None };
    Command::decode(payload.0.clone()).ok()?.kind
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::fixture::{entry, execute, machine};
    use rqlite_base::format_version::LATEST;

    #[test]
    fn a_node_that_is_chosen_after_another_applies_everything() {
        let (mut machine, _directory) = machine();
        machine.set_instance("ours");
        let fingerprint = machine.fingerprint.clone();
        let choose = |instance: &str| {
            Kind::Recompute(Recompute {
                fingerprint: fingerprint.clone(),
                instance: instance.into(),
                ..Recompute::default()
            })
        };
        let old = Settings { fingerprint: Some("old".into()), ..Settings::default() };
        let kinds = [
            Kind::Settings(old),
            execute("CREATE TABLE t(v)"),
            choose("gone"),
            execute("INSERT INTO t VALUES (1)"),
            choose("ours"),
        ];
        let entries: Vec<_> = (1..).zip(kinds).map(|(index, kind)| (entry(index, kind), false)).collect();
        assert_eq!(machine.apply_some(&entries[..1]).unwrap(), [Response::Done]);
        assert_eq!(machine.apply_some(&entries[1..]).unwrap(), vec![Response::PassedOver; 4]);
        assert_eq!(machine.missing(), Some(2..=5));
        machine.apply_missing(&entries[1..]).unwrap();
        assert!(machine.passed_over.is_none());
        assert_eq!(machine.last_index(), Some(5));
    }

    #[test]
    fn a_replay_applies_the_entries_of_another_sqlite_unless_it_lacks_their_extensions() {
        for (fingerprint, is_applied) in [("old", true), ("old extensions 0badcafe", false)] {
            let (mut machine, _directory) = machine();
            machine.request_file = None;
            let old = Settings { fingerprint: Some(fingerprint.into()), ..Settings::default() };
            machine.apply(entry(1, Kind::Settings(old)), false).unwrap();
            let response = machine.apply(entry(2, execute("CREATE TABLE t(v)")), false).unwrap();
            assert_eq!(response != Response::PassedOver, is_applied, "{fingerprint}");
        }
    }

    #[test]
    fn a_skipped_entry_raises_the_format_version_that_other_nodes_must_know() {
        let (mut machine, _directory) = machine();
        let other = Settings { fingerprint: Some("other".into()), ..Settings::default() };
        machine.apply(entry(1, Kind::Settings(other)), false).unwrap();
        machine.apply(entry(2, execute("CREATE TABLE t(v)")), false).unwrap();
        let raise = Settings { format_version: Some(LATEST), ..Settings::default() };
        assert_eq!(machine.apply(entry(3, Kind::Settings(raise)), false).unwrap(), Response::PassedOver);
        let identity = rqlite_peer::identity::Identity::new(Default::default(), machine.cluster().clone());
        assert_eq!(identity.hello().cluster_level, LATEST);
    }

    #[test]
    fn a_replay_goes_on_after_a_choice() {
        let (mut machine, _directory) = machine();
        let fingerprint = machine.fingerprint.clone();
        let instance = "a node".into();
        let recompute = Kind::Recompute(Recompute { fingerprint, instance, ..Recompute::default() });
        assert_eq!(machine.apply(entry(1, recompute), false).unwrap(), Response::Done);
        assert!(matches!(machine.apply(entry(2, execute("CREATE TABLE t(v)")), false), Ok(Response::Executed(_))));
    }

    #[test]
    fn the_file_of_a_recovery_is_awaited_unless_something_was_written() {
        let restore = || Kind::Restore(command::Restore::default());
        let (mut unwritten, _directory) = machine();
        assert_eq!(unwritten.apply(entry(1, restore()), false).unwrap(), Response::PassedOver);
        let (mut written, _directory) = machine();
        written.apply(entry(1, execute("CREATE TABLE t(v)")), false).unwrap();
        assert_eq!(
            written.apply(entry(2, restore()), false).unwrap(),
            Response::Refused(crate::machine::Refusal::Changed)
        );
    }
}
