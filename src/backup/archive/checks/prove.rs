//! `-prove`: verifies that replaying the log archive produces the database that the cluster had.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;

use crate::access::unpack::unpack;
use crate::archive::pages::{LocalPages, PagedBase, Place, StoredImage, verify};
use crate::archive::restoring::restore::{Access, OnProgress, Replaying};
use crate::archive::timelines::{self, Indexed};
use crate::archive::view::ranges::{Range, ranges};
use crate::archive::view::spans::{Extent, Spans};
use crate::recovery::restore_error::RestoreError;
use rqlite_base::world::disk::remove_all;
use rqlite_base::world::{Open, World};
use rqlite_db::past::DatabaseFile;
use rqlite_objects::{Bucket, Condition, Http, Labels, Location, put};
use rqlite_store::replay;

/// Replays each timeline from its second newest base backup to the newest, and compares the two. If they are equal,
/// records this in the archive. Works in `directory`, which is empty.
pub fn prove<'a>(
    world: &'a World,
    location: &'a Location,
    directory: &'a Path,
    on_progress: OnProgress<'a>,
) -> BoxFuture<'a, Result<(), RestoreError>> {
    Box::pin(async move {
        let (bucket, ranges, unreadable) = ranges(&Http::new(world)?, location).await?;
        let bucket: Arc<dyn Bucket> = bucket.into();
        let mut failed: Vec<String> = unreadable.into_iter().map(|timeline| timeline.why).collect();
        for Range { timeline, .. } in &ranges {
            let name = &timeline.name;
            let [.., before, Indexed { index, object: newest }] = &timeline.bases[..] else {
                on_progress(&format!("timeline {name} has only one base backup, so there is nothing to compare yet"));
                continue;
            };
            if timeline.proofs.iter().any(|proved| proved.index == *index) {
                on_progress(&format!("timeline {name} was verified before"));
                continue;
            }
            let directory = directory.join(name.to_string());
            let proving = async {
                let base = timelines::describe(&*bucket, &before.object.name).await?;
                if let Some(why) =
                    replay::fingerprint_warning(world, &base).unwrap_or_else(|error| Some(error.to_string()))
                {
                    on_progress(&format!("timeline {name} is left out, because its replay may differ: {why}"));
                    return Ok(());
                }
                let older = Spans::new(&*bucket, timeline, &timeline.bases[timeline.bases.len() - 2..]).next().await?;
                if let Some(span) = older
                    && let Extent { ends_at_load: true, gap: None, .. } = span.count(&bucket).await?
                {
                    on_progress(&format!(
                        "timeline {name} has only one base backup since a load, so there is nothing to compare yet"
                    ));
                    return Ok(());
                }
                // Replay only up to the last change in the newest base backup, because the entries after it may not be
                // archived yet. A base backup that heals a gap may have no change since the previous one, and then
                // there is nothing to replay.
                let end = timelines::describe(&*bucket, &newest.name).await?.changed.max(before.index);
                let access = &Access::Whole;
                let mut replaying =
                    Replaying { world, bucket: &bucket, directory: &directory, access, received: &mut 0, on_progress };
                let replayed = replaying.replay(timeline, std::slice::from_ref(before), end).await?;
                let copy = directory.join("newest.sqlite");
                let copy = open_newest(world, &bucket, before, &newest.name, &replayed.path, &copy).await?;
                if !replay::are_equal(world, [replayed.path.into(), copy]).await? {
                    let why = format!("the replay up to entry {index} differs from {}", newest.name);
                    return Err(RestoreError::damaged(why));
                }
                let text = format!("A replay from {} up to here had the same result.\n", before.object.name);
                let proof = timelines::proof_name(&timeline.directory, *index);
                put(&*bucket, &proof, &Labels::new(), Condition::None, text.into()).await?;
                on_progress(&format!("timeline {name} is verified up to entry {index}"));
                Ok(())
            };
            let proved: Result<(), RestoreError> = proving.await;
            failed.extend(proved.err().map(|why| format!("timeline {name} can't be verified: {why}")));
            // What can't be removed now is removed later, with the whole directory.
            let _ = remove_all(&*world.disk, &directory);
        }
        if failed.is_empty() { Ok(()) } else { Err(RestoreError::Unproved(failed)) }
    })
}

/// Opens the base backup `name` at `path`. If it consists of pages, only the objects that it has added since the base
/// backup `before` are downloaded. The other pages come from the `replayed` file, if their hashes match.
async fn open_newest(
    world: &World,
    bucket: &Arc<dyn Bucket>,
    Indexed { object: before, .. }: &Indexed,
    name: &str,
    replayed: &Path,
    path: &Path,
) -> Result<DatabaseFile, RestoreError> {
    if !timelines::is_paged(name) {
        unpack(world, &**bucket, name, Some(path), &mut 0).await?;
        return Ok(path.to_path_buf().into());
    }
    let newest = PagedBase::open(bucket, name).await?;
    let (Some(lanes), true) = (world.lanes.waiting(), timelines::is_paged(&before.name)) else {
        newest.download(world, path, &mut 0, &mut |_| ()).await?;
        return Ok(path.to_path_buf().into());
    };
    let read: BTreeSet<_> = PagedBase::open(bucket, &before.name).await?.objects().map(|object| object.id).collect();
    for object in newest.objects().filter(|object| !read.contains(&object.id)).collect::<Vec<_>>() {
        verify(&**bucket, object).await?;
    }
    let replayed = world.disk.open(replayed, Open::Read)?;
    let local: LocalPages = Arc::new(move |page, offset| replayed.read_at(page, offset).is_ok());
    let disk = world.disk.clone();
    let spill = path.with_extension("pages");
    let image = StoredImage::open(newest, Place { lanes, local: Some(local), disk, spill });
    Ok(DatabaseFile::over(Arc::new(image), &*world.disk, path.into())?)
}
