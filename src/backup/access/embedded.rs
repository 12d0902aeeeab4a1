//! Embeds the labels of a full backup in its gzip header too, because a copy of a bucket may lose all metadata.

use super::unpack;
use crate::archive::timelines;
use rqlite_objects::{self as objects, Bucket, Labels, ObjectInfo};

/// The length of a gzip header without optional fields, and the first bytes of such a header. Source: RFC 1952.
const GZIP_HEADER_BYTES: usize = 10;
const PLAIN_GZIP: [u8; 4] = [0x1f, 0x8b, 8, 0];
/// Flags in the fourth byte of the header. They say that an extra field follows the header, and that a checksum of the
/// header and the field comes after that.
const GZIP_HAS_EXTRA: u8 = 4;
const GZIP_HAS_CHECKSUM: u8 = 2;

/// Puts the `labels` into the gzip header in `first`, the first bytes of a backup. A backup that isn't compressed is
/// returned unchanged.
pub(crate) fn embed(labels: &Labels, first: Vec<u8>) -> Vec<u8> {
    let (true, Some((header, rest))) = (first.starts_with(&PLAIN_GZIP), first.split_at_checked(GZIP_HEADER_BYTES))
    else {
        return first;
    };
    let field = timelines::gzip_field(&serde_json::to_vec(labels).expect("texts can be written as JSON"));
    let mut bytes = [header, &(field.len() as u16).to_le_bytes(), &field].concat();
    bytes[PLAIN_GZIP.len() - 1] = GZIP_HAS_EXTRA | GZIP_HAS_CHECKSUM;
    let mut checksum = flate2::Crc::new();
    checksum.update(&bytes);
    [&bytes, &(checksum.sum() as u16).to_le_bytes()[..], rest].concat()
}

/// Returns the properties of a full backup. If it has no metadata, its labels are those that are [embedded](embed) in
/// it.
pub(crate) async fn head(bucket: &dyn Bucket, name: &str) -> Result<Option<ObjectInfo>, objects::Error> {
    let Some(mut found) = bucket.head(name).await? else { return Ok(None) };
    // A program that copies objects may add metadata of its own, so it isn't enough to test for empty labels.
    if !found.labels.keys().any(|label| label.contains("rqlite") || label == "id") {
        found.labels = match timelines::read_header(bucket, name).await {
            Ok(embedded) => embedded.and_then(|embedded| serde_json::from_slice(&embedded).ok()).unwrap_or_default(),
            Err(unpack::Error::Store(
                error @ (objects::Error::Failed(_) | objects::Error::Refused(_) | objects::Error::Unavailable(_)),
            )) => {
                return Err(error);
            }
            Err(_) => Labels::new(),
        };
    }
    Ok(Some(found))
}
