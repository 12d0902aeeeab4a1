//! Checkpoints during power failures. The power fails at each disk operation in turn, with and without open readers.
//!
//! A restart must find exactly the model's state at one index. This index may not lie before the last finished
//! checkpoint, nor after the last applied entry. `docs/design/hazards.md#h1` and `docs/design/hazards.md#h2` describe
//! simpler checkpoints that fail these tests.

mod blocked;
mod failed_sync;
mod interrupted;
pub mod workload;

use std::path::Path;

use rqlite::db::connection::Connection;
use rqlite::db::database::Fault;
use rqlite::raft::machine::{Checkpoint, Progress, Step};
use rqlite::world::{Disk, Open};
use sim::random::Random;
use sim::world::disk::{Counted, Error, Failure, PowerFailure};

use crate::node_state::{
    DATA, Host, IndexBounds, Interruption, Model, Node, Script, Trial, at_every_operation, survives,
};
use workload::entries;

/// How a node checkpoints while it applies entries.
#[derive(Clone, Copy, Debug)]
struct Checkpoints {
    form: Form,
    readers: usize,
    every: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Frames,
    /// A background checkpoint: the node applies entries while it runs.
    Background,
    /// A checkpoint in steps, as `src/store` makes it. It copies the WAL twice in the background, and then shortens the
    /// WAL.
    Steps,
}

impl Script for Checkpoints {
    fn play(&self, node: &mut Node, trial: &mut Trial<'_>) -> Result<(), Fault> {
        // The open readers, each with the index at which it is closed.
        let mut readers: Vec<(u64, Connection)> = Vec::new();
        while node.index() < trial.model.last() {
            node.apply(trial.model, &mut trial.bounds)?;
            let index = node.index();
            readers.retain(|(until, _)| *until > index);
            if readers.len() < self.readers && trial.random.chance(1, 3) && node_is_up(node) {
                let reader = node.reader();
                // If this fails, the reader just holds no transaction open.
                let _ = reader.inspect(|raw| raw.execute_batch("BEGIN; SELECT count(*) FROM sqlite_schema"));
                readers.push((index + 1 + trial.random.below(2 * self.every), reader));
            }
            if index.is_multiple_of(self.every) {
                match self.form {
                    Form::Background => background(node, trial)?,
                    Form::Steps => in_steps(node, trial)?,
                    Form::Frames => {
                        let outcome = node.machine.checkpoint()?;
                        note(outcome, node.index(), &mut trial.bounds);
                        assert!(outcome != Checkpoint::Busy || !readers.is_empty(), "busy without any reader");
                    }
                }
            }
        }
        Ok(())
    }
}

/// Whether the disk still has power. Without it, [`Node::reader`] panics.
fn node_is_up(node: &Node) -> bool {
    node.world.disk.free_space(Path::new("/")).is_ok()
}

fn background(node: &mut Node, trial: &mut Trial<'_>) -> Result<(), Fault> {
    let Some(background) = node.machine.begin_background()? else {
        return Ok(());
    };
    some_entries(node, trial)?;
    background.copy()?;
    some_entries(node, trial)?;
    let outcome = node.machine.end_background(background)?;
    note(outcome, node.index(), &mut trial.bounds);
    Ok(())
}

fn in_steps(node: &mut Node, trial: &mut Trial<'_>) -> Result<(), Fault> {
    let mut progress = Progress::new(2);
    loop {
        match node.machine.continue_checkpoint(&mut progress)? {
            Step::Sync(wal) => wal.sync().map_err(Fault::io("checkpoint"))?,
            Step::Keep(keeper) => keeper.keep_changed(),
            Step::Copy(background) => {
                some_entries(node, trial)?;
                background.copy()?;
                some_entries(node, trial)?;
                progress.copied = Some(background);
            }
            Step::Done(outcome) => {
                note(outcome, node.index(), &mut trial.bounds);
                break;
            }
        }
    }
    some_entries(node, trial)?;
    while node.machine.shorten_wal()? {
        some_entries(node, trial)?;
    }
    some_entries(node, trial)?;
    node.machine.empty_short_wal().map(drop)
}

fn some_entries(node: &mut Node, Trial { model, bounds, random, .. }: &mut Trial<'_>) -> Result<(), Fault> {
    for _ in 0..random.below(4).min(model.last() - node.index()) {
        node.apply(model, bounds)?;
    }
    Ok(())
}

fn note(outcome: Checkpoint, index: u64, bounds: &mut IndexBounds) {
    match outcome {
        Checkpoint::Clean(clean) => {
            assert_eq!(clean, Some(index), "the checkpoint is of another index");
            bounds.durable = index;
        }
        Checkpoint::Busy => {}
        other => panic!("{other:?}: there is no load and no pin"),
    }
}

