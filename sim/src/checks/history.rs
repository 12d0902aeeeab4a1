//! The history of a run: everything that clients and nodes report. Each report is checked against the invariants as it
//! arrives.
//!
//! An *operation* is a client's call that changes the database. Each operation has a unique number, which it appends to
//! the table `ops`. A call that failed or timed out has an *unknown* outcome: it may have been applied.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use rqlite::world::Event;

use super::faults::NodeFaults;
use super::invariants;
use super::invariants::changes::Deliveries;
use super::invariants::elections::Leaders;
use super::invariants::logs::{Appended, Entries};
use super::invariants::members::Members;
use super::invariants::metadata::{self, Metadata};
use super::invariants::proposals::Proposals;
use super::operations::{Answer, Claim, DatabaseState, Index, Operation, Operations, Outcome, Work};
use crate::database::backup_form::Form;
use crate::database::content::Content;
use crate::database::ops::{Mark, OpId};
use crate::reached::Reached;

/// Everything that is known about a run. The first violation of an invariant ends the run.
#[derive(Default)]
pub struct History {
    operations: Operations,
    /// This cluster's operations are numbered from `first_id + 1` on.
    first_id: OpId,
    /// Whether the cluster is to start with data inherited from another cluster, and hasn't received that data yet.
    awaits_data: bool,
    /// The index of the entry at which the cluster got its inherited data.
    pub inherited_at: Option<Index>,
    /// Whether even reads of a node's local data must wait for the inherited data, so that no client sees an empty
    /// database.
    pub hides_emptiness: bool,
    /// Whether clients must not replace the inherited data with another database file yet. If they did, a cluster
    /// without the setting `adopt` could not continue the backups of its predecessor.
    pub keeps_data: bool,
    /// Whether the nodes have `-fk`.
    pub has_foreign_keys: bool,
    pub claims: Vec<Claim>,
    pub deliveries: Deliveries,
    pub promised: Promised,
    /// The id of the cluster, once it has one.
    pub cluster_ids: BTreeSet<String>,
    /// The highest index that any client has observed. No later answer may show an older state.
    baseline: Index,
    /// For each node, the highest index that reads of its own data (level `none`) have shown. A new process of the node
    /// may start with an older state.
    local_baselines: BTreeMap<String, Index>,
    /// For each node, how many processes have started.
    starts: BTreeMap<String, u64>,
    leaders: Leaders,
    /// When each former leader last got a successor.
    succeeded: BTreeMap<String, Duration>,
    /// See [`History::term`].
    terms: BTreeMap<String, u64>,
    entries: Entries,
    proposals: Proposals,
    metadata: metadata::MetadataByIndex,
    pub members: Members,
    /// The indexes of the entries that left a load in progress when they were applied.
    pub loading: BTreeSet<Index>,
    /// Until when the last fault of the object store lasts.
    pub store_fails_until: Duration,
    violation: Option<String>,
    /// For the index of each boot (`/boot`), the name of the node that was booted.
    pub booted: BTreeMap<Index, String>,
    /// The name of each node that has installed a snapshot, and the index of that snapshot.
    pub snapshots: Vec<(String, Index)>,
    /// The states that a restore in progress has gone through. They are checked only if the restore succeeds.
    pub restored_so_far: Vec<(Index, DatabaseState)>,
    /// When the entry at each index was first applied, in the time since the start of the run.
    pub applied_at: BTreeMap<Index, Duration>,
    /// For each register, the last value that a client has written or read.
    pub registers: BTreeMap<u64, u64>,
    pub faults: NodeFaults,
    pub reached: Reached,
}

/// What the leaders have reported to be in the object store.
#[derive(Default)]
pub struct Promised {
    /// The index of the last change that is in a full backup.
    pub full: Index,
    /// The timeline and the index at the end of the log archive.
    pub archived: Option<(String, Index)>,
}

impl History {
    /// Sets the number after which the operations are numbered, whether the cluster inherits its data from another
    /// cluster, and whether its nodes have `-fk`.
    pub fn prepare(&mut self, first_id: OpId, inherits: bool, has_foreign_keys: bool) {
        self.first_id = first_id;
        self.awaits_data = inherits;
        self.has_foreign_keys = has_foreign_keys;
    }

    /// Whether a node may serve its local data at `index` although that data is still empty, because the cluster's
    /// inherited data comes later.
    pub fn may_be_empty(&self, index: Option<Index>) -> bool {
        !self.hides_emptiness && (self.awaits_data || index < self.inherited_at)
    }

    pub fn may_replace_data(&self) -> bool {
        !self.awaits_data && !self.keeps_data
    }

    pub fn awaits_data(&self) -> bool {
        self.awaits_data
    }

