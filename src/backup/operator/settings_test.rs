//! `-auto-backup-test`: finds out whether automatic backups will work, before they are needed.

use std::path::Path;
use std::time::Duration;

use futures::TryStreamExt;
use tokio::time::Instant;

use crate::access::pending_object::{probe_name, sweep};
use crate::access::store_checks::{check_rules, conditions, object_settings};
use crate::archive::restoring::restore::OnProgress;
use crate::config;
use crate::recovery::restore_error::Cause;
use rqlite_base::go::bytes::friendly;
use rqlite_base::world::net::BoxFuture;
use rqlite_base::world::{UnixTime, World};
use rqlite_objects::bandwidth::Bandwidth;
use rqlite_objects::{Bucket, Condition, Error, Http, Labels, Location, put, split};

/// Content of the test object.
const CONTENT: &[u8] = b"rqlited writes this to find out whether backups will work, and removes it\n";

/// Size of the large test object: a little more than one part of a multipart upload.
const LARGE_BYTES: usize = (8 << 20) + 1024;

/// Messages that explain what doesn't work without a permission, for the permissions that many accounts lack.
const NO_READ: &str = "the account may not read. Backups are made, but not checked, each start uploads one, and a backup of another \
                       cluster would be replaced. The log archive and -auto-restore need this permission";
const NO_LIST: &str = "the account may not list objects. With timestamp, each start uploads a backup, keep removes none, and a recovery \
                       can't find the latest one. The log archive needs this permission";
const NO_DELETE: &str = "the account may not delete objects, so keep removes nothing. On Google's store, only backups with timestamp \
                         can be made, because replacing an object needs this permission too";
const NO_REPLACE: &str =
    "the account may not replace an object or upload one in parts, so only small backups with timestamp can be made";
const LOCKED: &str = "new objects are locked, so keep removes each one only after its lock has ended";
const NO_SWEEP: &str =
    "the parts of an upload that a crash interrupts stay in the store, unless a lifecycle rule removes them";
const NO_RANGES: &str = "downloads use one connection, and begin anew if it breaks";

/// Why backups can't be made.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error(transparent)]
    Config(#[from] config::Error),
    #[error(transparent)]
    Open(#[from] Error),
    #[error(
        "write: {source}: cannot write {probe}. Check the keys. An account that may write only {backup} can make backups, but \
         can't be tested"
    )]
    MayNotWrite { source: Box<Error>, probe: String, backup: String },
    #[error("{0}: {1}")]
    Step(&'static str, #[source] Error),
}

/// Tries everything that backups need on a test object beside them. Reports each step to `on_progress`, and returns
/// whether backups can be made.
pub fn run<'a>(world: &'a World, path: &'a Path, on_progress: OnProgress<'a>) -> BoxFuture<'a, bool> {
    Box::pin(async {
        let done = steps(world, path, on_progress).await;
        if let Err(why) = &done {
            on_progress(&format!("FAILED  {why}"));
        }
        done.is_ok()
    })
}

/// Removes the test objects that an interrupted [`run`] may have left.
pub fn clean_up<'a>(world: &'a World, path: &'a Path) -> BoxFuture<'a, Result<(), Cause>> {
    Box::pin(async {
        let location = config::backup(world, path)?.location;
        let bucket = location.open(&Http::new(world)?)?;
        let probe = probe_name(&location);
        sweep(&*bucket, &probe, world.clock.now()).await;
        for name in listed_probes(location.name()).iter().chain([&probe]) {
            if bucket.head(name).await?.is_some() {
                bucket.remove(name).await?;
            }
        }
        Ok(())
    })
}

/// Backups create this directory anyway, so the test leaves no additional directory behind.
fn listed_probes(name: &str) -> [String; 2] {
    [1, 2].map(|number| format!("{name}.owner/probe-{number}"))
}

