//! What one node stores: its SQLite database ([`db`]), the commands in the log that change it ([`command`]), and the
//! row changes that change data capture hasn't delivered yet ([`changes`]). This crate knows nothing of Raft or of
//! other nodes.

pub mod changes;
pub mod command;
pub mod db;
