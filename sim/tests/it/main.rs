//! Tests of the simulation and of single parts of the server in the simulated world. Whole simulated clusters run in
//! child processes, because two of them can't share a process.
//!
//! `docs/design/known-bugs.md` and `docs/design/hazards.md` say which test shows what.
// The tests themselves run outside the simulated world, and may use the operating system.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod backup_length;
mod behind;
mod behind_a_fault;
mod checkpoint;
mod conversation;
mod determinism;
mod disk;
mod distance;
mod every_operation;
mod failing_store;
mod first_start;
mod folder;
mod forwarded;
mod freshness;
mod full_follower;
mod full_leader;
mod given_up;
mod h15_gate;
mod handed_over;
mod install;
mod large_work;
mod late_commit;
mod lease;
mod load_changes;
mod load_swap;
mod load_syncs;
mod long_statement;
mod lost_nodes;
mod node_state;
mod operated;
mod outages;
mod pair;
mod past;
mod patience;
mod raft_log;
mod recorded_changes;
mod restarted;
mod scenarios;
mod served;
mod shared_store;
mod silent_store;
mod slow_disk;
mod stalled_snapshot;
mod starting;
mod stopped;
mod store_outage;
mod timing;
mod too_little;
mod transactions;
mod versions;
mod vfs;
mod written;
