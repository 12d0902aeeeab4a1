//! Records what happens in a run, and checks the rules that must always hold. Clients and nodes report to the
//! [`history`], which checks each report against the [`invariants`] immediately.

pub mod clocks;
pub mod faults;
pub mod history;
pub mod invariants;
pub mod ledger;
pub mod liveness;
pub mod operations;
