//! Delivers recorded row changes to the endpoint while this node is the leader.
//!
//! The *watermark* is the number of changes that have been delivered. The leader replicates the watermark regularly, so
//! that the next leader knows where to continue.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::config::{self, Settings, Sink};
use super::endpoint::{self, Body, Error};
use super::envelope::{Batch, Envelopes};
use crate::wait;
use rqlite_base::metrics::Metrics;
use rqlite_base::trust;
use rqlite_base::world::{Lane, World};
use rqlite_db::changes;
use rqlite_net::log_limit::LogLimiter;
use rqlite_net::{tls, web};
use rqlite_store::Store;

/// How often a leader with pending changes checks whether it is time to replicate the watermark.
const WATERMARK_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Delay before delivery starts again, after an error or while no changes are recorded yet.
const RESTART_DELAY: Duration = Duration::from_millis(200);

/// The settings of `-cdc-config`, read and checked before the node does anything else.
pub struct Cdc {
    pub settings: Settings,
    client: web::Client<Body>,
}

impl Cdc {
    /// Reads the settings. `given` is the value of `-cdc-config`.
    pub fn read(world: &World, given: &str) -> Result<Self, config::Error> {
        let settings = config::read(world, given)?;
        let client = client(world, &settings.tls)?;
        Ok(Self { settings, client })
    }
}

fn client(world: &World, settings: &config::Tls) -> Result<web::Client<Body>, tls::Error> {
    let trusted = match &settings.ca_cert_file {
        Some(path) => tls::read_authorities(world, path)?,
        None => world.host.authorities(),
    };
    let files = settings.cert_file.as_ref().zip(settings.key_file.as_ref());
    let identity = files.map(|(certificate, key)| tls::read_identity(world, certificate, key)).transpose()?;
    let tls = trust::client(trusted, settings.insecure_skip_verify, identity)?;
    Ok(web::client(world, tls, settings.server_name.clone()))
}

/// Delivers the changes that this node has recorded.
pub struct Delivery {
    world: World,
    store: Store,
    settings: Settings,
    client: web::Client<Body>,
    node_id: String,
    metrics: Arc<Metrics>,
    progress: Mutex<Progress>,
}

/// Values for /status.
#[derive(Default)]
struct Progress {
    /// Log entry of the last change that this node has delivered.
    index: u64,
    /// Why the last attempt has failed.
    error: Option<String>,
    log_limiter: LogLimiter,
}

/// The state of delivery while this node leads.
struct LeaderTerm {
    envelopes: Lane<Envelopes>,
    /// The number of committed changes. The channel is closed when the node starts to record changes in another queue.
    committed: watch::Receiver<u64>,
    /// The position up to which changes have been delivered.
    position: changes::Position,
    /// Maximum number of entries in the next request. This is lower than the configured batch size after the
    /// endpoint has refused a request as too large.
    entries_max: usize,
    /// The number of delivered changes in the replicated state, and when it was set.
    watermark: u64,
    watermark_at: Instant,
}

impl Delivery {
    pub fn new(world: &World, store: &Store, cdc: Cdc, node_id: &str, metrics: &Arc<Metrics>) -> Self {
        Self {
            world: world.clone(),
            store: store.clone(),
            settings: cdc.settings,
            client: cdc.client,
            node_id: node_id.into(),
            metrics: metrics.clone(),
            progress: Mutex::default(),
        }
    }

