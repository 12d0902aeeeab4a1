//! Raft: the log, the state machine, snapshots, and calls between nodes. The protocol itself comes from the library
//! openraft, which only this crate uses. `src/store` reaches Raft through [`Raft`].

pub mod consensus;
pub mod state;
pub mod types;

pub mod log;

pub mod activity;
pub mod applied;
mod apply_time;
pub mod archive;
pub mod attestation;
pub mod ids;
pub mod load;
pub mod machine;
pub mod observed;
pub mod outcomes;
mod response;
pub mod restoring;
pub mod runs;
pub mod state_machine;
pub mod undos;
pub mod usage;

pub mod contact;
pub mod convert;
mod election_timer;
mod elections;
pub mod latency;
pub mod network;
pub mod own_name;
pub mod peer_refusal;
pub mod reports;
pub mod rpc;
pub mod service;
pub mod snapshot;
pub mod stage;
pub mod target;

mod runtime;

#[cfg(test)]
mod openraft_tests;

pub use consensus::Raft;
