//! An upload to S3: one request, or a multipart upload if the object is large.

use std::collections::VecDeque;

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryFutureExt;
use hyper::header::{HeaderValue, IF_MATCH, IF_NONE_MATCH};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{Attributes, ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutResult, UpdateVersion};
use tokio::time::sleep;

use super::buffer::{Buffer, PARTS_IN_FLIGHT, part_bytes};
use super::clients::{Clients, PartClient};
use super::dialect::{ConditionForm, WriteKind, unquoted};
use super::http::Http;
use super::refusal::Cause;
use super::retry::{AttemptError, BACKOFF_MIN, Backoff, InFlight, Transfer};
use super::{Bucket, Condition, Error, Upload};

/// An upload. Bytes are collected until there are enough for a part. An object that is shorter than one part is sent in
/// one request.
pub(crate) struct S3Upload {
    http: Http,
    clients: Clients,
    /// Used to check the object after the object store has refused the condition.
    bucket: Box<dyn Bucket>,
    name: Path,
    attributes: Attributes,
    condition: Condition,
    /// See [`Upload::compare_before_retries`].
    compares: bool,
    part_bytes: usize,
    buffer: Buffer,
    is_multipart: bool,
    multipart: Option<Multipart>,
    /// Why the last call of `finish` has failed, if the object store has an outage.
    outage: Option<AttemptError>,
    backoff: Backoff,
    version: Option<String>,
}

/// A multipart upload that has been created.
struct Multipart {
    client: PartClient,
    id: String,
    uploaded: Vec<PartId>,
    in_flight: VecDeque<InFlight<PartId>>,
    _transfer: Option<Transfer>,
}

impl Multipart {
    /// Waits until no more than `most` parts are being sent.
    async fn wait_for_parts(&mut self, most: usize) -> Result<(), AttemptError> {
        while self.in_flight.len() > most {
            let oldest = self.in_flight.pop_front().expect("parts are being sent");
            self.uploaded.push(oldest.outcome().await?);
        }
        Ok(())
    }
}

impl S3Upload {
    pub(crate) fn new(
        http: Http,
        clients: Clients,
        bucket: Box<dyn Bucket>,
        name: Path,
        attributes: Attributes,
        condition: Condition,
        size: u64,
    ) -> Self {
        Self {
            backoff: http.retries.backoff(),
            http,
            clients,
            bucket,
            name,
            attributes,
            condition,
            compares: false,
            part_bytes: part_bytes(size),
            buffer: Buffer::default(),
            is_multipart: false,
            multipart: None,
            outage: None,
            version: None,
        }
    }

    async fn begin(&self) -> Result<Multipart, AttemptError> {
        let http = &self.http;
        let client = self.clients.for_parts(&self.http)?;
        let store = &client.usual;
        // A forced multipart upload only tests the object store, so it doesn't wait through outages.
        let transfer = (self.buffer.length() >= self.part_bytes).then(|| http.retries.begin_transfer());
        let options = PutMultipartOptions { attributes: self.attributes.clone(), ..PutMultipartOptions::default() };
        let id = http.retries.run(|| store.create_multipart_opts(&self.name, options.clone()).err_into()).await?;
        Ok(Multipart { client, id, uploaded: Vec::new(), in_flight: VecDeque::new(), _transfer: transfer })
    }

    /// Sends the first `length` buffered bytes as a part.
    async fn send(&mut self, length: usize) -> Result<(), AttemptError> {
        if self.multipart.is_none() {
            self.multipart = Some(self.begin().await?);
            self.is_multipart = true;
        }
        let payload = self.buffer.take(length);
        let multipart = self.multipart.as_mut().expect("begun above");
        multipart.wait_for_parts(PARTS_IN_FLIGHT - 1).await?;
        let index = multipart.uploaded.len() + multipart.in_flight.len();
        let http = self.http.clone();
        let client = multipart.client.clone();
        let name = self.name.clone();
        let id = multipart.id.clone();
        multipart.in_flight.push_back(InFlight::start(async move {
            http.retries.run(|| client.send(|store| store.put_part(&name, &id, index, payload.clone()))).await
        }));
        Ok(())
    }

