//! The HTTP client for object stores. It uses the node's network, and TLS if the address asks for it.

use std::error::Error as StdError;
use std::io;
use std::path::Path;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, HeaderName, HeaderValue};
use hyper::{Method, StatusCode};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quick_xml::events::Event;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout, timeout_at};

use super::accounts::Accounts;
use super::availability::{Calls, Silence};
use super::bandwidth::{Bandwidth, Priority, Throttle, ThrottledBody};
use super::dialect::Dialect;
use super::download::{OpenRange, download, download_in_steps};
use super::refusal::{Refusal, WRONG_REGION};
use super::retry::{AttemptError, Retries, RetryPolicy, Transfer};
use super::token_client::TokenClient;
use super::{Bucket, Content, Error, ObjectInfo};
use rqlite_base::trust;
use rqlite_base::world::World;
use rqlite_net::{tls, web};

/// Longest wait for a response, and between two parts of its body.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Slowest upload that doesn't time out, in bytes per second.
const UPLOAD_RATE_MIN: u64 = 50_000;

/// How long a transfer is retried without a [`RetryPolicy`].
const RETRY_FOR: Duration = Duration::from_secs(60);

/// Characters that must be escaped in a path or a query.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The client. Clones share its connections.
#[derive(Clone)]
pub struct Http {
    world: World,
    client: web::Client<ThrottledBody>,
    pub(crate) throttle: Throttle,
    pub(crate) accounts: Arc<Accounts>,
    /// For an object store that is a directory.
    pub(crate) calls: Calls,
    silence: Silence,
    /// Header that makes the end of a multipart upload conditional. `object_store` has no option for it.
    condition: Arc<Mutex<Option<(HeaderName, HeaderValue)>>>,
    /// Whether an object store has demanded checksums with writes.
    checksums: Arc<AtomicBool>,
    /// Whether an object store has demanded the header for server-side encryption with each part of an upload.
    pub(crate) repeats_encryption: Arc<AtomicBool>,
    dialect: Arc<Dialect>,
    /// Whether downloads use only one connection; see [`download`].
    is_serial: Arc<AtomicBool>,
    pub(crate) retries: Retries,
    /// Set for a restore. All objects of a restore together count as one large transfer, which begins with the first
    /// download, so every request waits for the end of an outage.
    restore: Option<Arc<OnceLock<Transfer>>>,
}

impl Http {
    /// Returns the error of an object store that has stopped answering, even while the requests are still retried.
    pub fn silence(&self) -> Option<Error> {
        self.silence.error()
    }

    /// Returns a client that trusts the certificate authorities in `AWS_CA_BUNDLE`, or else those that the machine
    /// trusts.
    pub fn new(world: &World) -> Result<Self, Error> {
        let trusted = match world.host.env("AWS_CA_BUNDLE").filter(|path| !path.is_empty()) {
            Some(path) => tls::read_authorities(world, Path::new(&path))
                .map_err(|error| Error::Failed(format!("AWS_CA_BUNDLE: {error}")))?,
            None => world.host.authorities(),
        };
        let config = trust::client(trusted, false, None).map_err(|error| Error::Failed(error.to_string()))?;
        let client = web::proxied_client(world, config);
        Ok(Self {
            world: world.clone(),
            client,
            throttle: Throttle::default(),
            accounts: Arc::default(),
            calls: Calls::default(),
            silence: Silence::default(),
            condition: Arc::default(),
            checksums: Arc::default(),
            repeats_encryption: Arc::default(),
            dialect: Arc::default(),
            is_serial: Arc::default(),
            retries: Retries::new(Arc::new(RETRY_FOR)),
            restore: None,
        })
    }

    /// Returns a client that retries transfers as `policy` says.
    pub fn with_policy(&self, policy: Arc<dyn RetryPolicy>) -> Self {
        Self { retries: self.retries.with_policy(policy), ..self.clone() }
    }

