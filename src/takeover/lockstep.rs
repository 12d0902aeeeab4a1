//! Walks through the log and the WAL of rqlite's `db.sqlite` side by side, to find out how much of the log that file
//! contains.
//!
//! If the log lacks seeds, a replay generates other random keys than rqlite did, so a later write that refers to such a
//! key finds no row in the replay. From then on, neither the tables of the replay nor its number of commits prove much.
//! The walk avoids this by trying each request on the state that rqlite really had before that request. If the request
//! commits, its result is discarded, and rqlite's next commit is taken from the WAL instead.
//!
//! In the walk, requests without a logged time see a later time than they did in rqlite. A request that only stores the
//! current time therefore always commits here. In rqlite, it may have stored the same second again, which changes
//! nothing and writes no commit. The walk's count of commits can thus be higher than rqlite's, but never lower.

use super::Error;
use super::replay::{SHIFT_MS, copy, create};
use super::served::Served;
use super::snapshot::with_suffix;
use super::work::Work;
use rqlite_base::world::Open;
use rqlite_db::rqlite::copy_commit;

/// The result of a walk.
pub(crate) struct Walk {
    /// Index of the first entry that `db.sqlite` may lack. `None`: it has the whole log.
    pub lacks_from: Option<u64>,
    /// For each request that was tried, whether it has failed or found no row.
    pub idle: Vec<bool>,
}

/// Walks through the log and the WAL of `served`. That WAL must begin at the same state as the requests, and `commits`
/// is its number of commits. Returns `None` if the log doesn't explain the WAL.
pub(crate) fn walk(work: &Work<'_>, served: &Served, commits: u64) -> Result<Option<Walk>, Error> {
    match try_requests(work, served, commits) {
        Err(Error::Damaged { .. }) => Ok(None),
        walked => walked,
    }
}

fn try_requests(work: &Work<'_>, served: &Served, commits: u64) -> Result<Option<Walk>, Error> {
    let disk = &*work.world.disk;
    let own_wal = with_suffix(work.file, "-wal");
    let Some(path) = served.wal_path() else { return Ok(None) };
    let wal = disk.open(path, Open::Read).map_err(Error::reading(path))?;
    copy(disk, &served.main, work.file)?;
    let mut requests = work.requests()?;
    let mut session = None;
    let mut used = 0;
    let mut frame = 0;
    let mut idle = Vec::new();
    loop {
        create(disk, &own_wal)?;
        let mut pass = work.open(requests, SHIFT_MS)?;
        pass.keep_main_file();
        session.map(|session| pass.resume(session)).transpose()?;
        pass.advance(1)?;
        idle.append(&mut pass.idle);
        let made = pass.commits();
        if pass.failures.may_have_succeeded() {
            return Ok(None);
        }
        if made == 0 {
            return Ok((used == commits).then_some(Walk { lacks_from: None, idle }));
        }
        if used + made > commits {
            return Ok(Some(Walk { lacks_from: Some(pass.index()), idle }));
        }
        session = pass.session();
        if session.is_none() {
            return Ok(None);
        }
        requests = pass.abandon();
        let main = disk.open(work.file, Open::Write).map_err(Error::io(work.file))?;
        for _ in 0..made {
            frame = copy_commit(&*wal, frame, &*main).map_err(Error::io(work.file))?;
        }
        used += made;
    }
}
