//! Finds the addresses of other nodes.
//!
//! Source: `docs/reference/server.md`; rqlite-disco-clients `dns`, `dnssrv`.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};

use super::registry::{ConfigError, Leader, Registry};
use rqlite_base::encoding;
use rqlite_base::go;
use rqlite_base::go::json::parse;
use rqlite_base::secret::Secret;
use rqlite_base::world::disk::read_small;
use rqlite_base::world::{UnixTime, World};

/// Environment variable with a comma-separated list of `host:port`. If set, the list replaces the DNS look-up.
const HOSTS_VARIABLE: &str = "RQLITE_DISCO_DNS_HOSTS";

const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// `-disco-mode`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Dns,
    DnsSrv,
    Consul,
    Etcd,
}

/// The `-disco` flags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    pub mode: Mode,
    /// The value of `-disco-config`, and the path of the file that it may name.
    pub config: Secret,
    pub file: Secret<PathBuf>,
    /// `-disco-key`
    pub key: String,
    /// The port on which this node listens for other nodes. The other nodes are assumed to use the same port, unless
    /// the configuration names a different port.
    pub port: u64,
}

/// Why discovery can't start. The messages begin with the same words as rqlite's.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to read discovery config: {source} (-disco-config {})", file.display())]
    Read { file: PathBuf, source: io::Error },
    /// `origin` is the name of the flag, followed by the file's path if the flag names a file.
    #[error("failed to parse discovery config: {source} ({origin})")]
    Parse { origin: String, source: ConfigError },
}

/// Finds the addresses of other nodes.
pub struct Discovery {
    source: AddressSource,
    last_lookup: Mutex<LastLookup>,
}

enum AddressSource {
    /// `-join`
    Fixed(Vec<String>),
    /// All addresses of a host name.
    Dns { name: String, port: u64 },
    /// All addresses and ports of a service, from its SRV records.
    DnsSrv { name: String, service: String },
    /// A key in Consul or etcd names the leader.
    Registry(Arc<Registry>),
}

/// Results of the look-ups for /status.
#[derive(Debug, Default)]
struct LastLookup {
    error: Option<String>,
    /// When DNS was last asked.
    time: Option<UnixTime>,
    addresses: Option<Vec<String>>,
}

/// Content of the configuration. A field that is missing or empty has its default value.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Config {
    name: String,
    port: u64,
    service: String,
}

impl Discovery {
    /// Creates a discovery that always finds `addresses`.
    pub(crate) fn fixed(addresses: Vec<String>) -> Self {
        Self { source: AddressSource::Fixed(addresses), last_lookup: Mutex::default() }
    }

    /// Creates the discovery that `options` describe.
    pub(crate) fn new(world: &World, options: &Options) -> Result<Self, Error> {
        let file = options.file.reveal();
        let (text, origin) = match read(world, options).map_err(|source| Error::Read { file: file.clone(), source })? {
            Some(text) => (text, format!("-disco-config {}", file.display())),
            None => (options.config.reveal().clone(), "-disco-config".into()),
        };
        Self::configured(world, options, &text).map_err(|source| Error::Parse { origin, source })
    }

    fn configured(world: &World, options: &Options, text: &str) -> Result<Self, ConfigError> {
        let text = go::expand(text, |name| world.host.env(name));
        let settings = if text.trim().is_empty() { "{}" } else { &text };
        let dns = || parse::<Config>(settings).map_err(ConfigError::Json);
        let or_default = |text: String| if text.is_empty() { "rqlite".into() } else { text };
        let source = match options.mode {
            Mode::Consul => AddressSource::Registry(Arc::new(Registry::consul(world, settings, &options.key)?)),
            Mode::Etcd => AddressSource::Registry(Arc::new(Registry::etcd(world, settings, &options.key)?)),
            Mode::Dns => {
                let Config { name, port, .. } = dns()?;
                AddressSource::Dns { name: or_default(name), port: if port == 0 { options.port } else { port } }
            }
            Mode::DnsSrv => {
                let Config { name, service, .. } = dns()?;
                AddressSource::DnsSrv { name: or_default(name), service: or_default(service) }
            }
        };
        Ok(Self { source, last_lookup: Mutex::default() })
    }

