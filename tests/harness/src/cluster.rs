//! Nodes that form a cluster. The node at position 0 has the id 1, and so on.

use std::cell::Cell;
use std::fs;
use std::path::Path;

use tempfile::TempDir;

use crate::node::{Node, get};
use crate::wait::eventually;

pub struct Cluster {
    pub nodes: Vec<Node>,
    pub directory: TempDir,
}

impl Cluster {
    /// Starts `count` nodes, which form a cluster.
    pub fn form(count: usize) -> Self {
        Self::form_with(count, &[])
    }

    /// Like [`Cluster::form`], with additional flags for each node.
    pub fn form_with(count: usize, flags: &[&str]) -> Self {
        Self::form_in(tempfile::tempdir().unwrap(), count, |node| node.add_flags(flags))
    }

    /// Like [`Cluster::form`], in `directory`. `prepare` can change each node in turn, before it starts.
    pub fn form_in(directory: TempDir, count: usize, mut prepare: impl FnMut(&mut Node)) -> Self {
        let mut nodes: Vec<Node> = (1..=count).map(|number| node(directory.path(), number)).collect();
        let join = nodes.iter().map(Node::raft).collect::<Vec<_>>().join(",");
        for node in &mut nodes {
            node.add_flags(&["-bootstrap-expect", &count.to_string(), "-join", &join]);
            prepare(node);
            node.spawn();
        }
        let mut cluster = Self { nodes, directory };
        cluster.wait_until_ready();
        cluster
    }

    /// Starts one more node, which joins through the last one.
    pub fn join(&mut self, flags: &[&str]) -> &mut Node {
        let mut node = self.newcomer();
        node.add_flags(flags);
        node.spawn();
        wait_until_formed(&mut node);
        self.nodes.push(node);
        self.nodes.last_mut().expect("just pushed")
    }

    /// The node that would join next. It isn't started, and isn't among the `nodes`.
    pub fn newcomer(&self) -> Node {
        let mut node = node(self.directory.path(), self.nodes.len() + 1);
        node.add_flags(&["-join", &self.nodes.last().expect("there is one").raft()]);
        node
    }

    pub fn wait_until_ready(&mut self) {
        self.nodes.iter_mut().for_each(wait_until_formed);
    }

    /// Returns the position of the leader, as the node at position `at` sees it. Waits until that node knows a leader.
    pub fn leader(&self, at: usize) -> usize {
        let leader = Cell::new(None);
        eventually("there is a leader", || {
            let status = get(&self.nodes[at], "/status").json();
            leader.set(status["store"]["leader"]["node_id"].as_str().and_then(|id| id.parse::<usize>().ok()));
            leader.get().is_some()
        });
        leader.get().expect("there is a leader") - 1
    }

    /// Returns a node that isn't the leader.
    pub fn follower(&self) -> &Node {
        &self.nodes[(self.leader(0) + 1) % self.nodes.len()]
    }
}

/// A node with the id `number`, in a new directory of that name.
pub fn node(directory: &Path, number: usize) -> Node {
    let directory = directory.join(number.to_string());
    fs::create_dir(&directory).unwrap();
    Node::new(&directory, &["-node-id", &number.to_string()])
}

/// Waits until the node is ready and has joined its cluster.
pub fn wait_until_formed(node: &mut Node) {
    node.wait_until_ready();
    eventually("the node is part of its cluster", || {
        let log = node.log();
        let start = log.rfind("launch command").unwrap_or(0);
        log[start..].contains("node HTTP API available")
    });
}
