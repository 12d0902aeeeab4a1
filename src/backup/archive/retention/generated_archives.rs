//! Lets generated archives grow for years, with shared pages, recoveries, names, tiers, locks and interrupted passes.
//! The test keeps its own books of what each base backup needs, and judges the plans by the manual's promises.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use tokio::time::Instant;

use super::plan::{Fate, Plan};
use super::policy::{Agent, Policy};
use super::tiers::Tiers;
use crate::archive::names::{NamedBases, NamedPoint};
use crate::archive::pages::{Object, ObjectId};
use crate::archive::view::Presence;
use crate::archive::view::survey::{Attempt, Root, Shelf, Survey, Surveyed};
use crate::manifest::{Standing, TimelineRecord};
use rqlite_base::world::UnixTime;
use rqlite_objects::ListedObject;

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// What happens with a base backup.
#[derive(Clone, Copy, Debug)]
enum Event {
    Nothing,
    /// A new cluster makes it, and shares the pages of the old one.
    Recovery,
    Restart,
    Name,
    RemoveOldestName,
    Lock {
        days: u32,
    },
    KeyIsLost,
    UploadFails,
    StoreIsFull,
    CrashAfterCopies,
}

struct Base {
    timeline: usize,
    name: String,
    time: UnixTime,
    objects: Vec<Object>,
    locked_until: UnixTime,
}

struct Archive {
    survey: Survey,
    policy: Policy,
    /// All base backups that were ever made, by their indexes.
    bases: BTreeMap<u64, Base>,
    names: BTreeSet<u64>,
    log_cuts: BTreeMap<usize, u64>,
}

impl Archive {
    fn new(keep: Duration, tiers: Tiers) -> Self {
        let agent = Agent::Prune { ended: BTreeSet::new() };
        let now = UnixTime::from_secs(1_800_000_000);
        let policy =
            Policy { agent, keep, tiers, names: NamedBases::default(), is_urgent: false, now, instant: Instant::now() };
        let mut archive = Self {
            survey: Survey::default(),
            policy,
            bases: BTreeMap::new(),
            names: BTreeSet::new(),
            log_cuts: BTreeMap::new(),
        };
        archive.begin_timeline();
        archive
    }

    fn begin_timeline(&mut self) {
        let timelines = &mut self.survey.timelines;
        if let Some(Surveyed { recorded: Some(recorded), end_seen_at, .. }) = timelines.last_mut() {
            (recorded.standing, recorded.ended_ms, *end_seen_at) =
                (Standing::Former, self.policy.now.as_millis(), self.policy.instant);
        }
        let shares = timelines.iter().flat_map(|timeline| &timeline.recorded).map(TimelineRecord::path).collect();
        let recorded = TimelineRecord {
            cluster: timelines.len().to_string().into(),
            timeline: "t".into(),
            standing: Standing::Current,
            is_managed: true,
            shares,
            ..TimelineRecord::default()
        };
        let own = recorded.directory("h/");
        timelines.push(Surveyed { recorded: Some(recorded), pages: Some(BTreeMap::new()), ..Surveyed::new(&own) });
        self.policy.agent = Agent::Leader { own, tends_others: true };
    }

