//! What is sent to a node, and what comes back.

pub(crate) mod client;
pub(crate) mod hrana;
pub(crate) mod query_string;
pub(crate) mod results;
