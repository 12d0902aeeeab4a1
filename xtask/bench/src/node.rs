//! Starts the nodes that are measured, and sends them requests that may take hours.

use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

use anyhow::Context;
use harness::node::Node;
use serde_json::{Value, json};

/// Time limit of a request or a wait. It only ends a run that hangs.
pub const TIMEOUT_HOURS: u64 = 4;

/// Returns a node with Raft's default timeouts, which isn't started yet.
pub fn prepare(directory: &Path, flags: &[&str]) -> Node {
    fs::create_dir_all(directory).unwrap();
    let mut node = Node::new(directory, flags);
    node.use_default_timeouts();
    node
}

/// Starts a node, and waits until it is ready.
pub fn start(directory: &Path, flags: &[&str]) -> Node {
    let mut node = prepare(directory, flags);
    node.start();
    node
}

/// Returns the body of the response to a GET request, without keeping it in memory.
pub fn download(node: &Node, path: &str) -> anyhow::Result<impl Read + use<>> {
    Ok(ureq::get(node.url(path)).call().with_context(|| path.to_string())?.into_body().into_reader())
}

/// Returns the response to a GET request as JSON.
pub fn get(node: &Node, path: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_reader(download(node, path)?)?)
}

/// Sends a POST request, and returns the response.
pub fn post(node: &Node, path: &str, body: &str) -> anyhow::Result<String> {
    let separator = if path.contains('?') { '&' } else { '?' };
    let answer = ureq::post(node.url(&format!("{path}{separator}timeout={TIMEOUT_HOURS}h"))).send(body);
    Ok(answer.with_context(|| format!("{path}\n{}", node.log()))?.into_body().read_to_string()?)
}

/// Sends a file as the body of a POST request, and returns the response.
pub fn post_file(node: &Node, path: &str, file: &Path) -> anyhow::Result<String> {
    Ok(ureq::post(node.url(path)).send(File::open(file)?)?.into_body().read_to_string()?)
}

/// Runs a write, and returns its index.
pub fn write(node: &Node, sql: &str) -> anyhow::Result<u64> {
    let answer: Value = serde_json::from_str(&post(node, "/db/execute?raft_index", &json!([sql]).to_string())?)?;
    let index = answer["raft_index"].as_u64().filter(|_| answer["results"][0]["error"].is_null());
    index.with_context(|| format!("{sql}: {answer}"))
}

/// Returns the first row of a query of the node's own database. It is an error if there is none.
pub fn query(node: &Node, sql: &str) -> anyhow::Result<Value> {
    let path = format!("/db/query?level=none&db_timeout={TIMEOUT_HOURS}h");
    let answer: Value = serde_json::from_str(&post(node, &path, &json!([sql]).to_string())?)?;
    answer.pointer("/results/0/values/0").cloned().with_context(|| format!("{sql}: {answer}"))
}
