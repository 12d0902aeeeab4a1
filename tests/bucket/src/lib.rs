//! An S3 server that keeps its objects in memory, for tests and the simulation.
//!
//! The crate `s3s` implements the protocol and checks signatures. This crate is the object store behind it, with whole
//! objects, ranges, multipart uploads, conditional writes and listings. A test can make requests fail with [`Faults`].
#![allow(clippy::disallowed_methods, reason = "not part of a node; the simulation sets the process's time")]

pub mod server;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::StreamExt;
use hyper::header::{IF_MATCH, IF_NONE_MATCH};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::{Mutex, MutexGuard};
use s3s::auth::SimpleAuth;
use s3s::dto::*;
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{S3, S3Error, S3ErrorCode, S3Request, S3Response, S3Result, s3_error};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncRead, AsyncWrite};

/// Name of an object: its bucket, and its key in the bucket.
pub type Name = (String, String);

/// One version of an object.
#[derive(Clone, Debug)]
pub struct Object {
    pub body: Bytes,
    pub metadata: BTreeMap<String, String>,
    pub etag: String,
    pub modified: SystemTime,
}

/// What the server does with a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Outcome {
    /// The request is carried out and answered.
    #[default]
    Done,
    /// The request is refused with this status, and not carried out.
    Refused(u16),
    /// The request is carried out, but the client gets an error.
    ReplyLost,
    /// The request is answered as if the last change of the object hadn't happened yet. Only for reads.
    Stale,
    /// Half of the body is sent, then the connection breaks. Only for reads.
    CutShort,
    /// The request is neither answered nor carried out.
    Never,
    /// The request is carried out after this time, even if its client has gone by then. Only for `PutObject`.
    Late(Duration),
}

/// Decides which requests go wrong, and how.
pub trait Faults: Send + Sync {
    /// Returns what to do with a request; `what` is S3's name for the operation.
    fn fate(&self, _what: &'static str, _key: &str) -> Outcome {
        Outcome::Done
    }

    /// Learns that a request has written this `body`, or has removed the object. It must not use the [`Objects`].
    fn witness(&self, _key: &str, _body: Option<&[u8]>) {}

    /// Whether the server supports conditional writes. If not, it ignores their conditions.
    fn supports_conditions(&self) -> bool {
        true
    }

    /// Returns the status with which the server refuses a write that has this `If-Match` or `If-None-Match` header,
    /// whether or not the condition is met. `None` means that the server accepts the header.
    fn refuses_condition(&self, _what: &'static str, _condition: &str) -> Option<u16> {
        None
    }

    /// Whether the server refuses to store anything without a checksum, as for a bucket whose objects are locked.
    fn wants_checksums(&self) -> bool {
        false
    }
}

/// No faults: all requests succeed.
pub struct NoFaults;
impl Faults for NoFaults {}

/// The object store. Clones share its objects.
#[derive(Clone)]
pub struct Objects {
    state: Arc<Mutex<Contents>>,
    faults: Arc<dyn Faults>,
}

#[derive(Default)]
struct Contents {
    /// All versions of each object, the current one last. `None` stands for a removal.
    versions: BTreeMap<Name, Vec<Option<Object>>>,
    uploads: BTreeMap<String, Upload>,
    /// Number of multipart uploads that have been started.
    begun: u64,
    /// When each object was last removed.
    removed_at: BTreeMap<Name, SystemTime>,
    /// The keys of the objects that are in cold storage.
    cold: BTreeSet<String>,
    listings: Listings,
    /// Once the objects have this many bytes in total, all writes are refused.
    quota: Option<u64>,
    /// An object of a log archive can't be removed until it is this old.
    lock: Duration,
    traffic: Traffic,
}

/// Ways in which listings can be less reliable than those of S3.
#[derive(Clone, Copy, Debug, Default)]
pub struct Listings {
    /// Listings show a new object, or the removal of an object, only after this time.
    pub lag: Duration,
    /// Listings are truncated after this many names, without a continuation token for the rest.
    pub cut_after: Option<usize>,
}

/// The requests and bytes that the object store has served.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    pub requests: u64,
    /// Bytes of object bodies that were uploaded. `downloaded` counts the other direction.
    pub uploaded: u64,
    pub downloaded: u64,
    pub names_listed: u64,
}

