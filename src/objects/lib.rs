//! Object stores: S3, Google Cloud Storage, Azure Blob Storage, and directories that serve as an object store.
//!
//! ```text
//! Bucket ─┬─ s3 ──────► object_store ──┐
//!         ├─ azure ───► its REST API ──┤
//!         ├─ gcs ─────► its JSON API ──┴─► http ──► World's network, TLS
//!         └─ folder ──► World's disk
//! ```
//!
//! [`encrypted`] can wrap each of them.
//!
//! An object is replaced atomically, by a conditional write. Object stores differ in the form in which they expect
//! conditions ([`dialect`]). Large uploads and downloads are retried until an outage ends ([`retry`]). The
//! [`bandwidth`] can be limited for all kinds of object stores.

mod accounts;
mod availability;
pub(crate) mod aws;
pub mod azure;
pub mod bandwidth;
mod buffer;
mod checks;
mod clients;
pub mod dialect;
mod download;
pub mod encrypted;
pub mod folder;
pub mod gcs;
pub mod http;
pub mod location;
mod metadata;
mod parts;
mod profile;
mod refusal;
pub mod retry;
pub mod rules;
pub mod s3;
mod token_client;

use std::any::Any;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::join_all;
use futures::stream::BoxStream;

pub use availability::answered;
pub use checks::with_scheme;
pub use http::Http;
pub use location::Location;
pub use refusal::Refusal;
use rules::Rules;

use rqlite_base::world::UnixTime;

/// The labels of an object: its user-defined metadata, by name.
pub type Labels = BTreeMap<String, String>;

/// An unfinished upload that was begun this long ago will never be finished.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);

/// Number of digits of a time in a name: `20261122215447_db.gz`.
pub const TIME_DIGITS: usize = 14;

/// Number of concurrent HEAD requests.
const HEAD_CONCURRENCY: usize = 16;

/// The bytes of an object, as a stream.
pub type Content = BoxStream<'static, Result<Bytes, Error>>;

/// A list of objects, as a stream.
pub type Listing = BoxStream<'static, Result<ListedObject, Error>>;

/// Splits a name into its directory, including the slash, and its last part.
pub fn split(name: &str) -> (&str, &str) {
    name.split_at(name.rfind('/').map_or(0, |slash| slash + 1))
}

/// Whether `found` is `name` with a time before its last part: `a/20261122215447_db.gz` for `a/db.gz`.
pub fn has_time(name: &str, found: &str) -> bool {
    let (directory, last) = split(name);
    let timed = found.strip_prefix(directory).and_then(|found| found.split_at_checked(TIME_DIGITS));
    timed.is_some_and(|(time, rest)| {
        time.bytes().all(|byte| byte.is_ascii_digit()) && rest.strip_prefix('_') == Some(last)
    })
}

/// Properties of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectInfo {
    pub size: u64,
    pub labels: Labels,
    /// Changes each time the object is replaced.
    pub version: String,
}

/// An object in a list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListedObject {
    pub name: String,
    pub size: u64,
    /// When the object was written, by the object store's clock.
    pub written: UnixTime,
    /// Whether the object is in a storage class that can't be read without restoring it first; see [`Error::Cold`].
    pub is_cold: bool,
}

/// Condition for writing an object. Some object stores ignore it, or don't support it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// No object has this name.
    Absent,
    /// The object still has this version.
    Matches(String),
    /// No condition.
    None,
}

impl Condition {
    /// Returns the condition that the object is still as it was `found`, or still doesn't exist.
    pub fn unchanged(found: Option<&ObjectInfo>) -> Self {
        found.map_or(Self::Absent, |found| Self::Matches(found.version.clone()))
    }
}

