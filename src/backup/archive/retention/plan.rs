//! Says what happens to each object of the archive. Nothing is removed from the archive without a [`Plan`].
//!
//! New restores don't use a retired root. But for a *grace period* it keeps its objects from being removed, for readers
//! that have opened it before: a restore, or a deposed leader whose next root shares these objects.

use std::collections::{BTreeMap, BTreeSet};

use super::policy::{Care, GRACE, Policy, Wanted};
use crate::archive::pages::ObjectId;
use crate::archive::timelines;
use crate::archive::view::Presence;
use crate::archive::view::survey::{Attempt, Root, Shelf, Survey, Surveyed};
use rqlite_base::world::UnixTime;
use rqlite_objects::ListedObject;

/// It has the timelines and their roots in the order of the survey.
#[derive(Debug)]
pub(crate) struct Plan {
    pub timelines: Vec<Planned>,
    /// The objects of pages that are removed, by their directories and ids, with their sizes.
    pub pages: BTreeMap<(String, ObjectId), u64>,
}

#[derive(Debug)]
pub(crate) struct Planned {
    pub wanted: Wanted,
    pub fates: Vec<Fate>,
    /// The log is removed up to the base backup with this index.
    pub log_cut: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Stays,
    /// The root needs a copy on this shelf. Until it has one, it stays.
    Copy(Shelf),
    /// It is removed, because it has that copy.
    Moved(Shelf),
    /// It is removed, with what only it needs.
    Expired,
    /// It doesn't exist, and has no claim on any pages.
    Forgotten,
}

impl Fate {
    pub(crate) fn stays(self) -> bool {
        matches!(self, Self::Stays | Self::Copy(_))
    }
}

impl Planned {
    /// Returns the roots of its `timeline` whose fates are of a `kind`.
    pub(crate) fn roots<'a>(&self, timeline: &'a Surveyed, kind: fn(Fate) -> bool) -> impl Iterator<Item = &'a Root> {
        timeline.roots.iter().zip(&self.fates).filter(move |(_, fate)| kind(**fate)).map(|(root, _)| root)
    }
}

impl Plan {
    pub(crate) fn new(survey: &Survey, policy: &Policy) -> Self {
        let store_now = policy.store_now(survey).unwrap_or_default();
        let mut plan = Self { timelines: Vec::new(), pages: BTreeMap::new() };
        for (timeline, wanted) in survey.timelines.iter().zip(policy.wanted(survey)) {
            let copies =
                timeline.roots.iter().filter(|root| root.exists()).map(|root| (root.index, root.shelf())).collect();
            let planner = Planner { policy, store_now, timeline, copies };
            let fates = timeline.roots.iter().map(|root| planner.fate(root, &wanted)).collect();
            let mut planned = Planned { wanted, fates, log_cut: 0 };
            planned.log_cut = planner.log_cut(&planned);
            plan.pages.extend(planner.released(&planned));
            plan.pages.extend(planner.leftovers(&planned.wanted));
            plan.timelines.push(planned);
        }
        plan.spare_needed_pages(survey);
        assert_eq!(plan.losses(survey), [""; 0], "retention would remove recovery points that it has to keep");
        plan
    }

    fn spare_needed_pages(&mut self, survey: &Survey) {
        // The roots of a timeline that wasn't surveyed may need its objects.
        self.pages.retain(|(directory, _), _| survey.timelines.iter().any(|timeline| timeline.directory == *directory));
        for (timeline, planned) in survey.timelines.iter().zip(&self.timelines) {
            let staying: BTreeSet<u64> = planned.roots(timeline, Fate::stays).map(|root| root.index).collect();
            for (object, users) in timeline.inventory.objects() {
                if staying.range(users.clone()).next().is_some() {
                    self.pages.remove(&(object.directory.to_string(), object.id));
                }
            }
            let unread = planned.roots(timeline, Fate::stays).filter(|root| timeline.is_unread(root));
            if let Some(newest) = unread.map(|root| root.index).max() {
                self.pages.retain(|(directory, id), _| !timeline.may_need(newest, directory, id));
            }
        }
    }

    /// Returns the wanted base backups whose root, pages or log the plan would remove.
    pub(super) fn losses<'a>(&self, survey: &'a Survey) -> Vec<&'a str> {
        let mut losses = Vec::new();
        for (timeline, planned) in survey.timelines.iter().zip(&self.timelines) {
            let objects = timeline.inventory.objects();
            let removed: Vec<_> = objects
                .filter(|(object, _)| self.pages.contains_key(&(object.directory.to_string(), object.id)))
                .collect();
            let lacks_pages = |root: &Root| {
                removed.iter().any(|(_, users)| users.contains(&root.index))
                    || timeline.is_unread(root)
                        && self.pages.keys().any(|(directory, id)| timeline.may_need(root.index, directory, id))
            };
            let whole = planned.roots(timeline, Fate::stays).filter(|root| root.exists() && !lacks_pages(root));
            let whole: BTreeSet<(u64, Shelf)> = whole.map(|root| (root.index, root.shelf())).collect();
            for root @ Root { index, .. } in timeline.on(Shelf::Base).chain(timeline.on(Shelf::Kept)) {
                let has_log = whole.contains(&(*index, Shelf::Base)) && planned.log_cut <= *index;
                let has_state = has_log || whole.contains(&(*index, Shelf::Kept));
                let wants_log = root.shelf() == Shelf::Base && *index >= planned.wanted.from;
                if wants_log && !has_log || planned.wanted.states.contains(index) && !has_state {
                    losses.push(&*root.name);
                }
            }
        }
        losses
    }
}

