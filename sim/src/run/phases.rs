//! Leads a cluster through its phases.

use std::time::Duration;

use crate::cluster::shared::{Phase, Shared};
use crate::driver::Next;
use crate::nemesis::Nemesis;
use crate::plan::options::{Options, Origin};
use crate::world::clock;

/// With fewer faults than this, a run proves nothing.
const FAULTS_MIN: usize = 4;

/// If too little has happened, the chaos phase goes on after its planned length, but not for longer than this.
const CHAOS_MAX: Duration = Duration::from_secs(120);

/// For so long, faults hit a cluster that doesn't have its data yet. Then they pause.
const DISTURBED_START: Duration = Duration::from_secs(15);

pub struct Phases {
    options: Options,
    shared: Shared,
    /// The cluster whose phases this one follows.
    main: Option<Shared>,
    started: Duration,
    /// When the cluster got its data. The length of the chaos phase counts from here.
    began: Duration,
    /// Whether it lacked them at the last step.
    awaited_data: bool,
}

impl Phases {
    pub fn new(options: &Options, shared: &Shared, main: Option<Shared>) -> Self {
        if options.origin != Origin::Empty {
            shared.enter(Phase::Chaos);
        }
        Self {
            options: options.clone(),
            shared: shared.clone(),
            main,
            started: clock::elapsed(),
            began: clock::elapsed(),
            awaited_data: false,
        }
    }

    /// Called after each step of the simulation.
    pub fn step(&mut self, sim: &mut turmoil::Sim<'_>, nemesis: &mut Nemesis) -> Next {
        let violation = self.shared.history().violation().map(String::from);
        let failure = violation.or_else(|| self.advance(sim, nemesis).err());
        match failure {
            Some(why) => Next::Break(Err(why)),
            None if self.shared.is_finished() => Next::Break(Ok(())),
            None => Next::Continue(()),
        }
    }

    fn advance(&mut self, sim: &mut turmoil::Sim<'_>, nemesis: &mut Nemesis) -> Result<(), String> {
        let (options, shared, now) = (&self.options, &self.shared, sim.elapsed());
        let (chaos, since, age) = (Duration::from_secs(options.seconds), now - self.began, now - self.started);
        if since > chaos.max(CHAOS_MAX) + Duration::from_secs(400) * options.conditions.slowdown() {
            return Err("the run doesn't end".into());
        }
        let awaits_data = shared.history().awaits_data();
        // A run with parts left out is meant to be short.
        let lack =
            || too_little(shared, options).filter(|_| options.only_failure.is_none() && options.left_out.is_empty());
        if std::mem::replace(&mut self.awaited_data, awaits_data) && !awaits_data {
            shared.set_lacks_writes(false);
        }
        let main = self.main.as_ref().map(Shared::phase);
        match shared.phase() {
            Phase::Setup if age > Duration::from_secs(40) => return Err("the schema could not be created".into()),
            Phase::Setup => self.began = now,
            Phase::Chaos if awaits_data && age > Duration::from_secs(150) => {
                return Err("overwrite: the cluster never gets its data".into());
            }
            Phase::Chaos if awaits_data => {
                if age > DISTURBED_START && !shared.lacks_writes() {
                    shared.set_lacks_writes(true);
                    nemesis.end(sim, now);
                }
                self.began = now;
            }
            Phase::Chaos if options.scenario.is_some() => nemesis.play_scenario(sim, now).map_or(Ok(()), Err)?,
            Phase::Chaos if main.is_some_and(|main| main > Phase::Chaos) => shared.enter(Phase::Draining),
            Phase::Chaos if main.is_some() || shared.is_quiet() => {}
            // The disaster waits until the operator has been told of a backup.
            Phase::Chaos if options.disaster.is_some() => {
                if options.disaster < Some(since) && shared.history().promised.full > 0 {
                    nemesis.lose_everything(sim, now);
                } else if since > chaos && !shared.lacks_writes() {
                    // A backup may need more space than the disks have.
                    shared.set_lacks_writes(true);
                    nemesis.end(sim, now);
                }
            }
            Phase::Chaos if since > CHAOS_MAX => match lack() {
                Some(lack) => return Err(lack),
                None => shared.enter(Phase::Draining),
            },
            // If faults are rare, the phase lasts until there were enough of them.
            Phase::Chaos if since > chaos && lack().is_none() => shared.enter(Phase::Draining),
            // Faults can keep a small cluster without a leader, and slow reads can take up all the time of its clients.
            Phase::Chaos => {
                let lacks_writes = shared.history().reached.count("writes") < options.writes_min;
                shared.set_lacks_writes(lacks_writes && since > 2 * chaos);
            }
            Phase::Draining if shared.busy_clients() > 0 || main.is_some_and(|main| main < Phase::Healed) => {}
            Phase::Draining if shared.is_lost() => shared.enter(Phase::Lost),
            Phase::Draining => {
                nemesis.end(sim, now);
                // A short run is about a single disk operation, and ends after it.
                shared.enter(if options.only_failure.is_some() { Phase::Checking } else { Phase::Healed });
            }
            Phase::Healed | Phase::Checking | Phase::Lost => {}
        }
        nemesis.step(sim, now, now - self.began).map_or(Ok(()), Err)
    }
}

/// Returns why the run proves nothing yet: too little has happened.
fn too_little(shared: &Shared, options: &Options) -> Option<String> {
    let reached = &shared.history().reached;
    let (calls, acknowledged, faults) = (reached.count("calls"), reached.count("writes"), reached.faults().len());
    let writes_min = options.writes_min;
    let calls_min = 2 * writes_min;
    match () {
        () if calls < calls_min => Some(format!("too little: {calls} calls, {calls_min} are needed")),
        () if acknowledged < writes_min => {
            Some(format!("too little: {acknowledged} writes acknowledged, {writes_min} are needed"))
        }
        () if faults < FAULTS_MIN => Some(format!("too little: {faults} faults, {FAULTS_MIN} are needed")),
        () => None,
    }
}
