//! The endpoints that show how a node is doing.

pub(crate) mod debug;
pub mod hour;
pub(crate) mod metrics;
pub(crate) mod pprof;
pub(crate) mod readyz;
pub(crate) mod samples;
pub(crate) mod status;
