//! Loads, the swap to the loaded database, pins and the first start, while each disk operation fails in turn: the power
//! fails, the process is killed, or the operation returns EIO or ENOSPC. (`docs/design/hazards.md#h13`,
//! `docs/design/hazards.md#h18`)
//!
//! Afterwards the node must have either the old database or the new one, as the model has it at the same index. A
//! failure must be reported, or do no harm. A pin must return the state at its index, or an error.

use std::path::Path;

use rqlite::db::command::{Kind, LoadAbort};
use rqlite::db::database::Fault;
use rqlite::db::temporary::TemporaryFile;
use rqlite::raft::load::Spool;
use rqlite::raft::machine::Checkpoint;
use rqlite::raft::types::Entry;
use rqlite::world::Open;
use sim::database::scratch::Scratch;
use sim::random::Random;
use sim::world::disk::{Counted, Error, PowerFailure};

use crate::checkpoint::workload::{self, load_begin, load_chunk, load_commit, push, push_writes};
use crate::node_state::{DATA, Interruption, Model, Node, PinnedRead, Script, Trial, at_every_operation};

const CHUNK: usize = 12 << 10;
const SPOOL: u64 = 77;

/// The entries that the node applies, and the indexes at which it does something else.
#[derive(Default)]
struct Story {
    entries: Vec<Entry>,
    checkpoints: Vec<u64>,
    /// Checkpoints that must be refused, because a load is open.
    refused_checkpoints: Vec<u64>,
    /// A background checkpoint begins at the first of these indexes. It tries to end at the second index, and must be
    /// refused because a load has begun.
    background: (u64, u64),
    pins: Vec<u64>,
    /// Files that this node has received from a client. The next entry begins their load.
    spools: Vec<(u64, Vec<u8>)>,
    /// At these indexes the open load is staged.
    stages: Vec<u64>,
    /// Indexes of the entries that commit a load.
    commits: Vec<u64>,
}

impl Story {
    /// Builds a story with these parts: the load of a file that comes only through the log; the load of a file that
    /// this node has received from the client itself; pins that outlive checkpoints and swaps; and loads that are
    /// refused.
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed).fork("story");
        let staged = file(&mut random);
        let received = file(&mut random);
        let mut story = Self { entries: workload::entries(seed, 4), ..Self::default() };
        story.checkpoints.push(story.index());
        story.writes(seed, 2);
        story.pins.push(story.index());
        story.writes(seed, 2);
        // This checkpoint first has to copy the rest of the pinned file to `tmp/`.
        story.checkpoints.push(story.index());

        // A load through the log, with a write in the middle. Meanwhile a second load and a checkpoint are refused.
        let id = story.begin(&staged, 0);
        story.chunks(id, &staged[..CHUNK], 0);
        story.writes(seed, 1);
        story.refused_checkpoints.push(story.index());
        story.begin(&received, 0);
        story.chunks(id, &staged[CHUNK..], CHUNK);
        story.stages.push(story.index());
        story.pins.push(story.checkpoints[1]);
        story.commit(id, &staged);
        story.writes_to_loaded(seed, 2);
        story.pins.push(story.index());
        story.checkpoints.push(story.index());

        // A chunk that comes twice, an abort, and the commit of an incomplete file.
        let id = story.begin(&received, 0);
        story.chunks(id, &received[..CHUNK], 0);
        story.chunks(id, &received[..CHUNK], 0);
        push(&mut story.entries, seed, Kind::LoadAbort(LoadAbort { load_id: id, reason: "test".into() }));
        let id = story.begin(&received, 0);
        story.chunks(id, &received[..CHUNK], 0);
        story.commit(id, &received);
        story.writes_to_loaded(seed, 1);

        // A load of a file that this node has received itself.
        story.spools.push((story.index(), received.clone()));
        story.background.0 = story.index();
        let id = story.begin(&received, SPOOL);
        story.chunks(id, &received, 0);
        story.background.1 = story.index();
        story.stages.push(story.index());
        story.commit(id, &received);
        story.writes_to_loaded(seed, 2);
        story.checkpoints.push(story.index());
        story.writes_to_loaded(seed, 1);
        story
    }

    fn index(&self) -> u64 {
        self.entries.len() as u64
    }

    fn writes(&mut self, seed: u64, count: u64) {
        let insert = "INSERT INTO t0(a, b) VALUES(1, randomblob(3000))";
        push_writes(&mut self.entries, seed, &[insert, "UPDATE t0 SET b = randomblob(200) WHERE id = 1"], count);
    }

    fn writes_to_loaded(&mut self, seed: u64, count: u64) {
        let update = "UPDATE loaded SET b = randomblob(100) WHERE id % 5 = 1";
        push_writes(&mut self.entries, seed, &["INSERT INTO loaded(b) VALUES(randomblob(2000))", update], count);
    }

    fn begin(&mut self, file: &[u8], spool: u64) -> u64 {
        push(&mut self.entries, 0, load_begin(file, spool))
    }

    fn chunks(&mut self, load_id: u64, bytes: &[u8], from: usize) {
        for (n, data) in bytes.chunks(CHUNK).enumerate() {
            push(&mut self.entries, 0, load_chunk(load_id, from + n * CHUNK, data));
        }
    }

    fn commit(&mut self, load_id: u64, file: &[u8]) {
        self.commits.push(push(&mut self.entries, 0, load_commit(load_id, file)));
    }
}

