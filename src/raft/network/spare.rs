//! A pool of connections that no [`Link`](super::Link) uses at the moment.
//!
//! openraft creates a new link for each vote request, and new links for replication after each election. With TLS,
//! opening a connection takes three round trips. To speed up a failover, the connection of the pre-vote is therefore
//! reused for the vote, and then for the first heartbeat.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::target::Target;
use rqlite_peer::{Connection, Hello};

/// How long a connection is kept. This covers the steps of one election. After a longer time, a connection may have
/// been cut without either side noticing, and a request on it would only wait for its timeout.
const AGE_MAX: Duration = Duration::from_secs(5);

/// A connection, and the hello that this node has sent on it.
pub(super) struct Introduced {
    pub connection: Connection,
    pub ours: Hello,
}

struct Spare {
    target: Target,
    since: Instant,
    open: Box<Introduced>,
}

/// The spare connections to all nodes. Cloning is cheap.
#[derive(Clone, Default)]
pub(super) struct SpareConnections(Arc<Mutex<Vec<Spare>>>);

impl SpareConnections {
    /// Keeps a connection on which every request has been answered.
    pub(super) fn keep(&self, target: &Target, open: Box<Introduced>) {
        let mut spare = self.0.lock();
        spare.retain(|spare| spare.since.elapsed() < AGE_MAX);
        spare.push(Spare { target: target.clone(), since: Instant::now(), open });
    }

    /// Returns the most recently used connection to `target`, if there is one. `ours` is this node's current hello, and
    /// connections that were opened with a different hello are dropped. A follower takes the cluster's incarnation from
    /// its leader's hello, so that hello must not be outdated.
    pub(super) fn take(&self, target: &Target, ours: &Hello) -> Option<Box<Introduced>> {
        let mut spare = self.0.lock();
        spare.retain(|spare| spare.since.elapsed() < AGE_MAX && spare.open.ours == *ours);
        let last = spare.iter().rposition(|spare| spare.target == *target)?;
        Some(spare.remove(last).open)
    }
}