    /// Makes a base backup after a `pause`. The bits of `changed` say which of its eight objects are new.
    fn back_up(&mut self, pause: Duration, changed: u8, event: Event) {
        (self.policy.now, self.policy.instant) = (self.policy.now + pause, self.policy.instant + pause);
        let Policy { now, instant, .. } = self.policy;
        let index = now.as_secs();
        self.policy.is_urgent = matches!(event, Event::StoreIsFull);
        match event {
            Event::Recovery => self.begin_timeline(),
            Event::Name => _ = self.names.insert(index),
            Event::RemoveOldestName => _ = self.names.pop_first(),
            Event::Restart => {
                for timeline in &mut self.survey.timelines {
                    timeline.end_seen_at = instant;
                    timeline.roots.iter_mut().for_each(|root| root.seen_at = instant);
                }
            }
            _ => {}
        }
        let at = self.survey.timelines.len() - 1;
        let timeline = &mut self.survey.timelines[at];
        let object = |number: usize| match self.bases.last_key_value() {
            Some((_, last)) if changed & 1 << number == 0 => last.objects[number].clone(),
            _ => Object::sample(&timeline.directory, ObjectId { index, random: number as u64 }),
        };
        let objects: Vec<Object> = (0..8).map(object).collect();
        let new = objects.iter().filter(|object| object.id.index == index);
        timeline.pages.as_mut().unwrap().extend(new.map(|object| (object.id, listed(&object.name(), now))));
        match event {
            Event::UploadFails => return,
            Event::KeyIsLost => {}
            _ => timeline.inventory.add(index, objects.iter()),
        }
        let name = format!("{}base/{index:020}.{ms}.{ms}.root.gz", timeline.directory, ms = now.as_millis());
        timeline.roots.push(root(index, &name, &self.policy));
        if self.names.contains(&index) {
            timeline.recorded.as_mut().unwrap().named.insert(index);
        }
        let locked_until = if let Event::Lock { days } = event { now + days * DAY } else { now };
        self.bases.insert(index, Base { timeline: at, name, time: now, objects, locked_until });
        let points = self.names.iter().map(|index| NamedPoint::new("name", &self.bases[index].name, *index));
        self.policy.names = NamedBases::new(&Vec::from_iter(points), "h/");
    }

    fn copy(&mut self) {
        let plan = Plan::new(&self.survey, &self.policy);
        for (timeline, planned) in self.survey.timelines.iter_mut().zip(plan.timelines) {
            for (old, fate) in timeline.roots.clone().iter().zip(planned.fates) {
                if let Fate::Copy(shelf) = fate {
                    timeline.roots.push(root(old.index, &old.name_on(shelf), &self.policy));
                }
            }
        }
    }

    fn remove(&mut self) {
        for root in self.survey.timelines.iter_mut().flat_map(|timeline| &mut timeline.roots) {
            let is_locked = root.shelf() == Shelf::Base && self.bases[&root.index].locked_until > self.policy.now;
            root.attempt = is_locked.then_some(Attempt::Locked);
        }
        let plan = Plan::new(&self.survey, &self.policy);
        for (at, (timeline, planned)) in self.survey.timelines.iter_mut().zip(plan.timelines).enumerate() {
            timeline.roots =
                planned.roots(timeline, Fate::stays).map(|root| Root { attempt: None, ..root.clone() }).collect();
            timeline
                .pages
                .as_mut()
                .unwrap()
                .retain(|id, _| !plan.pages.contains_key(&(timeline.directory.clone(), *id)));
            let cut = self.log_cuts.entry(at).or_default();
            *cut = planned.log_cut.max(*cut);
        }
    }

    fn roots(&self) -> impl Iterator<Item = &Root> {
        self.survey.timelines.iter().flat_map(|timeline| &timeline.roots)
    }

    fn pages(&self) -> BTreeSet<ObjectId> {
        self.survey.timelines.iter().flat_map(|timeline| timeline.pages.iter().flatten()).map(|(id, _)| *id).collect()
    }

    /// Returns the base backups that names and tiers keep.
    fn promised_states(&self) -> BTreeSet<u64> {
        let mut states = self.names.clone();
        for (count, days) in [(self.policy.tiers.daily, 1), (self.policy.tiers.weekly, 7)] {
            let newest =
                BTreeMap::from_iter(self.bases.keys().map(|seconds| ((seconds / DAY.as_secs() + 3) / days, *seconds)));
            states.extend(newest.into_values().rev().take(count as usize));
        }
        states
    }

    fn check(&self) {
        let pages = self.pages();
        for root in self.roots() {
            let base = &self.bases[&root.index];
            assert!(base.objects.iter().all(|object| pages.contains(&object.id)), "{} has lost pages", root.name);
            assert!(
                root.shelf() != Shelf::Base || self.log_cuts.get(&base.timeline) <= Some(&root.index),
                "{} has lost its log",
                root.name
            );
        }
        let roots = BTreeSet::from_iter(self.roots().map(|root| (root.index, root.shelf())));
        // The oldest point within `keep` needs the base backup before it.
        let recent = self.bases.values().filter(|base| base.time + self.policy.keep > self.policy.now).count();
        for index in self.bases.keys().rev().take(recent + 1) {
            assert!(roots.contains(&(*index, Shelf::Base)), "{index} is needed for `keep`");
        }
        for index in self.promised_states() {
            assert!(
                roots.contains(&(index, Shelf::Base)) || roots.contains(&(index, Shelf::Kept)),
                "{index} was promised"
            );
        }
    }
}