    /// Returns a client whose transfers use this `bandwidth`, with [`Priority::First`].
    pub fn limited(&self, bandwidth: Bandwidth) -> Self {
        Self { throttle: Throttle(Some((Arc::new(bandwidth), Priority::First))), ..self.clone() }
    }

    /// Returns a client whose transfers have [`Priority::Background`], if there is a limit.
    pub fn in_background(&self) -> Self {
        let Some((bandwidth, _)) = self.throttle.0.clone() else { return self.clone() };
        Self { throttle: Throttle(Some((bandwidth, Priority::Background))), ..self.clone() }
    }

    /// Returns a client for a restore, whose bandwidth is never limited.
    pub fn unlimited(&self) -> Self {
        Self { throttle: Throttle::default(), ..self.clone() }
    }

    pub fn bandwidth(&self) -> Option<&Bandwidth> {
        self.throttle.0.as_ref().map(|(bandwidth, _)| &**bandwidth)
    }

    /// Returns the client that requests tokens. Its bandwidth isn't limited. It doesn't refer to the accounts,
    /// because an account holds this client, which would make a reference cycle.
    pub(crate) fn for_tokens(&self) -> TokenClient {
        let http =
            Self { throttle: Throttle::default(), accounts: Arc::default(), ..self.with_policy(Arc::new(RETRY_FOR)) };
        TokenClient(HttpClient::new(http))
    }

    /// Returns a client for one bucket. It shares the connections and what is known about the object store, but not the
    /// condition and the transfers.
    pub(crate) fn for_bucket(&self, restore_timeout: Option<Duration>) -> Self {
        let retries = restore_timeout
            .map_or_else(|| self.retries.separate(), |timeout| self.retries.with_policy(Arc::new(timeout)));
        Self { condition: Arc::default(), retries, restore: restore_timeout.map(|_| Arc::default()), ..self.clone() }
    }

    /// Returns the `size` bytes of an object. `content` is the response to the first request, which may break off
    /// early.
    pub(crate) fn download(&self, size: u64, content: Content, open: OpenRange) -> Content {
        if let Some(restore) = &self.restore {
            restore.get_or_init(|| self.retries.begin_transfer());
        }
        download(size, content, open, &self.retries, &self.is_serial)
    }

    /// Reads a large object of `bucket` in small ranges, if this client's downloads are limited. Otherwise returns
    /// `None`, and the caller reads the object as usual. `ranges` is called with the version of the object.
    pub(crate) async fn read_limited(
        &self,
        bucket: &dyn Bucket,
        name: &str,
        ranges: impl FnOnce(&str) -> OpenRange,
    ) -> Result<Option<(ObjectInfo, Content)>, Error> {
        let Some(range_bytes) = self.throttle.range_bytes() else { return Ok(None) };
        Ok(bucket.head(name).await?.filter(|found| found.size > range_bytes).map(|found| {
            let content = download_in_steps(found.size, range_bytes, ranges(&found.version), &self.retries);
            (found, content)
        }))
    }

    pub fn dialect(&self) -> &Dialect {
        &self.dialect
    }

    pub(crate) fn world(&self) -> &World {
        &self.world
    }

    /// Whether writes need checksums. Buckets with object lock require them, but some object stores refuse them, so
    /// they are sent only on demand.
    pub(crate) fn wants_checksums(&self) -> bool {
        self.checksums.load(Ordering::Relaxed)
    }

    /// Notes that an object store has refused a write because it had no checksum.
    pub(crate) fn want_checksums(&self) {
        self.checksums.store(true, Ordering::Relaxed);
    }

    /// Sets the header that makes the end of a multipart upload conditional. It must be set right before the upload is
    /// completed, and removed afterwards.
    pub(crate) fn set_condition(&self, condition: Option<(HeaderName, HeaderValue)>) {
        *self.condition.lock() = condition;
    }
}