async fn steps(world: &World, path: &Path, on_progress: OnProgress<'_>) -> Result<(), ProbeError> {
    let settings = config::backup(world, path)?;
    let location = &settings.location;
    let http = Http::new(world)?;
    location.check(&http)?;
    settings.prepare(world).await?;
    let bucket = location.open(&http)?;
    on_progress(&format!("ok      {} is valid: {location}", config::shown(path)));
    let probe = probe_name(location);
    let labels = Labels::from([("rqlite-probe".into(), "1".into())]);

    let written = put(&*bucket, &probe, &labels, Condition::None, CONTENT.into()).await;
    written.map_err(|error| match error {
        Error::Forbidden(_) => {
            ProbeError::MayNotWrite { source: error.into(), probe: probe.clone(), backup: location.name().into() }
        }
        _ => ProbeError::Step("write", error),
    })?;
    on_progress("ok      write");
    let may_read = report(on_progress, "read", read(&*bucket, &probe, &labels).await, NO_READ)?;
    if may_read {
        let unencrypted = location.unencrypted().open(&http)?;
        match read_range(&*unencrypted, &probe).await {
            Ok(true) => on_progress("ok      read a range"),
            Ok(false) => {}
            Err(error @ Error::Damaged(_)) => return Err(ProbeError::Step("read a range", error)),
            Err(error) => on_progress(&format!("note    read a range: {error}: {NO_RANGES}")),
        }
    }
    if report(on_progress, "list", list(&*bucket, &probe).await, NO_LIST)? && settings.history.is_some() {
        report(on_progress, "list after a name", list_after(&*bucket, location.name()).await, NO_LIST)?;
    }
    if matches!(location.unencrypted(), Location::S3(_)) {
        let swept = bucket.remove_unfinished(&probe, UnixTime::EPOCH).await;
        report(on_progress, "list unfinished uploads", swept.map_err(optional), NO_SWEEP)?;
    }
    // A proxy in front of the object store may limit the size of a request.
    let large = put(&*bucket, &probe, &labels, Condition::None, vec![0; LARGE_BYTES].into()).await;
    let removed = remove(&*bucket, &probe).await;
    report(on_progress, "write a large object", large, NO_REPLACE)?;
    match removed {
        Err(Error::Locked(why)) => on_progress(&format!("note    delete: {why}: {LOCKED}")),
        removed => _ = report(on_progress, "delete", removed, NO_DELETE)?,
    }
    // Without the permission to read, backups are written unconditionally, so there are no conditions to test.
    if may_read {
        let confirmed = object_settings(&*bucket, location).await.map_err(|why| ProbeError::Step("settings", why))?;
        confirmed.iter().for_each(|finding| on_progress(&finding.to_string()));
        match conditions(&*bucket, &http, location).await {
            Ok(found) => found.iter().for_each(|found| on_progress(&found.finding().to_string())),
            Err(error) => _ = report(on_progress, "conditional and multipart writes", Err(error), NO_REPLACE)?,
        }
    }
    if let Some(limit) = settings.bandwidth {
        on_progress(&try_bandwidth(&http, location, limit).await.map_err(|why| ProbeError::Step("bandwidth", why))?);
    }
    if let Some(rules) = bucket.rules().await {
        for finding in check_rules(&rules, location.name(), settings.timestamp) {
            on_progress(&finding.to_string());
        }
    }
    Ok(())
}

/// Uploads as many bytes as the `limit` allows in about two seconds, and returns the line that reports the measured
/// rate.
async fn try_bandwidth(http: &Http, location: &Location, limit: u64) -> Result<String, Error> {
    let bucket = location.open(&http.limited(Bandwidth::new(limit, Duration::ZERO)).in_background())?;
    let probe = probe_name(location);
    let bytes = limit.saturating_mul(2).min(LARGE_BYTES as u64);
    let began = Instant::now();
    put(&*bucket, &probe, &Labels::new(), Condition::None, vec![0; bytes as usize].into()).await?;
    let rate = friendly((bytes as f64 / began.elapsed().as_secs_f64()) as u64);
    // An earlier step has reported whether the account may delete.
    let _ = bucket.remove(&probe).await;
    Ok(format!("ok      bandwidth: {} went at {rate}/s, with a limit of {}/s", friendly(bytes), friendly(limit)))
}

