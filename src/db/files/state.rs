//! The file `db.state`: which database file is current, and which state of the log it contains. It is replaced
//! atomically.
//!
//! ```text
//! "rqstate\n" | format version u32 | CRC32C of the rest u32 | protobuf `State`      (little-endian)
//! ```

use std::io;
use std::path::Path;

use prost::Message;

use rqlite_base::format_version::{self, TooNew};
use rqlite_base::world::Disk;
use rqlite_base::world::disk::{read_small, replace_small};

/// The generated protobuf messages.
pub mod proto {
    include!("../generated/rqlite.db.rs");
}

pub use proto::{Checkpointing, State as DbState};

const MAGIC: &[u8; 8] = b"rqstate\n";
const HEADER: usize = 16;

/// Why `db.state` can't be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("damaged ({0}); restore the whole data directory, or empty it and let the node join its cluster again")]
    Damaged(&'static str),
    #[error(transparent)]
    TooNew(#[from] TooNew),
}

/// Reads the state. `None`: the file doesn't exist yet.
pub fn read(disk: &dyn Disk, path: &Path) -> Result<Option<DbState>, Error> {
    let Some(bytes) = read_small(disk, path)? else {
        return Ok(None);
    };
    if bytes.len() < HEADER || &bytes[..8] != MAGIC {
        return Err(Error::Damaged("it has no header"));
    }
    let number = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
    if number(12) != crc32c::crc32c(&bytes[HEADER..]) {
        return Err(Error::Damaged("its checksum is wrong"));
    }
    let state = DbState::decode(&bytes[HEADER..]).map_err(|_| Error::Damaged("its content cannot be decoded"))?;
    format_version::check(number(8), &state.release)?;
    Ok(Some(state))
}

/// Replaces the state. It is durable when this function returns.
pub(crate) fn write(disk: &dyn Disk, path: &Path, state: &DbState) -> io::Result<()> {
    let body = state.encode_to_vec();
    let mut bytes = MAGIC.to_vec();
    bytes.extend_from_slice(&format_version::named(state.format_version).to_le_bytes());
    bytes.extend_from_slice(&crc32c::crc32c(&body).to_le_bytes());
    bytes.extend_from_slice(&body);
    replace_small(disk, path, &bytes)
}
