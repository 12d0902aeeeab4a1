//! What all parts of the store share.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::fatal::Fatal;
use crate::Options;
use crate::transfers::temporaries::Temporaries;
use crate::upkeep::free_space::FreeSpace;
use rqlite_base::metrics::Metrics;
use rqlite_base::world::World;
use rqlite_db::database::Paths;
use rqlite_db::past::RecentPast;
use rqlite_db::readers::Readers;
use rqlite_raft::Raft;
use rqlite_raft::observed::Published;

/// The node's settings, its Raft and its database. Each part holds the core, and the core holds no part.
pub(crate) struct Core {
    pub world: World,
    pub paths: Paths,
    pub options: Options,
    pub metrics: Arc<Metrics>,
    pub raft: Raft,
    pub observed: Published,
    pub readers: Readers,
    pub past: Arc<RecentPast>,
    pub fatal: Fatal,
    pub free_space: Arc<FreeSpace>,
    pub temporaries: Arc<Temporaries>,
    pub opened_at: Instant,
}

impl Core {
    /// Returns the time until the store's age is next a whole number of seconds. The tasks that check something every
    /// second wait for that, so that together they wake an idle node only once.
    pub(crate) fn until_next_second(&self) -> Duration {
        Duration::from_secs(1) - Duration::from_nanos(self.opened_at.elapsed().subsec_nanos().into())
    }
}
