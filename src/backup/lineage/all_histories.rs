//! Tries the rule on all short histories of up to three clusters.
//!
//! The clusters use the real [`changes`](super::changes) and the real runs. The judge knows neither: each write has a
//! number, and each log and each upload has the set of the numbers that it contains.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use super::changes::Leader;
use super::record::{Found, Place, Record, Source};
use super::rule::{Role, Verdict, decide};
use rqlite_raft::convert::log_id;
use rqlite_raft::runs::Runs;
use rqlite_store::archive::Descent;
use rqlite_store::ids::{ClusterId, TimelineId};
use rqlite_store::origin::Origin;
use rqlite_store::points::{EntryId, TimelineEntry};

const CLUSTERS_MAX: usize = 3;

/// A set of writes, with one bit for each.
type Numbers = u32;

/// A kill needs no step, because a killed cluster is one that takes no more steps, or restarts. A failover and a change
/// of keys are restarts, as far as the record goes.
#[derive(Clone, Copy, Debug)]
enum Step {
    Write(usize),
    Maintain(usize),
    Upload(usize),
    BackUp(usize),
    /// Begins an upload that doesn't arrive until `Arrive`, if ever. Its sender never learns of that.
    Stall(usize),
    Arrive,
    Restart(usize),
    Recover,
    RecoverEarlier,
    CopyDisk(usize),
    Promote(usize),
}

#[derive(Clone, Debug, Hash, PartialEq)]
struct Entry {
    id: EntryId,
    /// Differs between the entries of two copies of a disk, like the seed of a command.
    author: usize,
    /// The writes up to here.
    has: Numbers,
}

#[derive(Clone, Hash)]
struct Cluster {
    descent: Descent,
    log: Vec<Entry>,
    /// The length of the log up to its last change.
    changed: usize,
    timeline: Option<Place>,
    /// The writes that it has made since a person has promoted another cluster are set aside too.
    is_set_aside: bool,
}

/// The objects in one place.
#[derive(Clone, Hash, PartialEq)]
struct Objects {
    cluster: ClusterId,
    place: Place,
    log: Vec<Entry>,
}

#[derive(Clone, Default, Hash)]
struct World {
    clusters: Vec<Cluster>,
    record: Record,
    store: Vec<Objects>,
    /// An upload on its way, and what has to be in its place for it to succeed.
    stalled: Option<(Objects, Option<Objects>)>,
    writes: u32,
    uploaded: Numbers,
    set_aside: Numbers,
    /// Whether a cluster has gone on after the next one began, or one has begun with anything but a recovery.
    is_tangled: bool,
    ran_last: usize,
    /// Whether each restart is followed by an attempt to write that changes nothing.
    has_attempts: bool,
}

type Rule = for<'a> fn(&World, &'a Record) -> Verdict<'a>;

impl Cluster {
    fn has(&self) -> Numbers {
        self.log.last().map_or(0, |entry| entry.has)
    }

    fn append(&mut self, author: usize, term: u64, has: Numbers, seed: Option<u64>, has_changed: bool) {
        let id = EntryId { term, index: self.log.len() as u64 + 1 };
        let mut runs = Runs::from(self.descent.runs.take().unwrap_or_default());
        runs.note(log_id(id.term, id.index), seed, has_changed);
        (self.descent.runs, self.descent.applied) = (Some(runs.to_vec()), id);
        self.log.push(Entry { id, author, has: has | self.has() });
    }
}

impl Objects {
    fn end(&self) -> &Entry {
        self.log.last().expect("only changes are uploaded")
    }
}

impl World {
    /// Begins with a cluster that has uploaded one write.
    fn new() -> Self {
        let mut world = Self::default();
        world.start(Origin::default(), 0);
        [Step::Write(0), Step::Upload(0)].into_iter().for_each(|step| world.take(step).unwrap());
        world
    }

    fn start(&mut self, origin: Origin, has: Numbers) {
        let n = self.clusters.len();
        let cluster = ClusterId::parse(&format!("c{n}")).unwrap();
        let descent =
            Descent { cluster, origin, runs: None, applied: EntryId::default(), backup_location: String::new() };
        let mut cluster = Cluster { descent, log: Vec::new(), changed: 1, timeline: None, is_set_aside: false };
        cluster.append(n, 1, has, None, true);
        self.clusters.push(cluster);
    }

    fn objects(&self, cluster: &ClusterId, place: &Place) -> Option<&Objects> {
        self.store.iter().find(|objects| objects.cluster == *cluster && objects.place == *place)
    }

    fn objects_of(&self, source: &Source) -> &Objects {
        self.objects(&source.cluster, &source.place).expect("it has objects")
    }

    /// Returns the record with the ends of the sources, as a recovery finds them.
    fn evidence(&self) -> Record {
        let mut record = self.record.clone();
        for source in &mut record.sources {
            let last = self.objects(&source.cluster, &source.place).map(|objects| objects.end().id);
            if self.record.position(&source.cluster, &source.place).is_some_and(|at| self.record.sources[at] == *source)
            {
                source.reached = source.reached.max(last);
                source.found = last.map(|last| Found { last, sha256: None });
            }
        }
        record
    }

