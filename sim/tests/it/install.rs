//! Installs snapshots from the leader, while each disk operation fails in turn: the power fails, the process is killed,
//! or the operation returns EIO or ENOSPC. (`docs/design/hazards.md#h18`, `docs/design/hazards.md#s1`,
//! `docs/design/hazards.md#s2`, `docs/design/hazards.md#s51`)
//!
//! Afterwards the node must have either its previous state or the snapshot, each with the matching index. A failure
//! before the snapshot replaces the database must change nothing.

use std::path::PathBuf;

use rqlite::db::check;
use rqlite::db::database::Fault;
use rqlite::db::temporary::TemporaryFile;
use rqlite::raft::applied::Applied;
use rqlite::raft::machine::Checkpoint;
use rqlite::world::Open;
use sim::random::Random;
use sim::world::disk::{Counted, Error, Failure, PowerFailure};

use crate::checkpoint::workload::{self, load_begin, load_chunk, load_commit, push, push_writes};
use crate::harness::database_file;
use crate::node_state::{Host, Interruption, Model, Node, PinnedRead, Script, Trial, at_every_operation, rest};
use crate::script::{self, CALL_TIMEOUT, CREATE, NON_VOTER, execute, get};

/// A snapshot as the leader sends it.
struct Snapshot {
    applied: Applied,
    bytes: Vec<u8>,
}

struct Story {
    /// The snapshots, each with the node's applied index at the time when the snapshot arrives.
    installs: Vec<(u64, Snapshot)>,
    checkpoints: Vec<u64>,
    /// At these indexes the main file is pinned. Each pin is read to its end only after the last entry.
    pins: Vec<u64>,
    /// At these indexes a background checkpoint begins. It ends after the next snapshot.
    backgrounds: Vec<u64>,
}

impl Story {
    /// The first snapshot arrives at an empty node, the second in the middle of a load and while the file is pinned,
    /// the third during a background checkpoint.
    fn new(seed: u64) -> (Self, Model) {
        let mut entries = workload::entries(seed, 9);
        let file = file(seed);
        let half = file.len() / 2;
        let load = push(&mut entries, 0, load_begin(&file, 0));
        push(&mut entries, 0, load_chunk(load, 0, &file[..half]));
        push_writes(&mut entries, seed, &["INSERT INTO t0(b) VALUES(randomblob(3000))"], 1);
        push(&mut entries, 0, load_chunk(load, half, &file[half..]));
        push(&mut entries, 0, load_commit(load, &file));
        push_writes(&mut entries, seed, &["INSERT INTO loaded(b) VALUES(randomblob(3000))"], 8);

        let model = Model::new(entries);
        let snapshot = |index| snapshot(&model, index);
        let story = Self {
            installs: vec![(0, snapshot(4)), (11, snapshot(15)), (18, snapshot(20))],
            checkpoints: vec![6, 16, 21],
            pins: vec![8, 21],
            backgrounds: vec![18],
        };
        (story, model)
    }
}

/// A database file to load.
fn file(seed: u64) -> Vec<u8> {
    let rows = Random::new(seed).between(10, 20);
    database_file(&format!(
        "CREATE TABLE loaded(id INTEGER PRIMARY KEY, b);
         INSERT INTO loaded(b) WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < {rows})
         SELECT zeroblob(900) FROM c"
    ))
}

/// Returns the snapshot that a node without disk errors makes at `index`.
fn snapshot(model: &Model, index: u64) -> Snapshot {
    let host = Host::new(7);
    let mut node = host.start_at(model, index);
    assert_eq!(node.machine.checkpoint(), Ok(Checkpoint::Clean(Some(index))));
    let (pin, applied) = node.machine.pin_last_checkpoint().expect("the disk doesn't fail").expect("it is clean");
    assert_eq!(applied.last_applied.map(|id| id.index), Some(index));
    Snapshot { applied, bytes: rest(&pin, Vec::new()).expect("the disk doesn't fail") }
}

/// Writes the snapshot to `tmp/` and prepares it, as `raft::snapshot` does.
fn receive(node: &Node, bytes: &[u8]) -> Result<TemporaryFile, String> {
    let path: PathBuf = node.paths.temporary().join("snapshot-0000000000000000");
    let file = TemporaryFile::new(node.world.disk.clone(), path.clone());
    let open = node.world.disk.open(&path, Open::CreateNew).map_err(|error| error.to_string())?;
    open.write_at(bytes, 0).and_then(|()| open.sync()).map_err(|error| error.to_string())?;
    drop(open);
    check::prepare(&*node.world.disk, &path).map_err(|error| error.to_string())?;
    Ok(file)
}

