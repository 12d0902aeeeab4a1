//! Finds out whether all members support a higher format version than the cluster has
//! (`docs/design/format-versions.md`). If they do, [`super::settings`] raises the cluster's version. From then on,
//! nodes that don't support it are refused ([`rqlite_peer::identity`]).

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::members::Members;
use crate::Error;
use rqlite_base::format_version::{self, FIRST};
use rqlite_raft::observed::Observed;

/// How long a request waits for the cluster to switch to a format version that all members already support.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often the request checks meanwhile.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The cluster's format version, and the next one that its members support.
pub(crate) struct FormatVersion {
    pub(crate) observed: Arc<Mutex<Observed>>,
    pub(crate) members: Arc<Members>,
}

impl FormatVersion {
    /// Returns the cluster's format version.
    pub(crate) fn current(&self) -> u32 {
        format_version::named(self.observed.lock().format_version)
    }

    /// Whether the cluster has at least the format version `wanted`. If all members support that version but the
    /// cluster hasn't switched yet, waits for the switch. A new cluster answers requests before its first format
    /// version is in the log, and its clients shouldn't be told that a member is too old.
    pub(crate) async fn is_at_least(&self, wanted: u32) -> Result<bool, Error> {
        let risen = async {
            while self.current() < wanted && self.next() >= Some(wanted) {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(UPGRADE_TIMEOUT, risen).await.map_err(|_| Error::NotReady)?;
        Ok(self.current() >= wanted)
    }

    /// Returns the highest format version that all members support, if the cluster's is lower.
    pub(crate) fn next(&self) -> Option<u32> {
        let known =
            |id: &str| self.members.introduction(id).map_or(FIRST, |hello| format_version::named(hello.format_version));
        // Also limit the version to this node's own, because a leader that is being removed isn't among the members.
        let next = self.members.list().iter().map(|member| known(&member.id)).min()?.min(known(self.members.id()));
        (next > self.current()).then_some(next)
    }
}
