//! Applies entries in batches. The requests of a batch share one SQLite transaction where that makes no visible
//! difference. `src/db/writes/shared.rs` explains how they share, and when such a *shared transaction* has to be
//! rolled back.
//!
//! After a rollback, this module also reverts what the requests have changed in the replicated state, and applies the
//! requests again. The entry that caused the rollback then runs in a transaction of its own, and the entries before it
//! share a transaction.
//!
//! No answer is sent before the entry's transaction is committed. Each node forms different batches, so batching must
//! not influence any result.

use std::time::Duration;

use openraft::EntryPayload;
use prost::Message;
use tokio::time::Instant;

use super::{Machine, Response};
use crate::activity::Activity;
use crate::applied::Times;
use crate::attestation::{Digest, IndexedDigest, after_entry};
use crate::outcomes::Outcome;
use crate::runs::{self, Runs};
use crate::types::{Entry, LogId, StoredMembership};
use rqlite_base::world::{Origin, UnixTime};
use rqlite_db::changes::Removed;
use rqlite_db::checksums;
use rqlite_db::command::{Command, Kind};
use rqlite_db::database::Fault;
use rqlite_db::execute::Executed;
use rqlite_db::growth;

/// Limits on the duration of a batch, and on the bytes of rows in its answers. The limits are small because all answers
/// of a batch wait for its commit.
const BATCH_TIME: Duration = Duration::from_millis(1);
const BATCH_BYTES: usize = 1 << 20;

/// The entries of a shared transaction that was rolled back.
#[derive(Clone, Copy)]
pub(super) struct RolledBack {
    first: u64,
    /// The entry that was being applied at the rollback, or the entry after the batch if the commit has failed.
    cause: u64,
    /// Whether a transaction that began with the same entry was rolled back before. In that case it is unknown which
    /// entry is the cause.
    is_repeated: bool,
}

impl RolledBack {
    /// Whether the entry at `index` must have a transaction of its own. After the first rollback only the cause runs
    /// alone, and after a second rollback all earlier entries do too. An entry therefore runs at most three times, and
    /// a client whose writes keep failing doesn't prevent other clients' writes from sharing.
    fn singles_out(self, index: u64) -> bool {
        index == self.cause || self.is_repeated && index < self.cause
    }
}

/// A batch that is being applied.
#[derive(Default)]
struct Batch {
    responses: Vec<Response>,
    /// The digest after each entry, if the cluster keeps one.
    marks: Vec<IndexedDigest>,
    /// The last entry that held a command, and when it was proposed.
    last_command: Option<(LogId, UnixTime)>,
    /// Whether an entry was anything but a client's statements or a strong read.
    has_rare_entry: bool,
    committed: Committed,
}

/// The state that is restored if the shared transaction is rolled back.
#[derive(Clone, Default)]
struct Committed {
    responses: usize,
    last_command: Option<(LogId, UnixTime)>,
    last_applied: Option<LogId>,
    last_change: Option<LogId>,
    time_ms: u64,
    digest: Option<Digest>,
    runs: Runs,
    times: Times,
    activity: Activity,
}

impl Machine {
    /// Applies one entry. `wants_rows` says whether a client waits for the answer.
    pub fn apply(&mut self, entry: Entry, wants_rows: bool) -> Result<Response, Fault> {
        let entries = [(entry, wants_rows)];
        loop {
            // A single entry shares no transaction, so nothing is rolled back. The answer is missing only if the entry
            // has hit a damaged page, and the next round then skips the entry.
            if let Some(response) = self.apply_some(&entries)?.pop() {
                return Ok(response);
            }
        }
    }

