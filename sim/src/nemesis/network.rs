//! Injects the faults of the network between the nodes, one at a time.

use std::time::Duration;

use rqlite::world::Event;

use super::numbered::Numbered;
use crate::cluster::shared::Shared;
use crate::plan::cluster::Cluster;
use crate::plan::faults::NetworkFault;
use crate::plan::options::Options;
use crate::random::Random;

/// Injects faults into the network between the nodes, as the seed decides.
pub struct NetworkNemesis {
    /// The random numbers of the current fault.
    random: Random,
    numbered: Numbered,
    nodes: Vec<String>,
    faults: Vec<(NetworkFault, u64)>,
    gap_ms: (u64, u64),
    /// Maximum latency of a segment when there is no fault.
    latency_ms: u64,
    tick_ms: u64,
    shared: Shared,
    /// When the next fault begins, or the present one ends.
    next: Duration,
    present: Option<NetworkFault>,
    /// Whether the next fault is a [`NetworkFault::Pause`].
    pauses_next: bool,
    /// Pairs of nodes whose messages to each other are held back.
    held: Vec<(String, String)>,
    /// How many more times the leader will be cut off ([`NetworkFault::Depose`]).
    again: u64,
    pub leader: Option<String>,
}

impl NetworkNemesis {
    pub fn new(options: &Options, shared: &Shared) -> Self {
        let Cluster { faults, fault_gap_ms, .. } = &options.cluster;
        let numbered = Numbered::new("network", options);
        Self {
            random: numbered.random(),
            numbered,
            nodes: options.cluster.names(),
            faults: faults.clone(),
            gap_ms: *fault_gap_ms,
            latency_ms: options.latency_ms.1,
            tick_ms: options.tick_ms,
            shared: shared.clone(),
            next: crate::world::clock::elapsed() + Duration::from_millis(fault_gap_ms.1),
            present: None,
            pauses_next: false,
            held: Vec::new(),
            again: 0,
            leader: None,
        }
    }

    /// Begins or ends a fault if one is due at `now`. New faults begin only if `is_active`. Called after each step of
    /// the simulation.
    pub fn step(&mut self, sim: &mut turmoil::Sim<'_>, now: Duration, is_active: bool) {
        if now < self.next {
            return;
        }
        if self.present.is_some() {
            self.heal(sim);
            self.next = now + self.gap();
        } else if is_active && self.nodes.len() > 1 && !self.faults.is_empty() {
            let is_left_out = self.numbered.is_next_left_out();
            self.random = self.numbered.random();
            let fault = match () {
                () if std::mem::take(&mut self.pauses_next) => NetworkFault::Pause,
                () if self.again > 0 => NetworkFault::Depose,
                () => self.random.weighted(&self.faults),
            };
            if fault == NetworkFault::Depose {
                self.again = if self.again > 0 { self.again - 1 } else { self.random.between(1, 6) };
            }
            // Some faults are shorter than a lease, others longer than several elections.
            let (shortest, longest) = match fault {
                NetworkFault::Pause => (100, 1_200),
                NetworkFault::Depose => (400, 2_500),
                _ => (100, 6_000),
            };
            self.next = now + Duration::from_millis(self.random.between(shortest, longest));
            if is_left_out {
                self.next += self.gap();
                return;
            }
            self.inject(sim, fault);
            self.shared.history().reached.fault(format!("{fault:?}"));
        }
    }

    /// Time from the end of the present fault to the next one.
    fn gap(&self) -> Duration {
        self.numbered.gap(if self.again > 0 { (50, 2_000) } else { self.gap_ms })
    }

    /// Returns the names of all faults so far. `--without` takes these names.
    pub fn names(&self) -> &[String] {
        &self.numbered.names
    }

    /// Called when a load has begun. Half of the time, schedules a fault within the next 150 ms, so that the fault hits
    /// the load while it is being replicated or committed.
    pub fn inject_soon(&mut self, now: Duration) {
        if self.present.is_none() && self.random.chance(1, 2) {
            self.next = now + Duration::from_millis(self.random.below(150));
            self.pauses_next = self.random.chance(1, 2);
        }
    }

    /// Called when the commit of a load is proposed. Sometimes cuts the leader off while the entry or the followers'
    /// answers are in flight, so that the outcome of the load is unknown.
    pub fn depose_during_round_trip(&mut self, now: Duration) {
        if self.present.is_none() && self.random.chance(1, 4) {
            self.next = now + Duration::from_millis(self.random.below(2 * (self.latency_ms + self.tick_ms)));
            self.pauses_next = false;
            self.again = self.again.max(1);
        }
    }

