//! An S3 bucket that is as slow as a distant one, and records its traffic.
//!
//! Unlike the store of the tests, it keeps the objects on the disk. It has one writer at a time, so it ignores the
//! conditions of requests other than `If-None-Match`.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CStr;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{self, Poll};
use std::time::{Duration, Instant, UNIX_EPOCH};
use std::{io, mem, thread};

use anyhow::{Context, bail};
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, Response, StatusCode, header};
use hyper::body::Frame;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tempfile::{NamedTempFile, TempPath};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

use crate::server::serve;

/// The latency of a request, and the rate of one connection.
const DELAY: Duration = Duration::from_millis(30);
const BYTES_PER_SECOND: f64 = 80e6;

/// Objects are sent in chunks, because a full backup has gigabytes.
const CHUNK_BYTES: u64 = 256 << 10;

/// Requests in flight during [`Store::download`].
pub const CONNECTIONS: usize = 16;

pub struct Store {
    endpoint: String,
    bucket: Arc<Bucket>,
    _runtime: Runtime,
}

#[derive(Default)]
pub struct Traffic {
    pub requests: usize,
    pub uploaded_bytes: usize,
    /// The key, the start and the end of each read.
    reads: Vec<(String, u64, u64)>,
}

struct Bucket {
    directory: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<String, Arc<Object>>,
    /// Unfinished multipart uploads, by their ids.
    uploads: BTreeMap<String, Object>,
    traffic: Traffic,
}

struct Object {
    /// The file and the size of each part, by its number. The files are removed when the object is dropped.
    parts: BTreeMap<u32, (TempPath, u64)>,
    /// Headers of the request that created the object.
    headers: HeaderMap,
    /// Time since the epoch. It also serves as the ETag, and as the id of an upload.
    created: Duration,
}

/// The body of a response to a read.
struct Chunks(mpsc::Receiver<io::Result<Vec<u8>>>);

impl Store {
    pub fn start(directory: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(directory)?;
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?;
        let endpoint = format!("http://{}", listener.local_addr()?);
        let bucket = Arc::new(Bucket { directory: directory.into(), state: Mutex::default() });
        let served = bucket.clone();
        let router = axum::Router::new().fallback(async move |request: Request| {
            served.answer_late(request).await.map_err(|error| {
                eprintln!("  a request to the store has failed: {error:#}");
                StatusCode::INTERNAL_SERVER_ERROR
            })
        });
        runtime.spawn(serve(listener, router));
        Ok(Self { endpoint, bucket, _runtime: runtime })
    }

    /// Returns the settings for backups to this store, with a log archive.
    pub fn settings(&self) -> Value {
        let sub = json!({"endpoint": self.endpoint, "region": "us-east-1", "bucket": "b", "path": "db.gz", "access_key_id": "k", "secret_access_key": "s"});
        json!({"type": "s3", "sub": sub, "history": {"keep": "7d"}})
    }

    /// Returns the traffic since the last call.
    pub fn take_traffic(&self) -> Traffic {
        mem::take(&mut self.bucket.state().traffic)
    }

    /// Repeats each distinct read of `traffic` whose object still exists. Discards the bytes, and returns their number.
    pub fn download(&self, traffic: &Traffic) -> anyhow::Result<u64> {
        let reads = traffic.reads.iter().filter(|(key, ..)| self.bucket.state().objects.contains_key(key));
        let reads = Mutex::new(reads.collect::<BTreeSet<_>>());
        let next = || reads.lock().expect("no client panics").pop_first();
        let client = || {
            let agent = ureq::agent();
            let mut bytes = 0;
            while let Some((key, start, end)) = next() {
                let request = agent.get(format!("{}/b/{key}", self.endpoint));
                let answer = request.header(header::RANGE, format!("bytes={start}-{}", end - 1)).call()?;
                bytes += io::copy(&mut answer.into_body().into_reader(), &mut io::sink())?;
            }
            anyhow::Ok(bytes)
        };
        thread::scope(|scope| {
            let clients = [(); CONNECTIONS].map(|()| scope.spawn(client));
            clients.into_iter().map(|client| client.join().expect("no client panics")).sum()
        })
    }
}

impl Traffic {
    pub fn reads_of_pages(&self) -> usize {
        self.reads.iter().filter(|(key, ..)| key.contains("/pages/")).count()
    }
}

