//! Stops the store: on request, after a fault, or only for writes because the disk is full.

use std::future::pending;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::Store;
use crate::upkeep::checkpoint::Purge;
use rqlite_base::world::Event;

/// How long closing the store may take, and the minimum time that the last checkpoint gets.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(8);
const CHECKPOINT_TIME_MIN: Duration = Duration::from_secs(1);

impl Store {
    /// Waits until this node can't go on, and returns the reason.
    pub async fn failed(&self) -> String {
        let raft_stopped = async {
            let why = self.parts.core.raft.stopped().await;
            if self.parts.is_retired.load(Ordering::Relaxed) { pending().await } else { why }
        };
        tokio::select! {
            biased;
            why = self.parts.core.fatal.wait() => why,
            why = raft_stopped => why,
        }
    }

    /// Calls [`Store::close_by`] with the default deadline of a few seconds.
    pub async fn close(&self) {
        self.close_by(Instant::now() + CLOSE_TIMEOUT).await;
    }

    /// Ends the running work, makes a last checkpoint so that the next start has nothing to replay, and shuts Raft
    /// down. Steps that aren't done at `deadline` are abandoned.
    pub async fn close_by(&self, deadline: Instant) {
        let ending = async { tokio::join!(self.parts.sqlite_upgrade.finish_log(), self.parts.backups.end_backups()) };
        let _ = timeout_at(deadline, ending).await;
        let checkpoint = self.parts.checkpointer.run(Purge::Window);
        let is_clean = timeout_at(deadline.max(Instant::now() + CHECKPOINT_TIME_MIN), checkpoint).await.is_ok();
        if !is_clean {
            tracing::info!("stopping without a last checkpoint, which would take long; the next start makes up for it");
        }
        self.parts.backups.remove_copies(is_clean).await;
        if let Err(error) = self.parts.core.raft.shutdown().await {
            tracing::warn!(
                "Raft did not stop cleanly; the node ends anyway, and no acknowledged write is lost: {error}"
            );
        }
    }

    /// Stops Raft, because this node can't write. The node still answers reads of its own data, and of the cluster's
    /// data if there are no other voters.
    pub async fn enter_read_only_mode(&self) {
        self.parts.core.free_space.mark_full();
        // Usually Raft has stopped already, because of the same error.
        let _ = self.parts.core.raft.shutdown().await;
        self.parts.core.raft.machine.call(|machine| machine.resume_reads()).await;
        self.parts.core.world.chaos.note(Event::DiskFullReadsContinue);
        // The entry that was being applied didn't cause the failure, so the next start must not report it as a suspect.
        let _ = self.parts.core.world.disk.remove(&self.parts.core.paths.applying());
    }
}