struct Upload {
    name: Name,
    metadata: BTreeMap<String, String>,
    parts: BTreeMap<i32, Bytes>,
    begun: SystemTime,
}

impl Default for Objects {
    fn default() -> Self {
        Self::with(Arc::new(NoFaults))
    }
}

impl Objects {
    /// Returns an empty object store with these faults.
    pub fn with(faults: Arc<dyn Faults>) -> Self {
        Self { state: Arc::default(), faults }
    }

    /// Returns a handle to the same objects with different faults, for example for an account that has fewer
    /// permissions.
    pub fn share(&self, faults: Arc<dyn Faults>) -> Self {
        Self { state: self.state.clone(), faults }
    }

    /// Returns a service that answers requests which are signed with these keys.
    pub fn service(&self, access_key: &str, secret_key: &str) -> S3Service {
        let mut service = S3ServiceBuilder::new(self.clone());
        service.set_auth(SimpleAuth::from_single(access_key, secret_key));
        service.build()
    }

    /// Returns the current version of an object.
    pub fn get(&self, bucket: &str, key: &str) -> Option<Object> {
        self.versions(bucket, key).pop().flatten()
    }

    /// Returns all versions of an object, the oldest first. `None` stands for a removal.
    pub fn versions(&self, bucket: &str, key: &str) -> Vec<Option<Object>> {
        self.state().versions.get(&(bucket.into(), key.into())).cloned().unwrap_or_default()
    }

    /// Writes an object, as another program would.
    pub fn put(&self, bucket: &str, key: &str, body: impl Into<Bytes>, metadata: BTreeMap<String, String>) {
        self.state().publish((bucket.into(), key.into()), body.into(), metadata);
    }

    /// Removes an object, as another program would.
    pub fn remove(&self, bucket: &str, key: &str) {
        let mut state = self.state();
        let name = (bucket.into(), key.into());
        if let Some(versions) = state.versions.get_mut(&name).filter(|versions| is_there(versions)) {
            versions.push(None);
            state.removed_at.insert(name, SystemTime::now());
        }
    }

    /// Removes an object with all its versions, so that not even a stale answer shows it.
    pub fn erase(&self, bucket: &str, key: &str) {
        self.state().versions.remove(&(bucket.into(), key.into()));
    }

    /// Returns when an object was removed, if it is gone.
    pub fn removed_at(&self, bucket: &str, key: &str) -> Option<SystemTime> {
        self.state().removed_at.get(&(bucket.into(), key.into())).copied()
    }

    /// Moves an object to cold storage, as a lifecycle rule would. It can't be read until it is replaced.
    pub fn make_cold(&self, key: &str) {
        self.state().cold.insert(key.into());
    }

    pub fn set_listings(&self, listings: Listings) {
        self.state().listings = listings;
    }

    /// Refuses all uploads while the total size of the objects is `bytes` or more.
    pub fn set_quota(&self, bytes: Option<u64>) {
        self.state().quota = bytes;
    }

    /// Refuses to remove the objects of log archives until they are `period` old. This imitates object stores that lock
    /// objects without versioning.
    pub fn set_lock(&self, period: Duration) {
        self.state().lock = period;
    }

    /// Returns the size of all objects whose keys contain `part`.
    pub fn size(&self, part: &str) -> u64 {
        self.state().size(part)
    }

    /// Returns the traffic since the last call.
    pub fn take_traffic(&self) -> Traffic {
        std::mem::take(&mut self.state().traffic)
    }

    /// Begins a multipart upload at this time, as another program would.
    pub fn begin_upload(&self, bucket: &str, key: &str, begun: SystemTime) {
        self.state().begin((bucket.into(), key.into()), BTreeMap::new(), begun);
    }

    /// Returns the names of all objects.
    pub fn names(&self) -> Vec<Name> {
        let state = self.state();
        state.versions.iter().filter(|(_, versions)| is_there(versions)).map(|(name, _)| name.clone()).collect()
    }

    /// Returns the names of all objects that were removed.
    pub fn removed(&self) -> Vec<Name> {
        let state = self.state();
        state.versions.iter().filter(|(_, versions)| !is_there(versions)).map(|(name, _)| name.clone()).collect()
    }

