//! The history beside the automatic backups. At the end of a run, moments of it are restored. Whenever that applies an
//! entry, the database must be as it was when the nodes applied it.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use rqlite::auto::config;
use rqlite::auto::history::lines;
use rqlite::auto::history::ranges::{self, Range, ranges};
use rqlite::auto::history::restore::{self, Moment};
use rqlite::world::{Look, Open, World};

use super::object_store::CONFIG;
use super::shared::Shared;
use crate::checks::invariants::engines;
use crate::checks::operations::{Index, State};
use crate::database::backup_form::Form;
use crate::database::{followed, ops};
use crate::random::Random;
use crate::world::chaos::Observer;
use crate::world::clock::EPOCH;
use crate::world::disk::SimDisk;

/// Number of times that are restored at the end of a run.
const TIMES: u64 = 3;

/// An entry may wait for this long until it is applied.
const LATE: Duration = Duration::from_secs(30);

/// Begins the message that refuses a time because of a wrong clock.
const UNCLEAR: &str = "the clock of a leader was wrong";

/// Observes a restore. Its name in the history is `archive`.
pub struct Restoring {
    pub disk: SimDisk,
    pub shared: Shared,
    pub is_upgraded: bool,
}

impl Observer for Restoring {
    fn restored(&self, look: &Look<'_>) {
        let read =
            || Ok::<_, rusqlite::Error>((followed::of(look.connection, look.index)?, ops::mark(look.connection)?));
        let looked = self.disk.undisturbed(read);
        let (content, mark) = looked.unwrap_or_else(|error| panic!("the restored database can't be read: {error}"));
        let mut history = self.shared.history();
        history.apply("archive", look.index, State { content, mark });
        history.reached.note("history: entries applied again");
    }

    fn engine(&self, real: String) -> String {
        engines::fingerprint(real, self.is_upgraded)
    }
}

/// Waits until the last change, `changed`, is archived, and checks that it was by the time `due`. Then restores moments of all lines, each in the one of the `worlds`
/// that has its SQLite: the first one has the old SQLite, the second one the new one. If the clocks of the nodes agree, a
/// time must have everything that was applied before it, and nothing from long after it.
pub async fn check(
    worlds: &[World; 2],
    (changed, due): (Index, Duration),
    clocks_agree: bool,
    mut random: Random,
    shared: &Shared,
) {
    let [world, _] = worlds;
    let mut tries = 0..600;
    let (found, archived) = loop {
        let found = find(world, changed).await;
        match found {
            Ok((found, Some(archived))) => break (found, archived - EPOCH),
            _ if tries.next().is_some() => tokio::time::sleep(Duration::from_millis(100)).await,
            _ => {
                let all = found.map(|(found, _)| found.iter().map(Range::moments).collect::<Vec<_>>());
                let violation = format!("history: the change at {changed} isn't archived; there is {all:?}");
                return shared.history().record_violation(violation);
            }
        }
    };
    if archived > due {
        let violation = format!("history: the change at {changed} was archived after {archived:?}, and not by {due:?}");
        return shared.history().record_violation(violation);
    }
    shared.history().reached.add("history: lines", found.len() as u64);
    shared.history().reached.add("history: ends", ranges::ends(&found).len() as u64);
    note_gaps(&found, shared);
    let mut moments = Vec::new();
    for range in found.iter().rev().take(3) {
        for index in [range.last.0, random.between(range.first.0, range.last.0 + 1)] {
            moments.push((index..=index, Moment::Entry { line: range.line.name.clone(), index }));
        }
    }
    for part in 0..TIMES {
        moments.extend(draw_time(&found, part, &mut random, shared).filter(|_| clocks_agree));
    }
    for (number, (wanted, moment)) in moments.into_iter().enumerate() {
        let range = found.iter().find(|range| range.has(&moment)).expect("the moment comes from a range");
        let world = &worlds[usize::from(engines::is_upgraded(&range.base.engine))];
        let directory = format!("/moment-{number}");
        match check_moment(world, &wanted, &moment, Path::new(&directory), shared).await {
            Err(why) if why.starts_with(UNCLEAR) && shared.history().reached.count("members: clock set wrong") > 0 => {
                shared.history().reached.note("history: unclear times");
            }
            Err(_) if has_expired(world, &moment).await => {}
            Err(why) => {
                return shared.history().record_violation(format!("history: {moment:?}, entries {wanted:?}: {why}"));
            }
            Ok(()) => {}
        }
    }
    for range in &found {
        for index in [range.first.0 - 1, range.last.0 + 1] {
            let moment = Moment::Entry { line: range.line.name.clone(), index };
            let restored = check_moment(world, &(index..=index), &moment, Path::new("/no-moment"), shared).await;
            // The leader may have archived another entry meanwhile.
            let is_there =
                async || find(world, index).await.is_ok_and(|(found, _)| found.iter().any(|it| it.has(&moment)));
            if restored.is_ok() && !is_there().await {
                return shared.history().record_violation(format!("history: {moment:?} isn't there, but was restored"));
            }
        }
    }
    for world in worlds {
        if found.iter().any(|range| range.line.bases.len() > 1) {
            match prove(world, shared).await {
                Ok(()) => shared.history().reached.note("history: proved"),
                Err(why) => shared.history().record_violation(format!("history: {why}")),
            }
        }
    }
}

