//! A node's *promise* to form a cluster only with one particular set of nodes. The promise keeps two overlapping groups
//! of waiting nodes from each forming a cluster. It is stored in the file `forming.json` in the data directory, so that
//! it survives a restart.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;

use rqlite_base::world::Disk;
use rqlite_base::world::disk::{read_small, replace_small};

/// How long a node that has agreed to one set of nodes refuses all other sets. An attempt to form a cluster succeeds or
/// fails long before this time is over.
const PROMISE_DURATION: Duration = Duration::from_secs(15);

/// The instance (the random name of the data directory) of each node, by node id.
pub(crate) type Nodes = BTreeMap<String, String>;

pub(crate) struct Promise {
    disk: Arc<dyn Disk>,
    file: PathBuf,
    started: Instant,
    /// When the promise was last made or renewed, and the nodes that it names.
    made: Option<(Instant, Nodes)>,
}

impl Promise {
    /// Creates the state for `data_dir`. A promise that an earlier process has stored there still counts.
    pub(crate) fn new(disk: Arc<dyn Disk>, data_dir: &Path) -> Self {
        Self { disk, file: data_dir.join("forming.json"), started: Instant::now(), made: None }
    }

    /// Promises to form a cluster of `nodes`. Returns false if this node has recently promised a different set of
    /// nodes. Otherwise both clusters could form, each with a quorum that includes this node.
    pub(crate) fn make(&mut self, nodes: Nodes) -> io::Result<bool> {
        let made = match self.made.take() {
            // The age of an earlier process's promise is unknown, and the wall clock may have been changed since. To be
            // safe, the promise counts from the start of this process.
            None => self.read()?.map(|nodes| (self.started, nodes)),
            made => made,
        };
        let is_same = made.as_ref().is_some_and(|(_, others)| *others == nodes);
        if !is_same && made.as_ref().is_some_and(|(at, _)| at.elapsed() < PROMISE_DURATION) {
            self.made = made;
            return Ok(false);
        }
        if !is_same {
            replace_small(&*self.disk, &self.file, json!(nodes).to_string().as_bytes())?;
        }
        self.made = Some((Instant::now(), nodes));
        Ok(true)
    }

    fn read(&self) -> io::Result<Option<Nodes>> {
        // Only this module writes the file. If the file is damaged anyway, it is read as an empty set. No proposal
        // matches that set, so all are refused until the promise expires.
        let parse = |bytes: Vec<u8>| serde_json::from_slice(&bytes).unwrap_or_default();
        Ok(read_small(&*self.disk, &self.file)?.map(parse))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;
    use rqlite_os as os;

    #[tokio::test(start_paused = true)]
    #[allow(clippy::disallowed_methods)]
    async fn a_node_agrees_to_one_cluster_at_a_time() {
        let directory = tempfile::tempdir().unwrap();
        let start = || Promise::new(os::world().disk, directory.path());
        let nodes = |ids: &[&str]| ids.iter().map(|id| (id.to_string(), format!("disk {id}"))).collect::<Nodes>();
        let one = nodes(&["a", "b", "c"]);
        let other = nodes(&["b", "d", "e"]);
        let mut promise = start();
        assert!(promise.make(one.clone()).unwrap());
        sleep(PROMISE_DURATION / 2).await;
        assert!(!promise.make(other.clone()).unwrap());
        assert!(promise.make(one.clone()).unwrap());
        // The node is restarted while the cluster forms.
        let mut promise = start();
        assert!(!promise.make(other.clone()).unwrap());
        sleep(PROMISE_DURATION / 2).await;
        assert!(!promise.make(other.clone()).unwrap());
        sleep(PROMISE_DURATION / 2).await;
        assert!(promise.make(other.clone()).unwrap());
        assert!(!start().make(one).unwrap());
    }
}
