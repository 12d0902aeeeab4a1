//! Captured changes are kept until they are delivered, even if there is little disk space for them, and even if the
//! leader loses its quorum.

use std::sync::Arc;
use std::time::Duration;

use rqlite::db::changes::{Change, Queue};
use rqlite::world::Disk;
use sim::world::disk::SimDisk;
use tokio::time::sleep;

use crate::script::{self, execute, get, hand_over};

const MIB: u64 = 1 << 20;

/// Records and commits a change of about this size. Returns how many older changes were evicted to make room for it.
fn commit(queue: &mut Queue, bytes: u64) -> u64 {
    queue.push(Change { index: queue.next() + 1, table: "x".repeat(bytes as usize), ..Change::default() }).unwrap();
    let removed = [queue.publish().unwrap(), queue.evict_oldest().unwrap()].concat();
    // A removed file takes up space until it is closed, which happens at the next checkpoint.
    queue.sync().unwrap();
    removed.iter().map(|removed| removed.changes).sum()
}

fn open(disk_bytes: u64, most: u64) -> (SimDisk, Queue) {
    let disk = SimDisk::new(0);
    disk.set_capacity(Some(disk_bytes));
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    (disk, Queue::open(&shared, "/data/cdc".into(), 0, most).unwrap())
}

#[test]
fn the_last_8_mib_are_kept_wherever_a_file_ends() {
    for (disk_bytes, most) in [(60 * MIB, u64::MAX), (1_000 * MIB, MIB)] {
        let (disk, mut queue) = open(disk_bytes, most);
        let mut removed = 0;
        for recorded in 1..=20 {
            removed += commit(&mut queue, MIB);
            assert!(recorded - removed >= recorded.min(8), "{removed} of {recorded} were removed");
            assert!(disk.used() < 17 * MIB, "{} bytes after {recorded} changes", disk.used());
            let mut reader = queue.reader();
            let mut position = reader.find(0).unwrap();
            assert_eq!(reader.next(&mut position).unwrap().unwrap().number, removed);
        }
    }
}

#[test]
fn one_huge_change_does_not_keep_the_disk_full() {
    let (disk, mut queue) = open(60 * MIB, u64::MAX);
    assert_eq!(commit(&mut queue, 30 * MIB), 1);
    assert!(disk.used() < MIB);
}

/// Nobody listens at the CDC endpoint. The leader loses its quorum in the pause between two delivery attempts, and
/// regains it in the same term or a later one. The change must still count as undelivered.
#[test]
fn a_lost_quorum_delivers_nothing() {
    script::cluster(1, &["n1", "n2"], &["-cdc-config=http://n1:9/changes"], async |[mut node, _], _| {
        while get(&mut node, "/status?key=store.cdc.enabled").await != true {}
        let write = r#"["CREATE TABLE IF NOT EXISTS t(a PRIMARY KEY)", "INSERT OR IGNORE INTO t VALUES(1)"]"#;
        execute(&mut node, write).await;
        for tenths in 5..20 {
            hand_over(&mut node, "n1").await;
            sleep(Duration::from_secs(2)).await;
            turmoil::hold("n1", "n2");
            sleep(Duration::from_millis(tenths * 100)).await;
            turmoil::release("n1", "n2");
            hand_over(&mut node, "n1").await;
            assert_eq!(get(&mut node, "/status?key=cdc.fifo.length").await, 1, "after {tenths} tenths of a second");
        }
    });
}
