//! The options of a run: sizes, speeds, the mix of calls, and which faults are possible.
//!
//! Each seed leaves out some kinds of calls and faults, so that the remaining kinds coincide more often.
//! [`super::swarm`] does the same for features.

use std::collections::BTreeSet;
use std::time::Duration;

use rqlite::format_version::LATEST;
use rqlite::store::checkpoint::AWAY_AFTER;

use super::cluster::{Cluster, Node};
use super::conditions::Conditions;
use super::faults::Fault;
use super::faults::NetworkFault::{Delay, Depose, Hold, OneWay, Partition};
use super::scenarios::Scenario;
use super::settings::{self, DELIVERY, FLAGS};
use super::steps::{SOON_AWAY, Step};
use super::storage::Storage;
use super::workload::{FRESH, IN_SYNC, PROBED, WRITES, Workload};
use crate::random::Random;
use crate::world::disk::{Counted, Error, Failure};
use crate::world::net::Link;

/// Where a cluster's initial data comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A client creates the schema.
    Empty,
    /// The nodes take over the data directories of rqlite.
    Rqlite,
    /// The nodes restore a backup from the object store, with `-auto-restore`.
    Store,
}

/// The version of the program that a node runs. A node that begins with an older version runs this one after its
/// upgrade.
#[derive(Clone, Copy, Debug)]
pub struct Version {
    /// The highest format version that the program knows.
    pub format: u32,
    /// Checksum of the SQLite extensions that it loads.
    pub extensions: Option<u32>,
}

impl Version {
    pub const CURRENT: Self = Self { format: LATEST, extensions: None };
}

/// The flags of scenarios and directed tests: each queued write has an entry of its own, and the first attestation
/// comes after two seconds.
pub const DIRECTED: &[&str] = &["-write-queue-batch-size=1", "-attest-int=20s"];

/// All options of a run. A run prints them in full when it begins.
#[derive(Clone, Debug)]
pub struct Options {
    /// Decides everything that happens in the run, except its faults.
    pub seed: u64,
    /// Decides the faults of the machines and of the network.
    pub fault_seed: u64,
    /// Parts that this run leaves out ([`super::parts`]).
    pub left_out: BTreeSet<String>,
    /// Planned length of the phase with calls and faults, in simulated seconds. It begins when the schema is there; the
    /// final checks follow it.
    pub seconds: u64,
    /// Minimum number of acknowledged writes. A random run with fewer writes, or with fewer than twice as many calls,
    /// proves nothing and fails.
    pub writes_min: u64,
    /// How long each machine runs before the next machine does. Most of a run's CPU time is proportional to its number
    /// of ticks, so long ticks make a run cheap. Short ticks vary the arrival times of messages more finely.
    pub tick_ms: u64,
    /// Shortest and longest time that a segment takes through the network.
    pub latency_ms: (u64, u64),
    pub conditions: Conditions,
    pub clock_offset_ms: i64,
    /// Milliseconds that the clocks gain in a thousand seconds.
    pub clock_drift_ms: i64,
    /// Longest service time of a job on a lane.
    pub lane_longest_ms: u64,
    /// The lanes that a fault can slow down individually.
    pub slow_lanes: &'static [&'static str],
    pub clients: u64,
    pub workload: Workload,
    /// The faults that this run can have on each machine, with their weights.
    pub faults: Vec<(Fault, u64)>,
    /// Whether the disks of a minority of the nodes also have the [silent faults](Fault::SILENT).
    pub has_rot: bool,
    /// Shortest and longest time between two faults.
    pub fault_gap_ms: (u64, u64),
    pub node: Node,
    /// The leader stops keeping log entries for a follower that hasn't answered for this long.
    pub away_after: Duration,
    /// Size of each disk in bytes, if the disks are nearly full throughout the run. `None`: there is plenty of space.
    pub disk_bytes: Option<u64>,
    pub cluster: Cluster,
    /// Whether change data capture is on, so that changes of rows are delivered to an endpoint.
    pub delivers_changes: bool,
    /// The settings of change data capture, with their values as JSON.
    pub delivery: Vec<(&'static str, &'static str)>,
    pub version: Version,
    pub origin: Origin,
    /// Time from the start of the chaos phase until all nodes are lost. A new cluster then starts from the backups in
    /// the object store.
    pub disaster: Option<Duration>,
    /// If the run has a neighbour, where its initial data comes from. A neighbour is a second cluster with the same
    /// backup settings.
    pub neighbour: Option<Origin>,
    /// Whether a standby follows the log archive, if there is one; see [`Options::standby`].
    pub has_standby: bool,
    /// Whether the disaster ends with the promotion of the standby, instead of a recovery.
    pub promotes_standby: bool,
    /// The object store for automatic backups. `None`: the run has no automatic backups.
    pub storage: Option<Storage>,
    /// A disk failure that is armed from the start. Such a run is short, and has no other faults.
    pub only_failure: Option<Failure>,
    /// The scenario to play. `None`: faults are drawn at random.
    pub scenario: Option<&'static Scenario>,
}