    /// Records that a client is about to send a request. Returns the number of the new operation.
    pub fn call(&mut self, work: Work) -> OpId {
        let id = self.next_id();
        self.operations.by_id.insert(id, Operation { work, outcome: Outcome::Unknown, answer: None });
        id
    }

    /// Replaces the statements of an operation. This is for a transaction whose statements are known only just before
    /// its commit.
    pub fn amend(&mut self, id: OpId, work: Work) {
        self.operation(id).work = work;
    }

    pub fn next_id(&self) -> OpId {
        self.first_id + self.operations.by_id.len() as OpId + 1
    }

    /// Records the result of each statement of the operation.
    pub fn answer(&mut self, id: OpId, answer: Answer) {
        self.operation(id).answer = Some(answer);
        self.check("overwrite: no answer before the data", invariants::overwrite::check_served(self.awaits_data));
    }

    /// Records the answer to the undo `id`. The answer has an index only if the undo has written something.
    pub fn end_undo(&mut self, id: OpId, answer: Answer) {
        let index = answer.index;
        let operation = self.operation(id);
        operation.answer = Some(answer);
        operation.outcome = if index.is_some() { Outcome::Acknowledged } else { Outcome::Refused };
        if let Some(index) = index {
            self.place(id, index);
            self.baseline = self.baseline.max(index);
        }
    }

    /// Counts that the `check` was due, and records its violation unless it `is_excused`.
    pub fn judge(&mut self, check: &'static str, is_excused: bool, result: Result<(), String>) {
        if self.reached.tally(check, is_excused) {
            self.record_check(result);
        }
    }

    /// Counts that the `check` was made, and records its result as [`History::record_check`] does.
    pub fn check<T>(&mut self, check: &'static str, result: Result<T, String>) -> Option<T> {
        self.reached.tally(check, false);
        self.record_check(result)
    }

    /// Records something that the model has to confirm at the end.
    pub fn claim(&mut self, claim: Claim) {
        self.reached.note(Event::ModelClaim);
        self.claims.push(claim);
    }

    /// Records that the operation was acknowledged, at `index` if the answer names one.
    pub fn acknowledge(&mut self, id: OpId, index: Option<Index>) {
        self.operation(id).outcome = Outcome::Acknowledged;
        let applied = self.operations.index_of.get(&id).copied();
        let result = invariants::acknowledged::check(id, index, applied);
        if let Some(index) = self.check("acknowledged: the write is applied", result) {
            self.baseline = self.baseline.max(index);
        }
    }

    /// Records that the operation was refused: it did not take effect, and never will.
    pub fn refuse(&mut self, id: OpId) {
        self.operation(id).outcome = Outcome::Refused;
        let result = invariants::refused::check(id, self.operations.index_of.get(&id).copied());
        self.check("refused: the write isn't applied", result);
    }

    /// Records that the operation was refused before it could reach a log. Unlike [`History::refuse`], this also checks
    /// that no node ever appends the operation to its log.
    pub fn deny(&mut self, id: OpId) {
        self.refuse(id);
        let result = self.proposals.deny(id);
        self.check("proposals: a denied write is in no entry", result);
    }

    fn operation(&mut self, id: OpId) -> &mut Operation {
        self.operations.by_id.get_mut(&id).expect("every answer belongs to an earlier call")
    }

    /// Whether `op` belongs to this cluster, and hasn't been seen in its database before.
    pub fn is_new(&self, op: OpId) -> bool {
        op > self.first_id && !self.operations.index_of.contains_key(&op)
    }

    /// Whether the entry at `index` has changed the database without adding an operation, and no node has reported that
    /// entry before.
    pub fn is_unexplained(&self, index: Index, state: DatabaseState) -> bool {
        let Operations { states, by_index, .. } = &self.operations;
        let is_same = self.operations.state_at(index).map(|before| before.content) == Some(state.content);
        state.mark.count > 0 && !is_same && !states.contains_key(&index) && !by_index.contains_key(&index)
    }

    /// Records the database file after an entry that has changed the database without adding an operation. The model
    /// looks for the reason at the end of the run.
    pub fn record_change(&mut self, index: Index, file: Bytes) {
        self.operations.changes.insert(index, file);
        if std::mem::take(&mut self.awaits_data) {
            self.inherited_at = Some(index);
            self.reached.note(Event::ClusterWithInheritedData);
            self.reached.note(Event::RestoreOverwriteChecked);
        }
    }

    /// Records the state after `node` applied the entry at `index`. `new` lists the operations that appear in the
    /// database for the first time.
    pub fn apply(&mut self, node: &str, index: Index, new: &[OpId], state: DatabaseState) {
        let result = invariants::replay::check(index, self.operations.states.get(&index).copied(), state);
        self.check("replay: an index has one state", result);
        self.apply_operations(node, index, new, state.mark, Some(state.content));
        self.operations.states.insert(index, state);
    }

