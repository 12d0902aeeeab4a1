//! Wraps `sqlite3_wal_checkpoint_v2`, which copies the frames of the WAL into the main file. [`super::checkpoint`]
//! decides when that is safe.

use rusqlite::ffi;

use crate::binding::connection::Connection;
use crate::binding::fault::Fault;

/// `SQLITE_CHECKPOINT_NOOP`: copies nothing, and only returns the numbers of frames.
pub(crate) const NOOP: i32 = -1;

/// Number of frames in the WAL, and how many of them were copied to the main file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Frames {
    pub log: u64,
    pub checkpointed: u64,
}

impl Frames {
    /// Whether the main file is complete without the WAL.
    pub(crate) fn all_checkpointed(self) -> bool {
        self.log == self.checkpointed
    }
}

/// Runs a checkpoint on `connection`. It syncs the files, unless `mode` only asks for the numbers of frames. BUSY is
/// not an error, because the returned numbers show what was copied.
pub(crate) fn checkpoint(connection: &Connection, mode: i32) -> Result<Frames, Fault> {
    crate::binding::fault::clear();
    connection.end_leftover_read().map_err(Fault::of)?;
    if mode != NOOP {
        connection.pragma("synchronous=FULL").map_err(Fault::of)?;
    }
    let mut log = 0;
    let mut checkpointed = 0;
    // SAFETY: the connection is open, and the outputs are our own variables.
    let code = unsafe {
        ffi::sqlite3_wal_checkpoint_v2(connection.handle(), c"main".as_ptr(), mode, &mut log, &mut checkpointed)
    };
    // SAFETY: the connection is open.
    let error = unsafe { crate::SqlError::of(connection.handle(), code) };
    if mode != NOOP {
        connection.pragma("synchronous=OFF").map_err(Fault::of)?;
    }
    match error.primary() {
        // SQLite didn't get the checkpoint lock, and hasn't looked at the WAL. If this returned 0 frames, the caller
        // would conclude that the WAL is empty and the main file complete.
        ffi::SQLITE_BUSY if log < 0 && mode >= ffi::SQLITE_CHECKPOINT_RESTART => {
            Err(Fault(format!("a checkpoint could not start: {error}")))
        }
        ffi::SQLITE_OK | ffi::SQLITE_BUSY => {
            assert!(checkpointed <= log, "more frames were copied than the WAL has");
            Ok(Frames { log: log.max(0) as u64, checkpointed: checkpointed.max(0) as u64 })
        }
        _ => Err(Fault::of(error)),
    }
}