    /// Applies the first of `entries` and as many more as fit into a batch. Returns an answer for each applied entry.
    /// The result may be empty if a shared transaction was rolled back, or if the database was found damaged. The
    /// caller then calls again with the remaining entries.
    pub fn apply_some(&mut self, mut entries: &[(Entry, bool)]) -> Result<Vec<Response>, Fault> {
        if let Some(responses) = self.unless_faulted(|machine| Ok(machine.pass_over(entries)))? {
            return Ok(responses);
        }
        if let Some(attempt) = &self.attempt
            && !self.is_standby()
        {
            let first = entries[0].0.log_id.index;
            if attempt.is_suspect(first) {
                entries = &entries[..1];
            }
            attempt.begin(first, first + entries.len() as u64 - 1);
        }
        let was_written = self.applied.last_change.is_some();
        let mut batch = Batch::default();
        let applied = self.unless_faulted(|machine| {
            checksums::forget_met_damage();
            match machine.apply_batch(entries, &mut batch) {
                Ok(true) => {}
                Ok(false) => machine.roll_back(&mut batch),
                Err(_) if machine.has_failed_for_damage() => {
                    // Return to the last commit. The next call then skips the entries since that commit, because the
                    // database is abandoned.
                    machine.database.abandon();
                    machine.roll_back(&mut batch);
                    machine.abandon();
                }
                Err(fault) => return Err(fault),
            }
            machine.publish_changes()
        });
        let bytes = growth::end();
        self.wal_bytes += bytes;
        self.written += bytes;
        if let Some(attempt) = &mut self.attempt {
            // Clear the note after a fault too. This process then reports the entry itself, so the next start needs no
            // note.
            attempt.end(self.applied.last_applied.map_or(0, |id| id.index));
        }
        applied?;
        assert!(
            !self.database.writer().is_sharing(),
            "entries would be answered before their transaction is committed"
        );
        self.database.writer().report_passed_over(self.current.rowids());
        if let Some((last, _)) = entries[..batch.responses.len()].last() {
            assert_eq!(self.applied.last_applied, Some(last.log_id), "other entries were applied than answered");
        }
        let payload_bytes = |(entry, _): &(Entry, bool)| match &entry.payload {
            EntryPayload::Normal(payload) => payload.0.len() as u64,
            _ => 0,
        };
        self.command_bytes += entries[..batch.responses.len()].iter().map(payload_bytes).sum::<u64>();
        self.attestation.record(&batch.marks);
        let mut outcomes = self.outcomes.lock();
        let known = entries.iter().zip(&batch.responses).filter(|(_, done)| **done != Response::PassedOver);
        known.for_each(|((entry, _), done)| outcomes.note(entry.log_id.index, done));
        drop(outcomes);
        if batch.has_rare_entry || !was_written {
            self.observe(batch.last_command);
        } else {
            self.observe_quietly(batch.last_command);
        }
        Ok(batch.responses)
    }

    /// Applies entries until the batch is full. Returns false if the last shared transaction was rolled back.
    fn apply_batch(&mut self, entries: &[(Entry, bool)], batch: &mut Batch) -> Result<bool, Fault> {
        let began = Instant::now();
        let mut bytes = 0;
        for (n, (entry, wants_rows)) in entries.iter().enumerate() {
            if n > 0 && !self.may_apply(entry) {
                break;
            }
            if !self.database.writer().is_sharing() {
                batch.committed = Committed {
                    responses: n,
                    last_command: batch.last_command,
                    last_applied: self.applied.last_applied,
                    last_change: self.applied.last_change,
                    time_ms: self.applied.time_ms,
                    digest: self.applied.digest,
                    runs: self.applied.runs.clone(),
                    times: self.applied.times,
                    activity: self.applied.activity.clone(),
                };
            }
            let has_company = self.database.writer().is_sharing() || n + 1 < entries.len();
            let shares =
                has_company && !self.rolled_back.is_some_and(|entries| entries.singles_out(entry.log_id.index));
            let Some(response) = self.apply_entry(entry, *wants_rows, shares, batch)? else {
                return Ok(false);
            };
            if let Response::Executed(executed) = &response {
                bytes += executed.rows_bytes;
            }
            batch.responses.push(response);
            if began.elapsed() > BATCH_TIME || bytes > BATCH_BYTES {
                break;
            }
        }
        self.database.writer().commit_shared()
    }