    /// Records the operations of an applied entry, without comparing the state with that of other nodes. `content` is
    /// `None` if the node's database was corrupted on purpose.
    pub fn apply_operations(&mut self, node: &str, index: Index, new: &[OpId], mark: Mark, content: Option<Content>) {
        if !self.operations.marks.contains_key(&index) && self.inherited_at != Some(index) {
            self.check("once: each write is applied once", invariants::once::check(index, new, mark, &self.operations));
        }
        self.operations.marks.insert(index, mark);
        self.reached.add(Event::QueuedWriteSharedEntry, new.len().saturating_sub(1) as u64);
        for &op in new {
            let operation = self.operations.by_id.get(&op);
            let mut result = invariants::refused::check_applied(op, operation);
            result = result.and_then(|()| invariants::overwrite::check_served(self.awaits_data));
            if let (Some(Operation { work: Work::Load { hash, is_boot, .. }, .. }), Some(content)) =
                (operation, content)
            {
                result = result.and_then(|()| invariants::overwrite::check(op, index, *hash, content.hash));
                if *is_boot {
                    self.booted.insert(index, node.into());
                }
                self.reached.note(Event::RestoreOverwriteChecked);
                if self.was_proposed_by_another(index) {
                    self.reached.note(Event::LoadCommittedUnderNewLeader);
                }
            }
            self.record_check(result);
            self.place(op, index);
        }
    }

    /// Records that `op` is the next operation in the entry at `index`.
    pub fn place(&mut self, op: OpId, index: Index) {
        self.operations.index_of.insert(op, index);
        self.operations.by_index.entry(index).or_default().push(op);
    }

    /// The nodes that have proposed an entry at `index`.
    pub fn proposers(&self, index: Index) -> impl DoubleEndedIterator<Item = &String> {
        self.entries.range((index, 0)..=(index, u64::MAX)).filter_map(|((_, term), _)| self.leaders.get(term))
    }

    /// Whether the entry at `index` was proposed by another node than the present leader.
    fn was_proposed_by_another(&self, index: Index) -> bool {
        self.proposers(index).next_back().is_some_and(|proposer| Some(proposer.as_str()) != self.leader())
    }

    /// Records the replicated metadata that `node` has at `index`.
    pub fn record_metadata(&mut self, node: &str, index: Index, metadata: Metadata) {
        let result = metadata::check(node, index, metadata, &mut self.metadata);
        self.check("metadata: the nodes agree", result);
    }

    /// Records that `node` leads in `term` from `now` on.
    pub fn lead(&mut self, term: u64, node: &str, now: Duration) {
        let former = self.leader().filter(|former| *former != node).map(String::from);
        let result = invariants::elections::check(term, node, &mut self.leaders);
        self.check("elections: a term has one leader", result.and_then(|()| self.members.check_election(node)));
        self.reached.note(Event::TermWithLeader);
        if let Some(former) = former {
            self.reached.note(Event::LeaderChanged);
            self.succeeded.insert(former, now);
        }
    }

    /// Whether `node` was the leader of the newest term at some moment from `time` on.
    pub fn has_led_since(&self, node: &str, time: Duration) -> bool {
        self.leader() == Some(node) || self.succeeded.get(node).is_some_and(|succeeded| *succeeded >= time)
    }

    /// Checks that `node` may have a read lease in `term` now.
    pub fn lease(&mut self, node: &str, term: u64) {
        let indexes = (self.members.of(node).applied, self.operations.last_index(self.baseline));
        self.check("leases: the holder is up to date", invariants::leases::check(node, term, indexes, &self.leaders));
    }

    /// The leader of the newest term.
    pub fn leader(&self) -> Option<&str> {
        self.leaders.last_key_value().map(|(_, node)| node.as_str())
    }

    /// Records that `node` appended an entry to its log.
    pub fn append(&mut self, node: &str, entry: Appended, command: &[u8]) {
        let term = self.terms.entry(node.into()).or_default();
        *term = entry.term.max(*term);
        self.members.of(node).has_entries = true;
        let result = invariants::logs::check(node, entry, &mut self.entries);
        let result = result.and_then(|()| self.proposals.append((entry.index, entry.term), command));
        self.check("logs: the entries match", result);
    }

    /// The newest term of which `node` has an entry in its log.
    pub fn term(&self, node: &str) -> u64 {
        self.terms.get(node).copied().unwrap_or_default()
    }

    /// Records that a node redirected a client to `location`, where the leader should be. `term` is the newest term in
    /// that node's log when it was asked. Returns the name of the node at `location`.
    pub fn redirect(&mut self, location: &str, term: u64) -> Option<String> {
        self.reached.note(Event::WriteRedirected);
        self.reached.note(Event::ForwardingChecked);
        self.check(
            "forwarding: a redirect names a leader",
            invariants::forwarding::check_redirect(location, term, &self.leaders),
        )
    }

