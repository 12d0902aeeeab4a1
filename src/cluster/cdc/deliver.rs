//! Delivers changes while this node leads.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::config::{self, Settings, Sink};
use super::endpoint::{self, Body, Error};
use super::envelope::{Batch, Envelopes};
use rqlite_base::metrics::Metrics;
use rqlite_base::trust;
use rqlite_base::world::{Lane, World};
use rqlite_net::web::refusal::Reasons;
use rqlite_net::{BoxError, tls, web};
use rqlite_storage::changes;
use rqlite_store::Store;

/// How often a node looks whether it leads.
const LOOK: Duration = Duration::from_millis(200);

/// The settings of `-cdc-config`, read and checked before the node does anything else.
pub struct Cdc {
    pub settings: Settings,
    client: web::Client<Body>,
}

impl Cdc {
    /// Reads the settings. `given` is the value of `-cdc-config`.
    pub fn read(world: &World, given: &str) -> Result<Self, config::Error> {
        let settings = config::read(world, given)?;
        let client = client(world, &settings.tls).map_err(config::Error::Tls)?;
        Ok(Self { settings, client })
    }
}

fn client(world: &World, settings: &config::Tls) -> Result<web::Client<Body>, BoxError> {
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
    shown: Mutex<Shown>,
}

/// Values for /status.
#[derive(Default)]
struct Shown {
    /// Log entry of the last change that this node has delivered.
    index: u64,
    /// Why the last attempt has failed.
    error: Option<String>,
    /// What was logged about that.
    reasons: Reasons,
}

