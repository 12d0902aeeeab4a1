//! What SQL may do and what it computes. Every node must get the same result from a log entry, so this is where time,
//! randomness, limits and pragmas are made independent of the node.

pub mod added_functions;
pub mod authorizer;
pub mod budget;
pub(crate) mod determinism;
pub mod entry;
pub(crate) mod erasure;
pub mod fingerprint;
pub(crate) mod foreign_keys;
pub mod growth;
pub mod pragmas;
pub(crate) mod regexp;
pub mod rules;
pub(crate) mod temporary_tables;
pub(crate) mod text_functions;
