//! Google Cloud Storage, through its JSON API. The library `object_store` is used only to get the credentials, because
//! it speaks the XML API, which can't write large objects conditionally.

mod credentials;
mod upload;

use std::any::Any;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use chrono::{DateTime, Utc};
use futures::future::ready;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use hyper::header::{AUTHORIZATION, HeaderName, RANGE};
use hyper::{Method, StatusCode, Uri};
use object_store::client::{HttpRequest, HttpRequestBody, HttpResponse, HttpService};
use object_store::gcp::GcpCredentialProvider;
use serde::Deserialize;

use super::download::OpenRange;
use super::http::{describe, encoded, read_body, stream_of};
use super::refusal::Refusal;
use super::retry::{AttemptError, is_transient};
use super::rules::{self, Rules};
use super::{
    Bucket, Condition, Content, Error, Http, Labels, ListedObject, Listing, ObjectInfo, Upload, checks, cut,
    with_scheme,
};
use rqlite_base::secret::Secret;
use rqlite_base::world::UnixTime;
use upload::ObjectUpload;

const GOOGLE: &str = "https://storage.googleapis.com";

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
    /// The key of Cloud KMS that encrypts new objects. If empty, the bucket's default applies.
    pub kms_key_name: String,
    /// The `timeout` in the configuration file, if the object store is opened for a restore.
    #[serde(skip)]
    pub restore_timeout: Option<Duration>,
}

impl Settings {
    /// Checks the settings for new objects. The error doesn't repeat a value, which may be a secret in the wrong place.
    pub fn check(&self) -> Result<(), String> {
        let parts: Vec<&str> = self.kms_key_name.split('/').collect();
        let is_key = matches!(parts[..], ["projects", _, "locations", _, "keyRings", _, "cryptoKeys", _]);
        if self.kms_key_name.is_empty() || is_key && !parts.contains(&"") {
            return Ok(());
        }
        Err("invalid kms_key_name: use projects/PROJECT/locations/LOCATION/keyRings/RING/cryptoKeys/KEY".into())
    }
}

#[derive(Clone)]
pub struct Gcs {
    http: Http,
    credentials: GcpCredentialProvider,
    endpoint: String,
    bucket: String,
    kms_key_name: String,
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
    kind: Option<String>,
    /// Google leaves this out of an empty list.
    items: Option<Vec<Object>>,
    next_page_token: Option<String>,
}

impl List {
    /// Fails unless this is a list of objects. Any JSON object could be read as an empty one.
    fn objects(self) -> Result<Vec<Object>, Error> {
        match (self.kind.as_deref(), self.items) {
            (Some("storage#objects"), items) | (None, items @ Some(_)) => Ok(items.unwrap_or_default()),
            _ => Err(Error::Failed("the store's answer is no list of objects; check the endpoint".into())),
        }
    }
}

impl Gcs {
    pub(crate) fn open(http: &Http, settings: &Settings) -> Result<Self, Error> {
        checks::name("bucket", &settings.bucket)?;
        let endpoint =
            if settings.endpoint.is_empty() { GOOGLE.into() } else { with_scheme(settings.endpoint.reveal())? };
        let credentials = credentials::find(http, &settings.credentials_path)?;
        Ok(Self {
            http: http.for_bucket(settings.restore_timeout),
            credentials,
            endpoint,
            bucket: settings.bucket.clone(),
            kms_key_name: settings.kms_key_name.clone(),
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
                let next = list.next_page_token.as_ref().map(|next| format!("&pageToken={}", encoded(next)));
                Ok(Some((stream::iter(list.objects()?.into_iter().map(Ok)), (gcs, next))))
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

async fn check_status(response: HttpResponse) -> Result<HttpResponse, Error> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    if status == StatusCode::PRECONDITION_FAILED {
        return Err(Error::Changed);
    }
    let body = read_body(response.into_body()).await.unwrap_or_default();
    Err(Refusal::from_json(status, &body).classify())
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
        _size: u64,
    ) -> Result<Box<dyn Upload>, Error> {
        Ok(Box::new(ObjectUpload::new(self.clone(), name, labels, condition)))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_tells_when_an_object_was_written() {
        let text =
            r#"{"items": [{"name": "a", "generation": "1", "size": "3", "timeCreated": "2026-12-21T14:03:00.5Z"}]}"#;
        let list: List = serde_json::from_str(text).unwrap();
        assert_eq!(list.objects().unwrap()[0].time_created.timestamp_millis(), 1_797_861_780_500);
    }

    #[test]
    fn only_a_list_of_objects_can_be_empty() {
        for (text, is_list) in [
            (r#"{"kind": "storage#objects"}"#, true),
            (r#"{"kind": "storage#buckets"}"#, false),
            (r#"{"status": "ok"}"#, false),
        ] {
            assert_eq!(serde_json::from_str::<List>(text).unwrap().objects().is_ok(), is_list, "{text}");
        }
    }
}
