//! Cluster-wide settings that are derived from what the members announce about themselves: the format version, whether
//! foreign keys are enforced (`-fk`, `-stream-fk`), and how much memory a statement may use
//! (`src/store/statements/memory.rs`). These settings are replicated state, so they never depend on which node leads.
//! They change during a rolling restart with other flags or another version.
//!
//! A node whose flags differ from the cluster's settings logs a warning. It also warns if its
//! `-raft-leader-lease-timeout` differs from the leader's. Two other flags that change what clients see are checked
//! elsewhere: `-extensions-path` is a part of the SQLite fingerprint, and nodes that differ in `-skip-entry` refuse
//! each other.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::MutexGuard;
use tokio::time::sleep;

use super::format_version::FormatVersion;
use super::members::Members;
use crate::leadership::role::Leadership;
use crate::lifecycle::core::Core;
use crate::statements::memory;
use crate::statements::proposer::Proposer;
use crate::{Error, Store};
use rqlite_base::{format_version, go};
use rqlite_db::command::{Kind, Settings};
use rqlite_db::current::SchemaChanges;

/// Returns the value of `-fk` that the majority of voters has. If no value has a majority, the cluster keeps the value
/// that it has `agreed` on, and a new cluster takes `ours`. A `None` in `others` is a voter that hasn't announced its
/// value.
fn decide(agreed: Option<bool>, ours: bool, others: &[Option<bool>]) -> bool {
    let has_most = |value: &bool| {
        let count = others.iter().filter(|other| **other == Some(*value)).count() + usize::from(ours == *value);
        count * 2 > others.len() + 1
    };
    [true, false].into_iter().find(has_most).unwrap_or(agreed.unwrap_or(ours))
}

/// Returns whether Hrana streams enforce foreign keys by default. `given` has each voter's value of `-stream-fk`, or
/// `None` if it doesn't have the flag.
///
/// Unlike with `-fk`, a voter without the flag abstains. An upgrade therefore changes nothing in a cluster that has
/// `agreed` on a value. A new cluster may not have heard from all voters yet, so it follows its leader's flag, `ours`,
/// unless a majority of voters disagrees.
fn decide_for_streams(agreed: Option<bool>, ours: Option<bool>, given: &[Option<bool>]) -> bool {
    let has_most = |value: &bool| given.iter().filter(|given| **given == Some(*value)).count() * 2 > given.len();
    [true, false].into_iter().find(has_most).or(agreed).or(ours).unwrap_or(true)
}

/// Looks every second how this node's flags differ from those of the cluster, and logs that. On the leader, also
/// changes what the cluster has agreed on. Never returns.
pub async fn watch(store: Store) {
    let settings = &store.parts.settings;
    let mut logged = Vec::new();
    loop {
        sleep(settings.core.until_next_second()).await;
        if let Err(error) = settings.agree().await {
            tracing::debug!(%error, "the cluster's settings can't be changed yet");
        }
        // Without a leader, this node may not know yet what the cluster has agreed on.
        if store.leader().is_none() || !store.is_ready() {
            continue;
        }
        settings.look_for_foreign_keys().await;
        let differences = settings.differences();
        for difference in differences.iter().filter(|difference| !logged.contains(*difference)) {
            tracing::warn!("{difference}");
        }
        logged = differences;
    }
}

/// Compares the members' flags and versions with what the cluster has agreed on.
pub(crate) struct ClusterSettings {
    pub(crate) core: Arc<Core>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) members: Arc<Members>,
    pub(crate) format_version: Arc<FormatVersion>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) schema: Mutex<Option<SeenSchema>>,
}

/// Whether a version of the schema has foreign keys.
#[derive(Clone, Copy)]
pub(crate) struct SeenSchema {
    generation: u64,
    changes: SchemaChanges,
    has_foreign_keys: bool,
}

impl ClusterSettings {
    /// Returns the settings that the leader should propose; those that needn't change are `None`. While the returned
    /// guard exists, no node can join, because a new node might not support the next format version.
    pub(crate) fn next_settings(&self) -> (Settings, Option<MutexGuard<'_, ()>>) {
        let no_joins = self.members.join_lock.try_lock().ok();
        let level = no_joins.as_ref().and_then(|_| self.format_version.next()).or(self.format_version.overdue());
        let agreed = self.agreed_foreign_keys();
        let foreign_keys = self.decide_foreign_keys(agreed);
        let settings = Settings {
            format_version: level,
            foreign_keys_default: (foreign_keys != agreed.unwrap_or(false)).then_some(foreign_keys),
            stream_foreign_keys: self.next_stream_foreign_keys(),
            statement_bytes: self.next_statement_bytes(),
            ..Settings::default()
        };
        (settings, no_joins)
    }