/// What a leader works with.
struct Term {
    envelopes: Lane<Envelopes>,
    /// Tells how many changes are committed. It is closed when the changes are recorded in another queue.
    committed: watch::Receiver<u64>,
    /// Up to where changes are delivered.
    position: changes::Position,
    /// The most transactions in the next request: fewer than the settings allow after the endpoint has refused a request as too
    /// large.
    most: usize,
    /// The number of changes that the replicated state has as delivered, and when that was set.
    marked: (u64, Instant),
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
            shown: Mutex::default(),
        }
    }

    /// Delivers changes forever.
    pub fn watch(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tracing::info!("delivering changes of rows to {} while this node leads", self.settings.sink.shown());
            loop {
                if self.store.is_leader()
                    && let Err(error) = self.lead().await
                {
                    self.report(&format!("cannot read the recorded changes: {error}"));
                }
                sleep(LOOK).await;
            }
        })
    }

    /// Delivers changes until this node leads no more.
    async fn lead(&self) -> io::Result<()> {
        let Some((reader, delivered)) = self.store.changes().await else { return Ok(()) };
        let committed = reader.committed();
        let envelopes = Envelopes::new(reader, self.settings.clone(), &self.node_id);
        let envelopes = Lane::start(&*self.world.lanes, "cdc", envelopes);
        let position = envelopes.call(move |envelopes| envelopes.find(delivered)).await?;
        let (most, marked) = (self.settings.batch_size, (delivered, Instant::now()));
        let mut term = Term { envelopes, committed, position, most, marked };
        while self.leads(&term) {
            let before = term.position;
            if *term.committed.borrow_and_update() > before.number {
                self.deliver(&mut term).await?;
            }
            if term.position == before {
                let _ = timeout(LOOK, term.committed.changed()).await;
            }
            self.mark(&mut term).await;
        }
        Ok(())
    }

    /// Tells the other nodes what is delivered, if it is time for that.
    async fn mark(&self, term: &mut Term) {
        let (marked, at) = term.marked;
        if term.position.number > marked && at.elapsed() >= self.settings.mark_interval {
            match self.store.set_delivered(term.position.number).await {
                Ok(()) => term.marked = (term.position.number, Instant::now()),
                Err(error) => tracing::debug!(%error, "could not tell the other nodes what is delivered"),
            }
        }
    }

    fn leads(&self, term: &Term) -> bool {
        self.store.is_leader() && term.committed.has_changed().is_ok()
    }

    /// Waits, but only while this node leads. Returns whether it still does. A node that led before must not send changes
    /// again which its successor has delivered. And that one must know what is delivered, even if the endpoint has taken nothing
    /// more for a long time.
    async fn wait(&self, term: &mut Term, pause: Duration) -> bool {
        let end = Instant::now() + pause;
        while self.leads(term) {
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return true;
            }
            // This may take until another node leads, so the loop looks again.
            self.mark(term).await;
            sleep(left.min(LOOK)).await;
        }
        false
    }

    /// Delivers the next batch.
    async fn deliver(&self, term: &mut Term) -> io::Result<()> {
        let (start, envelopes) = (term.position, term.envelopes.clone());
        let next = async |most| envelopes.call(move |envelopes| envelopes.batch(start, most)).await;
        let mut batch = next(term.most).await?;
        if batch.is_open && batch.changes > 0 {
            if !self.wait(term, self.settings.batch_delay).await {
                return Ok(());
            }
            batch = next(term.most).await?;
        }
        let counters = &self.metrics.cdc_service;
        let (mut pause, mut retries) = (self.settings.pause, 0);
        while batch.changes > 0 {
            let Err(error) = self.send(&envelopes, batch).await else {
                counters.num_events_tx_ok.add(batch.changes);
                counters.num_bytes_tx.add(batch.length as usize);
                self.report_success(batch.last_entry);
                term.most = (term.most + 1).min(self.settings.batch_size);
                break;
            };
            counters.num_events_tx_failed.add(batch.changes);
            if !self.leads(term) {
                return Ok(());
            }
            if matches!(error, Error::TooLarge { .. }) {
                term.most = (batch.transactions / 2).max(1);
                let smaller = next(term.most).await?;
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
            if !self.wait(term, pause.max(error.retry_after())).await {
                return Ok(());
            }
            retries += 1;
            // Some changes may have been removed meanwhile.
            batch = next(term.most).await?;
            counters.retries.increment();
            pause = if self.settings.pauses_grow { (pause * 2).min(self.settings.longest_pause) } else { pause };
        }
        term.position = batch.end;
        Ok(())
    }

    async fn send(&self, envelopes: &Lane<Envelopes>, batch: Batch) -> Result<(), Error> {
        if let Sink::Endpoint(address) = &self.settings.sink {
            let (patience, now) = (self.settings.timeout, self.world.clock.unix_now());
            return endpoint::send(&self.client, address.reveal(), envelopes, batch, patience, now).await;
        }
        // Whoever reads the standard output may be slow, or stand still. Only the lane waits for it.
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
        let mut shown = self.shown.lock();
        (shown.index, shown.error) = (last_entry, None);
        if shown.reasons.end() {
            tracing::info!("changes are delivered to {} again", self.settings.sink.shown());
        }
    }

    /// Logs why changes can't be delivered, unless that is known.
    fn report(&self, why: &str) {
        let mut shown = self.shown.lock();
        shown.error = Some(why.into());
        if shown.reasons.is_new(why) {
            tracing::error!("cannot deliver changes to {}, trying again: {why}", self.settings.sink.shown());
        }
    }

    /// Returns `cdc` in /status.
    pub fn status(&self) -> Value {
        let (recorded, delivered) = self.store.recorded_and_delivered();
        let shown = self.shown.lock();
        let mut status = json!({
            "dir": self.store.changes_directory(),
            "fifo": {"has_next": recorded > delivered, "length": recorded - delivered},
            "highwater_mark": shown.index,
            "is_leader": self.store.is_leader(),
            "last_error": shown.error.as_deref().unwrap_or_default(),
            "node_id": self.node_id,
            "sink": self.settings.sink.shown(),
        });
        if !self.settings.service_id.is_empty() {
            status["service_id"] = json!(self.settings.service_id);
        }
        status
    }
}
