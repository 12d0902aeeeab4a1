//! The changes of rows that log entries have made, on disk until they are delivered ([`rqlite_cluster::cdc`]).
//!
//! Every node records them, whether it leads or not. So a new leader can go on where the last one stopped. The changes
//! are numbered. The number of the next one is part of the replicated state, like the number up to which all are
//! delivered.
//!
//! ```text
//! cdc/00000000000000000000.changes   all delivered ─► removed
//! cdc/00000000000000004711.changes   a file has the number of its first change as its name
//!     ├─────────────────┼─ ─ ─ ─ ─
//!     committed; readable   the open transaction, which may still be undone
//! ```
//!
//! Files are synced only before a checkpoint of the database. After a crash, the node applies the entries after the last
//! checkpoint again, and records their changes again.

mod directory;
mod file;
mod queue;
mod reader;

pub use generated::value::Kind;
pub use generated::{Change, Operation, Value};
pub use queue::{Mark, Queue, Removed, adopt};
pub use reader::{Position, Reader};

#[allow(clippy::all, unreachable_pub, reason = "generated")]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/rqlite.changes.rs"));
}
