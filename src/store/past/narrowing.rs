//! Builds the state at the end of a range of writes, without the writes that an undo has selected
//! (`docs/design/undo.md#some-writes-of-a-range`).
//!
//! The range is replayed once, in *stretches* of writes that are either all selected or all not. The state after each
//! stretch is kept. Then the selected stretches are undone in the last state, the newest first, each by an ordinary
//! undo.
//!
//! A range that can't be narrowed exactly gives [`Error::Refused`].

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;

use super::archive::{Archived, BaseBackup};
use super::replay::Replay;
use crate::Error;
use rqlite_base::world::disk::remove_all;
use rqlite_base::world::{Lane, World};
use rqlite_db::command::first_requests;
use rqlite_db::command::selection::{Selection, UnknownAuthors};
use rqlite_db::command::undone::RequestPosition;
use rqlite_db::past::{DatabaseFile, Versions};
use rqlite_db::table_set::TableSet;
use rqlite_undo::{self as undo, Change, Deletions, Report, StateFiles, States, StopGuard};

/// Each scratch file of an undo may use one part in this many of the free disk space.
pub(super) const SCRATCH_PART: u64 = 6;

/// Maximum number of stretches. Each takes some milliseconds, during which no other replay runs.
const STRETCHES_MAX: usize = 20_000;

const ACTION: &str = "keeping the states of the range";

/// Which writes to leave out.
#[derive(Clone, Debug, PartialEq)]
pub struct Narrowing {
    /// Where the range begins. It ends with the replay.
    pub first: RequestPosition,
    pub selection: Selection,
    /// Only their changes to these tables, or all if there are none.
    pub tables: Vec<String>,
}

#[derive(Clone, Debug, Default)]
pub struct Narrowed {
    /// The number of requests that were selected.
    pub writes: u64,
    /// The rows that stay, because other writes of the range have built on them.
    pub kept: Report,
}

/// The stretch at position N leads from version N to version N + 1.
#[derive(Clone, Copy)]
struct Stretch {
    /// The index of its first entry.
    first: u64,
    is_selected: bool,
    deletions: TableSet,
}

/// A version from which a replay can begin.
#[derive(Clone)]
struct Start {
    versions: Arc<Versions>,
    version: usize,
    base: BaseBackup,
}

pub(super) struct Narrower {
    world: World,
    directory: PathBuf,
    narrowing: Narrowing,
    /// The replay of the last stretch, and where it has begun. Before the first stretch, it is the caller's replay.
    replay: Option<Replay>,
    start: Option<Start>,
    stretches: Vec<Stretch>,
    writes: u64,
}

fn refused(why: String) -> Error {
    Error::Refused(format!("this range can't be narrowed: {why}"))
}

fn too_large(index: u64) -> Error {
    refused(format!(
        "too much of the database has changed by write {index}; undo it in shorter ranges, the newest first"
    ))
}

impl Narrower {
    pub(super) fn new(world: &World, directory: &Path, narrowing: Narrowing, replay: Replay) -> Self {
        Self {
            world: world.clone(),
            directory: directory.into(),
            narrowing,
            replay: Some(replay),
            start: None,
            stretches: Vec::new(),
            writes: 0,
        }
    }

