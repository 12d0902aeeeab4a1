//! Injects the faults of one machine, one at a time.

use std::time::Duration;

use rqlite::world::Event;

use super::numbered::Numbered;
use crate::cluster::machine::Machine;
use crate::cluster::shared::Shared;
use crate::plan::faults::Fault;
use crate::plan::options::{Options, Origin};
use crate::random::Random;
use crate::world::disk::{Counted, Error, Failure, PowerFailure};

/// Injects faults into one machine, as the seed decides.
pub struct MachineNemesis {
    /// The random numbers of the current fault.
    random: Random,
    numbered: Numbered,
    faults: Vec<(Fault, u64)>,
    slow_lanes: &'static [&'static str],
    gap_ms: (u64, u64),
    pub machine: Machine,
    state: FaultState,
    /// When the process last went down.
    went_down: Option<Duration>,
    /// Whether a scenario controls this machine. If so, faults neither begin nor end by themselves.
    is_scripted: bool,
    shared: Shared,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FaultState {
    /// There is no fault until this time.
    Calm(Duration),
    /// There is a fault until this time.
    Disturbed(Fault, Duration),
    /// The machine is down until this time.
    Down(Duration),
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The process is killed, and the machine runs on.
    Kill,
    Power(PowerFailure),
}

impl MachineNemesis {
    pub fn new(options: &Options, machine: Machine, shared: &Shared) -> Self {
        let nodes = options.cluster.names().len() as u64;
        let numbered = Numbered::new(machine.name(), options);
        // After a takeover, one voter has the only copy of the database until it has sent it to the others. That copy
        // must not be corrupted.
        let may_be_alone = options.origin == Origin::Rqlite && options.cluster.is_first(machine.name());
        let may_rot = options.has_rot && options.cluster.may_rot(machine.name()) && !may_be_alone;
        let mut nemesis = Self {
            random: numbered.random(),
            numbered,
            faults: options.faults.iter().chain(Fault::SILENT.iter().filter(|_| may_rot)).copied().collect(),
            slow_lanes: options.slow_lanes,
            // With more machines, each has faults less often.
            gap_ms: (options.fault_gap_ms.0 * nodes, options.fault_gap_ms.1 * nodes),
            machine,
            state: FaultState::Calm(Duration::ZERO),
            went_down: None,
            is_scripted: options.scenario.is_some(),
            shared: shared.clone(),
        };
        nemesis.calm(crate::world::clock::elapsed());
        if let Some(failure) = &options.only_failure {
            nemesis.machine.disk.arm(failure.clone());
            // This fault never ends, so the failure stays armed for the whole run.
            nemesis.state = FaultState::Disturbed(Fault::ChangeError, Duration::MAX);
        }
        nemesis
    }

    /// Begins or ends a fault if one is due at `now`, and restarts the machine after it went down. New faults begin
    /// only if `is_active`. Called after each step of the simulation.
    pub fn step(&mut self, sim: &mut turmoil::Sim<'_>, now: Duration, is_active: bool) {
        self.machine.record_troubles();
        if let FaultState::Down(until) = self.state {
            if now >= until {
                if !is_active || (!self.is_scripted && self.random.chance(3, 4)) {
                    self.heal();
                }
                self.shared.trace.line(format_args!("{} fault over: starts", self.machine.name()));
                let mut random = self.random.fork("full disk");
                let is_full = is_active && !self.is_scripted && random.chance(1, 8);
                if is_full {
                    // Start on a nearly full disk. All entries that the node replays have to fit into the remaining
                    // space.
                    self.fill(random.below(300_000));
                }
                self.machine.begin();
                self.calm(now);
                if is_full {
                    self.state =
                        FaultState::Disturbed(Fault::FullDisk, now + Duration::from_millis(random.between(500, 5_000)));
                } else if is_active && !self.is_scripted && self.random.chance(1, 4) {
                    // Let the power fail again soon, usually in the middle of the node's crash recovery.
                    self.arm_at("", Counted::Changes, 40, Error::PowerCut);
                    self.state = FaultState::Disturbed(Fault::PowerLossMidway, now + Duration::from_secs(1));
                }
                sim.bounce(self.machine.name());
            }
            return;
        }
        let is_powered = self.machine.disk.is_powered();
        if !is_powered {
            self.count(Fault::PowerLossMidway);
            self.shared.history().reached.note(Event::PowerLostMidway);
        }
        if self.machine.has_ended() {
            // The process has ended by itself. The machine may run on, or lose its power.
            let end = if self.random.chance(1, 2) { End::Kill } else { self.power() };
            return self.take_down(sim, now, end);
        }
        if !is_powered {
            let end = self.power();
            return self.take_down(sim, now, end);
        }
        self.machine.check_lease();
        match self.state {
            FaultState::Calm(next) if now >= next && is_active && !self.faults.is_empty() => self.inject(sim, now),
            FaultState::Disturbed(fault, until) if now >= until => {
                self.shared.trace.line(format_args!("{} fault over: {fault:?}", self.machine.name()));
                self.heal();
                self.calm(now);
            }
            _ => {}
        }
    }

