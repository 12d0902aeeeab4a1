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
use crate::random::Random;

/// How long a node with old data gets to restart, and to ask for admission.
const JOIN_TIME: Duration = Duration::from_secs(8);

/// Longer than any wait before an election.
const STALL: Duration = Duration::from_secs(6);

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
                () if !has_written => "a write fails".into(),
                () if !has_read => "a read fails".into(),
                () if let Err(why) = transactions::commit_one(&mut stream, self.shared).await => {
                    format!("a transaction fails: {why}")
                }
                () if Instant::now() > deadline => "the stop doesn't end".into(),
                () => continue,
            };
            return Err(format!("restart: while the leader stops, and {} is called, {failure}", follower.name()));
        }
        self.note(Event::LeaderRestarted);
        Ok(())
    }

    /// Changes the data of a follower behind its back. The comparison of the nodes must get it repaired.
    pub(super) async fn let_a_node_differ(&self, follower: &Machine) -> Checked {
        follower.corrupt("PRAGMA user_version=424242");
        self.write(follower).await?;
        let violation = format!("repair: {} keeps data that differs from that of the others", follower.name());
        wait_until(&violation, async || {
            let _ = self.client_of(self.leader()).post("/attest", "", CALL_TIMEOUT).await;
            !follower.is_or_will_be_corrupt() && self.is_ready(follower).await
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

    /// Replaces the disk of the node that has begun the cluster alone. Its links stall as soon as it has the first
    /// entries or a snapshot, in which its id may be the only voter. It must not lead, also not after a restart.
    pub(super) async fn replace_the_first_node(&self, random: &mut Random) -> Checked {
        let (first, others) = self.machines.split_first().expect("there are three voters");
        let name = first.name();
        self.shared.keep_down(name);
        wait_until("progress: no other leader", async || self.leader().name() != name).await?;
        self.write(&others[0]).await?;

        first.replace(others.iter().map(Machine::raft_addr).collect::<Vec<_>>().join(","));
        self.shared.history().members.of(name).has_entries = false;
        self.shared.keep_none_down();
        self.shared.restart([name]).await;
        let deadline = Instant::now() + WAIT_MAX;
        while !self.shared.history().members.of(name).has_entries && Instant::now() < deadline {
            sleep(Duration::from_millis(1)).await;
        }
        others.iter().for_each(|other| turmoil::hold(name, other.name()));
        if random.chance(1, 3) {
            sleep(STALL / 10).await;
            self.shared.restart([name]).await;
        }
        sleep(STALL).await;
        if self.leader().name() == name {
            return Err(format!("elections: {name} leads under a membership of its predecessor"));
        }
        others.iter().for_each(|other| turmoil::release(name, other.name()));
        self.note(Event::FirstNodeReplaced);
        self.write(first).await.map(drop)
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