impl Options {
    /// Whether the nodes are upgraded at random times.
    pub fn upgrades(&self) -> bool {
        self.cluster.begins_old && self.scenario.is_none() && self.only_failure.is_none()
    }

    /// Whether the nodes have this flag, with any value.
    pub fn has_flag(&self, name: &str) -> bool {
        self.node.flags.iter().any(|flag| flag.split('=').next() == Some(name))
    }

    /// The shortest time after which a silent member is removed.
    pub fn reap_timeout(&self) -> Duration {
        let values = self.node.flags.iter().filter_map(|flag| flag.strip_prefix("-raft-reap-")?.split_once('='));
        let times = values.map(|(_, time)| rqlite::go::Duration::parse(time).expect("it is a duration").to_std());
        times.min().unwrap_or(Duration::MAX)
    }

    /// How long a standby holds each write back.
    pub fn follow_delay(&self) -> Duration {
        let delay = self.node.flags.iter().find_map(|flag| flag.strip_prefix("-follow-delay="));
        delay.map_or(Duration::ZERO, |time| rqlite::go::Duration::parse(time).expect("it is a duration").to_std())
    }

    /// Whether read replicas can drop out of the cluster without an operator.
    pub fn loses_members(&self) -> bool {
        self.has_flag("-raft-reap-read-only-node-timeout")
    }

    /// Whether the object store has a backup of rqlite when the run begins. That backup isn't a real database, so the
    /// run must have no other cluster, which might restore it.
    pub fn has_backup_of_rqlite(&self) -> bool {
        let is_replaced = self.storage.is_some_and(|storage| !storage.is_timestamped);
        is_replaced && self.origin == Origin::Rqlite && self.disaster.is_none() && self.neighbour.is_none()
    }

    /// Whether a client gives names to recovery points. Retention finds the names in a listing, so `keep` has to be
    /// longer than listings lag (`docs/design/retention.md#names-are-objects-of-their-own`).
    pub fn names_points(&self) -> bool {
        let is_fit = |it: Storage| it.archive_ms.is_some() && it.keep_ms.is_none_or(|keep| keep > it.lag_ms);
        self.workload.names_points && self.storage.is_some_and(is_fit)
    }

    /// The options of a random run.
    pub fn draw(seed: u64) -> Self {
        let random = Random::new(seed);
        Self { has_rot: random.fork("rot").chance(2, 3), ..Self::plain(seed) }
            .with_changes(random.fork("changes"))
            .with_settings(random.fork("settings"))
            .with_workloads(random.fork("workloads"))
            .with_other_clusters(random.fork("clusters"))
            .with_fewer_features(random.fork("features"))
            .with_promotion(random.fork("failover"))
            .with_storm(random.fork("storm"))
            .with_pace(random.fork("pace"))
            .with_conditions(random.fork("conditions"))
    }