    /// Takes the machine down for a while, unless it is down already, so that the operator can recover the cluster.
    pub fn interrupt(&mut self, sim: &mut turmoil::Sim<'_>, now: Duration) {
        if !matches!(self.state, FaultState::Down(_)) {
            let end = if self.random.chance(1, 2) { End::Kill } else { self.power() };
            self.take_down(sim, now, end);
        }
        self.heal();
    }

    /// If the machine is down, delays its start by a few seconds, with a chance of one half.
    pub fn delay_start(&mut self) {
        if let FaultState::Down(until) = &mut self.state
            && self.random.fork("late").chance(1, 2)
        {
            *until += Duration::from_secs(4);
        }
    }

    /// Returns the names of all faults so far. `--without` takes these names.
    pub fn names(&self) -> &[String] {
        &self.numbered.names
    }

    /// Takes the machine down until [`MachineNemesis::bring_up`].
    pub fn put_down(&mut self, sim: &mut turmoil::Sim<'_>, now: Duration, end: End) {
        self.take_down(sim, now, end);
        self.state = FaultState::Down(Duration::MAX);
    }

    /// Starts the machine if it is down.
    pub fn bring_up(&mut self, now: Duration) {
        if matches!(self.state, FaultState::Down(_)) {
            self.state = FaultState::Down(now);
        }
    }

    /// Whether the machine is down, or has another fault now.
    pub fn has_fault(&self) -> bool {
        !matches!(self.state, FaultState::Calm(_) | FaultState::Disturbed(Fault::Stop, _))
    }

    /// Whether the machine is down, or has been at any time since `then`.
    pub fn has_been_down_since(&self, then: Duration) -> bool {
        matches!(self.state, FaultState::Down(_)) || self.went_down.is_some_and(|down| down >= then)
    }

    /// Ends all faults, and starts the machine if it is down.
    pub fn end_faults(&mut self, now: Duration) {
        self.heal();
        match self.state {
            FaultState::Down(_) => self.state = FaultState::Down(now),
            _ => self.calm(now),
        }
    }

    /// Restarts the process, to show that nothing depends on what it had in memory.
    pub fn finish(&mut self, sim: &mut turmoil::Sim<'_>, now: Duration) {
        let end = if self.random.chance(1, 3) { End::Kill } else { self.power() };
        self.take_down(sim, now, end);
        self.heal();
        self.machine.begin();
        sim.bounce(self.machine.name());
        self.calm(now);
    }

    fn inject(&mut self, sim: &mut turmoil::Sim<'_>, now: Duration) {
        let is_left_out = self.numbered.is_next_left_out();
        self.random = self.numbered.random();
        let fault = self.random.weighted(&self.faults);
        let mut window = Duration::from_millis(self.random.between(500, 5_000));
        if is_left_out {
            return self.calm(now + window);
        }
        self.shared.trace.line(format_args!("{} fault {fault:?}", self.machine.name()));
        match fault {
            Fault::Stop => {
                self.count(fault);
                self.machine.ask_to_stop();
            }
            Fault::Kill => {
                self.count(fault);
                return self.take_down(sim, now, End::Kill);
            }
            Fault::PowerLoss => {
                self.count(fault);
                let end = self.power();
                return self.take_down(sim, now, end);
            }
            Fault::PowerLossMidway => self.arm(Counted::Changes, 300, Error::PowerCut),
            Fault::ChangeError => self.arm(Counted::Changes, 100, Error::Io),
            Fault::ReadError => self.arm(Counted::Reads, 50, Error::Io),
            Fault::ChangeNoSpace => self.arm(Counted::Changes, 100, Error::NoSpace),
            Fault::FailedSync => self.arm(Counted::Syncs, 30, Error::Io),
            Fault::FullDisk => {
                self.count(fault);
                let left = self.random.below(300_000);
                self.fill(left);
            }
            Fault::SlowDisk => {
                self.count(fault);
                // Sometimes a sync takes longer than the leader's lease.
                let longest = if self.random.chance(1, 4) { 900 } else { 300 };
                let time = Duration::from_millis(self.random.between(5, longest));
                if self.random.chance(2, 5) {
                    self.machine.disk.set_slowness(time);
                } else {
                    let lane = self.slow_lanes[self.random.below(self.slow_lanes.len() as u64) as usize];
                    self.shared.trace.line(format_args!("{} fault lane {lane} takes {time:?}", self.machine.name()));
                    self.machine.disk.slow_down(lane, time);
                }
            }
            Fault::Freeze => {
                let steps = self.random.below(3_000);
                let longest = if self.random.chance(1, 2) { 1_500 } else { 8_000 };
                self.machine.gate.close_after(steps);
                window = Duration::from_millis(self.random.between(100, longest));
            }
            Fault::ClockJump => {
                self.count(fault);
                // The clock jumps by hours, or sometimes by years.
                let scale = self.random.one_of([1, 1, 1, 30_000]);
                let jump_ms = (self.random.below(20_000_000) as i64 - 10_000_000) * scale;
                self.machine.shift_clock(jump_ms);
                self.shared.trace.line(format_args!("{} fault clock {jump_ms} ms", self.machine.name()));
                return self.calm(now);
            }
            Fault::FlippedBit => {
                let suffix = self.random.one_of([".sqlite", ".sqlite", ".sqlite-wal", ".sqlite-wal", ".sqlite-sums"]);
                if self.machine.flip_bit(suffix, self.random.below(1_000_000)) {
                    self.count(fault);
                }
                return self.calm(now);
            }
            Fault::MisdirectedWrite => self.machine.misdirect(self.random.below(300)),
        }
        self.state = FaultState::Disturbed(fault, now + window);
    }

