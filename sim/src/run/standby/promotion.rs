//! The promotion of a standby.
//!
//! Source: `docs/reference/recovery.md#promotion`.

use std::time::{Duration, UNIX_EPOCH};

use rqlite::backup::recovery::Target;
use tokio::time::sleep;

use super::Standby;
use crate::checks::invariants::model;
use crate::checks::invariants::standby::{Heartbeat, may_seem_gone, readable};
use crate::checks::operations::Index;
use crate::clients::writes;
use crate::cluster::recovery::recover;
use crate::cluster::shared::Shared;
use crate::database::ops::append;
use crate::run::exercises::{CALL_TIMEOUT, Checked, WAIT_MAX, wait_until};
use crate::world::clock;
use crate::world::disk::{Counted, Error, Failure};

impl Standby {
    pub fn is_to_be_promoted(&self) -> bool {
        self.options.promotes_standby && self.followed.borrow()[0].history().promised.archived.is_some()
    }

    /// Asks for a promotion with these further `parameters`. The standby must refuse, unless the heartbeat of
    /// `production` is old or tells of a shutdown.
    pub(super) async fn promote_without_force(&self, parameters: &str, timeout: Duration, production: &Shared) {
        // A stale answer about the first heartbeat says that there is none. The standby then has to go by the clocks.
        if self.store.heartbeats().len() < 2 {
            return;
        }
        let began = clock::elapsed();
        let path = format!("/auto-backup?promote{parameters}");
        let Ok(answer) = self.client().post(&path, "", timeout).await else { return };
        let heartbeat = |object: &bucket::Object| Heartbeat {
            written: object.modified.duration_since(UNIX_EPOCH + clock::EPOCH).unwrap_or_default(),
            released_after: object
                .metadata
                .get("rqlite-released")
                .and_then(|it| it.parse().ok())
                .map(Duration::from_secs),
        };
        let heartbeats = Vec::from_iter(self.store.heartbeats().iter().map(heartbeat));
        let result = match answer.status {
            200 => Err(format!(
                "standby: at {began:?} it accepts {path}, although production may be running: {:?}: {}",
                readable(&heartbeats, began),
                answer.text()
            )),
            _ => Ok(()),
        };
        let is_excused = may_seem_gone(&heartbeats, began..clock::elapsed());
        production.history().judge("standby: no promotion beside production", is_excused, result);
    }

    /// Promotes the standby, perhaps with a fault in the middle. It must then have everything that the `lost` cluster
    /// has archived, keep its own writes across a power failure, and be what a recovery takes.
    pub async fn take_over(&self, lost: &Shared) -> Checked {
        let (mut random, mut client) = (self.random("takeover"), self.client());
        let shared = &self.shared;
        // Once the standby is promoted, nobody repairs its file.
        let is_sound = async || {
            self.restart_if_ended().await;
            let is_ready = client.get("/readyz", CALL_TIMEOUT).await.is_ok_and(|answer| answer.status == 200);
            is_ready && !self.machine.has_damaged_page()
        };
        wait_until("standby: it isn't ready after its faults have ended", is_sound).await?;
        self.machine.disk.end_rot();
        // Production has to be silent for longer than this.
        sleep(Duration::from_secs(self.random("silence").one_of([0, 0, 0, 0, 20, 60]))).await;
        self.promote_without_force("", CALL_TIMEOUT, lost).await;
        let mut post = async |path| client.post(path, "", WAIT_MAX).await.is_ok_and(|answer| answer.status == 200);
        if random.chance(1, 2) {
            // If the disk fails before the promotion is durable, it must leave a standby.
            let path = "db.state".into();
            self.machine.disk.arm(Failure {
                counted: Counted::Changes,
                path,
                after: random.below(12),
                error: Error::PowerCut,
            });
            let _ = self.client().post("/auto-backup?promote&force", "", CALL_TIMEOUT).await;
            self.end_process(true).await;
            self.begin_process().await;
        }
        wait_until("standby: it can't be promoted", async || post("/auto-backup?promote&force").await).await?;
        let archived = lost.history().promised.archived.as_ref().map_or(0, |(_, index)| *index);
        let mut claim = model::inherited(&shared.history(), archived.max(self.shown.get().1), &shared.scratch)?;
        claim.what = format!("standby: after entry {archived} was archived, the data with which it was promoted");
        lost.history().claim(claim);

        for restarts in [true, false] {
            let write = async || {
                let statements = vec![append(shared.history().next_id())];
                writes::execute(&mut self.client(), statements, true, CALL_TIMEOUT, shared).await.is_some()
            };
            wait_until("standby: it takes no write after its promotion", write).await?;
            if restarts {
                self.end_process(true).await;
                self.begin_process().await;
            }
        }
        wait_until("standby: it doesn't take the backups over", async || post("/auto-backup").await).await?;
        let recovered = recover(&self.machine, Target::Latest, &mut random, shared).await;
        let file = recovered.map_err(|why| format!("standby: a recovery is refused after the promotion: {why}"))?;
        let written = shared.history().baseline();
        shared.claim_file("standby: a recovery after the promotion", written..=Index::MAX, &file);
        Ok(())
    }
}