impl Bucket {
    async fn answer_late(self: Arc<Self>, request: Request) -> anyhow::Result<Response<Body>> {
        let began = Instant::now();
        self.state().traffic.requests += 1;
        let (request, body) = request.into_parts();
        let body = to_bytes(body, usize::MAX).await?;
        self.state().traffic.uploaded_bytes += body.len();
        tokio::time::sleep_until((began + DELAY + transfer_time(body.len() as u64)).into()).await;
        tokio::task::spawn_blocking(move || self.answer(&request, &body)).await?
    }

    fn answer(self: Arc<Self>, request: &Parts, body: &[u8]) -> anyhow::Result<Response<Body>> {
        let key = request.uri.path().strip_prefix("/b").context("no such bucket")?.trim_start_matches('/');
        let has = |name| parameter(request, name).is_some();
        let now = UNIX_EPOCH.elapsed()?;
        let new = |parts| Object { parts, headers: request.headers.clone(), created: now };
        let ok = |xml: &str| Ok(Response::builder().header(header::ETAG, etag(now)).body(xml.to_owned().into())?);
        match (request.method.as_str(), parameter(request, "uploadId")) {
            ("GET", _) if has("uploads") => ok("<ListMultipartUploadsResult/>"),
            ("GET", _) if key.is_empty() => ok(&self.list(request)),
            ("GET" | "HEAD", _) => self.read(request, key),
            ("PUT", None) => self.insert(request, key, new([(1, self.save(body)?)].into())),
            ("POST", None) if has("uploads") => {
                let id = now.as_nanos();
                self.state().uploads.insert(id.to_string(), new(BTreeMap::new()));
                ok(&format!("<InitiateMultipartUploadResult><UploadId>{id}</UploadId></InitiateMultipartUploadResult>"))
            }
            ("PUT", Some(id)) => {
                let number = parameter(request, "partNumber").unwrap_or_default().parse()?;
                let part = self.save(body)?;
                self.state().uploads.get_mut(&id).context("no such upload")?.parts.insert(number, part);
                ok("")
            }
            ("POST", Some(id)) => {
                let object = self.state().uploads.remove(&id).context("no such upload")?;
                self.insert(request, key, object)
            }
            ("DELETE", Some(id)) => {
                self.state().uploads.remove(&id);
                ok("")
            }
            ("DELETE", None) => {
                self.state().objects.remove(key);
                ok("")
            }
            ("POST", None) if has("delete") => {
                let mut deleted = String::new();
                for (key, _) in str::from_utf8(body)?.split("<Key>").filter_map(|rest| rest.split_once("</Key>")) {
                    self.state().objects.remove(key);
                    deleted += &format!("<Deleted><Key>{key}</Key></Deleted>");
                }
                ok(&format!("<DeleteResult>{deleted}</DeleteResult>"))
            }
            (method, _) => bail!("{method} {} isn't implemented", request.uri),
        }
    }

    fn list(&self, request: &Parts) -> String {
        let [prefix, after] = ["prefix", "start-after"].map(|name| parameter(request, name).unwrap_or_default());
        let is_recursive = parameter(request, "delimiter").is_none();
        let mut xml = String::new();
        for (key, object) in &self.state().objects {
            if *key > after && key.strip_prefix(&prefix).is_some_and(|rest| is_recursive || !rest.contains('/')) {
                let size = object.size();
                let time = format_time(object.created, c"%FT%TZ");
                xml += &format!(
                    "<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>{time}</LastModified></Contents>"
                );
            }
        }
        format!("<ListBucketResult>{xml}</ListBucketResult>")
    }

