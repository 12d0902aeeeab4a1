//! An fsync fails in a background step of a checkpoint, and nobody looks at that step's result.

use std::time::Duration;

use rqlite::db::backup::Format;
use rqlite::raft::machine::{Progress, Step};
use sim::world::disk::{Counted, Error, Failure};
use tokio::time::timeout;

use super::workload::write;
use crate::node_state::{Host, Model};
use crate::single_store::{PLENTY, SingleStore, process};

fn next_sync_of_the_database() -> Failure {
    Failure { counted: Counted::Syncs, path: ".sqlite".into(), after: 0, error: Error::Io }
}

/// The second fsync would succeed, and `db.state` would then rely on frames that aren't on the disk.
#[test]
fn no_checkpoint_follows_a_failed_sync_on_another_lane() {
    let model = Model::new(vec![write(1, "CREATE TABLE t AS SELECT zeroblob(2000000)")]);
    let host = Host::new(1);
    let mut node = host.start_at(&model, 1);
    let Ok(Step::Sync(wal)) = node.machine.continue_checkpoint(&mut Progress::default()) else { panic!("no sync") };
    host.disk.arm(next_sync_of_the_database());
    let failure = wal.sync().unwrap_err();

    assert_eq!(node.machine.checkpoint().map_err(|fault| fault.0), Err(format!("checkpoint: {failure}")));
}

/// The checkpoint of a backup first syncs the WAL, and then copies it. The client hangs up during one of these steps.
#[test]
fn a_failed_sync_stops_the_node_although_its_backup_was_cancelled() {
    const STEP: Duration = Duration::from_secs(1);
    for steps_done in 0..2 {
        process(async {
            let served = SingleStore::new(PLENTY).await;
            served.insert(2000).await;
            served.disk.slow_down("checkpoint", STEP);
            let backup = timeout(steps_done * STEP + STEP / 2, served.try_backup(Format::Binary)).await;
            assert!(backup.is_err(), "the backup has not waited for its checkpoint");
            served.disk.arm(next_sync_of_the_database());

            let why = timeout(2 * STEP, served.store.failed()).await;
            assert!(!served.disk.is_armed(), "step {steps_done} has synced nothing");
            assert!(why.as_ref().is_ok_and(|why| why.contains("Input/output error")), "step {steps_done}: {why:?}");
        });
    }
}
