//! Plays the steps of a scenario, or of an operator's mistake.

use std::time::Duration;

use rqlite::world::Event;

use super::machine::{End, MachineNemesis};
use super::network::{lose, partition, repair, slow_down};
use crate::cluster::endpoint;
use crate::cluster::machine::Machine;
use crate::cluster::operator::give_peers;
use crate::cluster::shared::{Order, Shared};
use crate::plan::steps::SOON_AWAY;
use crate::plan::steps::Step::{self, *};
use crate::plan::steps::Who::{self, *};
use crate::random::Random;
use crate::world::disk::{Counted, Failure, PowerFailure};

const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Plays a series of steps.
pub struct Director {
    steps: &'static [Step],
    /// When the present step began, and how often the event that it waits for had happened by then.
    began: Option<(Duration, u64)>,
    /// See [`Who::Same`].
    chosen: Option<usize>,
    /// Nodes whose messages are held back.
    held: Vec<String>,
    /// Whether the nodes are cut off from the CDC endpoint.
    has_cut_endpoint: bool,
    /// Maximum latency of a segment when there is no fault.
    latency_ms: u64,
    /// The machine on which copies of nodes are started.
    spare: Option<Machine>,
}

impl Director {
    /// Plays `steps` on a network where segments take up to `latency_ms`.
    pub fn new(steps: &'static [Step], latency_ms: u64, spare: Option<Machine>) -> Self {
        Self { steps, began: None, chosen: None, held: Vec::new(), has_cut_endpoint: false, latency_ms, spare }
    }

    /// Whether all steps are done.
    pub fn is_over(&self) -> bool {
        self.steps.is_empty()
    }

    /// Plays all steps of the scenario that can be done at `now`. Called after each step of the simulation. Returns an
    /// error message if the scenario is stuck.
    pub fn step(
        &mut self,
        sim: &mut turmoil::Sim<'_>,
        now: Duration,
        machines: &mut [MachineNemesis],
        shared: &Shared,
    ) -> Option<String> {
        while let Some((step, rest)) = self.steps.split_first() {
            let count = match step {
                Until(event) => shared.history().reached.count(*event),
                _ => 0,
            };
            let (began, before) = *self.began.get_or_insert_with(|| {
                shared.trace.line(format_args!("step {step:?}"));
                (now, count)
            });
            let is_done = match step {
                Wait(ms) => now >= began + Duration::from_millis(*ms),
                Away => now >= began + SOON_AWAY + Duration::from_secs(1),
                Until(_) => count > before,
                Down(who) => {
                    let named = self.named(*who, machines, shared);
                    named.iter().all(|at| machines[*at].has_been_down_since(began))
                }
                Lead(who) => {
                    let name = machines[self.named(*who, machines, shared)[0]].machine.name();
                    let leads = shared.history().leader() == Some(name);
                    let mut orders = shared.orders();
                    if leads {
                        orders.retain(|order| !matches!(order, Order::StepDown(_)));
                    } else if orders.is_empty() {
                        orders.push_back(Order::StepDown(Some(name.into())));
                    }
                    leads
                }
                act => {
                    self.act(*act, sim, now, machines, shared);
                    true
                }
            };
            if !is_done {
                let is_late = !matches!(step, Wait(_)) && now > began + STEP_TIMEOUT;
                return is_late.then(|| format!("the scenario is stuck at {step:?}"));
            }
            self.began = None;
            self.steps = rest;
        }
        None
    }

    /// Returns the positions of the nodes that `who` stands for. A single node is remembered for [`Who::Same`].
    fn named(&mut self, who: Who, machines: &[MachineNemesis], shared: &Shared) -> Vec<usize> {
        let leader = shared.history().leader().map(str::to_string);
        let mut all = 0..machines.len();
        let leads = |at: &usize| Some(machines[*at].machine.name()) == leader.as_deref();
        let one = match who {
            Everyone => return all.collect(),
            Same => self.chosen,
            Leader => all.find(leads),
            Follower => all.find(|at| !leads(at)),
            Named(name) => all.find(|at| machines[*at].machine.name() == name),
        };
        self.chosen = one;
        vec![one.unwrap_or_else(|| panic!("the scenario names {who:?}, but there is no such node"))]
    }

