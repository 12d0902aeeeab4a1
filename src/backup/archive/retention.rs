//! Removes base backups that have expired, their log, and the pages that no other base backup needs
//! (`docs/design/retention.md`).
//!
//! ```text
//! base/ ─► older than `keep` ─┬─► kept/, while a tier or a name wants it ─┐
//!                             └───────────────────────────────────────────┴─► retired/ ─► after a day: removed
//! ```
//!
//! All decisions are pure functions of a [survey](super::view::survey):
//!
//! - [`policy`] says which recovery points are wanted, with [`expiry`] and [`tiers`].
//! - [`plan`] says what happens to each object, and asserts that the wanted points can still be restored afterwards.
//!
//! The [`collector`] carries a plan out: periodically on the leader ([`scan`]), or when an operator asks ([`prune`]).

pub(crate) mod collector;
pub(crate) mod expiry;
pub(crate) mod plan;
pub(crate) mod policy;
pub mod prune;
pub(crate) mod scan;
pub(crate) mod tiers;

#[cfg(test)]
mod generated_archives;
