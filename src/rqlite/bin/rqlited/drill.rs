//! `-drill`: rehearses a recovery of the database from the object store of the automatic backups, and writes the
//! report.

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use rqlite::node::drill;
use rqlite::node::drill::report::{Check, Report};

use super::recovery;

/// File mode of the report. It is readable for all, because monitoring runs as another user.
const READABLE: u32 = 0o644;

pub fn run(config: &Path, reports: &[PathBuf], extensions: &[PathBuf]) -> ExitCode {
    // The directory has to outlive the runtime, in which tasks of the drill's nodes may still write to it.
    let mut directory = None;
    recovery::run(async |world| {
        let directory = directory.insert(tempfile::tempdir()?);
        recovery::prepare_sqlite(world, extensions, directory.path())?;
        let on_check = &mut |check: &Check| recovery::print(&check.to_string());
        let drilling = drill::run(world, config, directory.path(), on_check);
        let report = recovery::work_in(directory, drilling).await?;
        recovery::print(&report.summary());
        for file in reports {
            write(&report, file).map_err(|error| recovery::cannot_write(file, &error))?;
        }
        if report.is_ok() { Ok(()) } else { Err("the drill has failed".into()) }
    })
}

/// Writes the report to a file atomically, so that readers never see a partial report.
fn write(report: &Report, file: &Path) -> std::io::Result<()> {
    let text = if file.extension().is_some_and(|ending| ending == "prom") {
        report.metrics()
    } else {
        format!("{:#}\n", report.json())
    };
    let mut written = tempfile::NamedTempFile::new_in(file.parent().unwrap_or(Path::new("/")))?;
    written.write_all(text.as_bytes())?;
    fs::set_permissions(written.path(), Permissions::from_mode(READABLE))?;
    written.persist(file)?;
    Ok(())
}
