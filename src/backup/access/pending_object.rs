//! Publishes an object while this node leads: the object becomes visible atomically, and replaces only the version that
//! the writer has seen.
//!
//! ```text
//! begin ─► push ─► … ─► still the leader? ─► still the same object there? ─► visible
//! ```

use std::pin::pin;

use bytes::Bytes;
use futures::{Stream, TryStreamExt};

use rqlite_base::world::UnixTime;
use rqlite_objects::{Bucket, Condition, Error, Labels, Location, ObjectInfo, Upload, put};

/// A capability counts as missing only if this many tests say so, because a single test can be disturbed. All nodes use
/// the same test object, and each removes it afterwards. If one node removes it during another node's test, creating
/// the object a second time succeeds, as if conditions were ignored. Reading its metadata is also refused then, if the
/// account may not list objects.
pub(crate) const TEST_ATTEMPTS: usize = 3;

/// An object with fewer bytes is sent in one request, even after encryption has made it larger.
const SINGLE_REQUEST_BYTES: u64 = 4 << 20;

/// What the object store can do, and the account may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Capabilities {
    /// Whether the object store refuses to create a small object that already exists. It may still ignore other
    /// conditions.
    pub is_conditional: bool,
    /// Whether the account may read what is in the object store.
    pub may_read: bool,
}

impl Capabilities {
    /// The capabilities of most object stores and accounts.
    pub(crate) const USUAL: Self = Self { is_conditional: true, may_read: true };
}

/// An upload in progress.
pub(crate) struct PendingObject<'a> {
    bucket: &'a dyn Bucket,
    name: String,
    labels: Labels,
    /// The object that this upload replaces.
    before: Option<ObjectInfo>,
    capabilities: Capabilities,
    upload: Box<dyn Upload>,
    /// Bytes that were sent so far.
    bytes: u64,
}

impl<'a> PendingObject<'a> {
    /// Begins to write an object of at most `size` bytes. The write has the condition that the existing object is still
    /// as it was seen `before`. Because object stores may ignore conditions, the existing object is also compared with
    /// `before` right before the commit.
    pub(crate) async fn begin(
        bucket: &'a dyn Bucket,
        name: &str,
        labels: Labels,
        before: Option<ObjectInfo>,
        capabilities: Capabilities,
        size: u64,
    ) -> Result<Self, Error> {
        let condition = if capabilities.may_read { Condition::unchanged(before.as_ref()) } else { Condition::None };
        let mut upload = bucket.write(name, &labels, condition, size).await?;
        upload.compare_before_retries();
        Ok(Self { bucket, name: name.into(), labels, before, capabilities, upload, bytes: 0 })
    }

    pub(crate) async fn push(&mut self, bytes: impl Into<Bytes>) -> Result<(), Error> {
        let bytes = bytes.into();
        self.bytes += bytes.len() as u64;
        self.upload.push(bytes).await
    }

    /// Commits the object if `written` is `Ok`, and otherwise aborts the upload. `written` is the result of pushing all
    /// bytes, and of confirming afterwards that this node is still the leader.
    pub(crate) async fn finish<T, E: From<Error>>(mut self, written: Result<T, E>) -> Result<T, E> {
        let error = match written {
            Ok(written) => match self.commit().await {
                Ok(()) => return Ok(written),
                Err(error) => error.into(),
            },
            Err(error) => error,
        };
        self.upload.abort().await;
        Err(error)
    }

    /// Makes the object visible. During an outage of the object store, it retries, and checks before each attempt that
    /// the existing object hasn't changed.
    async fn commit(&mut self) -> Result<(), Error> {
        // Small objects without labels, such as log segments, are written often and never replaced. The condition alone
        // protects them, which saves the request for the comparison.
        let mut is_guarded =
            self.capabilities.is_conditional && self.labels.is_empty() && self.bytes < SINGLE_REQUEST_BYTES;
        loop {
            if !is_guarded {
                compare(self.bucket, &self.name, self.before.as_ref(), self.capabilities).await?;
            }
            let Err(error) = self.upload.finish().await else { return Ok(()) };
            // The object store may have finished the upload although the answer was lost.
            if is_there(self.bucket, &self.name, &self.labels).await {
                return Ok(());
            }
            if !self.upload.wait_for_retry().await {
                return Err(error);
            }
            // During the wait, another leader may have written the object. The object store may also not have been
            // tested for conditions yet, so the next attempt compares the object in any case.
            is_guarded = false;
        }
    }
}

/// Publishes an object with this `content`. See [`PendingObject::begin`]. Returns how many bytes it has.
pub(crate) async fn publish<E: From<Error>>(
    bucket: &dyn Bucket,
    name: &str,
    labels: Labels,
    before: Option<ObjectInfo>,
    capabilities: Capabilities,
    size: u64,
    content: impl Stream<Item = Result<Bytes, E>>,
) -> Result<u64, E> {
    let mut upload = PendingObject::begin(bucket, name, labels, before, capabilities, size).await?;
    let mut content = pin!(content);
    let writing = async {
        while let Some(bytes) = content.try_next().await? {
            upload.push(bytes).await?;
        }
        Ok::<_, E>(upload.bytes)
    };
    let written = writing.await;
    upload.finish(written).await
}

