//! An upload to Google: one request, or a *session* that takes chunks if the object is large.
//!
//! A session dies when Google refuses its last chunk, for example because the object changes more than once a second,
//! and then answers 410. A single request can simply be repeated. The chunks of a large object are gone by then, so its
//! upload fails, and the backup begins it again from the database.

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use hyper::header::{CONTENT_RANGE, CONTENT_TYPE, LOCATION, RANGE};
use hyper::{Method, StatusCode};
use object_store::client::HttpResponse;
use serde_json::json;
use tokio::time::sleep;

use super::{Gcs, check_status};
use crate::http::encoded;
use crate::retry::{ATTEMPTS_MIN, BACKOFF_MIN, Transfer};
use crate::{Condition, Error, Labels, Upload};

/// Google wants a multiple of 256 KiB, except for the last chunk.
const CHUNK_BYTES: usize = 8 << 20;

/// Status of a response that asks for the rest of an upload.
const INCOMPLETE: StatusCode = StatusCode::PERMANENT_REDIRECT;

pub(super) struct ObjectUpload {
    gcs: Gcs,
    /// The URL that begins the upload, with the object's name, the condition and the key.
    url: String,
    /// The object's metadata, as JSON.
    about: String,
    /// The URL that the chunks are sent to. `None` as long as the upload is small.
    session: Option<String>,
    /// Number of bytes that the object store has taken.
    sent: u64,
    buffered: BytesMut,
    /// Makes the requests of a session wait for the end of an outage.
    transfer: Option<Transfer>,
}

impl ObjectUpload {
    pub(super) fn new(gcs: Gcs, name: &str, labels: &Labels, condition: Condition) -> Self {
        let condition = match condition {
            Condition::None => String::new(),
            Condition::Absent => "&ifGenerationMatch=0".into(),
            Condition::Matches(version) => format!("&ifGenerationMatch={version}"),
        };
        let key = match gcs.kms_key_name.as_str() {
            "" => String::new(),
            key => format!("&kmsKeyName={}", encoded(key)),
        };
        let url =
            format!("{}/upload/storage/v1/b/{}/o?name={}{condition}{key}", gcs.endpoint, gcs.bucket, encoded(name));
        let about = json!({"name": name, "metadata": labels, "contentType": "application/octet-stream"}).to_string();
        Self { gcs, url, about, session: None, sent: 0, buffered: BytesMut::new(), transfer: None }
    }

    async fn post(&self, kind: &str, content_type: String, body: Bytes) -> Result<HttpResponse, Error> {
        let url = format!("{}&uploadType={kind}", self.url);
        check_status(self.gcs.request(Method::POST, &url, &[(CONTENT_TYPE, content_type)], body).await?).await
    }

    /// Sends the metadata and the content in one request.
    async fn send_whole(&mut self) -> Result<(), Error> {
        let entropy = &self.gcs.http.world().entropy;
        let boundary = format!("{:016x}{:016x}", entropy.next_u64(), entropy.next_u64());
        let part = |content_type: &str| format!("--{boundary}\r\nContent-Type: {content_type}\r\n\r\n");
        let head = format!("{}{}\r\n{}", part("application/json"), self.about, part("application/octet-stream"));
        let end = format!("\r\n--{boundary}--\r\n");
        let body = [head.as_bytes(), &std::mem::take(&mut self.buffered), end.as_bytes()].concat();
        self.post("multipart", format!("multipart/related; boundary={boundary}"), body.into()).await.map(drop)
    }

    /// Returns the URL of the session, which the first call begins.
    async fn session(&mut self) -> Result<String, Error> {
        if self.session.is_none() {
            self.transfer = Some(self.gcs.http.retries.begin_transfer());
            let response = self.post("resumable", "application/json".into(), self.about.clone().into()).await?;
            self.session = response.headers().get(LOCATION).and_then(|url| Some(url.to_str().ok()?.into()));
        }
        self.session.clone().ok_or_else(|| Error::Failed("the store didn't say where to upload to".into()))
    }

    /// Sends the first `length` buffered bytes. `total` is the size of the object, if these are its last bytes.
    async fn send(&mut self, length: usize, total: Option<u64>) -> Result<(), Error> {
        let session = self.session().await?;
        let mut chunk = self.buffered.split_to(length).freeze();
        let total = total.map_or_else(|| "*".into(), |total| total.to_string());
        let mut tries = 0;
        loop {
            let range = match chunk.len() as u64 {
                0 => format!("bytes */{total}"),
                length => format!("bytes {}-{}/{total}", self.sent, self.sent + length - 1),
            };
            let response = self.gcs.request(Method::PUT, &session, &[(CONTENT_RANGE, range)], chunk.clone()).await?;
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
impl Upload for ObjectUpload {
    async fn push(&mut self, bytes: Bytes) -> Result<(), Error> {
        self.buffered.extend_from_slice(&bytes);
        // Keep at least one byte for `finish`: the last chunk may have any length, but mustn't be empty.
        while self.buffered.len() > CHUNK_BYTES {
            self.send(CHUNK_BYTES, None).await?;
        }
        Ok(())
    }

    async fn finish(&mut self) -> Result<(), Error> {
        let length = self.buffered.len();
        match self.session {
            None => self.send_whole().await,
            Some(_) => self.send(length, Some(self.sent + length as u64)).await,
        }
    }

    async fn abort(&mut self) {
        let Some(session) = &self.session else { return };
        let retries = self.gcs.http.retries.separate();
        // If this fails, the object store removes the upload after a week.
        let _ = retries.run(|| self.gcs.attempt(Method::DELETE, session, &[], Bytes::new())).await;
    }
}
