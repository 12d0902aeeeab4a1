//! Serves a directory as a read-only S3 bucket. The server delays each request, as if it were far away, and counts the
//! bytes that it sends.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{Response, StatusCode, header};
use percent_encoding::percent_decode_str;
use serde_json::json;
use tokio::runtime::Runtime;

use crate::server::serve;

const DELAY: Duration = Duration::from_millis(30);

pub struct DistantStore {
    /// The backup configuration file that points to this server.
    pub config: PathBuf,
    sent: Arc<AtomicU64>,
    _runtime: Runtime,
}

impl DistantStore {
    /// Starts the server, and writes a backup configuration for it to `config`. The files in `directory` are listed
    /// only once, so they must not change afterwards.
    pub fn start(directory: &Path, config: &Path) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?;
        let endpoint = format!("http://{}", listener.local_addr()?);
        let sub = json!({"endpoint": endpoint, "bucket": "b", "path": "db.gz", "access_key_id": "k", "secret_access_key": "s"});
        fs::write(config, json!({"type": "s3", "sub": sub}).to_string())?;
        let describe = |file: PathBuf| {
            Some((file.strip_prefix(directory).ok()?.to_str()?.to_string(), file.metadata().ok()?.len()))
        };
        let objects: Arc<[(String, u64)]> = super::files(directory).into_iter().filter_map(describe).collect();
        let sent = Arc::new(AtomicU64::new(0));
        let directory = directory.to_path_buf();
        let counter = sent.clone();
        let router = axum::Router::new().fallback(async move |request: Request| {
            tokio::time::sleep(DELAY).await;
            let not_found = || Response::builder().status(StatusCode::NOT_FOUND).body(Vec::new());
            let response =
                answer(&directory, &objects, &request).unwrap_or_else(|| not_found().expect("it has no headers"));
            counter.fetch_add(response.body().len() as u64, Ordering::Relaxed);
            response.map(Body::from)
        });
        runtime.spawn(serve(listener, router));
        Ok(Self { config: config.into(), sent, _runtime: runtime })
    }

    pub fn megabytes(&self) -> f64 {
        self.sent.load(Ordering::Relaxed) as f64 / 1e6
    }
}

fn answer(directory: &Path, objects: &[(String, u64)], request: &Request) -> Option<Response<Vec<u8>>> {
    let key = request.uri().path().strip_prefix("/b")?.trim_start_matches('/');
    if key.is_empty() {
        let parameter = |name: &str| {
            let value = request.uri().query()?.split('&').find_map(|pair| pair.strip_prefix(name))?;
            Some(percent_decode_str(value).decode_utf8_lossy().into_owned())
        };
        let [prefix, after] = ["prefix=", "start-after="].map(|name| parameter(name).unwrap_or_default());
        let listed = objects.iter().filter(|(key, _)| key.starts_with(&prefix) && *key > after).map(|(key, size)| {
            format!("<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>")
        });
        return Some(Response::new(
            format!("<ListBucketResult>{}</ListBucketResult>", listed.collect::<String>()).into(),
        ));
    }
    let (key, size) = objects.iter().find(|(name, _)| name == key)?;
    let mut response = Response::builder()
        .header(header::ETAG, "\"1\"")
        .header(header::LAST_MODIFIED, "Thu, 01 Jan 2026 00:00:00 GMT");
    let mut first = 0;
    let mut last = size - 1;
    if let Some(range) = request.headers().get(header::RANGE) {
        let (from, to) = range.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')?;
        first = from.parse().ok()?;
        last = to.parse().unwrap_or(last).min(last);
        response = response
            .status(StatusCode::PARTIAL_CONTENT)
            .header(header::CONTENT_RANGE, format!("bytes {first}-{last}/{size}"));
    }
    let mut body = vec![0; (last + 1 - first) as usize];
    File::open(directory.join(key)).ok()?.read_exact_at(&mut body, first).ok()?;
    response.body(body).ok()
}
