//! `-history` and `-restore-from`: show which moments of a database can be restored, and restore one to a file.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use futures::future;
use rqlite::auto::history::restorable::Restorable;
use rqlite::auto::history::{lines, restore};
use rqlite::auto::recovery::{self, Source};
use rqlite::auto::{Cause, config};
use rqlite::db::check::{CheckError, check};
use rqlite::db::engine;
use rqlite::objects::{Bucket, Http, Place};
use rqlite::world::{World, os, runtime};
use rqlite::{escape, extensions};
use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

/// How often and how long to wait for the threads of a restore that was interrupted.
const TRIES: usize = 100;
const PAUSE: Duration = Duration::from_millis(20);

/// Runs `work`, and prints why it failed if it did.
pub fn run(work: impl AsyncFnOnce(&World) -> Result<(), Cause>) -> ExitCode {
    os::keep_files_private();
    let world = os::world();
    let done = os::runtime()
        .map_err(Cause::from)
        .and_then(|runtime| runtime.block_on(runtime::scope(world.entropy.next_u64(), work(&world))));
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{}", escape::screen(&error.to_string()));
            ExitCode::FAILURE
        }
    }
}

/// Does `work` in `directory`. If a signal ends it, removes the directory.
pub async fn work_in<T>(directory: &TempDir, work: impl Future<Output = T>) -> Result<T, Cause> {
    tokio::select! {
        biased;
        () = interrupted() => {}
        done = work => return Ok(done),
    }
    // Some threads may still write there for a moment.
    for _ in 0..TRIES {
        let _ = std::fs::remove_dir_all(directory.path());
        sleep(PAUSE).await;
        if !directory.path().exists() {
            break;
        }
    }
    Err("interrupted".into())
}

async fn interrupted() {
    match (signal(SignalKind::interrupt()), signal(SignalKind::terminate())) {
        (Ok(mut interrupt), Ok(mut terminate)) => {
            _ = future::select(pin!(interrupt.recv()), pin!(terminate.recv())).await
        }
        _ => future::pending().await,
    }
}

/// Prints a text that may contain names from the store.
pub fn print(text: &str) {
    println!("{}", escape::screen(text));
}

/// Prepares SQLite. `directory` is for its temporary files and the extensions.
pub fn begin(world: &World, paths: &[PathBuf], directory: &Path) -> Result<(), Cause> {
    engine::initialize(directory);
    if paths.is_empty() {
        return Ok(());
    }
    Ok(extensions::load(world, paths, &directory.join("extensions"), directory)?)
}

pub fn show(path: &Path, prove: bool, extensions: &[PathBuf]) -> ExitCode {
    run(async |world| {
        let place = config::recovery_of(world, path)?.place;
        let mut proved = Ok(Ok(()));
        if prove {
            let directory = tempfile::tempdir()?;
            begin(world, extensions, directory.path())?;
            proved = work_in(&directory, restore::prove(world, &place, directory.path(), &mut print)).await;
        }
        show_restorable(world, &place).await?;
        Ok(proved??)
    })
}

/// Prints the recovery points that can be restored, the oldest first.
async fn show_restorable(world: &World, place: &Place) -> Result<(), Cause> {
    let bucket: Arc<dyn Bucket> = place.open(&Http::new(world)?)?.into();
    let lines = lines::lines(&*bucket, &lines::root(place)).await?;
    let mut found = Vec::new();
    for line in &lines {
        let restorable = Restorable::find(world, &bucket, line).await?;
        for why in &restorable.unreadable {
            eprintln!("{}", escape::screen(&format!("line {} can't be read: {why}", line.name)));
        }
        found.extend(restorable.stretches.first().map(|first| first.began()).map(|began| (began, restorable)));
    }
    found.sort_by_key(|(began, _)| *began);
    for (_, Restorable { stretches, content, is_read, .. }) in &found {
        stretches.iter().for_each(|stretch| print(&stretch.to_string()));
        println!("  {}", escape::screen(content));
        if !is_read {
            println!(
                "  all objects for these moments are there, but too large or too many to be read now; -drill and -prove read them"
            );
        }
    }
    match (lines.is_empty(), found.is_empty()) {
        (true, _) => Err("there is no history".into()),
        (false, true) => Err("there is no history that can be read".into()),
        (false, false) => Ok(()),
    }
}

pub fn restore(path: &Path, at: &str, file: &Path, extensions: &[PathBuf]) -> ExitCode {
    run(async |world| {
        let at = at.parse()?;
        if file.exists() {
            return Err(format!("{} exists already", file.display()).into());
        }
        let settings = config::Restore { at, ..config::recovery_of(world, path)? };
        let http = Http::new(world)?;
        // On the same disk, so that the result can be renamed.
        let directory = file.parent().ok_or("a file has a directory")?;
        let directory = tempfile::Builder::new().prefix(".restore-").tempdir_in(directory)?;
        begin(world, extensions, directory.path())?;
        let recovering = async {
            match recovery::recover(world, &http, &settings, &directory.path().join("db"), &mut 0, &mut print).await {
                Err(why) => Err(recovery::advise(why, &recovery::alternatives(world, &http, &settings).await)),
                recovered => recovered,
            }
        };
        let recovered = work_in(&directory, recovering).await??;
        // Any file may have the name of a whole backup.
        if recovered.source == Source::Backup
            && let Err(CheckError::Invalid(why) | CheckError::Unreadable(why)) = check(&*world.disk, &recovered.path)
        {
            return Err(format!("{} is not a valid SQLite file: {why}", settings.place).into());
        }
        recovered.doubts.iter().for_each(|doubt| eprintln!("warning: {}", escape::screen(doubt)));
        File::open(&recovered.path).and_then(|database| database.sync_all())?;
        std::fs::rename(recovered.path, file)?;
        println!("{} is the database", file.display());
        Ok(())
    })
}
