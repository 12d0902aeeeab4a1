//! Who a node is, and whether two nodes may talk to each other.
//!
//! A node is refused in the handshake if it runs too old a release, has the wrong data directory, belongs to another
//! cluster, or has data from before a recovery or boot. Raft therefore never sees that node's votes, entries and
//! snapshots (`docs/design/hazards.md#h12`, `docs/design/hazards.md#h19`).
//!
//! Only one process at a time may use a node id. Each process draws a random id, its *run*. For every other node, a
//! node remembers the run that it last heard from, and that run's address. If another run appears at another address,
//! the new run is accepted only if the previous run no longer answers ([`super::Client::admit`]).

use std::sync::Arc;

use hashlink::LruCache;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Error;
use super::ids::{ClusterId, ProcessId};
use super::proto::Hello;
use rqlite_base::format_version::{self, LATEST, OLDEST};

/// The cluster that this node's data belongs to. The values are copied from the replicated state, and are updated when
/// that state changes.
#[derive(Debug, Default)]
pub struct Cluster(Mutex<ClusterInfo>);

/// What two nodes must agree on before they talk to each other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterInfo {
    pub cluster_id: ClusterId,
    pub incarnation: String,
    /// The log entries that an operator has chosen to skip (`-skip-entry`).
    pub skipped: Vec<u64>,
    /// The cluster's format version ([`rqlite_base::format_version`]).
    pub format_version: u32,
}

impl Cluster {
    /// Records that the data now belongs to the cluster `info`. The format version never decreases.
    pub fn set(&self, info: ClusterInfo) {
        let mut current = self.0.lock();
        let level = current.format_version.max(info.format_version);
        *current = ClusterInfo { format_version: level, ..info };
    }

    /// Raises the format version that other nodes must know to talk to this node. The version is capped at the latest
    /// that this node knows. If the cluster's version is higher than that, the other nodes refuse this node.
    pub fn raise_format_version(&self, level: u32) {
        let mut current = self.0.lock();
        current.format_version = current.format_version.max(level.min(LATEST));
    }

    fn get(&self) -> ClusterInfo {
        self.0.lock().clone()
    }
}

/// How this node introduces itself to others.
#[derive(Debug)]
pub struct Identity {
    node: Hello,
    cluster: Arc<Cluster>,
}

impl Identity {
    /// Creates an identity. `node` never changes; what `cluster` holds may change.
    pub fn new(node: Hello, cluster: Arc<Cluster>) -> Self {
        Self { node, cluster }
    }

    /// Returns the fingerprint of this node's SQLite and its options.
    pub fn fingerprint(&self) -> &str {
        &self.node.fingerprint
    }

    /// Returns the id of this process.
    pub fn process(&self) -> ProcessId {
        self.node.run.as_str().into()
    }

    /// Whether `hello` is from another process that uses this node's id. The run ids are compared because a process may
    /// also call itself.
    pub(crate) fn is_claimed_by(&self, hello: &Hello) -> bool {
        hello.node_id == self.node.node_id && hello.run != self.node.run
    }

    /// Returns this node's current hello.
    pub fn hello(&self) -> Hello {
        let ClusterInfo { cluster_id, incarnation, skipped, format_version: level } = self.cluster.get();
        // A cluster with a lower version is about to be raised. Announcing that now makes a node that is too old refuse
        // this one too, and tell its operator why.
        let cluster_level = level.max(OLDEST);
        let cluster_release = format_version::release(cluster_level).into();
        Hello {
            cluster_id: cluster_id.into(),
            incarnation,
            skipped,
            cluster_level,
            cluster_release,
            greets_safely: true,
            ..self.node.clone()
        }
    }
}

/// Maximum number of nodes that are remembered. A limit is needed because anybody can connect under any number of ids.
const PEERS_MAX: usize = 256;

/// The latest hello of each other node, by node id.
pub struct Peers {
    hellos: Mutex<LruCache<String, Hello>>,
    /// The reason why each node was last refused.
    refusals: Mutex<LruCache<String, String>>,
    /// The addresses at which rqlite was found, and logged.
    rqlite_addresses: Mutex<LruCache<String, ()>>,
    /// Notified when a new process has taken over a node id.
    replaced: watch::Sender<()>,
}

impl Default for Peers {
    fn default() -> Self {
        Self {
            hellos: Mutex::new(LruCache::new(PEERS_MAX)),
            refusals: Mutex::new(LruCache::new(PEERS_MAX)),
            rqlite_addresses: Mutex::new(LruCache::new(PEERS_MAX)),
            replaced: watch::Sender::default(),
        }
    }
}

