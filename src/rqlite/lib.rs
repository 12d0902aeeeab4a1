//! A distributed SQLite: rqlite's HTTP API on Raft, built so that it can be simulated. ARCHITECTURE.md is the map of
//! the crates that this one puts together.
//!
//! A program that runs or simulates a node needs three modules, and **these stay as they are** from one version to the
//! next: [`config`] reads the command line, [`world`] is everything outside the node, and [`node`] runs it. The other
//! modules are here for the programs and tests of this repository, and may change at any time.

pub mod node;

pub use rqlite_config as config;

/// Everything that a node uses outside its own memory: the traits, and the operating system behind them
/// ([`world::os`]).
pub mod world {
    pub use rqlite_base::world::*;
    pub use rqlite_os as os;
}

pub mod data_dir;
pub mod descriptors;
pub mod extensions;

pub use rqlite_auth as auth;
pub use rqlite_backup as backup;
pub use rqlite_base::{escape, format_version, go, metrics, reload, secret, sql, trust, version};
pub use rqlite_cluster as cluster;
pub use rqlite_db as db;
pub use rqlite_http as http;
pub use rqlite_import as import;
pub use rqlite_net as net;
pub use rqlite_objects as objects;
pub use rqlite_otlp as otlp;
pub use rqlite_peer as peer;
pub use rqlite_raft as raft;
pub use rqlite_shell as shell;
pub use rqlite_store as store;
pub use rqlite_takeover as takeover;
pub use rqlite_undo as undo;