    /// Restores the state of the last commit, after the database has rolled back the shared transaction.
    fn roll_back(&mut self, batch: &mut Batch) {
        let Committed { responses, last_command, last_applied, last_change, time_ms, digest, runs, times, activity } =
            batch.committed.clone();
        let first = last_applied.map_or(0, |id| id.index + 1);
        let cause = first + (batch.responses.len() - responses) as u64;
        self.rolled_back = Some(RolledBack {
            first,
            cause,
            is_repeated: self.rolled_back.is_some_and(|before| before.first == first),
        });
        batch.responses.truncate(responses);
        batch.marks.retain(|mark| last_applied.is_some_and(|last| mark.index <= last.index));
        batch.last_command = last_command;
        self.applied.last_applied = last_applied;
        self.applied.last_change = last_change;
        self.applied.time_ms = time_ms;
        self.applied.digest = digest;
        self.applied.runs = runs;
        self.applied.times = times;
        self.applied.activity = activity;
        self.count_changes();
    }

    /// Applies an entry. Returns `None` if the transaction that it `shares` with other entries was rolled back.
    fn apply_entry(
        &mut self,
        entry: &Entry,
        wants_rows: bool,
        shares: bool,
        batch: &mut Batch,
    ) -> Result<Option<Response>, Fault> {
        let log_id = entry.log_id;
        if let Some(last) = self.last_index() {
            assert_eq!(log_id.index, last + 1, "an entry would be left out or applied twice");
        }
        let at = |fault: Fault| Fault(format!("cannot apply log entry {}: {}", log_id.index, fault.0));
        let mut write = None;
        batch.has_rare_entry |= !matches!(entry.payload, EntryPayload::Normal(_));
        let response = match &entry.payload {
            EntryPayload::Blank => Response::Done,
            EntryPayload::Membership(membership) => {
                // Commit the shared transaction first, because a rollback wouldn't revert the membership change.
                if !self.database.writer().commit_shared()? {
                    return Ok(None);
                }
                self.applied.membership = StoredMembership::new(Some(log_id), membership.clone());
                // A new voter could become the leader, and show clients the writes that this node has skipped.
                self.abandoned.iter_mut().for_each(|abandoned| abandoned.lacks_writes = true);
                Response::Done
            }
            EntryPayload::Normal(_) if self.applied.skipped.contains(&log_id.index) => {
                tracing::warn!("skipped log entry {}, as requested with -skip-entry", log_id.index);
                let error = Some("entry skipped by the operator".into());
                Response::Executed(Executed { error, ..Executed::default() })
            }
            EntryPayload::Normal(payload) => {
                let began = Instant::now();
                let command = Command::decode(payload.0.clone())
                    .map_err(|error| at(Fault(format!("it can't be decoded ({error}); is this rqlited too old?"))))?;
                batch.has_rare_entry |= !matches!(
                    command.kind,
                    Some(Kind::Execute(_) | Kind::Request(_) | Kind::Transaction(_) | Kind::Barrier(_))
                );
                let time = UnixTime::from_millis(command.time_ms);
                if self.applied.format_version >= runs::FORMAT_VERSION {
                    write = runs::write_seed(&command);
                }
                let Some(response) = self.command(log_id, command, write, wants_rows, shares).map_err(at)? else {
                    return Ok(None);
                };
                self.metrics.times.apply.end(began);
                let deleted_from = self.database.writer().take_deleted_from();
                if !deleted_from.is_empty() {
                    self.outcomes.lock().note_deletions(log_id.index, deleted_from);
                }
                self.metrics.store.fsm_apply_duration_us.set(began.elapsed().as_micros() as i64);
                batch.last_command = Some((log_id, time));
                response
            }
        };
        // A load or boot that has replaced the database has already stored the whole state after its entry.
        if self.applied.last_applied != Some(log_id) {
            self.applied.last_applied = Some(log_id);
            let has_changed = self.applied.last_change == Some(log_id);
            self.applied.note_entry(log_id, write, has_changed);
            if has_changed && write.is_some() {
                self.applied.activity.note_write(log_id.index, self.applied.time_ms, Outcome::of(&response));
            }
            let loaded = &self.applied.loaded_sha256;
            let digest = self.applied.digest;
            self.applied.digest = digest.map(|digest| after_entry(&digest, log_id.index, &response, loaded));
        }
        // A node that has abandoned its database leaves entries out, so its digests say nothing about any data. If it
        // kept them, the leader could still get one after a load has repaired the node, and would distrust right data.
        let digest = self.applied.digest.filter(|_| self.abandoned.is_none());
        batch.marks.extend(digest.map(|digest| IndexedDigest { index: log_id.index, digest }));
        self.count_changes();
        self.show_to_simulation(log_id.index, Origin::Applied);
        Ok(Some(response))
    }

