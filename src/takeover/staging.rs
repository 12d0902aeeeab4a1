//! Reads the evidence that rqlite leaves of a snapshot that it didn't complete.
//!
//! For a snapshot, rqlite v10 copies its WAL to `wal-staging/`, under a name that begins with the time, and then
//! checkpoints `db.sqlite`. If no write has followed the last change of the members, its Raft library refuses the
//! snapshot after that step. This is usual at a shutdown in which another node has just left.

use super::Error;
use super::replay::write_snapshot;
use super::served::{Served, pages_checksum};
use super::snapshot::{checked_part, names};
use super::work::Work;

/// Whether `served` is the state of such a checkpoint, made after all writes of the log. Overwrites the work file.
pub(crate) fn proves_complete(work: &Work<'_>, served: &Served) -> Result<bool, Error> {
    match compare(work, served) {
        // rqlite was killed while it wrote these files.
        Err(Error::Damaged { .. }) => Ok(false),
        compared => compared,
    }
}

fn compare(work: &Work<'_>, served: &Served) -> Result<bool, Error> {
    let disk = &*work.world.disk;
    let survey = work.survey;
    let (Some(mut snapshot), Some(changed_ms), None, None) =
        (survey.snapshot.clone(), survey.members_changed_ms, survey.last_load, served.wal_path())
    else {
        return Ok(false);
    };
    let directory = survey.directory.join("wal-staging");
    let mut staged = names(disk, &directory)?;
    staged.retain(|name| name.ends_with(".wal"));
    staged.sort();
    let staged_ns = staged.last().and_then(|name| name.split('-').next()?.parse::<u64>().ok());
    if staged_ns.is_none_or(|nanos| nanos / 1_000_000 < changed_ms) {
        return Ok(false);
    }
    for name in staged {
        snapshot.wals.push(checked_part(disk, directory.join(name))?);
    }
    write_snapshot(disk, &snapshot, work.file)?;
    Ok(pages_checksum(disk, work.file)? == served.pages)
}
