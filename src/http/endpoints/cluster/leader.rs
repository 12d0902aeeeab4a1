//! GET /leader: shows the leader. POST /leader: makes the leader hand over to another node.

use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use serde::Deserialize;

use super::nodes::Node;
use crate::api::{Body, Call, Failure, Params, Response};
use crate::middleware::proxy;
use crate::requests::params::{Forwarding, Layout, parameters};
use crate::requests::receive;
use crate::responses::error::cause;
use crate::responses::response;
use hyper::Method;
use rqlite_base::go::json_writer::Json;
use rqlite_base::world::spawn;
use rqlite_store::members;

#[derive(Deserialize)]
struct Stepdown {
    /// As in Go, the case of the name doesn't matter.
    #[serde(alias = "ID", alias = "Id", alias = "iD")]
    id: Option<String>,
}

parameters! {
    pub(crate) struct Leader {
        /// With POST: responds only when the other node leads.
        wait: bool,
        layout: Layout,
        forwarding: Forwarding,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Leader>, body: Body) -> Result<Response, Failure> {
    match call.method {
        Method::POST => step_down(call, params, body).await,
        _ => show(&call, params).await,
    }
}

async fn show(call: &Call, params: Leader) -> Result<Response, Failure> {
    let leader = call.api.store().and_then(|store| store.leader()).ok_or(Failure::LeaderNotFound)?;
    let mut json = Json::new(params.layout.pretty);
    Node::probe(call, leader, params.forwarding.timeout.or_default()).await.write(&mut json);
    Ok(response::ok(response::JSON, json.take()))
}

/// Makes the leader hand over to the node that the client names, or to any other voter.
///
/// Source: `docs/reference/server.md`.
async fn step_down(mut call: Call, params: Leader, body: Body) -> Result<Response, Failure> {
    let store = call.store()?.clone();
    let (bytes, _held) = receive::collect(&call, body).await?;
    let id = successor(&bytes)?;
    let members = store.members().list();
    if let Some(id) = &id {
        let member = members.iter().find(|member| member.id == *id).ok_or(Failure::NotMember)?;
        if member.is_leader {
            return Err(members::Error::AlreadyLeader.into());
        }
        // rqlite accepts a non-voter here. But a non-voter can't be elected, so in rqlite the old leader is just
        // elected again.
        if !member.is_voter {
            return Err(members::Error::NotVoter.into());
        }
        // A leader of the previous release ignores a body of any other type.
        call.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    }
    if !members.iter().any(|member| member.is_leader) {
        return Err(Failure::LeaderNotFound);
    }
    if let Some(response) = proxy::forward(&call, params.forwarding, bytes).await? {
        return Ok(response);
    }
    let timeout = params.forwarding.timeout.or_default();
    if !params.wait {
        store.members().check_step_down(id.as_deref())?;
        // As in rqlite, the client doesn't wait for the election.
        spawn(async move {
            if let Err(error) = store.members().step_down(id.as_deref(), timeout).await
                && error != members::Error::NotLeader
            {
                tracing::warn!("could not hand over leadership: {error}");
            }
        });
        return Ok(response::empty(StatusCode::OK));
    }
    store.members().step_down(id.as_deref(), timeout).await?;
    Ok(response::empty(StatusCode::OK))
}

/// Returns the node that a body names, if it names one.
fn successor(body: &[u8]) -> Result<Option<String>, Failure> {
    let mut values = serde_json::Deserializer::from_slice(body).into_iter::<Option<Stepdown>>();
    let first = values.next().transpose().map_err(|error| Failure::InvalidJson(cause(error)))?;
    if !body[values.byte_offset()..].trim_ascii().is_empty() {
        return Err(Failure::InvalidJson(cause("unexpected data after request")));
    }
    Ok(first.flatten().and_then(|stepdown| stepdown.id).filter(|id| !id.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::successor;

    #[test]
    fn a_body_names_one_node_or_none() {
        for body in ["", " \n", "{}", "null", r#"{"id":""}"#] {
            assert_eq!(successor(body.as_bytes()).unwrap(), None, "{body}");
        }
        assert_eq!(successor(b"{\"ID\":\"2\"}\n").unwrap().as_deref(), Some("2"));
        let error = successor(br#"{"id":"2"} {"id":"3"}"#).unwrap_err();
        assert_eq!(error.to_string(), "invalid JSON: unexpected data after request");
        assert!(successor(b"id=2").is_err());
    }
}
