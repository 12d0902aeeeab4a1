//! Parses `-cdc-config`, which is `stdout`, the endpoint's URL, or the path of a JSON file.
//!
//! Source: `docs/reference/server.md`. A duration may be a number, as in rqlite, or a string such as `250ms`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use regex_lite::Regex;
use serde::Deserialize;
use serde_json::Value;

use rqlite_base::go::json::{ConfigError, duration, filled, parse};
use rqlite_base::reload::{self, ReadError};
use rqlite_base::secret::{self, Secret};
use rqlite_base::world::World;
use rqlite_net::tls;
use rqlite_net::web::address::{self, Address};

/// Settings of change data capture.
#[derive(Clone, Debug)]
pub struct Settings {
    pub(crate) sink: Sink,
    /// Added to each request.
    pub(crate) service_id: String,
    /// Whether to leave out the values of rows.
    pub(crate) row_ids_only: bool,
    /// Only changes of tables whose names match are delivered.
    pub(crate) tables: Option<Regex>,
    pub(crate) tls: Tls,
    /// Maximum number of log entries in one request, and how long a partial batch waits for more entries.
    pub(crate) batch_size: usize,
    pub(crate) batch_delay: Duration,
    /// How often the high watermark, the number of delivered changes, is replicated.
    pub(crate) watermark_interval: Duration,
    /// How long the endpoint may take to answer.
    pub(crate) timeout: Duration,
    /// Number of retries after which a batch is dropped. `None` retries for ever.
    pub(crate) retries: Option<u64>,
    /// Delay before a retry. If `is_exponential`, it doubles each time, up to `backoff_max`.
    pub(crate) backoff: Duration,
    pub(crate) is_exponential: bool,
    pub(crate) backoff_max: Duration,
    /// Bytes of disk space for changes that are not delivered yet. Not in rqlite.
    pub disk_bytes: u64,
}

/// Where changes go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Sink {
    Stdout,
    Endpoint(Box<Secret<Address>>),
}

/// Settings of HTTPS.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct Tls {
    #[serde(deserialize_with = "filled")]
    pub(crate) ca_cert_file: Option<PathBuf>,
    #[serde(deserialize_with = "filled")]
    pub(crate) cert_file: Option<PathBuf>,
    #[serde(deserialize_with = "filled")]
    pub(crate) key_file: Option<PathBuf>,
    pub(crate) insecure_skip_verify: bool,
    #[serde(deserialize_with = "filled")]
    pub server_name: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct File {
    endpoint: Secret,
    service_id: String,
    row_ids_only: bool,
    table_filter: String,
    tls: Tls,
    max_batch_size: usize,
    max_batch_delay: Value,
    high_watermark_interval: Value,
    transmit_timeout: Value,
    transmit_max_retries: Option<u64>,
    transmit_retry_policy: Value,
    transmit_min_backoff: Value,
    transmit_max_backoff: Value,
    max_disk_bytes: u64,
}

