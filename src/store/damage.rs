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
use std::sync::atomic::Ordering;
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

/// The same for a wait that may last for ever.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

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
        tokio::join!(damage.settle_always(), damage.doubt_if_undecided());
    })
}

/// Keeps this node's doubt about its file, and settles it.
pub struct Damage {
    pub(crate) world: World,
    pub(crate) options: Arc<crate::Options>,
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

    /// Whether writes are refused. A restore would run them again in a sound file, perhaps with other results than clients were told.
    pub(crate) fn refuses_writes(&self) -> bool {
        self.is_damaged() && self.options.archives.load(Ordering::Relaxed)
    }

    /// Whether other nodes, or a restore, may have another result than the one of this node, in which there was `sign`.
    pub(crate) fn makes_unknown(&self, sign: Option<Sign>) -> bool {
        sign.is_some_and(|sign| sign.weight >= Weight::Damage)
            && (self.is_damaged() || self.observed.lock().is_waiting)
            && (self.members.others().next().is_some() || self.options.archives.load(Ordering::Relaxed))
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

    async fn settle_always(&self) {
        let mut sign = None;
        loop {
            let settling = async {
                if let Some(sign) = &sign {
                    self.settle(sign).await;
                }
                std::future::pending().await
            };
            sign = tokio::select! {
                biased;
                other = self.doubts().other_than(sign.as_ref()) => other,
                never = settling => never,
            };
            self.raft.network.attestation.set_doubt(None);
            self.raft.machine.submit(|machine| {
                if let Err(fault) = machine.store_doubt() {
                    tracing::warn!("a restart may forget what this node knows about its database file: {fault}");
                }
            });
        }
    }

    /// If the nodes differ, and none is known to be right, each one checks its own file.
    async fn doubt_if_undecided(&self) {
        let mut checked = 0;
        loop {
            sleep(WATCH_INTERVAL).await;
            let since = self.raft.network.attestation.findings().undecided_since;
            if since != 0 && std::mem::replace(&mut checked, since) != since {
                self.note(Sign::new(Weight::Hint, "the nodes have different data"));
            }
        }
    }

    /// Finds out whether `sign` is true. If the file is replaced meanwhile, the caller drops this future.
    async fn settle(&self, sign: &Sign) {
        loop {
            let members = self.members.list().len();
            let is_equal = self.wait_for_comparison(sign.weight).await;
            if is_equal && sign.weight == Weight::Changed {
                return self.doubts().settle(sign, None);
            }
            // A new member may have a sound copy.
            while self.members.list().len() <= members {
                let (began, written) = (Instant::now(), self.observed.lock().last_change);
                let finding = if sign.weight == Weight::Proof && !is_equal {
                    Some(Finding { text: sign.text.clone(), is_grave: true })
                } else {
                    check::run(&self.readers, sign).await
                };
                let is_unfit = finding.as_ref().is_some_and(|finding| finding.is_grave);
                self.tell_leader(attestation::Doubt { request: 0, is_unfit, is_damaged: finding.is_some() });
                self.doubts().settle(sign, finding);
                let again = Instant::now() + RECHECK_PAUSE_MIN.max(began.elapsed() * RECHECK_PAUSE_FACTOR);
                while self.members.list().len() <= members
                    && (Instant::now() < again || self.observed.lock().last_change == written)
                {
                    sleep(WATCH_INTERVAL).await;
                }
            }
        }
    }

    /// Has the leader compare all files, and waits until it has no better one for this node. Returns whether they are equal.
    async fn wait_for_comparison(&self, weight: Weight) -> bool {
        let request = self.world.entropy.next_u64().max(1);
        let is_unfit = weight >= Weight::Changed || self.is_damaged();
        let is_damaged = weight >= Weight::Damage || self.doubts().is(|doubt| doubt.finding.is_some());
        self.tell_leader(attestation::Doubt { request, is_unfit, is_damaged });
        loop {
            if let Some(leader) = self.members.leader().filter(|_| !self.observed.lock().is_waiting) {
                let is_older = self.members.introduction(&leader.id).is_some_and(|hello| hello.release.is_empty());
                if is_older || self.members.others().next().is_none() {
                    return false;
                }
                let findings = self.raft.network.attestation.findings();
                if findings.settled.contains(&request) {
                    return findings.undecided_since == 0;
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
