//! Starts the HTTP API, which answers before the store is open.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::select;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SetOnce, oneshot, watch};

use super::shutdown::HttpPort;
use super::{memory, stop_requested};
use crate::auth::Auth;
use crate::cluster::discovery::Discovery;
use crate::config::Config;
use crate::descriptors::Shares;
use crate::http::health::{self, memory::Health};
use crate::http::hour;
use crate::http::memory::Memory;
use crate::http::routes::router;
use crate::http::serve::serve;
use crate::http::state::Api;
use crate::metrics::Metrics;
use crate::reload::Reloaded;
use crate::store;
use crate::world::{Listener, World, spawn};
use rqlite_net::tls;

/// The answer to plain HTTP on a port with HTTPS.
///
/// Source: Go `net/http/server.go`.
const HTTPS_ONLY: &[u8] = b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";

/// What the API takes from the node's inputs.
pub(super) struct Parts {
    pub auth: Auth,
    pub metrics: Arc<Metrics>,
    pub discovery: Option<Discovery>,
    pub health: Health,
}

/// Returns the port for clients with TLS, if the flags ask for `https`.
pub(super) fn with_tls(
    clients: Box<dyn Listener>,
    https: Option<Reloaded<tls::Configs>>,
    metrics: &Arc<Metrics>,
) -> Box<dyn Listener> {
    let Some(configs) = https else { return clients };
    let metrics = metrics.clone();
    let count = Arc::new(move || metrics.http.tls_cert_fetched.increment());
    Box::new(tls::Port::new(clients, configs, HTTPS_ONLY, count))
}

/// Builds the state that all endpoints share.
pub(super) fn state(world: &World, config: &Config, clients: &dyn Listener, shares: Shares, parts: Parts) -> Arc<Api> {
    let Parts { auth, metrics, discovery, health } = parts;
    Arc::new(Api {
        world: world.clone(),
        config: config.clone(),
        started: world.clock.now(),
        bound: clients.local_addr().map_or_else(|_| config.http_addr.clone(), |address| address.to_string()),
        served_by: config.http_adv.parse().ok(),
        auth,
        metrics,
        requests: Default::default(),
        hour: Default::default(),
        last_backup: Mutex::default(),
        streams: Default::default(),
        memory: Memory::of_node(memory(world, config)),
        transfers: Arc::new(Semaphore::new(shares.transfers.min(store::memory::transfers(memory(world, config))))),
        discovery,
        time_travel: Default::default(),
        not_ready_reason: Default::default(),
        health,
        open: SetOnce::new(),
    })
}

/// Serves `clients`, and starts the tasks that collect what the monitoring endpoints show.
pub(super) fn start(
    api: &Arc<Api>,
    clients: Box<dyn Listener>,
    shares: Shares,
    stop: &watch::Receiver<bool>,
) -> HttpPort {
    let (open, closed) = oneshot::channel::<()>();
    let has_tls = api.config.http_tls.is_some();
    let serving = spawn(serve(clients, router(api), shares.connections, has_tls, Box::pin(closed.map(drop))));

    // Report the start to the service manager as soon as HTTP is served. Opening the store may take long or wait for
    // other nodes, and a rolling restart shouldn't have to wait for that.
    api.world.host.report_started();
    spawn(hour::record_samples(api.clone()));
    // The health check ends when a stop is requested, so that a stopping node doesn't log that it isn't ready.
    spawn(select(Box::pin(stop_requested(stop.clone())), health::watch(api.clone())));

    // Serving ends in bounded time. The result could only report a panic, and a panic ends the process.
    HttpPort { open, serving: Box::pin(serving.map(drop)) }
}
