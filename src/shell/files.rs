//! The commands that read or write a file, and what they share.

pub(crate) mod backup;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod restore;
pub(crate) mod source_file;
pub(crate) mod target_file;
pub(crate) mod upload;
