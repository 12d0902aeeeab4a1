//! Interrupts a small checkpoint of each kind at each disk operation in turn, while change data capture records the
//! changes of rows.

use rqlite::db::changes::Change;
use rqlite::db::command::{Capture, Kind};
use rqlite::db::database::Fault;
use rqlite::raft::machine::{Progress, Step};
use rqlite::world::Open;
use sim::world::disk::{Counted, Error, Failure, PowerFailure, SimDisk};

use super::workload::{of, write};
use crate::node_state::{Host, Model, Node, entry};

/// A starting node completes a checkpoint that has begun, and doesn't replay the entries in that checkpoint. The
/// changes that these entries have captured must therefore be durable before the checkpoint begins.
#[test]
fn a_power_failure_loses_no_recorded_change() {
    type Checkpoint = fn(&mut Node) -> Result<(), Fault>;
    let checkpoints: [Checkpoint; 3] = [|node| node.machine.checkpoint().map(drop), in_the_background, with_a_long_wal];
    for checkpoint in checkpoints {
        at_every_operation(checkpoint, |disk| disk.power_fail(PowerFailure::DropAll));
    }
}

/// After a checkpoint, SQLite reuses a long WAL by overwriting it from the beginning. That is safe only once a restart
/// no longer needs the WAL's old content.
#[test]
fn a_killed_node_starts_although_its_long_wal_is_used_again() {
    at_every_operation(with_a_long_wal, SimDisk::kill);
}

fn in_the_background(node: &mut Node) -> Result<(), Fault> {
    let background = node.machine.begin_background()?.expect("there is something to copy");
    background.copy()?;
    node.machine.end_background(background).map(drop)
}

/// Makes a checkpoint after extending the WAL's file to the length that a large write would leave.
fn with_a_long_wal(node: &mut Node) -> Result<(), Fault> {
    let wal = node.world.disk.open(&node.paths.wal(1), Open::Write);
    wal.and_then(|wal| wal.set_len(64 << 20)).map_err(Fault::io("lengthening the WAL"))?;
    let mut progress = Progress::default();
    assert!(matches!(node.machine.continue_checkpoint(&mut progress)?, Step::Done(_)));
    assert!(progress.leaves_long_wal);
    Ok(())
}

/// Interrupts `checkpoint` at each disk operation in turn, and then calls `end` to end the process. The node must start
/// again, and have all rows and all captured changes.
fn at_every_operation(checkpoint: fn(&mut Node) -> Result<(), Fault>, end: fn(&SimDisk)) {
    let model = Model::new(vec![
        entry(1, Some(of(1, 1, Kind::Capture(Capture { on: true })))),
        write(2, "CREATE TABLE t(a)"),
        write(3, "INSERT INTO t VALUES(1), (2)"),
    ]);
    for nth in 0.. {
        let host = Host::new(1);
        let mut node = host.start_at(&model, model.last());
        let recorded = changes(&node);
        assert!(!recorded.is_empty());
        host.disk.arm(Failure { counted: Counted::Changes, path: String::new(), after: nth, error: Error::PowerCut });
        let ended = checkpoint(&mut node);
        let is_last = host.disk.disarm() > 0;
        host.disk.cut();
        drop(node);
        end(&host.disk);

        let node = host.start_at(&model, model.last());
        model.check(&host, &node);
        assert_eq!(changes(&node), recorded, "after operation {nth}");
        if is_last {
            assert_eq!(ended, Ok(()));
            assert!(nth > 5, "only {nth} operations: too few for a checkpoint");
            break;
        }
    }
}

fn changes(node: &Node) -> Vec<Change> {
    let mut reader = node.machine.changes().expect("changes are recorded");
    let mut position = reader.find(0).expect("the changes can be read");
    std::iter::from_fn(|| reader.next(&mut position).expect("the changes can be read")).collect()
}
