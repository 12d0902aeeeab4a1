//! What has happened before: the log for the archive and for the list of writes, earlier states for time travel and
//! undo, and changed rows for change data capture.

pub mod archive;
pub mod changes;
pub mod course;
pub mod ids;
mod logged_file;
mod narrowing;
pub mod origin;
pub mod points;
pub mod replay;
pub mod time_travel;
pub mod timeline;
mod watching;
pub mod writes;