    /// Leaves `left` bytes free on the disk, as if other programs had taken up the rest.
    fn fill(&self, left: u64) {
        self.machine.disk.set_capacity(Some(self.machine.disk.used() + left));
        self.shared.trace.line(format_args!("{} fault {left} bytes left", self.machine.name()));
    }

    fn arm(&mut self, counted: Counted, at_most: u64, error: Error) {
        match self.random.one_of(["", "", "/raft/", "/db/", "/tmp/", "db.state"]) {
            "db.state" => self.arm_at("db.state", counted, 4, error),
            path => self.arm_at(path, counted, at_most, error),
        }
    }

    fn arm_at(&mut self, path: &str, counted: Counted, at_most: u64, error: Error) {
        let after = self.random.below(at_most);
        let failure = Failure { counted, path: path.into(), after, error };
        self.shared.trace.line(format_args!("{} fault {failure:?}", self.machine.name()));
        self.machine.disk.arm(failure);
    }

    fn power(&mut self) -> End {
        End::Power(if self.random.chance(1, 2) { PowerFailure::DropAll } else { PowerFailure::Random })
    }

    /// Takes the machine down for a while, unless it is down already.
    fn take_down(&mut self, sim: &mut turmoil::Sim<'_>, now: Duration, end: End) {
        if matches!(self.state, FaultState::Down(_)) {
            return;
        }
        self.shared.trace.line(format_args!("{} fault goes down: {end:?}", self.machine.name()));
        self.went_down = Some(now);
        self.machine.record_troubles();
        // Cut the power before the process is dropped, so that no destructor can write to the disk.
        self.machine.disk.cut();
        sim.crash(self.machine.name());
        self.count_fired();
        match end {
            End::Kill => self.machine.disk.kill(),
            End::Power(mode) => self.machine.disk.power_fail(mode),
        }
        self.state = FaultState::Down(now + Duration::from_millis(self.random.between(20, 1_500)));
    }

    fn heal(&mut self) {
        self.count_fired();
        if self.machine.disk.end_misdirection()
            && matches!(self.state, FaultState::Disturbed(Fault::MisdirectedWrite, _))
        {
            self.count(Fault::MisdirectedWrite);
        }
        self.machine.disk.disarm();
        self.machine.disk.set_capacity(None);
        self.machine.disk.speed_up();
        if self.machine.gate.open() {
            self.count(Fault::Freeze);
        }
    }

    /// Counts the current fault if its armed disk failure has really been triggered.
    fn count_fired(&mut self) {
        if let FaultState::Disturbed(fault, _) = self.state
            && matches!(fault, Fault::ChangeError | Fault::ReadError | Fault::ChangeNoSpace | Fault::FailedSync)
            && !self.machine.disk.is_armed()
        {
            self.count(fault);
        }
    }

    /// Counts `fault` as one that has really hit the node, and was not just planned.
    fn count(&mut self, fault: Fault) {
        self.shared.history().reached.fault(format!("{fault:?}"));
    }

    fn calm(&mut self, now: Duration) {
        self.state = FaultState::Calm(now + self.numbered.gap(self.gap_ms));
    }
}
