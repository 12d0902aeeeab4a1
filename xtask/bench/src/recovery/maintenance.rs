//! A load, large writes, `VACUUM`, a backup and a join, and the longest wait of a client that writes meanwhile. Also
//! the undo of one row from the recent past.

use std::io;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::ensure;
use harness::node::Node;

use super::cost::Cost;
use super::{line, prepare_to_join, wait_until_ready};
use crate::measure::timed;
use crate::node::{self, download, post, post_file, write};

/// Pause between the client's writes.
const WRITE_PAUSE: Duration = Duration::from_millis(10);

/// How long the node is observed after a large statement. The statement itself always blocks other writes.
const SETTLE_TIME: Duration = Duration::from_secs(15);

/// Measures a node in `directory` with the database `source`, which has `rows` orders.
pub fn measure(directory: &Path, source: &Path, rows: u64) -> anyhow::Result<()> {
    let node = node::start(&directory.join("leader"), &[]);
    write(&node, "CREATE TABLE written(n)")?;
    under_writes(&node, "load", || {
        let answer = post_file(&node, "/db/load", source)?;
        ensure!(answer == r#"{"results":[]}"#, "load: {answer}");
        Ok(())
    })?;

    println!("  undo of one row from the recent past");
    let index = write(&node, "UPDATE orders SET note = 'wrong' WHERE id = 7")?;
    Cost::of(&node, || post(&node, &format!("/db/restore?write={index}"), ""))?.print_time_and_memory();

    for (what, sql) in [("an UPDATE", "UPDATE orders SET cents = cents + 1"), ("a DELETE", "DELETE FROM orders")] {
        write(&node, &format!("{sql} WHERE id <= {}", rows / 10))?;
        under_writes(&node, &format!("the time after {what} of a tenth of the rows"), || {
            sleep(SETTLE_TIME);
            Ok(())
        })?;
    }
    under_writes(&node, "VACUUM", || write(&node, "VACUUM"))?;
    under_writes(&node, "compressed backup", || {
        Ok(io::copy(&mut download(&node, "/db/backup?compress")?, &mut io::sink())?)
    })?;
    under_writes(&node, "the leader during a join", || {
        let mut replica = prepare_to_join(&node, &directory.join("replica"));
        // The cluster keeps its quorum when a read replica is killed.
        replica.add_flags(&["-raft-non-voter"]);
        replica.spawn();
        wait_until_ready(&replica)
    })
}

/// Does `work` while a client writes steadily, and prints what the node has used and the client's longest wait.
fn under_writes<R>(node: &Node, what: &str, work: impl FnOnce() -> anyhow::Result<R>) -> anyhow::Result<()> {
    println!("  {what}, under writes");
    let (cost, longest_wait) = thread::scope(|scope| {
        let (working, ended) = mpsc::channel::<()>();
        let client = scope.spawn(move || {
            let mut longest = Duration::ZERO;
            while ended.recv_timeout(WRITE_PAUSE) == Err(RecvTimeoutError::Timeout) {
                longest = longest.max(timed(|| write(node, "INSERT INTO written VALUES(1)"))?);
            }
            anyhow::Ok(longest)
        });
        let cost = Cost::of(node, work);
        drop(working);
        (cost, client.join().expect("the client doesn't panic"))
    });
    cost?.print_time_and_memory();
    line("longest wait of the writer, s", longest_wait?.as_secs_f64(), Some(0.1));
    Ok(())
}
