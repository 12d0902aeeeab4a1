//! Finds the cluster through Consul or etcd (`-disco-mode consul-kv` or `etcd-kv`): a key there names the leader.
//!
//! A new node joins the cluster of the leader that the key names. If there is no such key, the first node that creates it
//! forms the cluster. From then on each leader writes its name there.
//!
//! Source: `docs/reference/server.md`; the HTTP APIs of Consul (`/v1/kv`) and etcd (`/v3/kv`).

mod caller;
mod consul;
mod consul_settings;
mod error;
mod etcd;

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use self::consul::Consul;
pub use self::error::ConfigError;
use self::error::ServiceError;
use self::etcd::Etcd;
use super::client::Client;
use super::form::Error;
use super::join::{Failed, Joining};
use rqlite_base::go;
use rqlite_base::world::World;
use rqlite_net::web::refusal::Reasons;
use rqlite_store::Store;

/// Shortest pause between two looks at the key. The longest is twice as long.
pub(crate) const LOOK: Duration = Duration::from_secs(3);

/// The pauses double with each failure, up to this one.
const LOOK_RARELY: Duration = Duration::from_secs(24);

/// How often a leader writes its name.
pub(crate) const REPORT: Duration = Duration::from_secs(10);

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

/// Failures to reach the service, one after the other.
struct Trouble {
    reasons: Reasons,
    pause: Duration,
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

    /// Returns what the key says; `None` if there is no such key.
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

    /// Makes a new node part of a cluster: that of the leader which the key names, or a new one. Tries until it
    /// succeeds.
    pub(crate) async fn register(&self, store: &Store, client: &Client, joining: &Joining) -> Result<(), Error> {
        let (ours, mut trouble) = (leader(store), Trouble::default());
        let (mut was_late, mut waits) = (false, false);
        loop {
            let tried = match self.read().await {
                // This node has created the key, but ended before it formed the cluster. Only its own data directory has
                // this name.
                Ok(Some(leader)) if leader.instance == ours.instance && joining.join.voter => break,
                Ok(Some(leader)) => match joining.run(client, &[leader.addr]).await {
                    Err(Failed::Attempts | Failed::Unreachable) => {
                        sleep(Duration::from_secs(1)).await;
                        continue;
                    }
                    joined => return Ok(joined?),
                },
                Ok(None) if joining.join.voter => match self.create(&ours).await {
                    Ok(true) => break,
                    // Another node has just created it.
                    Ok(false) if !mem::replace(&mut was_late, true) => continue,
                    Ok(false) => Err(ServiceError::Inaccessible(self.key.clone())),
                    Err(error) => Err(error),
                },
                Ok(None) => {
                    if !mem::replace(&mut waits, true) {
                        tracing::info!("waiting for the key {}, which a node with a vote creates", self.key);
                    }
                    Ok(())
                }
                Err(error) => Err(error),
            };
            let pause = self.pause(&mut trouble, tried);
            sleep(pause + pause.mul_f64((store.random() % 1000) as f64 / 1000.0)).await;
        }
        tracing::info!("forming a new cluster, which has only this node so far");
        let node = store.node();
        Ok(store.bootstrap(BTreeMap::from([(node.0, node.1)])).await?)
    }

    /// Lets a node that has data join again if it has no leader: it may have left its cluster when it was stopped.
    pub(crate) async fn join_again(&self, store: &Store, client: &Client, joining: &Joining) {
        let (ours, mut trouble, mut pause) = (leader(store), Trouble::default(), LOOK);
        loop {
            sleep(pause).await;
            if store.leader().is_some() {
                return;
            }
            let found = self.read().await;
            if let Ok(Some(leader)) = &found
                && leader.instance != ours.instance
            {
                // The attempt logs why it fails.
                let _ = joining.round(client, std::slice::from_ref(&leader.addr)).await;
            }
            pause = self.pause(&mut trouble, found.map(drop));
        }
    }

    /// Writes the name of this node while it leads. Never returns.
    pub(crate) async fn report_leader(&self, store: &Store) {
        let (mut due, mut trouble, mut stranger) = (None::<Instant>, Trouble::default(), None);
        loop {
            if !store.is_leader() {
                due = None;
            } else if due.is_none_or(|due| due <= Instant::now()) {
                if let Ok(Some(found)) = self.read().await
                    && !store.members().iter().any(|member| member.id == found.id)
                    && stranger.as_ref() != Some(&found.id)
                {
                    tracing::warn!(
                        "the key {} named node {}, which isn't in this cluster; give each cluster its own -disco-key",
                        self.key,
                        found.id
                    );
                    stranger = Some(found.id);
                }
                let written = self.write(&leader(store)).await;
                let pause = if written.is_ok() { REPORT } else { trouble.pause };
                self.pause(&mut trouble, written);
                due = Some(Instant::now() + pause);
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Returns the pause before the next look at the key, and logs why it could not be used.
    fn pause(&self, trouble: &mut Trouble, tried: Result<(), ServiceError>) -> Duration {
        let place = || match &self.service {
            Service::Consul(consul) => consul.place().to_string(),
            Service::Etcd(etcd) => etcd.place(),
        };
        let Err(error) = tried else {
            if trouble.reasons.end() {
                tracing::info!("the discovery service at {} can be used again", place());
            }
            trouble.pause = LOOK;
            return LOOK;
        };
        if trouble.reasons.is_new(&error.to_string()) {
            tracing::warn!("cannot use the discovery service at {}, trying again: {error}", place());
        }
        let next = (trouble.pause * 2).min(LOOK_RARELY);
        mem::replace(&mut trouble.pause, next)
    }

    /// Returns `disco` in /status.
    pub(crate) fn status(&self) -> Value {
        let (mode, caller) = match &self.service {
            Service::Consul(consul) => ("consul-kv", &consul.caller),
            Service::Etcd(etcd) => ("etcd-kv", &etcd.caller),
        };
        let (look, report) = (LOOK.as_nanos() as u64, REPORT.as_nanos() as u64);
        let contact = go::time::rfc3339(caller.contact());
        json!({"mode": mode, "register_interval": look, "report_interval": report, "last_contact": contact})
    }
}

impl Default for Trouble {
    fn default() -> Self {
        Self { reasons: Reasons::default(), pause: LOOK }
    }
}

/// Describes this node as the leader.
fn leader(store: &Store) -> Leader {
    let hello = store.identity().hello();
    let scheme = if hello.https { "https" } else { "http" };
    Leader {
        id: hello.node_id,
        api_addr: format!("{scheme}://{}", hello.http_addr),
        addr: hello.raft_addr,
        instance: hello.instance,
    }
}
