//! What a node does when it detects corruption ("damage") in its database (`docs/design/attestation.md`).
//!
//! ```text
//! a page fails its checksum ─┬─ a healthy voter can lead ──► hand over ─┐
//!                            ├─ another node leads ─────────────────────┼─► abandon the database ─► get another's
//!                            ├─ only a read replica is healthy ─────────┘
//!                            └─ no node is healthy ─► refuse writes, serve the intact pages, name the backup
//! ```
//!
//! A healthy node sends its database in the same way as after an upgrade of SQLite
//! ([`crate::membership::sqlite_upgrade`]). The [`scrubber`] finds corruption in pages that no query reads.

mod scrubber;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::Store;
use crate::leadership::role::Leadership;
use crate::lifecycle::fatal::Fatal;
use crate::membership::members::Members;
use rqlite_base::world::{Event, World};
use rqlite_db::damage::{Damage as Evidence, DamageReport};
use rqlite_db::database::Paths;
use rqlite_db::readers::Readers;
use rqlite_raft::Raft;
use rqlite_raft::observed::Observed;
pub use scrubber::ScrubStatus;

/// How often a corrupt node checks for a healthy node, and how often a waiting request checks for the next leader.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long another voter may take to take over leadership, and how long a request waits for that.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a damaged leader asks for an upload while the log archive lacks writes.
const ARCHIVE_INTERVAL: Duration = Duration::from_secs(1);

/// Scrubs the database. Whenever it is corrupt, hands over leadership and asks for another node's database. Never
/// returns.
pub fn watch(store: Store) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let damage = store.damage();
        tokio::join!(damage.scrub_always(), damage.give_way_always(), complete_archive(&store));
    })
}

/// Uploads the last writes to the log archive at once, not at its interval, while the database is corrupt. If no node
/// has a healthy copy, the database will be restored from that archive.
async fn complete_archive(store: &Store) {
    loop {
        store.damage().report().other_than(None).await;
        if store.is_leader() && store.archive().lacking().is_some() && !store.archive().awaits_first_base() {
            store.archive().wake();
        }
        sleep(ARCHIVE_INTERVAL).await;
    }
}

/// Acts on damage in this node's database.
pub struct Damage {
    pub(crate) world: World,
    pub(crate) paths: Paths,
    pub(crate) options: Arc<crate::Options>,
    pub(crate) raft: Raft,
    pub(crate) readers: Readers,
    pub(crate) observed: Arc<Mutex<Observed>>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) members: Arc<Members>,
    pub(crate) fatal: Fatal,
    pub(crate) scrubbing: Mutex<ScrubStatus>,
    /// See [`Damage::needs_restart`].
    pub(crate) needs_restart: AtomicBool,
}

impl Damage {
    pub(crate) fn report(&self) -> &DamageReport {
        self.readers.current().damage()
    }

    /// Describes the corruption that was found, if there is any.
    pub fn finding(&self) -> Option<String> {
        self.report().get().map(|evidence| evidence.text)
    }

    /// Whether a page is known to be corrupt. The node then accepts no writes, because the repair may be to restore a
    /// backup, which would lose them. It also makes no automatic backups, which would fail at that page.
    pub fn is_damaged(&self) -> bool {
        self.report().is_damaged()
    }

    /// Waits until damage is found, or is gone.
    pub async fn wait_for_change(&self) {
        self.report().other_than(self.report().get().as_ref()).await;
    }

    /// Returns how often this process has replaced its database with that of another node, because it was damaged or
    /// wrong.
    pub fn repairs(&self) -> u64 {
        self.observed.lock().repairs
    }

    /// Whether another node may have a healthy database with which to repair this node. A node that hasn't answered
    /// lately counts, because it may come back.
    pub fn may_be_repaired(&self) -> bool {
        let is_unfit = |id: &str| self.raft.network.reports.of(id).is_some_and(|report| report.is_damaged);
        self.members.others().any(|member| !is_unfit(&member.id))
    }

    /// Whether this node leaves its reads to the leader, because its own database is damaged.
    pub fn avoids_own_file(&self) -> bool {
        self.is_damaged() && self.follows()
    }

    /// If this node leads with a corrupt database, waits a while for a healthy node to take over.
    pub async fn wait_for_successor(&self) {
        if self.is_handing_over() {
            let replaced = async {
                while self.is_handing_over() || self.members.leader().is_none() {
                    sleep(POLL_INTERVAL).await;
                }
            };
            // After the timeout, this node serves the request as well as it can.
            let _ = Box::pin(timeout(HAND_OVER_TIMEOUT, replaced)).await;
        }
    }

    fn follows(&self) -> bool {
        self.members.leader().is_some_and(|leader| leader.id != self.members.id())
    }

    fn is_handing_over(&self) -> bool {
        self.is_damaged() && self.leadership.is_leader() && self.members.fit_voter().is_some()
    }

    async fn give_way_always(&self) {
        let mut known: Option<Evidence> = None;
        loop {
            let giving_way = async {
                if known.is_some() {
                    self.give_way().await;
                }
                std::future::pending().await
            };
            known = tokio::select! {
                biased;
                other = self.report().other_than(known.as_ref()) => other,
                never = giving_way => never,
            };
            if known.is_some() {
                self.world.chaos.note(Event::DamageFound);
            }
            self.store_checksums();
        }
    }

    /// Hands leadership to a healthy node, and then abandons the database in order to get that node's. Until there is a
    /// healthy node, this node keeps serving as well as it can.
    async fn give_way(&self) {
        loop {
            let is_sound = |id: &str| self.raft.network.reports.of(id).is_some_and(|report| report.is_fit());
            let leads = self.leadership.is_leader();
            if let Some(to) = self.successor().filter(|_| leads) {
                tracing::info!("handing leadership to node {to}, which has undamaged data");
                if let Err(error) = self.members.step_down(Some(&to), HAND_OVER_TIMEOUT).await {
                    tracing::warn!("node {to} did not take over leadership: {error}");
                    sleep(HAND_OVER_TIMEOUT).await;
                }
            } else if self.follows()
                || leads && self.members.others().any(|other| !other.is_voter && is_sound(&other.id))
            {
                return self.raft.machine.call(|machine| machine.abandon_if_damaged()).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the voter that should lead instead of this node. If no voter is fully healthy, chooses one that is
    /// intact but can't apply the log because the cluster is changing its SQLite. As the leader, such a voter can
    /// recompute the log with its own database.
    fn successor(&self) -> Option<String> {
        let is_sound =
            |id: &str| self.raft.network.reports.of(id).is_some_and(|report| report.is_waiting && !report.is_damaged);
        let waiting =
            || self.members.others().find(|other| other.is_voter && is_sound(&other.id)).map(|other| other.id);
        self.members.fit_voter().map(|id| id.to_string()).or_else(waiting)
    }

    /// Saves the page checksums for the next start. Doesn't wait for that, because a long statement may be running on
    /// the writer's lane.
    fn store_checksums(&self) {
        let fatal = self.fatal.clone();
        self.raft.machine.submit(move |machine| {
            if let Err(fault) = machine.store_checksums() {
                fatal.stop(fault);
            }
        });
    }
}
