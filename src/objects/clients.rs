//! The library's clients for one S3 bucket. They differ in the headers that they add, because object stores disagree on
//! which requests may have checksums and the header for server-side encryption.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use object_store::ClientOptions;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};

use super::Error;
use super::http::Http;
use super::retry::AttemptError;

pub(crate) const ENCRYPTION_HEADER: &str = "x-amz-server-side-encryption";

#[derive(Clone)]
pub(crate) struct Clients {
    /// For all requests that write nothing. S3 refuses the headers of server-side encryption in those.
    pub plain: AmazonS3,
    /// The builder of the clients that write. It has the same credentials as `plain`, and also the settings for new
    /// objects.
    pub writing: AmazonS3Builder,
    /// The value of [`ENCRYPTION_HEADER`], if objects are to be encrypted.
    pub encryption: Option<HeaderValue>,
}

/// Sends the parts of a multipart upload, and the request that completes it.
///
/// Amazon takes the encryption header from the request that has created the upload, and refuses it in the later
/// requests. MinIO checks its policies against each request separately, so if a policy demands encryption, the later
/// requests need the header too.
#[derive(Clone)]
pub(crate) struct PartClient {
    /// The client that creates the upload. Either all parts have checksums or none, so the client is built once for the
    /// whole upload.
    pub usual: AmazonS3,
    /// The same client, but with the encryption header in each request.
    repeating: Option<AmazonS3>,
    must_repeat: Arc<AtomicBool>,
}

impl Clients {
    /// Returns the client for an upload in one request.
    pub(crate) fn writer(&self, http: &Http) -> object_store::Result<AmazonS3> {
        self.builder(http).build()
    }

    pub(crate) fn for_parts(&self, http: &Http) -> object_store::Result<PartClient> {
        let builder = self.builder(http);
        let repeating = self.encryption.clone().map(|value| {
            let headers = HeaderMap::from_iter([(HeaderName::from_static(ENCRYPTION_HEADER), value)]);
            builder
                .clone()
                .with_client_options(ClientOptions::new().with_default_headers(headers))
                .with_allow_http(true)
                .build()
        });
        Ok(PartClient {
            repeating: repeating.transpose()?,
            usual: builder.build()?,
            must_repeat: http.repeats_encryption.clone(),
        })
    }

    /// Uploads have checksums once the object store has asked for them.
    fn builder(&self, http: &Http) -> AmazonS3Builder {
        let builder = self.writing.clone();
        if http.wants_checksums() { builder.with_checksum_algorithm(Checksum::SHA256) } else { builder }
    }
}

impl PartClient {
    /// Makes one attempt at a `request`. If the object store forbids it, tries again with the encryption header. If
    /// that helps, later requests have the header from the start.
    pub(crate) async fn send<'a, T, F>(&'a self, request: impl Fn(&'a AmazonS3) -> F) -> Result<T, AttemptError>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let Some(repeating) = &self.repeating else { return Ok(request(&self.usual).await?) };
        if self.must_repeat.load(Ordering::Relaxed) {
            return Ok(request(repeating).await?);
        }
        match request(&self.usual).await.map_err(AttemptError::from) {
            Err(refused @ AttemptError { error: Error::Forbidden(_), .. }) => {
                let answer = request(repeating).await.map_err(|_| refused)?;
                self.must_repeat.store(true, Ordering::Relaxed);
                Ok(answer)
            }
            answered => answered,
        }
    }
}
