//! Takes over the data directory of a stopped rqlite. *Knows neither Raft nor HTTP.*
//!
//! ```text
//! survey ─► wait for the other nodes ─► set rqlite's files aside ─┬─ win ────► the store opens the rebuilt database
//! (reads)   (the voters rebuild and     (and choose a candidate)  └─ follow ─► the store gets it from the winner
//!            compare their copies)
//! ```
//!
//! `docs/design/takeover.md` has the formats, and why no acknowledged write is lost.

pub mod copies;
pub mod files;
pub mod rebuild;
pub mod survey;
pub mod together;

mod bolt;
mod changes;
mod comparison;
mod differences;
mod election;
mod entry;
mod error;
mod fields;
mod layout;
mod lockstep;
mod place;
mod region;
mod replay;
mod search;
mod served;
mod snapshot;
mod staging;
mod work;

// The crate `rqlite` re-exports this crate, so the type keeps `Position` as its public name.
pub use entry::{LogPosition as Position, Member};
pub use error::Error;
pub use search::Finder;
