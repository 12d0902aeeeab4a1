//! Finds out whether all members support a higher format version than the cluster has (`docs/design/format-versions.md`). Then
//! [`super::settings`] raises it, and nodes that don't support it are refused ([`rqlite_peer::identity`]).

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::Error;
use super::members::Members;
use rqlite_base::format_version::{self, FIRST, LATEST};
use rqlite_raft::observed::Observed;

/// How long a request waits for a format version that all members support already.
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

    /// Whether the cluster has the format version `wanted`. Waits if all members support it already: a new cluster answers requests before
    /// its first format version is in the log, and no client should be told then that a member is too old.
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
        // A leader that is being removed isn't among the members.
        let next = self.members.list().iter().map(|member| known(&member.id)).min()?.min(LATEST);
        (next > self.current()).then_some(next)
    }
}
