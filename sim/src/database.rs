//! The clients' database in plain SQLite, without any node: the statements that clients send, files to load, and what a
//! database or a backup contains.

pub mod backup_form;
pub mod content;
pub mod execute;
pub mod generated;
pub mod images;
pub mod incremental;
pub mod lines;
pub mod ops;
pub mod schema;
pub mod scratch;
