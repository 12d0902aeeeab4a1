//! Says which recovery points are to be kept.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::expiry::{Age, End, first_kept, has_ended_before};
use super::tiers::{Dated, Tiers};
use crate::archive::names::NamedBases;
use crate::archive::restoring::recovery_point::CLOCK_SKEW_MAX;
use crate::archive::timelines::{self, BaseTimes};
use crate::archive::view::survey::{Root, Shelf, Survey, Surveyed};
use crate::manifest::{Standing, TimelineRecord};
use rqlite_base::world::UnixTime;

/// The grace period: how long a retired root stays, unless `keep` is shorter. An object that no root has ever referred
/// to stays this long too.
pub(crate) const GRACE: Duration = Duration::from_secs(24 * 3600);

/// A cluster that runs beside the current one says so much more often than this.
const RIVAL_SILENCE: Duration = Duration::from_secs(3600);

pub(crate) struct Policy {
    pub agent: Agent,
    pub keep: Duration,
    pub tiers: Tiers,
    /// The base backups that have a name. They come from a listing, which may lag. A base backup that expires just as
    /// it gets its name stays for the grace period, and a later pass keeps it.
    pub names: NamedBases,
    /// Whether nothing waits for its grace period, because the object store is full or an operator asks.
    pub is_urgent: bool,
    /// This machine's two clocks.
    pub now: UnixTime,
    pub instant: Instant,
}

/// Who removes objects. Timelines are named by their directories.
pub(crate) enum Agent {
    Leader { own: String, tends_others: bool },
    Prune { ended: BTreeSet<String> },
}

/// What an agent does with a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Care {
    Untouched,
    /// The base backups of the leader's own timeline and of its predecessors expire as one sequence.
    Own,
    Predecessor,
    /// It expires as a whole.
    Beside,
    /// It has nothing but the pages of a failed upload.
    Abandoned,
    Pruned,
}

/// The recovery points of a timeline that are to be kept.
#[derive(Debug)]
pub(crate) struct Wanted {
    pub care: Care,
    /// All of them from the base backup with this index on.
    pub from: u64,
    /// The indexes of the base backups that are wanted for their own sake.
    pub states: BTreeSet<u64>,
}

impl Wanted {
    /// Whether the whole timeline is older than `keep`.
    pub(crate) fn has_ended(&self) -> bool {
        self.from == u64::MAX
    }
}

impl Agent {
    pub(crate) fn care(&self, directory: &str, recorded: Option<&TimelineRecord>) -> Care {
        match (self, recorded) {
            (Self::Prune { ended }, _) if ended.contains(directory) => Care::Pruned,
            (Self::Leader { own, .. }, _) if own == directory => Care::Own,
            (Self::Leader { .. }, None) => Care::Abandoned,
            (Self::Leader { tends_others: true, .. }, Some(TimelineRecord { is_managed: true, standing, .. })) => {
                match standing {
                    Standing::Former => Care::Predecessor,
                    Standing::Beside => Care::Beside,
                    Standing::Current | Standing::Claiming => Care::Untouched,
                }
            }
            _ => Care::Untouched,
        }
    }
}

impl Policy {
    pub(crate) fn grace(&self) -> Duration {
        self.keep.min(GRACE)
    }

    /// Estimates the object store's clock. A leader takes the time of its own newest base backup. Until the listing
    /// shows one, nothing replaces the old base backups, so nothing expires.
    pub(super) fn store_now(&self, survey: &Survey) -> Option<UnixTime> {
        let Agent::Leader { own, .. } = &self.agent else { return Some(self.now) };
        let own = survey.timelines.iter().find(|timeline| timeline.directory == *own)?;
        own.on(Shelf::Base).rev().find_map(|root| root.presence.written())
    }

    /// Returns what is wanted of each timeline.
    pub(super) fn wanted(&self, survey: &Survey) -> Vec<Wanted> {
        let may_expire = self.store_now(survey).is_some();
        let everything = |timeline: &Surveyed| {
            let care = if may_expire {
                self.agent.care(&timeline.directory, timeline.recorded.as_ref())
            } else {
                Care::Untouched
            };
            Wanted { care, from: 0, states: BTreeSet::new() }
        };
        let mut all: Vec<_> = survey.timelines.iter().map(|timeline| (timeline, everything(timeline))).collect();
        self.expire(&mut all);
        self.choose_states(&mut all);
        all.into_iter().map(|(_, wanted)| wanted).collect()
    }

