//! The SQLite database of one node, the commands in the log that change it ([`command`]), and the changed rows that
//! change data capture hasn't delivered yet ([`changes`]). This crate knows nothing of Raft, of HTTP or of other nodes.

mod binding;
pub mod changes;
pub mod command;
pub mod comparison;
mod copies;
mod files;
mod integrity;
pub mod past;
mod reads;
mod semantics;
#[cfg(test)]
mod testing;
mod transactions;
mod writes;

// The groups only order the files. Other crates name a module without its group.
pub use binding::{connection, extensions, fault, setup, value, vfs};
pub use copies::{backup, dump};
pub use files::{checkpoint, database, free_pages, image, main_file, page_set, pin, state, temporary};
pub use integrity::{check, checksums, damage, digest};
pub use reads::{current, query, read_memory, read_snapshot, readers};
pub use semantics::{added_functions, authorizer, budget, entry, fingerprint, growth, pragmas, rules};
pub use transactions::{ledger, outcome, overlay, rowids, scratch, session, table_set, transaction};
pub use writes::{capture, execute, load_text, rqlite, stream_settings, undo, vacuum};

pub use binding::sql_error::SqlError;
pub use writes::writer::Writer;
