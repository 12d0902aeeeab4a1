//! Finds out whether the archive can be restored: on the leader ([`gaps`], [`scrub`]), and for `-history`
//! ([`restorable`]) and `-prove` ([`prove`]).

pub(crate) mod gaps;
pub mod prove;
pub mod restorable;
pub(crate) mod scrub;