    fn read(self: Arc<Self>, request: &Parts, key: &str) -> anyhow::Result<Response<Body>> {
        let Some(object) = self.state().objects.get(key).cloned() else {
            return refusal(StatusCode::NOT_FOUND, "NoSuchKey");
        };
        let size = object.size();
        let mut response = Response::builder()
            .header(header::ETAG, etag(object.created))
            .header(header::LAST_MODIFIED, format_time(object.created, c"%a, %d %b %Y %T GMT"));
        for (name, value) in object.headers.iter().filter(|(name, _)| name.as_str().starts_with("x-amz-meta-")) {
            response = response.header(name, value);
        }
        if request.method == Method::HEAD || size == 0 {
            return Ok(response.header(header::CONTENT_LENGTH, size).body(Body::empty())?);
        }
        let mut range = 0..size;
        if let Some(text) = request.headers.get(header::RANGE) {
            let (first, last) = text.to_str()?.trim_start_matches("bytes=").split_once('-').context("invalid range")?;
            range = first.parse()?..size.min(last.parse().unwrap_or(size) + 1);
            if range.is_empty() {
                return refusal(StatusCode::RANGE_NOT_SATISFIABLE, "InvalidRange");
            }
            response = response
                .status(StatusCode::PARTIAL_CONTENT)
                .header(header::CONTENT_RANGE, format!("bytes {first}-{}/{size}", range.end - 1));
        }
        response = response.header(header::CONTENT_LENGTH, range.end - range.start);
        let key = key.to_owned();
        let (sender, chunks) = mpsc::channel(1);
        tokio::task::spawn_blocking(move || {
            let began = Instant::now();
            let mut end = range.start;
            // A client may hang up early. Only the part up to there is recorded.
            while end < range.end {
                let start = end;
                end = range.end.min(start + CHUNK_BYTES);
                let chunk = object.read(start..end);
                thread::sleep(transfer_time(end - range.start).saturating_sub(began.elapsed()));
                if sender.blocking_send(chunk).is_err() {
                    break;
                }
            }
            self.state().traffic.reads.push((key, range.start, end));
        });
        Ok(response.body(Body::new(Chunks(chunks)))?)
    }

    fn save(&self, body: &[u8]) -> io::Result<(TempPath, u64)> {
        let file = NamedTempFile::new_in(&self.directory)?;
        file.as_file().write_all_at(body, 0)?;
        Ok((file.into_temp_path(), body.len() as u64))
    }

    fn insert(&self, request: &Parts, key: &str, object: Object) -> anyhow::Result<Response<Body>> {
        let mut state = self.state();
        if request.headers.contains_key(header::IF_NONE_MATCH) && state.objects.contains_key(key) {
            return refusal(StatusCode::PRECONDITION_FAILED, "PreconditionFailed");
        }
        let etag = etag(object.created);
        state.objects.insert(key.into(), Arc::new(object));
        let xml = match request.method {
            Method::PUT => String::new(),
            _ => format!("<CompleteMultipartUploadResult><ETag>{etag}</ETag></CompleteMultipartUploadResult>"),
        };
        Ok(Response::builder().header(header::ETAG, etag).body(xml.into())?)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no request panics")
    }
}

impl Object {
    fn size(&self) -> u64 {
        self.parts.values().map(|(_, size)| size).sum()
    }

    fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        let mut offset = 0;
        for (file, size) in self.parts.values() {
            let start = range.start.max(offset);
            let end = range.end.min(offset + size);
            if start < end {
                let target = &mut bytes[(start - range.start) as usize..(end - range.start) as usize];
                File::open(file)?.read_exact_at(target, start - offset)?;
            }
            offset += size;
        }
        Ok(bytes)
    }
}

impl hyper::body::Body for Chunks {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.0.poll_recv(context).map_ok(|chunk| Frame::data(chunk.into()))
    }
}

fn transfer_time(bytes: u64) -> Duration {
    Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND)
}

fn parameter(request: &Parts, name: &str) -> Option<String> {
    let mut pairs = request.uri.query()?.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.find(|pair| pair.0 == name).map(|(_, value)| percent_decode_str(value).decode_utf8_lossy().into_owned())
}

fn refusal(status: StatusCode, code: &str) -> anyhow::Result<Response<Body>> {
    Ok(Response::builder().status(status).body(format!("<Error><Code>{code}</Code></Error>").into())?)
}

fn etag(created: Duration) -> String {
    format!("\"{}\"", created.as_nanos())
}

/// Formats a time since the epoch as UTC: see strftime(3).
fn format_time(time: Duration, format: &CStr) -> String {
    let mut text = [0_u8; 64];
    // SAFETY: zeros are a valid `tm`, all pointers are valid during the calls, and `strftime` gets the buffer's length.
    let length = unsafe {
        let mut fields = mem::zeroed();
        libc::gmtime_r(&time.as_secs().cast_signed(), &mut fields);
        libc::strftime(text.as_mut_ptr().cast(), text.len(), format.as_ptr(), &fields)
    };
    String::from_utf8_lossy(&text[..length]).into_owned()
}
