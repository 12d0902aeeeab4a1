//! A seed determines the whole run: its trace is the same, byte for byte, in every process.

use std::path::Path;

use sim::plan::options::Options;

use crate::harness::run_sim;

/// Runs a seed in a process of its own and returns its trace.
fn trace(seed: u64, directory: &Path) -> Vec<u8> {
    let path = directory.join("trace");
    run_sim(&["--seed", &seed.to_string(), "--trace", path.to_str().unwrap()]);
    std::fs::read(path).expect("the run wrote its trace")
}

#[test]
fn a_seed_gives_the_same_trace_in_every_process() {
    let directory = tempfile::tempdir().unwrap();
    // Choose a seed with TLS and encrypted backups, because the cryptographic libraries have their own ways to get
    // randomness.
    let encrypts = |run: Options| run.cluster.is_encrypted && run.storage.is_some_and(|storage| storage.is_encrypted);
    let seed = (0..).find(|seed| encrypts(Options::draw(*seed))).unwrap();
    let [first, second, other] = [seed, seed, seed + 1].map(|seed| trace(seed, directory.path()));
    let lines = first.iter().filter(|byte| **byte == b'\n').count();
    assert!(lines >= 10_000, "the traces have only {lines} lines");
    let different = first.split(|byte| *byte == b'\n').zip(second.split(|byte| *byte == b'\n'));
    for (number, (first, second)) in different.enumerate() {
        assert_eq!(String::from_utf8_lossy(first), String::from_utf8_lossy(second), "line {}", number + 1);
    }
    assert_eq!(first.len(), second.len());
    assert!(first != other, "two seeds have the same trace");
}