/// Why `-cdc-config` can't be used. The messages begin with the same words as rqlite's.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to create CDC config: {0}")]
    Read(#[from] ReadError),
    #[error("failed to create CDC config: open {0}: no such file or directory; a URL begins with http:// or https://")]
    NeitherFileNorUrl(String),
    #[error("failed to create CDC config: {0}")]
    Json(#[from] ConfigError),
    #[error("failed to create CDC config: {0}")]
    TableFilter(#[from] regex_lite::Error),
    #[error("failed to create CDC config: tls needs both cert_file and key_file, or neither")]
    IncompleteIdentity,
    #[error("failed to create CDC config: unknown transmit_retry_policy {0}")]
    RetryPolicy(Value),
    #[error("failed to create sink: cdc: unsupported scheme {0:?}")]
    Scheme(String),
    /// The message leaves the URL out, because any part of a malformed one could be a secret.
    #[error("failed to create sink: cdc: the endpoint is not a URL: {0}")]
    Url(#[from] address::Error),
    #[error("failed to create sink: {0}")]
    Tls(#[from] tls::Error),
    #[error("{source} (-cdc-config {file})")]
    In { file: String, source: Box<Self> },
}

/// Reads the settings. `given` is the value of `-cdc-config`.
pub(crate) fn read(world: &World, given: &str) -> Result<Settings, Error> {
    if given == "stdout" || given.contains("://") {
        return settings(File { endpoint: given.into(), ..File::default() });
    }
    let text = reload::text(&*world.disk, Path::new(given)).map_err(|error| unreadable(given, error))?;
    from_json(&text).map_err(|error| Error::In { file: given.into(), source: Box::new(error) })
}

/// Returns the error for a file that can't be read. Its name may be a URL without a scheme, with a secret in it.
fn unreadable(given: &str, error: ReadError) -> Error {
    let shown = secret::webhook(given);
    match error {
        ReadError::Missing(_) if shown != given => Error::NeitherFileNorUrl(shown),
        ReadError::Io { source, .. } => ReadError::Io { file: shown.into(), source }.into(),
        other => other.into(),
    }
}

fn from_json(text: &str) -> Result<Settings, Error> {
    settings(parse(text)?)
}

fn settings(file: File) -> Result<Settings, Error> {
    let time = |value: &Value, default| {
        let time = duration(value)?;
        Ok::<_, Error>(time.filter(|time| !time.is_zero()).unwrap_or(default))
    };
    let tables = if file.table_filter.is_empty() { None } else { Some(Regex::new(&file.table_filter)?) };
    if file.tls.cert_file.is_some() != file.tls.key_file.is_some() {
        return Err(Error::IncompleteIdentity);
    }
    let is_exponential = match &file.transmit_retry_policy {
        Value::Null => false,
        Value::Number(number) if number.as_u64() == Some(0) => false,
        Value::Number(number) if number.as_u64() == Some(1) => true,
        Value::String(name) if name.eq_ignore_ascii_case("LinearRetryPolicy") => false,
        Value::String(name) if name.eq_ignore_ascii_case("ExponentialRetryPolicy") => true,
        other => return Err(Error::RetryPolicy(other.clone())),
    };
    Ok(Settings {
        sink: sink(file.endpoint.reveal())?,
        service_id: file.service_id,
        row_ids_only: file.row_ids_only,
        tables,
        tls: file.tls,
        batch_size: if file.max_batch_size == 0 { 10 } else { file.max_batch_size },
        batch_delay: time(&file.max_batch_delay, Duration::from_millis(200))?,
        watermark_interval: time(&file.high_watermark_interval, Duration::from_secs(1))?,
        timeout: time(&file.transmit_timeout, Duration::from_secs(5))?,
        retries: file.transmit_max_retries,
        backoff: time(&file.transmit_min_backoff, Duration::from_secs(1))?,
        is_exponential,
        backoff_max: time(&file.transmit_max_backoff, Duration::from_secs(30))?,
        disk_bytes: if file.max_disk_bytes == 0 { 1 << 30 } else { file.max_disk_bytes },
    })
}

fn sink(endpoint: &str) -> Result<Sink, Error> {
    if endpoint == "stdout" {
        return Ok(Sink::Stdout);
    }
    // If the scheme is missing, `://` may come later, after a secret.
    let (scheme, _) =
        endpoint.split_once("://").filter(|(scheme, _)| !scheme.contains(['/', '?', '@'])).unwrap_or_default();
    if !matches!(scheme, "http" | "https") {
        return Err(Error::Scheme(scheme.into()));
    }
    Ok(Sink::Endpoint(Box::new(Secret::new(Address::parse(endpoint)?))))
}

impl Sink {
    /// Returns the sink as /status and the log show it, without a password, a path or a query.
    pub(crate) fn shown(&self) -> String {
        match self {
            Self::Stdout => "stdout".into(),
            Self::Endpoint(address) => address.reveal().shown(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rqlite_os as os;

    #[test]
    fn durations_may_be_numbers_or_texts() {
        let settings = from_json(
            r#"{"endpoint":"http://h:1/p","max_batch_delay":250000000,"transmit_timeout":"3s",
            "transmit_retry_policy":1,"Transmit_Max_Retries":0,"tls":{"Insecure_Skip_Verify":true}}"#,
        );
        let settings = settings.unwrap();
        assert_eq!((settings.batch_delay, settings.timeout), (Duration::from_millis(250), Duration::from_secs(3)));
        assert_eq!((settings.is_exponential, settings.retries), (true, Some(0)));
        assert!(settings.tls.insecure_skip_verify);
        assert_eq!((settings.batch_size, settings.backoff, settings.disk_bytes), (10, Duration::from_secs(1), 1 << 30));
    }

    #[test]
    fn errors_name_the_problem() {
        check(
            r#"{"table_filters":"a"}"#,
            r#"failed to create CDC config: unknown field "table_filters"; did you mean "table_filter"?"#,
        );
        check("{}", "failed to create sink: cdc: unsupported scheme \"\"");
        check(r#"{"endpoint":"ftp://h"}"#, "failed to create sink: cdc: unsupported scheme \"ftp\"");
        check(r#"{"endpoint":"stdout","table_filter":"("}"#, "failed to create CDC config: found open group");
        check(
            r#"{"endpoint":"stdout","transmit_retry_policy":"x"}"#,
            "failed to create CDC config: unknown transmit_retry_policy \"x\"",
        );
        let missing = read(&os::world(), "/nowhere/cdc.json").unwrap_err();
        assert!(matches!(missing, Error::Read(_)));
        assert_eq!(
            missing.to_string(),
            "failed to create CDC config: open /nowhere/cdc.json: no such file or directory"
        );
        let file = tempfile::NamedTempFile::new().unwrap();
        let empty = file.path().to_str().unwrap();
        assert_eq!(
            read(&os::world(), empty).unwrap_err().to_string(),
            format!("failed to create CDC config: unexpected end of JSON input (-cdc-config {empty})")
        );

        #[track_caller]
        fn check(text: &str, want: &str) {
            let error = from_json(text).unwrap_err().to_string();
            assert!(error.starts_with(want), "{error}");
        }
    }

    #[test]
    fn an_empty_path_is_none() {
        let settings = from_json(
            r#"{"endpoint":"stdout","tls":{"ca_cert_file":"","cert_file":"","key_file":"","server_name":""}}"#,
        );
        assert_eq!(settings.unwrap().tls, Tls::default());
    }

    #[test]
    fn status_shows_only_the_server() {
        assert_eq!(sink("https://user:secret@host:8080/cdc?x=1").unwrap().shown(), "https://host:8080/***");
    }

    #[test]
    fn a_mistyped_url_is_not_repeated() {
        for (given, want) in [
            ("htps://host/secret", r#"unsupported scheme "htps""#),
            ("host/secret?next=http://other", r#"unsupported scheme """#),
            ("http://host:port/secret", "the endpoint is not a URL: invalid port number"),
        ] {
            let error = read(&os::world(), given).unwrap_err();
            assert_eq!(error.to_string(), format!("failed to create sink: cdc: {want}"));
        }
        for given in ["host/secret", "host:80?key=secret", "user:secret@host"] {
            let error = read(&os::world(), given).unwrap_err().to_string();
            assert!(error.ends_with("begins with http:// or https://") && !error.contains("secret"), "{error}");
        }
    }
}
