//! Commands about the node and its cluster.

use std::collections::BTreeMap;
use std::io::IsTerminal;

use bytes::Bytes;
use hyper::{Method, StatusCode};

use crate::connection::client::{Request, accepted, status_line};
use crate::error::Error;
use crate::output::tree::Tree;
use crate::session::Session;
use rqlite_base::escape;

pub(crate) async fn status(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    print_tree(session, "status", argument).await
}

pub(crate) async fn expvar(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    print_tree(session, "debug/vars", argument).await
}

/// Shows the nodes: at a terminal as a table, and for scripts as rqlite's tree. Any argument counts as `all`.
pub(crate) async fn nodes(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let tree = tree(session, if argument.is_some() { "nodes?nonvoters&release" } else { "nodes?release" }).await?;
    match &tree {
        Tree::Map(nodes) if std::io::stdout().is_terminal() => session.print(&table_of_nodes(nodes)),
        _ => session.print(&tree.print()),
    }
}

fn table_of_nodes(nodes: &BTreeMap<String, Tree>) -> String {
    let row = |(id, node): (&String, &Tree)| {
        let text = |key: &str| node.get(key).and_then(Tree::text);
        let role = match (text("leader"), text("voter")) {
            (Some("true"), _) => "leader",
            (_, Some("true")) => "voter",
            _ => "replica",
        };
        let milliseconds =
            text("time").and_then(|time| time.parse().ok()).map(|time: f64| format!("{:.1} ms", time * 1e3));
        let answer = milliseconds.as_deref().unwrap_or("none");
        let release = text("release").or(text("version"));
        let cells = [Some(id.as_str()), Some(role), text("api_addr"), text("addr"), release, Some(answer)];
        cells.map(|cell| escape::screen(cell.filter(|cell| !cell.is_empty()).unwrap_or("-")).into_owned())
    };
    let names = ["id", "role", "api", "raft", "release", "answer"].map(String::from);
    let rows: Vec<_> = std::iter::once(names).chain(nodes.iter().map(row)).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let line = |row: &[String; 6]| {
        let cells: Vec<_> = row.iter().enumerate().map(|(at, cell)| format!("{cell:0$}", width(at))).collect();
        format!("{}\n", cells.join("  ").trim_end())
    };
    let failure = |(id, node): (&String, &Tree)| {
        Some(format!("{}\n", escape::screen(&format!("node {id}: {}", node.get("error")?.text()?))))
    };
    rows.iter().map(line).chain(nodes.iter().filter_map(failure)).collect()
}

pub(crate) async fn leader(session: &mut Session, _argument: Option<&str>) -> Result<(), Error> {
    let tree = tree(session, "nodes").await?;
    let Tree::Map(nodes) = &tree else { return Err(Error::Unexpected("no map of nodes".into())) };
    let leads = |node: &Tree| node.get("leader").and_then(Tree::text) == Some("true");
    let leader = nodes.iter().find(|(_, node)| leads(node));
    let (id, _) = leader.ok_or_else(|| Error::Response("no leader found".into()))?;
    let text = tree.print_only(id).expect("the leader is one of the nodes");
    session.print(&text)
}

