//! Raft: the log, the state machine, snapshots, and calls between nodes. The protocol itself comes from the library
//! openraft, which only this module knows. `store` reaches it through [`Raft`].

mod response;
pub mod types;

pub mod consensus;
pub mod state;

mod abstention;

pub mod convert;
pub mod rpc;

pub mod applied;
pub mod archive;
pub mod attestation;

pub mod load;

pub mod machine;

pub mod state_machine;

pub mod log;

pub mod contact;
pub mod network;
pub mod observed;
pub mod outcomes;
pub mod service;
pub mod snapshot;
pub mod stage;
pub mod target;

mod runtime;
mod watch;

#[cfg(test)]
mod openraft_tests;

pub use consensus::Raft;
