//! Reports the node's counters to an OpenTelemetry collector (`-otlp-endpoint`), by OTLP over gRPC.
//!
//! The official exporter opens its own connections, which the simulation couldn't control. A report is a single gRPC
//! call, so only the protocol's messages are defined here, and `hyper` sends them.
//!
//! Source: `docs/reference/server.md`.

mod environment;
mod response;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body_util::{BodyExt, Full, Limited};
use hyper::Request;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue, TE, USER_AGENT};
use prost::Message;
use tokio::time::{sleep, timeout};

use self::environment::Environment;
use self::response::{Error, Rejected, Retry};
use proto::metric::Data;
use proto::{
    AggregationTemporality, AnyValue, ExportMetricsServiceRequest, Gauge, InstrumentationScope, KeyValue, Metric,
    NumberDataPoint, Resource, ResourceMetrics, ScopeMetrics, Sum,
};
use rqlite_base::go;
use rqlite_base::metrics::{Metrics, is_gauge};
use rqlite_base::trust;
use rqlite_base::version::RQLITE_VERSION;
use rqlite_base::world::{UnixTime, World};
use rqlite_net::log_limit::LogLimiter;
use rqlite_net::web::response::RETRY_AFTER_MAX;
use rqlite_net::{tls, web};

/// The generated protobuf messages.
#[allow(unreachable_pub, reason = "generated")]
mod proto {
    include!("generated/rqlite.otlp.rs");
}

const EXPORT_PATH: &str = "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export";

/// rqlite's name for the instrumentation scope.
const SCOPE: &str = "github.com/rqlite/rqlite/v10/otlp";

/// Delay before the first retry. It doubles with each failure, up to the usual interval.
const BACKOFF_MIN: Duration = Duration::from_secs(5);

/// Timeout of the last report, while the node shuts down.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// The `-otlp` flags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The collector's address, as `host:port`.
    pub endpoint: String,
    pub interval: Duration,
    pub insecure: bool,
    pub no_verify: bool,
    pub authorities: Option<PathBuf>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

/// Sends reports.
pub struct Reporter {
    world: World,
    options: Options,
    environment: Environment,
    client: web::Client<Full<Bytes>>,
    node_id: String,
    metrics: Arc<Metrics>,
    started: UnixTime,
}

impl Reporter {
    /// Creates a reporter, and reads the certificates that it needs.
    pub fn new(world: &World, options: &Options, node_id: &str, metrics: &Arc<Metrics>) -> Result<Self, tls::Error> {
        let environment = Environment::read(world);
        let trusted = match &options.authorities {
            Some(path) => tls::read_authorities(world, path)?,
            None => {
                let given = environment.authorities.as_ref().filter(|_| !options.insecure);
                let given = given.and_then(|path| ok_or_warn(tls::read_authorities(world, path)));
                given.unwrap_or_else(|| world.host.authorities())
            }
        };
        let identity = match (&options.certificate, &options.key) {
            (Some(certificate), Some(key)) => Some(tls::read_identity(world, certificate, key)?),
            _ => {
                let given =
                    environment.certificate.as_ref().zip(environment.key.as_ref()).filter(|_| !options.insecure);
                given.and_then(|(certificate, key)| ok_or_warn(tls::read_identity(world, certificate, key)))
            }
        };
        let tls = trust::client(trusted, options.no_verify, identity)?;
        Ok(Self {
            world: world.clone(),
            options: options.clone(),
            environment,
            client: web::http2_client(world, tls),
            node_id: node_id.into(),
            metrics: metrics.clone(),
            started: world.clock.now(),
        })
    }

    /// Sends a report at each interval. Never returns.
    pub async fn watch(self: Arc<Self>) {
        let interval = go::Duration::from_std(self.options.interval);
        tracing::info!("reporting metrics to {} every {interval}", self.options.endpoint);
        let mut log_limiter = LogLimiter::default();
        let mut warning_limiter = LogLimiter::default();
        let mut backoff = BACKOFF_MIN;
        let mut next = self.options.interval;
        loop {
            sleep(next).await;
            next = self.options.interval;
            match self.report().await {
                Ok(Rejected { points, message }) => {
                    backoff = BACKOFF_MIN;
                    if log_limiter.reset() {
                        tracing::info!("metrics are reported to {} again", self.options.endpoint);
                    }
                    if (points > 0 || !message.is_empty()) && warning_limiter.should_log(&message) {
                        tracing::warn!(
                            "{} has rejected {points} metrics of a report: {message}",
                            self.options.endpoint
                        );
                    }
                }
                Err(error) => {
                    if log_limiter.should_log(&error.to_string()) {
                        tracing::warn!("error exporting metrics: {error}");
                    }
                    // The failed report isn't sent again. The next report replaces it, because it has newer values of
                    // the same counters.
                    next = match error.retry() {
                        Retry::Never => next,
                        Retry::Soon => next.min(backoff),
                        Retry::After(wait) => wait.clamp(BACKOFF_MIN, RETRY_AFTER_MAX),
                    };
                    backoff = (backoff * 2).min(RETRY_AFTER_MAX);
                }
            }
        }
    }

    /// Sends the last report. The node is shutting down, so a failure is ignored.
    pub async fn finish(&self) {
        let _ = timeout(SHUTDOWN_TIMEOUT, self.report()).await;
    }