    pub(super) fn apply(&mut self, entry: Archived) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let selected = self.select(&entry)?;
            self.writes += selected.iter().filter(|is_selected| **is_selected).count() as u64;
            let was_selected = self.stretches.last().is_some_and(|stretch| stretch.is_selected);
            if selected.contains(&!was_selected) {
                self.start = Some(self.end_stretch(entry.index).await?);
                let mut requests = 0;
                for alike in selected.chunk_by(bool::eq) {
                    self.begin_stretch(entry.index, alike[0]).await?;
                    requests += alike.len();
                    // A replay can't go on in the middle of an entry, so each of its stretches begins before the entry.
                    if let Some(part) = entry.command.clone().and_then(|command| first_requests(command, requests)) {
                        self.replay().apply(Archived { command: Some(part), ..entry }).await?;
                        self.end_stretch(entry.index).await?;
                    }
                }
            }
            self.replay().apply(entry).await
        })
    }

    fn replay(&mut self) -> &mut Replay {
        self.replay.as_mut().expect("a stretch has begun")
    }

    /// Says for each request in `entry` whether it is to be undone.
    fn select(&self, Archived { index, command, .. }: &Archived) -> Result<Vec<bool>, Error> {
        let Narrowing { first, selection, .. } = &self.narrowing;
        let (Some(command), true) = (command, *index >= first.index) else { return Ok(Vec::new()) };
        let selected = selection.requests(command).map_err(|UnknownAuthors| {
            refused(format!("queued requests share entry {index}, which doesn't say who has sent which; use only text"))
        })?;
        let is_in_range = |request| RequestPosition { index: *index, request } >= *first;
        Ok((1..).zip(selected).map(|(request, is_selected)| is_selected && is_in_range(request)).collect())
    }

    fn scratch(&self) -> PathBuf {
        self.directory.join(format!("stretch-{}", self.stretches.len()))
    }

    /// Runs `work` on a lane that can read the versions.
    async fn on_lane<T: Send + 'static>(&self, work: impl FnOnce(&World) -> T + Send + 'static) -> T {
        let world = self.world.clone();
        Lane::background(&*self.world.lanes, "compare", ()).call(move |()| work(&world)).await
    }

    async fn begin_stretch(&mut self, first: u64, is_selected: bool) -> Result<(), Error> {
        if self.stretches.len() == STRETCHES_MAX {
            return Err(too_large(first));
        }
        self.stretches.push(Stretch { first, is_selected, deletions: TableSet::ALL });
        let Start { versions, version, base } = self.start.as_ref().expect("the stretch before has ended");
        let scratch = self.scratch();
        let file = self
            .world
            .disk
            .create_dir(&scratch)
            .and_then(|()| versions.open(*version, *version, scratch.join("base.sqlite")));
        self.replay = Some(Replay::begin(&self.world, &scratch, file.map_err(Error::io(ACTION))?, base).await?);
        Ok(())
    }

    /// Keeps the state that the replay has reached at the entry `index` as a version.
    async fn end_stretch(&mut self, index: u64) -> Result<Start, Error> {
        let mut replay = self.replay.take().expect("a stretch has begun");
        let Some((base, deletions)) = replay.describe().await? else {
            return Err(refused(format!("a load was running at write {index}")));
        };
        let file = replay.finish().await?;
        let versions = if let Some(Start { versions, version, .. }) = self.start.clone() {
            self.stretches.last_mut().expect("a stretch has begun").deletions = deletions;
            let scratch = self.scratch();
            let added = self.on_lane(move |world| {
                let is_added = versions.add(&file, version)?;
                remove_all(&*world.disk, &scratch).map(|()| is_added.then_some(versions))
            });
            added.await.map_err(Error::io(ACTION))?.ok_or_else(|| too_large(index))?
        } else {
            self.world.lanes = DatabaseFile::world(&self.world, [&file]).lanes;
            let directory = self.directory.clone();
            self.on_lane(move |world| Versions::new(world.disk.clone(), file, &directory))
                .await
                .map_err(Error::io(ACTION))?
        };
        assert_eq!(versions.last(), self.stretches.len(), "each stretch adds one version");
        Ok(Start { version: versions.last(), versions, base })
    }

    pub(super) fn finish(mut self) -> BoxFuture<'static, Result<(DatabaseFile, Narrowed), Error>> {
        Box::pin(async move {
            let Some(last) = self.stretches.last().copied() else {
                return Err(Error::Refused("no write in this range matches the filters".into()));
            };
            let Start { versions, .. } = self.end_stretch(last.first).await?;
            let mut kept = Report::default();
            let mut since = TableSet::default();
            while let Some(stretch) = self.stretches.pop() {
                if stretch.is_selected {
                    let report = self.undo(versions.clone(), stretch, since).await?;
                    check(&report, &kept)
                        .map_err(|why| refused(format!("write {} can't go back, because {why}", stretch.first)))?;
                    kept.add_kept(&report);
                    // The rows that it has deleted are all back, so no other row can have their rowids.
                    if report.is_complete() && self.narrowing.tables.is_empty() {
                        continue;
                    }
                }
                since |= stretch.deletions;
            }
            let file = self.on_lane(move |_| versions.finish()).await.map_err(Error::io(ACTION))?;
            Ok((file, Narrowed { writes: self.writes, kept }))
        })
    }

    /// Undoes the `stretch` that follows the remaining ones, and adds the result to the `versions`.
    async fn undo(&self, versions: Arc<Versions>, stretch: Stretch, since: TableSet) -> Result<Report, Error> {
        let (number, scratch, tables) = (self.stretches.len(), self.scratch(), self.narrowing.tables.clone());
        let undone = self.on_lane(move |world| {
            let disk = &*world.disk;
            disk.create_dir(&scratch)?;
            let open = |version: usize, name: &str| versions.open(version, number, scratch.join(name));
            let now = open(versions.last(), "now.sqlite")?;
            let files = StateFiles {
                disk: world.disk.clone(),
                vfs: DatabaseFile::world(world, [&now]).disk.sqlite_vfs().into(),
                before: open(number, "before.sqlite")?,
                after: Some(open(number + 1, "after.sqlite")?),
                now,
                directory: scratch.clone(),
                room: disk.free_space(&scratch)? / SCRATCH_PART,
                deletions: Deletions { in_step: stretch.deletions, since },
            };
            let states = States::open(files, StopGuard::default())?;
            let proved = states.explain(undo::prove(&states, &tables))?;
            let fits = match (states.into_result(), proved.plan) {
                (Some(result), Some(_)) => versions.add(&result, versions.last())?,
                _ => true,
            };
            remove_all(disk, &scratch)?;
            Ok(fits.then_some(proved.report))
        });
        match undone.await {
            Ok(report) => report.ok_or_else(|| too_large(stretch.first)),
            Err(undo::Error::Invalid(why) | undo::Error::Refused(why)) => Err(refused(why)),
            Err(undo::Error::Sql(error)) => Err(error.into()),
            Err(undo::Error::Write(error)) => Err(Error::io(ACTION)(error)),
        }
    }
}

/// Says why the undo of a stretch can't be combined with those of the later stretches, which have `kept` these rows.
fn check(report: &Report, kept: &Report) -> Result<(), String> {
    if let Some(why) = report.refusal.as_ref().or(report.kept_schema.as_ref().map(|kept| &kept.reason)) {
        return Err(why.clone());
    }
    // One write may have copied the rows that the next one has deleted.
    let lacks_a_row = kept.tables.iter().any(|table| {
        table.counts.kept > table.kept.len() as u64 || table.kept.iter().any(|row| row.sample.change == Change::Added)
    });
    if lacks_a_row && report.tables.iter().any(|table| table.counts.removed > 0) {
        return Err("it may have added the only copy of a row that can't go back".into());
    }
    Ok(())
}
