//! Publishes an object while this node leads: it becomes visible whole or not at all, and replaces nothing that nobody knew of.
//!
//! ```text
//! begin ─► push ─► … ─► still the leader? ─► still the same object there? ─► visible
//! ```

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, TryStreamExt};

use rqlite_net::objects::{Bucket, Condition, Error, Found, Labels, Place, Upload, put};

/// An ability counts as missing only if this many tests say so. All nodes use the same test object, and each removes it at its end. If that
/// happens in the middle of a test, the store lets it be created again, and refuses a look at it to an account that may not list objects.
pub(crate) const TESTS: usize = 3;

/// An object with fewer bytes is sent in one request, also if it is encrypted.
const SMALL: u64 = 4 << 20;

/// What the store can do, and the account may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Abilities {
    /// Whether the store refuses to create a small object that exists. It may still ignore other conditions.
    pub is_conditional: bool,
    /// Whether the account may read what is in the store.
    pub may_read: bool,
}

impl Abilities {
    /// Those of most stores and accounts.
    pub(crate) const USUAL: Self = Self { is_conditional: true, may_read: true };
}

/// An object on its way.
pub(crate) struct Publishing<'a> {
    bucket: &'a dyn Bucket,
    name: String,
    labels: Labels,
    /// The object that it replaces.
    before: Option<Found>,
    abilities: Abilities,
    upload: Box<dyn Upload>,
    /// Bytes that were sent so far.
    bytes: u64,
}

impl<'a> Publishing<'a> {
    /// Begins to write an object of at most `size` bytes. It replaces only what was there `before`: the write has that
    /// condition, and because stores may ignore it, the object is also looked at right before the end.
    pub(crate) async fn begin(
        bucket: &'a dyn Bucket,
        name: &str,
        labels: Labels,
        before: Option<Found>,
        abilities: Abilities,
        size: u64,
    ) -> Result<Self, Error> {
        let condition = if abilities.may_read { Condition::unchanged(before.as_ref()) } else { Condition::None };
        let upload = bucket.write(name, &labels, condition, size).await?;
        Ok(Self { bucket, name: name.into(), labels, before, abilities, upload, bytes: 0 })
    }

    pub(crate) async fn push(&mut self, bytes: impl Into<Bytes>) -> Result<(), Error> {
        let bytes = bytes.into();
        self.bytes += bytes.len() as u64;
        self.upload.push(bytes).await
    }

    /// Makes the object visible if everything was `written`, and this node still led after that. Otherwise removes what the store has
    /// received.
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

    /// Makes the object visible. If the store has an outage, compares again before each attempt.
    async fn commit(&mut self) -> Result<(), Error> {
        // Small objects without labels are many, and only ever created. For this, the condition is enough.
        let is_guarded = self.abilities.is_conditional && self.labels.is_empty() && self.bytes < SMALL;
        loop {
            if !is_guarded {
                compare(self.bucket, &self.name, self.before.as_ref(), self.abilities).await?;
            }
            let Err(error) = self.upload.finish().await else { return Ok(()) };
            // The store may have finished the upload although the answer was lost.
            if is_there(self.bucket, &self.name, &self.labels).await {
                return Ok(());
            }
            if !self.upload.wait_for_retry().await {
                return Err(error);
            }
        }
    }
}

/// Publishes an object with this `content`. See [`Publishing::begin`]. Returns how many bytes it has.
pub(crate) async fn publish<E: From<Error>>(
    bucket: &dyn Bucket,
    name: &str,
    labels: Labels,
    before: Option<Found>,
    abilities: Abilities,
    size: u64,
    content: impl Stream<Item = Result<Bytes, E>>,
) -> Result<u64, E> {
    let (mut upload, mut content) =
        (Publishing::begin(bucket, name, labels, before, abilities, size).await?, pin!(content));
    let writing = async {
        while let Some(bytes) = content.try_next().await? {
            upload.push(bytes).await?;
        }
        Ok::<_, E>(upload.bytes)
    };
    let written = writing.await;
    upload.finish(written).await
}

/// Fails if somebody else has written the object since it was seen `before`. Some stores ignore some conditions.
async fn compare(
    bucket: &dyn Bucket,
    name: &str,
    before: Option<&Found>,
    Abilities { is_conditional, may_read }: Abilities,
) -> Result<(), Error> {
    if !may_read {
        return Ok(());
    }
    let there = match bucket.look(name).await {
        Err(Error::Forbidden(_)) if is_conditional => return Ok(()),
        there => there?,
    };
    let is_same = Condition::unchanged(there.as_ref()) == Condition::unchanged(before);
    if is_same { Ok(()) } else { Err(Error::Changed) }
}

/// Whether the object in the store has these labels. Without labels, nobody can tell.
async fn is_there(bucket: &dyn Bucket, name: &str, labels: &Labels) -> bool {
    !labels.is_empty() && bucket.look(name).await.is_ok_and(|there| there.is_some_and(|there| there.labels == *labels))
}

/// Removes what crashes have left of uploads to `name`; see [`Bucket::sweep`].
pub(crate) async fn sweep(bucket: &dyn Bucket, name: &str, now: Duration) {
    // Some accounts may not list unfinished uploads, which is no reason to fail.
    if let Err(error) = bucket.sweep(name, now).await {
        tracing::debug!("unfinished uploads to {name} stay: {error}");
    }
}

/// Returns the name of the test object.
pub(crate) fn probe_name(place: &Place) -> String {
    format!("{}.probe", place.name())
}

/// Tests what the store and the account can do with an object beside the backups.
pub(crate) async fn abilities(bucket: &dyn Bucket, place: &Place) -> Result<Abilities, Error> {
    let probe = probe_name(place);
    let testing = async {
        let mut found = Abilities { is_conditional: false, may_read: false };
        for _ in 0..TESTS {
            let Abilities { is_conditional, may_read } = test(bucket, &probe).await?;
            found.is_conditional |= is_conditional;
            found.may_read |= may_read;
            if found == Abilities::USUAL {
                break;
            }
        }
        Ok(found)
    };
    let found = testing.await;
    // Some accounts may not delete objects. Then the next test overwrites this one.
    let _ = bucket.remove(&probe).await;
    found
}

/// Writes the object `probe`, and tests once. The store has conditional writes if it refuses to create an object that already exists.
async fn test(bucket: &dyn Bucket, probe: &str) -> Result<Abilities, Error> {
    let labels = Labels::new();
    put(bucket, probe, &labels, Condition::None, "?".into()).await?;
    let is_conditional = match put(bucket, probe, &labels, Condition::Absent, "?".into()).await {
        Ok(()) => false,
        Err(Error::Changed) => true,
        Err(error) => return Err(error),
    };
    Ok(Abilities { is_conditional, may_read: may_read(bucket, probe).await })
}

/// Whether the account may read an object that exists. One refusal may have another reason.
pub(crate) async fn may_read(bucket: &dyn Bucket, name: &str) -> bool {
    for _ in 0..5 {
        if !matches!(bucket.look(name).await, Err(Error::Forbidden(_))) {
            return true;
        }
    }
    false
}
