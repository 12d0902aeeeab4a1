//! Finds out whether all members know a higher level of format than the cluster has (`docs/design/levels.md`). Then
//! [`super::settings`] raises it, and nodes that don't know it are refused ([`rqlite_peer::identity`]).

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::Error;
use super::members::Members;
use rqlite_base::level::{self, FIRST, LEVEL};
use rqlite_raft::observed::Observed;

/// Longest wait of a request for a level that is about to come.
const RISE: Duration = Duration::from_secs(5);

/// How often it looks meanwhile.
const LOOK: Duration = Duration::from_millis(10);

/// The cluster's format version, and the next one that its members support.
pub(crate) struct FormatVersion {
    pub(crate) observed: Arc<Mutex<Observed>>,
    pub(crate) members: Arc<Members>,
}

impl FormatVersion {
    /// Returns the cluster's level of format.
    pub(crate) fn level(&self) -> u32 {
        level::named(self.observed.lock().level)
    }

    /// Whether the cluster has the level `wanted`. Waits if all members know it already: a new cluster answers requests before
    /// its first level is in the log, and no client should be told then that a member is too old.
    pub(crate) async fn has_level(&self, wanted: u32) -> Result<bool, Error> {
        let risen = async {
            while self.level() < wanted && self.next_level() >= Some(wanted) {
                sleep(LOOK).await;
            }
        };
        timeout(RISE, risen).await.map_err(|_| Error::NotReady)?;
        Ok(self.level() >= wanted)
    }

    /// Returns the highest level that all members know, if the cluster's is lower.
    pub(crate) fn next_level(&self) -> Option<u32> {
        let known = |id: &str| self.members.introduction(id).map_or(FIRST, |hello| level::named(hello.level));
        // A leader that is being removed isn't among the members.
        let next = self.members.list().iter().map(|member| known(&member.id)).min()?.min(LEVEL);
        (next > self.level()).then_some(next)
    }
}