    /// The part of [`Options::draw`] that scenarios and directed tests build on: sizes, speeds and faults, but no
    /// further features.
    pub fn plain(seed: u64) -> Self {
        let mut random = Random::new(seed).fork("swarm");
        // Power loss is never left out: the log exists to survive it.
        let is_in = |fault: Fault, random: &mut Random| fault == Fault::PowerLossMidway || random.chance(2, 3);
        let faults = Fault::ALL.iter().copied().filter(|(fault, _)| is_in(*fault, &mut random)).collect();
        let gap = random.between(200, 2_000);
        let latency = random.between(1, 4);
        let mut rarely = |weight: u64| if random.chance(2, 3) { random.between(1, weight + 1) } else { 0 };
        let reads = rarely(60);
        let backups = rarely(8);
        let loads = rarely(4);
        let bad_loads = rarely(4);
        let texts = rarely(4);
        Self {
            seed,
            fault_seed: seed,
            left_out: BTreeSet::new(),
            seconds: random.between(40, 44),
            writes_min: 100,
            tick_ms: 1,
            latency_ms: (latency, latency + random.below(12)),
            conditions: Conditions::default(),
            clock_offset_ms: random.below(4_000_000) as i64 - 2_000_000,
            clock_drift_ms: random.below(2_000) as i64 - 1_000,
            lane_longest_ms: random.one_of([0, 2, 10, 40]),
            slow_lanes: &["writer", "raft-log", "reader", "backup", "checkpoint", "spool"],
            clients: random.between(3, 7),
            workload: Workload {
                writes: 60,
                transactions: Random::new(seed).fork("transactions").one_of([0, 5, 15, 40]),
                reads,
                backups,
                loads,
                bad_loads,
                texts,
                probes: Random::new(seed).fork("probes").below(2),
                has_stream: Random::new(seed).fork("stream").chance(1, 3),
                are_counted: true,
                limits_forwarding: Random::new(seed).fork("forwarding").chance(1, 2),
                pause_ms: random.between(50, 200),
                value_bytes: random.one_of([100, 2_000, 20_000]),
                filler_bytes: random.one_of([0, 0, 0, 2 << 20]),
                ..WRITES
            },
            faults,
            has_rot: false,
            fault_gap_ms: (gap, gap + random.between(500, 2_000)),
            node: Node {
                snapshot_entries: random.one_of([16, 64, 256, 8192]),
                snapshot_wal_bytes: random.one_of([0, 64 << 10, 512 << 10, 4 << 20]),
                snapshot_interval_ms: random.between(100, 5_000),
                flags: &[],
            },
            away_after: AWAY_AFTER,
            disk_bytes: None,
            cluster: Cluster::draw(Random::new(seed).fork("cluster")),
            delivers_changes: false,
            delivery: Vec::new(),
            version: Version::CURRENT,
            origin: Origin::Empty,
            disaster: None,
            has_standby: false,
            promotes_standby: false,
            neighbour: None,
            storage: Storage::draw(Random::new(seed).fork("storage")),
            only_failure: None,
            scenario: None,
        }
        .with_disks(Random::new(seed).fork("disks"))
        .with_timing(Random::new(seed).fork("timing"))
    }

    /// Gives every fifth run disks that are nearly full throughout. A node refuses writes when less than 32 MiB are
    /// free, and takes 16 MiB itself before it holds any data.
    fn with_disks(mut self, mut random: Random) -> Self {
        if random.chance(1, 5) {
            self.disk_bytes = Some(random.between(56 << 20, 80 << 20));
            self.workload.value_bytes = 400_000;
        }
        self
    }

    /// Gives every third run longer or shorter Raft timeouts than the defaults.
    fn with_timing(mut self, mut random: Random) -> Self {
        let kind = random.below(6);
        if kind == 1 {
            // With these timeouts the lease has its maximum length, so a new leader can be elected soon after it
            // expires. If the old leader still answers reads then, it does so only briefly. Add probes, which read all
            // the time, to catch that.
            self.workload.probes = 2;
            self.workload.probe_levels = &["weak", FRESH];
            self.clients += 2;
        }
        self.node.flags = match kind {
            0 => &[
                "-raft-heartbeat-timeout=3s",
                "-raft-election-timeout=4s",
                "-raft-leader-lease-timeout=2s",
                "-raft-commit-timeout=500ms",
                "-raft-apply-timeout=500ms",
            ],
            1 => &["-raft-heartbeat-timeout=600ms", "-raft-election-timeout=600ms", "-raft-leader-lease-timeout=600ms"],
            _ => &[],
        };
        self
    }

    /// Turns on change data capture in about every third run. These runs have large disks, and the endpoint is seldom 8
    /// MiB behind, so no node has to drop an undelivered change.
    fn with_changes(mut self, mut random: Random) -> Self {
        self.delivers_changes = random.chance(2, 5) && self.disk_bytes.is_none();
        if self.delivers_changes && random.chance(1, 2) {
            self.delivery = settings::draw(DELIVERY, &random);
        }
        self
    }