impl Peers {
    /// Returns the latest hello of the node `id`, if one was received.
    pub fn get(&self, id: &str) -> Option<Hello> {
        self.hellos.lock().get(id).cloned()
    }

    pub(super) fn record(&self, hello: &Hello) {
        // A probe has no node id.
        if hello.node_id.is_empty() {
            return;
        }
        let last = self.hellos.lock().insert(hello.node_id.clone(), hello.clone());
        self.refusals.lock().remove(&hello.node_id);
        if last.is_some_and(|last| last.run != hello.run) {
            self.replaced.send_replace(());
        }
    }

    /// Whether the process that sent `hello` still owns its node id.
    pub fn is_current(&self, hello: &Hello) -> bool {
        let mut hellos = self.hellos.lock();
        hellos.get(&hello.node_id).is_none_or(|last| last.run == hello.run)
    }

    /// Waits until another process has taken over the node id of the process that sent `hello`.
    pub(super) async fn replaced(&self, hello: &Hello) {
        let mut replaced = self.replaced.subscribe();
        while self.is_current(hello) {
            // `self` owns the sender, so the channel is never closed.
            let _ = replaced.changed().await;
        }
    }

    /// Logs why the node `id` was refused, unless the reason is the same as the last time.
    pub fn refused(&self, id: &str, reason: &str) {
        let before = self.refusals.lock().insert(id.into(), reason.into());
        if before.as_deref() != Some(reason) {
            tracing::warn!("node {id} was refused: {reason}");
        }
    }

    /// Logs `error`, which says that rqlite runs at `address`, once per address. Returns the error.
    pub(super) fn met_rqlite(&self, address: &str, error: Error) -> Error {
        if self.rqlite_addresses.lock().insert(address.into(), ()).is_none() {
            tracing::error!("{error}");
        }
        error
    }

    /// Returns the last known address of the node id in `hello`, if it differs from the address in `hello`.
    pub(super) fn other_address(&self, hello: &Hello) -> Option<String> {
        let last = self.get(&hello.node_id)?;
        let is_other = !last.run.is_empty() && last.raft_addr != hello.raft_addr;
        is_other.then_some(last.raft_addr)
    }
}

/// Whether the node was never part of a cluster.
pub fn is_new(hello: &Hello) -> bool {
    hello.cluster_id.is_empty() && hello.incarnation.is_empty()
}

/// Checks whether this node (`ours`) may talk to another node (`theirs`). The error is the reason for a refusal, as a
/// message for the log.
pub(crate) fn check(ours: &Hello, theirs: &Hello) -> Result<(), String> {
    check_format_version(ours, theirs)?;
    check_format_version(theirs, ours)?;
    check_cluster(ours, theirs)
}

/// Fails unless both nodes belong to the same cluster, have the same incarnation, and skip the same log entries. A boot
/// or a recovery begins a new *incarnation* of the cluster, because data from before and after that event must not be
/// mixed. A node that was never part of a cluster may talk to any other node.
pub(crate) fn check_cluster(ours: &Hello, theirs: &Hello) -> Result<(), String> {
    if is_new(ours) || is_new(theirs) {
        return Ok(());
    }
    let node = &theirs.node_id;
    let cluster = &theirs.cluster_id;
    // After a recovery, a node knows its new incarnation, but perhaps not yet the id of its cluster.
    let are_named = !ours.cluster_id.is_empty() && !cluster.is_empty();
    if are_named && ours.cluster_id != *cluster {
        return Err(format!(
            "node {node} belongs to another cluster ({cluster}, not {}): is its data directory the right one?",
            ours.cluster_id
        ));
    }
    if ours.incarnation != theirs.incarnation {
        return Err(format!(
            "nodes {} and {node} have data from before and after a recovery or boot: if both are being recovered, \
             restart only the node that has missed the recovery, with the other's raft/peers.info as its \
             raft/peers.json. If there is a leader, remove the older data directory and let that node join anew",
            ours.node_id
        ));
    }
    let differ = |index: &&u64| ours.skipped.contains(index) != theirs.skipped.contains(index);
    if let Some(index) = ours.skipped.iter().chain(&theirs.skipped).find(differ) {
        return Err(format!(
            "only one of the nodes {} and {node} skips log entry {index}: start all nodes with -skip-entry {index}",
            ours.node_id
        ));
    }
    Ok(())
}

