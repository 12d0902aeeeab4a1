//! An upload to Azure: one request, or blocks and a block list if the blob is large. Azure enforces the condition of
//! both kinds.

use std::collections::VecDeque;

use async_trait::async_trait;
use bytes::Bytes;
use hyper::Method;
use hyper::header::{ETAG, IF_MATCH, IF_NONE_MATCH};
use object_store::PutPayload;

use super::client::{Client, LABEL_PREFIX};
use crate::buffer::{Buffer, PARTS_IN_FLIGHT, part_bytes};
use crate::http::header;
use crate::refusal::Cause;
use crate::retry::{AttemptError, InFlight, Transfer};
use crate::{Condition, Error, Labels, Upload};

pub(super) struct BlobUpload {
    client: Client,
    url: String,
    /// The labels and the condition, for the request that makes the blob visible.
    headers: Vec<(String, String)>,
    buffer: Buffer,
    block_bytes: usize,
    is_multipart: bool,
    /// A random number in the ids of the blocks. Azure keeps the uncommitted blocks of all writers of a blob together,
    /// so without it the blocks of two leaders would overwrite each other.
    nonce: u64,
    blocks: usize,
    in_flight: VecDeque<InFlight<()>>,
    transfer: Option<Transfer>,
    version: Option<String>,
}

impl BlobUpload {
    pub(super) fn new(client: Client, name: &str, labels: &Labels, condition: Condition, size: u64) -> Self {
        let label =
            |(name, value): (&String, &String)| (format!("{LABEL_PREFIX}{}", name.replace('-', "_")), value.clone());
        let condition = match condition {
            Condition::None => None,
            Condition::Absent => Some((IF_NONE_MATCH.to_string(), "*".into())),
            Condition::Matches(etag) => Some((IF_MATCH.to_string(), etag)),
        };
        Self {
            url: client.blob(name),
            headers: labels.iter().map(label).chain(condition).collect(),
            buffer: Buffer::default(),
            block_bytes: part_bytes(size),
            is_multipart: false,
            nonce: client.http.world().entropy.next_u64(),
            blocks: 0,
            in_flight: VecDeque::new(),
            transfer: None,
            version: None,
            client,
        }
    }

    /// Returns the id of a block. All ids of a blob must be valid base64, and have the same length. 24 hexadecimal
    /// digits meet both requirements.
    fn block_id(&self, number: usize) -> String {
        format!("{:016x}{number:08x}", self.nonce)
    }

    /// Sends the first `length` buffered bytes as a block.
    async fn send_block(&mut self, length: usize) -> Result<(), Error> {
        self.wait_for_blocks(PARTS_IN_FLIGHT - 1).await?;
        let url = format!("{}?comp=block&blockid={}", self.url, self.block_id(self.blocks));
        let client = self.client.clone();
        let block = self.buffer.take(length);
        self.blocks += 1;
        let sending = async move { client.request(Method::PUT, &url, &[], Some(block)).await.map(drop) };
        self.in_flight.push_back(InFlight::start(sending));
        Ok(())
    }

    /// Waits until no more than `most` blocks are being sent.
    async fn wait_for_blocks(&mut self, most: usize) -> Result<(), Error> {
        while self.in_flight.len() > most {
            self.in_flight.pop_front().expect("blocks are being sent").outcome().await?;
        }
        Ok(())
    }
}

#[async_trait]
impl Upload for BlobUpload {
    async fn push(&mut self, bytes: Bytes) -> Result<(), Error> {
        self.buffer.push(bytes);
        while self.buffer.length() >= self.block_bytes {
            self.is_multipart = true;
            self.transfer.get_or_insert_with(|| self.client.http.retries.begin_transfer());
            self.send_block(self.block_bytes).await?;
        }
        Ok(())
    }

    async fn finish(&mut self) -> Result<(), Error> {
        let mut headers = self.headers.clone();
        let (url, body) = if self.is_multipart {
            if self.buffer.length() > 0 {
                self.send_block(self.buffer.length()).await?;
            }
            self.wait_for_blocks(0).await?;
            let ids: String =
                (0..self.blocks).map(|number| format!("<Latest>{}</Latest>", self.block_id(number))).collect();
            let list = format!(r#"<?xml version="1.0" encoding="utf-8"?><BlockList>{ids}</BlockList>"#);
            (format!("{}?comp=blocklist", self.url), PutPayload::from(list))
        } else {
            headers.push(("x-ms-blob-type".into(), "BlockBlob".into()));
            (self.url.clone(), self.buffer.all())
        };
        match self.client.request(Method::PUT, &url, &headers, Some(body)).await {
            Ok(response) => {
                self.version = Some(header(&response, ETAG.as_str()).to_string()).filter(|etag| !etag.is_empty());
                Ok(())
            }
            Err(failed) if is_unmet_condition(&failed) => Err(Error::Changed),
            Err(failed) => Err(failed.error),
        }
    }

    fn version(&self) -> Option<String> {
        self.version.clone()
    }

    fn force_multipart(&mut self) -> bool {
        self.is_multipart = true;
        true
    }

    /// Azure has no request to abort an upload. It discards the blocks after a week, or when the blob is written the
    /// next time.
    async fn abort(&mut self) {
        self.in_flight.clear();
    }
}

fn is_unmet_condition(failed: &AttemptError) -> bool {
    failed.cause() == Some(Cause::UnmetCondition)
}
