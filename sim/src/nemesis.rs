//! The *nemesis* is the fault injector. It injects the faults of [`crate::plan::faults`] as the seed decides, and plays
//! scenarios and operators' mistakes.

pub mod lasting;

mod director;
mod machine;
mod network;
mod numbered;

use std::time::Duration;

use crate::checks::invariants::stops::StopFaults;
use crate::cluster::machine::Machine;
use crate::cluster::operator::give_peers;
use crate::cluster::shared::{Phase, Shared};
use crate::plan::options::Options;
use crate::plan::steps::MISTAKES;
use director::Director;
use machine::{End, MachineNemesis};
use network::NetworkNemesis;
use rqlite::world::Event;

/// Everything that injects faults, on each machine and between them.
pub struct Nemesis {
    machines: Vec<MachineNemesis>,
    network: NetworkNemesis,
    shared: Shared,
    /// Plays the scenario.
    director: Option<Director>,
    mistake: Option<Mistake>,
    /// When all machines go down at once and come back with a `peers.json`, counted from the start of the chaos phase.
    recovery: Option<Duration>,
    /// Number of boots that [`Nemesis::react`] has handled.
    boots: usize,
    /// Number of loads that [`NetworkNemesis::inject_soon`] was called for.
    loads: u64,
    /// Number of commits of loads that [`NetworkNemesis::depose_during_round_trip`] was called for.
    commits: u64,
    /// Whether the nodes have been restarted for the final checks.
    is_finished: bool,
}

/// A mistake that an operator makes during a random run.
struct Mistake {
    /// When the mistake is due, counted from the start of the chaos phase. From then on nothing else disturbs the
    /// cluster.
    after: Duration,
    /// Number of machines that form the cluster. They come first among all machines.
    voters: usize,
    /// When the operator begins. This is [`CALM`] after the mistake was due.
    begins: Option<Duration>,
    has_begun: bool,
    director: Director,
}

/// Time without faults before an operator's mistake. During this time, nodes that are down start, and nodes that were
/// removed join again. It is this long because a node that was just asked to stop may take ten seconds to do so, if one
/// of its clients doesn't read its response.
const CALM: Duration = Duration::from_secs(15);

/// No step of the simulation is longer than this.
const STEP_MAX: Duration = Duration::from_millis(100);

impl Nemesis {
    /// A nemesis for `machines`, with the faults in `options`. `spare` is the machine on which copies of nodes are
    /// started.
    pub fn new(options: &Options, machines: &[Machine], spare: Option<Machine>, shared: &Shared) -> Self {
        let latency_ms = options.latency_ms.1;
        let machines = machines.iter().map(|machine| MachineNemesis::new(options, machine.clone(), shared));
        Self {
            machines: machines.collect(),
            network: NetworkNemesis::new(options, shared),
            shared: shared.clone(),
            director: options.scenario.map(|scenario| Director::new(scenario.steps, latency_ms, spare.clone())),
            mistake: options.cluster.mistake.map(|(after, number)| Mistake {
                after,
                voters: options.cluster.voters as usize,
                begins: None,
                has_begun: false,
                director: Director::new(MISTAKES[number], latency_ms, spare),
            }),
            recovery: options.cluster.recovery,
            boots: 0,
            loads: 0,
            commits: 0,
            is_finished: false,
        }
    }

