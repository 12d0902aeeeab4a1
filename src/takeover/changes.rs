//! Finds out whether rqlite's change data capture (CDC) may have had changes left to deliver.
//!
//! rqlite removes a batch from its queue only some time after the leader has delivered it. A batch in the queue is
//! therefore usual even after a clean stop, and is no reason to refuse a takeover. Only the receiver knows whether it
//! has the batch, so the operator is told which entries to check.

use std::io;
use std::path::Path;

use super::Error;
use super::bolt::Bolt;
use rqlite_base::world::{Disk, Open};

/// The places of the queue, a BoltDB file. Older releases have the second one.
const QUEUES: [&str; 2] = ["cdc/fifo.db", "fifo.db"];

/// Returns a warning if rqlite ran with CDC in `directory`, and may not have delivered everything. `has_writes` says
/// whether the log has writes after the snapshot: only a snapshot waits for the changes to reach the queue.
pub(crate) fn warning(disk: &dyn Disk, directory: &Path, has_writes: bool) -> Result<Option<String>, Error> {
    for name in QUEUES {
        let path = directory.join(name);
        if !disk.exists(&path).map_err(Error::io(&path))? {
            continue;
        }
        let queued = match batches(disk, &path) {
            Ok(None) if !has_writes => continue,
            Ok(None) => "is empty, but may lack the writes after the last snapshot".into(),
            Ok(Some((first, last))) => format!("still has the batches that end with the entries {first} to {last}"),
            Err(error) => format!("can't be read ({error})"),
        };
        return Ok(Some(format!(
            "rqlite's change data capture may not have delivered all changes: its queue, {name}, {queued}. This server delivers only \
             the changes after the takeover. Check that the receiver has the last writes; if not, fill it again from the tables, or \
             undo the takeover and let rqlite deliver them"
        )));
    }
    Ok(None)
}

/// Returns the keys of the first and of the last batch in the queue at `path`. A key is the index of the batch's last
/// entry.
fn batches(disk: &dyn Disk, path: &Path) -> io::Result<Option<(u64, u64)>> {
    let bolt = Bolt::open(disk.open(path, Open::Read)?)?;
    let mut queue = bolt.bucket("fifo_queue")?;
    let mut keys = None;
    while let Some((index, _)) = queue.next()? {
        keys = Some((keys.map_or(index, |(first, _)| first), index));
    }
    Ok(keys)
}