fn listed(name: &str, written: UnixTime) -> ListedObject {
    ListedObject { name: name.into(), size: 1, written, is_cold: false }
}

fn root(index: u64, name: &str, policy: &Policy) -> Root {
    Root {
        index,
        name: name.into(),
        presence: Presence::Present(listed(name, policy.now)),
        seen_at: policy.instant,
        attempt: None,
    }
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        60 => Just(Event::Nothing),
        2 => Just(Event::Recovery),
        8 => Just(Event::Restart),
        2 => Just(Event::Name),
        2 => Just(Event::RemoveOldestName),
        4 => (1..90_u32).prop_map(|days| Event::Lock { days }),
        1 => Just(Event::KeyIsLost),
        3 => Just(Event::UploadFails),
        3 => Just(Event::StoreIsFull),
        6 => Just(Event::CrashAfterCopies),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn promised_points_stay_for_years_and_nothing_else_does(
        (keep_days, daily, weekly) in (1..30_u32, 0..8_u32, 0..40_u32),
        steps in vec((prop_oneof![1..6_u32, 6..400_u32], any::<[u8; 2]>(), event()), 150..250),
    ) {
        play(Archive::new(keep_days * DAY, Tiers { daily, weekly, ..Tiers::default() }), steps);
    }
}

fn play(mut archive: Archive, steps: Vec<(u32, [u8; 2], Event)>) {
    for (hours, [one, other], event) in steps {
        archive.back_up(hours * HOUR, one & other, event);
        archive.copy();
        if !matches!(event, Event::CrashAfterCopies) {
            archive.remove();
        }
        archive.check();
    }
    // In the end, all locks and grace periods are over.
    for pause in [100 * DAY; 4] {
        archive.back_up(pause, 1, Event::Nothing);
        archive.copy();
        archive.remove();
    }
    archive.policy.instant += DAY;
    archive.remove();
    archive.check();
    let mut wanted = archive.promised_states();
    wanted.extend(archive.bases.keys().rev().take(3));
    assert_eq!(BTreeSet::from_iter(archive.roots().map(|root| root.index)), wanted);
    if archive.survey.timelines.iter().all(|timeline| !timeline.roots.iter().any(|root| timeline.is_unread(root))) {
        assert_eq!(
            archive.pages(),
            wanted.iter().flat_map(|index| &archive.bases[index].objects).map(|object| object.id).collect()
        );
    }
}

#[test]
fn the_guard_notices_each_way_to_lose_a_recovery_point() {
    let mut archive = Archive::new(DAY, Tiers::default());
    archive.back_up(HOUR, 0, Event::Nothing);
    let (index, base) = archive.bases.first_key_value().unwrap();
    let object = &base.objects[0];
    let mistakes: [&dyn Fn(&mut Plan); 3] =
        [&|plan| plan.timelines[0].fates[0] = Fate::Expired, &|plan| plan.timelines[0].log_cut = index + 1, &|plan| {
            _ = plan.pages.insert((object.directory.to_string(), object.id), 1)
        }];
    for mistake in mistakes {
        let mut plan = Plan::new(&archive.survey, &archive.policy);
        mistake(&mut plan);
        assert_eq!(plan.losses(&archive.survey), [&base.name]);
    }
}

#[test]
fn a_copy_from_an_interrupted_pass_has_had_no_grace_period() {
    let mut archive = Archive::new(DAY, Tiers::default());
    for _ in 0..6 {
        archive.back_up(2 * DAY, u8::MAX, Event::Nothing);
        archive.copy();
    }
    archive.remove();
    assert_eq!((archive.pages().len(), archive.log_cuts[&0]), (6 * 8, 0));
}
