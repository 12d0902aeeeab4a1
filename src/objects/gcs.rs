//! Google Cloud Storage, through its JSON API. The library `object_store` is used only to get the credentials, because
//! it speaks the XML API, which can't write large objects conditionally.

use std::any::Any;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use chrono::{DateTime, Utc};
use futures::future::ready;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use hyper::header::{AUTHORIZATION, CONTENT_RANGE, CONTENT_TYPE, HeaderName, LOCATION, RANGE};
use hyper::{Method, StatusCode, Uri};
use object_store::client::{HttpRequest, HttpRequestBody, HttpResponse, HttpService};
use object_store::gcp::{GcpCredentialProvider, GoogleCloudStorage, GoogleCloudStorageBuilder};
use serde::Deserialize;
use serde_json::json;
use tokio::time::sleep;

use super::download::OpenRange;
use super::http::{describe, encoded, read_body, stream_of};
use super::refusal::classify;
use super::retry::{ATTEMPTS_MIN, AttemptError, BACKOFF_MIN, Transfer, is_transient};
use super::rules::{self, Rules};
use super::{
    Bucket, Condition, Content, Error, Http, Labels, ListedObject, Listing, ObjectInfo, Upload, cut, warn_once,
    with_scheme,
};
use rqlite_base::secret::Secret;
use rqlite_base::world::UnixTime;
use rqlite_base::world::disk::read_small;

const GOOGLE: &str = "https://storage.googleapis.com";

/// Google wants a multiple of 256 KiB, except for the last chunk.
const CHUNK_BYTES: usize = 8 << 20;

/// Status of a response that asks for the rest of an upload.
const INCOMPLETE: StatusCode = StatusCode::PERMANENT_REDIRECT;

/// The `sub` section of a configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// URL of the object store. Empty for Google's own.
    pub endpoint: Secret,
    pub project_id: String,
    pub bucket: String,
    /// The object's name.
    pub name: String,
    /// File with the key of a service account. If empty, the machine's own credentials are used.
    pub credentials_path: PathBuf,
    /// The `timeout` in the configuration file, if the object store is opened for a restore.
    #[serde(skip)]
    pub restore_timeout: Option<Duration>,
}

#[derive(Clone)]
pub struct Gcs {
    http: Http,
    credentials: GcpCredentialProvider,
    endpoint: String,
    bucket: String,
}