    /// Returns the key in Consul or etcd that names the leader, if the discovery uses such a key.
    pub(crate) fn registry(&self) -> Option<&Arc<Registry>> {
        if let AddressSource::Registry(registry) = &self.source { Some(registry) } else { None }
    }

    /// Returns the DNS name that resolves to all nodes, if the discovery uses DNS.
    pub fn name(&self) -> Option<&str> {
        match &self.source {
            AddressSource::Dns { name, .. } | AddressSource::DnsSrv { name, .. } => Some(name),
            AddressSource::Fixed(_) | AddressSource::Registry(_) => None,
        }
    }

    /// Returns the current addresses of nodes, each with the node's id if that is known. Returns an empty map if the
    /// look-up fails.
    pub async fn find(&self, world: &World) -> BTreeMap<String, String> {
        match self.registry() {
            Some(registry) => {
                registry.read().await.ok().flatten().map(|leader| (leader.addr, leader.id)).into_iter().collect()
            }
            None => self.look_up(world).await.into_iter().flatten().map(|address| (address, String::new())).collect(),
        }
    }

    /// Writes a node into the leader key in Consul or etcd, although that node isn't the leader. If all nodes have new
    /// addresses, the key is the only place where they can find each other. Does nothing for DNS, which already lists
    /// all nodes.
    pub async fn announce(&self, id: &str, api_addr: &str, raft_addr: &str) {
        if let Some(registry) = self.registry() {
            let node =
                Leader { id: id.into(), api_addr: api_addr.into(), addr: raft_addr.into(), instance: String::new() };
            // An error can be ignored, because the caller retries as long as a node is missing.
            let _ = registry.write(&node).await;
        }
    }

    /// Returns the addresses that other nodes have now.
    pub(crate) async fn look_up(&self, world: &World) -> io::Result<Vec<String>> {
        let overridden = world.host.env(HOSTS_VARIABLE).filter(|hosts| !hosts.is_empty());
        let (found, used_dns) = match (&self.source, overridden) {
            (AddressSource::Fixed(addresses), _) => return Ok(addresses.clone()),
            (AddressSource::Dns { .. }, Some(hosts)) => (parse_hosts(&hosts), false),
            (AddressSource::Dns { name, port }, None) => (addresses(world, &format!("{name}:{port}")).await, true),
            (AddressSource::DnsSrv { name, service }, _) => {
                (service_addresses(world, &record(service, name)).await, true)
            }
            (AddressSource::Registry(registry), _) => {
                let leader = registry.read().await.map_err(io::Error::other)?;
                return Ok(leader.map(|leader| leader.addr).into_iter().collect());
            }
        };
        let found = found.map(|mut addresses| {
            addresses.sort();
            addresses.dedup();
            addresses
        });
        let mut last_lookup = self.last_lookup.lock();
        if used_dns {
            last_lookup.time = Some(world.clock.now());
        }
        last_lookup.error = found.as_ref().err().map(ToString::to_string);
        if let Ok(addresses) = &found
            && last_lookup.addresses.as_ref() != Some(addresses)
        {
            tracing::info!("discovery found these addresses of nodes: [{}]", addresses.join(" "));
            last_lookup.addresses = Some(addresses.clone());
        }
        found
    }