    /// Sends all parts that haven't arrived yet.
    async fn send_rest(&mut self) -> Result<(), AttemptError> {
        if self.buffer.length() > 0 {
            self.send(self.buffer.length()).await?;
        }
        match &mut self.multipart {
            Some(multipart) => multipart.wait_for_parts(0).await,
            None => Ok(()),
        }
    }

    /// Makes the object visible. If the object store refuses the form of the condition, tries the other forms (see
    /// [`super::dialect`]).
    async fn publish(&self) -> Result<PutResult, AttemptError> {
        if self.condition == Condition::None {
            return self.commit(ConditionForm::Omitted).await;
        }
        let dialect = self.http.dialect();
        let kind = WriteKind { replaces: self.condition != Condition::Absent, is_multipart: self.multipart.is_some() };
        loop {
            let form = dialect.form(kind);
            let failed = match self.commit(form).await {
                Ok(written) => {
                    dialect.note_success(kind, form);
                    return Ok(written);
                }
                Err(failed) if matches!(failed.error, Error::Full(_)) => return Err(failed),
                Err(failed) => failed,
            };
            let is_proven = dialect.is_proven(kind);
            // The pause between two attempts comes before the look at the object. The object store may ignore the next
            // form of the condition, and would then overwrite whatever was written since that look.
            if !is_proven && matches!(failed.status, Some(304 | 400 | 412)) {
                sleep(BACKOFF_MIN / 2).await;
            }
            match failed.status {
                Some(400 | 412 | 501) if form == ConditionForm::Omitted => {
                    dialect.note_other_cause(kind);
                    return Err(failed);
                }
                Some(501) => dialect.note_unsupported(kind, form),
                Some(400) if !wants_checksum(&failed) && !failed.is_transient() => {
                    dialect.note_refusal(kind, form);
                    if is_proven {
                        return Err(failed);
                    }
                }
                Some(304 | 412) if self.condition_holds().await => {
                    dialect.note_refusal(kind, form);
                    if is_proven {
                        return Err(AttemptError::permanent(Error::Changed));
                    }
                }
                Some(304 | 409 | 412) => return Err(AttemptError::permanent(Error::Changed)),
                // S3 answers this to `If-Match` if the object is gone.
                Some(404) if kind.replaces && !kind.is_multipart => {
                    return Err(AttemptError::permanent(Error::Changed));
                }
                _ => return Err(failed),
            }
        }
    }

    /// Whether a HEAD request shows that the condition is met.
    async fn condition_holds(&self) -> bool {
        let found = self.bucket.head(self.name.as_ref()).await;
        found.is_ok_and(|found| Condition::unchanged(found.as_ref()) == self.condition)
    }

    /// Sends the request that makes the object visible. It doesn't wait for the end of an outage. Another leader could
    /// write a newer object during the wait, which this request would overwrite if the object store ignores the
    /// condition.
    async fn commit(&self, form: ConditionForm) -> Result<PutResult, AttemptError> {
        let http = &self.http;
        let condition = match (&self.condition, form) {
            (_, ConditionForm::Omitted) => Condition::None,
            (Condition::Matches(etag), ConditionForm::Standard) => {
                Condition::Matches(format!("\"{}\"", unquoted(etag)))
            }
            (Condition::Matches(etag), ConditionForm::Unquoted) => Condition::Matches(unquoted(etag).into()),
            (condition, _) => condition.clone(),
        };
        let Some(Multipart { client, id, uploaded, .. }) = &self.multipart else {
            let mode = match condition {
                Condition::None => PutMode::Overwrite,
                Condition::Absent => PutMode::Create,
                Condition::Matches(etag) => PutMode::Update(UpdateVersion { e_tag: Some(etag), version: None }),
            };
            let options = PutOptions { mode, attributes: self.attributes.clone(), ..PutOptions::default() };
            let put = || async {
                Ok(self.clients.writer(http)?.put_opts(&self.name, self.buffer.all(), options.clone()).await?)
            };
            let has_checksum = http.wants_checksums();
            return match self.repeat(put).await {
                Err(failed) if !has_checksum && wants_checksum(&failed) => {
                    http.want_checksums();
                    self.repeat(put).await
                }
                written => written,
            };
        };
        http.set_condition(match condition {
            Condition::None => None,
            Condition::Absent => Some((IF_NONE_MATCH, HeaderValue::from_static("*"))),
            Condition::Matches(etag) => {
                let invalid =
                    |_| AttemptError::permanent(Error::Failed(format!("the store has sent the invalid ETag {etag}")));
                Some((IF_MATCH, HeaderValue::from_str(&etag).map_err(invalid)?))
            }
        });
        let completed =
            self.repeat(|| client.send(|store| store.complete_multipart(&self.name, id, uploaded.clone()))).await;
        http.set_condition(None);
        completed
    }

