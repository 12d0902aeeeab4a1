//! The files of the database, and how they survive a crash: the main file, the write-ahead log, checkpoints, and the
//! ways to read an old state across a checkpoint.

pub mod checkpoint;
pub mod database;
pub(crate) mod frames;
pub mod free_pages;
pub mod image;
pub mod main_file;
pub mod page_set;
pub(crate) mod paths;
pub mod pin;
pub mod state;
pub mod temporary;
pub(crate) mod wal;
mod wal_syncs;
