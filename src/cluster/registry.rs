//! Finds the cluster through Consul or etcd (`-disco-mode consul-kv` or `etcd-kv`), where one key names the leader.
//!
//! A new node joins the cluster of the leader that the key names. If the key doesn't exist, the first node that creates
//! it forms the cluster. From then on, each leader writes its own id and addresses to the key.
//!
//! Source: `docs/reference/server.md`; the HTTP APIs of Consul (`/v1/kv`) and etcd (`/v3/kv`).

mod consul;
mod consul_settings;
mod error;
mod etcd;
mod http;

use std::mem;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::sleep;

use self::consul::Consul;
pub use self::error::ConfigError;
use self::error::ServiceError;
use self::etcd::Etcd;
use super::client::Client;
use super::join::{Failed, Joining};
use super::wait;
use rqlite_base::go;
use rqlite_base::world::World;
use rqlite_net::log_limit::LogLimiter;
use rqlite_store::Store;

/// Time between two reads of the key. A new node adds jitter of up to the same time.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// The delay between requests doubles with each failure, up to this limit.
const BACKOFF_MAX: Duration = Duration::from_secs(24);

/// How often the leader writes itself to the key.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The key in Consul or etcd.
pub(crate) struct Registry {
    service: Service,
    key: String,
}

enum Service {
    Consul(Box<Consul>),
    Etcd(Box<Etcd>),
}

/// What the key says about the leader. The first three fields are rqlite's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leader {
    pub id: String,
    pub(crate) api_addr: String,
    pub(crate) addr: String,
    /// Name of the node's data directory. Not in rqlite.
    #[serde(default)]
    pub instance: String,
}

/// Exponential backoff after consecutive failures to reach the service.
struct Backoff {
    log_limiter: LogLimiter,
    delay: Duration,
}

impl Registry {
    /// Reads the settings for Consul. `key` is `-disco-key`.
    pub(crate) fn consul(world: &World, config: &str, key: &str) -> Result<Self, ConfigError> {
        let key = format!("{key}/leader");
        Ok(Self { service: Service::Consul(Box::new(Consul::new(world, config, &key)?)), key })
    }

    /// Reads the settings for etcd.
    pub(crate) fn etcd(world: &World, config: &str, key: &str) -> Result<Self, ConfigError> {
        let key = format!("/{key}/leader");
        Ok(Self { service: Service::Etcd(Box::new(Etcd::new(world, config, &key)?)), key })
    }

    /// Returns the leader that the key names; `None` if the key doesn't exist.
    pub(crate) async fn read(&self) -> Result<Option<Leader>, ServiceError> {
        let value = match &self.service {
            Service::Consul(consul) => consul.read().await?.map(Vec::from),
            Service::Etcd(etcd) => etcd.read().await?,
        };
        let leader = value.map(|value| serde_json::from_slice(&value)).transpose();
        leader.map_err(|source| ServiceError::InvalidValue { key: self.key.clone(), source })
    }

    /// Creates the key. Returns false if it exists.
    pub(crate) async fn create(&self, leader: &Leader) -> Result<bool, ServiceError> {
        let value = json!(leader).to_string();
        match &self.service {
            Service::Consul(consul) => consul.create(value).await,
            Service::Etcd(etcd) => etcd.create(&value).await,
        }
    }

    /// Writes the key.
    pub(crate) async fn write(&self, leader: &Leader) -> Result<(), ServiceError> {
        let value = json!(leader).to_string();
        match &self.service {
            Service::Consul(consul) => consul.write(value).await,
            Service::Etcd(etcd) => etcd.write(&value).await,
        }
    }

    /// Joins the cluster of the leader that the key names, or creates the key. Tries until it succeeds.
    ///
    /// Returns whether this node has created the key, and so has to form the cluster.
    pub(crate) async fn register(&self, store: &Store, client: &Client, joining: &Joining) -> Result<bool, Failed> {
        let ours = leader(store);
        let mut backoff = Backoff::default();
        let mut lost_race = false;
        let mut logged_wait = false;
        loop {
            let result = match self.read().await {
                // The key has the instance of this node's own data directory. This node therefore created the key in an
                // earlier run, but stopped before it had formed the cluster.
                Ok(Some(leader)) if leader.instance == ours.instance && joining.join.voter => break,
                Ok(Some(leader)) => match joining.run(client, &[leader.addr]).await {
                    Err(Failed::Refused(_) | Failed::Unreachable) => {
                        sleep(Duration::from_secs(1)).await;
                        continue;
                    }
                    joined => return joined.map(|()| false),
                },
                Ok(None) if joining.join.voter => match self.create(&ours).await {
                    Ok(true) => break,
                    // Another node has just created the key. Read it again at once.
                    Ok(false) if !mem::replace(&mut lost_race, true) => continue,
                    Ok(false) => Err(ServiceError::Inaccessible(self.key.clone())),
                    Err(error) => Err(error),
                },
                Ok(None) => {
                    if !mem::replace(&mut logged_wait, true) {
                        tracing::info!("waiting for the key {}, which a voter creates", self.key);
                    }
                    Ok(())
                }
                Err(error) => Err(error),
            };
            let delay = self.next_delay(&mut backoff, result);
            sleep(delay + delay.mul_f64((store.random() % 1000) as f64 / 1000.0)).await;
        }
        Ok(true)
    }

