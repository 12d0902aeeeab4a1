//! Amazon S3, and the many object stores that have the same API.

use std::any::Any;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use chrono::{DateTime, Utc};
use futures::future::ready;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, stream};
use hyper::{Method, Uri};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsAuthorizer};
use object_store::client::{HttpRequest, HttpRequestBody, HttpResponse, HttpService};
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::{
    Attribute, AttributeValue, Attributes, GetOptions, GetRange, GetResult, ObjectStore, ObjectStoreExt, RetryConfig,
};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::aws::{Aws, Profile, partition};
use super::clients::{Clients, ENCRYPTION_HEADER};
use super::dialect::unquoted;
use super::download::OpenRange;
use super::http::{describe, encoded, header, read_body, read_xml, refusal_in};
use super::parts::S3Upload;
use super::refusal::{Cause, is_cold};
use super::retry::AttemptError;
use super::rules::{Rules, S3Lifecycle, S3Versioning};
use super::{
    ABANDONED_AFTER, Bucket, Condition, Content, Error, Http, Labels, ListedObject, Listing, ObjectInfo, Upload,
    checks, cut, has_time, split, with_scheme,
};
use rqlite_base::secret::Secret;
use rqlite_base::world::UnixTime;

/// The values of `server_side_encryption`.
const SSE_S3: &str = "AES256";
const SSE_KMS: &str = "aws:kms";
const DSSE_KMS: &str = "aws:kms:dsse";

/// The `sub` section of a configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// URL of the object store. Empty for AWS.
    pub endpoint: Secret,
    pub region: String,
    /// If both keys are empty, they come from where AWS's own tools look for them.
    pub access_key_id: String,
    pub secret_access_key: Secret,
    pub bucket: String,
    /// The object's name.
    pub path: String,
    pub force_path_style: bool,
    /// `AES256`, `aws:kms` or `aws:kms:dsse`. If empty, the bucket's default applies.
    pub server_side_encryption: String,
    /// The alias is rqlite's name.
    #[serde(alias = "sse_kms_key_id")]
    pub kms_key_id: String,
    /// Not in rqlite.
    pub storage_class: String,
    /// The `timeout` in the configuration file, if the object store is opened for a restore.
    #[serde(skip)]
    pub restore_timeout: Option<Duration>,
}

impl Settings {
    /// Checks the name and the settings for new objects. The error names the key, but not its value, which may be a
    /// secret in the wrong place.
    pub fn check(&self) -> Result<(), String> {
        let Self { server_side_encryption: encryption, kms_key_id, storage_class: class, .. } = self;
        if Path::parse(&self.path).is_err() {
            return Err("invalid path: it has `//`, a part `.` or `..`, or a control character".into());
        }
        if !["", SSE_S3, SSE_KMS, DSSE_KMS].contains(&encryption.as_str()) {
            return Err(format!("invalid server_side_encryption: use \"{SSE_S3}\", \"{SSE_KMS}\" or \"{DSSE_KMS}\""));
        }
        if !kms_key_id.is_empty() && ![SSE_KMS, DSSE_KMS].contains(&encryption.as_str()) {
            return Err(format!(
                "kms_key_id needs \"server_side_encryption\": \"{SSE_KMS}\" or \"{DSSE_KMS}\", and so does sse_kms_key_id"
            ));
        }
        if !kms_key_id.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("invalid kms_key_id: use the id, the alias or the ARN of a key".into());
        }
        if is_cold(class) {
            return Err(format!(
                "invalid storage_class {class:?}: its objects can't be read at once, so no backup could be checked or restored; \
                 GLACIER_IR is the coldest class that works"
            ));
        }
        if !class.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte)) {
            return Err("invalid storage_class: use a name such as \"STANDARD_IA\"".into());
        }
        Ok(())
    }

    /// Whether any setting for new objects is given.
    pub fn has_object_settings(&self) -> bool {
        !self.server_side_encryption.is_empty() || !self.storage_class.is_empty()
    }
}

#[derive(Clone)]
pub struct S3 {
    http: Http,
    clients: Clients,
    settings: Arc<Settings>,
    region: String,
    /// URL of the bucket.
    url: String,
}

