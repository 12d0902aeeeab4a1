//! Recovers a database file from the object store, as `-restore-from` and `-auto-restore` do.

use std::path::{Path, PathBuf};

use rqlite::backup::config::{self, Restore};
use rqlite::backup::recovery::{self, RecoverySource, Target};
use rqlite::objects::Http;

use super::archive::check_replay;
use super::machine::Machine;
use super::object_store::CONFIG;
use super::shared::Shared;
use crate::random::Random;

/// Recovers the state `at` of the cluster that `shared` belongs to, on the disk of `machine`. Returns the database
/// file, or why the recovery has failed.
pub async fn recover(machine: &Machine, at: Target, random: &mut Random, shared: &Shared) -> Result<Vec<u8>, String> {
    let directory = PathBuf::from(format!("/recovery-{:x}", random.next()));
    let world = machine.restorer(random, machine.is_upgraded(), shared);
    let settings = Restore { at, ..config::recovery_of(&world, Path::new(CONFIG)).expect("the nodes use this file") };
    let http = Http::new(&world).expect("the nodes have such a client");
    let mut log = |line: &str| shared.trace.line(format_args!("recovery {line}"));
    shared.history().restored_so_far.clear();
    let recovered = recovery::recover(&world, &http, &settings, &directory, &mut 0, &mut log).await;
    check_replay(recovered.as_ref().is_ok_and(|recovered| recovered.source == RecoverySource::Archive), shared);
    let path = recovered.map_err(|error| error.to_string()).inspect_err(|why| log(why))?.path;
    Ok(machine.disk.content(&path).expect("a recovery leaves its file"))
}
