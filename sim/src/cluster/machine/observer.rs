//! Reports the events inside a node to the history.

use std::ops::RangeInclusive;

use rqlite::format_version::OLDEST;
use rqlite::raft::applied::Applied;
use rqlite::world::{Event, LeaseTerm, Look, Origin};
use tokio::runtime::Handle;

use super::{Machine, ProcessState};
use crate::checks::faults::Trouble;
use crate::checks::invariants::logs::Appended;
use crate::checks::invariants::metadata::Metadata;
use crate::checks::invariants::{fingerprints, format_versions, leases, members};
use crate::checks::operations::DatabaseState;
use crate::database::{images, incremental, ops};
use crate::random::Random;
use crate::world::chaos::Observer;
use crate::world::clock;
use crate::world::trace::{HASH_START, fold};

impl Machine {
    /// Runs the SQL of [`Machine::corrupt`] if that is due. Returns whether the node's data is deliberately corrupt.
    fn is_corrupted(&self, entry: &Look<'_>) -> bool {
        // Wait until no transaction is open. Otherwise a rollback of that transaction could revert the corruption.
        let sql = self.state().corrupting_sql.take_if(|_| entry.connection.is_autocommit());
        if let Some(sql) = sql {
            self.shared.trace.line(format_args!("{} is corrupted after {}", self.name, entry.index));
            let changed = self.disk.undisturbed(|| entry.connection.execute_batch(sql));
            changed.expect("the harness's own writes don't fail");
            self.state().is_corrupted = true;
        }
        self.state().is_corrupted
    }

    /// Checks the read lease of the node, which must be running.
    pub fn check_lease(&self) {
        let term = self.state().lease.as_ref().and_then(|(term, runtime)| {
            let _clock = runtime.enter();
            term()
        });
        let Some(term) = term else { return };
        let mut history = self.shared.history();
        history.lease(&self.name, term);
        history.record_check(leases::check_kept(&self.name, term, self.state().given_up));
    }

    /// Records which format versions the new process knows.
    pub(super) fn record_program(&self) {
        let mut history = self.shared.history();
        let known = &mut history.members.of(&self.name).format_version;
        *known = self.known_format_version(&self.state()).max(*known);
    }

    /// Returns the highest format version that the node's process knows. Before its upgrade, that is the version of the
    /// previous release.
    fn known_format_version(&self, state: &ProcessState) -> u32 {
        if self.options.cluster.begins_old && !state.is_upgraded { OLDEST } else { self.options.version.format }
    }
}

impl Observer for Machine {
    fn applied(&self, entry: &Look<'_>) {
        if entry.index.is_multiple_of(16) {
            // Give each node a page cache of a different size, so that SQLite spills pages at different times on each
            // node. This must not change any result.
            let pages = Random::new(self.options.seed).fork(&self.name).fork("cache").between(5, 2_000);
            let _ = entry.connection.query_row(&format!("PRAGMA cache_size={pages}"), [], |_| Ok(()));
        }
        let index = entry.index;
        let connection = entry.connection;
        let is_corrupted = self.is_corrupted(entry);
        // These reads are the harness's and not the node's. They must therefore not hit injected faults, and only their
        // result is traced.
        let read = self.disk.undisturbed(|| {
            let mut history = self.shared.history();
            let member = history.members.of(&self.name);
            member.applied = member.applied.max(index);
            member.has_entries = true;
            history.loading.extend(entry.open_load.map(|_| index));
            let mark = ops::mark(connection)?;
            let new = ops::newest(connection, mark, |op| history.is_new(op))?;
            if is_corrupted {
                history.reached.tally("replay: an index has one state", true);
                history.apply_operations(&self.name, index, &new, mark, None);
                return Ok(None);
            }
            let state = DatabaseState { content: incremental::of(connection, index)?, mark };
            if new.is_empty() && history.is_unexplained(index, state) {
                history.record_change(index, images::copy_of(connection)?.into());
            }
            for (op, operation) in new.iter().filter_map(|op| history.operations().by_id.get_key_value(op)) {
                self.shared.trace.line(format_args!("{} operation {op} at {index}: {}", self.name, operation.work));
            }
            history.apply(&self.name, index, &new, state);
            Ok::<_, rusqlite::Error>(Some(state.content))
        });
        let content = match read {
            Ok(Some(content)) => content,
            Err(error) if !is_corrupted && !self.has_damaged_checksums() => {
                panic!("the database can't be read after index {index}: {error}")
            }
            _ => return,
        };
        self.shared.trace.line(format_args!("{} applied {index} {:016x}", self.name, content.hash));
        let metadata = Applied::decode(&(entry.state)()).expect("a node can read what it writes");
        let mut history = self.shared.history();
        history.cluster_ids.insert(metadata.cluster_id.to_string());
        history.applied_at.entry(index).or_insert(clock::elapsed());
        history.record_metadata(&self.name, index, Metadata::of(&metadata, entry.open_load));
        let mut state = self.state();
        if index > state.applied {
            let has_changed = metadata.last_change.is_some_and(|id| id.index == index);
            // Check only entries that this node has applied itself. A database that it has received from another node
            // may have been computed by another SQLite.
            if entry.origin == Origin::Applied {
                let result = fingerprints::check(has_changed, state.is_upgraded, &metadata.fingerprint);
                history.judge("fingerprints: only the required SQLite writes", index <= state.recomputes_until, result);
            }
            let result = format_versions::check(self.known_format_version(&state), metadata.format_version);
            history.check("format versions: the node knows the entry's", result);
            state.applied = index;
            if std::mem::take(&mut state.was_full) {
                history.reached.note(Event::AppliedAgainAfterFullDisk);
            }
        }
        let result = history.members.check(metadata);
        history.check("members: they are ready for a change", result);
    }

