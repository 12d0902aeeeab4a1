//! Runs a short simulation again and again, and lets its n-th change to the disk fail, for many n. The run covers
//! start, append, apply, checkpoint, purge, backup, load and the swap of the database. No acknowledged write may be
//! lost, and a load must be there completely or not at all. `cargo xtask sim --every-operation SEED` tries every n.

use crate::harness::run_sim;

/// Runs a short simulation whose disk fails at change `nth`. Returns how many changes there were.
fn changes(nth: u64, error: &str) -> u64 {
    let output = run_sim(&["--seed", "1", "--fail-at", &nth.to_string(), "--error", error]);
    let changes = output.lines().find_map(|line| line.strip_prefix("changes ")).expect("the run prints changes");
    changes.parse().expect("a number")
}

#[test]
fn whichever_operation_fails_nothing_is_lost() {
    let all = changes(u64::MAX, "io");
    assert!(all > 500, "{all} changes: the run is too short to hold every step");
    // The stride is prime, so that a sequence of operations that repeats isn't always hit at the same place.
    for (number, nth) in (0..all).step_by(61).enumerate() {
        changes(nth, ["power", "io", "space"][number % 3]);
    }
}