#[async_trait]
impl HttpService for Http {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let ends_upload =
            request.method() == Method::POST && request.uri().query().is_some_and(|query| query.contains("uploadId="));
        let condition = self.condition.lock().clone();
        if let Some((name, value)) = condition.filter(|_| ends_upload) {
            request.headers_mut().insert(name, value);
        }
        // Every response but an object's content is read into memory as a whole, so its size is limited.
        let query = request.uri().query().unwrap_or_default();
        let is_object = request.method() == Method::GET && !LIST_PARAMETERS.iter().any(|list| query.contains(list));
        let time_limit =
            RESPONSE_TIMEOUT + Duration::from_secs(request.body().content_length() as u64 / UPLOAD_RATE_MIN);
        let is_head = request.method() == Method::HEAD;
        let signature = request.headers().get(AUTHORIZATION).cloned();
        let request = request.map(|body| ThrottledBody::new(body, self.throttle.clone()));
        let began = Instant::now();
        let delay = request.body().delay.clone();
        let deadline = || began + time_limit + *delay.lock();
        let mut responding = pin!(self.client.request(request));
        let response = loop {
            match timeout_at(deadline(), &mut responding).await {
                Ok(response) => break response,
                Err(_) if Instant::now() < deadline() => {}
                Err(_) => {
                    self.silence.note_timeout(began);
                    return Err(timed_out());
                }
            }
        };
        let response = response.map_err(|error| {
            let kind = if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Interrupted };
            HttpError::new(kind, error)
        })?;
        let (head, body) = response.into_parts();
        self.accounts.note_response(head.status);
        self.silence.note_response();
        // Of a redirect, and of the refusal of a HEAD request, the library `object_store` passes on nothing useful.
        if (head.status.is_redirection() || is_head && head.status == StatusCode::BAD_REQUEST)
            && let Some(region) = other_region(head.headers.get(REGION_HEADER), signature.as_ref())
        {
            let mut refusal = HttpResponse::new(
                format!("<Error><Code>{WRONG_REGION}</Code><Region>{region}</Region></Error>").into(),
            );
            *refusal.status_mut() = StatusCode::BAD_REQUEST;
            return Ok(refusal);
        }
        let most = if is_object && head.status.is_success() { usize::MAX } else { BUFFERED_BYTES_MAX };
        let reading: (Incoming, usize, Throttle) = (body, most, self.throttle.for_downloads());
        let frames = stream::unfold(reading, |(mut body, mut most, throttle)| async move {
            let frame = match timeout(RESPONSE_TIMEOUT, body.frame()).await {
                Ok(frame) => frame?.map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error)),
                Err(_) => Err(timed_out()),
            };
            let data = frame.as_ref().ok().and_then(|frame| frame.data_ref()).cloned().unwrap_or_default();
            throttle.pay_for(&data).await;
            let length = data.len();
            let too_long = || HttpError::new(HttpErrorKind::Decode, io::Error::other("the store's answer is too long"));
            let frame = if length > most { Err(too_long()) } else { frame };
            most -= length.min(most);
            Some((frame, (body, most, throttle)))
        });
        let frames = frames.fuse();
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(StreamBody::new(frames))))
    }
}

/// The header in which S3 names the region of a bucket.
const REGION_HEADER: &str = "x-amz-bucket-region";

/// Returns the `region` that an object store has named, unless the request's `signature` is for that one.
fn other_region<'a>(region: Option<&'a HeaderValue>, signature: Option<&HeaderValue>) -> Option<&'a str> {
    let (region, signature) = (region?.to_str().ok()?, signature?.to_str().ok()?);
    (!region.is_empty() && !signature.contains(&format!("/{region}/s3/"))).then_some(region)
}

fn timed_out() -> HttpError {
    HttpError::new(HttpErrorKind::Timeout, io::Error::new(io::ErrorKind::TimedOut, "the store does not answer"))
}

impl HttpConnector for Http {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl std::fmt::Debug for Http {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Http")
    }
}

/// Maximum size of a response that isn't an object's content, in bytes. A list of a thousand objects is much shorter.
const BUFFERED_BYTES_MAX: usize = 16 << 20;

