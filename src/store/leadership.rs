//! Whether this node leads, and what it does when it begins or ceases to lead.

pub mod gate;
pub mod give_way;
pub mod leader;
pub mod reach;
pub mod role;
pub(crate) mod succession;
pub mod timing;