/// Reports the result of a step. A missing permission is reported only as a note, and `without` explains its
/// consequences. Returns whether the step has succeeded.
fn report(
    on_progress: OnProgress<'_>,
    what: &'static str,
    result: Result<(), Error>,
    without: &str,
) -> Result<bool, ProbeError> {
    match &result {
        Ok(()) => on_progress(&format!("ok      {what}")),
        Err(Error::Forbidden(why)) => on_progress(&format!("note    {what}: {why}: {without}")),
        Err(error) => return Err(ProbeError::Step(what, error.clone())),
    }
    Ok(result.is_ok())
}

/// Makes any failure count as a missing permission, for a step that backups can do without.
fn optional(error: Error) -> Error {
    Error::Forbidden(error.to_string().into())
}

async fn read(bucket: &dyn Bucket, name: &str, labels: &Labels) -> Result<(), Error> {
    if bucket.head(name).await?.is_none_or(|found| found.labels != *labels) {
        return Err(Error::Failed("the store doesn't keep the metadata of objects".into()));
    }
    let read: Vec<_> = bucket.read(name).await?.1.try_collect().await?;
    if read.concat() == CONTENT {
        return Ok(());
    }
    Err(Error::Failed("the store returned something other than what was written".into()))
}

/// Reads a range of the present version, and checks that reading another version fails. Returns false if this kind of
/// object store doesn't use ranges.
async fn read_range(bucket: &dyn Bucket, name: &str) -> Result<bool, Error> {
    let (found, whole) = bucket.read(name).await?;
    let whole = whole.try_collect::<Vec<_>>().await?.concat();
    let Some(range) = bucket.read_range(name, &found.version, 3..9).await? else { return Ok(false) };
    if Some(&range.try_collect::<Vec<_>>().await?.concat()[..]) != whole.get(3..9) {
        return Err(Error::Damaged("the store returned other bytes than those of the range".into()));
    }
    match bucket.read_range(name, "1", 3..9).await {
        Err(Error::Changed) => Ok(true),
        Err(error) => Err(error),
        Ok(_) => Err(Error::Failed("the store doesn't tell versions apart".into())),
    }
}

/// Lists a directory starting after a given name, as the log archive does.
async fn list_after(bucket: &dyn Bucket, name: &str) -> Result<(), Error> {
    let names = listed_probes(name);
    let listing = async {
        for name in &names {
            put(bucket, name, &Labels::new(), Condition::None, CONTENT.into()).await?;
        }
        bucket.list_under(split(&names[0]).0, &names[0]).try_next().await
    };
    let first = listing.await;
    for name in &names {
        // A later step reports whether the account may delete.
        let _ = bucket.remove(name).await;
    }
    if first?.is_some_and(|first| first.name == names[1]) {
        return Ok(());
    }
    Err(Error::Failed("the list doesn't begin with the next object".into()))
}

async fn list(bucket: &dyn Bucket, name: &str) -> Result<(), Error> {
    let is_there = bucket.names(name).await?.iter().any(|found| found == name);
    if is_there { Ok(()) } else { Err(Error::Failed("the object that was written is missing".into())) }
}

async fn remove(bucket: &dyn Bucket, name: &str) -> Result<(), Error> {
    bucket.remove(name).await?;
    match bucket.head(name).await {
        // If the account may not read, it can't check that the object is gone.
        Ok(None) | Err(Error::Forbidden(_)) => Ok(()),
        Ok(Some(_)) => Err(Error::Failed("the object is still there".into())),
        Err(error) => Err(error),
    }
}
