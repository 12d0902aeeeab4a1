//! The nodes with which this one has agreed to form a cluster. The file `forming.json` in the data directory names them, so that
//! the promise also holds for a node that is restarted in between.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;

use rqlite_base::world::Disk;
use rqlite_base::world::disk::{read_small, replace_small};

/// How long a node that has agreed to form a cluster with some nodes agrees to no others. The cluster is formed long before
/// that, or not at all.
const PROMISE_DURATION: Duration = Duration::from_secs(15);

/// The instance of each node, by its id.
pub(crate) type Nodes = BTreeMap<String, String>;

pub(crate) struct Promise {
    disk: Arc<dyn Disk>,
    file: PathBuf,
    started: Instant,
    /// The nodes, and when they were last agreed on.
    made: Option<(Instant, Nodes)>,
}

impl Promise {
    /// Begins with what the last process has noted in `data_dir`.
    pub(crate) fn new(disk: Arc<dyn Disk>, data_dir: &Path) -> Self {
        Self { disk, file: data_dir.join("forming.json"), started: Instant::now(), made: None }
    }

    /// Agrees to form a cluster of `nodes`. Returns false if this node has recently agreed to another one: otherwise
    /// both could form, each with a quorum that includes this node.
    pub(crate) fn make(&mut self, nodes: Nodes) -> io::Result<bool> {
        let made = match self.made.take() {
            // How long ago the last process has promised this isn't known. The clock may have been set meanwhile.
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
        // Nobody else writes the file. If it is damaged all the same, nothing equals what was promised.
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
        let (one, other) = (nodes(&["a", "b", "c"]), nodes(&["b", "d", "e"]));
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
