//! The commands about nodes and their cluster.

pub(crate) mod cluster;
pub(crate) mod promote;
pub(crate) mod sysdump;
pub(crate) mod web;