/// Parameters of GET requests whose answer is a list, or the settings of the bucket.
const LIST_PARAMETERS: [&str; 5] = ["list-type=", "comp=list", "uploads", "versioning", "lifecycle"];

/// Returns the root cause of an error in short, such as `403 Forbidden: SignatureDoesNotMatch: …`.
pub(crate) fn describe(error: &(dyn StdError + 'static)) -> String {
    if let Some(refusal) = Refusal::behind(error) {
        return refusal.to_string();
    }
    let text = web::root_cause(error);
    if text.contains("InvalidContentType") {
        // The TLS library's message is `received corrupt message of type InvalidContentType`.
        return "the store doesn't speak TLS; if it is meant to be without encryption, begin the endpoint with http://"
            .into();
    }
    text
}

/// Escapes a string for a path or a query.
pub(crate) fn encoded(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).to_string()
}

/// Returns the value of a header, or nothing if the response lacks it.
pub(crate) fn header<'a>(response: &'a HttpResponse, name: &str) -> &'a str {
    response.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Returns the body of a response as a stream.
pub(crate) fn stream_of(response: HttpResponse) -> Content {
    response.into_body().bytes_stream().map_err(|error| Error::Failed(describe(&error))).boxed()
}

/// Reads the whole body of a short response.
pub(crate) async fn read_body(body: HttpResponseBody) -> Result<Bytes, AttemptError> {
    body.bytes().await.map_err(|error| AttemptError::no_response(describe(&error)))
}

/// Reads an XML document whose root has the name `root`. Any server can answer with 200, and most fields are optional, so
/// only that name proves that the answer is what was asked for.
pub(crate) fn read_xml<T: DeserializeOwned>(body: &[u8], root: &str) -> Result<T, String> {
    let mut reader = quick_xml::Reader::from_reader(body);
    let found = loop {
        match reader.read_event() {
            Ok(Event::Start(tag) | Event::Empty(tag)) => {
                break String::from_utf8_lossy(tag.local_name().as_ref()).into_owned();
            }
            Ok(Event::Eof) | Err(_) => return Err(format!("the store's answer is no <{root}>")),
            Ok(_) => {}
        }
    };
    if found != root {
        return Err(format!("the store's answer is <{found:.40}> instead of <{root}>"));
    }
    quick_xml::de::from_reader(body).map_err(|error| format!("the store's <{root}> can't be read: {error}"))
}

/// Reads an error response of S3 or Azure.
pub(crate) async fn refusal_in(response: HttpResponse) -> AttemptError {
    let status = response.status();
    // Azure's response to a HEAD request has the error code in a header, because it has no body.
    let code = header(&response, "x-ms-error-code").to_string();
    let region = format!("<Region>{}</Region>", header(&response, REGION_HEADER));
    let body = read_body(response.into_body()).await.unwrap_or_default();
    // The region in the body counts, if there is one.
    let refusal = Refusal::from_xml(status, &(String::from_utf8_lossy(&body).into_owned() + &region));
    if body.is_empty() { Refusal { code, ..refusal } } else { refusal }.into()
}

impl From<object_store::Error> for AttemptError {
    fn from(error: object_store::Error) -> Self {
        Refusal::behind(&error).map_or_else(|| Self::no_response(describe(&error)), Self::from)
    }
}

#[cfg(test)]
mod tests {
    use serde::de::IgnoredAny;

    use super::*;

    #[test]
    fn only_the_document_that_was_asked_for_is_believed() {
        for (body, is_list) in [
            ("<?xml version='1.0'?>\n<!-- x --><List xmlns='n'></List>", true),
            ("<s3:List xmlns:s3='n'/>", true),
            ("<ListAllMyBucketsResult><List/></ListAllMyBucketsResult>", false),
            ("<!DOCTYPE html><html><body>Welcome</body></html>", false),
            ("ok", false),
            ("", false),
        ] {
            assert_eq!(read_xml::<IgnoredAny>(body.as_bytes(), "List").is_ok(), is_list, "{body}");
        }
    }
}