    async fn report(&self) -> Result<Rejected, Error> {
        let reported = timeout(self.environment.timeout, self.send()).await;
        let reported = reported.unwrap_or_else(|elapsed| Err(web::Error::Timeout(elapsed).into()));
        let counters = &self.metrics.otlp;
        match &reported {
            Ok(rejected) => {
                counters.exports.increment();
                counters.num_reports_ok.increment();
                counters.num_points_rejected.add(rejected.points);
            }
            Err(_) => {
                counters.export_errors.increment();
                counters.num_reports_fail.increment();
            }
        }
        reported
    }

    async fn send(&self) -> Result<Rejected, Error> {
        let mut message = self.message().encode_to_vec();
        if self.environment.compresses {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            let compressed = encoder.write_all(&message).and_then(|()| encoder.finish());
            message = compressed.expect("writing to memory can't fail");
        }
        let mut body = BytesMut::with_capacity(message.len() + 5);
        // gRPC's message prefix: whether the message is compressed, and the message's length.
        body.put_u8(self.environment.compresses.into());
        body.put_u32(message.len() as u32);
        body.put_slice(&message);
        let scheme = if self.options.insecure { "http" } else { "https" };
        let request =
            Request::post(format!("{scheme}://{}{EXPORT_PATH}", self.options.endpoint)).body(Full::new(body.freeze()));
        let mut request = request.map_err(web::Error::InvalidRequest)?;
        let headers = request.headers_mut();
        headers.clone_from(&self.environment.headers);
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(TE, HeaderValue::from_static("trailers"));
        headers.insert(USER_AGENT, HeaderValue::from_static(web::USER_AGENT));
        if self.environment.compresses {
            headers.insert(HeaderName::from_static("grpc-encoding"), HeaderValue::from_static("gzip"));
        }
        let response = self.client.request(request).await.map_err(web::Error::Transport)?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(web::Error::Body)?;
        let trailers = body.trailers().cloned().unwrap_or_default();
        let now = self.world.clock.now();
        self::response::read(head.status.as_u16(), &head.headers, &trailers, &body.to_bytes(), now)
    }

    fn message(&self) -> ExportMetricsServiceRequest {
        let now = self.world.clock.now().since_epoch().as_nanos() as u64;
        let start = self.started.since_epoch().as_nanos() as u64;
        let metrics = self.metrics.tree().into_iter().flat_map(|(map, counters)| {
            counters.into_iter().map(move |(key, value)| metric(map, key, value, start, now))
        });
        let ours =
            [("service.name", "rqlite"), ("service.version", RQLITE_VERSION), ("service.instance.id", &self.node_id)];
        let given = self.environment.attributes.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        // The last value of a name wins, so attributes from the environment override the defaults.
        let attributes: BTreeMap<_, _> = ours.into_iter().chain(given).collect();
        let attribute = |(key, value): (&str, &str)| KeyValue {
            key: key.into(),
            value: Some(AnyValue { string_value: value.into() }),
        };
        let resource = Resource { attributes: attributes.into_iter().map(attribute).collect() };
        let scope = InstrumentationScope { name: SCOPE.into() };
        let scope_metrics = vec![ScopeMetrics { scope: Some(scope), metrics: metrics.collect() }];
        ExportMetricsServiceRequest {
            resource_metrics: vec![ResourceMetrics { resource: Some(resource), scope_metrics }],
        }
    }
}

/// Logs and ignores an unusable certificate that an environment variable names. This isn't an error, because the
/// variable may be meant for another program.
fn ok_or_warn<T>(given: Result<T, tls::Error>) -> Option<T> {
    given.map_err(|error| tracing::warn!("a certificate for OpenTelemetry has no effect: {error}")).ok()
}

fn metric(map: &str, key: &str, value: i64, start: u64, now: u64) -> Metric {
    let point = NumberDataPoint { start_time_unix_nano: start, time_unix_nano: now, as_int: value };
    let data = if is_gauge(key) {
        Data::Gauge(Gauge { data_points: vec![NumberDataPoint { start_time_unix_nano: 0, ..point }] })
    } else {
        let aggregation_temporality = AggregationTemporality::Cumulative.into();
        Data::Sum(Sum { data_points: vec![point], aggregation_temporality, is_monotonic: true })
    };
    Metric { name: format!("rqlite.{map}.{key}"), unit: unit(key).into(), data: Some(data) }
}

/// Returns the unit of a counter in the notation of UCUM (the Unified Code for Units of Measure), which OpenTelemetry
/// uses.
fn unit(key: &str) -> &'static str {
    match key {
        _ if key.contains("duration") && key.ends_with("_us") => "us",
        _ if key.contains("duration") => "ms",
        _ if key.ends_with("_ratio") => "1",
        _ if key.ends_with("_bytes") || key.ends_with("wal_size") || key == "persist_size" => "By",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_those_of_rqlite() {
        for (key, want) in [
            ("fsm_apply_duration_us", "us"),
            ("checkpoint_duration_ms", "ms"),
            ("snapshot_create_duration", "ms"),
            ("compact_frames_ratio", "1"),
            ("total_upload_bytes", "By"),
            ("precompact_wal_size", "By"),
            ("executions", ""),
        ] {
            assert_eq!(unit(key), want, "{key}");
        }
    }
}
