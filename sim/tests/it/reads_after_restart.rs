//! A node that is alone in its cluster commits its whole log when it starts. Clients may have seen all of these entries
//! before the restart, but the commit index on the disk may be older. The node therefore refuses reads until it has
//! applied the whole log (`docs/design/hazards.md#h22`).

use std::time::Duration;

use rqlite::store::Error;
use sim::world::disk::PowerFailure;

use crate::single_store::{SingleStore, process};

const SPOOL: u64 = 1 << 20;

#[test]
fn nothing_older_is_shown_than_before_the_restart() {
    const COUNT: &str = "SELECT count(*) FROM t";
    let disk = process(async {
        let served = SingleStore::new(SPOOL).await;
        served.insert(1).await;
        served.insert(1).await;
        assert_eq!(served.read(COUNT).await.first, Some(2));
        served.disk
    });
    // The commit index that includes the last write isn't on the disk yet: it is synced with the next write.
    disk.power_fail(PowerFailure::DropAll);
    process(async {
        let served = SingleStore::start(disk, SPOOL).await;
        assert!(matches!(served.query_within(&[COUNT], Duration::ZERO).await, Err(Error::NotReady)));
        served.store.members().campaign_if_alone().await.unwrap();
        served.wait_for("what was committed", || served.store.is_ready()).await;
        assert_eq!(served.read(COUNT).await.first, Some(2));
    });
}
