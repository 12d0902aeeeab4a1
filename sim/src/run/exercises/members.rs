//! Exercises in which nodes are restarted, moved, repaired or left behind.
//!
//! Source: `docs/guide/clusters.md`, `docs/guide/troubleshooting.md#a-node-was-repaired`.

use std::time::Duration;

use rqlite::world::Event;
use tokio::time::{Instant, sleep};

use super::{CALL_TIMEOUT, Checked, Exercises, WAIT_MAX, wait_until};
use crate::clients::{reads, transactions};
use crate::cluster::machine::Machine;
use crate::cluster::operator::give_peers;

/// How long a node with old data gets to restart, and to ask for admission.
const JOIN_TIME: Duration = Duration::from_secs(8);

impl Exercises<'_> {
    /// Restarts the leader gracefully. No request to the `follower` may fail meanwhile.
    pub(super) async fn restart_the_leader(&self, follower: &Machine) -> Checked {
        // The first flag turns the transfer of leadership off. The second lets a write fail after a short delay.
        if self.options.has_flag("-raft-shutdown-stepdown") || self.options.has_flag("-raft-apply-timeout") {
            return Ok(());
        }
        self.write(follower).await?;
        let restarts = self.count(Event::Restart);
        let deadline = Instant::now() + WAIT_MAX;
        self.leader().ask_to_stop();
        while self.count(Event::Restart) == restarts {
            let [mut reader, mut stream] = [follower; 2].map(|node| self.client_of(node));
            let (has_written, has_read) = futures::join!(
                self.try_write(follower),
                reads::read_at(&mut reader, "weak", CALL_TIMEOUT, self.shared)
            );
            let failure = match () {
                () if !has_written => "a write fails",
                () if !has_read => "a read fails",
                () if transactions::commit_one(&mut stream, self.shared).await.is_none() => "a transaction fails",
                () if Instant::now() > deadline => "the stop doesn't end",
                () => continue,
            };
            return Err(format!("restart: while the leader stops, and {} is called, {failure}", follower.name()));
        }
        self.note(Event::LeaderRestarted);
        Ok(())
    }

    /// Changes the data of a follower behind its back. The comparison of the nodes must get it repaired.
    pub(super) async fn let_a_node_differ(&self, follower: &Machine) -> Checked {
        follower.spoil("PRAGMA user_version=424242");
        self.write(follower).await?;
        let violation = format!("repair: {} keeps data that differs from that of the others", follower.name());
        wait_until(&violation, async || {
            let _ = self.client_of(self.leader()).post("/attest", "", CALL_TIMEOUT).await;
            !follower.is_spoiled() && self.is_ready(follower).await
        })
        .await?;
        self.note(Event::DifferentNodeRepaired);
        self.write(follower).await.map(drop)
    }

    /// Damages a page of an idle follower. No write meets or replaces that page, so the follower has to find the damage
    /// and to ask for another node's database by itself.
    pub(super) async fn damage_a_follower(&self, follower: &Machine) -> Checked {
        self.damage(follower).await?;
        let violation = format!("repair: {} stays damaged, although the other nodes are sound", follower.name());
        wait_until(&violation, async || !follower.has_damaged_page() && self.is_ready(follower).await).await?;
        self.note(Event::DamageRepaired);
        self.write(follower).await.map(drop)
    }

    /// Restarts all nodes at new addresses. They must find each other again.
    pub(super) async fn move_all_nodes(&self) -> Checked {
        self.machines.iter().for_each(|machine| self.shared.move_away(machine.name()));
        self.shared.restart(self.machines.iter().map(Machine::name)).await;
        for machine in self.machines {
            self.write(machine).await?;
        }
        self.note(Event::AllNodesMoved);
        Ok(())
    }

    /// Recovers the cluster with a `peers.json` that leaves out the node `lost`. When that node comes back with its
    /// old data, it must be refused, and must not disturb the others.
    pub(super) async fn recover_without(&self, lost: &Machine) -> Checked {
        let survivors = || self.machines.iter().filter(|machine| machine.name() != lost.name());
        let survivor = survivors().next().expect("the cluster has several voters");
        self.shared.keep_down(lost.name());
        give_peers(survivors(), self.shared);
        self.shared.restart(survivors().map(Machine::name)).await;
        let written = self.write(survivor).await?;

        lost.leave_behind();
        self.shared.keep_none_down();
        self.shared.restart([lost.name()]).await;
        sleep(JOIN_TIME).await;
        self.write(survivor).await?;
        if self.shared.history().members.of(lost.name()).applied >= written {
            return Err(format!("members: {} has joined with data from before a recovery", lost.name()));
        }
        self.note(Event::OldDataRefused);
        Ok(())
    }
}
