//! Tests the Raft log on a disk that fails: at each operation in turn, in every way.
//!
//! A script of appends, votes, truncations, purges and saved commit indexes runs against the log and against a plain
//! model. The log carries out all steps in order. A restart must therefore find the state that the model had after some
//! step, and that state must include every acknowledged step.

mod model;
mod script;

use std::path::Path;
use std::sync::Arc;

use proptest::prelude::*;
use proptest::test_runner::Config;
use rqlite::raft::log::{self, Log, Options};
use rqlite::world::{World, os};
use sim::world::disk::{Counted, Error, Failure, PowerFailure, SimDisk};

use model::Model;
use script::{Run, Step, steps};

/// The failure at the chosen disk operation.
#[derive(Clone, Copy, Debug)]
enum Interruption {
    /// The power fails before the operation.
    Power(PowerFailure),
    /// The operation fails, and the process ends. The power fails later.
    Fails(Counted, Error, PowerFailure),
}

impl Interruption {
    /// What the power failure leaves of unsynced changes.
    fn mode(self) -> PowerFailure {
        match self {
            Self::Power(mode) | Self::Fails(.., mode) => mode,
        }
    }
}

/// Runs the script, lets the `nth` operation fail, and checks what a restart finds. Returns false if there was no such
/// operation.
fn survives(script: &[Step], seed: u64, nth: u64, interruption: Interruption) -> bool {
    let sizes = sizes(seed);
    let disk = SimDisk::new(seed);
    let (counted, error) = match interruption {
        Interruption::Power(_) => (Counted::Changes, Error::PowerCut),
        Interruption::Fails(counted, error, _) => (counted, error),
    };
    disk.arm(Failure { counted, path: "/raft".into(), after: nth, error });
    let mut model = Model::default();
    let mut run = Run::new(&disk, &sizes);
    run.play(script, &mut model);
    run.drain(&mut model);
    if disk.disarm() > 0 {
        return false;
    }
    assert!(run.fatal().is_some(), "an operation failed, but the log didn't report it");
    run.end();
    match interruption {
        Interruption::Power(mode) => disk.power_fail(mode),
        Interruption::Fails(..) => disk.kill(),
    }

    // The power may fail during the restart too. The restart must not act on a vote file that is visible but not
    // durable yet. If it did, the power failure would bring back the older vote file, after some of the entries which
    // that file needs have been removed.
    let mode = interruption.mode();
    disk.arm(Failure { counted: Counted::Changes, path: "/raft".into(), after: seed % 16, error: Error::PowerCut });
    let mut run = Run::new(&disk, &sizes);
    if disk.disarm() == 0 {
        run.end();
        disk.power_fail(mode);
        run = Run::new(&disk, &sizes);
    }
    run.found_in(&mut model);
    if let Interruption::Fails(..) = interruption {
        // Whatever a restarted node has found counts as acknowledged, because the node bases its votes and answers on
        // it. It must therefore survive a power failure.
        run.end();
        disk.power_fail(mode);
        run = Run::new(&disk, &sizes);
        run.found_in(&mut model);
    }
    // The log must still work. Replaying the whole script could repeat, and so hide, work that the restart has left
    // undone. Some seeds therefore only append one entry.
    let append = [Step::Append { count: 1, bytes: 20, new_term: false }];
    run.play(if seed.is_multiple_of(3) { &append } else { script }, &mut model);
    assert_eq!(run.fatal(), None);
    run.settle(&mut model);
    run.end();
    disk.power_fail(PowerFailure::DropAll);
    Run::new(&disk, &sizes).found_in(&mut model);
    true
}

/// Returns the log's sizes for a seed. A segment holds either a few entries or several pages. Both cases matter,
/// because the operating system writes changes to the disk page by page. With half of the seeds, most entries also make
/// their segment grow.
fn sizes(seed: u64) -> Options {
    let segment_bytes = if seed >> 63 == 0 { 600 } else { 12_000 };
    let bulk_bytes = if seed >> 62 & 1 == 0 { usize::MAX } else { 100 };
    Options { segment_bytes, bulk_bytes, cache_bytes: 300, chunk_bytes: 400, ..Options::default() }
}

fn at_every_operation(script: &[Step], seed: u64, interruption: Interruption) {
    let mut nth = 0;
    while survives(script, seed ^ nth, nth, interruption) {
        nth += 1;
    }
    assert!(nth > 0, "the script has no operation that can fail");
}

