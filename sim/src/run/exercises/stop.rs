//! Stops a whole cluster as an orchestrator does: in any order, and while clients write.
//!
//! Source: `docs/reference/clusters.md#steps-of-a-shutdown`.

use std::time::Duration;

use futures::future::join_all;
use rqlite::world::Event;
use tokio::time::{Instant, sleep};

use super::{CALL_TIMEOUT, Checked, Exercises, wait_until};
use crate::cluster::machine::Machine;
use crate::cluster::object_store::Store;
use crate::random::Random;

/// After this time, the program ends a stop by force.
const STOP_MAX: Duration = Duration::from_secs(50);

const WRITE_PAUSE: Duration = Duration::from_millis(100);

impl Exercises<'_> {
    /// If all nodes stop without an error, the log archive must have every acknowledged write. They must do so, unless
    /// the object store hangs.
    pub(super) async fn stop_the_cluster(&self, store: &Store, random: &mut Random) -> Checked {
        if self.options.is_fork() {
            self.promote().await?;
        }
        let hangs = random.chance(1, 4);
        store.hang(hangs);
        self.write(self.leader()).await?;
        if hangs {
            self.list_the_recent_past().await?;
        }
        let mut order: Vec<&Machine> = self.machines.iter().collect();
        random.shuffle(&mut order);
        let writing = join_all(self.machines.iter().map(async |machine| {
            while machine.exit().is_none() {
                self.try_write(machine).await;
                sleep(WRITE_PAUSE).await;
            }
        }));
        tokio::join!(stop_all(&order, random), writing).0?;
        store.hang(false);
        self.note(Event::ClusterStopped);

        // A node may also have failed to join its cluster, or to leave it.
        let error = order.iter().find(|machine| machine.leaves_writes_behind()).and_then(|it| it.exit()?.err());
        self.shared.history().reached.tally("stops: a stopped cluster has archived all", hangs && error.is_some());
        match error {
            Some(_) if hangs => Ok(()),
            Some(error) => Err(format!("stops: although the store works, a node ends with: {error}")),
            None => {
                let acknowledged = self.shared.history().baseline();
                let recovered = self.recover_newest(acknowledged, "recovery: after all nodes have stopped", random);
                recovered.await.map_err(|why| format!("recovery: it is refused after all nodes have stopped: {why}"))
            }
        }
    }

    async fn list_the_recent_past(&self) -> Checked {
        self.note(Event::ObjectStoreHung);
        match self.client_of(self.leader()).get("/db/log?limit=1000", 2 * CALL_TIMEOUT).await {
            Ok(answer) if answer.status == 200 => Ok(()),
            reply => Err(format!("progress: while the store hangs, /db/log answers {reply:?}")),
        }
    }
}

/// Each node gets its signal together with the one before it, a moment later, or when that one has ended.
async fn stop_all(order: &[&Machine], random: &mut Random) -> Checked {
    let mut signalled = Instant::now();
    for machine in order {
        machine.shut_down();
        signalled = Instant::now();
        match random.below(3) {
            0 => {}
            1 => sleep(Duration::from_millis(random.below(1_500))).await,
            _ => wait_for_exit(machine, signalled).await?,
        }
    }
    for machine in order {
        wait_for_exit(machine, signalled).await?;
    }
    Ok(())
}

async fn wait_for_exit(machine: &Machine, signalled: Instant) -> Checked {
    let violation = format!("stops: {} takes longer than {STOP_MAX:?} to stop", machine.name());
    wait_until(&violation, async || machine.exit().is_some() || signalled.elapsed() > STOP_MAX).await?;
    machine.exit().map(drop).ok_or(violation)
}
