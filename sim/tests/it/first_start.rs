//! Interrupts the first start of a node at each change to the disk. The next start must continue from whatever it
//! finds. It must not refuse the directory as corrupt, or as belonging to another program or node.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use rqlite::config::{self, Outcome};
use rqlite::data_dir::{DataDir, unused};
use rqlite::db::database::{Database, Paths};
use rqlite::raft::log::Log;
use rqlite::world::{World, os};
use sim::world::disk::{Counted, Error, Failure, PowerFailure};
use tokio::time::sleep;

use crate::node_state::{DATA, Host};
use crate::script::{self};

/// Does what a first start does before Raft runs, in the same order.
fn start(host: &Host, id: &str) -> Result<(), String> {
    let world = World { disk: Arc::new(host.disk.clone()), ..os::world() };
    let data = Path::new(DATA);
    let Outcome::Run(config) = config::parse(&["-node-id", id, DATA].map(String::from), data) else { unreachable!() };
    unused::renew(&world, &config).map_err(|error| error.to_string())?;
    let mut directory = DataDir::open(&world, data, id).map_err(|error| error.to_string())?;
    Log::open(&world, &data.join("raft"), Default::default(), |_| {}).map_err(|error| error.to_string())?;
    Database::open(&world, &Paths::new(data)).map_err(|error| error.to_string())?;
    directory.complete(&world).map_err(|error| error.to_string())
}

#[test]
fn every_interruption_of_a_first_start_starts_again() {
    interrupt_everywhere(|_| ());
}

#[test]
fn every_interruption_of_a_change_of_id_starts_again() {
    interrupt_everywhere(|host| start(host, "2").unwrap());
}

fn interrupt_everywhere(prepare: fn(&Host)) {
    for error in [Error::PowerCut, Error::Io, Error::NoSpace] {
        // `None`: the process ends, but the power stays on.
        for power in [Some(PowerFailure::DropAll), Some(PowerFailure::Random), None] {
            for nth in 0.. {
                let host = Host::new(nth);
                prepare(&host);
                host.disk.arm(Failure { counted: Counted::Changes, path: String::new(), after: nth, error });
                let first = start(&host, "1");
                let is_over = host.disk.disarm() > 0;
                match power {
                    Some(power) => host.disk.power_fail(power),
                    None => host.disk.kill(),
                }
                let case = format!("{error:?} at change {nth} ({first:?}), then {power:?}");
                assert_eq!(start(&host, "1"), Ok(()), "{case}");
                host.disk.power_fail(PowerFailure::DropAll);
                assert_eq!(start(&host, "1"), Ok(()), "{case}, then the power failed");
                if is_over {
                    assert!(nth > 20, "a first start has only {nth} changes");
                    break;
                }
            }
        }
    }
}

/// `-fk` takes effect only once the first leader has committed an entry with this setting. The node must not report
/// that it is ready before that.
#[test]
fn a_new_cluster_is_ready_only_with_its_settings() {
    script::machines(["n1"], |[mut node]| async move {
        node.flags = &["-fk"];
        node.disk.set_slowness(Duration::from_millis(100));
        node.start().await;
        while node.call(Method::GET, "/readyz", "").await.is_err() {
            sleep(Duration::from_millis(1)).await;
        }
        let answer = node.call(Method::GET, "/db/query?q=PRAGMA+foreign_keys", "").await.unwrap();
        assert_eq!(answer["results"][0]["values"][0][0], 1);
    });
}

/// The node may stop at once, because it has no database that could be repaired. Its next start makes a new one.
#[test]
fn a_first_start_whose_write_is_misdirected_starts_again() {
    for after in 0..4 {
        script::machines(["n1", "n2"], move |mut nodes| async move {
            script::form(&mut nodes[..1]).await;
            let [first, joiner] = &mut nodes;
            joiner.disk.misdirect(Path::new("/data/db/"), after);
            joiner.join(first).await;
            sleep(Duration::from_secs(1)).await;
            assert!(joiner.disk.has_rotted(), "write {after}");
            joiner.join(first).await;
            joiner.wait_for_values(&[1]).await;
        });
    }
}