    /// Draws the flags, and gives every third run the default settings for checkpoints.
    fn with_settings(mut self, mut random: Random) -> Self {
        let drawn = settings::draw(FLAGS, &random).into_iter().map(|(name, value)| &*format!("{name}={value}").leak());
        let flags = self.node.flags.iter().copied().chain(drawn).collect::<Vec<_>>().leak();
        self.node = Node { flags, ..if random.chance(1, 3) { Node::DEFAULT } else { self.node } };
        self.workload.queue_is_transaction = self.has_flag("-write-queue-tx");
        self
    }

    fn with_workloads(mut self, mut random: Random) -> Self {
        let workload = &mut self.workload;
        workload.schema_seed = random.next();
        workload.generated = random.one_of([0, 15, 40, 80]);
        workload.undoes = workload.generated > 0 && random.chance(2, 3);
        workload.travels = random.chance(1, 2);
        workload.names_points = random.fork("names").chance(3, 4);
        if workload.probe_levels == PROBED && random.fork("probes").chance(1, 3) {
            workload.probe_levels = &[IN_SYNC, FRESH, "none"];
        }
        let lull = random.between(5_000, 30_000);
        workload.lull_ms = random.chance(1, 3).then(|| (lull, random.between(3_000, 12_000)));
        self
    }

    /// Decides whether the cluster has a predecessor, a successor and a neighbour.
    fn with_other_clusters(mut self, mut random: Random) -> Self {
        if random.chance(1, 4) && !self.cluster.begins_old {
            self.origin = Origin::Rqlite;
        }
        let Some(storage) = &mut self.storage else { return self };
        self.disaster = random.chance(1, 3).then(|| Duration::from_millis(random.between(5_000, 30_000)));
        self.neighbour = random.chance(1, 4).then(|| random.one_of([Origin::Empty, Origin::Store]));
        self.has_standby = self.neighbour.is_none() && random.chance(3, 4);
        // Only a recovery of the newest state leaves a timeline with a quiet end, which would otherwise be rare.
        if storage.archive_ms.is_some() && storage.at == "latest" && random.fork("succession").chance(1, 3) {
            self.disaster.get_or_insert(Duration::from_secs(20));
        }
        if self.disaster.is_some() || self.neighbour.is_some() {
            // Don't let the object store lose objects: the other cluster's restore would rightly fail if one was
            // missing.
            storage.losses = 0;
        }
        self
    }

    /// Decides whether the run ends with the promotion of a standby. Few runs have all that this needs, so a quarter of
    /// those without an object store get it. In them, the promotion takes the place of the final checks.
    fn with_promotion(mut self, mut random: Random) -> Self {
        let keeps_all = !random.fork("retention").chance(1, 3);
        if self.storage.is_some() {
            self.promotes_standby = self.has_standby && random.chance(1, 2);
        } else if self.disk_bytes.is_none() && random.chance(1, 4) {
            let is_fit = |storage: &Storage| storage.interval_ms > 0 && storage.archive_ms.is_some();
            let storage = std::iter::repeat_with(|| Storage::draw(Random::new(random.next()))).flatten().find(is_fit);
            self.storage = storage.map(|it| Storage { keep_ms: it.keep_ms.filter(|_| !keeps_all), losses: 0, ..it });
            self.disaster = Some(Duration::from_millis(random.between(25_000, 40_000)));
            (self.has_standby, self.promotes_standby) = (true, true);
        }
        self
    }

    /// Gives every third cluster of three or more voters a *storm*: its leader changes all the time, and its nodes are
    /// slow or get killed. The run also has more clients, so that more requests are in flight when that happens.
    fn with_storm(mut self, mut random: Random) -> Self {
        if self.cluster.voters < 3 || !random.chance(1, 3) {
            return self;
        }
        let cluster = &mut self.cluster;
        let workload = &mut self.workload;
        cluster.faults = vec![(Depose, 4), (Delay, 3), (Hold, 1), (OneWay, 1), (Partition, 1)];
        cluster.fault_gap_ms = (800, 3_500);
        cluster.operator_gap_ms = (300, 2_000);
        cluster.mistake = None;
        self.faults = vec![(Fault::SlowDisk, 8), (Fault::Freeze, 3), (Fault::Kill, 4), (Fault::ReadError, 1)];
        self.fault_gap_ms = (300, 1_500);
        workload.probe_levels = &["weak", "linearizable", "none", IN_SYNC, FRESH];
        workload.writes = 40;
        workload.transactions = 40;
        workload.backups = 12;
        workload.loads = random.one_of([0, 6]);
        workload.texts = 6;
        workload.value_bytes = 2_000;
        workload.are_queued = random.chance(1, 2);
        workload.has_stream = true;
        workload.lull_ms = None;
        workload.probes = 2;
        workload.follows_elections = true;
        self.clients = 10;
        self.slow_lanes = &["writer"];
        self
    }