    /// Makes a node that already has data join again, until it is a member. The node may have left its cluster when
    /// it was stopped, and then no leader would call it.
    pub(crate) async fn join_again(&self, store: &Store, client: &Client, joining: &Joining) {
        let ours = leader(store);
        let mut backoff = Backoff::default();
        let mut delay = POLL_INTERVAL;
        loop {
            if wait::for_membership(store, client, delay).await {
                return;
            }
            let found = self.read().await;
            if let Ok(Some(leader)) = &found
                && leader.instance != ours.instance
            {
                // The result can be ignored, because a failed attempt logs its own error.
                let _ = joining.round(client, std::slice::from_ref(&leader.addr)).await;
            }
            delay = self.next_delay(&mut backoff, found.map(drop));
        }
    }

    /// Writes this node to the key regularly while it leads. Never returns.
    pub(crate) async fn report_leader(&self, store: &Store) {
        let mut backoff = Backoff::default();
        let mut warned_id = None;
        loop {
            store.wait_for_leadership().await;
            if let Ok(Some(found)) = self.read().await
                && !store.members().list().iter().any(|member| member.id == found.id)
                && warned_id.as_ref() != Some(&found.id)
            {
                tracing::warn!(
                    "the key {} named node {}, which isn't in this cluster; give each cluster its own -disco-key",
                    self.key,
                    found.id
                );
                warned_id = Some(found.id);
            }
            let written = self.write(&leader(store)).await;
            let delay = if written.is_ok() { REPORT_INTERVAL } else { backoff.delay };
            self.next_delay(&mut backoff, written);
            // The wait ends when this node loses its leadership, so that the node writes the key at once if it is
            // elected again.
            wait::for_loss_of_leadership(store, delay).await;
        }
    }

    /// Returns the delay before the next request, and logs when the service fails or recovers.
    fn next_delay(&self, backoff: &mut Backoff, result: Result<(), ServiceError>) -> Duration {
        let address = || match &self.service {
            Service::Consul(consul) => consul.address().to_string(),
            Service::Etcd(etcd) => etcd.address(),
        };
        let Err(error) = result else {
            if backoff.log_limiter.reset() {
                tracing::info!("the discovery service at {} can be used again", address());
            }
            backoff.delay = POLL_INTERVAL;
            return POLL_INTERVAL;
        };
        if backoff.log_limiter.should_log(&error.to_string()) {
            tracing::warn!("cannot use the discovery service at {}, trying again: {error}", address());
        }
        let next = (backoff.delay * 2).min(BACKOFF_MAX);
        mem::replace(&mut backoff.delay, next)
    }

    /// Returns `disco` in /status.
    pub(crate) fn status(&self) -> Value {
        let (mode, http) = match &self.service {
            Service::Consul(consul) => ("consul-kv", &consul.http),
            Service::Etcd(etcd) => ("etcd-kv", &etcd.http),
        };
        let [poll, report] = [POLL_INTERVAL, REPORT_INTERVAL].map(|interval| interval.as_nanos() as u64);
        let last_contact = go::time::rfc3339(http.last_contact());
        json!({"mode": mode, "register_interval": poll, "report_interval": report, "last_contact": last_contact})
    }
}

impl Default for Backoff {
    fn default() -> Self {
        Self { log_limiter: LogLimiter::default(), delay: POLL_INTERVAL }
    }
}

/// Describes this node as the leader.
fn leader(store: &Store) -> Leader {
    let hello = store.members().identity().hello();
    let scheme = if hello.https { "https" } else { "http" };
    Leader {
        id: hello.node_id,
        api_addr: format!("{scheme}://{}", hello.http_addr),
        addr: hello.raft_addr,
        instance: hello.instance,
    }
}
