//! Everything that is decided before a run begins: the [`options`], which the seed draws, and the [`scenarios`], which
//! leave less to the seed.

pub mod cluster;
pub mod conditions;
pub mod faults;
pub mod options;
pub mod parts;
pub mod scenarios;
pub mod settings;
pub mod steps;
pub mod storage;
mod swarm;
pub mod workload;