/// Why an object store has refused a request or failed. The messages are written for operators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The condition of a write isn't met.
    #[error("another program has changed the object meanwhile")]
    Changed,
    /// The object store denies access, and has kept doing so when the request was repeated. S3 also answers this if an
    /// object doesn't exist and the account may not list objects.
    #[error("{0}")]
    Forbidden(Refusal),
    /// The object is in cold storage, from where an operator has to restore it before it can be read.
    #[error("{0}")]
    Cold(Refusal),
    /// The object store takes no more data, because of a quota or a full disk.
    #[error("{0}")]
    Full(Refusal),
    /// The object store refuses to remove or replace the object, because it is under a retention period or a legal
    /// hold.
    #[error("{0}")]
    Locked(Refusal),
    /// The object store doesn't answer, answers only with errors of its own, or its directory isn't there. That says
    /// nothing about any object.
    #[error("the store is unavailable: {0}")]
    Unavailable(String),
    /// Any other refusal.
    #[error("{0}")]
    Refused(Refusal),
    /// The object that is to be read doesn't exist.
    #[error("{0}")]
    Missing(String),
    /// The object isn't what was written.
    #[error("{0}")]
    Damaged(String),
    #[error("{0}")]
    Failed(String),
}

/// The objects in one bucket or directory.
#[async_trait]
pub trait Bucket: Send + Sync {
    /// Returns the properties of an object, or `None` if it doesn't exist.
    async fn head(&self, name: &str) -> Result<Option<ObjectInfo>, Error>;

    /// Returns the properties of several objects, in the same order.
    async fn head_all(&self, names: &[String]) -> Result<Vec<Option<ObjectInfo>>, Error> {
        let mut found = Vec::with_capacity(names.len());
        for names in names.chunks(HEAD_CONCURRENCY) {
            for result in join_all(names.iter().map(|name| self.head(name))).await {
                found.push(result?);
            }
        }
        Ok(found)
    }

    /// Reads an object. Also returns the properties of the version that is read.
    async fn read(&self, name: &str) -> Result<(ObjectInfo, Content), Error>;

    /// Reads a range of this `version` as downloads do, but without decrypting it. Returns `None` if the object store
    /// doesn't use ranges. Fails with [`Error::Changed`] if the version is gone.
    async fn read_range(&self, _name: &str, _version: &str, _range: Range<u64>) -> Result<Option<Content>, Error> {
        Ok(None)
    }

    /// Reads a part of an object that is never replaced. Returns fewer bytes if the object ends before `range` does.
    async fn read_part(&self, name: &str, range: Range<u64>) -> Result<Bytes, Error> {
        cut(self.read(name).await?.1, range).await
    }

    /// Begins a large transfer that consists of many objects. Until the returned guard is dropped, failed requests are
    /// retried until an outage ends ([`retry`]).
    fn begin_transfer(&self) -> Box<dyn Any + Send + Sync> {
        Box::new(())
    }

    /// Returns the bucket's versioning and lifecycle rules, or `None` if the object store has no such settings.
    async fn rules(&self) -> Option<Rules> {
        None
    }

    /// Checks that the object store has applied the settings for new objects, such as server-side encryption, to the
    /// object `name`. Some object stores ignore headers that they don't know. Returns a description of each setting
    /// that was confirmed.
    async fn confirm_settings(&self, _name: &str) -> Result<Vec<String>, Error> {
        Ok(Vec::new())
    }

    /// Begins to write an object of at most `size` bytes. Nobody sees any of it before [`Upload::finish`].
    async fn write(
        &self,
        name: &str,
        labels: &Labels,
        condition: Condition,
        size: u64,
    ) -> Result<Box<dyn Upload>, Error>;

    /// Returns the names of all objects that begin with `prefix`, sorted.
    async fn names(&self, prefix: &str) -> Result<Vec<String>, Error>;

    /// Lists the objects under `directory`, which ends with a slash, sorted by name. Starts after the name `after`.
    fn list_under(&self, directory: &str, after: &str) -> Listing;

    /// Removes an object. Succeeds if it doesn't exist.
    async fn remove(&self, name: &str) -> Result<(), Error>;

    /// Removes the unfinished uploads to `name`. Unfinished uploads to timestamped variants of `name` are removed if
    /// they are older than a day. If `name` ends with a slash, all unfinished uploads below it are removed that are
    /// older than a day. `now` is the time since 1970.
    async fn remove_unfinished(&self, name: &str, now: UnixTime) -> Result<(), Error>;
}