impl Script for Story {
    fn play(&self, node: &mut Node, Trial { host, model, bounds, .. }: &mut Trial<'_>) -> Result<(), Fault> {
        let mut pins = Vec::new();
        let mut background = None;
        while node.index() < model.last() {
            let index = node.index();
            if let Some((_, bytes)) = self.spools.iter().find(|(at, _)| *at == index) {
                receive(node, bytes);
            }
            if self.commits.contains(&(index + 1)) {
                // A load whose commit returns an error may have taken effect all the same.
                bounds.applied = bounds.applied.max(index + 1);
            }
            node.apply(model, bounds)?;
            let index = node.index();
            if self.stages.contains(&index) {
                let load = node.machine.open_load().expect("a load is open");
                // If this fails, the commit will be a fault.
                let _ = node.machine.stage(load);
            }
            if self.refused_checkpoints.contains(&index) {
                assert_eq!(node.machine.checkpoint(), Ok(Checkpoint::LoadOpen));
            }
            if index == self.background.0 {
                background = Some(node.machine.begin_background()?.expect("there is something to copy"));
            }
            // There is no background checkpoint to end if the node was restarted since it began.
            if let Some(begun) = background.take_if(|_| index == self.background.1) {
                assert_eq!(node.machine.end_background(begun), Ok(Checkpoint::LoadOpen));
            }
            if self.pins.contains(&index) && node.machine.open_load().is_none() {
                let pinned = node.machine.pin()?;
                let pinned = pinned.map_err(|why| format!("{why:?}")).expect("the file can be pinned");
                assert_eq!(pinned.index, Some(index));
                bounds.durable = index;
                let first = pinned.pin.read(5000);
                pins.push(PinnedRead { index, pin: pinned.pin, first });
            }
            if self.checkpoints.contains(&index) {
                node.checkpoint(bounds)?;
            }
        }
        pins.into_iter().for_each(|pin| model.check_pin(host, pin));
        Ok(())
    }
}

/// Writes a received file to `tmp/`, as `store` does. If that fails, the node builds the file from the chunks in the
/// log.
fn receive(node: &mut Node, bytes: &[u8]) {
    let path = node.paths.temporary().join("upload-0000000000000000");
    let file = TemporaryFile::new(node.world.disk.clone(), path.clone());
    let written = node.world.disk.open(&path, Open::Create).and_then(|open| open.write_at(bytes, 0));
    if written.is_ok() {
        node.machine.add_spool(Spool { id: SPOOL, file });
    }
}

/// A database file of some pages, to load.
fn file(random: &mut Random) -> Vec<u8> {
    let scratch = Scratch::new();
    let database = scratch.open(b"").expect("the scratch disk never fails");
    let mut build = || -> rusqlite::Result<()> {
        if random.chance(1, 2) {
            database.connection.execute_batch("PRAGMA journal_mode=WAL")?;
        }
        database.connection.execute_batch("CREATE TABLE loaded(id INTEGER PRIMARY KEY, b)")?;
        for _ in 0..random.between(20, 40) {
            let mut bytes = vec![0; random.between(500, 1500) as usize];
            random.fill(&mut bytes);
            database.connection.execute("INSERT INTO loaded(b) VALUES(?)", [bytes])?;
        }
        Ok(())
    };
    build().expect("the scratch disk never fails");
    database.into_bytes()
}

fn every_failure(seed: u64, interruptions: &[Interruption]) {
    let story = Story::new(seed);
    let model = Model::new(story.entries.clone());
    for interruption in interruptions {
        at_every_operation(&model, &story, seed, *interruption);
    }
}

#[test]
fn a_power_failure_leaves_the_old_database_or_the_new_one() {
    every_failure(1, &[Interruption::Power(PowerFailure::DropAll), Interruption::Power(PowerFailure::Random)]);
}

#[test]
fn a_killed_swap_is_durable_before_the_old_database_goes() {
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

/// A failed read loses nothing, but the node must not mistake it for a missing or corrupt file.
#[test]
fn a_failed_read_is_a_fault_or_no_harm() {
    every_failure(5, &[Interruption::Fails(Counted::Reads, Error::Io, PowerFailure::DropAll)]);
}

/// If the first start leaves a data directory half made, the next start completes it, whatever failed.
#[test]
fn a_first_start_can_fail_anywhere() {
    let model = Model::new(workload::entries(6, 3));
    let story = Story { entries: model.entries.clone(), checkpoints: vec![3], ..Story::default() };
    for mode in [PowerFailure::DropAll, PowerFailure::Random] {
        at_every_operation(&model, &story, 0, Interruption::Power(mode));
        at_every_operation(&model, &story, 0, Interruption::Killed(mode));
        at_every_operation(&model, &story, 0, Interruption::Fails(Counted::Changes, Error::Io, mode));
    }
    assert!(!Path::new(DATA).exists(), "the test wrote to the real disk");
}
