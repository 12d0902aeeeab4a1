//! The command line of a node, and the files that it names.

use std::path::Path;

use rqlite::config::{self, Config};
use rqlite::world::Disk;
use rqlite::world::disk::replace_small;
use serde_json::json;

use super::{DATA, Machine};
use crate::clients::http::{HTTP_PORT, USER};
use crate::cluster::{endpoint, object_store};
use crate::plan::options::Origin;
use crate::plan::settings::{ONLY_FOR_REPLICAS, USERS};

/// The flags for TLS between nodes, with their files. All nodes share one certificate. Its signatures always have the
/// same length, so that a run can be repeated.
const TLS: [(&str, &str, &[u8]); 3] = [
    ("-node-cert", "/node.crt", include_bytes!("../../../../fixtures/tls/node.crt")),
    ("-node-key", "/node.key", include_bytes!("../../../../fixtures/tls/node.key")),
    ("-node-ca-cert", "/ca.crt", include_bytes!("../../../../fixtures/tls/node.crt")),
];

const CHANGES: &str = "/cdc.json";

impl Machine {
    /// Creates the data directory, and the files that the command line names. They are durable, because the root
    /// directory is synced.
    pub fn prepare_disk(&self) {
        let options = &self.options;
        let disk = &self.disk;
        let write = |path: &str, content: &[u8]| replace_small(disk, Path::new(path), content).expect("it is new");
        disk.create_dir(Path::new(DATA)).expect("a new disk doesn't fail");
        if let Some(storage) = &options.storage {
            // An operator sets `adopt` for the successor. Inherited from the predecessor, it would do nothing.
            let mut storage = *storage;
            storage.adopts &= options.disaster.is_none();
            object_store::configure(&storage, disk);
        }
        if options.cluster.is_encrypted {
            TLS.iter().for_each(|(_, file, content)| write(file, content));
        }
        if options.has_flag("-auth") {
            write(USERS, json!([{"username": USER.0, "password": USER.1, "perms": ["all"]}]).to_string().as_bytes());
        }
        if options.delivers_changes {
            let settings = options.delivery.iter().map(|(key, value)| format!(r#", "{key}": {value}"#));
            write(
                CHANGES,
                format!(r#"{{"endpoint": "{}"{}}}"#, endpoint::URL, settings.collect::<String>()).as_bytes(),
            );
        }
        disk.sync_dir(Path::new("/")).expect("a new disk doesn't fail");
    }

    pub(super) fn config(&self) -> Config {
        let options = &self.options;
        let node = self.options.node;
        let raft_addr = self.raft_addr();
        let raft_port = raft_addr.rsplit_once(':').expect("a Raft address has a port").1;
        let id = self.state().copied.clone().unwrap_or_else(|| self.name.clone());
        let mut arguments = vec![
            format!("-node-id={id}"),
            format!("-http-addr=0.0.0.0:{HTTP_PORT}"),
            format!("-http-adv-addr={}:{HTTP_PORT}", self.name),
            format!("-raft-addr=0.0.0.0:{raft_port}"),
            format!("-raft-adv-addr={raft_addr}"),
            format!("-raft-snap={}", node.snapshot_entries),
            format!("-raft-snap-wal-size={}", node.snapshot_wal_bytes),
            format!("-raft-snap-int={}ms", node.snapshot_interval_ms),
        ];
        let is_meant =
            |flag: &&&str| id.starts_with('r') || !ONLY_FOR_REPLICAS.iter().any(|only| flag.starts_with(only));
        arguments.extend(node.flags.iter().filter(is_meant).map(ToString::to_string));
        arguments.extend(options.cluster.arguments(&id, |name| self.shared.raft_addr(name)));
        let joins = self.state().joins.clone();
        arguments.extend(joins.iter().flat_map(|all| [format!("-join={all}"), "-join-attempts=100000".into()]));
        arguments.extend(options.has_flag("-auth").then(|| format!("-join-as={}", USER.0)));
        arguments.extend(
            options
                .storage
                .filter(|_| !options.has_flag("-follow"))
                .map(|_| format!("-auto-backup={}", object_store::CONFIG)),
        );
        let restores =
            options.origin == Origin::Store && (options.cluster.is_first(&id) || options.cluster.is_neighbour);
        arguments.extend((restores && joins.is_none()).then(|| format!("-auto-restore={}", object_store::CONFIG)));
        if options.delivers_changes && id.starts_with('n') {
            arguments
                .push(format!("-cdc-config={}", if options.delivery.is_empty() { endpoint::URL } else { CHANGES }));
        }
        if options.cluster.is_encrypted {
            arguments.extend(TLS.map(|(flag, file, _)| format!("{flag}={file}")));
            arguments.extend(["-node-verify-client", "-node-verify-server-name=node"].map(String::from));
        }
        arguments.push(DATA.into());
        match config::parse(&arguments, Path::new("/")) {
            config::Outcome::Run(mut config) => {
                config.snapshot.away_after = options.away_after;
                *config
            }
            other => panic!("the simulation's command line is wrong: {other:?}"),
        }
    }
}