    fn age(&self, base: &Root) -> Age {
        let written = base.presence.written().unwrap_or_default();
        let time = timelines::times(&base.name).map_or(written, |times| times.time);
        Age { time, written, watched: self.instant - base.seen_at }
    }

    /// Sets [`Wanted::from`].
    fn expire(&self, all: &mut [(&Surveyed, Wanted)]) {
        let sequence = all.iter().filter(|(_, wanted)| matches!(wanted.care, Care::Own | Care::Predecessor));
        let ages: Vec<Age> =
            sequence.flat_map(|(timeline, _)| timeline.on(Shelf::Base)).map(|base| self.age(base)).collect();
        let first = first_kept(&ages, self.keep);
        let mut expired = first.unwrap_or(0);
        for (timeline, wanted) in all {
            let bases: Vec<&Root> = timeline.on(Shelf::Base).collect();
            let has_ended = |margin: Duration, has_kept_bases: bool| {
                let time =
                    UnixTime::from_millis(timeline.recorded.as_ref().map_or(0, |recorded| recorded.ended_ms)) + margin;
                let written = bases.last().and_then(|base| base.presence.written()).unwrap_or_default();
                self.instant - timeline.end_seen_at >= self.keep + margin
                    || first.is_some_and(|first| has_ended_before(End { time, written, has_kept_bases }, ages[first]))
            };
            let sparing =
                |newest: usize| bases.get(expired.min(bases.len().saturating_sub(newest))).map_or(0, |base| base.index);
            wanted.from = match wanted.care {
                Care::Own => sparing(1),
                Care::Predecessor if has_ended(Duration::ZERO, expired < bases.len()) => u64::MAX,
                // It may have gone on writing after the next timeline had begun. Restoring those writes needs its last
                // two base backups.
                Care::Predecessor => sparing(2),
                Care::Beside if has_ended(RIVAL_SILENCE, false) => u64::MAX,
                Care::Pruned => u64::MAX,
                Care::Beside | Care::Untouched | Care::Abandoned => 0,
            };
            if matches!(wanted.care, Care::Own | Care::Predecessor) {
                expired = expired.saturating_sub(bases.len());
            }
        }
    }

    /// Whether the tiers choose among the base backups of a timeline.
    fn has_tiers(&self, timeline: &Surveyed, care: Care) -> bool {
        let standing = timeline.recorded.as_ref().map(|recorded| recorded.standing);
        let is_in_sequence = match self.agent {
            Agent::Leader { .. } => matches!(care, Care::Own | Care::Predecessor),
            Agent::Prune { .. } => matches!(standing, Some(Standing::Current | Standing::Former)),
        };
        is_in_sequence && !self.tiers.is_empty()
    }

    /// Sets [`Wanted::states`].
    fn choose_states(&self, all: &mut [(&Surveyed, Wanted)]) {
        let mut candidates = Vec::new();
        let mut dates = Vec::new();
        for (at, (timeline, Wanted { care, states, .. })) in all.iter_mut().enumerate() {
            let has_tiers = self.has_tiers(timeline, *care);
            // Without tiers, a leader leaves alone what a tier has kept earlier, because its settings may be outdated.
            let may_clear = has_tiers || *care == Care::Pruned && self.tiers.is_empty();
            let had_name =
                |root: &Root| timeline.recorded.as_ref().is_some_and(|recorded| recorded.named.contains(&root.index));
            let stays = |root: &&Root| *care == Care::Untouched || !may_clear && !had_name(root);
            states.extend(timeline.on(Shelf::Kept).filter(stays).map(|root| root.index));
            states.extend(
                timeline
                    .roots
                    .iter()
                    .map(|root| root.index)
                    .filter(|index| self.names.has(&timeline.directory, *index)),
            );
            if !has_tiers {
                continue;
            }
            for root in timeline.on(Shelf::Kept).chain(timeline.on(Shelf::Base)) {
                let Some(BaseTimes { time, .. }) = timelines::times(&root.name) else { continue };
                let Some(written) = root.presence.written() else {
                    // The object store's clock can't confirm its time yet. It stays, but displaces no other.
                    states.insert(root.index);
                    continue;
                };
                let is_after = |clock: UnixTime| time > clock + CLOCK_SKEW_MAX;
                candidates.push((at, root.index));
                dates.push(Dated { time, is_from_future: is_after(self.now), is_ahead_of_store: is_after(written) });
            }
        }
        for (at, index) in self.tiers.choose(&dates).into_iter().map(|chosen| candidates[chosen]) {
            all[at].1.states.insert(index);
        }
    }
}
