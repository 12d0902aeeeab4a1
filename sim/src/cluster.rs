//! The simulated cluster: the machines with their nodes, the object store, the operator who changes the cluster, and
//! the state that all parts of a run share.

pub mod archive;
pub mod endpoint;
pub mod machine;
pub mod object_store;
pub mod operator;
pub mod recovery;
pub mod shared;
pub mod upgrades;
