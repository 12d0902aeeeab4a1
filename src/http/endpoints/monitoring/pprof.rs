//! GET /debug/pprof/…: profiles of this process for the program `pprof`, if it has `-http-pprof`.

use std::time::Duration;

use hyper::StatusCode;
use tokio::time::sleep;

use crate::api::{Call, Failure, Params, Response};
use crate::requests::params::{AnyNode, parameters};
use crate::responses::response;
use rqlite_base::secret::command_line;
use rqlite_base::world::Lane;
use rqlite_base::world::host::Profile;

const DEFAULT_SECONDS: u64 = 30;

const INDEX: &str = "\
<!DOCTYPE html>
<title>Profiles</title>
<p>Profiles of this node. Each link records one for 30 seconds; <code>?seconds=5</code> makes it shorter.
<ul>
<li><a href=\"/debug/pprof/profile\">profile</a>: CPU profile
<li><a href=\"/debug/pprof/heap\">heap</a>: which functions allocate memory, and how much of it is in use at the end
<li><a href=\"/debug/pprof/cmdline\">cmdline</a>: the command line of this process
</ul>
<p>Open them with <code>go tool pprof</code>, or another program that knows its format.
";

parameters! {
    pub(crate) struct Pprof {
        /// How long a profile is recorded.
        seconds: Option<u64>,
        _node: AnyNode,
    }
}

pub(crate) async fn handle(call: Call, Params(params): Params<Pprof>) -> Result<Response, Failure> {
    if !call.api.config.serves_profiles {
        return Ok(response::empty(StatusCode::NOT_FOUND));
    }
    let host = call.api.world.host.clone();
    let profile = match call.uri.path().trim_start_matches("/debug/pprof").trim_matches('/') {
        "" => return Ok(response::ok("text/html; charset=utf-8", INDEX)),
        "cmdline" => return Ok(response::ok(response::TEXT, command_line(&host.facts().arguments).join("\0"))),
        "profile" => Profile::Cpu,
        "heap" | "allocs" => Profile::Memory,
        _ => return Ok(response::plain(StatusCode::NOT_FOUND, "Unknown profile")),
    };
    let lane = Lane::start(&*call.api.world.lanes, "profile", ());
    let recorded = match lane.call(move |()| host.record(profile)).await {
        Ok(recording) => {
            sleep(Duration::from_secs(params.seconds.unwrap_or(DEFAULT_SECONDS))).await;
            lane.call(|()| recording.finish()).await
        }
        Err(error) => Err(error),
    };
    Ok(match recorded {
        Ok(recorded) => response::ok("application/octet-stream", recorded),
        Err(error) => response::plain(StatusCode::INTERNAL_SERVER_ERROR, &format!("cannot record a profile: {error}")),
    })
}
