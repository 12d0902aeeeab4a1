//! Locks the data directory, and takes it over first if it is rqlite's.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::config::{Config, TakeoverFrom};
use crate::data_dir::{self, DataDir, Error};
use crate::db::database::Paths;
use crate::db::setup;
use crate::http::state::Api;
use crate::raft::usage::Usage;
use crate::store::Node;
use crate::store::takeover::{Replayed, Takeover};
use crate::takeover::files::{self, Directory, Outcome, Owner};
use crate::takeover::{self, Finder, Member, rebuild, survey, together};
use crate::world::disk::is_full;
use crate::world::net::BoxFuture;
use crate::world::{Listener, World};

/// How often a node with a full disk checks whether there is space again.
pub(super) const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long to wait for the lock of the data directory. After SIGKILL, the system takes a while to end a process with
/// much memory.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// A data directory that no other process can use.
pub(super) enum Locked {
    Own(Box<Own>),
    Rqlite(Directory),
}

/// The node's data directory.
pub(super) struct Own {
    pub data_dir: DataDir,
    /// How the takeover has ended, if the directory was rqlite's.
    outcome: Option<Outcome>,
    /// Present until the store has been opened for the first time after a takeover.
    unfinished: Option<Directory>,
}

/// Returns the id of the node. Without `-node-id`, it defaults to the Raft address. That address can change, for example
/// with the name of a new container, so the id that the data directory already has is kept.
pub(super) fn node_id(world: &World, config: &Config) -> String {
    let kept = DataDir::owner(&*world.disk, &config.data_dir).filter(|_| config.node_id == config.raft_adv);
    kept.unwrap_or_else(|| config.node_id.clone())
}

/// Whether the data directory has a database to which something may have been written.
pub(super) fn has_data(world: &World, config: &Config) -> bool {
    let (disk, path) = (&*world.disk, &config.data_dir);
    DataDir::owner(disk, path).is_some_and(|id| Usage::of(disk, path, &id) == Usage::Written)
}

/// Locks the data directory. Waits while its disk is full, and a short time for another process to end.
///
/// `extensions` has the names of this node's extensions. The node's id in `config` may change.
pub(super) async fn lock(world: &World, config: &mut Config, extensions: &[String]) -> Result<Locked, Error> {
    let given = config.clone();
    let path = &given.data_dir;
    let mut open = || {
        data_dir::unused::renew(world, &given)?;
        config.node_id = node_id(world, &given);
        let outcome = match files::owner(&*world.disk, path)? {
            Owner::Node => None,
            Owner::TakenOver(outcome) => Some(outcome),
            Owner::Changing => return Ok(Locked::Rqlite(Directory::open(world.disk.clone(), path)?)),
            Owner::Rqlite => {
                data_dir::check_beside_rqlite(&*world.disk, path)?;
                files::check_extensions(&*world.disk, path, extensions)?;
                return Ok(Locked::Rqlite(Directory::open(world.disk.clone(), path)?));
            }
        };
        let data_dir = DataDir::open(world, path, &config.node_id)?;
        Ok(Locked::Own(Box::new(Own { data_dir, outcome, unfinished: None })))
    };
    let lacks_space = |error: &Error| matches!(error, Error::Io { error, .. } | Error::Takeover(takeover::Error::Io { error, .. }) if is_full(error));
    let is_in_use = |error: &Error| matches!(error, Error::InUse(_) | Error::Takeover(takeover::Error::InUse(_)));
    let mut opened = open();
    if let Some(error) = opened.as_ref().err().filter(|error| lacks_space(error)) {
        tracing::error!("{error}; the node starts as soon as it can write there");
    }
    while opened.as_ref().is_err_and(lacks_space) {
        sleep(SPACE_CHECK_INTERVAL).await;
        opened = open();
    }
    if let Some(error) = opened.as_ref().err().filter(|error| is_in_use(error)) {
        tracing::info!("{error}; waiting up to {LOCK_TIMEOUT:?} for it to end");
    }
    let began = Instant::now();
    while opened.as_ref().is_err_and(is_in_use) && began.elapsed() < LOCK_TIMEOUT {
        sleep(Duration::from_millis(50)).await;
        opened = open();
    }
    opened
}

