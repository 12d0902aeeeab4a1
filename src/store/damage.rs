//! What a node does when it doubts its database file (`docs/design/attestation.md`).
//!
//! ```text
//! sign ─► others answer and lead ─► the leader compares the files ─┬─ this one differs ─► it is replaced
//!                                                                  └─ no better copy ─► SQLite checks it ─┬─ sound
//!                                                                                                         └─ a finding
//! ```

mod check;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::Store;
use super::members::Members;
use super::role::Leadership;
use rqlite_base::world::World;
use rqlite_raft::Raft;
use rqlite_raft::attestation;
use rqlite_raft::observed::Observed;
use rqlite_storage::db::SqlError;
use rqlite_storage::db::doubt::Doubts;
pub use rqlite_storage::db::doubt::{Doubt, Finding, Sign, Weight};
use rqlite_storage::db::readers::Readers;

/// How often a wait checks its condition.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long another voter may take to take over leadership, and how long a request waits for that.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);

/// Least pause before a damaged file is checked again, if it was written meanwhile. An operator may have dropped the damaged index.
const RECHECK_PAUSE_MIN: Duration = Duration::from_secs(5);

/// The pause is at least this many times as long as the last check.
const RECHECK_PAUSE_FACTOR: u32 = 20;

/// Settles each doubt about this node's file. Never returns.
pub fn watch(store: Store) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let damage = store.damage();
        let mut sign = None;
        loop {
            let settling = async {
                if let Some(sign) = &sign {
                    damage.settle(sign).await;
                }
                std::future::pending().await
            };
            sign = tokio::select! {
                biased;
                other = damage.doubts().other_than(sign.as_ref()) => other,
                never = settling => never,
            };
            damage.raft.network.attestation.set_doubt(None);
        }
    })
}

/// Keeps this node's doubt about its file, and settles it.
pub struct Damage {
    pub(crate) world: World,
    pub(crate) raft: Raft,
    pub(crate) readers: Readers,
    pub(crate) observed: Arc<Mutex<Observed>>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) members: Arc<Members>,
}

impl Damage {
    fn doubts(&self) -> &Doubts {
        self.readers.current().doubts()
    }

    pub fn doubt(&self) -> Option<Doubt> {
        self.doubts().get()
    }

    /// Waits until a doubt begins or ends.
    pub async fn wait_for_change(&self) {
        self.doubts().other_than(self.doubt().map(|doubt| doubt.sign).as_ref()).await;
    }

    /// Notes a sign of damage in the current file.
    pub fn note(&self, sign: Sign) {
        self.doubts().note(sign);
    }

    /// Notes the error of a backup, if SQLite has found damage. That is only a hint: the backup may be of a copy, or of the past.
    pub(crate) fn note_failure(&self, error: &io::Error) {
        if error.get_ref().and_then(|cause| cause.downcast_ref::<SqlError>()).and_then(Sign::of).is_some() {
            self.note(Sign::new(Weight::Hint, format!("a backup failed with {:?}", error.to_string())));
        }
    }

    /// Whether the file must be taken for damaged. Then no automatic backup of it may replace a good one.
    pub fn is_damaged(&self) -> bool {
        self.doubts().is(Doubt::is_grave)
    }

    /// Returns how often this process has replaced its file with that of another node, because it was wrong.
    pub fn repairs(&self) -> u64 {
        self.observed.lock().repairs
    }

    /// Whether this node leaves its reads to the leader, because it doubts its own file.
    pub fn avoids_own_file(&self) -> bool {
        self.doubts().is(Doubt::prefers_others)
            && self.members.leader().is_some_and(|leader| leader.id != self.members.id())
    }

    /// Whether other nodes may have had another result than the one of this node, in which there was `sign`.
    pub(crate) fn makes_unknown(&self, sign: Option<Sign>) -> bool {
        sign.is_some_and(|sign| sign.weight >= Weight::Damage)
            && (self.doubts().is(Doubt::prefers_others) || self.observed.lock().is_waiting)
            && self.members.others().next().is_some()
    }

    /// If this node leads with a file that it doubts, waits a while for a better one to take over.
    pub async fn wait_for_successor(&self) {
        if self.is_handing_over() {
            let replaced = async {
                while self.is_handing_over() || self.members.leader().is_none() {
                    sleep(POLL_INTERVAL).await;
                }
            };
            // After that, the request gets what this node can give.
            let _ = Box::pin(timeout(HAND_OVER_TIMEOUT, replaced)).await;
        }
    }

    fn is_handing_over(&self) -> bool {
        self.doubts().is(Doubt::prefers_others) && self.leadership.is_leader() && self.members.fit_voter().is_some()
    }

    /// Finds out whether `sign` is true. If the file is replaced meanwhile, the caller drops this future.
    async fn settle(&self, sign: &Sign) {
        let is_compared = self.wait_for_comparison(sign.weight).await;
        if is_compared && sign.weight < Weight::Damage {
            return self.doubts().settle(sign, None);
        }
        loop {
            let (began, written) = (Instant::now(), self.observed.lock().last_change);
            let finding = if sign.weight == Weight::Proof && !is_compared {
                Some(Finding { text: sign.text.clone(), is_grave: true })
            } else {
                check::run(&self.readers, sign).await
            };
            let is_damaged = finding.as_ref().is_some_and(|finding| finding.is_grave);
            self.tell_leader(attestation::Doubt { request: 0, is_unfit: is_damaged, is_damaged });
            self.doubts().settle(sign, finding);
            sleep(RECHECK_PAUSE_MIN.max(began.elapsed() * RECHECK_PAUSE_FACTOR)).await;
            while self.observed.lock().last_change == written {
                sleep(RECHECK_PAUSE_MIN).await;
            }
        }
    }

    /// Has the leader compare all files, and waits until it has no better one for this node. Returns false if nothing can be compared.
    async fn wait_for_comparison(&self, weight: Weight) -> bool {
        let request = self.world.entropy.next_u64().max(1);
        let (is_unfit, is_damaged) = (weight >= Weight::Changed, weight >= Weight::Damage);
        self.tell_leader(attestation::Doubt { request, is_unfit, is_damaged });
        loop {
            if let Some(leader) = self.members.leader().filter(|_| !self.observed.lock().is_waiting) {
                let is_older = self.members.introduction(&leader.id).is_some_and(|hello| hello.release.is_empty());
                if is_older || self.members.others().next().is_none() {
                    return false;
                }
                if self.raft.network.attestation.findings().settled.contains(&request) {
                    return true;
                }
            }
            if let Some(to) = self.members.fit_voter().filter(|_| is_unfit && self.leadership.is_leader()) {
                tracing::info!("handing leadership to node {to}, which doesn't doubt its data");
                if let Err(error) = self.members.step_down(Some(to.as_str()), HAND_OVER_TIMEOUT).await {
                    tracing::warn!("node {to} did not take over leadership: {error}");
                    sleep(HAND_OVER_TIMEOUT).await;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn tell_leader(&self, doubt: attestation::Doubt) {
        self.raft.network.attestation.set_doubt(Some(doubt));
    }
}
