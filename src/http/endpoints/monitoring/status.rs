//! GET /status: the state of this node, in the same structure as rqlite's. Keys that don't apply to this server are
//! left out.
//!
//! Source: `docs/reference/server.md`.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use crate::api::{Call, Failure, Params, Response};
use crate::health;
use crate::requests::params::{AnyNode, Layout, parameters};
use crate::responses::response;
use crate::state::Api;
use rqlite_base::go;
use rqlite_base::go::json_writer::Json;
use rqlite_base::go::time::rfc3339;
use rqlite_base::secret::hide_passwords;
use rqlite_base::version;
use rqlite_base::world::host::Interface;
use rqlite_cluster::discovery::Discovery;
use rqlite_db::extensions;
use rqlite_net::tls;
use rqlite_peer::client::IDLE_CONNECTIONS_MAX;
use rqlite_store::Store;

/// Objects under these keys keep the order of their fields; all other objects are sorted by key.
const ORDERED: &[&str] = &["interfaces", "nodes", "config", "bolt", "conn_pool_stats"];

parameters! {
    pub(crate) struct Status {
        /// The part of the response to return, such as `store.raft`.
        key: Option<String>,
        layout: Layout,
        _node: AnyNode,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Status>) -> Result<Response, Failure> {
    // A request for `health` alone skips the rest of the tree. Building the rest waits for a reader, and the health is
    // needed most when all readers are busy.
    let is_health = params.key.as_deref().is_some_and(|key| key.split('.').next() == Some("health"));
    let tree = if is_health {
        without_passwords(json!({"health": health::judge(&call.api).status()}))
    } else {
        tree(&call.api).await
    };
    let (tree, pretty) = match &params.key {
        None => (tree, params.layout.pretty),
        // Quirk: as in rqlite, a part of the tree is never pretty, and all its objects are sorted.
        Some(key) => (sorted(part(tree, key), &[]), false),
    };
    let mut json = Json::new(pretty);
    json.value(&tree);
    Ok(response::ok(response::JSON, json.take()))
}

async fn tree(api: &Api) -> Value {
    let facts = api.world.host.facts();
    let config = &api.config;
    let now = api.world.clock.now();
    let mut tree = json!({
        "build": {
            "build_time": "unknown",
            "commit": version::COMMIT,
            "compiler_command": "unknown",
            "compiler_toolchain": "rustc",
            "release": version::RELEASE,
            "version": version::RQLITE_VERSION,
        },
        "health": health::judge(api).status(),
        "http": {
            "auth": if api.auth.is_on() { "enabled" } else { "disabled" },
            "bind_addr": api.bound,
            "cluster": {"local_node_addr": config.raft_adv, "timeout": duration(config.connect_timeout)},
            "queue": {"_default": {
                "batch_size": config.write_queue.batch_size,
                "max_size": config.write_queue.capacity,
                "sequence_number": api.open.get().map_or(0, |open| open.queue.written()),
                "timeout": duration(config.write_queue.timeout),
            }},
            "tls": tls_status(config.http_tls.as_ref()),
        },
        "node": {
            "current_time": rfc3339(Some(now)),
            "start_time": rfc3339(Some(api.started)),
            "uptime": duration(now.since(api.started)),
        },
        "os": {
            "executable": facts.executable,
            "hostname": facts.hostname,
            "page_size": facts.page_size,
            "pid": facts.pid,
            "ppid": facts.parent_pid,
        },
        "runtime": {
            "GOARCH": version::arch(),
            "GOMAXPROCS": facts.cpus,
            "GOOS": version::os(),
            "kubernetes_hint": facts.in_kubernetes,
            "num_cpu": facts.cpus,
            "num_goroutine": facts.threads,
            "version": format!("rust{}", version::RUST),
        },
        "store": {"open": false},
    });
    if let Some(origin) = &config.http_allow_origin {
        tree["http"]["allow_origin"] = json!(origin);
    }
    let pools: Map<String, Value> = api.open.get().map(|open| pools(&open.cluster.idle())).unwrap_or_default();
    if !pools.is_empty() {
        tree["http"]["cluster"]["conn_pool_stats"] = pools.into();
    }
    if let Some(discovery) = api.discovery.as_ref().and_then(Discovery::status) {
        tree["disco"] = discovery;
    }
    if let Some(otlp) = &config.otlp {
        tree["otlp_metrics"] = json!({"endpoint": otlp.endpoint, "interval": duration(otlp.interval)});
    }
    if let Some(at) = *api.last_backup.lock() {
        tree["last_backup_time"] = json!(rfc3339(Some(at)));
    }
    if let Some(standby) = api.standby() {
        tree["standby"] = standby.status();
    }
    if let Some(backups) = api.backups() {
        tree["auto_backups"] = backups.status();
    }
    if let Some(cdc) = api.open.get().and_then(|open| open.cdc.as_ref()) {
        tree["cdc"] = cdc.status();
    }
    if let Some(store) = api.store() {
        tree["cluster"] = json!({"addr": config.raft_adv, "api_addr": config.http_adv, "https": config.http_tls.is_some().to_string()});
        tree["extensions"] =
            json!({"dir": config.data_dir.join("extensions").display().to_string(), "names": extensions::names()});
        // `handlers` lists the possible values of the first byte of a connection between nodes. That byte says what the
        // connection is for.
        let tls = if config.node_tls.is_some() { "enabled" } else { "disabled" };
        tree["mux"] = json!({"addr": config.raft_adv, "handlers": "\u{1}\u{2}", "timeout": "30s", "tls": tls});
        tree["network"] = json!({"interfaces": interfaces(&facts.interfaces)});
        tree["store"] = store_status(api, store).await;
    }
    sorted(without_passwords(tree), ORDERED)
}

/// Hides the passwords in all URLs in the tree. Error messages about other servers may contain such URLs.
fn without_passwords(tree: Value) -> Value {
    match tree {
        Value::Object(fields) => {
            fields.into_iter().map(|(key, value)| (key, without_passwords(value))).collect::<Map<_, _>>().into()
        }
        Value::Array(items) => items.into_iter().map(without_passwords).collect(),
        Value::String(text) => hide_passwords(&text).into(),
        other => other,
    }
}

fn tls_status(options: Option<&tls::Options>) -> Value {
    let Some(options) = options else { return json!({"enabled": "false"}) };
    json!({
        "enabled": "true",
        "client_auth": if options.verify_client { "RequireAndVerifyClientCert" } else { "NoClientCert" },
        "cert_file": options.certificate,
        "key_file": options.key,
        "ca_file": options.authorities.as_deref().unwrap_or_else(|| "".as_ref()),
        "next_protos": tls::PROTOCOLS,
    })
}

/// Returns the `store` part of the tree: what the store reports, and settings from the command line.
async fn store_status(api: &Api, store: &Store) -> Value {
    let config = &api.config;
    let mut tree = store.status().await;
    for (key, timeout) in [
        ("apply_timeout", config.raft.apply_timeout),
        ("commit_timeout", config.raft.commit_timeout),
        ("election_timeout", config.raft.election_timeout),
        ("heartbeat_timeout", config.raft.heartbeat_timeout),
        ("snapshot_interval", config.snapshot.interval),
        ("reap_timeout", config.reap.voters),
        ("reap_read_only_timeout", config.reap.others),
    ] {
        tree[key] = json!(duration(timeout));
    }
    tree["snapshot_threshold"] = json!(config.snapshot.entries);
    tree["trailing_logs"] = json!(config.snapshot.entries + config.snapshot.entries / 4);
    let nanos = |duration: std::time::Duration| json!(go::Duration::from_std(duration).as_nanos());
    tree["raft"]["config"] = json!({
        "LocalID": config.node_id,
        "HeartbeatTimeout": nanos(config.raft.heartbeat_timeout),
        "ElectionTimeout": nanos(config.raft.election_timeout),
        "LeaderLeaseTimeout": nanos(config.raft.leader_lease_timeout),
        "CommitTimeout": nanos(config.raft.commit_timeout),
        "SnapshotInterval": nanos(config.snapshot.interval),
        "SnapshotThreshold": config.snapshot.entries,
        "MaxAppendEntries": store.members().append_entries_max(),
        "ShutdownOnRemove": false,
        "LogLevel": config.log.raft_level,
        // The main database file is the snapshot, so a start has nothing to restore.
        "NoSnapshotRestoreOnStart": true,
    });
    tree
}

/// Returns the number of idle connections to each node. Connections in use aren't counted, nor are closed ones.
fn pools(idle: &BTreeMap<String, usize>) -> Map<String, Value> {
    let pool = |(address, idle): (&String, &usize)| {
        let shown = json!({
            "idle": idle,
            "idle_expired": 0,
            "max_open_connections": IDLE_CONNECTIONS_MAX,
            "open_connections": idle,
            "stale_discarded": 0,
        });
        (address.clone(), shown)
    };
    idle.iter().map(pool).collect()
}

fn interfaces(interfaces: &[Interface]) -> Map<String, Value> {
    let addresses = |interface: &Interface| -> Value {
        let addresses: Vec<_> = interface.addresses.iter().map(|address| json!({"address": address})).collect();
        if addresses.is_empty() { Value::Null } else { addresses.into() }
    };
    let interface = |interface: &Interface| {
        let shown = json!({
            "flags": interface.flags,
            "hardware_address": interface.hardware_address,
            "addresses": addresses(interface),
        });
        (interface.name.clone(), shown)
    };
    interfaces.iter().map(interface).collect()
}

fn duration(duration: std::time::Duration) -> String {
    go::Duration::from_std(duration).to_string()
}

/// Returns the part of the tree at a path such as `a.b.c`. A missing key gives an empty object. If the path reaches a
/// value that isn't an object, that value is returned, and the rest of the path is ignored.
fn part(tree: Value, key: &str) -> Value {
    key.split('.').fold(tree, |tree, key| match tree {
        Value::Object(mut fields) => fields.remove(key).unwrap_or_else(|| json!({})),
        other => other,
    })
}

/// Sorts all objects in the tree by key, except for those under the keys in `ordered`.
fn sorted(tree: Value, ordered: &[&str]) -> Value {
    match tree {
        Value::Object(fields) => {
            let mut fields: Vec<_> = fields.into_iter().collect();
            fields.sort_by(|(one, _), (other, _)| one.cmp(other));
            let field = |(key, value): (String, Value)| {
                let value = if ordered.contains(&key.as_str()) { value } else { sorted(value, ordered) };
                (key, value)
            };
            Value::Object(fields.into_iter().map(field).collect())
        }
        Value::Array(items) => items.into_iter().map(|item| sorted(item, ordered)).collect(),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{part, sorted};

    #[test]
    fn a_part_of_the_tree() {
        check("a.b", json!({"c": "x"}));
        check("a.b.c", json!("x"));
        check("a.b.c.d", json!("x"));
        check("a.nosuch.c", json!({}));
        check("", json!({}));

        #[track_caller]
        fn check(key: &str, want: Value) {
            assert_eq!(part(json!({"a": {"b": {"c": "x"}}}), key), want);
        }
    }

    #[test]
    fn keys_are_in_order_but_for_some() {
        let tree = json!({"b": {"z": 1, "a": 2}, "a": [{"d": 0, "c": 0}], "config": {"z": 1, "a": 2}});
        let want = r#"{"a":[{"c":0,"d":0}],"b":{"a":2,"z":1},"config":{"z":1,"a":2}}"#;
        assert_eq!(sorted(tree, &["config"]).to_string(), want);
    }
}