/// An upload that sends an object in chunks.
struct ResumableUpload {
    gcs: Gcs,
    /// URL that the bytes are sent to.
    session: String,
    /// Number of bytes that the object store has taken.
    sent: u64,
    buffered: BytesMut,
    /// Makes the requests wait for the end of an outage. `None` as long as the upload is small.
    transfer: Option<Transfer>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Object {
    name: String,
    generation: String,
    size: String,
    #[serde(default)]
    metadata: Labels,
    time_created: DateTime<Utc>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct List {
    #[serde(default)]
    items: Vec<Object>,
    next_page_token: Option<String>,
}

impl Gcs {
    pub(crate) fn open(http: &Http, settings: &Settings) -> Result<Self, Error> {
        let failed = |error: object_store::Error| Error::Failed(describe(&error));
        let builder =
            || GoogleCloudStorageBuilder::new().with_bucket_name(&settings.bucket).with_http_connector(http.clone());
        let with_key = |path: &Path| -> Result<GoogleCloudStorage, Error> {
            let key = read_small(&*http.world().disk, path);
            let key = key.map_err(|error| Error::Failed(format!("open {}: {error}", path.display())))?;
            let missing = || Error::Failed(format!("open {}: no such file or directory", path.display()));
            let key = service_account(path, &key.ok_or_else(missing)?)?;
            builder().with_service_account_key(key).build().map_err(failed)
        };
        let given = http.world().host.env("GOOGLE_APPLICATION_CREDENTIALS").filter(|path| !path.is_empty());
        let store = if settings.credentials_path != Path::new("") {
            with_key(&settings.credentials_path)?
        } else {
            // An unusable file is only a warning, because the variable may be set for other programs, which support
            // more kinds of credentials.
            let ignored = |error: &Error| {
                warn_once(format!(
                    "GOOGLE_APPLICATION_CREDENTIALS is ignored, and the account of the machine is used instead: {error}"
                ));
            };
            match given.and_then(|path| with_key(Path::new(&path)).inspect_err(ignored).ok()) {
                Some(store) => store,
                None => builder().build().map_err(failed)?,
            }
        };
        let endpoint =
            if settings.endpoint.is_empty() { GOOGLE.into() } else { with_scheme(settings.endpoint.reveal())? };
        let credentials = store.credentials().clone();
        Ok(Self {
            http: http.for_bucket(settings.restore_timeout),
            credentials,
            endpoint,
            bucket: settings.bucket.clone(),
        })
    }

    fn object(&self, name: &str) -> String {
        format!("{}/storage/v1/b/{}/o/{}", self.endpoint, self.bucket, encoded(name))
    }

    /// Sends a request. Tries again if the object store doesn't answer, or answers that it has a temporary problem.
    async fn request(
        &self,
        method: Method,
        url: &str,
        headers: &[(HeaderName, String)],
        body: Bytes,
    ) -> Result<HttpResponse, Error> {
        Ok(self.http.retries.run(|| self.attempt(method.clone(), url, headers, body.clone())).await?)
    }

    /// Sends a request once. Fails only for an error that may be temporary; the caller checks all other statuses.
    async fn attempt(
        &self,
        method: Method,
        url: &str,
        headers: &[(HeaderName, String)],
        body: Bytes,
    ) -> Result<HttpResponse, AttemptError> {
        let invalid = |why| AttemptError::permanent(Error::Failed(why));
        let uri = url.parse::<Uri>().map_err(|error| invalid(format!("{url}: {error}")))?;
        let credential = self.credentials.get_credential().await;
        let credential =
            credential.map_err(|error| AttemptError { error: Error::Failed(describe(&error)), ..error.into() })?;
        let mut request = HttpRequest::new(HttpRequestBody::from(body));
        *request.method_mut() = method;
        *request.uri_mut() = uri;
        for (name, value) in headers.iter().chain([&(AUTHORIZATION, format!("Bearer {}", credential.bearer))]) {
            let value = value.parse().map_err(|_| invalid(format!("the header {name} has an invalid value")))?;
            request.headers_mut().insert(name, value);
        }
        let response = self.http.call(request).await.map_err(|error| AttemptError::no_response(describe(&error)))?;
        let status = response.status();
        if is_transient(status.as_u16()) || status == StatusCode::FORBIDDEN {
            return check_status(response).await.map_err(|error| AttemptError { error, status: Some(status.as_u16()) });
        }
        Ok(response)
    }

    fn media(&self, name: &str, generation: &str) -> String {
        format!("{}?alt=media&generation={generation}", self.object(name))
    }

    /// Returns a function that reads ranges of one `generation` of an object.
    fn ranges(&self, name: &str, generation: &str) -> OpenRange {
        let gcs = self.clone();
        let url = self.media(name, generation);
        Arc::new(move |range| {
            let gcs = gcs.clone();
            let url = url.clone();
            let reading = async move {
                let headers = [(RANGE, format!("bytes={}-{}", range.start, range.end - 1))];
                let response = gcs.attempt(Method::GET, &url, &headers, Bytes::new()).await?;
                if response.status() == StatusCode::NOT_FOUND {
                    return Err(AttemptError::permanent(Error::Changed));
                }
                let response = check_status(response).await.map_err(AttemptError::permanent)?;
                if range.start > 0 && response.status() != StatusCode::PARTIAL_CONTENT {
                    return Err(AttemptError::permanent(Error::Failed(
                        "the store can't send a part of an object".into(),
                    )));
                }
                Ok(stream_of(response))
            };
            reading.boxed()
        })
    }

    /// Returns all objects whose names begin with `prefix`. `options` are more parameters for the object store.
    fn list(&self, prefix: &str, options: &str) -> Listing {
        let prefix = encoded(prefix);
        let url = format!("{}/storage/v1/b/{}/o?prefix={prefix}{options}", self.endpoint, self.bucket);
        let pages = stream::try_unfold((self.clone(), Some(String::new())), move |(gcs, page)| {
            let url = page.map(|page| format!("{url}{page}"));
            async move {
                let Some(url) = url else { return Ok::<_, Error>(None) };
                let list: Option<List> = gcs.get(&url).await?;
                let list = list.ok_or_else(|| Error::Failed(format!("there is no bucket {}", gcs.bucket)))?;
                let next = list.next_page_token.map(|next| format!("&pageToken={}", encoded(&next)));
                Ok(Some((stream::iter(list.items.into_iter().map(Ok)), (gcs, next))))
            }
        });
        let listed = pages.try_flatten().map_ok(|object: Object| ListedObject {
            name: object.name,
            size: object.size.parse().unwrap_or(0),
            written: UnixTime::from_date_time(object.time_created).unwrap_or_default(),
            // None of Google's storage classes needs a restore before it can be read.
            is_cold: false,
        });
        listed.boxed()
    }

    /// Gets JSON. Returns `None` if the object store answers 404.
    async fn get<T: for<'a> Deserialize<'a>>(&self, url: &str) -> Result<Option<T>, Error> {
        let response = self.request(Method::GET, url, &[], Bytes::new()).await?;
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let body = read_body(check_status(response).await?.into_body()).await?;
        serde_json::from_slice(&body).map(Some).map_err(|error| Error::Failed(error.to_string()))
    }
}

/// Returns the content of a file with credentials, if it is the key of a service account.
fn service_account(path: &Path, content: &[u8]) -> Result<String, Error> {
    let text = String::from_utf8_lossy(content).into_owned();
    let json: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    match json["type"].as_str() {
        None | Some("service_account") => Ok(text),
        Some(other) => Err(Error::Failed(format!(
            "{}: credentials of the type {other} aren't supported; use the key of a service account, or run on a machine that \
             has an account",
            path.display()
        ))),
    }
}

async fn check_status(response: HttpResponse) -> Result<HttpResponse, Error> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    if status == StatusCode::PRECONDITION_FAILED {
        return Err(Error::Changed);
    }
    let body = read_body(response.into_body()).await.unwrap_or_default();
    let text: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    let message = text["error"]["message"].as_str().map_or_else(String::new, |message| format!(": {message}"));
    let text = format!("{status}{message}");
    Err(classify(Some(status.as_u16()), text))
}

#[async_trait]
impl Bucket for Gcs {
    async fn head(&self, name: &str) -> Result<Option<ObjectInfo>, Error> {
        let object: Option<Object> = self.get(&self.object(name)).await?;
        Ok(object.map(|object| ObjectInfo {
            size: object.size.parse().unwrap_or(0),
            labels: object.metadata,
            version: object.generation,
        }))
    }

