//! Nodes are restarted with another version of the program, or with other extensions. The operator can return to the
//! old version or extensions for as long as that may be needed to keep all members and all writes.

use std::time::Duration;

use hyper::Method;
use rqlite::format_version::{LATEST, OLDEST};
use tokio::time::sleep;

use crate::script::{self, form};
use sim::plan::options::Version;

/// The leader checks the versions of the members several times within this time.
const VERSION_CHECKS: Duration = Duration::from_secs(3);

/// The last old member is a voter or a read replica. At first it is down, so that no running node has heard of it.
#[test]
fn the_format_version_rises_only_when_every_member_knows_it() {
    const OLD: Version = Version { format: OLDEST, ..Version::CURRENT };
    script::machines(["n1", "n2", "n3", "r1"], |mut nodes| async move {
        for node in &mut nodes {
            node.version = OLD;
        }
        form(&mut nodes).await;
        let mut values = vec![1];
        for old in [2, 3] {
            for node in &nodes {
                node.kill().await;
            }
            for (at, node) in nodes.iter_mut().enumerate() {
                node.version = if at == old { OLD } else { Version::CURRENT };
                if at != old {
                    node.start().await;
                }
            }
            nodes[0].insert(old as u64).await;
            values.push(old as u64);
            sleep(VERSION_CHECKS).await;
            assert_eq!(nodes[0].status("store.level").await, OLD.format, "{} is down", nodes[old].name());

            nodes[old].start().await;
            nodes[old].wait_for_values(&values).await;
            sleep(VERSION_CHECKS).await;
            assert_eq!(nodes[0].status("store.level").await, OLD.format, "{} is running", nodes[old].name());
        }

        nodes[3].version = Version::CURRENT;
        nodes[3].start().await;
        nodes[3].wait_for_values(&values).await;
        sleep(VERSION_CHECKS).await;
        assert_eq!(nodes[0].status("store.level").await, LATEST);
    });
}

/// Acknowledged writes in the log may call a function of the extensions. If the node replayed them without that
/// function, they would fail, and be lost.
#[test]
fn a_log_waits_for_its_extensions_however_long_it_takes() {
    script::machines(["n1"], |[mut node]| async move {
        node.version.extensions = Some(1);
        node.start().await;
        node.insert(1).await;
        for extensions in [None, Some(2)] {
            node.version.extensions = extensions;
            node.start().await;
            // This is longer than a leader waits for any other node.
            sleep(Duration::from_secs(330)).await;
            assert_eq!(node.status("store.raft.state").await, "Leader");
            let answer = node.call(Method::POST, "/db/execute", r#"["INSERT INTO t VALUES (9)"]"#).await;
            assert!(answer.is_err(), "the node has applied its log with the extensions {extensions:?}");
        }
        node.version.extensions = Some(1);
        node.start().await;
        node.insert(2).await;
        node.wait_for_values(&[1, 2]).await;
    });
}