    /// Records that a new process of `node` starts. The new process may have an older state than the previous one has
    /// shown.
    pub fn begin(&mut self, node: &str) {
        self.local_baselines.remove(node);
        self.terms.remove(node);
        *self.starts.entry(node.into()).or_default() += 1;
    }

    /// Returns how many processes of `node` have started. If that changes during a call, the answer may come from the
    /// earlier process, and says nothing about the data of the present one.
    pub fn starts(&self, node: &str) -> u64 {
        self.starts.get(node).copied().unwrap_or_default()
    }

    /// The highest index that any client has observed. No later answer may show an older state.
    pub fn baseline(&self) -> Index {
        self.baseline
    }

    /// Records that a read saw `mark`. `baseline` is [`History::baseline`] from when the read began.
    pub fn read(&mut self, level: &str, baseline: Index, mark: Mark) {
        if let Some(index) = self.check_read(level, baseline, mark) {
            self.baseline = self.baseline.max(index);
        }
    }

    /// The highest index that reads of `node`'s own data have shown since its present process began.
    pub fn local_baseline(&self, node: &str) -> Index {
        self.local_baselines.get(node).copied().unwrap_or_default()
    }

    /// Counts a check of what `node` has said about its own data. Returns whether the check is to be made, which is so
    /// unless the node has restarted since it had this number of `starts`.
    pub fn is_same_process(&mut self, node: &str, starts: u64) -> bool {
        let has_restarted = self.starts(node) != starts;
        self.reached.tally("reads: a process doesn't go back", has_restarted)
    }

    /// Records that a read of `node`'s own data saw `mark`. `baseline` is [`History::local_baseline`] from when the
    /// read began.
    pub fn read_local(&mut self, node: &str, baseline: Index, mark: Mark) {
        if let Some(index) = self.check_read("none", baseline, mark) {
            let baseline = self.local_baselines.entry(node.into()).or_default();
            *baseline = index.max(*baseline);
        }
    }

    /// Records that `node` says that it is in sync with its leader. `baseline` is [`History::baseline`] from when the
    /// node was asked. From now on, reads of the node's local data must show everything that clients had seen by then.
    pub fn catch_up(&mut self, node: &str, baseline: Index) {
        let applied = self.members.of(node).applied;
        let seen = self.operations.last_index(baseline);
        self.check("reads: a node is in sync if it says so", invariants::reads::check_in_sync(node, applied, seen));
        let known = self.local_baselines.entry(node.into()).or_default();
        *known = baseline.max(*known);
    }

    fn check_read(&mut self, level: &str, baseline: Index, mark: Mark) -> Option<Index> {
        self.reached.note(Event::Read);
        self.check("reads: none goes back", invariants::reads::check(level, baseline, mark, &self.operations))
    }

    /// Records a backup that has this content and claims to be at `index`.
    ///
    /// `baseline` is [`History::baseline`] from when the backup was requested. It is `None` if the node answered from
    /// its local data. That data may be older than the leader's. It may also be newer: a follower may have applied
    /// entries that the leader hasn't applied yet, and that no client has been told of.
    pub fn backup(&mut self, baseline: Option<Index>, index: Index, form: Form, content: Content) {
        self.reached.note(Event::Backup);
        self.reached.note(Event::BackupIsolationChecked);
        form.events().into_iter().for_each(|event| self.reached.note(event));
        let state = self.operations.state_at(index);
        let result = invariants::isolation::check(baseline.unwrap_or(0), index, form, content, state);
        self.check("isolation: a backup is the state at its index", result);
        if baseline.is_some() {
            // A leader that is deposed while its backup waits for a load may get ahead of its successor. The writes in
            // between are committed, but not acknowledged, so no read has to see them yet.
            let leader = self.leader().map(String::from);
            let index = leader.map_or(index, |leader| index.min(self.members.of(&leader).applied));
            self.baseline = self.baseline.max(self.operations.last_index(index));
        }
    }

    /// Returns the value of a check that passed. If the check failed, records the violation and returns `None`.
    pub fn record_check<T>(&mut self, result: Result<T, String>) -> Option<T> {
        result.map_err(|violation| self.record_violation(violation)).ok()
    }

    /// Records that an invariant doesn't hold. Only the first violation is kept.
    pub fn record_violation(&mut self, violation: String) {
        self.violation.get_or_insert(violation);
    }

    pub fn violation(&self) -> Option<&str> {
        self.violation.as_deref()
    }

    pub fn operations(&self) -> &Operations {
        &self.operations
    }
}
