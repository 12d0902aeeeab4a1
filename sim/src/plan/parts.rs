//! The parts of a run that can be left out. `cargo xtask sim` shrinks a failing run by leaving out as many as it can.
//!
//! Each fault is a part of its own. [`crate::nemesis`] gives it a name when it happens.

use super::options::{Options, Origin};
use super::steps::MISTAKES;

/// A part of a run: its name, and a function that removes it from the options.
type Part = (&'static str, fn(&mut Options));

/// All parts except faults.
const PARTS: &[Part] = &[
    ("voter-5", |options| keep_voters(options, 4)),
    ("voter-4", |options| keep_voters(options, 3)),
    ("voter-3", |options| keep_voters(options, 2)),
    ("voter-2", |options| keep_voters(options, 1)),
    ("late-voter", |options| options.cluster.late = 0),
    ("read-replica", |options| {
        options.cluster.non_voters = 0;
        // The last mistake is about a read replica.
        options.cluster.mistake.take_if(|(_, number)| *number + 1 == MISTAKES.len());
    }),
    ("clients-over-4", |options| options.clients = options.clients.min(4)),
    ("clients-over-2", |options| options.clients = options.clients.min(2)),
    ("clients-over-1", |options| options.clients = 1),
    ("probes", |options| options.workload.probes = 0),
    ("transactions", |options| options.workload.transactions = 0),
    ("undo", |options| options.workload.undoes = false),
    ("time-travel", |options| options.workload.travels = false),
    ("named-points", |options| options.workload.names_points = false),
    ("after-elections", |options| options.workload.follows_elections = false),
    ("generated", |options| (options.workload.generated, options.workload.undoes) = (0, false)),
    ("lull", |options| options.workload.lull_ms = None),
    ("takeover", |options| options.origin = Origin::Empty),
    ("disaster", |options| options.disaster = None),
    ("neighbour", |options| options.neighbour = None),
    ("standby", |options| options.has_standby = false),
    ("reads", |options| options.workload.reads = 0),
    ("backups", |options| options.workload.backups = 0),
    ("loads", |options| options.workload.loads = 0),
    ("bad-loads", |options| options.workload.bad_loads = 0),
    ("texts", |options| options.workload.texts = 0),
    ("filler", |options| options.workload.filler_bytes = 0),
    ("large-values", |options| options.workload.value_bytes = 100),
    ("object-store", |options| (options.storage, options.disaster, options.neighbour) = (None, None, None)),
    ("history", |options| {
        if let Some(storage) = options.storage.as_mut().filter(|storage| storage.interval_ms > 0) {
            storage.archive_ms = None;
        }
    }),
    ("delivery-of-changes", |options| options.delivers_changes = false),
    ("nearly-full-disks", |options| options.disk_bytes = None),
    ("silent-damage", |options| options.has_rot = false),
    ("distance", |options| options.conditions.round_trip_ms = 0),
    ("narrow-links", |options| options.conditions.bytes_per_second = None),
    ("slow-syncs", |options| options.conditions.sync_ms = 0),
    ("slow-lanes", |options| options.lane_longest_ms = 0),
    ("wrong-clocks", |options| (options.clock_offset_ms, options.clock_drift_ms) = (0, 0)),
    ("tls", |options| options.cluster.is_encrypted = false),
    ("discovery", |options| options.cluster.discovers = false),
    ("upgrades", |options| options.cluster.begins_old = false),
    ("recovery", |options| options.cluster.recovery = None),
    ("mistake", |options| options.cluster.mistake = None),
    ("seconds-over-20", |options| options.seconds = options.seconds.min(20)),
    ("seconds-over-10", |options| options.seconds = options.seconds.min(10)),
    ("seconds-over-5", |options| options.seconds = options.seconds.min(5)),
];

fn keep_voters(options: &mut Options, most: u64) {
    let cluster = &mut options.cluster;
    cluster.voters = cluster.voters.min(most);
    if cluster.voters < 3 {
        cluster.mistake = None;
    }
}

/// Returns the name of the part that `flag` belongs to. Each flag is a part of its own, except for Raft's timeouts.
/// These depend on each other, so they form one part.
fn part_of(flag: &'static str) -> &'static str {
    let name = flag[1..].split('=').next().unwrap_or_default();
    let is_timeout =
        ["heartbeat", "election", "leader", "commit", "apply"].contains(&name.split('-').nth(1).unwrap_or(""));
    if is_timeout { "timeouts" } else { name }
}

impl Options {
    /// Leaves out the part `name`. A name that is neither in [`PARTS`] nor a flag is the name of a fault.
    pub fn leave_out(&mut self, name: &str) {
        self.left_out.insert(name.into());
        if PARTS.iter().any(|(part, _)| *part == name) {
            self.switch_off(name);
        }
        let others = self.node.flags.iter().copied().filter(|flag| part_of(flag) != name);
        self.node.flags = others.collect::<Vec<_>>().leak();
    }

    /// Changes the options as if the part `name`, which must be in [`PARTS`], had never been drawn.
    pub(super) fn switch_off(&mut self, name: &str) {
        let (_, leave_out) = PARTS.iter().find(|(part, _)| *part == name).expect("the part is in the table");
        leave_out(self);
    }

    /// Returns the parts that these options have, except faults.
    pub fn parts(&self) -> Vec<&'static str> {
        let whole = format!("{self:?}");
        let is_in = |(_, leave_out): &&Part| {
            let mut without = self.clone();
            leave_out(&mut without);
            format!("{without:?}") != whole
        };
        let mut flags: Vec<_> = self.node.flags.iter().map(|flag| part_of(flag)).collect();
        flags.dedup();
        PARTS.iter().filter(is_in).map(|(name, _)| *name).chain(flags).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_is_in_some_run_and_can_be_left_out() {
        let mut unseen: Vec<_> = PARTS.iter().map(|(name, _)| *name).collect();
        for seed in 0..200 {
            let mut options = Options::draw(seed);
            for part in options.parts() {
                unseen.retain(|name| *name != part);
                options.leave_out(part);
                assert!(!options.parts().contains(&part), "seed {seed} still has {part}");
            }
            assert_eq!(options.parts(), Vec::<&str>::new(), "seed {seed}");
            assert_eq!((options.cluster.names().len(), options.clients), (1, 1), "seed {seed}");
        }
        assert_eq!(unseen, Vec::<&str>::new());
    }
}
