//! Receives and parses requests: query parameters, bodies with statements, and content negotiation.

pub(crate) mod accept;
pub mod body;
pub mod params;
pub(crate) mod receive;