    /// Returns the options of the cluster that starts from the object store after a disaster. Its nodes run the new
    /// version from the start.
    pub fn successor(&self) -> Self {
        let cluster = Cluster { begins_old: false, mistake: None, ..self.cluster.clone() };
        Self { seconds: self.seconds / 2, cluster, origin: Origin::Store, disaster: None, ..self.forked("successor") }
    }

    /// Whether the cluster may have begun with an earlier state than the newest in the store. Until an operator
    /// promotes such a *fork*, recoveries refuse to choose between it and its origin, and a standby waits.
    ///
    /// Source: `docs/reference/recovery.md#several-clusters-in-one-store`.
    pub fn is_fork(&self) -> bool {
        self.origin == Origin::Store && self.storage.is_some_and(|storage| storage.at != "latest")
    }

    /// The options of the neighbour: a single node with one slow client. Beside a [fork](Self::is_fork) it begins
    /// empty, because its recovery could rightly be refused.
    pub fn neighbour(&self) -> Option<Self> {
        let queue_is_transaction = self.workload.queue_is_transaction;
        Some(Self {
            origin: self.neighbour.map(|origin| if self.is_fork() { Origin::Empty } else { origin })?,
            clients: 1,
            workload: Workload { pause_ms: 1_500, backups: 0, queue_is_transaction, ..WRITES },
            fault_gap_ms: (5_000, 15_000),
            disk_bytes: None,
            cluster: Cluster { is_neighbour: true, ..Cluster::default() },
            delivers_changes: false,
            storage: self.storage.map(|storage| Storage { at: "latest", adopts: false, ..storage }),
            neighbour: None,
            ..self.forked("neighbour")
        })
    }

    /// The options of the standby. Its flags are those of production, with `-follow`.
    pub fn standby(&self) -> Option<Self> {
        let storage = self.storage.filter(|storage| self.has_standby && storage.archive_ms.is_some())?;
        let mut random = Random::new(self.seed).fork("delay");
        // A long delay leaves most of the archive to the promotion. It needs a longer retention.
        let may_be_long = self.promotes_standby && self.disaster.is_some() && storage.keep_ms.is_none();
        let delay = if may_be_long && random.fork("long").chance(2, 3) {
            "-follow-delay=15s"
        } else {
            random.one_of(["-follow-delay=3s", "-follow-delay=0s"])
        };
        Some(Self {
            origin: Origin::Empty,
            node: Node { flags: [self.node.flags, &["-follow=/backup.json", delay]].concat().leak(), ..self.node },
            disk_bytes: None,
            cluster: Cluster::default(),
            delivers_changes: false,
            storage: Some(Storage { at: "latest", adopts: false, ..storage }),
            ..self.forked("standby")
        })
    }

    fn forked(&self, label: &str) -> Self {
        let [seed, fault_seed] = [self.seed, self.fault_seed].map(|seed| Random::new(seed).fork(label).next());
        Self { seed, fault_seed, ..self.clone() }
    }

    /// Options to play `scenario`. What it leaves open is drawn from `seed`.
    pub fn directed(seed: u64, scenario: &'static Scenario) -> Self {
        Self {
            seconds: 120,
            tick_ms: scenario.tick_ms,
            away_after: if scenario.steps.contains(&Step::Away) { SOON_AWAY } else { AWAY_AFTER },
            clients: 8,
            workload: scenario.workload,
            faults: Vec::new(),
            node: Node { flags: [DIRECTED, scenario.node.flags].concat().leak(), ..scenario.node },
            disk_bytes: None,
            delivers_changes: scenario.steps.contains(&Step::Unreachable),
            cluster: scenario.cluster(),
            storage: scenario.storage,
            scenario: Some(scenario),
            ..Self::plain(seed)
        }
    }

