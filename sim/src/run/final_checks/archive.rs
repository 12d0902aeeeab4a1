//! Checks point-in-time recovery at the end of a run, in both directions. What the [ledger](crate::checks::ledger)
//! calls restorable is listed, and can be restored. What the server lists is restorable according to the ledger.

use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rqlite::backup::archive::prove;
use rqlite::backup::archive::restore::RecoveryPoint;
use rqlite::backup::recovery::Target;
use rqlite::world::{Event, UnixTime, World};

use crate::checks::faults::Trouble;
use crate::checks::invariants::fingerprints;
use crate::checks::ledger::content::Root;
use crate::checks::ledger::policy::{self, Nodes, Reason};
use crate::checks::ledger::timeline::{Timeline, View};
use crate::checks::operations::{Index, Outcome};
use crate::clients::http::Client;
use crate::cluster::archive::listings::{self, Offer};
use crate::cluster::archive::{NOTICE_MAX, Restored, check_replay, eventually, location, restore_point};
use crate::cluster::machine::Machine;
use crate::cluster::object_store::{Store, is_own};
use crate::cluster::recovery::recover;
use crate::cluster::shared::Shared;
use crate::plan::options::Options;
use crate::random::Random;
use crate::run::exercises::{Checked, WAIT_MAX};
use crate::world::clock;

/// Number of timelines, from the newest one back, of which recovery points are restored.
const TIMELINES: usize = 3;

/// Number of recovery points that are restored by time, and how often a time is drawn to find one that is clear.
const TIMES: usize = 3;
const DRAWS: usize = 30;

/// The log archive of a cluster whose clients have ended.
pub(super) struct Archive<'a> {
    pub client: &'a mut Client,
    pub machines: &'a [Machine],
    pub options: &'a Options,
    pub store: &'a Store,
    pub random: Random,
    pub shared: &'a Shared,
}

/// How an entry of a timeline is chosen for a restore.
#[derive(Clone, Copy, Debug)]
enum Choice {
    Last,
    Any,
    /// A base backup that has fewer pages than the one before it, or else any.
    Base,
    /// An entry before the timeline, in a gap, or after its end.
    Absent,
}

