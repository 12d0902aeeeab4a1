//! Divides the check of a file into parts, which several lanes can do at the same time.
//!
//! ```text
//!   lane 1:  structure ─────────────────► table c ──►
//!   lane 2:  table a ──────► table b ──────► …           each lane has a connection, and takes the next part
//! ```
//!
//! The result doesn't depend on the number of lanes, or on their speed: if several parts fail, the error of the part
//! with the lowest number is reported.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures::future::join_all;

use rusqlite::Connection;
use rusqlite::scans::{self, Item};

use super::missing::{self, Missing};
use super::{CheckError, Defect, Findings, check_header, derived, open_untrusted, structure, unreadable, watch_faults};
use crate::files::image::still_file::StillFile;
use crate::files::pin::FilePin;
use crate::integrity::auto_vacuum;
use rqlite_base::world::lanes::is_cancelled;
use rqlite_base::world::{Disk, Lane, World};

/// Maximum number of lanes for one check. Each takes two caches of 2 MiB. More lanes would gain
/// little, because the check of the structure can't be divided.
const LANES_MAX: usize = 4;

/// Number of SQLite's steps after which a scan checks whether it should stop.
const STOP_STEPS: i32 = 10_000;

/// The number of a part, and its result.
type Outcome = (usize, Result<Findings, CheckError>);

struct Parts {
    file: StillFile,
    /// Part 0 checks the structure. Each later part checks the items of one table.
    tables: Vec<Vec<Item>>,
    next: AtomicUsize,
    /// Whether the structure is damaged. The scans must stop then, because pages that refer to each other in a cycle
    /// could keep them running for years.
    is_broken: Arc<AtomicBool>,
}

/// Checks the file at `path` on this thread.
pub(crate) fn check_here(disk: &dyn Disk, path: &Path) -> Result<Findings, CheckError> {
    combine(Parts::new(disk, path)?.work())
}

/// Checks a pinned file on this thread.
pub fn check_pin(pin: &Arc<FilePin>) -> Result<(), CheckError> {
    combine(Parts::of(StillFile::pinned(pin))?.work()).map(drop)
}

/// Checks only the header of the file at `path`, and what another SQLite may have computed differently.
pub(super) fn check_computed(disk: &dyn Disk, path: &Path) -> Result<Findings, CheckError> {
    let mut parts = Parts::new(disk, path)?;
    parts.tables.iter_mut().for_each(|items| items.retain(|item| item.is_computed));
    parts.next = AtomicUsize::new(1);
    let findings = combine(parts.work())?;
    Ok(findings.and(parts.find_missing()?))
}

/// Checks the file at `path` on background lanes. `permit` is held until they have ended, even if the caller gives up
/// before that.
pub async fn check_on_lanes(
    world: &World,
    path: &Path,
    permit: impl Clone + Send + 'static,
) -> Result<Findings, CheckError> {
    let start = || Lane::background(&*world.lanes, "check", permit.clone());
    let disk = world.disk.clone();
    let path = path.to_path_buf();
    let mut lanes = vec![start()];
    let parts = Arc::new(lanes[0].call(move |_| Parts::new(&*disk, &path)).await?);
    lanes.resize_with(world.lanes.cores().min(parts.tables.len() + 1).clamp(1, LANES_MAX), start);
    let shares = vec![parts; lanes.len()];
    let working = lanes.iter().zip(shares).map(|(lane, parts)| lane.call_cancellable(move |_| parts.work()));
    combine(join_all(working).await.into_iter().flatten().collect())
}

impl Parts {
    fn new(disk: &dyn Disk, path: &Path) -> Result<Self, CheckError> {
        Self::of(StillFile::at(disk, path).map_err(unreadable)?)
    }

    fn of(file: StillFile) -> Result<Self, CheckError> {
        check_header(&file)?;
        let mut items = watch_faults(|| Ok(scans::items(&file.open_with(open_untrusted)?)?))?;
        items.retain(derived::needs_check);
        Ok(Self {
            file,
            tables: items.chunk_by(|one, next| one.table == next.table).map(<[Item]>::to_vec).collect(),
            next: AtomicUsize::new(0),
            is_broken: Arc::default(),
        })
    }

    /// Checks one part after another, until none is left or one has failed.
    fn work(&self) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        let mut connection = None;
        loop {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let result = match number.checked_sub(1).map(|at| self.tables.get(at)) {
                None => self.check_structure().inspect_err(|_| self.is_broken.store(true, Ordering::Relaxed)),
                Some(Some(items)) => watch_faults(|| derived::check(self.connect(&mut connection)?, items)),
                Some(None) => return outcomes,
            };
            if result.is_err() {
                self.next.store(self.tables.len() + 1, Ordering::Relaxed);
            }
            outcomes.push((number, result));
        }
    }

    fn check_structure(&self) -> Result<Findings, CheckError> {
        let connection = &watch_faults(|| Ok(self.file.open_with(open_untrusted)?))?;
        let findings = watch_faults(|| structure::check(connection)).map_err(|error| match error {
            CheckError::Invalid(_) => missing::refusal_of_vector_index(connection).unwrap_or(error),
            CheckError::Unreadable(_) => error,
        })?;
        if !auto_vacuum::is_sound(&self.file, connection).map_err(unreadable)? {
            let why = "auto-vacuum data is damaged; load a copy that was made with VACUUM INTO";
            return Err(CheckError::Invalid(why.into()));
        }
        Ok(findings.and(self.find_missing()?))
    }

    fn find_missing(&self) -> Result<Findings, CheckError> {
        let missing = watch_faults(|| Ok(Missing::find(&self.file.open_with(open_untrusted)?)?))?;
        Ok(Findings { warnings: missing.warnings(), ..Findings::default() })
    }

    /// Returns the lane's own connection, which is opened for its first item.
    fn connect<'a>(&self, own: &'a mut Option<Connection>) -> Result<&'a Connection, Defect> {
        if let Some(connection) = own {
            return Ok(connection);
        }
        let mut connection = self.file.open_with(open_untrusted)?;
        let is_broken = self.is_broken.clone();
        connection.progress_handler(STOP_STEPS, Some(move || is_broken.load(Ordering::Relaxed) || is_cancelled()))?;
        Ok(own.insert(connection))
    }
}

fn combine(mut outcomes: Vec<Outcome>) -> Result<Findings, CheckError> {
    outcomes.sort_by_key(|(number, _)| *number);
    outcomes.into_iter().try_fold(Findings::default(), |all, (_, findings)| Ok(all.and(findings?)))
}