/// Fails if `node` is too old for the cluster that `member` belongs to.
pub(crate) fn check_format_version(member: &Hello, node: &Hello) -> Result<(), String> {
    // A probe has no node id.
    if node.node_id.is_empty() || member.cluster_level <= format_version::named(node.format_version) {
        return Ok(());
    }
    let (id, release) = (&node.node_id, &member.cluster_release);
    let mut reason = format!(
        "node {id} runs a version of rqlited that is too old for this cluster, which needs version {release} or later"
    );
    if member.cluster_level == OLDEST {
        reason += &format!(
            ": upgrade all nodes to {release} first, or stop all nodes at once and start them with the new version"
        );
    }
    Err(reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(cluster_id: &str, incarnation: &str) -> Hello {
        Hello {
            node_id: "n2".into(),
            cluster_id: cluster_id.into(),
            incarnation: incarnation.into(),
            ..Hello::default()
        }
    }

    #[test]
    fn only_nodes_of_one_history_talk() {
        check_pair(("", ""), ("", ""), true);
        check_pair(("a", ""), ("", ""), true);
        check_pair(("", ""), ("a", "1"), true);
        check_pair(("a", ""), ("a", ""), true);
        check_pair(("a", "1"), ("a", "1"), true);
        check_pair(("a", ""), ("b", ""), false);
        check_pair(("a", "1"), ("b", "1"), false);
        check_pair(("a", ""), ("a", "1"), false);
        check_pair(("a", "1"), ("a", "2"), false);
        check_pair(("", "1"), ("a", "1"), true);
        check_pair(("", "1"), ("a", ""), false);
        check_pair(("", "1"), ("", "2"), false);

        #[track_caller]
        fn check_pair(ours: (&str, &str), theirs: (&str, &str), want: bool) {
            let ours = hello(ours.0, ours.1);
            let theirs = hello(theirs.0, theirs.1);
            assert_eq!(check(&ours, &theirs).is_ok(), want);
            assert_eq!(check(&theirs, &ours).is_ok(), want);
        }
    }

    #[test]
    fn nodes_must_skip_the_same_entries() {
        let skipping = |skipped: &[u64]| Hello { skipped: skipped.to_vec(), ..hello("a", "") };
        assert_eq!(check(&skipping(&[7]), &skipping(&[7])), Ok(()));
        let refusal = check(&skipping(&[7]), &skipping(&[7, 9])).unwrap_err();
        assert!(refusal.contains("log entry 9"), "{refusal}");
        assert_eq!(check(&skipping(&[7, 9]), &skipping(&[7])), Err(refusal));
        assert_eq!(check(&skipping(&[7]), &hello("", "")), Ok(()));
    }

    #[test]
    fn a_node_that_is_too_old_learns_which_version_it_needs() {
        // The cluster's version may be below the oldest that this program writes, until a leader has raised it.
        for level in [0, OLDEST - 1, OLDEST] {
            assert_eq!(check_node(level, OLDEST), Ok(()));
            for known in [0, OLDEST - 1] {
                let want = "node n2 runs a version of rqlited that is too old for this cluster, which needs version 0.5.0 or \
                            later: upgrade all nodes to 0.5.0 first, or stop all nodes at once and start them with the new version";
                assert_eq!(check_node(level, known).unwrap_err(), want);
            }
        }
        assert_eq!(check_node(LATEST, LATEST), Ok(()));
        let want =
            "node n2 runs a version of rqlited that is too old for this cluster, which needs version 0.6.0 or later";
        assert_eq!(check_node(LATEST, OLDEST).unwrap_err(), want);

        /// Checks a node that knows the format versions up to `known` against a member of a cluster at `level`.
        #[track_caller]
        fn check_node(level: u32, known: u32) -> Result<(), String> {
            let cluster = Arc::<Cluster>::default();
            cluster.raise_format_version(level);
            let member = Identity::new(Hello { format_version: LATEST, ..hello("", "") }, cluster).hello();
            assert_eq!(check(&member, &Hello::default()), Ok(()), "a probe is never refused");
            let node = Hello { format_version: known, ..hello("", "") };
            assert_eq!(check(&node, &member), check(&member, &node));
            check(&member, &node)
        }
    }

    #[test]
    fn a_node_claims_no_format_version_that_it_does_not_know() {
        let cluster = Arc::<Cluster>::default();
        cluster.raise_format_version(LATEST + 1);
        assert_eq!(Identity::new(hello("a", ""), cluster).hello().cluster_level, LATEST);
    }

    #[test]
    fn a_refusal_names_the_node_and_the_cluster() {
        let refusal = check(&hello("a", ""), &hello("b", "")).unwrap_err();
        insta::assert_snapshot!(refusal, @"node n2 belongs to another cluster (b, not a): is its data directory the right one?");
    }
}
