//! The endpoint for change data capture (`-cdc-config`): a simulated web server on a machine of its own. During the
//! chaos phase, it refuses some requests, with all the statuses that web servers and proxies use for errors and
//! redirects. It also accepts some requests without ever answering them.

use std::convert::Infallible;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::header::{HeaderValue, LOCATION};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rqlite::world::{Event, Net};
use serde_json::Value;

use super::shared::{Phase, Shared};
use crate::random::Random;
use crate::world::clock;
use crate::world::net::SimNet;

/// Name of the endpoint's machine.
pub const HOST: &str = "cdc";
pub const URL: &str = "http://cdc:9100/changes";
const ADDRESS: &str = "0.0.0.0:9100";

/// The statuses with which requests are refused. None of them acknowledges the changes.
const REFUSALS: [u16; 21] =
    [301, 302, 303, 307, 308, 400, 401, 403, 404, 405, 408, 409, 410, 413, 415, 422, 429, 500, 502, 503, 504];

/// The CDC endpoint. It records the changes that it accepts in the history.
#[derive(Clone)]
pub struct Endpoint {
    shared: Shared,
    random: Arc<Mutex<Random>>,
    /// The period in which the endpoint refuses all requests.
    outage: Range<Duration>,
}

impl Endpoint {
    pub fn new(random: Random, shared: &Shared) -> Self {
        Self {
            shared: shared.clone(),
            outage: random.fork("outage").outage(clock::elapsed()),
            random: Arc::new(Mutex::new(random)),
        }
    }

    /// Answers requests until the run ends.
    pub async fn serve(self) -> turmoil::Result {
        let net = SimNet::new(HOST, &self.shared.network, self.shared.trace.clone());
        let mut listener = net.listen(ADDRESS).await.expect("the port is free");
        while let Ok((stream, _)) = listener.accept().await {
            let endpoint = self.clone();
            let service = service_fn(move |request| endpoint.clone().answer(request));
            rqlite::world::spawn(async move {
                // Errors are expected: a node that stops or changes its address breaks its connections.
                let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
            });
        }
        Ok(())
    }

    async fn answer(self, request: Request<Incoming>) -> Result<Response<Empty<Bytes>>, Infallible> {
        let mut response = Response::new(Empty::new());
        let body = request.into_body().collect().await;
        let (drawn, refusal) = {
            let mut random = self.random.lock();
            let is_disturbed = self.shared.phase() <= Phase::Chaos;
            (
                if is_disturbed {
                    if self.outage.contains(&clock::elapsed()) { 0 } else { random.below(10) }
                } else {
                    u64::MAX
                },
                random.one_of(REFUSALS),
            )
        };
        self.shared.trace.line(format_args!("{HOST} {drawn} {:?}", body.as_ref().map(|_| ())));
        match body.map(|body| serde_json::from_slice::<Value>(&body.to_bytes())) {
            Ok(Ok(envelope)) if drawn > 1 => {
                let mut history = self.shared.history();
                history.reached.note(Event::ChangeDelivered);
                let applied = history.operations().applied();
                let result = history.deliveries.add(&envelope, applied);
                history.check("changes: they arrive in order", result);
            }
            _ => {
                *response.status_mut() = StatusCode::from_u16(refusal).expect("the list has only valid statuses");
                if (300..400).contains(&refusal) {
                    response.headers_mut().insert(LOCATION, HeaderValue::from_static("http://cdc:9100/elsewhere"));
                }
                self.shared.history().reached.note(Event::ChangeRefused);
            }
        }
        if drawn == 2 {
            self.shared.history().reached.note(Event::ChangeAnswerLost);
            std::future::pending::<()>().await;
        }
        Ok(response)
    }
}
