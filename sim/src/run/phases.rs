//! Leads a run through its phases.

use std::time::Duration;

use crate::cluster::shared::{Phase, Shared};
use crate::nemesis::Nemesis;
use crate::plan::options::Options;
use crate::world::clock;

/// With fewer calls than this, a run proves nothing.
const CALLS_MIN: u64 = 200;
/// With fewer acknowledged writes than this, a run proves nothing.
const ACKNOWLEDGED_MIN: u64 = 100;
/// With fewer faults than this, a run proves nothing.
const FAULTS_MIN: usize = 4;

/// If too little has happened, the chaos phase may last this many times its planned length.
const CHAOS_STRETCH: u32 = 3;

/// Runs the simulation to its end. Returns why the seed failed.
pub fn drive(sim: &mut turmoil::Sim<'_>, nemesis: &mut Nemesis, options: &Options, shared: &Shared) -> Option<String> {
    let chaos = Duration::from_secs(options.seconds);
    let longest = chaos * CHAOS_STRETCH + Duration::from_secs(120);
    let mut began = Duration::ZERO;
    loop {
        let stepped = sim.step();
        let now = sim.elapsed();
        clock::publish(now);
        if let Some(violation) = shared.history().violation() {
            return Some(violation.to_string());
        }
        match stepped {
            Ok(true) if options.only_failure.is_some() => return None,
            Ok(true) if options.scenario.is_some() => {
                return options.scenario?.verdict(|what| shared.history().reached.count(what));
            }
            // A run with parts left out is meant to be short.
            Ok(true) if !options.left_out.is_empty() => return None,
            Ok(true) => return too_little(shared, now),
            Ok(false) => {}
            Err(error) => return Some(format!("the simulation itself failed: {error}")),
        }
        if now > longest {
            return Some("the run doesn't end".into());
        }
        let is_short = options.only_failure.is_some() || !options.left_out.is_empty();
        let is_enough = || is_short || too_little(shared, now).is_none();
        match shared.phase() {
            Phase::Setup if now > Duration::from_secs(40) => return Some("the schema could not be created".into()),
            Phase::Setup => began = now,
            Phase::Chaos if options.scenario.is_some() => {
                if let Some(stuck) = nemesis.play_scenario(sim, now) {
                    return Some(stuck);
                }
            }
            Phase::Chaos if shared.is_quiet() => {}
            Phase::Chaos if now > began + chaos * CHAOS_STRETCH => shared.enter(Phase::Draining),
            // If faults are rare, the phase lasts until there were enough of them.
            Phase::Chaos if now > began + chaos && is_enough() => shared.enter(Phase::Draining),
            // Faults can keep a small cluster without a leader, and slow reads can take up all the time of its clients.
            Phase::Chaos if now > began + chaos * (CHAOS_STRETCH - 1) => {
                let acknowledged = shared.history().reached.count("writes");
                shared.set_lacks_writes(acknowledged < ACKNOWLEDGED_MIN);
            }
            Phase::Draining if shared.busy_clients() == 0 => {
                nemesis.end(sim, now);
                // A short run is about a single disk operation, and ends after it.
                shared.enter(if options.only_failure.is_some() { Phase::Checking } else { Phase::Healed });
            }
            _ => {}
        }
        if let Some(stuck) = nemesis.step(sim, now, now - began) {
            return Some(stuck);
        }
    }
}

/// Returns why the run proves nothing yet: too little has happened.
fn too_little(shared: &Shared, now: Duration) -> Option<String> {
    let (calls, acknowledged, faults) = {
        let history = shared.history();
        let reached = &history.reached;
        (reached.count("calls"), reached.count("writes"), reached.faults().len())
    };
    match () {
        () if now < Duration::from_secs(40) => Some(format!("too little: {now:?} simulated, at least 40 s are needed")),
        () if calls < CALLS_MIN => Some(format!("too little: {calls} calls, {CALLS_MIN} are needed")),
        () if acknowledged < ACKNOWLEDGED_MIN => {
            Some(format!("too little: {acknowledged} writes acknowledged, {ACKNOWLEDGED_MIN} are needed"))
        }
        () if faults < FAULTS_MIN => Some(format!("too little: {faults} faults, {FAULTS_MIN} are needed")),
        () => None,
    }
}