    /// Returns the number of multipart uploads that were neither completed nor aborted.
    pub fn unfinished(&self) -> usize {
        self.state().uploads.len()
    }

    fn state(&self) -> MutexGuard<'_, Contents> {
        self.state.lock()
    }

    /// Fails if the server wants a checksum and there is none.
    fn check_checksum(&self, checksum: Option<&String>) -> S3Result<()> {
        match checksum {
            None if self.faults.wants_checksums() => {
                Err(s3_error!(InvalidRequest, "Content-MD5 OR x-amz-checksum- HTTP header is required"))
            }
            _ => Ok(()),
        }
    }

    /// Fails if the server refuses the conditional header of a write ([`Faults::refuses_condition`]).
    fn check_form(&self, what: &'static str, headers: &hyper::HeaderMap) -> S3Result<()> {
        let condition = headers.get(IF_MATCH).or(headers.get(IF_NONE_MATCH)).and_then(|value| value.to_str().ok());
        condition
            .and_then(|condition| self.faults.refuses_condition(what, condition))
            .map_or(Ok(()), |status| Err(refused(status)))
    }

    async fn fate(&self, what: &'static str, key: &str) -> S3Result<Outcome> {
        self.state().traffic.requests += 1;
        match self.faults.fate(what, key) {
            Outcome::Refused(status) => Err(refused(status)),
            Outcome::Never => std::future::pending().await,
            fate => Ok(fate),
        }
    }

    /// Returns the version of an object that a read gets.
    fn read(&self, bucket: String, key: String, fate: Outcome) -> S3Result<Object> {
        let state = self.state();
        let versions = state.versions.get(&(bucket, key)).map(Vec::as_slice).unwrap_or_default();
        let seen = versions.len().saturating_sub(usize::from(fate == Outcome::Stale));
        versions[..seen].last().cloned().flatten().ok_or_else(|| s3_error!(NoSuchKey))
    }

    fn write(
        &self,
        name: Name,
        body: Bytes,
        metadata: BTreeMap<String, String>,
        (if_match, if_none_match): (Option<ETagCondition>, Option<ETagCondition>),
        fate: Outcome,
    ) -> S3Result<ETag> {
        let mut state = self.state();
        if state.quota.is_some_and(|quota| state.size("") >= quota) {
            let mut error = S3Error::new(S3ErrorCode::Custom("QuotaExceeded".into()));
            error.set_status_code(hyper::StatusCode::FORBIDDEN);
            return Err(error);
        }
        state.traffic.uploaded += body.len() as u64;
        if self.faults.supports_conditions() {
            let current = state.versions.get(&name).and_then(|versions| versions.last()?.as_ref());
            let is_met = |condition: &ETagCondition| match condition {
                ETagCondition::Any => current.is_some(),
                ETagCondition::ETag(etag) => current.is_some_and(|object| object.etag == etag.value()),
            };
            if if_match.as_ref().is_some_and(|condition| !is_met(condition))
                || if_none_match.as_ref().is_some_and(is_met)
            {
                return Err(s3_error!(PreconditionFailed));
            }
        }
        self.faults.witness(&name.1, Some(&body[..]));
        let etag = state.publish(name, body, metadata);
        if fate == Outcome::ReplyLost { Err(refused(500)) } else { Ok(ETag::Strong(etag)) }
    }
}

impl Contents {
    /// Begins a multipart upload, and returns its id.
    fn begin(&mut self, name: Name, metadata: BTreeMap<String, String>, begun: SystemTime) -> String {
        self.begun += 1;
        let id = format!("upload-{}", self.begun);
        self.uploads.insert(id.clone(), Upload { name, metadata, parts: BTreeMap::new(), begun });
        id
    }

    fn size(&self, part: &str) -> u64 {
        let wanted = self.versions.iter().filter(|((_, key), _)| key.contains(part));
        wanted.filter_map(|(_, versions)| Some(versions.last()?.as_ref()?.body.len() as u64)).sum()
    }

    /// Whether a listing that lags shows the object with these `versions`.
    fn is_listed(&self, name: &Name, versions: &[Option<Object>]) -> bool {
        let is_recent = |time: SystemTime| time + self.listings.lag > SystemTime::now() && !self.listings.lag.is_zero();
        let is_new = versions.iter().flatten().next().is_none_or(|first| is_recent(first.modified));
        !is_new && (is_there(versions) || self.removed_at.get(name).is_some_and(|at| is_recent(*at)))
    }

