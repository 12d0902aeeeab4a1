//! Restores recovery points from the log archive. After each entry that a restore applies, the database must be as it
//! was when the nodes applied that entry.

pub mod listings;

use std::io;
use std::path::Path;
use std::time::Duration;

use rqlite::backup::archive::restore::{self, Access, RecoveryPoint};
use rqlite::backup::config;
use rqlite::db::past::DatabaseFile;
use rqlite::db::pin::Pins;
use rqlite::objects::Location;
use rqlite::world::{Event, Lane, Look, World};
use tokio::time::{Instant, sleep};

use super::object_store::CONFIG;
use super::shared::Shared;
use crate::checks::invariants::fingerprints;
use crate::checks::operations::{DatabaseState, Index};
use crate::database::backup_form::Form;
use crate::database::{incremental, ops};
use crate::world::chaos::Observer;
use crate::world::disk::SimDisk;

/// The time within which a leader notices a lost object.
///
/// Source: `docs/reference/log-archive.md#lost-objects`.
pub const NOTICE_MAX: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Observes a restore, and keeps the state after each entry for [`check_replay`].
pub struct RestoreObserver {
    pub disk: SimDisk,
    pub shared: Shared,
    pub is_upgraded: bool,
}

impl Observer for RestoreObserver {
    fn restored(&self, entry: &Look<'_>) {
        let read = || {
            Ok::<_, rusqlite::Error>((incremental::of(entry.connection, entry.index)?, ops::mark(entry.connection)?))
        };
        let (content, mark) = match self.disk.undisturbed(read) {
            Ok(read) => read,
            // A restore that fetches pages on demand can't get one of them. Whoever reads its result will fail too.
            Err(error) if error.sqlite_error_code() == Some(rusqlite::ErrorCode::SystemIoFailure) => return,
            Err(error) => panic!("the restored database can't be read: {error}"),
        };
        self.shared.history().restored_so_far.push((entry.index, DatabaseState { content, mark }));
    }

    fn engine(&self, real: String) -> String {
        fingerprints::fingerprint(real, self.is_upgraded)
    }
}

/// Reports the states that a restore has gone through to the history, as if it were a node named `archive`. Returns the
/// index of the first one.
///
/// That is done only if the restore `has_succeeded`. The checksum of a log segment is at its end, so a restore applies
/// the entries of a corrupt segment before it fails.
pub fn check_replay(has_succeeded: bool, shared: &Shared) -> Option<Index> {
    let mut history = shared.history();
    let states = std::mem::take(&mut history.restored_so_far);
    if !has_succeeded {
        return None;
    }
    history.reached.add(Event::ArchiveEntriesReplayed, states.len() as u64);
    states.iter().for_each(|(index, state)| history.apply("archive", *index, &[], *state));
    states.iter().map(|(index, _)| *index).find(|index| *index > 0)
}

/// Returns where the nodes keep their backups.
pub fn location(world: &World) -> Location {
    config::backup(world, Path::new(CONFIG)).expect("the nodes use this file").location
}

/// Repeats a `check` until it passes. After `time_max`, returns its last violation.
pub async fn eventually<T>(time_max: Duration, mut check: impl AsyncFnMut() -> Result<T, String>) -> Result<T, String> {
    let deadline = Instant::now() + time_max;
    loop {
        match check().await {
            Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            result => return result.map_err(|why| format!("{why} (still after {time_max:?})")),
        }
    }
}

/// What a restore has done.
#[derive(Debug)]
pub struct Restored {
    /// The last entry that the database has, and the first one that the replay has shown.
    pub index: Index,
    pub replayed_from: Option<Index>,
    /// The number of pages, according to the header of the database.
    pub page_count: u32,
}

/// Restores a recovery point of the cluster that `shared` belongs to, and checks that the result is the state at its
/// index. Returns why the restore has failed.
pub async fn restore_point(
    world: &World,
    point: &RecoveryPoint,
    directory: &Path,
    is_on_demand: bool,
    shared: &Shared,
) -> Result<Restored, String> {
    let location = location(world);
    let mut log = |line: &str| shared.trace.line(format_args!("archive {line}"));
    let access = if is_on_demand {
        Access::OnDemand { local: None, lost: Default::default(), course: Default::default() }
    } else {
        Access::Whole
    };
    shared.history().restored_so_far.clear();
    let restored = restore::open(world, &location, point, &access, directory, &mut 0, &mut log).await;
    let replayed_from = check_replay(restored.is_ok(), shared);
    let restored = restored.map_err(|error| error.to_string())?;
    if restored.file.is_layer() {
        shared.history().reached.note(Event::RecoveryPointReadOnDemand);
    }
    let World { disk, lanes, .. } = DatabaseFile::world(world, [&restored.file]);
    let file = restored.file.clone();
    let bytes = Lane::start(&*lanes, "read", ())
        .call(move |()| {
            let read = Pins::default()
                .take(&file.path, disk.sqlite_vfs())
                .map_err(io::Error::other)
                .and_then(|pin| pin.read(usize::MAX));
            read.map_err(|error| file.failure().unwrap_or(error.to_string()))
        })
        .await?;
    shared.check_backup(None, Form::PLAIN, Some(restored.index), &bytes);
    shared.history().reached.note(match point {
        RecoveryPoint::Time { .. } => Event::RecoveryPointRestoredByTime,
        RecoveryPoint::Entry { .. } => Event::RecoveryPointRestored,
    });
    let page_count = bytes.get(28..).and_then(|rest| rest.first_chunk()).map_or(0, |count| u32::from_be_bytes(*count));
    Ok(Restored { index: restored.index, replayed_from, page_count })
}
