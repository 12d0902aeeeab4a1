//! The endpoints that show or change the members of the cluster, or give a node an order.

pub(crate) mod attest;
pub(crate) mod leader;
pub(crate) mod nodes;
pub(crate) mod optimize;
pub(crate) mod remove;
pub(crate) mod snapshot;
pub(crate) mod suffrage;
