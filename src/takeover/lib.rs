//! Takes over the data directory of a stopped rqlite. *Knows neither Raft nor HTTP.*
//!
//! ```text
//! survey ─► wait for the other nodes ─► set rqlite's files aside ─┬─ win ────► the store begins with the replayed database
//! (reads)   (the best one replays)      (and choose a candidate)  └─ follow ─► the store gets it from the winner
//! ```
//!
//! `docs/design/takeover.md` has the formats, and why no acknowledged write is lost.

pub mod files;
pub mod replay;
pub mod survey;
pub mod together;

mod bolt;
mod election;
mod entry;
mod error;
mod region;
mod snapshot;

pub use entry::{Member, Position};
pub use error::Error;
