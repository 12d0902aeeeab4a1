//! Accepts connections and speaks HTTP on them, with limits on their number and on slow clients.

pub(crate) mod connections;
pub(crate) mod pace;
pub mod serve;
pub(crate) mod streams;
