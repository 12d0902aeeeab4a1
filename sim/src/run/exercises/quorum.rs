//! Exercises about which requests need a quorum, and which don't.
//!
//! Source: `docs/guide/clusters.md#what-is-promised`, `docs/reference/http.md#during-a-change-of-the-leader`.

use std::time::Duration;

use futures::future::try_join_all;
use rqlite::world::Event;
use tokio::time::{Instant, sleep};

use super::{CALL_TIMEOUT, Checked, Exercises, wait_until};
use crate::checks::invariants::reads::check_confirmed;
use crate::checks::operations::Work;
use crate::clients::{reads, writes};
use crate::cluster::machine::Machine;
use crate::database::backup_form::Form;
use crate::database::ops::{OpId, append};
use crate::random::Random;
use crate::world::clock;

/// Number of overlapping reads at each consistency level.
const READS: usize = 6;
/// How long requests wait for a new leader with the shortest timeouts that seeds draw.
const LEADER_WAIT_MIN: Duration = Duration::from_secs(3);

impl Exercises<'_> {
    /// Sends overlapping reads to a leader whose followers are distant. Each read must wait for a confirmation of its
    /// own, or for one that began after the read, so it takes at least a round trip to a quorum.
    pub(super) async fn time_quorum_reads(&self, voters: &[&Machine], random: &mut Random) -> Checked {
        let leader = self.leader();
        let terms = self.count(Event::TermWithLeader);
        let followers = voters.iter().filter(|voter| voter.name() != leader.name());
        let mut distances: Vec<Duration> =
            followers.map(|voter| self.options.link(leader.name(), voter.name()).one_way).collect();
        distances.sort();
        // With the leader, the nearest half of the voters make a quorum.
        let round_trip = 2 * distances.into_iter().take(voters.len() / 2).next_back().unwrap_or_default();
        if round_trip.is_zero() {
            return Ok(());
        }

        let read = async |level: &str, delay: Duration| {
            sleep(delay).await;
            let began = Instant::now();
            let is_answered = reads::read_at(&mut self.client_of(leader), level, CALL_TIMEOUT, self.shared).await;
            // Another leader would have other distances.
            let is_excused = !is_answered || self.count(Event::TermWithLeader) > terms;
            if !self.shared.history().reached.tally("reads: a quorum confirms each", is_excused) {
                return Ok(());
            }
            self.note(Event::QuorumReadsTimed);
            check_confirmed(level, began.elapsed(), round_trip)
        };
        let mut delay = || round_trip * random.below(200) as u32 / 100;
        let levels = ["linearizable", "strong"].repeat(READS);
        try_join_all(levels.into_iter().map(|level| read(level, delay()))).await.map(drop)
    }

    /// Cuts a voter off from all other nodes. It must refuse what needs a leader, but only after it has waited for
    /// one. It must still serve its own data, and keep a queued write until it has a leader again.
    pub(super) async fn cut_off_a_node(&self, node: &Machine) -> Checked {
        let name = node.name();
        let others = || self.machines.iter().map(Machine::name).filter(|other| *other != name);
        self.write(node).await?;
        let began = Instant::now();
        others().for_each(|other| turmoil::hold(name, other));
        let violation = format!("readiness: {name} stays ready without a quorum");
        wait_until(&violation, async || !self.is_ready(node).await).await?;

        let reply = self.client_of(node).get("/db/query?q=SELECT%201", LEADER_WAIT_MIN).await;
        let text = reply.map(|answer| answer.text()).unwrap_or_default();
        if text.contains("values") || text.contains("leader not found") && began.elapsed() < LEADER_WAIT_MIN {
            return Err(format!("quorum: {:?} after it was cut off, {name} answers {text:?}", began.elapsed()));
        }
        self.read_own_data(node).await?;
        let queued = self.queue_without_leader(node).await?;

        let released = clock::published();
        others().for_each(|other| turmoil::release(name, other));
        // The leader may change while the batch is on its way. The node then reports that the outcome is unknown.
        let is_unknown = || self.log.has_warned(name, released, "writes may be lost");
        let is_applied = || self.shared.history().operations().index_of.contains_key(&queued);
        self.note(Event::NodeCutOff);
        let violation = format!("queued: {name} has dropped write {queued}, which had to wait for a leader");
        wait_until(&violation, async || is_applied() || is_unknown()).await?;
        let is_excused = !is_applied();
        self.shared.history().reached.tally("queued: a write waits for a leader", is_excused);
        Ok(())
    }

    async fn read_own_data(&self, node: &Machine) -> Checked {
        let name = node.name();
        if !reads::read_at(&mut self.client_of(node), "none", CALL_TIMEOUT, self.shared).await {
            return Err(format!("quorum: {name} needs one for a read at the level none"));
        }
        let form = Form { is_noleader: true, ..Form::PLAIN };
        match self.client_of(node).get(&form.path(), 3 * CALL_TIMEOUT).await {
            Ok(answer) if answer.status == 200 => self.shared.check_backup(None, form, answer.index, &answer.body),
            reply => return Err(format!("quorum: {name} needs one for a backup with noleader: {reply:?}")),
        }
        Ok(())
    }

    /// Queues a write, and waits for it until the node's timeout.
    async fn queue_without_leader(&self, node: &Machine) -> Checked<OpId> {
        let statements = vec![append(self.shared.history().next_id())];
        let body = writes::body(&statements);
        let op = self.shared.history().call(Work::Execute { statements, transaction: false });
        match self.client_of(node).post("/db/execute?queue&noleader&wait&timeout=2s", body, CALL_TIMEOUT).await {
            Ok(answer) if answer.status == 408 => Ok(op),
            reply => Err(format!("queued: without a quorum, {} answers {reply:?}", node.name())),
        }
    }
}
