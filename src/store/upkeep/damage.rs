//! What a node does when it detects corruption ("damage") in its database (`docs/design/attestation.md`).
//!
//! ```text
//! a page fails its checksum ─┬─ a healthy voter can lead ──► hand over ─┐
//!                            ├─ another node leads ─────────────────────┼─► abandon the database ─► get another's
//!                            ├─ only a read replica is healthy ─────────┘
//!                            └─ no node is healthy ─► refuse writes, serve the intact pages, name the backup
//! ```
//!
//! A damaged leader [gives way](crate::leadership::give_way), and a healthy node [sends](super::sharing) its database.
//! The [`scrubber`] finds corruption in pages that no query reads.

mod scrubber;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::Store;
use crate::leadership::role::Leadership;
use crate::leadership::succession::Database;
use crate::lifecycle::core::Core;
use crate::membership::members::Members;
use rqlite_base::world::Event;
use rqlite_db::damage::{Damage as Evidence, DamageReport};
pub use scrubber::ScrubStatus;

/// How often a corrupt node checks for a healthy node, and how often a waiting request checks for the next leader.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a request waits for another voter to take over leadership.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a damaged leader asks for an upload while the log archive lacks writes.
const ARCHIVE_INTERVAL: Duration = Duration::from_secs(1);

/// Scrubs the database. Whenever it is corrupt, asks for another node's database. Never returns.
pub fn watch(store: Store) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let damage = store.damage();
        tokio::join!(damage.scrub_always(), damage.react_always(), complete_archive(&store));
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
    pub(crate) core: Arc<Core>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) members: Arc<Members>,
    pub(crate) scrubbing: Mutex<ScrubStatus>,
    /// See [`Damage::needs_restart`].
    pub(crate) needs_restart: AtomicBool,
}

impl Damage {
    pub(crate) fn report(&self) -> &DamageReport {
        self.core.readers.current().damage()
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
        self.core.observed.get().repairs
    }

    /// Whether another node may have a healthy database with which to repair this node. A node that hasn't answered
    /// lately counts, because it may come back.
    pub fn may_be_repaired(&self) -> bool {
        let is_unfit = |id: &str| self.core.raft.network.reports.of(id).is_some_and(|report| report.is_damaged);
        self.members.others().any(|member| !is_unfit(&member.id))
    }

    /// Returns how much more free disk space this node needs to receive another node's database.
    pub fn lacking_bytes(&self) -> u64 {
        self.core.raft.lacking_bytes.load(Ordering::Relaxed)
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

    /// Whether this node leads with a corrupt database, and a healthy node is about to take over.
    fn is_handing_over(&self) -> bool {
        self.is_damaged()
            && self.leadership.is_leader()
            && self.members.successor_of_damaged().is_some_and(|it| it.database > Database::Waiting)
    }

    /// Whether another voter has lately reported a healthy database, even if it can't be elected at the moment.
    pub(crate) fn has_sound_voter(&self) -> bool {
        self.members.others().any(|other| other.is_voter && self.is_sound(&other.id))
    }

    fn is_sound(&self, id: &str) -> bool {
        self.core.raft.network.reports.of(id).is_some_and(|report| report.is_sound())
    }

    async fn react_always(&self) {
        let mut known: Option<Evidence> = None;
        loop {
            let abandoning = async {
                if known.is_some() {
                    self.abandon_for_repair().await;
                }
                std::future::pending().await
            };
            known = tokio::select! {
                biased;
                other = self.report().other_than(known.as_ref()) => other,
                never = abandoning => never,
            };
            if known.is_some() {
                self.core.world.chaos.note(Event::DamageFound);
            }
            self.store_checksums();
        }
    }

    /// Abandons the database as soon as a healthy node can send its own: the leader, or a read replica if this node has
    /// no successor. Until then, this node keeps serving as well as it can.
    async fn abandon_for_repair(&self) {
        let has_only_replica = || {
            self.leadership.is_leader()
                && self.members.successor_of_damaged().is_none()
                && self.members.others().any(|other| !other.is_voter && self.is_sound(&other.id))
        };
        while !self.follows() && !has_only_replica() {
            sleep(POLL_INTERVAL).await;
        }
        self.core.raft.machine.call(|machine| machine.abandon_if_damaged()).await;
    }

    /// Saves the page checksums for the next start. Doesn't wait for that, because a long statement may be running on
    /// the writer's lane.
    fn store_checksums(&self) {
        let fatal = self.core.fatal.clone();
        self.core.raft.machine.submit(move |machine| {
            if let Err(fault) = machine.store_checksums() {
                fatal.stop(fault);
            }
        });
    }
}
