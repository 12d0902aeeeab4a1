//! A long read or a backup keeps a checkpoint from completing.

use rqlite::db::connection::Connection;
use rqlite::db::value::StatementResult;
use rqlite::raft::machine::{Checkpoint, DiskSpace, Response};

use super::workload::write;
use crate::node_state::{Host, IndexBounds, Model, Node, PinnedRead};

/// While a reader is open, a checkpoint copies only the frames that this reader can see. The main file then holds
/// neither the state of the last checkpoint nor the current state, so it must not be sent as a snapshot.
#[test]
fn no_snapshot_comes_from_half_a_checkpoint() {
    let sqls = ["CREATE TABLE a(x)", "CREATE TABLE b(x)", "INSERT INTO a VALUES(1)", "INSERT INTO b VALUES(1)"];
    let model = Model::new((1..).zip(sqls).map(|(index, sql)| write(index, sql)).collect());
    let host = Host::new(1);
    let mut node = host.start().expect("the disk doesn't fail");
    let apply = |node: &mut Node| node.apply(&model, &mut IndexBounds::default()).expect("the disk doesn't fail");
    // Returns the index of the snapshot, if the node offers one.
    let snapshot = |node: &mut Node| {
        let (pin, applied) = node.machine.pin_last_checkpoint().expect("the disk doesn't fail")?;
        let index = applied.last_applied.expect("a snapshot has an index").index;
        model.check_pin(&host, PinnedRead { index, pin, first: Ok(Vec::new()) });
        Some(index)
    };
    apply(&mut node);
    apply(&mut node);
    assert_eq!(node.machine.checkpoint(), Ok(Checkpoint::Clean(Some(2))));
    apply(&mut node);
    let reader = long_read(&node);
    apply(&mut node);
    assert_eq!(snapshot(&mut node), Some(2));

    assert_eq!(node.machine.checkpoint(), Ok(Checkpoint::Busy));
    assert_eq!(snapshot(&mut node), None);
    let background = node.machine.begin_background().expect("the disk doesn't fail").expect("something is left");
    assert_eq!(snapshot(&mut node), None);
    background.copy().expect("the disk doesn't fail");
    drop(background);
    assert_eq!(snapshot(&mut node), None);

    drop(reader);
    assert_eq!(node.machine.checkpoint(), Ok(Checkpoint::Clean(Some(4))));
    assert_eq!(snapshot(&mut node), Some(4));
}

/// The database stays small, but each entry adds a megabyte to the WAL. Without a checkpoint, these entries together
/// would need more space than the disk has.
#[test]
fn entries_wait_for_the_checkpoint_instead_of_filling_the_disk() {
    let host = Host::new(1);
    let mut node = host.start().expect("the disk doesn't fail");
    node.machine.apply(write(1, "CREATE TABLE t AS SELECT 1 AS b"), true).expect("the disk doesn't fail");
    let mut blocker = Some(long_read(&node));
    host.disk.set_capacity(Some(host.disk.used() + (14 << 20)));
    for index in 2..20 {
        let update = write(index, &format!("UPDATE t SET b = zeroblob(1000000 + {index})"));
        let response = node.machine.apply(update, true).expect("there is space for the entry");
        let Response::Executed(executed) = response else { panic!("{response:?}") };
        assert!(matches!(executed.results[..], [StatementResult::Write { .. }]), "{executed:?}");
        while node.machine.ensure_disk_space().expect("there is space for a checkpoint") == DiskSpace::None {
            assert!(blocker.take().is_some(), "entries wait, although nothing is in the way");
        }
    }
    assert!(blocker.is_none(), "no entry had to wait");
}

/// Returns a reader that sees the present state until it is dropped.
fn long_read(node: &Node) -> Connection {
    let reader = node.reader();
    reader
        .inspect(|raw| raw.execute_batch("BEGIN; SELECT count(*) FROM sqlite_schema"))
        .expect("the disk doesn't fail");
    reader
}