impl Script for Story {
    fn play(&self, node: &mut Node, Trial { host, model, bounds, .. }: &mut Trial<'_>) -> Result<(), Fault> {
        let mut pins = Vec::new();
        let mut background = None;
        while node.index() < model.last() {
            let index = node.index();
            if self.backgrounds.contains(&index) {
                background = node.machine.begin_background()?;
                if let Some(background) = &background {
                    background.copy()?;
                }
            }
            if let Some((_, snapshot)) = self.installs.iter().find(|(at, _)| *at == index) {
                // If this fails, the leader sends the snapshot once more.
                let received = receive(node, &snapshot.bytes).or_else(|_| receive(node, &snapshot.bytes));
                let file = received.map_err(Fault)?;
                let new = snapshot.applied.last_applied.expect("a snapshot has an index").index;
                // An installation that returns an error may have taken effect all the same.
                bounds.applied = bounds.applied.max(new);
                node.machine.install(file.path(), None, snapshot.applied.clone())?;
                bounds.durable = new;
                assert_eq!((node.index(), node.machine.open_load()), (new, None));
                model.check(host, node);
                if let Some(background) = background.take() {
                    let outcome = node.machine.end_background(background)?;
                    assert!(matches!(outcome, Checkpoint::Clean(_)), "{outcome:?}");
                }
                continue;
            }
            node.apply(model, bounds)?;
            let index = node.index();
            if self.pins.contains(&index)
                && let Ok(pinned) = node.machine.pin()?
            {
                assert_eq!(pinned.index, Some(index));
                bounds.durable = index;
                let first = pinned.pin.read(5000);
                pins.push(PinnedRead { index, pin: pinned.pin, first });
            }
            if self.checkpoints.contains(&index) && node.machine.open_load().is_none() {
                node.checkpoint(bounds)?;
            }
        }
        pins.into_iter().for_each(|pin| model.check_pin(host, pin));
        Ok(())
    }
}

fn every_failure(seed: u64, interruptions: &[Interruption]) {
    let (story, model) = Story::new(seed);
    for interruption in interruptions {
        let operations = at_every_operation(&model, &story, seed, *interruption);
        assert!(operations > 50, "only {operations} operations: too few for an installation");
    }
}

#[test]
fn a_power_failure_leaves_the_state_before_or_the_snapshot() {
    every_failure(1, &[Interruption::Power(PowerFailure::DropAll), Interruption::Power(PowerFailure::Random)]);
}

#[test]
fn a_killed_installation_is_durable_before_the_old_database_goes() {
    every_failure(2, &[Interruption::Killed(PowerFailure::DropAll), Interruption::Killed(PowerFailure::Random)]);
}

#[test]
fn a_failed_operation_is_a_fault_or_no_harm() {
    every_failure(3, &[Interruption::Fails(Counted::Changes, Error::Io, PowerFailure::DropAll)]);
}

#[test]
fn a_full_disk_or_a_failed_sync_is_a_fault_or_no_harm() {
    let full = Interruption::Fails(Counted::Changes, Error::NoSpace, PowerFailure::Random);
    let failed_sync = Interruption::Fails(Counted::Syncs, Error::Io, PowerFailure::Random);
    every_failure(4, &[full, failed_sync]);
}

#[test]
fn a_failed_read_is_a_fault_or_no_harm() {
    let (story, model) = Story::new(5);
    at_every_operation(&model, &story, 5, Interruption::Fails(Counted::Reads, Error::Io, PowerFailure::DropAll));
}

/// A large snapshot is fsynced several times while it arrives. If one of these fsyncs fails, the final fsync succeeds
/// without writing the lost pages. The node must therefore not install this file.
#[test]
fn a_large_snapshot_is_sent_again_after_a_failed_sync() {
    const FLAGS: &[&str] = &["-raft-snap=10000", "-raft-snap-wal-size=0", "-attest-int=0s"];
    const INSERT: &str = r#"["INSERT INTO t VALUES(zeroblob(18000000)), (zeroblob(18000000))"]"#;
    script::cluster(1, &["n1", NON_VOTER], FLAGS, async |[mut leader, mut follower], [_, disk]| {
        // The log is purged before the follower can join.
        turmoil::partition("n1", NON_VOTER);
        for write in [CREATE, INSERT, CREATE, CREATE] {
            execute(&mut leader, write).await;
        }
        let purged = leader.post("/snapshot?trailing_logs=1", "", CALL_TIMEOUT).await;
        assert_eq!(purged.expect("the node answers").status, 200);
        disk.arm(Failure { counted: Counted::Syncs, path: "/tmp/snapshot-".into(), after: 0, error: Error::Io });
        turmoil::repair("n1", NON_VOTER);

        let rows = get(&mut follower, "/db/query?level=none&q=SELECT%20count(*)%20FROM%20t").await;
        assert_eq!(rows["results"][0]["values"][0][0], 2);
        assert!(!disk.is_armed(), "no sync has failed");
        // Each received snapshot has a second file with its checksums. SQLite creates a WAL for the installed one.
        assert_eq!(disk.temporaries("snapshot"), 2 * 2 + 1, "the follower didn't receive the snapshot exactly twice");
    });
}
