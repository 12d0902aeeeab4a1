//! Stops the store: on request, after a fault, or only for writes because the disk is full.

use std::future::pending;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::Store;
use super::checkpoint::Purge;

/// How long a leader that stops waits until the archive has its last writes.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long it waits for that before it hands over. The next leader goes on with the archive, unless it is stopped too.
const HAND_OVER_ARCHIVE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long closing the store may take, and how much of it the last checkpoint has at least.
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

    /// Lets a leader that is about to hand over and stop upload its last writes.
    pub async fn archive_before_hand_over(&self) {
        if let Err(lacking) = self.parts.archive.flush(HAND_OVER_ARCHIVE_TIMEOUT).await {
            tracing::warn!(
                "the log archive lacks {lacking}; keep a majority of the nodes running until it has caught up"
            );
        }
    }

    /// Does the same as [`Store::close_by`], within some seconds.
    pub async fn close(&self) {
        self.close_by(Instant::now() + CLOSE_TIMEOUT).await;
    }

    /// Ends the work that still runs, makes a last checkpoint, so that the next start has nothing to replay, and shuts Raft down. What
    /// isn't done at `deadline` is given up.
    pub async fn close_by(&self, deadline: Instant) {
        // Without its first base backup, the store has nothing of this timeline. So that gets nearly all the time there is.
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
        // The archive may be waiting for a part of the log. Other backups would take too long.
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

    /// Stops Raft, because this node can't write. The node still answers reads of its own data, and of the cluster's data if
    /// there are no other voters.
    pub async fn enter_read_only_mode(&self) {
        self.parts.free_space.mark_full();
        // Mostly Raft has stopped already, because of the same error.
        let _ = self.parts.raft.shutdown().await;
        self.parts.machine.call(|machine| machine.resume_reads()).await;
        self.parts.world.chaos.reached("disks: full, and reads go on");
        // The entry that was being applied isn't the reason, so the next start needn't name it.
        let _ = self.parts.world.disk.remove(&self.parts.paths.applying());
    }
}