fn every_power_failure(form: Form, readers: usize, seed: u64) {
    let model = Model::new(entries(seed, 20));
    let script = Checkpoints { form, readers, every: 5 };
    at_every_operation(&model, &script, seed, Interruption::Power(PowerFailure::Random));
    at_every_operation(&model, &script, seed, Interruption::Power(PowerFailure::DropAll));
}

#[test]
fn s03_a_power_failure_at_any_operation_leaves_the_state_at_one_index() {
    every_power_failure(Form::Frames, 0, 1);
}

#[test]
fn readers_of_older_states_dont_harm_a_checkpoint() {
    every_power_failure(Form::Frames, 3, 2);
}

#[test]
fn entries_during_a_background_checkpoint_are_not_in_it() {
    every_power_failure(Form::Background, 2, 3);
}

#[test]
fn entries_between_the_steps_of_a_checkpoint_stay_in_order() {
    every_power_failure(Form::Steps, 2, 6);
    let model = Model::new(entries(7, 20));
    let script = Checkpoints { form: Form::Steps, readers: 2, every: 5 };
    at_every_operation(&model, &script, 7, Interruption::Killed(PowerFailure::Random));
    at_every_operation(&model, &script, 7, Interruption::Fails(Counted::Changes, Error::Io, PowerFailure::Random));
}

#[test]
fn a_killed_process_that_comes_back_has_a_durable_state() {
    let model = Model::new(entries(4, 16));
    let script = Checkpoints { form: Form::Frames, readers: 2, every: 5 };
    at_every_operation(&model, &script, 4, Interruption::Killed(PowerFailure::DropAll));
    at_every_operation(&model, &script, 4, Interruption::Killed(PowerFailure::Random));
}

#[test]
fn a_failed_operation_stops_the_node_and_loses_nothing() {
    let model = Model::new(entries(5, 20));
    let script = Checkpoints { form: Form::Frames, readers: 2, every: 6 };
    at_every_operation(&model, &script, 5, Interruption::Fails(Counted::Changes, Error::Io, PowerFailure::DropAll));
    at_every_operation(&model, &script, 5, Interruption::Fails(Counted::Changes, Error::NoSpace, PowerFailure::Random));
}

/// After a failed fsync, the next fsync would succeed without writing the pages that the failed one has dropped.
/// Ignoring the failure loses data only if there were such pages and the power then fails. This test doesn't wait for
/// that coincidence, but requires the checkpoint to report a fault.
#[test]
fn no_failed_sync_of_a_checkpoint_is_passed_over() {
    let model = Model::new(entries(8, 10));
    for form in [Form::Frames, Form::Background, Form::Steps] {
        for nth in 0.. {
            let host = Host::new(8);
            let mut node = host.start().expect("the disk doesn't fail");
            host.disk.arm(Failure { counted: Counted::Syncs, path: ".sqlite".into(), after: nth, error: Error::Io });
            let script = Checkpoints { form, readers: 1, every: 5 };
            let mut trial =
                Trial { host: &host, model: &model, bounds: IndexBounds::default(), random: Random::new(8) };
            let played = script.play(&mut node, &mut trial);
            if host.disk.disarm() > 0 {
                assert!(nth > 0, "{form:?} syncs nothing");
                break;
            }
            assert!(played.is_err(), "{form:?} went on after sync {nth} had failed");
        }
    }
}

/// Returns a host that lost its power while `db.state` said `checkpointing`, with the whole WAL on its disk. Also
/// returns the model, and the number of frames in that WAL.
fn in_checkpointing(seed: u64) -> (Model, Host, u64) {
    let model = Model::new(entries(seed, 12));
    for nth in 0.. {
        let host = Host::new(seed);
        let mut node = host.start_at(&model, model.last());
        // Cut the power at the `nth` change to a database file. The first few changes come before `db.state` says
        // `checkpointing`, so the loop tries later and later ones.
        let failure = Failure { counted: Counted::Changes, path: ".sqlite".into(), after: nth, error: Error::PowerCut };
        host.disk.arm(failure);
        node.machine.checkpoint().expect_err("the power fails");
        drop(node);
        host.disk.power_fail(PowerFailure::DropAll);
        let state = rqlite::db::state::read(&host.disk, &Path::new(DATA).join("db.state")).expect("it is readable");
        if let Some(checkpointing) = state.and_then(|state| state.checkpointing) {
            return (model, host, checkpointing.frames);
        }
    }
    unreachable!("a checkpoint writes the main file");
}