/// Fails with the node's reason unless it is ready.
pub(crate) async fn ready(session: &mut Session, _argument: Option<&str>) -> Result<(), Error> {
    let response = session.client.send(Request::get("readyz")).await?;
    let status = response.status;
    let body = response.collect().await?;
    if status == StatusCode::OK {
        return session.print("ready\n");
    }
    session.print("not ready\n")?;
    Err(match String::from_utf8_lossy(&body).rsplit_once("[+]") {
        Some((_, why)) => Error::Response(why.into()),
        None if status == StatusCode::UNAUTHORIZED => Error::Unauthorized,
        None => responded_with(status),
    })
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

/// Waits until the leader has compared the nodes. Fails if they differ.
pub(crate) async fn attest(session: &mut Session, _argument: Option<&str>) -> Result<(), Error> {
    let body = session.client.fetch(Request::post("attest")).await?.map_err(responded)?;
    let tree = parse(&body)?;
    let value = |key: &str| tree.get(key).and_then(Tree::text).unwrap_or("0").to_string();
    let different = match tree.get("different") {
        Some(Tree::List(nodes)) => nodes.iter().filter_map(Tree::text).collect::<Vec<_>>().join(", "),
        _ => String::new(),
    };
    if !different.is_empty() {
        return Err(Error::Response(format!(
            "the content of node {different} differs; the log of the leader says more"
        )));
    }
    if let Some(damage) = tree.get("damage").and_then(Tree::text) {
        return Err(Error::Response(format!("the database is damaged: {damage}")));
    }
    session.print(&format!("all nodes have the same content, as of log entry {}\n", value("inspected_index")))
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
    change_cluster(session, request).await
}

pub(crate) async fn stepdown(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    // The next leader wouldn't know the open transaction.
    session.refuse_in_transaction(".stepdown")?;
    let request = Request::post("leader?wait=true");
    let request = match argument {
        Some(id) => Request { content_type: Some("application/json"), ..request.body(id_json(id)) },
        None => request,
    };
    change_cluster(session, request).await
}

pub(crate) async fn demote(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let id = argument.ok_or_else(|| Error::Usage("please specify the ID of the node to demote".into()))?;
    // A leader that is demoted hands over, and the next one wouldn't know the open transaction.
    session.refuse_in_transaction(".demote")?;
    change_role(session, "demote", id.trim()).await
}

/// Promotes or demotes the node `id`, as `path` says.
pub(super) async fn change_role(session: &mut Session, path: &str, id: &str) -> Result<(), Error> {
    let response = session.client.send(Request::post(path).body(id_json(id))).await?;
    match response.status {
        StatusCode::OK => Ok(()),
        StatusCode::UNAUTHORIZED => Err(Error::Unauthorized),
        _ => Err(response.into_error("server responded with:", ", ").await),
    }
}

/// Sends a request whose answer has a body only if it is refused.
async fn change_cluster(session: &mut Session, request: Request) -> Result<(), Error> {
    match session.client.send(request).await? {
        response if response.status == StatusCode::UNAUTHORIZED => Err(Error::Unauthorized),
        response => accepted(response).await.map(drop),
    }
}

/// Returns a node's answer as a tree.
pub(crate) async fn tree(session: &mut Session, path: &str) -> Result<Tree, Error> {
    let body = session.client.fetch(Request::get(path)).await?.map_err(responded_with)?;
    parse(&body)
}

async fn print_tree(session: &mut Session, path: &str, only: Option<&str>) -> Result<(), Error> {
    let tree = tree(session, path).await?;
    let Some(key) = only.map(str::trim) else { return session.print(&tree.print()) };
    let unknown = || Error::Usage(format!("unknown key {key}; without a key, the command shows all of them"));
    session.print(&tree.print_only(key).ok_or_else(unknown)?)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_takes_one_line() {
        let Ok(Tree::Map(nodes)) = Tree::parse(
            r#"{"1": {"api_addr": "http://a:4001", "addr": "a:4002", "version": "10", "release": "0.3.0", "voter": true, "leader": true, "time": 2e-7},
                "2": {"api_addr": "http://b:4001", "addr": "b:4002", "version": "10", "voter": false, "leader": false, "time": 0.0123},
                "3": {"addr": "c:4002", "version": "", "voter": true, "leader": false, "error": "connection refused"}}"#,
        ) else {
            unreachable!()
        };
        insta::assert_snapshot!(table_of_nodes(&nodes), @r"
        id  role     api            raft    release  answer
        1   leader   http://a:4001  a:4002  0.3.0    0.0 ms
        2   replica  http://b:4001  b:4002  10       12.3 ms
        3   voter    -              c:4002  -        none
        node 3: connection refused
        ");
    }
}
