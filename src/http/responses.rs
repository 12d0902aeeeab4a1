//! Builds responses: results as JSON, and the status and text of each failure.

pub mod error;
pub(crate) mod render;
pub(crate) mod response;
pub(crate) mod results;
pub(crate) mod slow;
