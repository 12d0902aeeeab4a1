//! Commands about the node and its cluster.

use bytes::Bytes;
use hyper::{Method, StatusCode};

use super::client::{Request, status_line};
use super::error::Error;
use super::session::Session;
use super::tree::Tree;

pub(crate) async fn status(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    print_tree(session, "status", argument).await
}

pub(crate) async fn expvar(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    print_tree(session, "debug/vars", argument).await
}

/// Shows the nodes. Any argument counts as `all`.
pub(crate) async fn nodes(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    print_tree(session, if argument.is_some() { "nodes?nonvoters" } else { "nodes" }, None).await
}

pub(crate) async fn leader(session: &mut Session, _argument: Option<&str>) -> Result<(), Error> {
    let tree = tree(session, "nodes").await?;
    let Tree::Map(nodes) = &tree else { return Err(Error::Unexpected("no map of nodes".into())) };
    let leads = |node: &Tree| node.get("leader").and_then(Tree::text) == Some("true");
    let leader = nodes.iter().find(|(_, node)| leads(node));
    let (id, _) = leader.ok_or_else(|| Error::Response("no leader found".into()))?;
    let text = tree.print(Some(id));
    session.print(&text)
}

pub(crate) async fn ready(session: &mut Session, _argument: Option<&str>) -> Result<(), Error> {
    let response = session.client.send(Request::get("readyz")).await?;
    let is_ready = response.status == StatusCode::OK;
    response.collect().await?;
    session.print(if is_ready { "ready\n" } else { "not ready\n" })
}

/// Prints one name per line, or nothing if the node doesn't know the status key `extensions`.
pub(crate) async fn extensions(session: &mut Session, _argument: Option<&str>) -> Result<(), Error> {
    let body = match session.client.fetch(Request::get("status?key=extensions")).await? {
        Ok(body) => body,
        Err(StatusCode::NOT_FOUND) => return Ok(()),
        Err(status) => return Err(responded_with(status)),
    };
    let tree = parse(&body)?;
    let names = tree.get("names").or_else(|| tree.get("extensions")?.get("names"));
    let Some(Tree::List(names)) = names else { return Ok(()) };
    session.print(&names.iter().filter_map(Tree::text).map(|name| format!("{name}\n")).collect::<String>())
}

/// Waits until the leader has compared the nodes.
pub(crate) async fn attest(session: &mut Session, _argument: Option<&str>) -> Result<(), Error> {
    let body = session.client.fetch(Request::post("attest")).await?.map_err(responded)?;
    let tree = parse(&body)?;
    let value = |key: &str| tree.get(key).and_then(Tree::text).unwrap_or("0").to_string();
    let different = match tree.get("different") {
        Some(Tree::List(nodes)) => nodes.iter().filter_map(Tree::text).collect::<Vec<_>>().join(", "),
        _ => String::new(),
    };
    session.print(&if different.is_empty() {
        format!("all nodes have the same content, as of log entry {}\n", value("inspected_index"))
    } else {
        format!("the content of node {different} differs; the log of the leader says more\n")
    })
}

pub(crate) async fn snapshot(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let logs = argument.unwrap_or("0");
    let count: u64 = logs.parse().map_err(|_| Error::Usage(format!("invalid trailing logs value: {logs}")))?;
    match session.client.fetch(Request::post(format!("snapshot?trailing_logs={count}"))).await? {
        Ok(_) | Err(StatusCode::NO_CONTENT) => Ok(()),
        Err(status) => Err(responded(status)),
    }
}

pub(crate) async fn reap(session: &mut Session, _argument: Option<&str>) -> Result<(), Error> {
    let body = session.client.fetch(Request::post("reap")).await?.map_err(responded)?;
    let tree = parse(&body)?;
    let count = |key: &str| tree.get(key).and_then(Tree::text).unwrap_or("0");
    let snapshots = count("snapshots_reaped");
    let wals = count("wals_checkpointed");
    session.print(&format!("snapshots reaped: {snapshots}, WALs checkpointed: {wals}\n"))
}

pub(crate) async fn remove(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let id = argument.ok_or_else(|| Error::Usage("please specify the ID of the node to remove".into()))?;
    let request = Request::new(Method::DELETE, "remove").body(id_json(id));
    session.client.fetch(request).await?.map(|_| ()).map_err(responded_with)
}

pub(crate) async fn stepdown(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    // The next leader wouldn't know the open transaction.
    session.refuse_in_transaction(".stepdown")?;
    let request = Request::post("leader?wait=true");
    let request = match argument {
        Some(id) => Request { content_type: Some("application/json"), ..request.body(id_json(id)) },
        None => request,
    };
    session.client.fetch(request).await?.map(|_| ()).map_err(responded)
}

/// Returns a node's answer as a tree.
pub(crate) async fn tree(session: &mut Session, path: &str) -> Result<Tree, Error> {
    let body = session.client.fetch(Request::get(path)).await?.map_err(responded_with)?;
    parse(&body)
}

async fn print_tree(session: &mut Session, path: &str, only: Option<&str>) -> Result<(), Error> {
    let text = tree(session, path).await?.print(only);
    session.print(&text)
}

fn parse(body: &Bytes) -> Result<Tree, Error> {
    let text = std::str::from_utf8(body).map_err(|error| Error::Unexpected(error.to_string()))?;
    Ok(Tree::parse(text)?)
}

fn id_json(id: &str) -> String {
    serde_json::json!({ "id": id }).to_string()
}

/// Quirk: as in rqlite, some commands print a colon here and some don't.
fn responded_with(status: StatusCode) -> Error {
    Error::Response(format!("server responded with: {}", status_line(status)))
}

pub(crate) fn responded(status: StatusCode) -> Error {
    Error::Response(format!("server responded with {}", status_line(status)))
}
