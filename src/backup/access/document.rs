//! Small JSON objects that several leaders read and replace: the manifest, and the record of the sources.

use futures::TryStreamExt;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::unpack::Error;
use crate::archive::timelines::damaged;
use rqlite_base::format_version;
use rqlite_objects::encrypted::{NO_KEY, is_encrypted};
use rqlite_objects::{self as objects, Bucket, Condition, Labels, put_versioned};

/// Largest document that is read. The manifest of a year of hourly base backups takes 0.7 MB.
const BYTES_MAX: u64 = 64 << 20;

/// Maximum number of attempts at an update. An attempt fails if another cluster has written the document meanwhile.
pub(crate) const ATTEMPTS_MAX: usize = 5;

/// After the object store has denied access to a document, a leader works without it for this long.
pub(crate) const FORBIDDEN_PAUSE: std::time::Duration = std::time::Duration::from_secs(600);

pub(crate) trait Document: Serialize + DeserializeOwned + Sync {
    const FILE: &str;
    /// The format version in which its fields have last changed.
    const FORMAT_VERSION: u32;

    /// Returns its name beside the backups of `name`.
    fn name(name: &str) -> String {
        format!("{name}.owner/{}", Self::FILE)
    }

    /// Whether its ids are valid, as far as their types don't ensure that.
    fn is_sound(&self) -> bool {
        true
    }
}

/// A document, and the version of its object.
pub(crate) struct Stored<T> {
    pub content: T,
    pub version: String,
}

#[derive(Serialize, Deserialize)]
struct WithFormat<T> {
    format: u32,
    #[serde(flatten)]
    content: T,
}

/// Reads the document beside the backups of `name`, if there is one.
pub(crate) async fn read<T: Document>(bucket: &dyn Bucket, name: &str) -> Result<Option<Stored<T>>, Error> {
    let name = T::name(name);
    let unread = |error| Error::from(error).naming(&name);
    let (found, content) = match bucket.read(&name).await {
        Err(objects::Error::Missing(_)) => return Ok(None),
        read => read.map_err(unread)?,
    };
    if found.size > BYTES_MAX {
        return Err(damaged(&name, &"it is too large"));
    }
    let bytes = content.try_collect::<Vec<_>>().await.map_err(unread)?.concat();
    Ok(Some(Stored { content: decode(&name, &bytes)?, version: found.version }))
}

/// Writes the document beside the backups of `name`. Returns its new version, if the object store tells it.
pub(crate) async fn write<T: Document>(
    bucket: &dyn Bucket,
    name: &str,
    content: &T,
    condition: Condition,
) -> Result<Option<String>, objects::Error> {
    let bytes = serde_json::to_vec_pretty(&WithFormat { format: T::FORMAT_VERSION, content });
    let bytes = bytes.expect("a document can be written as JSON");
    put_versioned(bucket, &T::name(name), &Labels::new(), condition, bytes.into()).await
}

pub(crate) fn decode<T: Document>(name: &str, bytes: &[u8]) -> Result<T, Error> {
    if bytes.len() >= 3 && is_encrypted(bytes) {
        return Err(damaged(name, &NO_KEY));
    }
    let WithFormat { format, content: () } = serde_json::from_slice(bytes).map_err(|why| damaged(name, &why))?;
    if format > format_version::LATEST {
        // This error must not be `Damaged`, because a leader would then overwrite the document.
        let why = format!("{name} has format version {format}, which needs a later release of rqlited");
        return Err(objects::Error::Failed(why).into());
    }
    let content: T = serde_json::from_slice(bytes).map_err(|why| damaged(name, &why))?;
    if content.is_sound() { Ok(content) } else { Err(damaged(name, &"it has an invalid id")) }
}