    /// Returns the options of a short run whose only fault is that the `nth` change of the disk fails. Writes, loads,
    /// backups, checkpoints and purges follow each other closely, so that a few hundred disk operations cover every
    /// step of each of them.
    pub fn failing_at(seed: u64, nth: u64, error: Error) -> Self {
        let only_failure = Failure { counted: Counted::Changes, path: String::new(), after: nth, error };
        Self {
            seconds: 1,
            clients: 3,
            workload: Workload { writes: 16, reads: 4, loads: 4, bad_loads: 1, texts: 2, ..WRITES },
            faults: Vec::new(),
            node: Node { snapshot_entries: 16, snapshot_wal_bytes: 64 << 10, snapshot_interval_ms: 200, flags: &[] },
            disk_bytes: None,
            delivers_changes: false,
            cluster: Cluster::default(),
            storage: None,
            only_failure: Some(only_failure),
            ..Self::plain(seed)
        }
    }
}

/// The conditions of a run.
impl Options {
    /// Puts the nodes of every second cluster far apart, and gives every fourth run slow disks.
    fn with_conditions(mut self, mut random: Random) -> Self {
        // Timeouts that are shorter than the defaults are meant for a fast network.
        if self.node.flags.contains(&"-raft-heartbeat-timeout=600ms") {
            return self;
        }
        let is_far = self.cluster.is_cluster() && random.chance(1, 2);
        // Runs with nearly full disks write values of 400 kB, which would take too long on a link with low bandwidth.
        let is_narrow = is_far && self.disk_bytes.is_none() && random.chance(1, 2);
        self.conditions = Conditions {
            round_trip_ms: if is_far { random.one_of([50, 150, 300, 400, 400]) } else { 0 },
            bytes_per_second: is_narrow.then(|| random.one_of([300_000, 1_000_000])),
            sync_ms: if random.chance(1, 4) { random.one_of([30, 150, 300]) } else { 0 },
        };
        if self.conditions.slowdown() > 1 {
            // Turn reaping off. Under slow conditions, a restart takes longer than the reap timeouts that seeds draw,
            // so a read replica could be removed at every restart.
            let others = self.node.flags.iter().copied().filter(|flag| !flag.starts_with("-raft-reap-"));
            self.node.flags = others.collect::<Vec<_>>().leak();
        }
        if self.conditions.round_time() > Duration::from_secs(3) {
            // The final checks wait for a moment at which the log archive has every change. There is none if the
            // leader's own writes follow each other faster than the archive's rounds.
            let seldom = |flag: &&'static str| match *flag {
                "-auto-optimize-int=7s" => "-auto-optimize-int=35s",
                "-auto-vacuum-int=9s" => "-auto-vacuum-int=45s",
                other => other,
            };
            self.node.flags = self.node.flags.iter().map(seldom).collect::<Vec<_>>().leak();
        }
        self.writes_min /= u64::from(self.conditions.slowdown().pow(2));
        self
    }

    /// Returns the link between the machines `a` and `b`, which is the same in both directions.
    pub fn link(&self, a: &str, b: &str) -> Link {
        let Conditions { round_trip_ms, bytes_per_second, .. } = self.conditions;
        let round_trip_ms = self.up_to(round_trip_ms, &format!("link {} {}", a.min(b), a.max(b)));
        // Subtract the latency that the underlying network adds to every segment.
        let one_way_ms = (round_trip_ms / 2).saturating_sub(self.latency_ms.1 + self.tick_ms);
        Link { one_way: Duration::from_millis(one_way_ms), bytes_per_second }
    }

    /// Returns the time that an fsync takes on the machine `name`.
    pub fn sync_time(&self, name: &str) -> Duration {
        Duration::from_millis(self.up_to(self.conditions.sync_ms, &format!("disk {name}")))
    }

    /// Returns `worst` for half of all `label`s, and a lower number for the others.
    fn up_to(&self, worst: u64, label: &str) -> u64 {
        let mut random = Random::new(self.seed).fork(label);
        if random.chance(1, 2) { worst } else { random.below(worst + 1) }
    }
}
