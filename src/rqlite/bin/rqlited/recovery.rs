//! `-history`, `-prune` and `-restore-from`: list the recovery points of a database, remove old ones, and restore one
//! to a file.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future;
use rqlite::backup::archive::names::Names;
use rqlite::backup::archive::prove::prove;
use rqlite::backup::archive::restorable::{Restorable, timelines_and_losses};
use rqlite::backup::manifest::Described;
use rqlite::backup::recovery::{self, RecoverySource};
use rqlite::backup::{Cause, RestoreError, archive, config, store_errors};
use rqlite::db::check::{CheckError, check, destroyed_in_file};
use rqlite::db::setup;
use rqlite::go::time::rfc3339;
use rqlite::objects::{Bucket, Http};
use rqlite::world::{World, os, runtime};
use rqlite::{escape, extensions};
use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

/// Number of attempts to remove the directory of an interrupted restore, and the pause between them. The restore's
/// threads may still be writing there.
const REMOVE_ATTEMPTS: usize = 100;
const REMOVE_PAUSE: Duration = Duration::from_millis(20);

/// Why [`print()`] has lost a line. The command then fails at its end.
static OUTPUT_ERROR: OnceLock<String> = OnceLock::new();

/// Runs `work`, and prints why it failed if it did.
pub fn run(work: impl AsyncFnOnce(&World) -> Result<(), Cause>) -> ExitCode {
    os::keep_files_private();
    let world = os::world();
    let done = os::runtime()
        .map_err(Cause::from)
        .and_then(|runtime| runtime.block_on(runtime::scope(world.entropy.next_u64(), work(&world))));
    match done.and_then(|()| OUTPUT_ERROR.get().map_or(Ok(()), |why| Err(why.as_str().into()))) {
        Ok(()) => ExitCode::SUCCESS,
        // Nobody reads the result of a query any more.
        Err(error)
            if error.downcast_ref().is_some_and(|error: &io::Error| error.kind() == io::ErrorKind::BrokenPipe) =>
        {
            ExitCode::FAILURE
        }
        Err(error) => {
            report(&error.to_string());
            ExitCode::FAILURE
        }
    }
}

/// Runs `work`, which uses `directory`. If a signal interrupts the work, removes the directory.
pub async fn work_in<T>(directory: &TempDir, work: impl Future<Output = T>) -> Result<T, Cause> {
    tokio::select! {
        biased;
        () = interrupted() => {}
        done = work => return Ok(done),
    }
    // Some threads may still write there briefly.
    for _ in 0..REMOVE_ATTEMPTS {
        let _ = std::fs::remove_dir_all(directory.path());
        sleep(REMOVE_PAUSE).await;
        if !directory.path().exists() {
            break;
        }
    }
    Err("interrupted".into())
}

pub async fn interrupted() {
    match (signal(SignalKind::interrupt()), signal(SignalKind::terminate())) {
        (Ok(mut interrupt), Ok(mut terminate)) => {
            _ = future::select(pin!(interrupt.recv()), pin!(terminate.recv())).await
        }
        _ => future::pending().await,
    }
}

/// Prints a string with control characters escaped, because it may contain names from the object store. If nobody
/// reads the output any more, the work still runs to its end, and so cleans up.
pub fn print(text: &str) {
    if let Err(error) = writeln!(io::stdout(), "{}", escape::screen(text))
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        OUTPUT_ERROR.get_or_init(|| format!("cannot write the output: {error}"));
    }
}

/// Like [`print()`], on standard error.
pub fn report(text: &str) {
    let _ = writeln!(io::stderr(), "{}", escape::screen(text));
}

/// Describes why a temporary file can't be created beside `file`. The temporary name is removed from the error's
/// message, because it means nothing to an operator.
pub fn cannot_write(file: &Path, error: &io::Error) -> String {
    let text = error.to_string();
    let why = match error.kind() {
        io::ErrorKind::NotFound => "its directory doesn't exist",
        _ => text.split(" at path ").next().unwrap_or_default(),
    };
    format!("cannot write {}: {why}", file.display())
}

/// Prepares SQLite. `directory` is for its temporary files and the extensions.
pub fn prepare_sqlite(world: &World, paths: &[PathBuf], directory: &Path) -> Result<(), Cause> {
    setup::initialize(directory);
    if paths.is_empty() {
        return Ok(());
    }
    Ok(extensions::load(world, paths, &directory.join("extensions"), directory)?)
}

pub fn show(path: &Path, proves: bool, extensions: &[PathBuf]) -> ExitCode {
    run(async |world| {
        let settings = config::recovery_of(world, path)?;
        let location = &settings.location;
        let mut proved = Ok(Ok(()));
        if proves {
            let directory = tempfile::tempdir()?;
            prepare_sqlite(world, extensions, directory.path())?;
            proved = work_in(&directory, prove(world, location, directory.path(), &mut print)).await;
        }
        show_restorable(world, &settings).await.map_err(|error| store_errors::explain(location, error))?;
        Ok(proved??)
    })
}

