//! Tests of the simulation and of single parts of the server in the simulated world. Whole simulated clusters run in
//! child processes, because two of them can't share a process.
//!
//! `docs/design/hazards.md` says which test shows what.
// The tests themselves run outside the simulated world, and may use the operating system.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod backup_length;
mod bad_leader;
mod broken_forwarding;
mod checkpoint;
mod cluster_outage;
mod determinism;
mod disk;
mod distance;
mod early_requests;
mod every_operation;
mod failing_store;
mod first_start;
mod folder;
mod forward_timeout;
mod freshness;
mod full_follower;
mod full_leader;
mod half_applied_entry;
mod harness;
mod install;
mod interrupted_load;
mod lagging_node;
mod large_database;
mod late_commit;
mod leader_transfer;
mod lease;
mod load_changes;
mod load_swap;
mod load_syncs;
mod log_listing;
mod long_reads;
mod long_statement;
mod lost_nodes;
mod minimum_progress;
mod node_state;
mod planned_restart;
mod raft_log;
mod raft_messages;
mod raft_timeouts;
mod readiness;
mod reads_after_restart;
mod recorded_changes;
mod removed_node;
mod retention;
mod role_waits;
mod round_trips;
mod scenarios;
mod script;
mod shared_store;
mod shutdown;
mod silent_store;
mod single_store;
mod slow_disk;
mod stalled_snapshot;
mod store_outage;
mod store_traffic;
mod takeover;
mod transactions;
mod versions;
mod vfs;