/// Whether `keep` has removed a moment that was there a moment ago. [`kept`](crate::checks::invariants::kept) checks what it may remove.
async fn has_expired(world: &World, moment: &Moment) -> bool {
    let history = config::backup(world, Path::new(CONFIG)).ok().and_then(|backup| backup.history);
    history.is_some_and(|history| history.keep.is_some())
        && find(world, Index::MAX).await.is_ok_and(|(found, _)| !found.iter().any(|range| range.has(moment)))
}

/// Notes which entries around a change of SQLite can't be restored.
fn note_gaps(found: &[Range], shared: &Shared) {
    for range in found {
        let (previous, changed) = (&range.base.previous.0, range.base.engine_since);
        let before = found.iter().find(|before| before.line.name == *previous && before.first.0 < changed);
        if let Some(before) = before {
            shared.trace.line(format_args!("archive {} {changed} {}", before.last.0, range.first.0));
            shared.history().reached.add("history: entries missing before a change of SQLite", changed - before.last.0);
            shared.history().reached.add("history: entries missing after a change of SQLite", range.first.0 - changed);
        }
    }
}

/// Returns what can be restored, and when the entry at `index` was archived.
async fn find(world: &World, index: Index) -> Result<(Vec<Range>, Option<Duration>), String> {
    let place = config::backup(world, Path::new(CONFIG)).map_err(|error| error.to_string())?.place;
    let (bucket, ranges, _) = ranges(world, &place).await.map_err(|error| error.to_string())?;
    let mut archived = None;
    for range in ranges.iter().filter(|range| range.last.0 >= index) {
        let pack = lines::pack_at(&mut range.line.packs(&*bucket, index), index).await;
        let pack = pack.map_err(|error| error.to_string())?;
        let written = pack.as_ref().unwrap_or(&range.line.bases[0].1).written;
        archived = Some(archived.map_or(written, |archived: Duration| archived.min(written)));
    }
    Ok((ranges, archived))
}

/// Draws an entry from this part of the newest line, and returns the time when it was first applied, if only one line has that
/// time. Also returns which entry may be the last one in that state.
fn draw_time(
    found: &[Range],
    part: u64,
    random: &mut Random,
    shared: &Shared,
) -> Option<(RangeInclusive<Index>, Moment)> {
    let newest = found.last()?;
    let entries = newest.last.0 + 1 - newest.first.0;
    let from = newest.first.0 + (entries * part + random.below(entries)) / TIMES;
    let history = shared.history();
    let mut applied = history.applied_at.range(from..).map(|(index, (elapsed, time))| (*index, *elapsed, *time));
    let (index, elapsed, time) = applied.find_map(|(index, elapsed, time)| Some((index, elapsed, time?)))?;
    let late = applied.find(|(_, later, _)| *later > elapsed + LATE).map_or(Index::MAX, |(late, ..)| late - 1);
    let moment = Moment::Time { line: None, time };
    (ranges::meant(found, &moment).len() == 1).then_some((index..=late, moment))
}

async fn prove(world: &World, shared: &Shared) -> Result<(), String> {
    let place = config::backup(world, Path::new(CONFIG)).map_err(|error| error.to_string())?.place;
    let mut tell = |line: &str| shared.trace.line(format_args!("archive {line}"));
    restore::prove(world, &place, Path::new("/proof"), &mut tell).await.map_err(|error| error.to_string())
}

/// Restores a moment. The last entry in it must be one of those that are `wanted`.
async fn check_moment(
    world: &World,
    wanted: &RangeInclusive<Index>,
    moment: &Moment,
    directory: &Path,
    shared: &Shared,
) -> Result<(), String> {
    let place = config::backup(world, Path::new(CONFIG)).map_err(|error| error.to_string())?.place;
    let mut tell = |line: &str| shared.trace.line(format_args!("archive {line}"));
    let restored = restore::restore(world, &place, moment, directory, &mut 0, &mut tell)
        .await
        .map_err(|error| error.to_string())?;
    let is_time = matches!(moment, Moment::Time { .. });
    if !wanted.contains(&restored.index) {
        return Err(format!("the state after entry {} was restored", restored.index));
    }
    let file = world.disk.open(&restored.path, Open::Read).map_err(|error| error.to_string())?;
    let mut bytes = vec![0; file.len().map_err(|error| error.to_string())? as usize];
    file.read_at(&mut bytes, 0).map_err(|error| error.to_string())?;
    shared.check_backup(None, Form::PLAIN, Some(restored.index), &bytes);
    shared.history().reached.note(if is_time { "history: times restored" } else { "history: moments restored" });
    Ok(())
}
