//! Base backups that consist of pages. Each one describes the complete database, but shares the pages that haven't
//! changed with earlier base backups.
//!
//! ```text
//! base/INDEX.TIME.LATEST.root.gz root ─► at most 256 links ─► node ─► 32 links ─► … ─► page
//! pages/INDEX-RANDOM             pages, or nodes of one level, that the base backup at INDEX has added
//! ```
//!
//! A base backup is a hash tree. A *link* has the location and the hash of a page, or of a *node* with further links,
//! so everything is verified when it is read. The *root* has the links of the top level, and is written last.
//!
//! The first base backup of a timeline may share pages with the previous timeline, even if another cluster has written
//! that timeline.
//!
//! - [`tree`] and [`root`] define the format, and [`map`] is a copy of the links on the local disk.
//! - [`build`] finds and packs what has changed, and [`upload`] sends it.
//! - [`download`] restores the whole file, and [`image`] fetches only the pages that SQLite reads.
//! - [`inventory`] knows which objects the roots of a timeline need.

mod build;
mod download;
mod image;
mod inheritance;
mod inventory;
mod map;
mod resume;
pub(super) mod root;
mod siblings;
mod spill;
mod tree;
mod upload;

#[cfg(test)]
mod tests;

use crate::access::unpack::Error;
use rqlite_base::world::panics::Subtask;
use rqlite_objects as objects;

pub use download::LostObjects;
pub(crate) use download::{PagedBase, verify};
pub use image::LocalPages;
pub(crate) use image::{Place, StoredImage};
pub use inheritance::Inheritance;
pub(crate) use inheritance::{Downloaded, LastPages};
pub(crate) use inventory::Inventory;
pub(crate) use root::{Object, ObjectId};
pub(crate) use upload::{Predecessor, Request, Source, Upload};

/// Returns the error for work that was given up, because its task is gone.
fn stopping() -> Error {
    objects::Error::Failed("the node is stopping".into()).into()
}

/// A background task that uses the object store.
type Task<T> = Subtask<Result<T, Error>>;