    /// Makes a few attempts to commit. An attempt that times out gives other writers half a minute to replace the
    /// object, so if `compares` is set, the object is checked before the next attempt.
    async fn repeat<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, AttemptError>
    where
        F: Future<Output = Result<T, AttemptError>>,
    {
        let mut backoff = self.http.retries.for_commit().backoff();
        loop {
            match attempt().await {
                Err(failed) if failed.may_pass() => backoff.wait(failed).await?,
                answered => return answered,
            }
            if self.compares && self.condition != Condition::None {
                match self.bucket.head(self.name.as_ref()).await {
                    Ok(found) if Condition::unchanged(found.as_ref()) != self.condition => {
                        return Err(AttemptError::permanent(Error::Changed));
                    }
                    Ok(_) | Err(Error::Forbidden(_)) => {}
                    Err(error) => return Err(AttemptError { error, status: None }),
                }
            }
        }
    }

    /// Returns the error of a write. If the object store has demanded a checksum, later writes get one.
    fn refused(&self, failed: AttemptError) -> Error {
        if wants_checksum(&failed) {
            self.http.want_checksums();
        }
        failed.error
    }
}

fn wants_checksum(failed: &AttemptError) -> bool {
    failed.cause() == Some(Cause::MissingChecksum)
}

#[async_trait]
impl Upload for S3Upload {
    async fn push(&mut self, bytes: Bytes) -> Result<(), Error> {
        self.buffer.push(bytes);
        while self.buffer.length() >= self.part_bytes {
            self.send(self.part_bytes).await.map_err(|failed| self.refused(failed))?;
        }
        Ok(())
    }

    async fn finish(&mut self) -> Result<(), Error> {
        if self.is_multipart {
            self.send_rest().await.map_err(|failed| self.refused(failed))?;
        }
        match self.publish().await {
            Ok(written) => {
                self.version = written.e_tag;
                self.backoff.reset();
                self.multipart = None;
                Ok(())
            }
            Err(failed) if failed.is_transient() => Err(self.outage.insert(failed).error.clone()),
            Err(failed) => Err(self.refused(failed)),
        }
    }

    fn version(&self) -> Option<String> {
        self.version.clone()
    }

    async fn wait_for_retry(&mut self) -> bool {
        let Some(failed) = self.outage.take() else { return false };
        self.backoff.wait_longer(failed).await.is_ok()
    }

    fn compare_before_retries(&mut self) {
        self.compares = true;
    }

    fn force_multipart(&mut self) -> bool {
        self.is_multipart = true;
        true
    }

    async fn abort(&mut self) {
        let Some(id) = self.multipart.take().map(|multipart| multipart.id) else { return };
        let http = &self.http;
        let store = &self.clients.plain;
        // If this fails, a later upload removes the parts.
        let _ = http.retries.separate().run(|| store.abort_multipart(&self.name, &id).err_into()).await;
    }
}
