//! Joins an existing cluster.
//!
//! Source: `docs/reference/server.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::client::{Client, Error};
use super::proto::Join;
use rqlite_peer as peer;
use rqlite_store::Store;

/// Timeout of one attempt. It is long because a node that joins as a voter first has to receive all data.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(600);

/// For this long after a start, it is normal that other nodes aren't running yet.
const PATIENCE: Duration = Duration::from_secs(30);

/// The last message on each topic, so that attempts which fail in the same way are logged once.
#[derive(Debug, Default)]
pub(crate) struct LastLogged {
    messages: Mutex<BTreeMap<String, String>>,
    warnings: Mutex<BTreeMap<String, String>>,
}

impl LastLogged {
    /// Records `message` as the last message on `topic`. Returns whether it differs from the previous message.
    pub(crate) fn is_new(&self, topic: &str, message: &str) -> bool {
        replace(&self.messages, topic, message)
    }

    /// Like [`LastLogged::is_new`], but compares only with earlier warnings. A message that was logged as information
    /// is therefore logged once more when it becomes a warning.
    fn is_new_warning(&self, topic: &str, message: &str) -> bool {
        replace(&self.warnings, topic, message)
    }

    /// Forgets the last message on `topic`, so that [`LastLogged::is_new`] accepts it again.
    pub(crate) fn forget(&self, topic: &str) {
        self.messages.lock().remove(topic);
    }
}

/// Stores `message` under `topic`. Returns whether that has changed anything.
fn replace(last: &Mutex<BTreeMap<String, String>>, topic: &str, message: &str) -> bool {
    last.lock().insert(topic.into(), message.into()).as_deref() != Some(message)
}

/// How this node joins.
pub(crate) struct Joining {
    pub(crate) store: Store,
    /// The request, as of the start of this node.
    pub(crate) join: Join,
    pub(crate) attempts: u64,
    pub(crate) interval: Duration,
    pub(crate) logged: LastLogged,
    pub(crate) began: Instant,
}

/// Why this node could not join a cluster.
#[derive(Debug, thiserror::Error)]
pub enum Failed {
    /// All attempts have failed, and the last one was refused for this reason.
    #[error("failed to join cluster: {0}")]
    Refused(String),
    /// All attempts have failed, and the last one reached no leader.
    #[error("failed to join cluster")]
    Unreachable,
    /// Another running process uses this node's id, so this process must stop.
    #[error("{0}")]
    InUse(String),
}

/// Outcome of asking each address once.
#[derive(PartialEq)]
enum RoundOutcome {
    Joined,
    Refused(String),
    Unreachable,
}

/// How serious it is that the other nodes aren't running yet. This decides the log level.
#[derive(Clone, Copy)]
enum Absence {
    /// A cluster is being formed, so missing nodes are normal.
    Expected,
    /// The other nodes may be starting at the same time as this node.
    Likely,
    /// This is the last attempt to join.
    Fatal,
}

/// Whether the error means that the called node isn't running yet, or has no leader yet.
pub(crate) fn is_absent(error: &Error) -> bool {
    matches!(error, Error::NoLeader | Error::Peer(peer::Error::Dial { .. } | peer::Error::Timeout))
}

/// Whether the request reached no node that could have refused it.
fn is_unreachable(error: &Error) -> bool {
    use peer::Error::{Broken, Dial, Rqlite, TakingOver, Timeout};
    matches!(
        error,
        Error::NoLeader | Error::Peer(Dial { .. } | Broken(_) | Timeout | Rqlite { .. } | TakingOver { .. })
    )
}

impl Joining {
    /// Logs why this node is still waiting, unless the same message was just logged. The message is a warning only
    /// after [`PATIENCE`] has passed.
    pub(crate) fn log_wait(&self, topic: &str, text: &str) {
        if self.began.elapsed() < PATIENCE {
            if self.logged.is_new(topic, text) {
                tracing::info!("{text}");
            }
        } else if self.logged.is_new_warning(topic, text) {
            tracing::warn!("{text}");
        }
    }

    /// Tries to join through one of the nodes at `addresses`, in several rounds.
    pub(crate) async fn run(&self, client: &Client, addresses: &[String]) -> Result<(), Failed> {
        let mut failed = Failed::Unreachable;
        for attempt in 1..=self.attempts {
            let absence = if attempt < self.attempts { Absence::Likely } else { Absence::Fatal };
            failed = match self.ask_all(client, addresses, absence).await? {
                RoundOutcome::Joined => return Ok(()),
                RoundOutcome::Refused(why) => Failed::Refused(why),
                RoundOutcome::Unreachable => Failed::Unreachable,
            };
            if attempt < self.attempts {
                let interval = rqlite_base::go::Duration::from_millis(self.interval.as_millis() as i64);
                tracing::info!(
                    "could not join a cluster (attempt {attempt} of {}); trying again in {interval}",
                    self.attempts
                );
                sleep(self.interval).await;
            }
        }
        tracing::warn!("could not join a cluster through {} in {} attempts", addresses.join(", "), self.attempts);
        Err(failed)
    }

    /// Tries each of `addresses` once, and stops at the first successful join. Returns whether this node has joined.
    ///
    /// Errors: [`Failed::InUse`].
    pub(crate) async fn round(&self, client: &Client, addresses: &[String]) -> Result<bool, Failed> {
        let absence = if self.began.elapsed() < PATIENCE { Absence::Expected } else { Absence::Likely };
        Ok(self.ask_all(client, addresses, absence).await? == RoundOutcome::Joined)
    }

    async fn ask_all(&self, client: &Client, addresses: &[String], absence: Absence) -> Result<RoundOutcome, Failed> {
        let mut round = RoundOutcome::Unreachable;
        for address in addresses {
            // An attempt whose answer was lost may have made this node a member. If the node still called itself empty, the
            // leader would conclude that it has lost its data, and remove it.
            let is_empty = self.join.is_empty && self.store.members().has_peers().await != Ok(true);
            match client.join(address, Join { is_empty, ..self.join.clone() }, ATTEMPT_TIMEOUT).await {
                Ok(_) => {
                    tracing::info!("successfully joined cluster at {address}");
                    return Ok(RoundOutcome::Joined);
                }
                Err(Error::InUse(why)) => return Err(Failed::InUse(why)),
                Err(error) => {
                    let hint = match error {
                        Error::Unauthorized if !client.has_credentials() => " (did you forget to set -join-as?)",
                        _ => "",
                    };
                    if !is_unreachable(&error) {
                        round = RoundOutcome::Refused(format!("{error}{hint}"));
                    }
                    let text = format!("failed to join via node at {address}: {error}{hint}");
                    match absence {
                        Absence::Expected if is_absent(&error) => tracing::debug!("{text}"),
                        Absence::Likely if is_absent(&error) => self.log_wait(address, &text),
                        _ if self.logged.is_new_warning(address, &text) => tracing::warn!("{text}"),
                        _ => {}
                    }
                }
            }
        }
        Ok(round)
    }
}