impl Locked {
    /// Takes the directory over from rqlite, if necessary. `nodes` has the network between the nodes, and `peers` is
    /// this node's port in that network.
    pub(super) async fn take_over(
        self,
        nodes: &World,
        config: &Config,
        peers: &mut dyn Listener,
        api: &Arc<Api>,
    ) -> Result<Own, Error> {
        let directory = match self {
            Self::Own(own) => return Ok(*own),
            Self::Rqlite(directory) => directory,
        };
        setup::initialize(&Paths::new(&config.data_dir).temporary());
        let reason = api.not_ready_reason.clone();
        let options = together::Options {
            node: takeover_node(config),
            rebuild: rebuild_options(config),
            join: config.cluster.join.clone(),
            finder: config.cluster.discovery.as_ref().map(|_| Box::new(Discovering(api.clone())) as Box<dyn Finder>),
            on_wait: Box::new(move |why| reason.set(Some(why))),
        };
        let (directory, outcome) = together::run(nodes, directory, peers, &options).await?;
        api.not_ready_reason.set(None);
        let data_dir = DataDir::open(nodes, &config.data_dir, &config.node_id)?;
        Ok(Own { data_dir, outcome: Some(outcome), unfinished: Some(directory) })
    }
}

/// Returns what a takeover has to know about the node with this `config`.
pub fn takeover_node(config: &Config) -> survey::Node {
    survey::Node {
        id: config.node_id.clone(),
        raft_addr: config.raft_adv.clone(),
        can_join: !config.cluster.join.is_empty() || config.cluster.discovery.is_some(),
        leaves_at_shutdown: config.leave.remove,
    }
}

/// Returns the flags in `config` that the database of a takeover depends on.
pub fn rebuild_options(config: &Config) -> rebuild::Options {
    let source = config.takeover_from.map(|from| match from {
        TakeoverFrom::File => rebuild::Source::File,
        TakeoverFrom::Log => rebuild::Source::Log,
    });
    rebuild::Options { foreign_keys: config.foreign_keys, source }
}

/// Adapts the node's discovery to the [`Finder`] that a takeover needs.
struct Discovering(Arc<Api>);

impl Finder for Discovering {
    fn look_up(&self) -> BoxFuture<'_, BTreeMap<String, String>> {
        Box::pin(async {
            let Some(discovery) = &self.0.discovery else { return BTreeMap::new() };
            discovery.find(&self.0.world).await
        })
    }

    fn announce(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let (Some(discovery), config) = (&self.0.discovery, &self.0.config) else { return };
            let scheme = if config.http_tls.is_some() { "https" } else { "http" };
            discovery.announce(&config.node_id, &format!("{scheme}://{}", config.http_adv), &config.raft_adv).await;
        })
    }
}

impl Own {
    /// Returns this node's part in the takeover, which determines the store's initial state. `None` if there was no
    /// takeover.
    pub(super) fn takeover(&self) -> Option<Takeover> {
        let Outcome { has_won, incarnation, index, members } = self.outcome.clone()?;
        let Some(directory) = self.unfinished.as_ref().filter(|_| has_won) else {
            return Some(Takeover::Receive(incarnation));
        };
        // A member announces its other fields, such as its HTTP address, when it connects.
        let node = |Member { id, address, is_voter }| {
            (id, Node { raft_addr: address, wants_vote: is_voter, ..Node::default() })
        };
        let members = members.into_iter().map(node).collect();
        Some(Takeover::Install(Replayed { file: directory.rebuilt(), index, incarnation, members }))
    }

    /// Returns the addresses that the other members had at the takeover, and whether this node had left the cluster by
    /// then. `None` if there was no takeover.
    pub(super) fn others(&self, node_id: &str) -> Option<(Vec<String>, bool)> {
        let members = &self.outcome.as_ref()?.members;
        let others: Vec<_> =
            members.iter().filter(|member| member.id != node_id).map(|member| member.address.clone()).collect();
        let has_left = others.len() == members.len();
        Some((others, has_left))
    }

    /// Notes that the store is open; see [`DataDir::complete`].
    pub(super) fn complete(&mut self, world: &World, path: &Path) -> Result<(), Error> {
        self.data_dir.complete(world)?;
        self.unfinished.take().map(Directory::finish).transpose()?;
        if let Some(kept) = files::kept(&*world.disk, path) {
            tracing::info!("rqlite's files are kept in {} for -undo-takeover, until you remove them", kept.display());
        }
        Ok(())
    }
}