    /// Delivers changes forever.
    pub fn watch(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tracing::info!("delivering changes of rows to {} while this node leads", self.settings.sink.shown());
            loop {
                self.store.wait_for_leadership().await;
                if let Err(error) = self.lead().await {
                    self.report(&format!("cannot read the recorded changes: {error}"));
                }
                sleep(RESTART_DELAY).await;
            }
        })
    }

    /// Delivers changes until this node is no longer the leader.
    async fn lead(&self) -> io::Result<()> {
        let Some((reader, delivered)) = self.store.recorded_changes().changes().await else { return Ok(()) };
        let committed = reader.committed();
        let envelopes = Envelopes::new(reader, self.settings.clone(), &self.node_id);
        let envelopes = Lane::start(&*self.world.lanes, "cdc", envelopes);
        let position = envelopes.call(move |envelopes| envelopes.find(delivered)).await?;
        let mut term = LeaderTerm {
            envelopes,
            committed,
            position,
            entries_max: self.settings.batch_size,
            watermark: delivered,
            watermark_at: Instant::now(),
        };
        while self.leads(&term) {
            let before = term.position;
            if *term.committed.borrow_and_update() > before.number {
                self.deliver(&mut term).await?;
            }
            if term.position == before {
                let is_idle = term.watermark >= before.number && *term.committed.borrow() <= before.number;
                let limit = if is_idle { Duration::MAX } else { WATERMARK_CHECK_INTERVAL };
                tokio::select! {
                    biased;
                    _ = term.committed.changed() => {}
                    () = wait::for_loss_of_leadership(&self.store, limit) => {}
                }
            }
            self.replicate_watermark(&mut term).await;
        }
        Ok(())
    }

    /// Replicates the watermark if it has advanced and the configured interval has passed.
    async fn replicate_watermark(&self, term: &mut LeaderTerm) {
        if term.position.number > term.watermark && term.watermark_at.elapsed() >= self.settings.watermark_interval {
            match self.store.recorded_changes().set_delivered(term.position.number).await {
                Ok(()) => {
                    term.watermark = term.position.number;
                    term.watermark_at = Instant::now();
                }
                Err(error) => tracing::debug!(%error, "could not tell the other nodes what is delivered"),
            }
        }
    }

    fn leads(&self, term: &LeaderTerm) -> bool {
        self.store.is_leader() && term.committed.has_changed().is_ok()
    }

    /// Sleeps for `delay`, or until this node loses its leadership. Returns whether the node still leads, because a
    /// former leader must not resend changes that its successor has delivered. The watermark is replicated during the
    /// wait, so that a successor knows it even if the endpoint is down for a long time.
    async fn wait(&self, term: &mut LeaderTerm, delay: Duration) -> bool {
        let end = Instant::now() + delay;
        while self.leads(term) {
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return true;
            }
            // This call may block until another node leads, so the loop checks the leadership again.
            self.replicate_watermark(term).await;
            wait::for_loss_of_leadership(&self.store, left.min(WATERMARK_CHECK_INTERVAL)).await;
        }
        false
    }

    /// Delivers the next batch.
    async fn deliver(&self, term: &mut LeaderTerm) -> io::Result<()> {
        let start = term.position;
        let envelopes = term.envelopes.clone();
        let next = async |max| {
            let history_id = self.store.recorded_changes().history_id();
            envelopes.submit(|envelopes| envelopes.history_id = history_id);
            envelopes.call(move |envelopes| envelopes.batch(start, max)).await
        };
        let mut batch = next(term.entries_max).await?;
        if batch.is_partial && batch.changes > 0 {
            if !self.wait(term, self.settings.batch_delay).await {
                return Ok(());
            }
            batch = next(term.entries_max).await?;
        }
        let counters = &self.metrics.cdc_service;
        let mut backoff = self.settings.backoff;
        let mut retries = 0;
        while batch.changes > 0 {
            let Err(error) = self.send(&envelopes, batch).await else {
                counters.num_events_tx_ok.add(batch.changes);
                counters.num_bytes_tx.add(batch.length as usize);
                self.report_success(batch.last_entry);
                term.entries_max = (term.entries_max + 1).min(self.settings.batch_size);
                break;
            };
            counters.num_events_tx_failed.add(batch.changes);
            if !self.leads(term) {
                return Ok(());
            }
            if matches!(error, Error::TooLarge { .. }) {
                term.entries_max = (batch.entries / 2).max(1);
                let smaller = next(term.entries_max).await?;
                if smaller.end.number < batch.end.number {
                    batch = smaller;
                    continue;
                }
            }
            if self.settings.retries == Some(retries) {
                counters.dropped_failed_to_send.add(batch.changes);
                tracing::error!(
                    "dropped {} changes up to log entry {} after {retries} retries: {error}",
                    batch.changes,
                    batch.last_entry
                );
                break;
            }
            self.report(&error.to_string());
            if !self.wait(term, backoff.max(error.retry_after())).await {
                return Ok(());
            }
            retries += 1;
            // Build the batch again, because some of its changes may have been removed during the wait.
            batch = next(term.entries_max).await?;
            counters.retries.increment();
            backoff = if self.settings.is_exponential { (backoff * 2).min(self.settings.backoff_max) } else { backoff };
        }
        term.position = batch.end;
        Ok(())
    }

    async fn send(&self, envelopes: &Lane<Envelopes>, batch: Batch) -> Result<(), Error> {
        if let Sink::Endpoint(address) = &self.settings.sink {
            let time_limit = self.settings.timeout;
            let now = self.world.clock.now();
            return endpoint::send(&self.client, address.reveal(), envelopes, batch, time_limit, now).await;
        }
        // The process that reads standard output may be slow or stuck. Printing runs on the lane, so that only the lane
        // blocks.
        let host = self.world.host.clone();
        let printing = envelopes.call(move |envelopes| {
            let number = envelopes.begin(batch.start, usize::MAX);
            while let Some(piece) = envelopes.piece(number, batch.end.number)? {
                host.print(&piece)?;
            }
            host.print(b"\n")
        });
        printing.await.map_err(Error::Stdout)
    }

    fn report_success(&self, last_entry: u64) {
        let mut progress = self.progress.lock();
        progress.index = last_entry;
        progress.error = None;
        if progress.log_limiter.reset() {
            tracing::info!("changes are delivered to {} again", self.settings.sink.shown());
        }
    }

    /// Records why changes can't be delivered, and logs the error unless it was just logged.
    fn report(&self, error: &str) {
        let mut progress = self.progress.lock();
        progress.error = Some(error.into());
        if progress.log_limiter.should_log(error) {
            tracing::error!("cannot deliver changes to {}, trying again: {error}", self.settings.sink.shown());
        }
    }

    /// Returns the latest delivery error, if this node leads and delivery is failing.
    pub fn failure(&self) -> Option<String> {
        let error = self.progress.lock().error.clone().filter(|_| self.store.is_leader())?;
        Some(format!("cannot deliver changes to {}: {error}", self.settings.sink.shown()))
    }

    /// Returns `cdc` in /status.
    pub fn status(&self) -> Value {
        let (recorded, delivered) = self.store.recorded_changes().recorded_and_delivered();
        let progress = self.progress.lock();
        let mut status = json!({
            "dir": self.store.recorded_changes().changes_directory(),
            "fifo": {"has_next": recorded > delivered, "length": recorded - delivered},
            "highwater_mark": progress.index,
            "is_leader": self.store.is_leader(),
            "last_error": progress.error.as_deref().unwrap_or_default(),
            "node_id": self.node_id,
            "sink": self.settings.sink.shown(),
        });
        if !self.settings.service_id.is_empty() {
            status["service_id"] = json!(self.settings.service_id);
        }
        status
    }
}
