//! The settings of OpenTelemetry that come from environment variables. An unusable value is logged and ignored, as the
//! specification requires, because other programs share these variables.
//!
//! Source: <https://opentelemetry.io/docs/languages/sdk-configuration/otlp-exporter/>,
//! <https://opentelemetry.io/docs/languages/sdk-configuration/general/>.

use std::path::PathBuf;
use std::time::Duration;

use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;

use rqlite_base::world::World;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings in the `OTEL_*` variables.
#[derive(Debug)]
pub(crate) struct Environment {
    /// Hosted collectors authenticate their customers by these headers, so the values are secret.
    pub headers: HeaderMap,
    pub timeout: Duration,
    /// Whether to compress reports with gzip.
    pub compresses: bool,
    pub authorities: Option<PathBuf>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
    /// Names and values that describe this node.
    pub attributes: Vec<(String, String)>,
}

impl Environment {
    pub(crate) fn read(world: &World) -> Self {
        let env = |name: &str| world.host.env(name).filter(|value| !value.is_empty());
        // A variable for metrics overrides the general one.
        let setting = |name: &str| {
            let names = [format!("OTEL_EXPORTER_OTLP_METRICS_{name}"), format!("OTEL_EXPORTER_OTLP_{name}")];
            names.into_iter().find_map(|name| env(&name).map(|value| (name, value)))
        };
        let path = |name| setting(name).map(|(_, path)| PathBuf::from(path));
        if let Some((name, value)) = setting("PROTOCOL").filter(|(_, value)| value != "grpc") {
            tracing::warn!("{name} has no effect: metrics are sent by grpc, never by {value}");
        }
        let compression = setting("COMPRESSION").filter(|(_, value)| value != "none");
        if let Some((name, value)) = compression.as_ref().filter(|(_, value)| value != "gzip") {
            tracing::warn!("{name} has no effect: there is no compression {value}, only gzip");
        }
        let timeout = setting("TIMEOUT").and_then(|(name, value)| match value.parse() {
            Ok(milliseconds) if milliseconds > 0 => Some(Duration::from_millis(milliseconds)),
            _ => {
                tracing::warn!("{name} has no effect: {value} isn't a number of milliseconds");
                None
            }
        });
        let (name, value) = setting("HEADERS").unwrap_or_default();
        let mut headers = HeaderMap::new();
        for (key, value) in pairs(&name, &value) {
            let header = HeaderName::try_from(&key).ok().zip(HeaderValue::try_from(&value).ok());
            let Some((key, mut value)) = header else {
                tracing::warn!("{name}: the header {key} is ignored, because its name or value isn't valid");
                continue;
            };
            value.set_sensitive(true);
            headers.insert(key, value);
        }
        let name = "OTEL_RESOURCE_ATTRIBUTES";
        let mut attributes: Vec<_> = pairs(name, &env(name).unwrap_or_default()).collect();
        attributes.extend(env("OTEL_SERVICE_NAME").map(|name| ("service.name".into(), name)));
        Self {
            headers,
            timeout: timeout.unwrap_or(DEFAULT_TIMEOUT),
            compresses: compression.is_some_and(|(_, value)| value == "gzip"),
            authorities: path("CERTIFICATE"),
            certificate: path("CLIENT_CERTIFICATE"),
            key: path("CLIENT_KEY"),
            attributes,
        }
    }
}

/// Returns the names and values in a list such as `a=1,b=two%20words`. `variable` is the name of the environment
/// variable that holds the list, for warnings.
fn pairs(variable: &str, list: &str) -> impl Iterator<Item = (String, String)> {
    let decoded = |text: &str| percent_decode_str(text.trim()).decode_utf8_lossy().into_owned();
    let items = list.split(',').enumerate().filter(|(_, item)| !item.trim().is_empty());
    items.filter_map(move |(at, item)| {
        let pair = item.split_once('=').filter(|(name, _)| !name.trim().is_empty());
        if pair.is_none() {
            // The item isn't logged, because it may be a secret.
            tracing::warn!("{variable}: item {} is ignored, because it isn't name=value", at + 1);
        }
        pair.map(|(name, value)| (decoded(name), decoded(value)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rqlite_os::test_host::world_with;

    #[test]
    fn variables_for_metrics_count_more_than_general_ones() {
        let read = Environment::read(&world_with(&[
            ("OTEL_EXPORTER_OTLP_HEADERS", "api-key=general"),
            ("OTEL_EXPORTER_OTLP_METRICS_HEADERS", " Api-Key = a%2Cb%3D , authorization=Basic%20dTpw==,nonsense,x y=1"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "2500"),
            ("OTEL_EXPORTER_OTLP_METRICS_TIMEOUT", ""),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip"),
            ("OTEL_EXPORTER_OTLP_CERTIFICATE", "/ca.pem"),
        ]));
        let header = |name: &str| read.headers[name].to_str().unwrap();
        assert_eq!((header("api-key"), header("authorization")), ("a,b=", "Basic dTpw=="));
        assert_eq!(read.headers.len(), 2);
        assert!(!format!("{read:?}").contains("dTpw"), "{read:?}");
        assert_eq!((read.timeout, read.compresses), (Duration::from_millis(2500), true));
        assert_eq!((read.authorities, read.key), (Some("/ca.pem".into()), None));
    }

    #[test]
    fn what_cannot_be_used_is_ignored() {
        let read = Environment::read(&world_with(&[
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "10s"),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "zstd"),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"),
            ("OTEL_RESOURCE_ATTRIBUTES", "deployment.environment=a%20b,service.name=x,=y"),
            ("OTEL_SERVICE_NAME", "shop"),
        ]));
        assert_eq!((read.timeout, read.compresses, read.headers.len()), (DEFAULT_TIMEOUT, false, 0));
        let attributes = [("deployment.environment", "a b"), ("service.name", "x"), ("service.name", "shop")];
        assert_eq!(read.attributes, attributes.map(|(name, value)| (name.to_string(), value.to_string())));
    }
}