    fn decide_foreign_keys(&self, agreed: Option<bool>) -> bool {
        let voters = self.members.others().filter(|member| member.is_voter);
        let others: Vec<_> = voters.map(|voter| self.members.hello(&voter.id)?.foreign_keys).collect();
        decide(agreed, self.core.options.foreign_keys, &others)
    }

    /// Returns whether streams should enforce foreign keys by default, or `None` if the cluster's setting is already
    /// right.
    fn next_stream_foreign_keys(&self) -> Option<bool> {
        let voters = self.members.list().into_iter().filter(|member| member.is_voter);
        let given: Vec<_> = voters.map(|voter| self.members.introduction(&voter.id)?.stream_foreign_keys).collect();
        let agreed = self.agreed_stream_foreign_keys();
        let wanted = decide_for_streams(agreed, self.core.options.stream_foreign_keys, &given);
        (wanted != agreed.unwrap_or(false)).then_some(wanted)
    }

    /// Whether streams enforce foreign keys by default. A new cluster may answer requests a moment before it has agreed
    /// on that.
    pub(crate) fn stream_foreign_keys(&self) -> bool {
        self.agreed_stream_foreign_keys().unwrap_or_else(|| self.next_stream_foreign_keys().unwrap_or(false))
    }

    /// Returns the cluster's setting for streams, or `None` if the cluster is new. A cluster that has just been taken
    /// over from rqlite counts as new, because rqlite has no streams.
    fn agreed_stream_foreign_keys(&self) -> Option<bool> {
        let observed = self.core.observed.get();
        (!observed.applied.fingerprint.is_empty()).then_some(observed.applied.stream_foreign_keys)
    }

    /// Whether streams ignore foreign keys, although this node's operator hasn't asked for that.
    fn do_streams_ignore_foreign_keys_unasked(&self) -> bool {
        self.core.options.stream_foreign_keys.is_none()
            && self.agreed_stream_foreign_keys() == Some(false)
            && !self.core.observed.get().applied.foreign_keys
    }

    /// Finds out whether the schema has foreign keys, if that matters and the schema has changed.
    async fn look_for_foreign_keys(&self) {
        let generation = self.core.readers.generation();
        let changes = self.core.readers.current().schema_changes();
        let is_known = self.schema.lock().is_some_and(|seen| (seen.generation, seen.changes) == (generation, changes));
        if !is_known
            && self.do_streams_ignore_foreign_keys_unasked()
            && let Some(has_foreign_keys) = self.core.readers.schema_has_foreign_keys().await
        {
            *self.schema.lock() = Some(SeenSchema { generation, changes, has_foreign_keys });
        }
    }

    fn stream_difference(&self) -> Option<String> {
        let agreed = self.agreed_stream_foreign_keys()?;
        if let Some(ours) = self.core.options.stream_foreign_keys.filter(|ours| *ours != agreed) {
            return Some(format!(
                "this node was started with -stream-fk={ours}, but the cluster has {agreed}, and that counts; restart most voters \
                 with -stream-fk={ours} to change the cluster"
            ));
        }
        let has_foreign_keys = self.schema.lock().is_some_and(|seen| seen.has_foreign_keys);
        (has_foreign_keys && self.do_streams_ignore_foreign_keys_unasked()).then(|| {
            "the schema has foreign keys, but Hrana streams don't enforce them in this cluster, although libSQL's applications expect \
             that; look for violations with PRAGMA foreign_key_check, and restart the voters with -stream-fk to enforce them, or with \
             -stream-fk=false to keep it so"
                .into()
        })
    }

    /// Whether the cluster enforces foreign keys, unless a client has switched them off; `None` if the cluster hasn't
    /// agreed on that yet, as far as this node knows.
    fn agreed_foreign_keys(&self) -> Option<bool> {
        let observed = self.core.observed.get();
        (!observed.applied.cluster_id.is_empty()).then_some(observed.applied.foreign_keys_default)
    }

    /// Returns how this node's flags differ from those of the cluster, in a sentence for each flag.
    pub(crate) fn differences(&self) -> Vec<String> {
        let foreign_keys = self.agreed_foreign_keys().filter(|agreed| *agreed != self.core.options.foreign_keys);
        let foreign_keys = foreign_keys.map(|agreed| {
            let (ours, theirs, does) = if agreed { ("without", "with", "enforces") } else { ("with", "without", "ignores") };
            format!(
                "this node was started {ours} -fk, but the cluster {does} foreign keys, and that counts; start this node \
                 {theirs} -fk, or restart most voters {ours} it to change the cluster"
            )
        });
        foreign_keys.into_iter().chain(self.stream_difference()).chain(self.lease_difference()).collect()
    }