    fn publish(&mut self, name: Name, body: Bytes, metadata: BTreeMap<String, String>) -> String {
        self.cold.remove(&name.1);
        self.removed_at.remove(&name);
        let versions = self.versions.entry(name).or_default();
        let mut hash = Sha256::new();
        hash.update(&body);
        // Each version gets its own ETag, even if it has the same bytes as another one.
        hash.update(versions.len().to_be_bytes());
        let etag: String = hash.finalize().iter().take(16).map(|byte| format!("{byte:02x}")).collect();
        versions.push(Some(Object { body, metadata, etag: etag.clone(), modified: SystemTime::now() }));
        etag
    }
}

fn is_there(versions: &[Option<Object>]) -> bool {
    versions.last().is_some_and(Option::is_some)
}

fn refused(status: u16) -> S3Error {
    let code = match status {
        403 => S3ErrorCode::AccessDenied,
        404 => S3ErrorCode::NoSuchBucket,
        409 => S3ErrorCode::OperationAborted,
        412 => S3ErrorCode::PreconditionFailed,
        429 | 503 => S3ErrorCode::SlowDown,
        _ => S3ErrorCode::InternalError,
    };
    let mut error = S3Error::new(code);
    error.set_status_code(hyper::StatusCode::from_u16(status).expect("tests use valid status codes"));
    error
}

async fn collect(body: Option<StreamingBlob>) -> S3Result<Bytes> {
    let mut bytes = Vec::new();
    if let Some(mut body) = body {
        while let Some(piece) = body.next().await {
            bytes.extend_from_slice(&piece.map_err(|error| s3_error!(IncompleteBody, "{error}"))?);
        }
    }
    Ok(bytes.into())
}

#[async_trait::async_trait]
impl S3 for Objects {
    async fn put_object(&self, request: S3Request<PutObjectInput>) -> S3Result<S3Response<PutObjectOutput>> {
        let input = request.input;
        let fate = self.fate("PutObject", &input.key).await?;
        self.check_form("PutObject", &request.headers)?;
        self.check_checksum(input.checksum_sha256.as_ref())?;
        let body = collect(input.body).await?;
        let metadata = input.metadata.unwrap_or_default().into_iter().collect();
        let conditions = (input.if_match, input.if_none_match);
        let objects = self.clone();
        let write = move || objects.write((input.bucket, input.key), body, metadata, conditions, fate);
        let etag = match fate {
            Outcome::Late(delay) => {
                let late = async move {
                    tokio::time::sleep(delay).await;
                    write()
                };
                tokio::spawn(late).await.expect("a write doesn't panic")?
            }
            _ => write()?,
        };
        Ok(S3Response::new(PutObjectOutput { e_tag: Some(etag), ..Default::default() }))
    }

    async fn get_object(&self, request: S3Request<GetObjectInput>) -> S3Result<S3Response<GetObjectOutput>> {
        let input = request.input;
        let fate = self.fate("GetObject", &input.key).await?;
        let is_cold = self.state().cold.contains(&input.key);
        let object = self.read(input.bucket, input.key, fate)?;
        if is_cold {
            return Err(s3_error!(InvalidObjectState));
        }
        if input
            .if_match
            .is_some_and(|wanted| matches!(wanted, ETagCondition::ETag(etag) if etag.value() != object.etag))
        {
            return Err(s3_error!(PreconditionFailed));
        }
        let size = object.body.len() as u64;
        let range = input.range.map(|range| range.check(size)).transpose()?;
        let content_range = range.as_ref().map(|range| format!("bytes {}-{}/{size}", range.start, range.end - 1));
        let range = range.unwrap_or(0..size);
        let body = object.body.slice(range.start as usize..range.end as usize);
        let length = body.len();
        self.state().traffic.downloaded += length as u64;
        let sent = if fate == Outcome::CutShort { body.slice(..length / 2) } else { body };
        let ending =
            (fate == Outcome::CutShort).then(|| Err(std::io::Error::from(std::io::ErrorKind::ConnectionReset)));
        let body = futures::stream::iter([Ok(sent)].into_iter().chain(ending));
        Ok(S3Response::new(GetObjectOutput {
            content_length: Some(length as i64),
            content_range,
            body: Some(StreamingBlob::wrap(body)),
            metadata: Some(object.metadata.into_iter().collect()),
            last_modified: Some(object.modified.into()),
            e_tag: Some(ETag::Strong(object.etag)),
            ..Default::default()
        }))
    }