pub fn prune(path: &Path, is_dry_run: bool) -> ExitCode {
    run(async |world| {
        let settings = config::backup(world, path)?;
        let pruned = archive::prune::prune(world, &settings, is_dry_run, &mut print).await;
        Ok(pruned.map_err(|error| store_errors::explain(&settings.location, error))?)
    })
}

/// Prints the recovery points that can be restored, the oldest first.
async fn show_restorable(world: &World, settings: &config::Restore) -> Result<(), RestoreError> {
    let location = &settings.location;
    let http = Http::new(world)?;
    let bucket: Arc<dyn Bucket> = location.open(&http)?.into();
    let (mut timelines, losses) = timelines_and_losses(world, &*bucket, location.name()).await?;
    losses.iter().for_each(|loss| report(loss));
    let mut standings = recovery::standings(&*bucket, settings).await?;
    for Described { timeline, notes } in &mut timelines {
        notes.splice(..0, standings.remove(&timeline.name));
    }
    let mut found = Vec::new();
    for Described { timeline, notes } in &timelines {
        let restorable = Restorable::find(world, &bucket, timeline).await?;
        for why in &restorable.unreadable {
            report(&format!("timeline {} can't be read: {why}", timeline.name));
        }
        for why in &restorable.passed_over {
            report(&format!("warning: {why}; restores begin with an older base backup instead"));
        }
        let first_kept =
            timeline.kept_points().next().filter(|_| !restorable.kept.is_empty()).map(|(_, kept)| kept.time);
        match restorable.stretches.first().map(|first| first.began()).or(first_kept) {
            Some(began) => found.push((began, restorable, notes)),
            // The notes may name the missing encryption key.
            None if !restorable.unreadable.is_empty() => notes.iter().for_each(|note| report(&format!("  {note}"))),
            None => {}
        }
    }
    found.sort_by_key(|(began, ..)| *began);
    for (_, Restorable { stretches, kept, content, is_read, .. }, notes) in &found {
        stretches.iter().for_each(|stretch| print(&stretch.to_string()));
        kept.iter().for_each(|base| print(base));
        notes.iter().for_each(|note| print(&format!("  {note}")));
        print(&format!("  {content}"));
        if !is_read {
            print(
                "  all objects for these recovery points are there, but too large or too many to be read now; -drill and -prove read them",
            );
        }
    }
    match async { Names::open(&http, location)?.list().await }.await {
        Ok(named) => named.iter().for_each(|point| {
            let time = rfc3339(Some(point.time()));
            print(&format!("named {}: {}/{}, the state of {time}", point.name, point.timeline, point.index));
        }),
        Err(why) => report(&format!("warning: the named recovery points can't be listed: {why}")),
    }
    if timelines.is_empty() {
        return Err(store_errors::no_archive(location));
    }
    if found.is_empty() {
        Err(RestoreError::NotFound("there is no log archive that can be read".into()))
    } else {
        Ok(())
    }
}

fn ensure_free(file: &Path) -> Result<(), String> {
    if file.exists() { Err(format!("{} exists already", file.display())) } else { os::journals::ensure_none(file) }
}

pub fn restore(path: &Path, at: &str, file: &Path, extensions: &[PathBuf]) -> ExitCode {
    run(async |world| {
        let at = recovery::Target::parse(at, &*world.clock)?;
        ensure_free(file)?;
        let settings = config::Restore { at, ..config::recovery_of(world, path)? };
        let http = Http::new(world)?;
        // Work in a directory on the same disk as `file`, so that the result can be renamed to it.
        let directory = file.parent().ok_or("a file has a directory")?;
        let directory = tempfile::Builder::new().prefix(".restore-").tempdir_in(directory);
        let directory = directory.map_err(|error| cannot_write(file, &error))?;
        prepare_sqlite(world, extensions, directory.path())?;
        let recovering = async {
            match recovery::recover(world, &http, &settings, &directory.path().join("db"), &mut 0, &mut print).await {
                Err(why) => Err(recovery::advise(why, &recovery::alternatives(world, &http, &settings).await)),
                recovered => recovered,
            }
        };
        let recovered = work_in(&directory, recovering).await??;
        // Check a full backup, because the object under its name could be any file.
        if recovered.source == RecoverySource::Backup
            && let Err(CheckError::Invalid(why) | CheckError::Unreadable(why)) = check(&*world.disk, &recovered.path)
        {
            return Err(format!("{} is not a valid SQLite file: {why}", settings.location).into());
        }
        recovered.warnings.iter().chain(&recovered.loss).for_each(|warning| report(&format!("warning: {warning}")));
        File::open(&recovered.path).and_then(|database| database.sync_all())?;
        let damage =
            (recovered.source != RecoverySource::Backup).then(|| destroyed_in_file(&*world.disk, &recovered.path));
        // Another program may have used the name during the download.
        ensure_free(file)?;
        std::fs::rename(recovered.path, file)?;
        if let Some(damage) = damage.flatten() {
            let advice = "its base backup was made of a damaged file, so choose an earlier recovery point";
            return Err(format!("{} is damaged: {damage}; {advice}", file.display()).into());
        }
        print(&format!("{} is the database", file.display()));
        Ok(())
    })
}