    fn leader(&self, record: &Record, n: usize) -> Leader {
        let descent = &self.clusters[n].descent;
        record.leader(descent, &format!("{n} {}", descent.applied.term).into())
    }

    fn steps(&self) -> Vec<Step> {
        let mut steps = vec![Step::Arrive];
        for n in 0..self.clusters.len() {
            use Step::{BackUp, Maintain, Promote, Restart, Stall, Upload, Write};
            steps.extend([Write, Maintain, Upload, BackUp, Stall, Restart, Promote].map(|step| step(n)));
        }
        if self.clusters.len() < CLUSTERS_MAX {
            steps.extend([Step::Recover, Step::RecoverEarlier]);
            steps.extend((0..self.clusters.len()).map(Step::CopyDisk));
        }
        steps
    }

    /// Returns `None` if the step isn't possible.
    fn take(&mut self, step: Step) -> Option<()> {
        match step {
            Step::Write(n) | Step::Maintain(n) => {
                let number = matches!(step, Step::Write(_)).then_some(1 << self.writes);
                self.writes += u32::from(number.is_some());
                let cluster = &mut self.clusters[n];
                cluster.append(n, cluster.descent.applied.term, number.unwrap_or(0), number.map(u64::from), true);
                cluster.changed = cluster.log.len();
                if cluster.is_set_aside {
                    self.set_aside |= number.unwrap_or(0);
                }
            }
            Step::Restart(n) => {
                let cluster = &mut self.clusters[n];
                let term = cluster.descent.applied.term + 1;
                // The seed differs from those of the writes, which are powers of two, and between copies of a disk.
                let attempt = self.has_attempts.then_some(u64::MAX - (term << 8) - n as u64);
                cluster.append(n, term, 0, attempt, false);
            }
            Step::Upload(n) | Step::BackUp(n) | Step::Stall(n) => self.upload(n, step)?,
            Step::Arrive => {
                let (objects, before) = self.stalled.take()?;
                (self.objects(&objects.cluster, &objects.place) == before.as_ref()).then_some(())?;
                self.is_tangled |= objects.cluster != self.clusters.last()?.descent.cluster;
                self.put(objects);
            }
            Step::Recover | Step::RecoverEarlier => {
                let evidence = self.evidence();
                let Verdict::Take(source) = decide(evidence.open()) else { return None };
                let objects = self.objects_of(source).clone();
                if matches!(step, Step::Recover) {
                    self.start(Origin { marks: source.marks(), ..Origin::default() }, objects.end().has);
                } else {
                    let point = objects.log.iter().rfind(|entry| entry.has != objects.end().has && entry.has != 0)?;
                    let end = Some(TimelineEntry { timeline: source.timeline()?.clone(), index: point.id.index });
                    self.start(Origin { end, ..Origin::default() }, point.has);
                    self.is_tangled = true;
                }
            }
            Step::CopyDisk(n) => {
                self.clusters.push(self.clusters[n].clone());
                self.is_tangled = true;
                self.take(Step::Restart(self.clusters.len() - 1))?;
            }
            Step::Promote(n) => self.promote(n)?,
        }
        Some(())
    }

    fn put(&mut self, objects: Objects) {
        self.uploaded |= objects.end().has;
        self.store.retain(|other| other.cluster != objects.cluster || other.place != objects.place);
        self.store.push(objects);
    }

    fn upload(&mut self, n: usize, step: Step) -> Option<()> {
        let mut record = self.evidence();
        let leader = self.leader(&record, n);
        let Cluster { log, changed, timeline, .. } = self.clusters[n].clone();
        let is_own = |place: &Place| record.own_source(&leader, place).is_ok();
        let continues =
            |place: &Place| self.objects(&leader.cluster, place).is_some_and(|objects| log.starts_with(&objects.log));
        let (place, length) = match timeline {
            _ if matches!(step, Step::BackUp(_)) => {
                ([Place::Backups, Place::SideBackups].into_iter().find(is_own)?, changed)
            }
            Some(place) if is_own(&place) && continues(&place) => (place, changed),
            _ => (
                Place::Timeline(TimelineId::parse(&format!("t{n}x{}x{}", log.len(), record.sources.len()))?),
                log.len(),
            ),
        };
        let objects = Objects { cluster: leader.cluster.clone(), place: place.clone(), log: log[..length].into() };
        let before = self.objects(&leader.cluster, &place).cloned();
        if before.as_ref().is_some_and(|before| before.log.starts_with(&objects.log)) {
            return None;
        }
        self.is_tangled |= n + 1 < self.clusters.len();
        self.ran_last = n;
        let last = objects.end().id;
        if record.announce(&leader, &place, last.index).unwrap() {
            self.record = record.clone();
        }
        if matches!(step, Step::Stall(_)) {
            self.stalled = Some((objects, before));
            return Some(());
        }
        self.put(objects);
        if record.confirm(&leader, &place, last).unwrap() || matches!(step, Step::BackUp(_)) {
            self.record = record;
        }
        if matches!(step, Step::Upload(_)) {
            self.clusters[n].timeline = Some(place);
        }
        Some(())
    }