    async fn read(&self, name: &str) -> Result<(ObjectInfo, Content), Error> {
        if let Some(read) = self.http.read_limited(self, name, |version| self.ranges(name, version)).await? {
            return Ok(read);
        }
        let found = self.head(name).await?.ok_or_else(|| Error::Missing(format!("there is no object {name}")))?;
        let response = self.request(Method::GET, &self.media(name, &found.version), &[], Bytes::new()).await?;
        let content = stream_of(check_status(response).await?);
        let content = self.http.download(found.size, content, self.ranges(name, &found.version));
        Ok((found, content))
    }

    async fn read_range(&self, name: &str, version: &str, range: Range<u64>) -> Result<Option<Content>, Error> {
        let open = self.ranges(name, version);
        Ok(Some(self.http.retries.run(|| open(range.clone())).await?))
    }

    async fn read_part(&self, name: &str, range: Range<u64>) -> Result<Bytes, Error> {
        let url = format!("{}?alt=media", self.object(name));
        let headers = [(RANGE, format!("bytes={}-{}", range.start, range.end - 1))];
        let attempt = || async {
            let response = self.attempt(Method::GET, &url, &headers, Bytes::new()).await?;
            let wanted = match response.status() {
                StatusCode::NOT_FOUND => {
                    return Err(AttemptError::permanent(Error::Missing(format!("there is no object {name}"))));
                }
                StatusCode::RANGE_NOT_SATISFIABLE => return Ok(Bytes::new()),
                StatusCode::PARTIAL_CONTENT => 0..u64::MAX,
                _ => range.clone(),
            };
            let content = stream_of(check_status(response).await.map_err(AttemptError::permanent)?);
            cut(content, wanted).await.map_err(|error| AttemptError { error, status: None })
        };
        Ok(self.http.retries.run(attempt).await?)
    }

    fn begin_transfer(&self) -> Box<dyn Any + Send + Sync> {
        Box::new(self.http.retries.begin_transfer())
    }

    async fn rules(&self) -> Option<Rules> {
        let bucket = self.get(&format!("{}/storage/v1/b/{}", self.endpoint, self.bucket)).await;
        Some(bucket.ok().flatten().map_or_else(Rules::default, |bucket| rules::parse_gcs(&bucket)))
    }

    async fn write(
        &self,
        name: &str,
        labels: &Labels,
        condition: Condition,
        size: u64,
    ) -> Result<Box<dyn Upload>, Error> {
        let transfer = (size > 2 * CHUNK_BYTES as u64).then(|| self.http.retries.begin_transfer());
        let condition = match condition {
            Condition::None => String::new(),
            Condition::Absent => "&ifGenerationMatch=0".into(),
            Condition::Matches(version) => format!("&ifGenerationMatch={version}"),
        };
        let endpoint = &self.endpoint;
        let bucket = &self.bucket;
        let encoded = encoded(name);
        let url = format!("{endpoint}/upload/storage/v1/b/{bucket}/o?uploadType=resumable&name={encoded}{condition}");
        let about = json!({"name": name, "metadata": labels, "contentType": "application/octet-stream"}).to_string();
        let headers = [(CONTENT_TYPE, "application/json".into())];
        let response = check_status(self.request(Method::POST, &url, &headers, about.into()).await?).await?;
        let session = response.headers().get(LOCATION).and_then(|session| session.to_str().ok());
        let session = session.ok_or_else(|| Error::Failed("the store didn't say where to upload to".into()))?;
        Ok(Box::new(ResumableUpload {
            gcs: self.clone(),
            session: session.into(),
            sent: 0,
            buffered: BytesMut::new(),
            transfer,
        }))
    }

