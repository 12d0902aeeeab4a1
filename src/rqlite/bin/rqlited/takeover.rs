//! `-check-takeover` and `-undo-takeover`.

use std::fs;
use std::path::Path;
use std::process::ExitCode;

use rqlite::backup::Cause;
use rqlite::cluster::form;
use rqlite::config::{Config, Profiles};
use rqlite::takeover::copies::Copy;
use rqlite::takeover::files::{self, Owner};
use rqlite::takeover::rebuild::{self, Rebuilt, rebuild};
use rqlite::takeover::survey::Survey;
use rqlite::takeover::{Error, Member};
use rqlite::world::{Lane, World};
use rqlite::{data_dir, node};

use super::recovery::{prepare_sqlite, print, run, work_in};

/// Makes a dry run of a takeover: does everything that a start would do on this node, but in a temporary directory, and
/// without contacting other machines.
pub fn check(config: &Config) -> ExitCode {
    run(async |world| {
        let disk = &*world.disk;
        let path = &config.data_dir;
        let (extensions, warnings) = node::check_inputs(world, config).await?;
        warnings.iter().for_each(|warning| print(&format!("Warning: {warning}.")));
        let Profiles { cpu, memory, trace } = &config.profiles;
        [cpu, memory, trace]
            .into_iter()
            .flatten()
            .filter_map(|file| file.parent())
            .try_for_each(|parent| check_writable(parent, &[]))?;
        let source = match (files::owner(disk, path)?, files::kept(disk, path)) {
            (Owner::Rqlite, _) => {
                data_dir::check_beside_rqlite(disk, path)?;
                files::check_extensions(disk, path, &extensions)?;
                path.clone()
            }
            (Owner::Changing, Some(kept)) => {
                print("A takeover has begun here. The next start goes on with it, and -undo-takeover ends it.");
                kept
            }
            (Owner::TakenOver(_), _) => return Err(format!("{} is taken over already", path.display()).into()),
            _ => return Err(format!("{} is not an rqlite data directory", path.display()).into()),
        };
        // A read-only directory would stop a start, but that error is reported later, so that the data can be tested
        // first.
        let lock = match files::lock(disk, path) {
            error @ Err(Error::Io { .. }) => error,
            lock => Ok(lock?),
        };
        let survey = Survey::read(disk, &source)?;
        let own = survey.member(&node::takeover_node(config))?;
        print(&format!("Node {} of rqlite. Its log ends with {}.", config.node_id, survey.position));
        for Member { id, address, is_voter } in &survey.members {
            print(&format!("  member {id} at {address}, {}", if *is_voter { "voter" } else { "read replica" }));
        }
        let bytes = try_data(world, config, &survey).await?;
        lock?;
        check_writable(path, &["wsnapshots", "rsnapshots", "wal-staging", "raft", "cdc", "metrics", "extensions"])?;
        rebuild::check_space(world, &survey, path)?;
        node::check_ports(world, config).await?;
        let cluster = &config.cluster;
        if own.is_some() && survey.members.len() == 1 && !cluster.join.is_empty() && cluster.expect == 0 {
            return Err(form::Error::OnlyNode.into());
        }
        print(&plan(own, &survey.members));
        print(&format!("It needs about {} MB of free space, and keeps rqlite's files.", bytes.div_ceil(1 << 20) + 64));
        Ok(())
    })
}

/// Rebuilds the database in a temporary directory, and prints the result. Returns its size.
async fn try_data(world: &World, config: &Config, survey: &Survey) -> Result<u64, Cause> {
    let directory = tempfile::tempdir()?;
    prepare_sqlite(world, &config.extensions, directory.path())?;
    let file = directory.path().join("new.sqlite");
    let options = node::rebuild_options(config);
    let has_others = survey.members.len() > 1;
    let lane = Lane::start(&*world.lanes, "takeover", (world.clone(), survey.clone()));
    let rebuilding = lane.call(move |(world, survey)| {
        let rebuilt = rebuild(world, survey, options, &file)?;
        Ok::<_, Error>((rebuilt, has_others.then(|| rebuild::contents(world, &file)).transpose()?))
    });
    let (Rebuilt { bytes, evidence, warnings }, contents) = work_in(&directory, rebuilding).await??;
    let keys = if config.foreign_keys { "with" } else { "without" };
    print(&format!("A trial {keys} foreign keys (-fk) has succeeded: {}; {evidence}.", survey.summary()));
    survey.warnings.iter().chain(&warnings).for_each(|warning| print(&format!("Warning: {warning}.")));
    if let Some(contents) = contents {
        let checksum = Copy::of(&contents).checksum();
        let last_write = survey.last_write;
        print(&format!(
            "Its tables have the checksum {checksum:08x} after {last_write}. If another node has another one there, rqlite's nodes have \
             drifted apart."
        ));
    }
    Ok(bytes)
}

/// Fails unless files can be made and removed in `directory`, and in all of its directories `below` that exist. Leaves
/// no trace.
fn check_writable(directory: &Path, below: &[&str]) -> Result<(), Cause> {
    tempfile::tempfile_in(directory)
        .map_err(|error| format!("cannot write to {}: {}", directory.display(), error.kind()))?;
    for inner in below.iter().map(|name| directory.join(name)).filter(|inner| inner.is_dir()) {
        let names: Vec<_> =
            fs::read_dir(&inner)?.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect();
        check_writable(&inner, &names.iter().map(String::as_str).collect::<Vec<_>>())?;
    }
    Ok(())
}

/// Says what a start does. `own` is `None` if the node has left the cluster.
fn plan(own: Option<&Member>, members: &[Member]) -> String {
    let voters = members.iter().filter(|member| member.is_voter).count();
    let waits = format!(
        "A start waits until rqlite is stopped on all nodes, and {} of the {voters} voters run this program.",
        voters / 2 + 1
    );
    match (own, members) {
        (None, _) => {
            format!("{waits} This node has left the cluster; it then joins again, and gets the data from them.")
        }
        (Some(_), [_]) => "A start takes over this data at once.".into(),
        (Some(own), _) if own.is_voter => {
            format!(
                "{waits} All nodes then get the data of the voter with the most recent log; among equal ones, of the last leader."
            )
        }
        _ => format!("{waits} This read replica then gets the data from them."),
    }
}

pub fn undo(path: &Path) -> ExitCode {
    run(async |world| {
        // This isn't an error, because a script that runs on all nodes also reaches nodes whose takeover hadn't begun.
        if matches!(files::owner(&*world.disk, path), Ok(Owner::Rqlite)) {
            drop(files::lock(&*world.disk, path)?);
            print(&format!("{} is rqlite's already.", path.display()));
            return Ok(());
        }
        let moved = files::undo(&*world.disk, path)?;
        print(&format!("rqlite can start in {} again, with its data from before the takeover.", path.display()));
        if let Some(moved) = moved {
            print(&format!(
                "What was written since then is only in {}, which is a data directory of rqlited.",
                moved.display()
            ));
        }
        print("In a cluster, do the same on all nodes before you start rqlite on any.");
        Ok(())
    })
}
