//! Finds out whether the archive can be restored: on the leader ([`gaps`], [`earlier`], [`scrub`]), and for
//! `-history` ([`restorable`]) and `-prove` ([`prove`]).

pub(crate) mod earlier;
pub(crate) mod findings;
pub(crate) mod gaps;
pub mod prove;
pub mod restorable;
pub(crate) mod scrub;
