//! The queue of change data capture. It keeps the row changes that log entries have made on disk, until they are
//! delivered (`src/cluster/cdc.rs`).
//!
//! Every node records the changes, whether it leads or not, so that a new leader can continue where the last one
//! stopped. The changes are numbered. The replicated state has the number of the next change, and the number up to
//! which all changes are delivered.
//!
//! ```text
//! cdc/00000000000000000000.changes   all delivered ─► removed
//! cdc/00000000000000004711.changes   a file has the number of its first change as its name
//!     ├─────────────────┼─ ─ ─ ─ ─
//!     committed; readable   the open transaction, which may still be rolled back
//! ```
//!
//! Files are synced only before a checkpoint of the database. That is enough: after a crash, the node applies the
//! entries after the last checkpoint again, and records their changes again.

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
    include!("generated/rqlite.changes.rs");
}
