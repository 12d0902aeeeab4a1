//! A node with data neither joins another cluster nor restores a backup. Usually that is what the operator wants, because
//! the same flags serve every start. Where it can surprise, it is a health problem.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::directory::Own;
use crate::backup::Auto;
use crate::config::Config;
use crate::http::state::Api;
use crate::store::Store;

/// The pause between two looks. While `-join` is in order, it doubles up to the maximum.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Reports if the nodes that this one was told to join are in another cluster.
pub(super) async fn watch_join(api: Arc<Api>, store: Store) {
    if api.config.cluster.join.is_empty() && api.discovery.is_none() {
        return;
    }
    let mut pause = PAUSE_MIN;
    loop {
        sleep(pause).await;
        let why = ignored_join(&api, &store).await;
        pause = if why.is_some() { 5 * PAUSE_MIN } else { PAUSE_MAX.min(2 * pause) };
        api.health.set_ignored("-join", why);
    }
}

async fn ignored_join(api: &Api, store: &Store) -> Option<String> {
    let options = &api.config.cluster;
    let members = store.members().list();
    // A node without a cluster is still following the flag.
    let own = Some(store.members().identity().hello().cluster_id).filter(|own| !own.is_empty())?;
    let addresses = match &api.discovery {
        Some(discovery) => discovery.find(&api.world).await.into_keys().collect(),
        None => options.join.clone(),
    };
    let flag = if options.discovery.is_some() { "-disco-mode" } else { "-join" };
    for address in addresses.iter().filter(|address| members.iter().all(|member| member.node.raft_addr != **address)) {
        if let Some(other) = store.members().client().probe(address).await.map(|hello| hello.cluster_id)
            && !other.is_empty()
            && other != own
        {
            return Some(format!(
                "{flag} is ignored: this node has the data of cluster {own}, but {address} belongs to cluster {other}, \
                 so there are two databases. Correct the flag, or empty the data directories of one of the clusters"
            ));
        }
    }
    (members.len() == 1 && store.is_leader() && options.expect > 1).then(|| {
        format!(
            "-bootstrap-expect {} is ignored: this node has a cluster of its own, which no other node has joined yet",
            options.expect
        )
    })
}

/// What is known about `-auto-restore` at a start.
pub(super) struct RestoreRequest {
    location: String,
    has_time: bool,
    /// Whether the cluster makes its backups there, which have problems of their own if the store has other data.
    is_own_store: bool,
    may_begin_empty: bool,
    /// Whether the node has asked for the same before it had data.  
    is_same_as_at_first: bool,
    is_from_rqlite: bool,
}

impl RestoreRequest {
    pub(super) fn of(config: &Config, auto: &Auto, own: &Own) -> Option<Self> {
        let restore = auto.restore.as_ref()?;
        let location = restore.location.to_string();
        let at = config.restore_at.as_deref().unwrap_or_default();
        let first = (own.data_dir.begins_with(), own.data_dir.begins_at());
        Some(Self {
            has_time: !at.is_empty(),
            is_own_store: auto.backup.as_ref().is_some_and(|backup| backup.location.to_string() == location),
            may_begin_empty: restore.if_exists || restore.continue_on_failure,
            is_same_as_at_first: first == (&location, at),
            is_from_rqlite: own.takeover().is_some(),
            location,
        })
    }

    /// Waits until the cluster has data, and reports if that isn't what was asked for.
    pub(super) async fn watch(self, api: Arc<Api>, store: Store) {
        while !store.consistency().was_written() {
            sleep(PAUSE_MIN).await;
        }
        if self.can_surprise(!store.archive().origin().is_empty()) {
            let why = format!(
                "-auto-restore was not applied: the cluster already has other data than this state of {}. Remove the \
                 flag to keep that data, or start all nodes with the flag and with empty data directories",
                self.location
            );
            api.health.set_ignored("-auto-restore", Some(why));
        }
    }

    fn can_surprise(&self, began_with_file: bool) -> bool {
        let was_followed = self.is_same_as_at_first && (began_with_file || self.may_begin_empty);
        let is_for_a_disaster = !self.has_time && (self.is_own_store || self.is_from_rqlite);
        !was_followed && !is_for_a_disaster
    }
}
