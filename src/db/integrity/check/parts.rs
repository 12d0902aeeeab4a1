//! Divides the check of a file into parts, which several lanes can do at the same time.
//!
//! ```text
//!   lane 1:  structure ─────────────────► index c ──►
//!   lane 2:  index a ──────► index b ──────► …           each lane has a connection, and takes the next part
//! ```
//!
//! The result doesn't depend on the number of lanes, or on their speed: if several parts fail, the error of the part
//! with the lowest number is reported.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures::future::join_all;
use parking_lot::Mutex;
use rusqlite::Connection;
use rusqlite::scans::{self, Item};

use super::missing::{self, Missing};
use super::{CheckError, Defect, Findings, check_header, derived, open_untrusted, structure, unreadable, watch_faults};
use crate::integrity::auto_vacuum;
use rqlite_base::world::lanes::is_cancelled;
use rqlite_base::world::{Disk, File, Lane, Open, World};

/// Maximum number of lanes for one check. Each takes two file descriptors and a cache of 2 MiB. More lanes would gain
/// little, because the check of the structure can't be divided.
const LANES_MAX: usize = 4;

/// Number of SQLite's steps after which a scan checks whether it should stop.
const STOP_STEPS: i32 = 10_000;

/// The number of a part, and its result.
type Outcome = (usize, Result<Findings, CheckError>);

struct Parts {
    path: PathBuf,
    vfs: String,
    /// The connection and the file for part 0, which checks the structure. The connection stays open throughout, so
    /// that the other connections needn't build the WAL index again.
    first: Mutex<(Connection, Box<dyn File>)>,
    /// The parts from 1 on.
    items: Vec<Item>,
    next: AtomicUsize,
    /// Whether the structure is damaged. The scans must stop then, because pages that refer to each other in a cycle
    /// could keep them running for years.
    is_broken: Arc<AtomicBool>,
}

/// Checks the file at `path` on this thread.
pub(crate) fn check_here(disk: &dyn Disk, path: &Path) -> Result<Findings, CheckError> {
    combine(Parts::new(disk, path)?.work())
}

/// Checks only the header of the file at `path`, and what another SQLite may have computed differently.
pub(super) fn check_computed(disk: &dyn Disk, path: &Path) -> Result<Findings, CheckError> {
    let mut parts = Parts::new(disk, path)?;
    parts.items.retain(|item| item.is_computed);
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
    lanes.resize_with(world.lanes.cores().min(parts.items.len() + 1).clamp(1, LANES_MAX), start);
    let shares = vec![parts; lanes.len()];
    let working = lanes.iter().zip(shares).map(|(lane, parts)| lane.call_cancellable(move |_| parts.work()));
    combine(join_all(working).await.into_iter().flatten().collect())
}

impl Parts {
    fn new(disk: &dyn Disk, path: &Path) -> Result<Self, CheckError> {
        let file = disk.open(path, Open::Read).map_err(unreadable)?;
        check_header(&*file)?;
        let (connection, mut items) = watch_faults(|| {
            let connection = open_untrusted(path, disk.sqlite_vfs())?;
            let items = scans::items(&connection)?;
            Ok((connection, items))
        })?;
        items.retain(derived::needs_check);
        Ok(Self {
            path: path.into(),
            vfs: disk.sqlite_vfs().into(),
            first: Mutex::new((connection, file)),
            items,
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
            let result = match number.checked_sub(1).map(|at| self.items.get(at)) {
                None => self.check_structure().inspect_err(|_| self.is_broken.store(true, Ordering::Relaxed)),
                Some(Some(item)) => watch_faults(|| derived::check(self.connect(&mut connection)?, item)),
                Some(None) => return outcomes,
            };
            if result.is_err() {
                self.next.store(self.items.len() + 1, Ordering::Relaxed);
            }
            outcomes.push((number, result));
        }
    }

    fn check_structure(&self) -> Result<Findings, CheckError> {
        let (connection, file) = &*self.first.lock();
        let findings = watch_faults(|| structure::check(connection)).map_err(|error| match error {
            CheckError::Invalid(_) => missing::refusal_of_vector_index(connection).unwrap_or(error),
            CheckError::Unreadable(_) => error,
        })?;
        if !auto_vacuum::is_sound(&**file, connection).map_err(unreadable)? {
            let why = "auto-vacuum data is damaged; load a copy that was made with VACUUM INTO";
            return Err(CheckError::Invalid(why.into()));
        }
        Ok(findings.and(self.find_missing()?))
    }

    fn find_missing(&self) -> Result<Findings, CheckError> {
        let missing = watch_faults(|| Ok(Missing::find(&open_untrusted(&self.path, &self.vfs)?)?))?;
        Ok(Findings { warnings: missing.warnings(), ..Findings::default() })
    }

    /// Returns the lane's own connection, which is opened for its first item.
    fn connect<'a>(&self, own: &'a mut Option<Connection>) -> Result<&'a Connection, Defect> {
        if let Some(connection) = own {
            return Ok(connection);
        }
        let mut connection = open_untrusted(&self.path, &self.vfs)?;
        let is_broken = self.is_broken.clone();
        connection.progress_handler(STOP_STEPS, Some(move || is_broken.load(Ordering::Relaxed) || is_cancelled()))?;
        Ok(own.insert(connection))
    }
}

fn combine(mut outcomes: Vec<Outcome>) -> Result<Findings, CheckError> {
    outcomes.sort_by_key(|(number, _)| *number);
    outcomes.into_iter().try_fold(Findings::default(), |all, (_, findings)| Ok(all.and(findings?)))
}
