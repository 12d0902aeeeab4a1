//! Runs a short simulation again and again, and lets its n-th change to the disk fail, for many n. The run covers
//! start, append, apply, checkpoint, purge, backup, load and the swap of the database. No acknowledged write may be
//! lost, and a load must be there completely or not at all. `cargo xtask sim --every-operation SEED` tries every n.

use std::process::Command;

use crate::harness::run_sim;

#[test]
fn whichever_operation_fails_nothing_is_lost() {
    let output = run_sim(&["--seed", "1", "--fail-at"]);
    let all: u64 = output.lines().find_map(|line| line.strip_prefix("changes ")?.parse().ok()).unwrap();
    assert!(all > 500, "{all} changes: the run is too short to hold every step");
    // The stride is prime, so that a sequence of operations that repeats isn't always hit at the same place.
    for (number, nth) in (0..all).step_by(61).enumerate() {
        run_sim(&["--seed", "1", "--fail-at", &nth.to_string(), "--error", ["power", "io", "space"][number % 3]]);
    }
}

#[test]
fn a_run_that_lacks_what_was_asked_for_is_not_ok() {
    for more in ["--fail-at=99999", "--fail-at --without=lods", "--fail-at --without=n9-fault-1"] {
        let ran = Command::new(env!("CARGO_BIN_EXE_sim")).arg("--seed=1").args(more.split(' ')).output().unwrap();
        assert_eq!(ran.status.code(), Some(2), "{more}");
        assert!(String::from_utf8_lossy(&ran.stderr).contains("this run has"), "{more}");
    }
}