    fn restored(&self, entry: &Look<'_>) {
        if self.options.has_flag("-follow") {
            self.is_corrupted(entry);
        }
    }

    fn reached(&self, event: Event) {
        self.shared.trace.line(format_args!("{} reached {event}", self.name));
        let is_damage = matches!(event, Event::DamageFound | Event::DatabaseAbandoned);
        let has_wrong_bytes = is_damage && self.has_had(Trouble::WrongBytes, clock::elapsed());
        let mut history = self.shared.history();
        history.reached.note(event);
        let mut state = self.state();
        match event {
            Event::SqliteUpgradeEntriesRecomputed => state.recomputes_until = state.last_appended,
            Event::SnapshotBegun => state.snapshots_begun += 1,
            Event::SnapshotInstalled => {
                state.is_corrupted = false;
                state.corruptions.replace_database(self.disk.corruptions());
                history.snapshots.push((self.name.clone(), state.applied));
                if std::mem::take(&mut state.snapshots_begun) > 1 {
                    history.reached.note(Event::SnapshotInstalledAfterInterruption);
                }
            }
            Event::LogPurgedPastArchive if self.disk.is_limited() => {
                history.reached.note(Event::ArchiveGivenUpOnFullDisk);
            }
            Event::LeaseGivenUp => state.given_up = state.elected.1,
            Event::MemberTakenForDead => {
                let reap = self.options.reap_timeout();
                let led = clock::elapsed() - state.elected.0;
                history.check("members: reaping waits", members::check_reaping(&self.name, led, reap));
            }
            Event::AttestationFoundWrongData if !state.is_corrupted => {
                history.record_violation(format!("attestation: {} gives up data that is right", self.name));
            }
            _ if is_damage && !has_wrong_bytes => {
                history.record_violation(format!("checksums: {} finds damage on a sound disk", self.name));
            }
            _ => {}
        }
    }

    fn appended(&self, index: u64, term: u64, previous_term: Option<u64>, command: &[u8]) {
        let payload = fold(HASH_START, command);
        self.state().last_appended = index;
        self.shared.history().append(&self.name, Appended { index, term, previous_term, payload }, command);
    }

    fn committed_members(&self, index: u64, ids: &[&str]) {
        self.shared.history().members.commit(index, ids.iter().copied());
    }

    fn logged(&self, next: RangeInclusive<u64>) {
        self.check_log(next);
    }

    fn opened(&self, lease: LeaseTerm) {
        self.state().lease = Some((lease, Handle::current()));
        self.shared.history().members.of(&self.name).is_to_recover = false;
    }

    fn engine(&self, real: String) -> String {
        let real =
            real + &self.options.version.extensions.map_or(String::new(), |sum| format!(" extensions {sum:08x}"));
        fingerprints::fingerprint(real, self.state().is_upgraded)
    }

    fn level(&self, _real: u32) -> u32 {
        self.known_format_version(&self.state())
    }

    fn leads(&self, term: u64) {
        self.shared.trace.line(format_args!("{} leads in term {term}", self.name));
        self.state().elected = (clock::elapsed(), term);
        self.shared.history().lead(term, &self.name, clock::elapsed());
    }
}
