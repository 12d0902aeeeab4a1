//! The history of a run: everything that clients and nodes report. Each report is checked as it arrives. A client call
//! that failed or timed out has an *unknown* outcome: it may have been applied.

use std::collections::BTreeMap;
use std::time::Duration;

use super::invariants;
use super::invariants::elections::Leaders;
use super::invariants::logs::{Appended, Entries};
use super::invariants::metadata::{self, Metadata};
use super::invariants::registers::Registers;
use super::operations::{Answer, DatabaseState, Index, Operation, Operations, Outcome, Work};
use crate::database::backup_form::Form;
use crate::database::content::Content;
use crate::database::ops::{Mark, OpId};
use crate::database::scratch::Scratch;
use crate::reached::Reached;

/// Everything that is known about a run. The first violation of an invariant ends the run.
#[derive(Default)]
pub struct History {
    operations: Operations,
    /// The highest index that any client has observed. No later answer may show an older state.
    baseline: Index,
    /// For each node, the highest index that reads of its own data (level `none`) have shown. A new process of the node
    /// may start with an older state.
    local_baselines: BTreeMap<String, Index>,
    leaders: Leaders,
    /// See [`History::term`].
    terms: BTreeMap<String, u64>,
    entries: Entries,
    metadata: metadata::MetadataByIndex,
    violation: Option<String>,
    /// The node that was booted, by the index of each boot.
    pub booted: BTreeMap<Index, String>,
    /// When the entry at an index was first applied: since the start of the run, and by the node's clock if that was right.
    pub applied_at: BTreeMap<Index, (Duration, Option<Duration>)>,
    pub registers: Registers,
    pub reached: Reached,
}

impl History {
    /// Records that a client is about to call. Returns the number of the operation.
    pub fn call(&mut self, work: Work) -> OpId {
        let id = self.next_id();
        self.operations.by_id.insert(id, Operation { work, outcome: Outcome::Unknown, answer: None });
        id
    }

    pub fn next_id(&self) -> OpId {
        self.operations.by_id.len() as OpId + 1
    }

    /// Records the result of each statement of the operation.
    pub fn answer(&mut self, id: OpId, answer: Answer) {
        self.operation(id).answer = Some(answer);
    }

    /// Records that the operation was acknowledged, at `index` if the answer names one.
    pub fn acknowledge(&mut self, id: OpId, index: Option<Index>) {
        self.operation(id).outcome = Outcome::Acknowledged;
        let applied = self.operations.index_of.get(&id).copied();
        if let Some(index) = self.record_check(invariants::acknowledged::check(id, index, applied)) {
            self.baseline = self.baseline.max(index);
        }
    }

    /// Records that the operation was refused: it did not take effect, and never will.
    pub fn refuse(&mut self, id: OpId) {
        self.operation(id).outcome = Outcome::Refused;
        self.record_check(invariants::refused::check(id, self.operations.index_of.get(&id).copied()));
    }

    fn operation(&mut self, id: OpId) -> &mut Operation {
        self.operations.by_id.get_mut(&id).expect("every answer belongs to an earlier call")
    }

    /// Records the state after `node` applied the entry at `index`.
    pub fn apply(&mut self, node: &str, index: Index, state: DatabaseState) {
        self.record_check(invariants::replay::check(index, self.operations.states.get(&index).copied(), state));
        if let Some((_, op)) = state.mark.last {
            self.record_check(invariants::once::check_applied(op, index, state.mark, &self.operations));
            if !self.operations.index_of.contains_key(&op) {
                self.apply_first(node, index, op, state.content);
            }
        }
        self.operations.states.insert(index, state);
    }

    /// Records that a deliberately corrupted node has applied the entry at `index`. `last` is its last operation.
    pub fn apply_corrupted(&mut self, index: Index, last: Option<(i64, OpId)>) {
        if let Some((_, op)) = last
            && !self.operations.index_of.contains_key(&op)
        {
            self.operations.index_of.insert(op, index);
            self.operations.by_index.insert(index, op);
        }
    }

    /// Records that the operation `op` is in a database for the first time.
    fn apply_first(&mut self, node: &str, index: Index, op: OpId, content: Content) {
        let operation = self.operations.by_id.get(&op);
        let mut result = invariants::refused::check_applied(op, operation);
        if let Some(Operation { work: Work::Load { hash, is_boot, .. }, .. }) = operation {
            result = result.and_then(|()| invariants::loads::check(op, index, *hash, content.hash));
            if *is_boot {
                self.booted.insert(index, node.into());
            }
            if self.was_proposed_by_another(index) {
                self.reached.note("loads: committed under a new leader");
            }
        }
        self.record_check(result);
        self.operations.index_of.insert(op, index);
        self.operations.by_index.insert(index, op);
    }

