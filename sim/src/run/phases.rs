//! Leads a cluster through its phases.

use std::time::Duration;

use rqlite::world::Event;

use crate::cluster::shared::{Phase, Shared};
use crate::driver::Next;
use crate::nemesis::Nemesis;
use crate::plan::options::{Options, Origin};
use crate::world::clock;

/// With fewer faults than this, a run proves nothing.
const FAULTS_MIN: usize = 4;

/// Maximum length of the chaos phase with fast disks and links. The phase is extended beyond its planned length if
/// there were too few calls, writes or faults.
const CHAOS_MAX: Duration = Duration::from_secs(120);

/// How long faults hit a cluster that is still waiting for its inherited data. After this time they pause until the
/// data is there.
const DISTURBED_START: Duration = Duration::from_secs(15);

pub struct Phases {
    options: Options,
    shared: Shared,
    /// The cluster whose phases this one follows.
    main: Option<Shared>,
    started: Duration,
    /// When the cluster got its data. The length of the chaos phase counts from here.
    began: Duration,
    /// Whether the cluster was still waiting for its inherited data at the previous step.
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
        let options = &self.options;
        let shared = &self.shared;
        let now = sim.elapsed();
        let chaos = Duration::from_secs(options.seconds);
        let since = now - self.began;
        let age = now - self.started;
        if since > chaos.max(CHAOS_MAX) + Duration::from_secs(400) * options.conditions.slowdown() {
            return Err("the run doesn't end".into());
        }
        let awaits_data = shared.history().awaits_data();
        // Runs with a single disk failure, or with parts left out, are meant to be short. They needn't reach the
        // minimum numbers.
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
            // The disaster is delayed until a leader has reported a backup. Otherwise the successor would have nothing
            // to restore.
            Phase::Chaos if options.disaster.is_some() => {
                if options.disaster < Some(since) && shared.history().promised.full > 0 {
                    nemesis.lose_everything(sim, now);
                } else if since > chaos && !shared.lacks_writes() {
                    // The disaster is overdue, so end the faults and the size limits of the disks: a backup may need
                    // more space than the disks have.
                    shared.set_lacks_writes(true);
                    nemesis.end(sim, now);
                }
            }
            // If faults are rare, the phase lasts until there were enough of them.
            Phase::Chaos if since > chaos.min(CHAOS_MAX) && lack().is_none() => shared.enter(Phase::Draining),
            // With slow disks or links, a client gets only one or two writes done in a second, and a run may have
            // only one client that writes.
            Phase::Chaos if since > options.conditions.stretch(CHAOS_MAX) => lack().map_or(Ok(()), Err)?,
            // If there are still too few writes long after the planned end, stop new faults and let clients only write.
            // Faults can keep a small cluster without a leader, and slow reads can take up all the time of its clients.
            Phase::Chaos => {
                let lacks_writes = shared.history().reached.count(Event::Write) < options.writes_min;
                shared.set_lacks_writes(lacks_writes && since > 2 * chaos);
            }
            Phase::Draining if shared.busy_clients() > 0 || main.is_some_and(|main| main < Phase::Healed) => {}
            Phase::Draining if shared.is_lost() => shared.enter(Phase::Lost),
            Phase::Draining => {
                nemesis.end(sim, now);
                // A run that tests the failure of a single disk operation skips the phase `Healed`, to stay short.
                shared.enter(if options.only_failure.is_some() { Phase::Checking } else { Phase::Healed });
            }
            Phase::Healed | Phase::Checking | Phase::Lost => {}
        }
        nemesis.step(sim, now, now - self.began).map_or(Ok(()), Err)
    }
}

/// Returns an error message if the run has had too few calls, writes or faults to prove anything.
fn too_little(shared: &Shared, options: &Options) -> Option<String> {
    let reached = &shared.history().reached;
    let calls = reached.count(Event::Call);
    let acknowledged = reached.count(Event::Write);
    let faults = reached.faults().len();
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