    async fn head_object(&self, request: S3Request<HeadObjectInput>) -> S3Result<S3Response<HeadObjectOutput>> {
        let input = request.input;
        let fate = self.fate("HeadObject", &input.key).await?;
        let object = self.read(input.bucket, input.key, fate)?;
        Ok(S3Response::new(HeadObjectOutput {
            content_length: Some(object.body.len() as i64),
            metadata: Some(object.metadata.into_iter().collect()),
            last_modified: Some(object.modified.into()),
            e_tag: Some(ETag::Strong(object.etag)),
            ..Default::default()
        }))
    }

    async fn delete_object(&self, request: S3Request<DeleteObjectInput>) -> S3Result<S3Response<DeleteObjectOutput>> {
        let input = request.input;
        let fate = self.fate("DeleteObject", &input.key).await?;
        let lock = self.state().lock;
        let object = self.get(&input.bucket, &input.key).filter(|_| input.key.contains(".history/"));
        if object.is_some_and(|object| SystemTime::now() < object.modified + lock) {
            return Err(s3_error!(AccessDenied, "Access Denied because object protected by object lock."));
        }
        if self.get(&input.bucket, &input.key).is_some() {
            self.faults.witness(&input.key, None);
        }
        self.remove(&input.bucket, &input.key);
        if fate == Outcome::ReplyLost {
            return Err(refused(500));
        }
        Ok(S3Response::new(DeleteObjectOutput::default()))
    }

    async fn list_objects_v2(
        &self,
        request: S3Request<ListObjectsV2Input>,
    ) -> S3Result<S3Response<ListObjectsV2Output>> {
        let input = request.input;
        let prefix = input.prefix.unwrap_or_default();
        let fate = self.fate("ListObjectsV2", &prefix).await?;
        let after = input.continuation_token.or(input.start_after).unwrap_or_default();
        let most = usize::try_from(input.max_keys.unwrap_or(1000)).unwrap_or(0).min(1000);
        let mut state = self.state();
        let cut_after = state.listings.cut_after;
        let most = most.min(cut_after.unwrap_or(most));
        let mut found = state.versions.iter().filter(|(name @ (bucket, key), versions)| {
            let versions = if fate == Outcome::Stale { &versions[..versions.len() - 1] } else { &versions[..] };
            *bucket == input.bucket && key.starts_with(&prefix) && *key > after && state.is_listed(name, versions)
        });
        let object = |((_, key), versions): (&Name, &Vec<Option<Object>>)| {
            let object = versions.iter().rev().flatten().next().expect("a listed object has a version");
            s3s::dto::Object {
                key: Some(key.clone()),
                size: Some(object.body.len() as i64),
                last_modified: Some(object.modified.into()),
                e_tag: Some(ETag::Strong(object.etag.clone())),
                storage_class: state
                    .cold
                    .contains(key)
                    .then(|| ObjectStorageClass::from_static(ObjectStorageClass::GLACIER)),
                ..Default::default()
            }
        };
        let contents: Vec<_> = found.by_ref().take(most).map(object).collect();
        let next = found.next().and_then(|_| contents.last()?.key.clone());
        state.traffic.names_listed += contents.len() as u64;
        Ok(S3Response::new(ListObjectsV2Output {
            name: Some(input.bucket.clone()),
            prefix: Some(prefix),
            max_keys: Some(most as i32),
            key_count: Some(contents.len() as i32),
            is_truncated: Some(next.is_some()),
            next_continuation_token: next.filter(|_| cut_after.is_none()),
            contents: Some(contents),
            ..Default::default()
        }))
    }

    async fn create_multipart_upload(
        &self,
        request: S3Request<CreateMultipartUploadInput>,
    ) -> S3Result<S3Response<CreateMultipartUploadOutput>> {
        let input = request.input;
        self.fate("CreateMultipartUpload", &input.key).await?;
        let name = (input.bucket.clone(), input.key.clone());
        let metadata = input.metadata.unwrap_or_default().into_iter().collect();
        let id = self.state().begin(name, metadata, SystemTime::now());
        Ok(S3Response::new(CreateMultipartUploadOutput {
            bucket: Some(input.bucket),
            key: Some(input.key),
            upload_id: Some(id),
            ..Default::default()
        }))
    }