    /// Whether the entry at `index` was proposed by another node than the present leader.
    fn was_proposed_by_another(&self, index: Index) -> bool {
        let entries = self.entries.range((index, 0)..=(index, u64::MAX));
        let proposer = entries.filter_map(|((_, term), _)| self.leaders.get(term)).next_back();
        proposer.is_some_and(|proposer| Some(proposer.as_str()) != self.leader())
    }

    /// Records the replicated metadata that `node` has at `index`.
    pub fn record_metadata(&mut self, node: &str, index: Index, metadata: Metadata) {
        let result = metadata::check(node, index, metadata, &mut self.metadata);
        self.record_check(result);
    }

    /// Records that `node` leads in `term`.
    pub fn lead(&mut self, term: u64, node: &str) {
        let is_another = self.leader().is_some_and(|before| before != node);
        let result = invariants::elections::check(term, node, &mut self.leaders);
        self.record_check(result);
        self.reached.note("terms with a leader");
        if is_another {
            self.reached.note("terms: another node leads");
        }
    }

    /// The leader of the newest term.
    pub fn leader(&self) -> Option<&str> {
        self.leaders.last_key_value().map(|(_, node)| node.as_str())
    }

    /// Records that `node` appended an entry to its log.
    pub fn append(&mut self, node: &str, entry: Appended) {
        let term = self.terms.entry(node.into()).or_default();
        *term = entry.term.max(*term);
        let result = invariants::logs::check(node, entry, &mut self.entries);
        self.record_check(result);
    }

    /// The newest term of which `node` has an entry in its log.
    pub fn term(&self, node: &str) -> u64 {
        self.terms.get(node).copied().unwrap_or_default()
    }

    /// Records that a node redirected a client to `location`, where the leader should be. `term` is the newest term in
    /// that node's log when it was asked. Returns the name of the node at `location`.
    pub fn redirect(&mut self, location: &str, term: u64) -> Option<String> {
        self.reached.note("writes: redirected");
        self.record_check(invariants::elections::check_redirect(location, term, &self.leaders))
    }

    /// Records that a new process of `node` begins. It may have lost what the last process has shown.
    pub fn begin(&mut self, node: &str) {
        self.local_baselines.remove(node);
        self.terms.remove(node);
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

    /// Records that a read of `node`'s own data saw `mark`. `baseline` is [`History::local_baseline`] from when the read
    /// began.
    pub fn read_local(&mut self, node: &str, baseline: Index, mark: Mark) {
        if let Some(index) = self.check_read("none", baseline, mark) {
            let baseline = self.local_baselines.entry(node.into()).or_default();
            *baseline = index.max(*baseline);
        }
    }

    /// Records that `node` is in sync with its leader. `baseline` is [`History::baseline`] from when it was asked. From now
    /// on, reads of its own data must show everything that clients had seen by then.
    pub fn catch_up(&mut self, node: &str, baseline: Index) {
        let known = self.local_baselines.entry(node.into()).or_default();
        *known = baseline.max(*known);
    }

    fn check_read(&mut self, level: &str, baseline: Index, mark: Mark) -> Option<Index> {
        self.reached.note("reads");
        self.record_check(invariants::reads::check(level, baseline, mark, &self.operations))
    }

    /// Records a backup that names `index` and has this content. `baseline` is [`History::baseline`] from when it was
    /// requested. `None`: the node answered from its own data, which may be older than the leader's, or newer: it may
    /// have applied entries that the leader hasn't applied yet, and that no client was told of.
    pub fn backup(&mut self, baseline: Option<Index>, index: Index, form: Form, content: Content) {
        self.reached.note("backups");
        form.names().into_iter().for_each(|name| self.reached.note(name));
        let state = self.operations.state_at(index);
        self.record_check(invariants::backups::check(baseline.unwrap_or(0), index, form, content, state));
        if baseline.is_some() {
            self.baseline = self.baseline.max(self.operations.last_index(index));
        }
    }

    /// Runs the final checks of the history. `ops` are the operations in the final database.
    pub fn check_end(&mut self, ops: &[OpId], scratch: &Scratch) {
        self.record_check(invariants::acknowledged::check_end(&self.operations, ops));
        self.record_check(invariants::once::check_end(&self.operations, ops));
        self.record_check(invariants::answers::check_end(&self.operations, scratch));
        if self.record_check(self.registers.check()) == Some(true) {
            self.reached.note("registers: judged");
        }
    }

    /// Returns the value of a check that passed. Of those that fail, the first is kept as the run's violation.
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