    fn promote(&mut self, n: usize) -> Option<()> {
        let mut record = self.evidence();
        let leader = self.leader(&record, n);
        (self.clusters.len() > 1).then_some(())?;
        record.promote(&leader);
        self.record = record;
        self.set_aside = ((1 << self.writes) - 1) & !self.clusters[n].has();
        self.clusters.iter_mut().enumerate().for_each(|(at, cluster)| cluster.is_set_aside = at != n);
        self.is_tangled = true;
        // The promotion ends with an upload, if the store lacks anything.
        let _ = self.upload(n, Step::Upload(n));
        Some(())
    }

    fn check(&self, rule: Rule, step: Step) -> Result<(), String> {
        let evidence = self.evidence();
        let verdict = rule(self, &evidence);
        let taken = if let Verdict::Take(source) = verdict { Some(self.objects_of(source).end().has) } else { None };
        if taken.is_some_and(|taken| self.uploaded & !self.set_aside & !taken != 0) {
            return Err("a recovery lacks an uploaded write".into());
        }
        if taken.is_none() && (!self.is_tangled || matches!(step, Step::Promote(_))) {
            return Err(format!("a recovery refuses without need: {verdict:#?}"));
        }
        if let Step::Upload(n) | Step::BackUp(n) | Step::Promote(n) = step
            && self.leader(&evidence, n).role == Role::Current
            && taken.is_none_or(|taken| self.clusters[n].has() & !taken != 0)
        {
            return Err("a cluster doesn't know that a recovery lacks its writes".into());
        }
        Ok(())
    }
}

/// Checks all histories that continue `world` by up to `depth` steps, and returns their number. `seen` has that number
/// for the states that were reached before.
fn explore(world: &World, depth: u32, rule: Rule, seen: &mut BTreeMap<u64, u64>) -> Result<u64, String> {
    if depth == 0 {
        return Ok(1);
    }
    let key = BuildHasherDefault::<DefaultHasher>::default().hash_one((world, depth));
    if let Some(histories) = seen.get(&key) {
        return Ok(*histories);
    }
    let mut histories = 1;
    for step in world.steps() {
        let mut next = world.clone();
        if next.take(step).is_some() {
            let explored = next.check(rule, step).and_then(|()| explore(&next, depth - 1, rule, seen));
            histories += explored.map_err(|why| format!("{step:?}, {why}"))?;
        }
    }
    seen.insert(key, histories);
    Ok(histories)
}

fn check_all(world: &World, steps: u32) {
    for depth in 1..=steps {
        let histories = explore(world, depth, |_, record| decide(record.open()), &mut BTreeMap::new());
        println!("{} histories of up to {depth} steps", histories.unwrap_or_else(|why| panic!("{why}")));
    }
}

#[test]
fn the_rule_holds_in_all_short_histories() {
    check_all(&World::new(), 5);
    check_all(&World { has_attempts: true, ..World::new() }, 4);
}

#[test]
#[ignore = "slow: `cargo xtask ci history` runs it"]
fn the_rule_holds_in_all_longer_histories() {
    check_all(&World::new(), 6);
    check_all(&World { has_attempts: true, ..World::new() }, 6);
}

/// A leader with a damaged database skips a command, and uploads it as a write. On its successor, it changes nothing.
#[test]
fn a_write_that_a_damaged_leader_has_assumed_is_no_conflict() {
    use Step::{Restart, Upload, Write};
    let mut world = World::new();
    world.take(Restart(0)).unwrap();
    let mut sound = world.clusters[0].clone();
    sound.append(0, 2, 0, Some(99), false);
    world.clusters[0].append(0, 2, 0, Some(99), true);
    world.clusters[0].changed = sound.log.len();
    world.take(Upload(0)).unwrap();
    world.clusters[0] = sound;
    for step in [Restart(0), Write(0), Upload(0)] {
        world.take(step).unwrap();
        world.check(|_, record| decide(record.open()), step).unwrap();
    }
    assert_eq!(world.record.sources.len(), 1, "the successor continues the timeline");
}

#[test]
fn copies_of_a_disk_that_take_turns_keep_each_other_s_writes() {
    use Step::{BackUp, CopyDisk, Write};
    let mut world = World::new();
    for step in [CopyDisk(0), Write(0), BackUp(1), BackUp(0), Write(1), BackUp(1)] {
        world.take(step).unwrap();
        world.check(|_, record| decide(record.open()), step).unwrap();
    }
}

#[test]
fn a_rule_that_prefers_the_cluster_that_ran_last_loses_writes() {
    let rule: Rule = |world, record| {
        let last = &world.clusters[world.ran_last].descent.cluster;
        match decide(record.open().filter(|source| source.cluster == *last)) {
            Verdict::Empty => decide(record.open()),
            verdict => verdict,
        }
    };
    let why = explore(&World::new(), 4, rule, &mut BTreeMap::new()).unwrap_err();
    assert!(why.ends_with("a recovery lacks an uploaded write"), "{why}");
}