    /// Returns the object for /status; `None` if the addresses are fixed.
    pub fn status(&self) -> Option<Value> {
        let mut status = match &self.source {
            AddressSource::Fixed(_) => return None,
            AddressSource::Registry(registry) => return Some(registry.status()),
            AddressSource::Dns { name, port } => json!({"mode": "dns", "name": name, "port": port}),
            // Quirk: the key ends with a colon, as in rqlite.
            AddressSource::DnsSrv { name, service } => {
                json!({"mode": "dns-srv", "name": name, "service": service, "dns_name:": record(service, name)})
            }
        };
        let last_lookup = self.last_lookup.lock();
        if let Some(error) = &last_lookup.error {
            status["last_error"] = json!(error);
        }
        if let Some(time) = last_lookup.time {
            status["last_contact"] = json!(go::time::rfc3339(Some(time)));
        }
        if let Some(addresses) = &last_lookup.addresses {
            status["last_addresses"] = json!(addresses);
        }
        Some(status)
    }
}

/// Returns the content of the file that `-disco-config` names; `None` if the value is the configuration itself.
fn read(world: &World, options: &Options) -> io::Result<Option<String>> {
    let file = options.file.reveal();
    let value = options.config.reveal().trim();
    // An error about a missing file shows the path. A value that resembles JSON may contain a secret token, even if it
    // is malformed, so such a value is never reported as a path.
    let is_path = !value.is_empty() && !value.contains(['{', '$', '"', ':', '=']);
    match world.disk.stat(file) {
        Ok(stat) if !stat.is_dir && !options.config.is_empty() => {
            if stat.size > CONFIG_BYTES_MAX {
                return Err(io::Error::other("the file is too large"));
            }
            let bytes = read_small(&*world.disk, file)?.unwrap_or_default();
            encoding::decode(&bytes).map(Some).map_err(io::Error::other)
        }
        Ok(_) if is_path => Err(io::ErrorKind::IsADirectory.into()),
        Err(error) if is_path => Err(error),
        _ => Ok(None),
    }
}

fn record(service: &str, name: &str) -> String {
    format!("_{service}._tcp.{name}")
}

async fn addresses(world: &World, address: &str) -> io::Result<Vec<String>> {
    Ok(world.net.resolve(address).await?.into_iter().map(|address| address.to_string()).collect())
}

async fn service_addresses(world: &World, record: &str) -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    for target in world.net.services(record).await? {
        found.extend(addresses(world, &target).await?);
    }
    Ok(found)
}

fn parse_hosts(hosts: &str) -> io::Result<Vec<String>> {
    let address = |host: &str| match go::split_host_port(host.trim()) {
        Some(_) => Ok(host.trim().to_string()),
        None => Err(io::Error::other(format!("{HOSTS_VARIABLE}: invalid address {host}"))),
    };
    hosts.split(',').map(address).collect()
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn hosts_are_taken_as_they_are() {
        assert_eq!(parse_hosts("localhost:1, h:2").unwrap(), ["localhost:1", "h:2"]);
        assert_eq!(parse_hosts("h:1,h").unwrap_err().to_string(), "RQLITE_DISCO_DNS_HOSTS: invalid address h");
    }

    #[test]
    fn status_is_as_rqlite_shows_it() {
        let addresses = Some(vec!["127.0.0.1:1".to_string()]);
        let last_lookup = LastLookup { addresses, ..LastLookup::default() };
        check(
            AddressSource::Dns { name: "foo.local".into(), port: 1234 },
            last_lookup,
            json!({"last_addresses": ["127.0.0.1:1"], "mode": "dns", "name": "foo.local", "port": 1234}),
        );
        let last_lookup = LastLookup { error: Some("no".into()), time: Some(UnixTime::from_secs(1)), addresses: None };
        check(
            AddressSource::DnsSrv { name: "n".into(), service: "s".into() },
            last_lookup,
            json!({"mode": "dns-srv", "name": "n", "service": "s", "dns_name:": "_s._tcp.n", "last_error": "no",
                   "last_contact": "1970-01-01T00:00:01Z"}),
        );

        #[track_caller]
        fn check(source: AddressSource, last_lookup: LastLookup, want: Value) {
            assert_eq!(Discovery { source, last_lookup: Mutex::new(last_lookup) }.status(), Some(want));
        }
    }
}