/// Returns the bytes of `content` that are in `range`.
async fn cut(mut content: Content, range: Range<u64>) -> Result<Bytes, Error> {
    let mut part = Vec::new();
    let mut at = 0;
    while at < range.end
        && let Some(bytes) = content.try_next().await?
    {
        let within = |offset: u64| offset.saturating_sub(at).min(bytes.len() as u64) as usize;
        part.extend_from_slice(&bytes[within(range.start)..within(range.end)]);
        at += bytes.len() as u64;
    }
    Ok(part.into())
}

/// Removes an object, unless it is [locked](Error::Locked). Returns whether it is gone.
pub async fn remove_unless_locked(bucket: &dyn Bucket, name: &str) -> Result<bool, Error> {
    match bucket.remove(name).await {
        Ok(()) => Ok(true),
        Err(Error::Locked(why)) => {
            tracing::debug!("{name} stays while it is locked: {why}");
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

/// Writes a small object.
pub async fn put(
    bucket: &dyn Bucket,
    name: &str,
    labels: &Labels,
    condition: Condition,
    content: Bytes,
) -> Result<(), Error> {
    put_versioned(bucket, name, labels, condition, content).await.map(drop)
}

/// Does the same as [`put`], and returns the object's [`Upload::version`].
pub async fn put_versioned(
    bucket: &dyn Bucket,
    name: &str,
    labels: &Labels,
    condition: Condition,
    content: Bytes,
) -> Result<Option<String>, Error> {
    let mut upload = bucket.write(name, labels, condition, content.len() as u64).await?;
    let written = match upload.push(content).await {
        Ok(()) => upload.finish().await,
        failed => failed,
    };
    if written.is_err() {
        upload.abort().await;
    }
    written.map(|()| upload.version())
}

/// An object that is being written. If this is dropped before [`Upload::finish`], the old object stays.
#[async_trait]
pub trait Upload: Send {
    /// Appends bytes to the object.
    async fn push(&mut self, bytes: Bytes) -> Result<(), Error>;

    /// Completes the object and makes it visible. After a failure, the object may or may not have been
    /// replaced.
    async fn finish(&mut self) -> Result<(), Error>;

    /// Returns the [version](ObjectInfo::version) of the finished object, if the object store has told it.
    fn version(&self) -> Option<String> {
        None
    }

    /// Waits after [`Upload::finish`] has failed. Returns whether to call `finish` again, because the failure was an
    /// outage of the object store. Before that, the caller may check that nobody else has written the object meanwhile.
    async fn wait_for_retry(&mut self) -> bool {
        false
    }

    /// Makes [`Upload::finish`] check the condition itself before it sends its request again, in case the object store
    /// ignores conditions.
    fn compare_before_retries(&mut self) {}

    /// Forces a multipart upload whatever the size, to test it. Returns false if the object store has only one kind of
    /// upload.
    fn force_multipart(&mut self) -> bool {
        false
    }

    /// Aborts the upload, and removes what the object store has received.
    async fn abort(&mut self);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_time_may_be_before_the_name() {
        for (name, found, want) in [
            ("a/db.gz", "a/20261122215447_db.gz", true),
            ("db.gz", "20261122215447_db.gz", true),
            ("a/db.gz", "a/db.gz", false),
            ("a/db.gz", "20261122215447_db.gz", false),
            ("a/db.gz", "a/20261122215447_db", false),
            ("db.gz", "other/20261122215447_db.gz", false),
            ("db.gz", "other/big_db.gz", false),
            ("db.gz", "big_db.gz", false),
            ("db.gz", "2026112221544x_db.gz", false),
            ("db.gz", "\u{e9}", false),
        ] {
            assert_eq!(has_time(name, found), want, "{found}");
        }
    }

    #[test]
    fn an_endpoint_is_encrypted_unless_it_says_http() {
        assert_eq!(with_scheme("s3.example.com/"), Ok("https://s3.example.com".into()));
        assert_eq!(with_scheme("HTTPS://s3.example.com"), Ok("https://s3.example.com".into()));
        assert_eq!(with_scheme("http://localhost:9000"), Ok("http://localhost:9000".into()));
        for other in ["s3://s3.example.com", "ftp://x", "://x"] {
            assert!(with_scheme(other).is_err(), "{other}");
        }
    }
}
