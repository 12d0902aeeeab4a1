//! Whether this node leads, and what it does when it begins or ceases to lead.

pub mod gate;
pub mod leader;
pub mod role;
pub mod timing;