    async fn names(&self, prefix: &str) -> Result<Vec<String>, Error> {
        self.list(prefix, "&delimiter=/").map_ok(|object| object.name).try_collect().await
    }

    fn list_under(&self, directory: &str, after: &str) -> Listing {
        let from = format!("&startOffset={}", encoded(after));
        let after = after.to_string();
        // `startOffset` is inclusive.
        self.list(directory, &from).try_filter(move |object| ready(object.name > after)).boxed()
    }

    async fn remove(&self, name: &str) -> Result<(), Error> {
        let response = self.request(Method::DELETE, &self.object(name), &[], Bytes::new()).await?;
        if response.status() == StatusCode::NOT_FOUND { Ok(()) } else { check_status(response).await.map(drop) }
    }

    /// Does nothing, because the object store removes unfinished uploads itself.
    async fn remove_unfinished(&self, _name: &str, _now: UnixTime) -> Result<(), Error> {
        Ok(())
    }
}

impl ResumableUpload {
    /// Sends the first `length` buffered bytes. `total` is the size of the object, if these are its last bytes.
    async fn send(&mut self, length: usize, total: Option<u64>) -> Result<(), Error> {
        let mut chunk = self.buffered.split_to(length).freeze();
        let total = total.map_or_else(|| "*".into(), |total| total.to_string());
        let mut tries = 0;
        loop {
            let range = match chunk.len() as u64 {
                0 => format!("bytes */{total}"),
                length => format!("bytes {}-{}/{total}", self.sent, self.sent + length - 1),
            };
            let response =
                self.gcs.request(Method::PUT, &self.session, &[(CONTENT_RANGE, range)], chunk.clone()).await?;
            if response.status() != INCOMPLETE {
                self.sent += chunk.len() as u64;
                return check_status(response).await.map(drop);
            }
            // The object store may have taken only a part of the chunk.
            let taken = response.headers().get(RANGE).and_then(|range| range.to_str().ok()?.rsplit_once('-'));
            let taken = taken.and_then(|(_, last)| last.parse::<u64>().ok()).map_or(0, |last| last + 1);
            let new = taken.checked_sub(self.sent).filter(|new| *new <= chunk.len() as u64 && tries < ATTEMPTS_MIN);
            let new = new.ok_or_else(|| Error::Failed("the store has lost a part of the upload".into()))?;
            if new == 0 {
                // The object store has accepted nothing, and wants the whole chunk again.
                tries += 1;
                sleep(BACKOFF_MIN * 2_u32.pow(tries)).await;
                continue;
            }
            self.sent = taken;
            chunk = chunk.split_off(new as usize);
            if chunk.is_empty() && total == "*" {
                return Ok(());
            }
        }
    }
}

#[async_trait]
impl Upload for ResumableUpload {
    async fn push(&mut self, bytes: Bytes) -> Result<(), Error> {
        self.buffered.extend_from_slice(&bytes);
        // Keep at least one byte for `finish`: the last chunk may have any length, but mustn't be empty.
        while self.buffered.len() > CHUNK_BYTES {
            self.transfer.get_or_insert_with(|| self.gcs.http.retries.begin_transfer());
            self.send(CHUNK_BYTES, None).await?;
        }
        Ok(())
    }

    async fn finish(&mut self) -> Result<(), Error> {
        let length = self.buffered.len();
        self.send(length, Some(self.sent + length as u64)).await
    }

    async fn abort(&mut self) {
        let retries = self.gcs.http.retries.separate();
        // If this fails, the object store removes the upload after a week.
        let _ = retries.run(|| self.gcs.attempt(Method::DELETE, &self.session, &[], Bytes::new())).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_tells_when_an_object_was_written() {
        let text =
            r#"{"items": [{"name": "a", "generation": "1", "size": "3", "timeCreated": "2026-12-21T14:03:00.5Z"}]}"#;
        let list: List = serde_json::from_str(text).unwrap();
        assert_eq!(list.items[0].time_created.timestamp_millis(), 1_797_861_780_500);
    }
}
