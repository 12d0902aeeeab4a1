//! Exercises about what can be recovered from the object store.
//!
//! Source: `docs/guide/disaster-recovery.md`, `docs/guide/point-in-time-recovery.md#if-objects-are-removed`,
//! `docs/guide/troubleshooting.md#the-database-file-is-damaged`.

use std::time::Duration;

use rqlite::backup::recovery::{RecoverySource, Target};
use rqlite::world::Event;
use tokio::time::sleep;

use super::{CALL_TIMEOUT, Checked, Exercises, WAIT_MAX, wait_until};
use crate::checks::ledger::timeline::View;
use crate::checks::operations::Index;
use crate::clients::named_points;
use crate::cluster::archive::{NOTICE_MAX, eventually, listings};
use crate::cluster::machine::Machine;
use crate::cluster::object_store::monitoring::age_of_unsaved_writes;
use crate::cluster::object_store::{NamedPoint, Store};
use crate::cluster::recovery::recover;
use crate::random::Random;

/// Time for the last requests of the nodes to reach the object store.
const LAST_REQUESTS: Duration = Duration::from_millis(200);

/// How far listings lag during a recovery. That hides the last uploads of a cluster that was just lost.
const LAG: Duration = Duration::from_secs(3);

impl Exercises<'_> {
    /// Names the present state, and lets retention pass over it. The names of the chaos phase seldom get that old.
    pub(super) async fn outlive_a_named_point(&self) -> Checked {
        let keep = self.options.storage.and_then(|storage| storage.keep_ms).map(Duration::from_millis);
        let Some((store, keep)) = self.store.zip(keep.filter(|keep| *keep < WAIT_MAX)) else { return Ok(()) };
        let Some(interval) = store.archive_interval() else { return Ok(()) };
        // Each name makes a base backup. The first of them expires when two later ones are older than `keep`.
        for name in ["first", "second", "third"] {
            self.write(self.leader()).await?;
            let index = named_points::give_name(&mut self.client_of(self.leader()), name, self.shared).await;
            let point = index.map(|index| NamedPoint { name: name.into(), index, cluster: self.shared.clone() });
            store.named_points().extend(point);
        }
        sleep(2 * (keep + interval)).await;
        named_points::check_named_points(self.leader(), store, self.shared).await;
        Ok(())
    }

    /// Removes single objects of the log archive. Objects are lost in the chaos phase too, but not beside a successor,
    /// and the writes and restarts of that phase nearly always cause a base backup anyway.
    pub(super) async fn lose_single_objects(&self, mut random: Random) -> Checked {
        let Some(store) = self.store.filter(|store| store.archive_interval().is_some()) else { return Ok(()) };
        if self.options.is_fork() {
            self.promote().await?;
        }
        self.lose_an_earlier_segment(store, &mut random).await?;
        self.lose_a_part_of_the_end(store, &mut random).await?;
        eventually(WAIT_MAX, async || -> Checked {
            let reply = self.client_of(self.leader()).get("/status?key=auto_backups", CALL_TIMEOUT).await;
            let status = reply.ok().and_then(|answer| answer.json()).unwrap_or_default();
            let is_saved = age_of_unsaved_writes(&status) == Some(Duration::ZERO);
            is_saved
                .then_some(())
                .ok_or_else(|| format!("uploads: the store has every write, but /status has {status}"))
        })
        .await
    }

    /// Removes a segment of an earlier timeline, if `GET /backups` offers one. It must stop offering these states.
    async fn lose_an_earlier_segment(&self, store: &Store, random: &mut Random) -> Checked {
        let offers = eventually(WAIT_MAX, async || listings::offers(&mut self.client_of(self.leader())).await).await?;
        let current = store.current_timeline(self.shared)?;
        let timelines = store.timelines();
        let mut names = Vec::new();
        for timeline in timelines.iter().filter(|timeline| timeline.directory != current.directory) {
            let is_offered =
                |index: &Index| offers.iter().any(|it| it.timeline == timeline.name() && it.indexes.contains(index));
            let offered = timeline.intact_segments().filter(|(_, indexes)| is_offered(indexes.start()));
            names.extend(offered.map(|(name, _)| name));
        }
        let Some(name) = names.get(random.below(names.len() as u64) as usize) else { return Ok(()) };
        store.lose(name, self.shared);
        self.shared.history().reached.tally("archive: a loss in an earlier timeline is reported", false);
        eventually(NOTICE_MAX + WAIT_MAX, async || -> Checked {
            // An idle leader may look less often.
            self.try_write(self.leader()).await;
            let offers = listings::offers(&mut self.client_of(self.leader())).await?;
            listings::check_offers_are_true(&offers, &store.timelines())
        })
        .await
    }

    /// Removes an object that the newest state needs. The leader must replace it, although nobody writes.
    async fn lose_a_part_of_the_end(&self, store: &Store, random: &mut Random) -> Checked {
        self.write(self.leader()).await?;
        self.back_up("/auto-backup").await?;
        let written = self.write(self.leader()).await?;
        if random.chance(1, 2) {
            // A name brings a base backup of the last write. After that, only the loss is a reason for another one.
            named_points::give_name(&mut self.client_of(self.leader()), "before-the-loss", self.shared).await;
        }
        self.back_up("/auto-backup").await?;

        let current = store.current_timeline(self.shared)?;
        let base = current.roots().next_back().ok_or_else(|| format!("archive: {current:?} has no base backup"))?;
        let replayed = current
            .intact_segments()
            .filter(|(_, indexes)| base.index < written.min(*indexes.end()) && *indexes.start() <= written);
        let mut names = Vec::from_iter(replayed.map(|(name, _)| name));
        if names.is_empty() || random.chance(1, 3) {
            names = base.needs.iter().map(String::as_str).collect();
        }
        let name = names[random.below(names.len() as u64) as usize];
        store.lose(name, self.shared);
        if random.chance(1, 2) {
            self.back_up("/auto-backup").await.map_err(|why| format!("archive: after the loss of {name}: {why}"))?;
        }
        self.shared.history().reached.tally("archive: a loss at its end is healed", false);
        eventually(NOTICE_MAX + WAIT_MAX, async || -> Checked {
            let current = store.current_timeline(self.shared)?;
            let is_healed = current.is_whole_up_to(written, View::Possible);
            is_healed.then_some(()).ok_or_else(|| format!("archive: {name} is lost, and isn't replaced in {current:?}"))
        })
        .await
    }

    /// Loses all nodes once the object store has their last write, and recovers from it.
    pub(super) async fn exercise_the_store(&self, random: &mut Random) -> Checked {
        let Some(store) = self.store else { return Ok(()) };
        if self.options.is_fork() {
            self.promote().await?;
        }
        let has_archive = store.archive_interval().is_some();
        let written = self.write(self.leader()).await?;
        match (random.below(4), self.machines) {
            (0, _) if has_archive => self.remove_the_timeline(store).await?,
            (1 | 2, [only]) if has_archive => self.damage_the_only_node(only).await?,
            (3, _) if has_archive => {
                self.wait_until_stored(written, has_archive).await?;
                self.remove_the_pages(store).await?;
            }
            _ => {}
        }
        // A damaged node refuses this write.
        let written = if self.try_write(self.leader()).await { self.shared.history().baseline() } else { written };
        self.wait_until_stored(written, has_archive).await?;

        self.machines.iter().for_each(|machine| machine.gate.close_after(0));
        sleep(LAST_REQUESTS).await;
        if has_archive {
            self.recover_while_listings_lag(store, written, random).await;
        }
        match self.recover_newest(written, "recovery: the newest state", random).await {
            Ok(()) => self.note(Event::NewestStateRecovered),
            Err(why) => return Err(format!("recovery: the newest state is refused: {why}")),
        }
        let mut for_drills = random.fork("drills");
        if has_archive {
            self.check_drill(store, written, true, &mut for_drills).await;
        }
        let recorded = store.recorded_index(self.shared);
        if has_archive && for_drills.chance(1, 3) {
            store.remove_pages(self.shared);
        } else {
            self.recover_without_the_end(store, recorded, random).await;
        }
        if has_archive {
            let written = self.shared.history().operations().last_index(recorded);
            self.check_drill(store, written, false, &mut for_drills).await;
        }
        Ok(())
    }

    /// Lets the clients move to this neighbour, while the main cluster may stay on. No recovery may lack their writes,
    /// and after a promotion none may refuse.
    pub async fn take_over_the_clients(&self, store: &Store, mut random: Random) -> Checked {
        let written = self.write(self.leader()).await?;
        let mut status = 0;
        wait_until("archive: the neighbour's write never reaches the store", async || {
            let Ok(answer) = self.client_of(self.leader()).post("/auto-backup", "", WAIT_MAX).await else {
                return false;
            };
            status = answer.status;
            self.reported_index(store.archive_interval().is_some()).await >= Some(written)
        })
        .await?;
        let recovered = self.recover_newest(written, "recovery: beside another cluster", &mut random).await;
        if let (200, Err(why)) = (status, recovered) {
            return Err(format!("recovery: it is refused, although /auto-backup has succeeded: {why}"));
        }
        self.promote().await?;
        let written = self.write(self.leader()).await?;
        self.back_up("/auto-backup").await?;
        let recovered = self.recover_newest(written, "recovery: after a promotion", &mut random).await;
        recovered.map_err(|why| format!("recovery: it is refused after a promotion: {why}"))
    }

    pub(super) async fn promote(&self) -> Checked {
        self.back_up("/auto-backup?promote").await
    }

    /// Repeats a request to `/auto-backup` until it succeeds. The object store must then have every acknowledged write.
    async fn back_up(&self, path: &str) -> Checked {
        let baseline = self.shared.history().baseline();
        let written = self.shared.history().operations().last_index(baseline);
        wait_until(&format!("recovery: {path} keeps failing"), async || {
            self.client_of(self.leader()).post(path, "", WAIT_MAX).await.is_ok_and(|answer| answer.status == 200)
        })
        .await?;
        let Some(store) = self.store.filter(|_| written > 0) else { return Ok(()) };
        self.shared.history().reached.tally("archive: /auto-backup is true", false);
        store.check_has(written, self.shared).map_err(|why| format!("archive: {path} has succeeded, but {why}"))
    }

    async fn wait_until_stored(&self, written: Index, has_archive: bool) -> Checked {
        let violation = format!("archive: the change at {written} never reaches the store");
        wait_until(&violation, async || self.reported_index(has_archive).await >= Some(written)).await
    }

    /// Returns the index up to which the leader says that the object store has all writes.
    async fn reported_index(&self, has_archive: bool) -> Option<Index> {
        let status = self.client_of(self.leader()).get("/status?key=auto_backups", CALL_TIMEOUT).await.ok()?.json()?;
        if has_archive { status["history"]["index"].as_u64() } else { status["last_index"].as_str()?.parse().ok() }
    }

    /// Removes all objects of the log archive. While clients go on writing, the leader must make a new base backup.
    async fn remove_the_timeline(&self, store: &Store) -> Checked {
        store.remove_archive(self.shared);
        self.note(Event::TimelineRemoved);
        // A base backup that was under way can be restored on its own, although the log after it is gone. Only a later
        // write shows whether the archive is whole again.
        let written = self.write(self.leader()).await?;
        wait_until("archive: it was removed, and doesn't begin again", async || {
            self.try_write(self.leader()).await;
            let is_stored = self.reported_index(true).await >= Some(written);
            self.is_soon_restorable().await && is_stored
        })
        .await
    }

    /// Removes the pages of all base backups. The leader must make a new base backup, although nobody writes.
    async fn remove_the_pages(&self, store: &Store) -> Checked {
        // Let a base backup that the last write has caused end first.
        sleep(Duration::from_secs(5)).await;
        store.remove_pages(self.shared);
        wait_until("archive: an idle leader doesn't replace lost pages", async || self.is_soon_restorable().await).await
    }

    /// Whether the newest state can be recovered from the log archive after a short pause.
    async fn is_soon_restorable(&self) -> bool {
        sleep(Duration::from_secs(2)).await;
        let mut random = Random::new(self.shared.history().next_id());
        recover(self.leader(), Target::Only(RecoverySource::Archive), &mut random, self.shared).await.is_ok()
    }

    /// Damages a page of a node that no other node can repair. It must notice that, and refuse writes from then on.
    async fn damage_the_only_node(&self, node: &Machine) -> Checked {
        self.damage(node).await?;
        let is_found = async || !node.has_damaged_page() || !self.is_ready(node).await;
        wait_until("repair: the only node stays ready with a damaged page", is_found).await?;
        if self.try_write(node).await && node.has_damaged_page() {
            return Err("repair: the only node takes a write, although it knows of a damaged page".into());
        }
        self.note(Event::OnlyNodeDamaged);
        Ok(())
    }

    /// Recovers while no listing shows the last uploads. A recovery may be refused then, but must not lack the write at
    /// `written`. The log archive is also asked alone, as in a drill, because a full backup may make up for it.
    async fn recover_while_listings_lag(&self, store: &Store, written: Index, random: &mut Random) {
        store.set_lag(LAG);
        for target in [Target::Only(RecoverySource::Archive), Target::Latest] {
            let what = format!("recovery: {target:?}, while listings lag,");
            let recovered = recover(self.leader(), target, random, self.shared).await;
            self.shared.history().reached.tally("recovery: while listings lag", recovered.is_err());
            if let Ok(file) = recovered {
                self.shared.claim_file(&what, written..=Index::MAX, &file);
            }
        }
        store.set_lag(Duration::ZERO);
    }

    /// Removes the newest objects. A recovery must then be refused, or still reach what the manifest records. Only the
    /// loss of the log segments after that can't be detected.
    async fn recover_without_the_end(&self, store: &Store, recorded: Index, random: &mut Random) {
        let lost_entries = random.below(recorded + 1) / random.one_of([1, 4, 16]);
        store.remove_from(recorded - lost_entries, self.shared);
        if self.recover_newest(recorded, "recovery: the state without the newest objects", random).await.is_err() {
            self.note(Event::LostEndRefused);
        }
    }

    /// Recovers the newest state, which the model must have at `index` or later. Returns why the recovery has failed.
    pub(super) async fn recover_newest(&self, index: Index, what: &str, random: &mut Random) -> Result<(), String> {
        let file = recover(self.leader(), Target::Latest, random, self.shared).await?;
        self.shared.claim_file(what, index..=Index::MAX, &file);
        Ok(())
    }
}