    /// Returns the names of all faults so far. `--without` takes these names.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.machines.iter().flat_map(MachineNemesis::names).chain(self.network.names())
    }

    /// Plays the scenario during the chaos phase, and ends the phase after the last step. Returns why the scenario
    /// can't be played to its end.
    pub fn play_scenario(&mut self, sim: &mut turmoil::Sim<'_>, now: Duration) -> Option<String> {
        let director = self.director.as_mut()?;
        let stuck = director.step(sim, now, &mut self.machines, &self.shared);
        if stuck.is_none() && director.is_over() {
            self.shared.enter(Phase::Draining);
        }
        stuck
    }

    /// Begins and ends faults. The chaos phase began `since` ago. Called after each step of the simulation. Returns why
    /// an operator's mistake can't be played to its end.
    pub fn step(&mut self, sim: &mut turmoil::Sim<'_>, now: Duration, since: Duration) -> Option<String> {
        let phase = self.shared.phase();
        if self.shared.is_lost() {
            return None;
        }
        let has_data = !self.shared.history().awaits_data();
        if phase == Phase::Chaos
            && let Some(stuck) = self.make_mistake(sim, now, since)
        {
            return Some(stuck);
        }
        let is_active = phase == Phase::Chaos && !self.shared.is_quiet() && !self.shared.lacks_writes();
        if is_active && has_data && self.recovery.is_some_and(|after| since > after) {
            self.recover(sim, now);
        }
        if phase == Phase::Checking && !self.is_finished {
            self.is_finished = true;
            self.machines.iter_mut().for_each(|nemesis| nemesis.finish(sim, now));
        }
        for name in self.shared.take_restarts() {
            let named = self.machines.iter_mut().filter(|nemesis| nemesis.machine.name() == name);
            named.for_each(|nemesis| nemesis.finish(sim, now));
        }
        self.react(now);
        let kept_down = self.machines.iter_mut().filter(|nemesis| self.shared.must_be_down(nemesis.machine.name()));
        kept_down.for_each(|nemesis| nemesis.put_down(sim, now, End::Kill));
        self.machines.iter_mut().for_each(|nemesis| nemesis.step(sim, now, is_active));
        self.network.step(sim, now, is_active);
        self.note_stop_faults(now);
        None
    }

    /// Tells each stopping machine what is in its way.
    fn note_stop_faults(&self, now: Duration) {
        for own in self.machines.iter().filter(|nemesis| nemesis.machine.is_stopping()) {
            let name = own.machine.name();
            let mut others = self.machines.iter().filter(|nemesis| nemesis.machine.name() != name);
            let is_directed = self.director.is_some() || self.mistake.as_ref().is_some_and(|it| it.has_begun);
            let has_fault = own.has_fault() || is_directed || self.network.has_fault();
            let lacks_other = others.any(|other| other.has_fault() || other.machine.is_stopping());
            let history = self.shared.history();
            let is_alone = history.members.committed().iter().all(|id| id == name || id.starts_with('r'));
            let of_upload = own.has_fault() || now.saturating_sub(STEP_MAX) <= history.store_fails_until;
            own.machine.add_stop_faults(StopFaults { of_successor: has_fault || lacks_other || is_alone, of_upload });
        }
    }

    /// Makes the operator's mistake when it is due.
    fn make_mistake(&mut self, sim: &mut turmoil::Sim<'_>, now: Duration, since: Duration) -> Option<String> {
        let mistake = self.mistake.as_mut().filter(|mistake| since > mistake.after)?;
        let Some(begins) = mistake.begins else {
            // The mistakes are about a cluster that has formed. After a takeover, its voters may still lack the database.
            let has_database =
                |voter: &MachineNemesis| self.shared.history().members.of(voter.machine.name()).applied > 0;
            if !self.machines.iter().take(mistake.voters).all(has_database) {
                return None;
            }
            self.shared.trace.line(format_args!("faults paused before an operator's mistake"));
            mistake.begins = Some(now + CALM);
            self.shared.set_quiet(true);
            self.heal(sim, now);
            return None;
        };
        if now < begins {
            return None;
        }
        // The mistakes are made with members. A removed voter that was upgraded can't join again before the others are
        // upgraded too, which doesn't happen while the run is quiet. The mistake is then left out.
        let is_member =
            |voter: &MachineNemesis| self.shared.history().members.committed().contains(voter.machine.name());
        mistake.has_begun = mistake.has_begun || self.machines.iter().take(mistake.voters).all(is_member);
        let stuck =
            if mistake.has_begun { mistake.director.step(sim, now, &mut self.machines, &self.shared) } else { None };
        if !mistake.has_begun || mistake.director.is_over() {
            self.mistake = None;
            self.shared.set_quiet(false);
        }
        stuck
    }

    /// Takes all machines down. They come back with the files that [`give_peers`] writes.
    fn recover(&mut self, sim: &mut turmoil::Sim<'_>, now: Duration) {
        self.recovery = None;
        self.shared.trace.line(format_args!("fault peers.json for all"));
        self.machines.iter_mut().for_each(|nemesis| nemesis.interrupt(sim, now));
        // Sometimes the operator restarts the last machine later than the others.
        self.machines.iter_mut().skip(2).last().into_iter().for_each(MachineNemesis::delay_start);
        give_peers(self.machines.iter().map(|nemesis| &nemesis.machine), &self.shared);
    }

    /// Takes all machines down for good.
    pub fn lose_everything(&mut self, sim: &mut turmoil::Sim<'_>, now: Duration) {
        self.shared.trace.line(format_args!("fault all nodes are lost"));
        self.shared.history().reached.note(Event::Disaster);
        self.shared.lose();
        self.heal(sim, now);
        self.machines.iter_mut().for_each(|nemesis| nemesis.put_down(sim, now, End::Kill));
    }

    /// Reacts to what the nodes have done.
    fn react(&mut self, now: Duration) {
        let history = self.shared.history();
        // A boot replaces the database of a single node outside of the log, so the data of the other nodes no longer
        // belongs to the cluster. Wipe them, and let them join again.
        for alone in history.booted.values().skip(self.boots) {
            let others = self.machines.iter().filter(|nemesis| nemesis.machine.name() != alone);
            others.for_each(|nemesis| nemesis.machine.wipe());
        }
        self.boots = history.booted.len();
        let loads = history.reached.count(Event::LoadBegun);
        if loads > self.loads {
            self.network.inject_soon(now);
        }
        self.loads = loads;
        let commits = history.reached.count(Event::LoadCommitProposed);
        if commits > self.commits {
            self.network.depose_during_round_trip(now);
        }
        self.commits = commits;
        self.network.leader = history.leader().map(str::to_string);
    }

    /// Ends all faults for the rest of the run. Silent corruption stays, because the nodes have to repair it.
    pub fn end(&mut self, sim: &mut turmoil::Sim<'_>, now: Duration) {
        self.heal(sim, now);
        // Remove the size limit of the disks. Otherwise a node that needs a snapshot, and has no space for it, would
        // never recover.
        self.machines.iter().for_each(|nemesis| nemesis.machine.disk.set_size(None));
    }

    /// Ends all present faults.
    fn heal(&mut self, sim: &mut turmoil::Sim<'_>, now: Duration) {
        self.network.heal(sim);
        if let Some(director) = &mut self.director {
            director.heal(sim, &self.machines);
        }
        self.machines.iter_mut().for_each(|nemesis| nemesis.end_faults(now));
    }
}
