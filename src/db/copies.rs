//! Writes the database out, as a backup file or as a SQL dump.

pub mod backup;
pub mod dump;
