//! Runs the same workload with Litestream, which uploads the changed pages every second. Its time-travel queries need
//! an SQLite extension, and aren't measured.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use super::{Column, files, processor_time, run_program, scattered_updates, wait_until_quiet, write_of};

/// Number of seconds that are measured, with one write in each. The figure for a day is extrapolated from them, and
/// doesn't include what Litestream's compactions would add.
const SECONDS: u64 = 20;

struct Replication(Child);

impl Drop for Replication {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// Measures Litestream on the database `source`, which is modified. Returns `None` if Litestream isn't installed.
pub fn measure(directory: &Path, source: &Path, size: u64) -> anyhow::Result<Option<Column>> {
    if Command::new("litestream").arg("version").output().is_err() {
        return Ok(None);
    }
    let write = |sql: &str| run_program(Command::new("sqlite3").args(["-cmd", ".timeout 60000"]).arg(source).arg(sql));
    write("PRAGMA journal_mode=WAL")?;
    let replica = directory.join("litestream");
    let url = format!("file://{}", replica.display());
    let mut command = Command::new("litestream");
    let replication = Replication(
        command.arg("replicate").arg(source).arg(&url).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?,
    );
    let used = || processor_time(&replication.0.id().to_string(), 14);
    // Wait for Litestream's first compaction, which copies the whole database half a minute after the start.
    sleep(Duration::from_secs(35));
    wait_until_quiet(used);
    let mut seen = BTreeSet::<PathBuf>::new();
    let mut added = || {
        let new = files(&replica.join("ltx/0")).into_iter().filter(|file| seen.insert(file.clone()));
        new.filter_map(|file| file.metadata().ok()).map(|file| file.len() as f64 / 1e6).sum::<f64>()
    };
    added();
    let began = used();
    write(&scattered_updates(size))?;
    sleep(Duration::from_secs(2));
    let base = added();
    let base_time = (used() - began).as_secs_f64();
    for second in 0..SECONDS {
        write(&write_of(second, size))?;
        sleep(Duration::from_secs(1));
    }
    let day = added() * 86_400.0 / SECONDS as f64;
    drop(replication);
    let restore = run_program(
        Command::new("litestream").args(["restore", "-o"]).arg(directory.join("restored.sqlite")).arg(&url),
    )?;
    Ok(Some([Some(base), Some(base_time), None, Some(day), None, None, None, None, None, Some(restore.as_secs_f64())]))
}
