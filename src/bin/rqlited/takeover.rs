//! `-check-takeover` and `-undo-takeover`.

use std::path::Path;
use std::process::ExitCode;

use rqlite::config::Config;
use rqlite::data_dir;
use rqlite::takeover::files::{self, Owner};
use rqlite::takeover::replay::replay;
use rqlite::takeover::survey::Survey;
use rqlite::takeover::{Error, Member};
use rqlite::world::Lane;

use super::recovery::{prepare_sqlite, print, run, work_in};

/// Does everything that a takeover does on this node, but in a temporary directory, and without other nodes.
pub fn check(config: &Config) -> ExitCode {
    run(async |world| {
        let (disk, path) = (&*world.disk, &config.data_dir);
        let source = match (files::owner(disk, path)?, files::kept(disk, path)) {
            (Owner::Rqlite, _) => {
                data_dir::check_beside_rqlite(disk, path)?;
                files::check_extensions(disk, path, !config.extensions.is_empty())?;
                path.clone()
            }
            (Owner::Changing, Some(kept)) => {
                print("A takeover has begun here. The next start goes on with it, and -undo-takeover ends it.");
                kept
            }
            (Owner::TakenOver(_), _) => return Err(format!("{} is taken over already", path.display()).into()),
            _ => return Err(format!("{} is no data directory of rqlite", path.display()).into()),
        };
        let _lock = match files::lock(disk, path) {
            // The directory may be read-only.
            Err(Error::Io { .. }) => None,
            lock => Some(lock?),
        };
        let survey = Survey::read(disk, &source)?;
        let own = survey.member(&config.node_id)?.clone();
        print(&format!("Node {} of rqlite. Its log ends with {}.", own.id, survey.position));
        for Member { id, address, is_voter } in &survey.members {
            print(&format!("  member {id} at {address}, {}", if *is_voter { "voter" } else { "read replica" }));
        }
        let directory = tempfile::tempdir()?;
        prepare_sqlite(world, &config.extensions, directory.path())?;
        let (file, foreign_keys) = (directory.path().join("new.sqlite"), config.foreign_keys);
        let lane = Lane::start(&*world.lanes, "takeover", (world.clone(), survey.clone()));
        let replaying = lane.call(move |(world, survey)| replay(world, survey, foreign_keys, &file));
        let replayed = work_in(&directory, replaying).await??;
        let keys = if foreign_keys { "with" } else { "without" };
        print(&format!("A trial {keys} foreign keys (-fk) has succeeded: {}.", replayed.summary(&survey)));
        survey.warnings.iter().chain(&replayed.warnings).for_each(|warning| print(&format!("Warning: {warning}.")));
        print(&plan(&own, &survey.members));
        print(&format!(
            "It needs about {} MB of free space, and keeps rqlite's files.",
            replayed.bytes.div_ceil(1 << 20) + 64
        ));
        Ok(())
    })
}

fn plan(own: &Member, members: &[Member]) -> String {
    let voters = members.iter().filter(|member| member.is_voter).count();
    let waits = format!(
        "A start waits until rqlite is stopped on all nodes, and {} of the {voters} voters run this program.",
        voters / 2 + 1
    );
    match members {
        [_] => "A start takes over this data at once.".into(),
        _ if own.is_voter => {
            format!("{waits} All nodes then get the data of the voter with the most recent log.")
        }
        _ => format!("{waits} This read replica then gets the data from them."),
    }
}

pub fn undo(path: &Path) -> ExitCode {
    run(async |world| {
        // A script for all nodes also meets those that were still waiting.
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