fn cases(cases: u32) -> Config {
    Config { cases, failure_persistence: None, ..Config::default() }
}

/// A truncation fills the end of the log with zeros, and the sync after that fails. The page cache then shows zeros,
/// but the old records are still on the disk.
#[test]
fn a_truncation_holds_although_its_sync_failed() {
    let batch = || [Step::Append { count: 5, bytes: 700, new_term: false }, Step::Lane];
    let script = [batch(), batch(), batch()].concat().into_iter().chain([Step::Truncate { count: 8 }]);
    let script: Vec<Step> = script.collect();
    for seed in 0..30 {
        at_every_operation(
            &script,
            1 << 63 | seed << 32,
            Interruption::Fails(Counted::Syncs, Error::Io, PowerFailure::DropAll),
        );
    }
}

/// The commit index reaches the disk, but the entries before it don't.
#[test]
fn a_commit_index_beyond_the_end_of_the_log_truncates_nothing() {
    let append = |bytes| Step::Append { count: 1, bytes, new_term: false };
    let script = [append(700), Step::Committed, Step::Truncate { count: 0 }, append(700), append(0), Step::Committed];
    at_every_operation(&script, 0, Interruption::Power(PowerFailure::Random));
}

/// A corrupt record that is followed only by records of the same batch may be a torn write. A record of a later batch
/// proves that the corrupt record was durable. If the start mistook such corruption for a torn tail, it would drop
/// acknowledged entries.
#[test]
fn a_flipped_bit_before_the_last_batch_is_damage() {
    const HEADER: u64 = 64;
    // With this size, records have no padding: their checksums cover every byte.
    let batch = [Step::Append { count: 3, bytes: 24, new_term: false }, Step::Lane];
    let segment = Path::new("/raft/log/00000000000000000000.seg");
    let disk = SimDisk::new(1);
    let sizes = sizes(1 << 63);
    let mut model = Model::default();
    let mut run = Run::new(&disk, &sizes);
    run.play(&batch, &mut model);
    run.play(&batch, &mut model);
    let last_byte = disk.content(segment).unwrap().iter().rposition(|byte| *byte != 0).unwrap() as u64;
    run.play(&batch, &mut model);
    run.end();
    disk.power_fail(PowerFailure::DropAll);

    let world = World { disk: Arc::new(disk.clone()), ..os::world() };
    for bit in (8 * HEADER..8 * last_byte).step_by(13) {
        assert!(disk.flip_bit(segment, bit));
        let opened = Log::open(&world, Path::new("/raft"), sizes.clone(), |_| {}).map(drop);
        assert!(matches!(opened, Err(log::Error::Damaged { .. })), "byte {}: {opened:?}", bit / 8);
        disk.flip_bit(segment, bit);
    }
    Run::new(&disk, &sizes).found_in(&mut model);
}

proptest! {
    #![proptest_config(cases(300))]

    #[test]
    fn s52_a_power_failure_at_any_operation_loses_nothing_acknowledged(script in steps(), seed: u64) {
        at_every_operation(&script, seed, Interruption::Power(PowerFailure::DropAll));
        at_every_operation(&script, seed, Interruption::Power(PowerFailure::Random));
    }

    #[test]
    fn a_failed_operation_stops_the_log_and_loses_nothing_acknowledged(script in steps(), seed: u64) {
        at_every_operation(&script, seed, Interruption::Fails(Counted::Changes, Error::Io, PowerFailure::Random));
        at_every_operation(&script, seed, Interruption::Fails(Counted::Writes, Error::NoSpace, PowerFailure::DropAll));
        at_every_operation(&script, seed, Interruption::Fails(Counted::Syncs, Error::Io, PowerFailure::DropAll));
    }

    #[test]
    fn a_log_without_failures_is_the_model(script in steps(), seed: u64) {
        let disk = SimDisk::new(seed);
        let sizes = sizes(seed);
        let mut model = Model::default();
        let mut run = Run::new(&disk, &sizes);
        for _ in 0..3 {
            run.play(&script, &mut model);
            run.settle(&mut model);
            run.end();
            disk.kill();
            run = Run::new(&disk, &sizes);
            run.found_in(&mut model);
        }
    }
}
