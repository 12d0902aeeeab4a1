//! Finds out what a download still needs if its file has content already.
//!
//! Each page is compared with its hash. So nothing has to be recorded or synced during a download, and it doesn't matter
//! how the earlier one ended, or which state it was of.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use super::map::Map;
use super::root::Root;
use super::tree::hash;
use crate::access::unpack::OnProgress;
use rqlite_base::progress::Meter;
use rqlite_base::world::Lane;
use rqlite_db::checksums::incoming::IncomingPages;

/// Groups of pages that are compared in one job.
const GROUPS_PER_JOB: u32 = 256;

/// Returns the keys of the objects with pages that `target` lacks. It has `length` bytes.
pub(super) async fn lacking(
    lane: &Lane<()>,
    root: &Arc<Root>,
    map: &Arc<Map>,
    target: &Arc<IncomingPages>,
    length: u64,
    on_progress: OnProgress<'_>,
) -> io::Result<BTreeSet<u32>> {
    let shape = root.shape;
    let page_size = shape.page_size as usize;
    let offset_of = move |group: u32| u64::from(group) * u64::from(shape.fan_out) * page_size as u64;
    let mut meter = Meter::of_bytes("verifying an earlier download of", length);
    let mut keys = BTreeSet::new();
    for first in (0..shape.groups(0)).step_by(GROUPS_PER_JOB as usize) {
        let (root, map, target) = (root.clone(), map.clone(), target.clone());
        let comparing = lane.call(move |()| {
            for group in first..shape.groups(0).min(first + GROUPS_PER_JOB) {
                let links = map.group(&root, 0, group)?;
                let mut bytes = vec![0; links.len() * page_size];
                let count = target.file.read_at(&mut bytes, offset_of(group))?;
                if count > 0 {
                    target.note(&bytes, offset_of(group), page_size)?;
                }
                let mut hashes = bytes[..count].chunks(page_size).map(hash);
                keys.extend(links.iter().filter(|link| hashes.next() != Some(link.hash)).map(|link| link.object));
            }
            Ok::<_, io::Error>(keys)
        });
        keys = comparing.await?;
        meter.note(offset_of(first), &mut *on_progress);
    }
    Ok(keys)
}
