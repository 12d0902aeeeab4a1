//! Stops the store: on request, after a fault, or only for writes because the disk is full.

use std::future::pending;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::Store;
use crate::upkeep::checkpoint::Purge;
use rqlite_base::world::Event;

/// How long a leader that stops waits until the archive has its last writes.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a stopping leader waits for the archive before it transfers leadership. This is short, because the next
/// leader continues the archive, unless it is stopped too.
const HAND_OVER_ARCHIVE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long closing the store may take, and the minimum time that the last checkpoint gets.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(8);
const CHECKPOINT_TIME_MIN: Duration = Duration::from_secs(1);

impl Store {
    /// Waits until this node can't go on, and returns the reason.
    pub async fn failed(&self) -> String {
        let raft_stopped = async {
            let why = self.parts.raft.stopped().await;
            if self.parts.is_retired.load(Ordering::Relaxed) { pending().await } else { why }
        };
        tokio::select! {
            biased;
            why = self.parts.fatal.wait() => why,
            why = raft_stopped => why,
        }
    }

    /// Uploads the last writes to the log archive. Called on a leader that is about to transfer leadership and stop.
    pub async fn archive_before_hand_over(&self) {
        if let Err(lacking) = self.parts.archive.flush(HAND_OVER_ARCHIVE_TIMEOUT).await {
            tracing::warn!(
                "the log archive lacks {lacking}; keep a majority of the nodes running until it has caught up"
            );
        }
    }

    /// Calls [`Store::close_by`] with the default deadline of a few seconds.
    pub async fn close(&self) {
        self.close_by(Instant::now() + CLOSE_TIMEOUT).await;
    }

    /// Ends the running work, makes a last checkpoint so that the next start has nothing to replay, and shuts Raft
    /// down. Steps that aren't done at `deadline` are abandoned.
    pub async fn close_by(&self, deadline: Instant) {
        // Until the first base backup is uploaded, the object store has nothing of this timeline. That upload therefore
        // gets nearly all the available time.
        let awaits_base = self.parts.leadership.is_leader() && self.parts.archive.awaits_first_base();
        if awaits_base {
            let time = deadline.saturating_duration_since(Instant::now() + CHECKPOINT_TIME_MIN);
            self.parts.archive.wait_for_archive(time).await;
        }
        let archive = async {
            if self.parts.leadership.is_leader() && !awaits_base {
                self.parts.archive.wait_for_archive(ARCHIVE_TIMEOUT).await;
            }
            self.parts.sqlite_upgrade.finish_log().await;
        };
        // The archive gets time to upload the rest of the log. Other backups are ended, because they would take too
        // long.
        let _ = timeout_at(deadline, async { tokio::join!(archive, self.parts.backups.end_backups()) }).await;
        let checkpoint = self.parts.checkpointer.run(Purge::Window);
        let is_clean = timeout_at(deadline.max(Instant::now() + CHECKPOINT_TIME_MIN), checkpoint).await.is_ok();
        if !is_clean {
            tracing::info!("stopping without a last checkpoint, which would take long; the next start makes up for it");
        }
        self.parts.backups.remove_copies(is_clean).await;
        if let Err(error) = self.parts.raft.shutdown().await {
            tracing::warn!(
                "Raft did not stop cleanly; the node ends anyway, and no acknowledged write is lost: {error}"
            );
        }
    }

    /// Stops Raft, because this node can't write. The node still answers reads of its own data, and of the cluster's
    /// data if there are no other voters.
    pub async fn enter_read_only_mode(&self) {
        self.parts.free_space.mark_full();
        // Usually Raft has stopped already, because of the same error.
        let _ = self.parts.raft.shutdown().await;
        self.parts.machine.call(|machine| machine.resume_reads()).await;
        self.parts.world.chaos.note(Event::DiskFullReadsContinue);
        // The entry that was being applied didn't cause the failure, so the next start must not report it as a suspect.
        let _ = self.parts.world.disk.remove(&self.parts.paths.applying());
    }
}