    async fn upload_part(&self, request: S3Request<UploadPartInput>) -> S3Result<S3Response<UploadPartOutput>> {
        let input = request.input;
        self.fate("UploadPart", &input.key).await?;
        self.check_checksum(input.checksum_sha256.as_ref())?;
        let body = collect(input.body).await?;
        let etag = format!("{:x}", Sha256::digest(&body));
        let mut state = self.state();
        let upload = state.uploads.get_mut(&input.upload_id).ok_or_else(|| s3_error!(NoSuchUpload))?;
        upload.parts.insert(input.part_number, body);
        Ok(S3Response::new(UploadPartOutput {
            e_tag: Some(ETag::Strong(etag)),
            checksum_sha256: input.checksum_sha256,
            ..Default::default()
        }))
    }

    async fn complete_multipart_upload(
        &self,
        request: S3Request<CompleteMultipartUploadInput>,
    ) -> S3Result<S3Response<CompleteMultipartUploadOutput>> {
        let input = request.input;
        let fate = self.fate("CompleteMultipartUpload", &input.key).await?;
        self.check_form("CompleteMultipartUpload", &request.headers)?;
        let wanted = input.multipart_upload.and_then(|upload| upload.parts).unwrap_or_default();
        let (body, metadata) = {
            let state = self.state();
            let upload = state.uploads.get(&input.upload_id).ok_or_else(|| s3_error!(NoSuchUpload))?;
            let mut body = Vec::new();
            for part in wanted {
                let part = part.part_number.and_then(|number| upload.parts.get(&number));
                body.extend_from_slice(part.ok_or_else(|| s3_error!(InvalidPart))?);
            }
            (body.into(), upload.metadata.clone())
        };
        let name = (input.bucket.clone(), input.key.clone());
        let written = self.write(name, body, metadata, (input.if_match, input.if_none_match), fate);
        if written.is_ok() || fate == Outcome::ReplyLost {
            self.state().uploads.remove(&input.upload_id);
        }
        Ok(S3Response::new(CompleteMultipartUploadOutput {
            bucket: Some(input.bucket),
            key: Some(input.key),
            e_tag: Some(written?),
            ..Default::default()
        }))
    }

    async fn abort_multipart_upload(
        &self,
        request: S3Request<AbortMultipartUploadInput>,
    ) -> S3Result<S3Response<AbortMultipartUploadOutput>> {
        let input = request.input;
        self.fate("AbortMultipartUpload", &input.key).await?;
        self.state().uploads.remove(&input.upload_id).ok_or_else(|| s3_error!(NoSuchUpload))?;
        Ok(S3Response::new(AbortMultipartUploadOutput::default()))
    }

    async fn list_multipart_uploads(
        &self,
        request: S3Request<ListMultipartUploadsInput>,
    ) -> S3Result<S3Response<ListMultipartUploadsOutput>> {
        let input = request.input;
        let prefix = input.prefix.unwrap_or_default();
        self.fate("ListMultipartUploads", &prefix).await?;
        let state = self.state();
        let found = state.uploads.iter().filter(|(_, upload)| {
            let (bucket, key) = &upload.name;
            *bucket == input.bucket && key.starts_with(&prefix)
        });
        let uploads: Vec<_> = found
            .map(|(id, upload)| MultipartUpload {
                key: Some(upload.name.1.clone()),
                upload_id: Some(id.clone()),
                initiated: Some(upload.begun.into()),
                ..Default::default()
            })
            .collect();
        Ok(S3Response::new(ListMultipartUploadsOutput {
            bucket: Some(input.bucket),
            prefix: Some(prefix),
            is_truncated: Some(false),
            uploads: Some(uploads),
            ..Default::default()
        }))
    }
}

/// Answers the requests of one connection until it ends.
pub async fn serve<S>(service: S3Service, stream: S)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    // An error means that the client has gone away, which doesn't matter here.
    let _ = http1::Builder::new().timer(TokioTimer::new()).serve_connection(TokioIo::new(stream), service).await;
}