    fn act(
        &mut self,
        step: Step,
        sim: &mut turmoil::Sim<'_>,
        now: Duration,
        machines: &mut [MachineNemesis],
        shared: &Shared,
    ) {
        let names = names(machines);
        match step {
            Wait(_) | Away | Until(_) | Down(_) | Lead(_) => unreachable!("`step` handles the steps that wait"),
            Heal => {
                shared.network.end_delays();
                shared.network.set_dns_down(false);
                self.heal(sim, machines);
            }
            Unreachable => {
                partition(sim, &[endpoint::HOST.into()], &names);
                self.has_cut_endpoint = true;
            }
            Nameless => shared.network.set_dns_down(true),
            Loss(thousandths) => lose(sim, &names, thousandths as f64 / 1000.0),
            Slow(ms) => slow_down(sim, &names, ms),
            GivePeers => give_peers(machines.iter().map(|nemesis| &nemesis.machine), shared),
            CopyId(who) | CopyDirectory(who) => {
                let at = self.named(who, machines, shared)[0];
                let spare = self.spare.as_ref().expect("every cluster has a spare machine");
                spare.disk.cut();
                sim.crash(spare.name());
                spare.become_copy(&machines[at].machine, matches!(step, CopyDirectory(_)));
                sim.bounce(spare.name());
            }
            JoinWithOtherEngine => shared.orders().push_back(Order::JoinWithOtherEngine),
            StepDown => shared.orders().push_back(Order::StepDown(None)),
            Delay(who) => {
                for at in self.named(who, machines, shared) {
                    shared.network.delay(&names[at], Random::new(now.as_millis() as u64));
                }
            }
            Strand(who, companion) => {
                let at = self.named(who, machines, shared)[0];
                let is_stranded = |name: &String| *name == names[at] || name == companion;
                let (stranded, others): (Vec<_>, Vec<_>) = names.iter().cloned().partition(is_stranded);
                partition(sim, &stranded, &others);
            }
            Isolate(who) | Rejoin(who) | Mute(who) | Hold(who) => {
                for at in self.named(who, machines, shared) {
                    let others: Vec<String> = names.iter().filter(|name| **name != names[at]).cloned().collect();
                    match step {
                        Isolate(_) => partition(sim, &names[at..=at], &others),
                        Rejoin(_) => others.iter().for_each(|other| sim.repair(names[at].as_str(), other.as_str())),
                        Mute(_) => {
                            others.iter().for_each(|other| sim.partition_oneway(names[at].as_str(), other.as_str()));
                        }
                        _ => {
                            others.iter().for_each(|other| sim.hold(names[at].as_str(), other.as_str()));
                            self.held.push(names[at].clone());
                        }
                    }
                }
            }
            #[rustfmt::skip] // Otherwise each step would take a line.
            Kill(who) | Power(who) | Start(who) | Stop(who) | Arm(who, ..) | Fill(who, _) | Empty(who) | Freeze(who)
            | Thaw(who) | SlowDisk(who, _) | SlowLane(who, ..) | Busy(who, _) | Keep(who) | Restore(who) | Wipe(who) | Move(who) | Mislead(who)
            | Unplug(who) | Remove(who) | Upgrade(who) | Jump(who, _) | Corrupt(who, _) | Damage(who, ..) => {
                for at in self.named(who, machines, shared) {
                    on_machine(step, sim, now, &mut machines[at], shared);
                }
            },
        }
    }

    /// Ends all faults of the network.
    pub fn heal(&mut self, sim: &mut turmoil::Sim<'_>, machines: &[MachineNemesis]) {
        let names = names(machines);
        for held in self.held.drain(..) {
            let others = names.iter().filter(|name| **name != held);
            others.for_each(|other| sim.release(held.as_str(), other.as_str()));
        }
        if std::mem::take(&mut self.has_cut_endpoint) {
            names.iter().for_each(|name| sim.repair(endpoint::HOST, name.as_str()));
        }
        repair(sim, &names, self.latency_ms);
    }
}

fn names(machines: &[MachineNemesis]) -> Vec<String> {
    machines.iter().map(|nemesis| nemesis.machine.name().to_string()).collect()
}

fn on_machine(step: Step, sim: &mut turmoil::Sim<'_>, now: Duration, nemesis: &mut MachineNemesis, shared: &Shared) {
    shared.history().reached.fault("Scripted".into());
    let machine = nemesis.machine.clone();
    match step {
        Kill(_) => nemesis.put_down(sim, now, End::Kill),
        Power(_) => nemesis.put_down(sim, now, End::Power(PowerFailure::Random)),
        Unplug(_) => nemesis.put_down(sim, now, End::Power(PowerFailure::DropAll)),
        Start(_) => nemesis.bring_up(now),
        Stop(_) => machine.ask_to_stop(),
        Arm(_, path, error) => {
            machine.disk.arm(Failure { counted: Counted::Changes, path: path.into(), after: 0, error });
        }
        Fill(_, left) => machine.disk.set_capacity(Some(machine.disk.used() + left)),
        Empty(_) => machine.disk.set_capacity(None),
        SlowDisk(_, ms) => machine.disk.set_slowness(Duration::from_millis(ms)),
        SlowLane(_, lane, ms) => machine.disk.slow_down(lane, Duration::from_millis(ms)),
        Busy(_, ms) => machine.disk.hold_up("writer", Duration::from_millis(ms)),
        Freeze(_) => machine.gate.close_after(0),
        Thaw(_) => drop(machine.gate.open()),
        Jump(_, hours) => {
            machine.shift_clock(hours * 3_600_000);
            shared.history().reached.note(Event::ClockSetWrong);
        }
        Keep(_) => machine.disk.keep(),
        Restore(_) => {
            machine.disk.restore();
            shared.history().reached.note(Event::OldCopyPutBack);
        }
        Wipe(_) => machine.wipe(),
        Mislead(_) => machine.mislead(),
        Upgrade(_) => machine.upgrade(),
        Corrupt(_, sql) => machine.corrupt(sql),
        Damage(_, suffix, millionths) => assert!(machine.flip_bit(suffix, millionths), "the file is empty"),
        Move(_) => {
            shared.move_away(machine.name());
            machine.ask_to_stop();
        }
        Remove(_) => shared.orders().push_back(Order::Remove(machine.name().into())),
        _ => unreachable!("this step isn't for a single machine"),
    }
}