    pub fn has_fault(&self) -> bool {
        self.present.is_some()
    }

    /// Ends the present fault.
    pub fn heal(&mut self, sim: &mut turmoil::Sim<'_>) {
        self.shared.network.end_delays();
        let Some(fault) = self.present.take() else { return };
        self.shared.trace.line(format_args!("network fault over: {fault:?}"));
        for (a, b) in std::mem::take(&mut self.held) {
            sim.release(a, b);
        }
        repair(sim, &self.nodes, self.latency_ms);
    }

    fn inject(&mut self, sim: &mut turmoil::Sim<'_>, fault: NetworkFault) {
        let mut nodes = self.nodes.clone();
        self.random.shuffle(&mut nodes);
        if fault == NetworkFault::Depose {
            let leads = nodes.iter().position(|node| Some(node) == self.leader.as_ref());
            nodes.swap(0, leads.unwrap_or(0));
        }
        self.shared.trace.line(format_args!("network fault {fault:?} {nodes:?}"));
        let (one, others) = nodes.split_first().expect("there are at least two nodes");
        match fault {
            NetworkFault::Partition => {
                let (left, right) = nodes.split_at(self.random.between(1, nodes.len() as u64) as usize);
                partition(sim, left, right);
            }
            NetworkFault::Isolate | NetworkFault::Depose => partition(sim, std::slice::from_ref(one), others),
            NetworkFault::OneWay => {
                for other in others {
                    sim.partition_oneway(one.as_str(), other.as_str());
                }
            }
            NetworkFault::Bridge => {
                let (left, right) = others.split_at(others.len() / 2);
                partition(sim, left, right);
            }
            NetworkFault::Hold => {
                let other = &others[0];
                sim.hold(one.as_str(), other.as_str());
                self.held.push((one.clone(), other.clone()));
            }
            NetworkFault::Loss => lose(sim, &self.nodes, 0.02),
            NetworkFault::Slow => slow_down(sim, &self.nodes, self.random.between(20, 300)),
            NetworkFault::Delay => {
                let random = self.random.fork("delay");
                self.shared.network.delay(self.leader.as_ref().unwrap_or(one), random);
                self.random.next();
            }
            NetworkFault::Pause => {
                self.shared.history().reached.note(Event::NodesPausedDuringLoad);
                for (a, b) in pairs(&self.nodes) {
                    sim.hold(a.as_str(), b.as_str());
                    self.held.push((a.clone(), b.clone()));
                }
            }
        }
        self.present = Some(fault);
    }
}

/// Cuts the links between all nodes in `left` and all in `right`, in both directions.
pub fn partition(sim: &turmoil::Sim<'_>, left: &[String], right: &[String]) {
    for a in left {
        for b in right {
            sim.partition(a.as_str(), b.as_str());
        }
    }
}

/// Makes the links between `nodes` lossy. `part` is the probability that a link fails at a segment.
pub fn lose(sim: &mut turmoil::Sim<'_>, nodes: &[String], part: f64) {
    for (a, b) in pairs(nodes) {
        sim.set_link_fail_rate(a.as_str(), b.as_str(), part);
    }
}

/// Makes segments between `nodes` take up to `latency_ms`.
pub fn slow_down(sim: &turmoil::Sim<'_>, nodes: &[String], latency_ms: u64) {
    for (a, b) in pairs(nodes) {
        sim.set_link_max_message_latency(a.as_str(), b.as_str(), Duration::from_millis(latency_ms));
    }
}

/// Ends all faults between `nodes`, but doesn't deliver messages that are held back. From now on a segment takes up to
/// `latency_ms`.
pub fn repair(sim: &mut turmoil::Sim<'_>, nodes: &[String], latency_ms: u64) {
    for (a, b) in pairs(nodes) {
        sim.repair(a.as_str(), b.as_str());
    }
    lose(sim, nodes, 0.0);
    slow_down(sim, nodes, latency_ms);
}

/// All pairs of `nodes`.
fn pairs(nodes: &[String]) -> impl Iterator<Item = (&String, &String)> {
    nodes.iter().enumerate().flat_map(|(at, a)| nodes[at + 1..].iter().map(move |b| (a, b)))
}
