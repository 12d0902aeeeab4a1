//! A node survives a power failure at any moment. Whichever unsynced writes survive, the log must open with exactly the
//! entries that the node relies on, and `db.state` must refer only to data that is durable.
//!
//! These checks work out what a power failure would do, without causing one. Injected power failures alone would miss
//! most such bugs: they hit only a few moments, and if one node loses data, the rest of the quorum hides the loss.
//!
//! Source: `docs/design/hazards.md#h1`, `#h2`, `#h6`, `#h7`.

use std::ops::RangeInclusive;
use std::path::Path;

use rqlite::db::database::Paths;
use rqlite::db::state::DbState;
use rqlite::raft::log;
use rqlite::world::Disk;

use crate::world::disk::{PowerFailure, SimDisk};

/// Size of a WAL's header, and size of the header of each frame in it.
const WAL_HEADERS: (u64, u64) = (32, 24);

/// Checks that the log in `data` would open after a power failure, and that the index after its last entry would be in
/// `next`.
pub fn check_log(disk: &SimDisk, data: &Path, next: RangeInclusive<u64>, mode: PowerFailure) -> Result<(), String> {
    let raft = data.join("raft");
    let found = log::repair(&disk.after_power_failure(&[&raft, &raft.join("log")], mode), &raft);
    let found = found.map_err(|error| format!("after a power failure, its log wouldn't open: {error}"))?;
    ensure!(next.contains(&found), "after a power failure, its log would end before {found}, not in {next:?}");
    Ok(())
}

/// Checks that the log in `data` is durable before its vote file is replaced. Once a vote is saved, Raft assumes that
/// all entries appended before it are durable too.
pub fn check_vote(disk: &SimDisk, data: &Path) -> Result<(), String> {
    let log = data.join("raft/log");
    let last = disk.list(&log).unwrap_or_default().pop();
    let volatile = last.as_ref().and_then(|name| disk.first_volatile(&log.join(name)));
    ensure!(volatile.is_none(), "the vote file overtakes {last:?}, which isn't durable at {volatile:?}");
    Ok(())
}

/// Checks that the files on which a new `db.state` relies are durable. `has_moved` says whether the new `db.state` is
/// at a later entry than the previous one.
pub fn check_state(disk: &SimDisk, data: &Path, state: &DbState, has_moved: bool) -> Result<(), String> {
    let paths = Paths::new(data);
    let mut needed = vec![match &state.checkpointing {
        None => (paths.main(state.generation), u64::MAX),
        Some(checkpointing) => {
            let wal = paths.wal(state.generation);
            let mut page = [0; 4];
            let read = disk.open(&wal, rqlite::world::Open::Read).and_then(|file| file.read_at(&mut page, 8));
            read.map_err(|error| format!("db.state needs the WAL: {error}"))?;
            (wal, WAL_HEADERS.0 + checkpointing.frames * (WAL_HEADERS.1 + u64::from(u32::from_be_bytes(page))))
        }
    }];
    if state.checkpointing.is_none() && state.checksums.is_some_and(|checksums| checksums.covered_pages == u32::MAX) {
        needed.push((paths.checksums(state.generation), u64::MAX));
    }
    // Entries before the new checkpoint are never applied again. If a power failure lost the changes that they have
    // captured, nothing would recreate these changes.
    let changes = disk.list(&paths.changes()).unwrap_or_default().into_iter().filter(|_| has_moved);
    needed.extend(changes.map(|name| (paths.changes().join(name), u64::MAX)));
    for (path, length) in needed {
        let volatile = disk.first_volatile(&path).filter(|offset| *offset < length);
        ensure!(volatile.is_none(), "db.state needs {}, which isn't durable at {volatile:?}", path.display());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rqlite::db::changes::{Change, Queue};
    use rqlite::world::Open;

    use super::*;

    #[test]
    fn what_a_power_failure_would_take_is_found() {
        let disk = SimDisk::new(1);
        let data = Path::new("/");
        let state = DbState::default();
        assert_eq!(check_log(&disk, data, 0..=0, PowerFailure::DropAll), Ok(()));
        assert!(check_log(&disk, data, 1..=2, PowerFailure::DropAll).unwrap_err().contains("would end before 0"));

        disk.create_dir(Path::new("/raft/log")).unwrap();
        disk.open(Path::new("/raft/log/0.seg"), Open::Create).unwrap().write_at(b"entry", 0).unwrap();
        assert!(check_vote(&disk, data).is_err());

        disk.create_dir(Path::new("/db")).unwrap();
        let main = disk.open(Path::new("/db/0.sqlite"), Open::Create).unwrap();
        main.write_at(b"rows", 5_000).unwrap();
        assert!(check_state(&disk, data, &state, true).unwrap_err().contains("isn't durable at Some(5000)"));
        main.sync().unwrap();
        assert_eq!(check_state(&disk, data, &state, true), Ok(()));
    }

    #[test]
    fn changes_that_a_killed_process_has_left_become_durable_when_a_snapshot_passes_them() {
        let disk = SimDisk::new(1);
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let open = |next| Queue::open(&shared, "/cdc".into(), next, u64::MAX).unwrap();
        let mut killed = open(0);
        killed.push(Change::default()).unwrap();
        killed.publish().unwrap();
        drop(killed);
        let file = Path::new("/cdc/00000000000000000000.changes");
        assert!(disk.first_volatile(file).is_some());
        open(5).sync().unwrap();
        assert_eq!(disk.first_volatile(file), None);
    }
}
