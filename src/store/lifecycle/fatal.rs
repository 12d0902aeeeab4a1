//! Records the fault after which this node can't go on.

use std::sync::Arc;

use tokio::sync::watch;

use crate::Error;
use rqlite_db::database::Fault;
use rqlite_raft::state_machine::OnFatal;

/// The reason why this node can't go on, once there is one. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Fatal(watch::Sender<Option<String>>);

impl Fatal {
    /// Stops the node because of `fault`. Returns the error for the caller.
    pub(crate) fn stop(&self, fault: Fault) -> Error {
        self.record(fault.to_string());
        Error::Stopped(fault.to_string())
    }

    /// Returns a callback with which Raft stops the node.
    pub(crate) fn callback(&self) -> OnFatal {
        let fatal = self.clone();
        Arc::new(move |why| fatal.record(why))
    }

    /// Waits until the node can't go on, and returns the reason.
    pub(crate) async fn wait(&self) -> String {
        let mut fatal = self.0.subscribe();
        let why = fatal.wait_for(Option::is_some).await.expect("this is a sender, so the channel is never closed");
        why.clone().expect("there is a reason")
    }

    /// Keeps only the first reason, because later faults are consequences of the first.
    fn record(&self, why: String) {
        self.0.send_if_modified(|reason| {
            let is_first = reason.is_none();
            reason.get_or_insert(why);
            is_first
        });
    }
}
