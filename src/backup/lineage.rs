//! Decides which state in an object store a recovery takes, by one rule:
//!
//! *A recovery takes the one source whose history contains every client's write in the store, leaving out sources that
//! a person has set aside. If there is no such source, it refuses, and lists the candidates.*
//!
//! A *source* is a timeline of the log archive, or the full backups that one cluster makes under one name. The leaders
//! describe their sources in the *record*, a small object without encryption.
//!
//! ```text
//! object store ─► evidence ─► record, with the end of each source ─► rule ─► recovery, drill, health, retention
//!       ▲                              │
//!       └────────── recorder ◄───── changes
//! ```
//!
//! [`history`], [`record`], [`rule`], [`changes`] and [`stops`] do no I/O, and know no clock. `docs/design/recovery.md` has the
//! reasons.

pub(crate) mod candidates;
pub(crate) mod changes;
pub(crate) mod evidence;
pub(crate) mod history;
mod reconcile;
pub(crate) mod record;
pub(crate) mod recorder;
pub(crate) mod rule;
pub(crate) mod stops;
mod unrecorded;

#[cfg(test)]
mod all_histories;
