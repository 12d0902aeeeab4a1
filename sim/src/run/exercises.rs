//! An *exercise* brings about a situation for which the manual makes a promise, and checks that promise.
//!
//! Random faults create some of these situations too. But while several faults overlap, almost any request may fail,
//! so no check can demand that a particular one succeeds. Exercises therefore come last in a run, when nothing else
//! disturbs the cluster. Unlike a directed test, they meet the flags, the conditions and the past that the seed has
//! given to the cluster. No later check depends on the state in which they leave it.

mod drill;
mod members;
mod panics;
mod quorum;
mod stop;
mod store;

use std::time::Duration;

use rqlite::world::Event;

pub(super) use crate::checks::liveness::{WAIT_MAX, wait_until};
use crate::checks::operations::Index;
use crate::clients::http::Client;
use crate::clients::{progress, writes};
use crate::cluster::machine::Machine;
use crate::cluster::object_store::Store;
use crate::cluster::shared::Shared;
use crate::database::ops::append;
use crate::plan::options::Options;
use crate::random::Random;
use crate::world::log::NodeLogs;

pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of an exercise. The error is the violation.
pub(super) type Checked<T = ()> = Result<T, String>;

/// A cluster that has passed its final checks.
pub struct Exercises<'a> {
    pub client: Client,
    pub machines: &'a [Machine],
    pub options: &'a Options,
    /// The object store, unless another running cluster uses it too.
    pub store: Option<&'a Store>,
    pub log: &'a NodeLogs,
    pub shared: &'a Shared,
}

impl<'a> Exercises<'a> {
    /// Runs the exercises that the seed chooses, among those that the cluster is large enough for.
    pub async fn run(&self, mut random: Random) -> Checked {
        let members = progress::wait_until_synced(&mut self.client.sibling(), self.machines, self.shared).await;
        let Some(members) = members else { return Ok(()) };
        let votes = |machine: &&Machine| members.iter().any(|member| member.is_voter && member.id == machine.name());
        let mut voters: Vec<&Machine> = self.machines.iter().filter(votes).collect();
        random.shuffle(&mut voters);
        let follower = voters.iter().find(|voter| voter.name() != self.leader().name());
        let cluster = &self.options.cluster;

        self.time_quorum_reads(&voters, &mut random).await?;
        self.outlive_a_named_point().await?;
        self.lose_single_objects(random.fork("losses")).await?;
        if random.chance(1, 4) {
            self.survive_panics(&mut random).await?;
        }
        let archive = self.store.filter(|store| store.archive_interval().is_some());
        if let Some(store) = archive.filter(|_| random.fork("stop").chance(1, 2)) {
            return self.stop_the_cluster(store, &mut random).await;
        }
        if archive.is_some() && random.fork("recovery").chance(1, 2) {
            return self.exercise_the_store(&mut random).await;
        }
        match (random.below(7), follower) {
            (1.., _) if cluster.voters == 1 && voters.len() > 2 => self.replace_the_first_node(&mut random).await,
            (0, Some(_)) => self.cut_off_a_node(voters[0]).await,
            (1, Some(follower)) if voters.len() > 2 => self.restart_the_leader(follower).await,
            (2, Some(follower)) if voters.len() > 2 => self.let_a_node_differ(follower).await,
            // `-join` has to name all voters, and it names only those that have formed the cluster.
            (3, Some(_)) if cluster.late == 0 => self.move_all_nodes().await,
            (4, Some(follower)) if cluster.voters > 2 => self.recover_without(follower).await,
            (5, Some(follower)) => self.damage_a_follower(follower).await,
            _ => self.exercise_the_store(&mut random).await,
        }
    }

    fn leader(&self) -> &'a Machine {
        let history = self.shared.history();
        let leader = self.machines.iter().find(|machine| history.leader() == Some(machine.name()));
        leader.expect("the final checks have needed a leader")
    }

    fn note(&self, event: Event) {
        self.shared.history().reached.note(event);
    }

    fn count(&self, event: Event) -> u64 {
        self.shared.history().reached.count(event)
    }

    fn client_of(&self, machine: &Machine) -> Client {
        let mut client = self.client.sibling();
        client.switch_to_machine(machine.name());
        client
    }

    async fn is_ready(&self, machine: &Machine) -> bool {
        self.client_of(machine).get("/readyz", CALL_TIMEOUT).await.is_ok_and(|answer| answer.status == 200)
    }

    /// Damages a page of the node's main file.
    async fn damage(&self, node: &Machine) -> Checked {
        // Without a checkpoint, the WAL may have a newer version of the page, which would heal it.
        wait_until("stops: no checkpoint in an exercise", async || {
            self.client_of(node).post("/snapshot", "", CALL_TIMEOUT).await.is_ok_and(|answer| answer.status < 300)
        })
        .await?;
        node.damage_a_page();
        Ok(())
    }

    /// Sends one write. Returns whether it was acknowledged.
    async fn try_write(&self, machine: &Machine) -> bool {
        let statements = vec![append(self.shared.history().next_id())];
        writes::execute(&mut self.client_of(machine).pinned(), statements, true, CALL_TIMEOUT, self.shared)
            .await
            .is_some()
    }

    /// Sends writes until one is acknowledged, and returns its index.
    async fn write(&self, machine: &Machine) -> Checked<Index> {
        let violation = format!("progress: no write through {} in an exercise", machine.name());
        wait_until(&violation, async || self.try_write(machine).await).await?;
        Ok(self.shared.history().baseline())
    }
}