/// Plans one timeline.
struct Planner<'a> {
    policy: &'a Policy,
    store_now: UnixTime,
    timeline: &'a Surveyed,
    /// The roots that exist.
    copies: BTreeSet<(u64, Shelf)>,
}

impl Planner<'_> {
    fn fate(&self, root: &Root, wanted: &Wanted) -> Fate {
        if root.presence == Presence::Missing {
            let is_moved = self.copies.range((root.index, Shelf::Base)..=(root.index, Shelf::Retired)).next().is_some();
            let is_explained = is_moved || root.attempt == Some(Attempt::Removed);
            // The pages of a lost root are kept for a while, in case the object store is wrong.
            return if is_explained || self.is_long_known(root) { Fate::Forgotten } else { Fate::Stays };
        }
        if wanted.care == Care::Untouched || !root.exists() || root.attempt == Some(Attempt::Locked) {
            return Fate::Stays;
        }
        let is_wanted = wanted.states.contains(&root.index);
        match root.shelf() {
            Shelf::Base if root.index >= wanted.from => Fate::Stays,
            Shelf::Base if is_wanted => self.moving(root, Shelf::Kept),
            Shelf::Kept if is_wanted => Fate::Stays,
            Shelf::Base | Shelf::Kept => self.moving(root, Shelf::Retired),
            // An earlier pass has missed the name, because a listing lagged.
            Shelf::Retired if self.policy.names.has(&self.timeline.directory, root.index) => {
                self.moving(root, Shelf::Kept)
            }
            Shelf::Retired if self.has_had_grace(root) => Fate::Expired,
            Shelf::Retired => Fate::Stays,
        }
    }

    fn moving(&self, root: &Root, to: Shelf) -> Fate {
        let has_failed = root.attempt == Some(Attempt::CopyFailed);
        // Nobody can be reading a cold root, and a base backup of one object shares nothing.
        let needs_grace =
            !(has_failed && matches!(root.presence, Presence::Cold(_))) && timelines::is_paged(&root.name);
        if self.copies.contains(&(root.index, to)) {
            Fate::Moved(to)
        } else if to == Shelf::Retired && (self.policy.is_urgent || !needs_grace) {
            Fate::Expired
        } else if has_failed {
            Fate::Stays
        } else {
            Fate::Copy(to)
        }
    }

    fn is_long_known(&self, root: &Root) -> bool {
        self.policy.instant - root.seen_at >= self.policy.grace()
    }

    /// Whether a root has been on its shelf for so long that no restore that found it on an earlier one is still
    /// running.
    fn has_had_grace(&self, root: &Root) -> bool {
        let has_left = self.copies.range((root.index, Shelf::Base)..(root.index, root.shelf())).next().is_none();
        let is_old_by_store =
            root.presence.written().is_some_and(|written| written + self.policy.grace() <= self.store_now);
        self.policy.is_urgent || has_left && (self.is_long_known(root) || is_old_by_store)
    }

    /// Returns [`Planned::log_cut`]. Base backups expire in order: if one has had its grace period, so have all older
    /// ones.
    fn log_cut(&self, planned: &Planned) -> u64 {
        let staying = || planned.roots(self.timeline, Fate::stays).filter(|root| root.exists());
        let kept = staying().filter(|root| root.shelf() == Shelf::Kept && self.has_had_grace(root));
        let newest =
            kept.chain(planned.roots(self.timeline, |fate| fate == Fate::Expired)).map(|root| root.index).max();
        if newest.is_none() && !planned.wanted.has_ended() {
            return 0;
        }
        let with_log = staying().filter(|root| Some(root.index) > newest || root.shelf() == Shelf::Base);
        with_log.map(|root| root.index).fold(planned.wanted.from, u64::min)
    }

    /// Returns the objects of the roots that have expired. Those of a root that can't be read become leftovers.
    fn released(&self, planned: &Planned) -> Vec<((String, ObjectId), u64)> {
        let expired: BTreeSet<u64> =
            planned.roots(self.timeline, |fate| fate == Fate::Expired).map(|root| root.index).collect();
        let released =
            self.timeline.inventory.objects().filter(|(_, users)| expired.range(users.clone()).next().is_some());
        released.map(|(object, _)| ((object.directory.to_string(), object.id), object.size.into())).collect()
    }

    /// Returns the listed objects of pages that can't belong to an upload that is still running.
    fn leftovers(&self, wanted: &Wanted) -> Vec<((String, ObjectId), u64)> {
        let Some(pages) = &self.timeline.pages else { return Vec::new() };
        let is_old = |object: &ListedObject| object.written + GRACE <= self.store_now;
        let are_all_old = pages.values().all(is_old);
        let indexes = || self.timeline.on(Shelf::Base).map(|base| base.index).filter(|index| *index >= wanted.from);
        // A running upload has a higher index than all roots.
        let newest = if wanted.has_ended() { u64::MAX } else { indexes().max().unwrap_or(0) };
        // A full object store gets no new base backups, so `store_now` stands still. But an object that is older than
        // all wanted base backups has expired in any case.
        let expired_before = if self.policy.is_urgent { indexes().min().unwrap_or(0) } else { 0 };
        let is_leftover = |(id, object): &(&ObjectId, &ListedObject)| match wanted.care {
            Care::Untouched => false,
            Care::Pruned => true,
            Care::Abandoned => are_all_old,
            Care::Own | Care::Predecessor | Care::Beside => {
                id.index <= newest && (is_old(object) || id.index < expired_before)
            }
        };
        pages
            .iter()
            .filter(is_leftover)
            .map(|(id, object)| ((self.timeline.directory.clone(), *id), object.size))
            .collect()
    }
}