    fn count_changes(&mut self) {
        if let Some(capture) = &self.capture {
            self.applied.changes = capture.queue(|queue| queue.next());
        }
    }

    /// Makes the recorded row changes available for delivery. Called after a commit.
    fn publish_changes(&self) -> Result<(), Fault> {
        let Some(capture) = &self.capture else { return Ok(()) };
        let removed = capture.queue(|queue| queue.publish()).map_err(Fault::io("cannot record changes"))?;
        self.report_removed(removed);
        Ok(())
    }

    pub(super) fn report_removed(&self, removed: Vec<Removed>) {
        for Removed { changes, first_entry, last_entry } in removed {
            self.metrics.db.dropped_cdc_events.add(changes as usize);
            let entry = |index: Option<u64>| index.map_or("?".into(), |index| index.to_string());
            tracing::error!(
                "removed {changes} changes that the endpoint of -cdc-config has not taken, because they need too much disk \
                 space; it will miss changes of the log entries {} to {}",
                entry(first_entry),
                entry(last_entry)
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::convert::log_id;
    use crate::machine::fixture::{self, entry, execute};
    use crate::machine::{Machine, Response};
    use rqlite_db::value::{StatementResult, Value};

    /// Returns a machine with a table, and its directory.
    fn machine() -> (Machine, tempfile::TempDir) {
        let (mut machine, directory) = fixture::machine();
        machine.apply(entry(1, execute("CREATE TABLE t(v UNIQUE)")), true).unwrap();
        (machine, directory)
    }

    /// Applies the statements as entries of one batch, and returns what they answer.
    fn answers(machine: &mut Machine, sqls: &[&str]) -> Vec<String> {
        let entries: Vec<_> = (2..).zip(sqls).map(|(index, sql)| (entry(index, execute(sql)), true)).collect();
        let mut answers = Vec::new();
        while answers.len() < entries.len() {
            for response in machine.apply_some(&entries[answers.len()..]).unwrap() {
                let Response::Executed(executed) = response else { panic!("{response:?}") };
                answers.push(match &executed.results[0] {
                    StatementResult::Write { rows_affected, .. } => rows_affected.to_string(),
                    StatementResult::Rows { rows, .. } => match &rows[0][0] {
                        Value::Text(text) => String::from_utf8_lossy(text).into_owned(),
                        value => format!("{value:?}"),
                    },
                    StatementResult::Error(error) => format!("Error({:?})", error.message),
                    result => format!("{result:?}"),
                });
            }
        }
        answers
    }

    #[test]
    fn requests_that_were_undone_are_applied_again_and_counted_once() {
        let (mut machine, _directory) = machine();
        let sqls =
            ["INSERT INTO t VALUES (1)", "INSERT INTO t VALUES (2)", "INSERT INTO t VALUES (1)", "DELETE FROM t"];
        let expected = ["1", "1", "Error(\"UNIQUE constraint failed: t.v\")", "2"];
        assert_eq!(answers(&mut machine, &sqls), expected);
        assert_eq!(machine.applied.last_applied, Some(log_id(1, 5)));
        assert_eq!(machine.metrics.db.executions.get(), 5);
    }

    #[test]
    #[should_panic(expected = "left out or applied twice")]
    fn no_entry_is_left_out() {
        let (mut machine, _directory) = machine();
        let _ = machine.apply(entry(3, execute("DELETE FROM t")), true);
    }

    #[test]
    fn sql_counts_from_the_start_of_each_request_in_a_shared_transaction() {
        let (mut machine, _directory) = machine();
        let counters =
            "INSERT INTO t SELECT total_changes() || ' ' || changes() || ' ' || last_insert_rowid() RETURNING v";
        let sqls = ["INSERT INTO t VALUES (1), (2)", counters, "DELETE FROM t", counters];
        assert_eq!(answers(&mut machine, &sqls), ["2", "0 0 0", "3", "0 0 0"]);
    }
}