/// The response to `GET /?uploads`, reduced to the fields that are needed.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Unfinished {
    #[serde(rename = "Upload")]
    uploads: Vec<UnfinishedUpload>,
}

/// A page of the response to `GET /?list-type=2`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Page {
    contents: Vec<ListEntry>,
    is_truncated: bool,
    next_continuation_token: Option<String>,
    /// An object store that knows only the first version of ListObjects may send this instead of the token.
    next_marker: Option<String>,
}

/// Where the next page of a listing begins.
#[derive(Debug, PartialEq, Eq)]
enum Continuation {
    Start,
    Token(String),
    /// After this name.
    Marker(String),
}

impl Page {
    /// Returns where the next page begins, if there is one. This page began at `asked`.
    fn next(&self, asked: &Continuation) -> Result<Option<Continuation>, Error> {
        // Some object stores end with an empty token.
        if let Some(token) = self.next_continuation_token.clone().filter(|token| !token.is_empty()) {
            return Ok(Some(Continuation::Token(token)));
        }
        if !self.is_truncated {
            return Ok(None);
        }
        let last = self.contents.last().map(|object| &object.key);
        match (self.next_marker.as_ref().max(last), asked) {
            (Some(marker), Continuation::Marker(before)) if marker > before => {
                Ok(Some(Continuation::Marker(marker.clone())))
            }
            (Some(marker), Continuation::Start | Continuation::Token(_)) => {
                Ok(Some(Continuation::Marker(marker.clone())))
            }
            _ => Err(Error::Failed("the store's list is cut off, and the store doesn't send the rest".into())),
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListEntry {
    key: String,
    size: u64,
    last_modified: DateTime<Utc>,
    #[serde(default)]
    storage_class: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct UnfinishedUpload {
    key: String,
    upload_id: String,
    initiated: DateTime<Utc>,
}

/// The checked settings of a bucket.
#[derive(Clone)]
struct Account {
    /// Has the source of credentials, which all clients from this builder share.
    builder: AmazonS3Builder,
    region: String,
    url: String,
}

impl Account {
    fn new(http: &Http, settings: &Settings, profile: &Profile) -> Result<Self, Error> {
        let aws = Aws { world: http.world(), profile };
        let region = Some(settings.region.clone()).filter(|region| !region.is_empty());
        let region = region.or_else(|| aws.region()).unwrap_or_else(|| "us-east-1".into());
        checks::name("region", &region)?;
        checks::name("bucket", &settings.bucket)?;
        let endpoint = Some(settings.endpoint.reveal().clone()).filter(|endpoint| !endpoint.is_empty());
        let endpoint = endpoint.or_else(|| aws.endpoint()).map(|endpoint| with_scheme(&endpoint)).transpose()?;
        let url = address(endpoint.as_deref(), &region, &settings.bucket, settings.force_path_style)?;
        checks::url("bucket", &url)?;
        let builder = AmazonS3Builder::new()
            .with_bucket_name(&settings.bucket)
            .with_region(&region)
            // The URL already contains the bucket, in the host name or in the path.
            .with_virtual_hosted_style_request(true)
            .with_endpoint(&url)
            .with_allow_http(true)
            // Some object stores can't remove several objects with one request.
            .with_config(AmazonS3ConfigKey::DisableBulkDelete, "true")
            // The module `retry` does the retries.
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            .with_http_connector(http.for_tokens());
        let builder = match (settings.access_key_id.as_str(), settings.secret_access_key.reveal().as_str()) {
            ("", "") => aws.credentials(builder, &region),
            (id, secret) => builder.with_access_key_id(id).with_secret_access_key(secret),
        };
        for (setting, key) in [
            ("access key id", AmazonS3ConfigKey::AccessKeyId),
            ("secret access key", AmazonS3ConfigKey::SecretAccessKey),
            ("session token", AmazonS3ConfigKey::Token),
        ] {
            checks::credential(setting, &builder.get_config_value(&key).unwrap_or_default())?;
        }
        let credentials = builder.clone().build().map_err(failed)?.credentials().clone();
        Ok(Self { builder: builder.with_credentials(credentials), region, url })
    }
}

impl S3 {
    pub fn open(http: &Http, settings: &Settings) -> Result<Self, Error> {
        let of_bucket = Settings { path: String::new(), restore_timeout: None, ..settings.clone() };
        let profile = Profile::read(http.world(), !settings.access_key_id.is_empty());
        let Account { builder, region, url } =
            http.accounts.get(of_bucket, profile, |profile| Account::new(http, settings, profile))?;
        // Each opened bucket gets a client of its own, because uploads to two objects may end at the same time, each
        // with its own condition.
        let http = &http.for_bucket(settings.restore_timeout);
        let mut writing = builder.with_http_connector(http.clone());
        let plain = writing.clone().build().map_err(failed)?;
        // The keys are parsed from strings, because the library doesn't export their type.
        for (key, value) in [
            ("aws_server_side_encryption", &settings.server_side_encryption),
            ("aws_sse_kms_key_id", &settings.kms_key_id),
        ] {
            if !value.is_empty() {
                writing = writing.with_config(key.parse().map_err(failed)?, value);
            }
        }
        let encryption =
            settings.server_side_encryption.parse().ok().filter(|_| !settings.server_side_encryption.is_empty());
        let settings = Arc::new(settings.clone());
        Ok(Self { http: http.clone(), clients: Clients { plain, writing, encryption }, settings, region, url })
    }

    /// Requests a list, with these parameters. The library `object_store` isn't used for this: it has no call for some
    /// lists, and its other lists end at the first name that it doesn't understand, such as `a//b`.
    async fn list<T: DeserializeOwned>(&self, parameters: &str, root: &str) -> Result<T, Error> {
        self.request(parameters, root).await.map_err(|failed| match failed.error {
            Error::Failed(why) if !self.settings.force_path_style && !self.settings.endpoint.is_empty() => {
                Error::Failed(format!("{why}; check the endpoint, or set force_path_style=true"))
            }
            Error::Forbidden(why) if matches!(&*why.code, "" | "AccessDenied") => {
                Error::Forbidden(why.with_hint("the account may not list objects"))
            }
            error => error,
        })
    }

    /// Sends a GET request with these parameters to the bucket, and reads the response, which has this `root`.
    async fn request<T: DeserializeOwned>(&self, parameters: &str, root: &str) -> Result<T, AttemptError> {
        let target = format!("?{parameters}");
        let attempt = || async { read_body(self.attempt(Method::GET, &target).await?.into_body()).await };
        let body = self.http.retries.run(attempt).await?;
        read_xml(&body, root).map_err(|why| AttemptError::permanent(Error::Failed(why)))
    }

    /// Sends a request without a body once. `target` follows the URL of the bucket.
    async fn attempt(&self, method: Method, target: &str) -> Result<HttpResponse, AttemptError> {
        let uri = format!("{}/{target}", self.url).parse::<Uri>();
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = method;
        *request.uri_mut() = uri.map_err(|error| AttemptError::permanent(Error::Failed(error.to_string())))?;
        let credential = self.clients.plain.credentials().get_credential().await?;
        AwsAuthorizer::new(&credential, "s3", &self.region).try_authorize(&mut request, None)?;
        let response = self.http.call(request).await.map_err(|error| AttemptError::no_response(describe(&error)))?;
        if response.status().is_success() { Ok(response) } else { Err(refusal_in(response).await) }
    }

    /// Returns the response to a HEAD request for an object. The library passes on only a few of its headers.
    async fn describe_object(&self, name: &str) -> Result<HttpResponse, Error> {
        let target = name.split('/').map(encoded).collect::<Vec<_>>().join("/");
        Ok(self.http.retries.run(|| self.attempt(Method::HEAD, &target)).await?)
    }

    /// Whether the object store says that an object is under a legal hold, or that its retention period hasn't ended.
    async fn is_locked(&self, name: &str) -> bool {
        let Ok(response) = self.describe_object(name).await else { return false };
        let until = DateTime::parse_from_rfc3339(header(&response, "x-amz-object-lock-retain-until-date"));
        let now = self.http.world().clock.now().to_date_time();
        header(&response, "x-amz-object-lock-legal-hold") == "ON" || until.is_ok_and(|until| until > now)
    }

    /// Returns a function that reads ranges of one `version` of an object. It compares the ETag of each response,
    /// because object stores differ in how they want `If-Match`, and some ignore it.
    fn ranges(&self, path: Path, version: &str) -> OpenRange {
        let store = self.clients.plain.clone();
        let version = unquoted(version).to_string();
        Arc::new(move |range| {
            let store = store.clone();
            let path = path.clone();
            let version = version.clone();
            let reading = async move {
                let options = GetOptions { range: Some(GetRange::Bounded(range)), ..GetOptions::default() };
                match store.get_opts(&path, options).await.map_err(AttemptError::from) {
                    Ok(response) if unquoted(&found(&response).version) == version => Ok(stream_of(response)),
                    Ok(_) | Err(AttemptError { status: Some(404 | 416), .. }) => {
                        Err(AttemptError::permanent(Error::Changed))
                    }
                    Err(failed) if failed.cause() == Some(Cause::RangeIgnored) => {
                        Err(AttemptError::permanent(Error::Failed("the store can't send a part of an object".into())))
                    }
                    Err(failed) => Err(failed),
                }
            };
            reading.boxed()
        })
    }

    /// Returns the objects whose names begin with `prefix` and come after `after`, in the order of the object store.
    /// `options` are more parameters.
    fn objects(&self, prefix: &str, after: &str, options: &str) -> Listing {
        let parameters = format!("list-type=2&prefix={}{options}", encoded(prefix));
        let start = if after.is_empty() { String::new() } else { format!("&start-after={}", encoded(after)) };
        let after = after.to_string();
        let pages = stream::try_unfold((self.clone(), Some(Continuation::Start)), move |(s3, asked)| {
            let position = match &asked {
                None | Some(Continuation::Start) => start.clone(),
                Some(Continuation::Token(token)) => format!("{start}&continuation-token={}", encoded(token)),
                Some(Continuation::Marker(name)) => format!("&marker={0}&start-after={0}", encoded(name.max(&after))),
            };
            let parameters = format!("{parameters}{position}");
            async move {
                let Some(asked) = asked else { return Ok::<_, Error>(None) };
                let page: Page = s3.list(&parameters, "ListBucketResult").await?;
                let next = page.next(&asked)?;
                Ok(Some((stream::iter(page.contents.into_iter().map(Ok)), (s3, next))))
            }
        });
        let listed = pages.try_flatten().map_ok(|object: ListEntry| ListedObject {
            name: object.key,
            size: object.size,
            written: UnixTime::from_date_time(object.last_modified).unwrap_or_default(),
            is_cold: is_cold(&object.storage_class),
        });
        listed.boxed()
    }
}

/// Returns the URL of the bucket. The bucket is a part of the host name, or of the path if the host name can't contain
/// it or `force_path_style` is set.
fn address(endpoint: Option<&str>, region: &str, bucket: &str, force_path_style: bool) -> Result<String, Error> {
    let aws = format!("https://s3.{region}.{}", partition(region));
    let endpoint = endpoint.unwrap_or(&aws);
    // A given endpoint has been checked already.
    let uri = checks::url("region", endpoint)?;
    let scheme = uri.scheme_str().unwrap_or("https");
    let host = uri.host().unwrap_or_default();
    let is_domain = host.contains('.') && host.parse::<std::net::Ipv4Addr>().is_err() && !host.starts_with('[');
    // A wildcard certificate (`*.s3.…`) isn't valid for a bucket with a dot in its name.
    if force_path_style || !is_domain || bucket.contains('.') {
        return Ok(format!("{endpoint}/{bucket}"));
    }
    let authority = uri.authority().expect("a URL with a host has an authority");
    Ok(format!("{scheme}://{bucket}.{authority}{}", uri.path().trim_end_matches('/')))
}

fn found(response: &GetResult) -> ObjectInfo {
    let label = |(key, value): (&Attribute, &AttributeValue)| match key {
        Attribute::Metadata(name) => Some((name.to_lowercase(), value.to_string())),
        _ => None,
    };
    let labels = response.attributes.iter().filter_map(label).collect();
    ObjectInfo { size: response.meta.size, labels, version: response.meta.e_tag.clone().unwrap_or_default() }
}

fn stream_of(response: GetResult) -> Content {
    response.into_stream().map_err(failed).boxed()
}

fn path(name: &str) -> Result<Path, Error> {
    Path::parse(name).map_err(|error| failed(error.into()))
}

fn failed(error: object_store::Error) -> Error {
    AttemptError::from(error).error
}

#[async_trait]
impl Bucket for S3 {
    async fn head(&self, name: &str) -> Result<Option<ObjectInfo>, Error> {
        let path = path(name)?;
        let options = GetOptions { head: true, ..GetOptions::default() };
        match self.http.retries.run(|| self.clients.plain.get_opts(&path, options.clone()).err_into()).await {
            Ok(response) => Ok(Some(found(&response))),
            Err(AttemptError { status: Some(404), .. }) => Ok(None),
            Err(failed) => Err(failed.error),
        }
    }

    async fn read(&self, name: &str) -> Result<(ObjectInfo, Content), Error> {
        let path = path(name)?;
        if let Some(read) = self.http.read_limited(self, name, |version| self.ranges(path.clone(), version)).await? {
            return Ok(read);
        }
        let response = match self.http.retries.run(|| self.clients.plain.get(&path).err_into()).await {
            Err(AttemptError { error, status: Some(404) }) => return Err(Error::Missing(error.to_string())),
            response => response?,
        };
        let found = found(&response);
        let content = self.http.download(found.size, stream_of(response), self.ranges(path, &found.version));
        Ok((found, content))
    }

    async fn read_range(&self, name: &str, version: &str, range: Range<u64>) -> Result<Option<Content>, Error> {
        let open = self.ranges(path(name)?, version);
        Ok(Some(self.http.retries.run(|| open(range.clone())).await?))
    }

    async fn read_part(&self, name: &str, range: Range<u64>) -> Result<Bytes, Error> {
        let path = path(name)?;
        let attempt = || async {
            let options = GetOptions { range: Some(GetRange::Bounded(range.clone())), ..GetOptions::default() };
            let content = match self.clients.plain.get_opts(&path, options).await.map_err(AttemptError::from) {
                Ok(response) => cut(stream_of(response), 0..u64::MAX).await,
                // The object store doesn't support ranges, so the part is cut out of the whole object.
                Err(failed) if failed.cause() == Some(Cause::RangeIgnored) => {
                    cut(stream_of(self.clients.plain.get(&path).await?), range.clone()).await
                }
                Err(failed) => return Err(failed),
            };
            content.map_err(|error| AttemptError { error, status: None })
        };
        match self.http.retries.run(attempt).await {
            Err(AttemptError { error, status: Some(404) }) => Err(Error::Missing(error.to_string())),
            Err(AttemptError { status: Some(416), .. }) => Ok(Bytes::new()),
            part => Ok(part?),
        }
    }

    fn begin_transfer(&self) -> Box<dyn Any + Send + Sync> {
        Box::new(self.http.retries.begin_transfer())
    }

    async fn rules(&self) -> Option<Rules> {
        let versioning = self.request::<S3Versioning>("versioning=", "VersioningConfiguration").await;
        let lifecycle = match self.request::<S3Lifecycle>("lifecycle=", "LifecycleConfiguration").await {
            Ok(lifecycle) => Some(lifecycle.rules()),
            Err(AttemptError { status: Some(404), .. }) => Some(Vec::new()),
            Err(_) => None,
        };
        Some(Rules { is_versioned: versioning.ok().map(|versioning| versioning.status == "Enabled"), lifecycle })
    }

    async fn confirm_settings(&self, name: &str) -> Result<Vec<String>, Error> {
        let Settings { server_side_encryption, kms_key_id, storage_class, .. } = &*self.settings;
        let response = self.describe_object(name).await?;
        let class = Some(header(&response, "x-amz-storage-class")).filter(|class| !class.is_empty());
        let mut confirmed = Vec::new();
        for (key, wanted, found) in [
            ("server_side_encryption", server_side_encryption, header(&response, ENCRYPTION_HEADER)),
            ("kms_key_id", kms_key_id, header(&response, "x-amz-server-side-encryption-aws-kms-key-id")),
            ("storage_class", storage_class, class.unwrap_or("STANDARD")),
        ] {
            // The object store answers with the ARN of the key. The ARN ends with the key's id, but doesn't contain its
            // alias, so for an alias any key is accepted.
            let is_same_key =
                key == "kms_key_id" && (found.ends_with(wanted) || wanted.contains("alias/") && !found.is_empty());
            if wanted.is_empty() {
                continue;
            } else if !found.eq_ignore_ascii_case(wanted) && !is_same_key {
                let found = if found.is_empty() { "none" } else { found };
                return Err(Error::Failed(format!(
                    "the store ignores {key}: a new object has {found} instead of {wanted}"
                )));
            }
            confirmed.push(format!("{key}: a new object has {found}"));
        }
        Ok(confirmed)
    }

    async fn write(
        &self,
        name: &str,
        labels: &Labels,
        condition: Condition,
        size: u64,
    ) -> Result<Box<dyn Upload>, Error> {
        let mut attributes = Attributes::new();
        attributes.insert(Attribute::ContentType, "application/octet-stream".into());
        for (name, value) in labels {
            attributes.insert(Attribute::Metadata(name.clone().into()), value.clone().into());
        }
        if !self.settings.storage_class.is_empty() {
            attributes.insert(Attribute::StorageClass, self.settings.storage_class.clone().into());
        }
        let http = self.http.clone();
        let clients = self.clients.clone();
        Ok(Box::new(S3Upload::new(http, clients, Box::new(self.clone()), path(name)?, attributes, condition, size)))
    }

    async fn names(&self, prefix: &str) -> Result<Vec<String>, Error> {
        let names = self.objects(prefix, "", "&delimiter=%2F").map_ok(|object| object.name);
        let mut names: Vec<String> = names.try_collect().await?;
        names.sort_unstable();
        Ok(names)
    }

    fn list_under(&self, directory: &str, after: &str) -> Listing {
        let after = after.to_string();
        let mut last = String::new();
        let listed = self.objects(directory, &after, "");
        // Some object stores ignore `start-after`.
        let listed = listed.try_filter(move |object| ready(object.name > after));
        let listed = listed.map(move |object| {
            let object = object?;
            if object.name <= last {
                return Err(Error::Failed(format!("the store's list isn't sorted: {} follows {last}", object.name)));
            }
            last.clone_from(&object.name);
            Ok(object)
        });
        listed.boxed()
    }

    async fn remove(&self, name: &str) -> Result<(), Error> {
        let path = path(name)?;
        match self.http.retries.run(|| self.clients.plain.delete(&path).err_into()).await {
            // Some object stores don't say why they refuse, so check whether the object is locked. If it is, it doesn't
            // matter whether a policy forbids the deletion too.
            Err(AttemptError { error: Error::Forbidden(why), .. }) if self.is_locked(name).await => {
                Err(Error::Locked(why))
            }
            Err(failed) if failed.status != Some(404) => Err(failed.error),
            _ => Ok(()),
        }
    }

    async fn remove_unfinished(&self, name: &str, now: UnixTime) -> Result<(), Error> {
        let prefix = encoded(split(name).0);
        let Unfinished { uploads } =
            self.list(&format!("prefix={prefix}&uploads="), "ListMultipartUploadsResult").await?;
        for UnfinishedUpload { key, upload_id, initiated } in uploads {
            let is_old = (now.as_secs() as i64) > initiated.timestamp() + ABANDONED_AFTER.as_secs() as i64;
            // Other uploads belong to other programs, and must stay. If `name` ends with a slash, it is a directory of
            // ours, and all uploads below it are ours.
            let is_ours = has_time(name, &key) || name.ends_with('/') && key.starts_with(name);
            if key == name || is_old && is_ours {
                let path = path(&key)?;
                self.http.retries.run(|| self.clients.plain.abort_multipart(&path, &upload_id).err_into()).await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rqlite_os::test_host::world_with;

    #[test]
    fn a_list_that_is_cut_off_is_continued_or_fails() {
        let next = |fields: &str, asked: Continuation| {
            let object =
                "<Contents><Key>b</Key><Size>1</Size><LastModified>2026-12-30T00:00:00Z</LastModified></Contents>";
            let page: Page = quick_xml::de::from_str(&format!("<Page>{object}{fields}</Page>")).unwrap();
            page.next(&asked).ok()
        };
        let cut = "<IsTruncated>true</IsTruncated>";
        let marker = |name: &str| Continuation::Marker(name.into());
        assert_eq!(next("<IsTruncated>false</IsTruncated>", Continuation::Start), Some(None));
        assert_eq!(next(cut, Continuation::Start), Some(Some(marker("b"))));
        assert_eq!(next(&format!("{cut}<NextMarker>c/</NextMarker>"), marker("a")), Some(Some(marker("c/"))));
        assert_eq!(next(cut, marker("b")), None);
    }

    #[test]
    fn the_bucket_is_in_the_host_where_it_can_be() {
        check(None, "db", false, "https://db.s3.eu-west-1.amazonaws.com");
        check(None, "db", true, "https://s3.eu-west-1.amazonaws.com/db");
        check(None, "my.db", false, "https://s3.eu-west-1.amazonaws.com/my.db");
        check(Some("https://s3.wasabisys.com"), "db", false, "https://db.s3.wasabisys.com");
        check(Some("http://minio.local:9000/"), "db", true, "http://minio.local:9000/db");
        check(Some("http://127.0.0.1:9000"), "db", false, "http://127.0.0.1:9000/db");
        check(Some("http://localhost:9000"), "db", false, "http://localhost:9000/db");
        check(Some("http://[::1]:9000"), "db", false, "http://[::1]:9000/db");
        check(Some("s3.example.com"), "db", true, "https://s3.example.com/db");

        #[track_caller]
        fn check(endpoint: Option<&str>, bucket: &str, force_path_style: bool, want: &str) {
            let endpoint = endpoint.map(|endpoint| with_scheme(endpoint).unwrap());
            assert_eq!(address(endpoint.as_deref(), "eu-west-1", bucket, force_path_style), Ok(want.into()));
        }
        let china = address(None, "cn-north-1", "db", false);
        assert_eq!(china, Ok("https://db.s3.cn-north-1.amazonaws.com.cn".into()));
    }

    fn settings() -> Settings {
        Settings { endpoint: "http://127.0.0.1:1".into(), bucket: "b".into(), path: "p".into(), ..Settings::default() }
    }

    #[tokio::test]
    async fn a_setting_that_no_request_can_have_is_refused_without_its_value() {
        let http = Http::new(&world_with(&[])).unwrap();
        for (wrong, want) in [
            (Settings { bucket: "secret ".into(), ..settings() }, "invalid bucket"),
            (Settings { region: "secret\n".into(), ..settings() }, "invalid region"),
            (Settings { endpoint: "secret:99999".into(), ..settings() }, "invalid endpoint"),
            (Settings { endpoint: "AccountKey=secret;Blob=https://a".into(), ..settings() }, "invalid endpoint"),
            (Settings { access_key_id: "secret\n".into(), ..settings() }, "invalid access key id"),
        ] {
            let error = S3::open(&http, &wrong).err().unwrap().to_string();
            assert!(error.starts_with(want) && !error.contains("secret"), "{error}");
        }
        let location = crate::Location::S3(Settings { bucket: "secret ".into(), ..settings() });
        assert_eq!(location.to_string(), "an invalid bucket");
        assert!(Settings { path: "a//b".into(), ..settings() }.check().is_err());
    }

    /// Even root can't read a file below `/dev/null`.
    #[tokio::test]
    async fn all_uses_share_the_credentials_of_an_untidy_environment() {
        let variables = &[("AWS_ACCESS_KEY_ID", "id\n"), ("AWS_SECRET_ACCESS_KEY", "key"), ("HOME", "/dev/null")];
        let http = Http::new(&world_with(variables)).unwrap();
        let credentials = |http: &Http, path: &str| {
            S3::open(http, &Settings { path: path.into(), ..settings() }).unwrap().clients.plain.credentials().clone()
        };
        let first = credentials(&http, "a");
        assert!(Arc::ptr_eq(&first, &credentials(&http.unlimited(), "b")));
        assert_eq!(first.get_credential().await.unwrap().key_id, "id");
    }
}