    fn lease_difference(&self) -> Option<String> {
        let leader = self.members.leader().filter(|leader| leader.id != self.core.options.node_id)?.id;
        let theirs = Duration::from_millis(self.members.hello(&leader)?.lease_ms?);
        let ours = self.core.options.timing.leader_lease_timeout;
        let [shown, other] = [ours, theirs].map(|lease| go::Duration::from_std(lease).to_string());
        (ours != theirs).then(|| {
            format!(
                "-raft-leader-lease-timeout is {shown} on this node and {other} on node {leader}, which leads; the shorter one \
                 counts, so start all nodes with the same"
            )
        })
    }

    async fn agree(&self) -> Result<(), Error> {
        // A node that skips entries doesn't see their effect, and would propose the same change again and again. The
        // first settings of a new cluster are proposed by `src/store/leadership/leader.rs`.
        if !self.leadership.is_leader()
            || !self.core.observed.get().database.is_current()
            || self.agreed_foreign_keys().is_none()
        {
            return Ok(());
        }
        let (settings, _no_joins) = self.next_settings();
        if settings == Settings::default() {
            return Ok(());
        }
        let Settings { format_version: level, foreign_keys_default, stream_foreign_keys, .. } = settings.clone();
        self.proposer.propose(Kind::Settings(settings)).await?;
        if let Some(level) = level {
            tracing::info!(
                "all members support format version {level} now: the cluster accepts no version of rqlited before {} any more",
                format_version::release(level)
            );
        }
        match foreign_keys_default {
            Some(true) => {
                tracing::warn!("the cluster now enforces foreign keys, because most voters were started with -fk")
            }
            Some(false) => {
                tracing::warn!(
                    "the cluster no longer enforces foreign keys, because most voters were started without -fk"
                );
            }
            None => {}
        }
        if let Some(on) = stream_foreign_keys {
            let what = if on { "enforce foreign keys by default" } else { "follow -fk" };
            tracing::warn!("new Hrana streams now {what}, because most voters were started with -stream-fk={on}");
        }
        Ok(())
    }

    /// Returns the memory limit for statements that the cluster should have, or `None` if it needn't change.
    fn next_statement_bytes(&self) -> Option<u64> {
        let voters = self.members.list().into_iter().filter(|member| member.is_voter);
        let bytes: Vec<_> = voters.map(|voter| self.members.introduction(&voter.id)?.statement_bytes).collect();
        let agreed = self.proposer.statement_bytes();
        let smallest = memory::smallest(agreed, &bytes);
        (smallest != agreed).then_some(smallest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_flag_changes_whether_streams_enforce_foreign_keys() {
        let on = Some(true);
        let off = Some(false);
        // A new cluster.
        assert!(decide_for_streams(None, None, &[None, None, None]));
        assert!(!decide_for_streams(None, off, &[off, None, None]));
        assert!(!decide_for_streams(None, None, &[None, off, off]));
        // An upgrade, and then a rolling restart with the flag.
        assert!(!decide_for_streams(off, None, &[None, None, None]));
        assert!(!decide_for_streams(off, on, &[on, None, None]));
        assert!(decide_for_streams(off, None, &[None, on, on]));
        // The flag is removed again.
        assert!(decide_for_streams(on, None, &[None, None, None]));
        assert!(!decide_for_streams(on, off, &[off]));
    }

    #[test]
    fn most_voters_decide_whether_foreign_keys_are_enforced() {
        let on = Some(true);
        let off = Some(false);
        // A node that is alone in its cluster decides by itself.
        check(None, true, &[], true);
        check(on, false, &[], false);
        // The result is the same no matter which node leads.
        check(None, false, &[on, on], true);
        check(None, true, &[on, off], true);
        check(on, false, &[on, on], true);
        // The nodes are restarted one by one.
        check(off, true, &[off, off], false);
        check(off, true, &[on, off], true);
        // There is no majority, or it isn't known.
        check(on, false, &[on], true);
        check(None, false, &[on], false);
        check(on, false, &[None, None], true);
        check(on, false, &[off, None], false);

        #[track_caller]
        fn check(agreed: Option<bool>, ours: bool, others: &[Option<bool>], want: bool) {
            assert_eq!(decide(agreed, ours, others), want, "{agreed:?} {ours} {others:?}");
        }
    }
}