impl Archive<'_> {
    /// Checks everything. The cluster's last change is at the index `changed`.
    pub(super) async fn check(&mut self, changed: Index) -> Checked {
        self.wait_until_healed(changed).await?;
        self.check_policy();
        let mut timelines = self.timelines();
        timelines.retain(|timeline| !timeline.points(View::Certain).is_empty());
        for timeline in timelines.iter().rev().take(TIMELINES) {
            for choice in [Choice::Last, Choice::Any, Choice::Base, Choice::Absent] {
                self.check_entry(&timeline.directory, choice).await;
            }
            self.check_history(&timeline.directory).await;
        }
        for _ in 0..TIMES {
            self.check_time().await;
        }
        for offer in self.check_overview(changed).await? {
            self.check_quiet_time(&offer).await;
        }
        self.check_proofs().await;
        Ok(())
    }

    /// Returns the timelines of the cluster, and those of the cluster that was lost before it. Any other cluster still
    /// runs, and checks its own.
    fn timelines(&self) -> Vec<Timeline> {
        let mut all = self.store.timelines();
        all.retain(|timeline| self.owner(timeline).is_some());
        all
    }

    /// Returns the present state of one of the [timelines](Self::timelines).
    fn timeline(&self, directory: &str) -> Timeline {
        let found = self.store.timelines().into_iter().find(|timeline| timeline.directory == directory);
        found.expect("the ledger forgets nothing")
    }

    fn owner(&self, timeline: &Timeline) -> Option<Shared> {
        let lost = self.store.lost_cluster().filter(|_| !self.options.cluster.is_neighbour);
        [self.shared.clone()].into_iter().chain(lost).find(|cluster| is_own(&timeline.directory, cluster))
    }

    /// Returns a world with the SQLite that has written `timeline`, whose restores are reported to its `owner`.
    fn world(&mut self, timeline: &Timeline, owner: &Shared) -> World {
        let is_upgraded = fingerprints::is_upgraded(&timeline.first().fingerprint);
        self.machines[0].restorer(&Random::new(self.random.next()), is_upgraded, owner)
    }

    async fn restore(&mut self, timeline: &Timeline, point: &RecoveryPoint, is_on_demand: bool) -> Checked<Restored> {
        let owner = self.owner(timeline).expect("only these timelines are restored");
        let world = self.world(timeline, &owner);
        let directory = PathBuf::from(format!("/moment-{:x}", self.random.next()));
        restore_point(&world, point, &directory, is_on_demand, &owner).await
    }

    /// Judges a restore that `began` at that time. It may fail if retention has removed a root under it.
    fn judge(&self, check: &'static str, began: Duration, result: Checked) {
        let is_excused = result.is_err() && self.store.ledger().has_removed_a_root_since(began);
        self.shared.history().judge(check, is_excused, result);
    }

    fn draw<T>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let items = Vec::from_iter(items);
        let at = self.random.below(items.len() as u64) as usize;
        items.into_iter().nth(at)
    }

    /// Waits until the last change can be restored, whichever objects were lost.
    async fn wait_until_healed(&mut self, changed: Index) -> Checked {
        eventually(NOTICE_MAX + WAIT_MAX, async || -> Checked {
            let current = self.store.current_timeline(self.shared)?;
            let lacking = format!("archive: the change at {changed} can't be restored from {current:?}");
            if !current.is_whole_up_to(changed, View::Possible) {
                return Err(lacking);
            }
            // Only a restore shows whether a flipped bit matters.
            if current.points(View::Certain).range(changed..).next().is_none() {
                let point = entry(&current, changed.max(current.roots().next_back().map_or(0, |root| root.index)));
                self.restore(&current, &point, false).await.map_err(|why| format!("{lacking}: {why}"))?;
            }
            Ok(())
        })
        .await?;
        let has_lost = !self.store.lost().is_empty();
        self.shared.history().reached.add(Event::BaseBackupPagesHealed, has_lost.into());
        Ok(())
    }

    /// Checks that the cluster's timelines have its acknowledged writes, and that each has ended for a reason.
    fn check_policy(&self) {
        let mut own = self.store.timelines();
        own.retain(|timeline| is_own(&timeline.directory, self.shared));
        self.count_timelines(&own);
        let kept_from = clock::elapsed().saturating_sub(self.store.keep());
        let mut history = self.shared.history();
        let applied = |index: Index| history.applied_at.range(..=index).next_back().map(|(_, at)| *at);
        let operations = history.operations();
        let acknowledged = operations.index_of.iter().filter(|(op, _)| {
            operations.by_id.get(*op).is_some_and(|operation| operation.outcome == Outcome::Acknowledged)
        });
        let writes = Vec::from_iter(acknowledged.filter_map(|(_, index)| Some((*index, applied(*index)?))));

        let lacked_space = |interval: Range<Duration>| {
            self.machines.iter().any(|machine| history.faults.had(Trouble::FullDisk, machine.name(), interval.clone()))
        };
        let nodes = Nodes { snapshots: &history.snapshots, lacked_space: &lacked_space };
        // A leader that was deposed during its first base backup leaves a timeline with a single recovery point.
        let lasting = Vec::from_iter(own.iter().filter(|timeline| timeline.first().index < timeline.end()));
        let reason = |pair: &[&Timeline]| {
            let ended = applied(pair[0].end()).unwrap_or_default();
            policy::reason_to_end([pair[0], pair[1]], ended, &self.store.ledger(), &nodes)
        };
        let reasons = Vec::from_iter(lasting.windows(2).map(reason));

        for timeline in &own {
            history.judge("archive: has the writes", false, policy::check_writes(timeline, &writes, kept_from));
        }
        // The newest timeline has no end yet, so it passes.
        history.reached.tally("archive: no gap", false);
        for (pair, reason) in lasting.windows(2).zip(reasons) {
            let gap = format!("archive: it has a gap without a reason: {pair:?}; snapshots {:?}", history.snapshots);
            let result = reason.map(drop).ok_or(gap);
            history.judge("archive: no gap", reason.is_some_and(|reason| reason != Reason::Operator), result);
        }
    }

    /// Counts the timelines that are left, and the entries around an upgrade of SQLite that none has. No timeline may
    /// go on after such an upgrade.
    fn count_timelines(&self, own: &[Timeline]) {
        let left = Vec::from_iter(own.iter().filter(|timeline| !timeline.points(View::Possible).is_empty()));
        let is_followed = |timeline: &Timeline| left.iter().any(|next| next.first().previous == timeline.name());
        let mut history = self.shared.history();
        history.reached.add(Event::Timeline, left.len() as u64);
        history.reached.add(Event::TimelineEnd, left.iter().filter(|timeline| !is_followed(timeline)).count() as u64);
        for timeline in own {
            let Root { index, previous, fingerprint_since: changed, .. } = timeline.first();
            let before =
                own.iter().find(|before| before.name() == previous.as_str() && before.first().index < *changed);
            let Some(before) = before else { continue };
            let Some(gap) = changed.checked_sub(before.end()) else {
                let why = format!("archive: {before:?} goes on after the upgrade of SQLite at {changed}");
                return history.record_violation(why);
            };
            history.reached.add(Event::ArchiveGapBeforeSqliteUpgrade, gap);
            history.reached.add(Event::ArchiveGapAfterSqliteUpgrade, index.saturating_sub(*changed));
        }
    }

    /// Restores an entry of the timeline in `directory`.
    async fn check_entry(&mut self, directory: &str, choice: Choice) {
        let began = clock::elapsed();
        let timeline = self.timeline(directory);
        let certain = timeline.points(View::Certain);
        let roots = Vec::from_iter(timeline.roots().filter(|root| !timeline.has_lost_base(root.index..=root.index)));
        let index = match choice {
            Choice::Last => certain.last().copied(),
            Choice::Any => self.draw(certain.iter().copied()),
            Choice::Base => {
                let shrunk = roots.windows(2).filter(|pair| pair[1].page_count < pair[0].page_count);
                let shrunk = self.draw(shrunk.map(|pair| pair[1].index));
                shrunk.or(self.draw(roots.iter().map(|root| root.index)))
            }
            Choice::Absent => {
                let (first, end) = (timeline.first().index, timeline.end());
                let missing = self.draw((first..=end).filter(|index| !certain.contains(index)));
                self.draw(missing.into_iter().chain([first.saturating_sub(1), end + 1]))
            }
        };
        let Some(index) = index else { return };
        // A restore on demand begins with the newest base backup, and doesn't know yet whether its pages are there.
        let is_on_demand = self.random.chance(1, 2) && certain.contains(&index) && !timeline.has_lost_base(0..=index);
        let restored = self.restore(&timeline, &entry(&timeline, index), is_on_demand).await;
        let base = roots.iter().copied().rfind(|root| root.index <= index);
        let (check, result) = match (choice, restored) {
            (Choice::Absent, restored) => {
                let other = restored.ok().filter(|restored| restored.index != index);
                let result = other.map_or(Ok(()), |other| Err(format!("it isn't there, but gives {other:?}")));
                ("archive: refuses an absent entry", result)
            }
            (_, restored) => ("archive: restores an entry", restored.and_then(|it| check_restored(&it, index, base))),
        };
        self.judge(check, began, result.map_err(|why| format!("archive: entry {index} of {timeline:?}: {why}")));
    }

    /// Restores the time of an entry of the current timeline, or the millisecond before.
    async fn check_time(&mut self) {
        const CHECK: &str = "archive: restores a time";
        let began = clock::elapsed();
        let Ok(timeline) = self.store.current_timeline(self.shared) else { return };
        let times = timeline.times_ms(timeline.roots().next().map_or(0, |root| root.index));
        // All but the newest of them may have expired.
        if times.len() < 2 {
            return;
        }
        let clear = (0..DRAWS).find_map(|_| {
            let (_, time_ms) = times[self.random.below(times.len() as u64) as usize];
            let time_ms = time_ms.saturating_sub(self.random.below(2));
            Some((time_ms, timeline.indexes_at(time_ms)?))
        });
        let Some((time_ms, wanted)) = clear else {
            let mut history = self.shared.history();
            history.reached.note(Event::RecoveryTimeUnclear);
            return history.judge(CHECK, true, Ok(()));
        };
        let name = (!timeline.is_alone_at(time_ms, &self.store.timelines())).then(|| timeline.name().into());
        let point = RecoveryPoint::Time { timeline: name, time: UnixTime::from_millis(time_ms) };
        let restored = self.restore(&timeline, &point, false).await;
        let result = restored.and_then(|restored| check_index(&restored, &wanted));
        let result = result.map_err(|why| format!("archive: {point:?}, entries {wanted:?} of {timeline:?}: {why}"));
        self.judge(CHECK, began, result);
    }

    /// Compares `-history` with the ledger, for the timeline in `directory`. It reads all objects, so it must know of
    /// each loss at once.
    async fn check_history(&mut self, directory: &str) {
        let began = clock::elapsed();
        let before = self.timeline(directory);
        let world = self.world(&before, self.shared);
        let compared = async {
            let listed = listings::history(&world, before.name()).await?;
            let after = self.timeline(directory);
            listings::check_history_is_complete(&listed, [&before, &after])?;
            let certain = &before.points(View::Certain) | &after.points(View::Certain);
            if let Some(&index) = listed.difference(&certain).next() {
                let restored = self.restore(&after, &entry(&after, index), false).await;
                restored.map_err(|why| format!("archive: -history lists entry {index} of {after:?}: {why}"))?;
            }
            Ok::<_, String>(())
        };
        let result = compared.await;
        self.judge("archive: -history is true", began, result);
    }

    /// Waits until `GET /backups` of the leader agrees with the ledger. Returns what it offers.
    async fn check_overview(&mut self, changed: Index) -> Checked<Vec<Offer>> {
        self.shared.history().reached.tally("archive: /backups is true", false);
        eventually(NOTICE_MAX + WAIT_MAX, async || -> Checked<Vec<Offer>> {
            if let Some(leader) = self.shared.history().leader() {
                self.client.switch_to_machine(leader);
            }
            let offers = listings::offers(self.client).await?;
            listings::check_offers_are_true(&offers, &self.store.timelines())?;
            listings::check_offers_are_complete(&offers, &self.store.current_timeline(self.shared)?, changed)?;
            Ok(offers)
        })
        .await
    }

    /// If the `offer` goes on after the last entry of a lost cluster, recovers a time in that quiet period.
    async fn check_quiet_time(&mut self, offer: &Offer) {
        let began = clock::elapsed();
        let all = self.store.timelines();
        let Some(timeline) = all.iter().find(|timeline| timeline.name() == offer.timeline) else { return };
        let Some(owner) = self.owner(timeline).filter(Shared::is_lost) else { return };
        let (end, end_ms) = (timeline.end(), *timeline.period_ms().end());
        if *offer.indexes.end() != end || offer.until_ms <= end_ms + 1 {
            return;
        }
        let time_ms = self.random.between(end_ms + 1, offer.until_ms);
        let name = (!timeline.is_alone_at(time_ms, &all)).then(|| timeline.name().into());
        let point = RecoveryPoint::Time { timeline: name, time: UnixTime::from_millis(time_ms) };
        let what = format!("archive: {point:?}, which /backups offers in {offer:?},");
        let recovered = recover(&self.machines[0], Target::Point(point), &mut self.random, &owner).await;
        let result = recovered.map(|file| owner.claim_file(&what, end..=end, &file));
        let result = result.map_err(|why| format!("{what} is refused: {why}; there are {all:?}"));
        self.judge("archive: restores a listed time", began, result);
    }

    /// Runs `-prove` with each SQLite. It replays the timelines of all clusters, so it needs a store without another.
    async fn check_proofs(&mut self) {
        let all = self.store.timelines();
        let second_newest = |timeline: &Timeline| timeline.roots().nth_back(1).map(|root| root.index);
        let is_alone = all.iter().all(|timeline| is_own(&timeline.directory, self.shared));
        if !is_alone || all.iter().all(|timeline| second_newest(timeline).is_none()) {
            return;
        }
        let shared = self.shared;
        for is_upgraded in [false, true] {
            let began = clock::elapsed();
            let world = self.machines[0].restorer(&Random::new(self.random.next()), is_upgraded, shared);
            let location = location(&world);
            let mut log = |line: &str| shared.trace.line(format_args!("archive {line}"));
            let proved = prove::prove(&world, &location, Path::new("/proof"), &mut log).await;
            check_replay(proved.is_ok(), shared);
            shared.history().reached.add(Event::BaseBackupProved, proved.is_ok().into());
            let needs_lost_object = all
                .iter()
                .any(|timeline| second_newest(timeline).is_some_and(|from| timeline.last_loss() >= Some(from)));
            match proved.map_err(|why| format!("archive: {why}; there are {all:?}")) {
                Err(why) if needs_lost_object => shared.history().judge("archive: -prove", true, Err(why)),
                result => self.judge("archive: -prove", began, result),
            }
        }
    }
}

fn entry(timeline: &Timeline, index: Index) -> RecoveryPoint {
    RecoveryPoint::Entry { timeline: timeline.name().into(), index }
}

fn check_index(restored: &Restored, wanted: &RangeInclusive<Index>) -> Checked {
    let Restored { index, .. } = restored;
    if wanted.contains(index) { Ok(()) } else { Err(format!("the state after entry {index} was restored")) }
}

/// Checks the restore of the entry at `index`. `base` is the last base backup up to there whose objects are intact.
///
/// The right rows aren't enough. A restore passes over a base backup that it can't use, and SQLite ignores the pages
/// after the end of a database.
fn check_restored(restored: &Restored, index: Index, base: Option<&Root>) -> Checked {
    check_index(restored, &(index..=index))?;
    match (base, restored.replayed_from) {
        (Some(base), Some(from)) if from < base.index => {
            Err(format!("the base backup at {} was passed over, and the replay began at {from}", base.index))
        }
        (Some(base), _) if base.index == index && base.page_count != restored.page_count => {
            Err(format!("its base backup has {} pages, but the database has {}", base.page_count, restored.page_count))
        }
        _ => Ok(()),
    }
}