/// Fails if somebody else has written the object since it was seen `before`. Some object stores ignore some conditions.
async fn compare(
    bucket: &dyn Bucket,
    name: &str,
    before: Option<&ObjectInfo>,
    Capabilities { is_conditional, may_read }: Capabilities,
) -> Result<(), Error> {
    if !may_read {
        return Ok(());
    }
    let there = match bucket.head(name).await {
        Err(Error::Forbidden(_)) if is_conditional => return Ok(()),
        there => there?,
    };
    let is_same = Condition::unchanged(there.as_ref()) == Condition::unchanged(before);
    if is_same { Ok(()) } else { Err(Error::Changed) }
}

/// Whether the object in the object store has these labels. An object without labels can't be recognised.
async fn is_there(bucket: &dyn Bucket, name: &str, labels: &Labels) -> bool {
    !labels.is_empty() && bucket.head(name).await.is_ok_and(|there| there.is_some_and(|there| there.labels == *labels))
}

/// Removes the unfinished uploads to `name` that crashes have left; see [`Bucket::remove_unfinished`].
pub(crate) async fn sweep(bucket: &dyn Bucket, name: &str, now: UnixTime) {
    // Some accounts may not list unfinished uploads, which is no reason to fail.
    if let Err(error) = bucket.remove_unfinished(name, now).await {
        tracing::debug!("unfinished uploads to {name} stay: {error}");
    }
}

/// Returns the name of the test object.
pub(crate) fn probe_name(location: &Location) -> String {
    format!("{}.probe", location.name())
}

/// Tests what the object store and the account can do with an object beside the backups.
pub(crate) async fn capabilities(bucket: &dyn Bucket, location: &Location) -> Result<Capabilities, Error> {
    let probe = probe_name(location);
    let testing = async {
        let mut found = Capabilities { is_conditional: false, may_read: false };
        for _ in 0..TEST_ATTEMPTS {
            let Capabilities { is_conditional, may_read } = test(bucket, &probe).await?;
            found.is_conditional |= is_conditional;
            found.may_read |= may_read;
            if found == Capabilities::USUAL {
                break;
            }
        }
        Ok(found)
    };
    let found = testing.await;
    // Some accounts may not delete objects. Then the next test overwrites the test object.
    let _ = bucket.remove(&probe).await;
    found
}

/// Writes the object `probe`, and tests once. The object store has conditional writes if it refuses to create an object
/// that already exists.
async fn test(bucket: &dyn Bucket, probe: &str) -> Result<Capabilities, Error> {
    let labels = Labels::new();
    put(bucket, probe, &labels, Condition::None, "?".into()).await?;
    let is_conditional = match put(bucket, probe, &labels, Condition::Absent, "?".into()).await {
        Ok(()) => false,
        Err(Error::Changed) => true,
        Err(error) => return Err(error),
    };
    Ok(Capabilities { is_conditional, may_read: may_read(bucket, probe).await })
}

/// Whether the account may read an object that exists.
pub(crate) async fn may_read(bucket: &dyn Bucket, name: &str) -> bool {
    !matches!(bucket.head(name).await, Err(Error::Forbidden(_)))
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;

    use super::*;
    use rqlite_objects::folder::Folder;

    /// An upload to an object store that ignores its condition. While its first attempt times out, another leader
    /// writes the object.
    struct Overtaken {
        folder: Folder,
        attempts: usize,
    }

    #[async_trait]
    impl Upload for Overtaken {
        async fn push(&mut self, _: Bytes) -> Result<(), Error> {
            Ok(())
        }

        async fn finish(&mut self) -> Result<(), Error> {
            self.attempts += 1;
            put(&self.folder, "segment", &Labels::new(), Condition::None, "entries".into()).await?;
            if self.attempts == 1 { Err(Error::Failed("timeout".into())) } else { Ok(()) }
        }

        async fn wait_for_retry(&mut self) -> bool {
            true
        }

        async fn abort(&mut self) {}
    }

    #[tokio::test]
    async fn a_retry_does_not_replace_what_another_leader_has_written() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Folder::open(&rqlite_os::world(), directory.path());
        let bucket = open();
        let pending = PendingObject::begin(&bucket, "segment", Labels::new(), None, Capabilities::USUAL, 1).await;
        let pending = PendingObject { upload: Box::new(Overtaken { folder: open(), attempts: 0 }), ..pending.unwrap() };
        assert!(matches!(pending.finish(Ok(())).await, Err(Error::Changed)));
    }
}
