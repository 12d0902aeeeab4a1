//! What one node stores: its SQLite database ([`db`]), the commands in the log that change it ([`command`]), and the
//! changes of rows that aren't delivered yet ([`changes`]). Knows nothing of Raft or of other nodes.

pub mod changes;
pub mod command;
pub mod db;
