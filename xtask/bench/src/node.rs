//! A node for benchmarks that transfer a lot of data. Requests have no timeout, and their bodies are streamed rather
//! than kept in memory.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::Path;

use anyhow::Context;

/// Bytes that are read at once from a response.
const CHUNK_BYTES: usize = 256 << 10;

/// A running node. It is killed when it is dropped.
pub struct Node {
    pub process: harness::node::Node,
    /// Resident memory in bytes, when the node had just become ready. It is 0 after [`Node::spawn`].
    idle: u64,
}

impl Node {
    /// Starts a node in `directory`, and waits until it is ready. Data that is already there is kept.
    pub fn start(directory: &Path, flags: &[&str]) -> anyhow::Result<Self> {
        let mut node = Self::spawn(directory, flags)?;
        node.process.wait_until_ready();
        node.idle = node.process.memory("VmRSS:");
        Ok(node)
    }

    /// Like [`Node::start`], but doesn't wait.
    pub fn spawn(directory: &Path, flags: &[&str]) -> anyhow::Result<Self> {
        fs::create_dir_all(directory)?;
        let mut process = harness::node::Node::new(directory, flags);
        process.use_default_timeouts();
        process.spawn();
        Ok(Self { idle: 0, process })
    }

    /// Writes the body of a successful response to `out`, and returns its length.
    pub fn get(&self, path: &str, out: &mut dyn Write) -> anyhow::Result<u64> {
        let mut answer = ureq::get(self.process.url(path)).call()?;
        let mut body = answer.body_mut().as_reader();
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut length = 0;
        loop {
            match body.read(&mut chunk)? {
                0 => return Ok(length),
                count => {
                    out.write_all(&chunk[..count])?;
                    length += count as u64;
                }
            }
        }
    }

    /// Sends a file as the body of a POST request, and returns the response.
    pub fn post_file(&self, path: &str, file: &Path) -> anyhow::Result<String> {
        let answer = ureq::post(self.process.url(path)).send(File::open(file)?)?;
        Ok(answer.into_body().read_to_string()?)
    }

    /// Sends a short POST request, and returns the response.
    pub fn post(&self, path: &str, body: &str) -> anyhow::Result<String> {
        let answer = ureq::post(self.process.url(path)).send(body)?;
        Ok(answer.into_body().read_to_string()?)
    }

    /// Returns the peak of the node's resident memory, in KiB above what it had right after the start.
    pub fn peak_over_idle_kib(&self) -> u64 {
        self.process.peak_memory().saturating_sub(self.idle) >> 10
    }
}

/// Whether the log archive has begun.
pub fn has_archive(node: &Node) -> bool {
    get(node, "/status?key=auto_backups.history.line").is_ok_and(|line| line != "")
}

/// Returns the response to a GET of `path` as JSON.
pub fn get(node: &Node, path: &str) -> anyhow::Result<serde_json::Value> {
    let mut answer = Vec::new();
    node.get(path, &mut answer).with_context(|| path.to_string())?;
    Ok(serde_json::from_slice(&answer)?)
}
