//! Parses a collector's response to an export.
//!
//! Source: <https://opentelemetry.io/docs/specs/otlp/>, <https://grpc.github.io/grpc/core/status_8h_source.html>.

use std::time::Duration;

use base64::Engine;
use base64::alphabet;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use hyper::HeaderMap;
use percent_encoding::percent_decode_str;
use prost::Message;

use super::proto::{ExportMetricsServiceResponse, RetryInfo, Status};
use rqlite_base::world::UnixTime;
use rqlite_net::web::{self, response::retry_after};

/// The names of gRPC's status codes, indexed by code.
const STATUS_NAMES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// gRPC statuses after which a retry may succeed. After `EXHAUSTED`, a report is retried only if the collector
/// specifies a delay.
const EXHAUSTED: &str = "RESOURCE_EXHAUSTED";
const RETRYABLE: [&str; 6] = ["CANCELLED", "DEADLINE_EXCEEDED", "ABORTED", "OUT_OF_RANGE", "UNAVAILABLE", "DATA_LOSS"];

/// HTTP statuses after which a retry may succeed. They come from a proxy in front of the collector.
const RETRYABLE_HTTP: [u16; 4] = [429, 502, 503, 504];

/// Decodes binary values in gRPC's headers, which may lack their padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Why an export failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Web(#[from] web::Error),
    #[error("no gRPC answer, but HTTP status {status}")]
    NotGrpc { status: u16, retry: Retry },
    /// `status` is the code with its name and message, as far as they are known.
    #[error("gRPC status {status}")]
    Grpc { status: String, retry: Retry },
}

/// Whether a failed report should be retried before the next regular report.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Retry {
    Never,
    Soon,
    /// The collector asks for this delay.
    After(Duration),
}

/// The data points that a collector has dropped from an otherwise successful export.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Rejected {
    pub(crate) points: usize,
    /// The collector's explanation. If no points were rejected, a message is just a warning.
    pub message: String,
}

impl Error {
    pub(crate) fn retry(&self) -> Retry {
        match self {
            Self::Web(web::Error::InvalidRequest(_)) => Retry::Never,
            Self::Web(_) => Retry::Soon,
            Self::NotGrpc { retry, .. } | Self::Grpc { retry, .. } => *retry,
        }
    }
}

/// Reads a response: its HTTP status, its headers and trailers, and its body. `now` is the Unix time.
pub(crate) fn read(
    status: u16,
    headers: &HeaderMap,
    trailers: &HeaderMap,
    body: &[u8],
    now: UnixTime,
) -> Result<Rejected, Error> {
    // The gRPC status is usually in the trailers. But an error response may have no body, and then has its status in
    // the headers.
    let text = |name: &str| {
        let value = trailers.get(name).or_else(|| headers.get(name));
        value.map(|value| {
            percent_decode_str(&String::from_utf8_lossy(value.as_bytes())).decode_utf8_lossy().into_owned()
        })
    };
    let Some(code) = text("grpc-status") else {
        let retry = if RETRYABLE_HTTP.contains(&status) {
            retry_after(headers, now).map_or(Retry::Soon, Retry::After)
        } else {
            Retry::Never
        };
        return Err(Error::NotGrpc { status, retry });
    };
    if code == "0" {
        return Ok(rejected(body));
    }
    let name = code.parse().ok().and_then(|code: usize| STATUS_NAMES.get(code)).copied().unwrap_or_default();
    let wait = text("grpc-status-details-bin").and_then(|details| retry_delay(&details));
    let retry = match wait {
        Some(wait) if name == EXHAUSTED || RETRYABLE.contains(&name) => Retry::After(wait),
        None if RETRYABLE.contains(&name) => Retry::Soon,
        _ => Retry::Never,
    };
    let message = text("grpc-message").filter(|message| !message.is_empty());
    let message = message.map(|message| format!(": {message}")).unwrap_or_default();
    Err(Error::Grpc { status: format!("{code} {name}").trim_end().to_string() + &message, retry })
}

/// Returns the rejected data points from the body of a successful response. The first five bytes are gRPC's message
/// prefix.
fn rejected(body: &[u8]) -> Rejected {
    let message = body.get(5..).map(ExportMetricsServiceResponse::decode).and_then(Result::ok);
    let partial = message.and_then(|message| message.partial_success).unwrap_or_default();
    Rejected { points: partial.rejected_data_points.try_into().unwrap_or(0), message: partial.error_message }
}

/// Returns the delay that the details of an error ask for.
fn retry_delay(details: &str) -> Option<Duration> {
    let status = Status::decode(&*BASE64.decode(details).ok()?).ok()?;
    let info = status.details.iter().find(|detail| detail.type_url.ends_with("/google.rpc.RetryInfo"))?;
    let delay = RetryInfo::decode(&*info.value).ok()?.retry_delay?;
    let delay = Duration::new(delay.seconds.try_into().ok()?, delay.nanos.try_into().ok()?);
    Some(delay).filter(|delay| !delay.is_zero())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::proto::{Any, ExportMetricsPartialSuccess, RetryDelay};
    use super::*;

    #[test]
    fn failures_say_whether_to_try_again() {
        check(
            &[("grpc-status", "16"), ("grpc-message", "no%20key")],
            "gRPC status 16 UNAUTHENTICATED: no key",
            Retry::Never,
        );
        check(&[("grpc-status", "14")], "gRPC status 14 UNAVAILABLE", Retry::Soon);
        check(&[("grpc-status", "8")], "gRPC status 8 RESOURCE_EXHAUSTED", Retry::Never);
        check(&[("grpc-status", "77")], "gRPC status 77", Retry::Never);
        let seven = Retry::After(Duration::from_secs(7));
        check(&[("retry-after", "7")], "no gRPC answer, but HTTP status 503", seven);

        let delay = RetryInfo { retry_delay: Some(RetryDelay { seconds: 2, nanos: 500_000_000 }) };
        let type_url = "type.googleapis.com/google.rpc.RetryInfo".to_string();
        let status = Status { details: vec![Any { type_url, value: delay.encode_to_vec().into() }] };
        let details = BASE64.encode(status.encode_to_vec());
        let wait = Retry::After(Duration::from_millis(2500));
        let details = details.trim_end_matches('=');
        check(&[("grpc-status", "8"), ("grpc-status-details-bin", details)], "gRPC status 8 RESOURCE_EXHAUSTED", wait);

        #[track_caller]
        fn check(headers: &[(&'static str, &str)], message: &str, retry: Retry) {
            let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
            let got = read(503, &headers, &HeaderMap::new(), b"", UnixTime::EPOCH).unwrap_err();
            assert_eq!((got.to_string().as_str(), got.retry()), (message, retry));
        }
    }

    #[test]
    fn a_success_may_leave_something_out() {
        let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), "0".parse().unwrap())]);
        let read = |body: &[u8]| read(200, &HeaderMap::new(), &trailers, body, UnixTime::EPOCH).unwrap();
        assert_eq!(read(&[0; 5]), Rejected::default());
        let partial = ExportMetricsPartialSuccess { rejected_data_points: 3, error_message: "too old".into() };
        let message = ExportMetricsServiceResponse { partial_success: Some(partial) }.encode_to_vec();
        let body: Bytes = [&[0, 0, 0, 0, message.len() as u8], &message[..]].concat().into();
        assert_eq!(read(&body), Rejected { points: 3, message: "too old".into() });
    }
}
