//! Tasks that work only on the leader wait for a change of role. They must wake for an election, and not for a write.

use std::collections::BTreeMap;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use rqlite::world::Disk;
use sim::world::disk::SimDisk;
use tokio::time::timeout;

use crate::single_store::{DATA, PLENTY, SingleStore, process};

const LONG: Duration = Duration::from_secs(60);

#[test]
fn an_election_ends_the_waits_and_a_write_does_not() {
    process(async {
        let disk = SimDisk::new(1);
        disk.create_dir(Path::new(DATA)).unwrap();
        let served = SingleStore::start(disk, PLENTY).await;
        let store = &served.store;
        let mut leadership = pin!(store.wait_for_leadership());
        let mut change = pin!(store.wait_for_role_change());
        assert!(timeout(LONG, &mut leadership).await.is_err());
        assert!(timeout(LONG, &mut change).await.is_err());

        store.members().bootstrap(BTreeMap::from([store.members().node()])).await.unwrap();
        timeout(LONG, leadership).await.unwrap();
        assert!(store.is_leader());
        timeout(LONG, change).await.unwrap();

        let mut change = pin!(store.wait_for_role_change());
        assert!(timeout(LONG, &mut change).await.is_err());
        served.execute("CREATE TABLE t(a)").await;
        assert!(timeout(LONG, &mut change).await.is_err());

        // After Raft has stopped, a loop around either wait must not spin.
        store.close().await;
        timeout(LONG, change).await.unwrap();
        assert!(timeout(LONG, store.wait_for_role_change()).await.is_err());
        assert!(timeout(LONG, store.wait_for_leadership()).await.is_err());
    });
}