/// SQLite silently ignores everything from the first bad frame on, so the node has to check the WAL itself
/// (`docs/design/hazards.md#h2`).
#[test]
fn a_damaged_wal_in_checkpointing_is_not_used() {
    let wal = Path::new(DATA).join("db/1.sqlite-wal");
    for seed in 0..60 {
        let (_, host, frames) = in_checkpointing(seed);
        let length = host.disk.content(&wal).expect("the WAL is there").len() as u64;
        assert_eq!(length, 32 + frames * (24 + 4096), "the WAL doesn't end with its last frame");
        let mut random = Random::new(seed).fork("damage");
        if seed % 4 == 0 {
            let file = host.disk.open(&wal, Open::Write).expect("the WAL is there");
            file.set_len(random.between(1, length)).expect("the disk doesn't fail");
        } else {
            // A flip of any bit must be detected: each byte of a WAL is a salt, a checksum, or covered by a checksum.
            assert!(host.disk.flip_bit(&wal, random.below(length * 8)));
        }
        let why = host.start().map(drop).expect_err("damage was accepted");
        assert!(why.contains("1.sqlite-wal is damaged: "), "{why}");
    }
}

/// The control for the previous test: without the corruption, the node completes the checkpoint. This shows that the
/// corruption is the only reason why the node refuses the WAL there.
#[test]
fn an_undamaged_wal_in_checkpointing_is_completed() {
    for seed in 0..20 {
        let (model, host, _) = in_checkpointing(seed);
        let node = host.start().expect("the WAL is complete");
        assert_eq!(node.index(), model.last());
        model.check(&host, &node);
    }
}

#[test]
fn a_wal_is_not_trusted_when_the_state_is_clean() {
    for seed in 0..20 {
        let model = Model::new(entries(seed, 12));
        let host = Host::new(seed);
        let mut node = host.start().expect("the disk doesn't fail");
        while node.index() < model.last() {
            node.apply(&model, &mut IndexBounds::default()).expect("the disk doesn't fail");
            if node.index() == 6 {
                assert_eq!(node.machine.checkpoint(), Ok(Checkpoint::Clean(Some(6))));
            }
        }
        drop(node);
        // After a kill the whole WAL is still there and valid: SQLite by itself would use it.
        host.disk.kill();
        let node = host.start().expect("the disk doesn't fail");
        assert_eq!(node.index(), 6);
        model.check(&host, &node);
    }
}

/// A full disk ends the process. Nothing is lost when there is space again, even if the node was started on the full
/// disk in between (`docs/design/hazards.md#s57`).
#[test]
fn s57_a_full_disk_leaves_a_node_that_starts_again() {
    let mut stopped = 0;
    for left in (0..300_000).step_by(7_001) {
        let model = Model::new(entries(left % 4, 30));
        let host = Host::new(left);
        let mut node = host.start().expect("the disk doesn't fail");
        host.disk.set_capacity(Some(host.disk.used() + left));
        let mut bounds = IndexBounds::default();
        while node.index() < model.last() && node.apply(&model, &mut bounds).is_ok() {
            if node.index().is_multiple_of(5) && node.machine.checkpoint().is_ok() {
                bounds.durable = node.index();
            }
        }
        stopped += u64::from(node.index() < model.last());
        drop(node);
        host.disk.kill();
        if let Err(why) = host.start().map(drop) {
            assert!(!why.contains("damaged") && !why.contains("another program"), "{why}");
        }
        host.disk.kill();

        host.disk.set_capacity(None);
        let mut node = host.start().expect("there is space again");
        assert!(node.index() >= bounds.durable && node.index() <= bounds.applied + 1, "{} {bounds:?}", node.index());
        model.check(&host, &node);
        while node.index() < model.last() {
            node.apply(&model, &mut bounds).expect("there is space again");
        }
        model.check(&host, &node);
    }
    assert!((10..40).contains(&stopped), "{stopped} nodes met the full disk");
}

/// `CRASH_SEEDS=100..200 cargo xtask test --test it -- --ignored more_seeds --nocapture`
#[test]
#[ignore = "takes minutes: `cargo xtask ci seeds` runs it"]
fn more_seeds() {
    let seeds = std::env::var("CRASH_SEEDS").unwrap_or_else(|_| "100..600".into());
    let (start, end) = seeds.split_once("..").expect("CRASH_SEEDS=A..B");
    for seed in start.parse().expect("a number")..end.parse::<u64>().expect("a number") {
        let mut random = Random::new(seed);
        let model = Model::new(entries(seed, 20 + random.below(60)));
        let form = random.one_of([Form::Frames, Form::Background, Form::Steps]);
        let script = Checkpoints { form, readers: random.below(4) as usize, every: 3 + random.below(12) };
        for _ in 0..8 {
            let mode = if random.chance(1, 2) { PowerFailure::DropAll } else { PowerFailure::Random };
            let interruption = match random.below(4) {
                0 => Interruption::Killed(mode),
                1 => Interruption::Fails(Counted::Changes, Error::Io, mode),
                _ => Interruption::Power(mode),
            };
            survives(&model, &script, seed, random.below(model.last() * 25), interruption);
        }
    }
}
