//! PostgreSQL, to compare with. Debian's package `postgresql` has all that is needed.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use harness::node::free_address;

use super::server::TIME;

/// The user as which PostgreSQL runs if this process runs as root, which PostgreSQL refuses.
const USER: &str = "postgres";

/// A running PostgreSQL server with its default settings, so each transaction is synced. It stops when it is dropped.
pub struct Postgres {
    programs: PathBuf,
    directory: PathBuf,
    port: String,
}

impl Postgres {
    /// Starts a server. Returns `None` if PostgreSQL isn't installed.
    pub fn start(directory: &Path) -> Option<Self> {
        let versions = fs::read_dir("/usr/lib/postgresql").ok()?;
        let programs = versions.map(|version| version.unwrap().path().join("bin")).max()?;
        let address = free_address();
        let (_, port) = address.split_once(':').unwrap();
        let postgres = Self { programs, directory: directory.join("data"), port: port.into() };
        fs::create_dir_all(directory).unwrap();
        if is_root() {
            run(Command::new("chown").arg(USER).arg(directory));
        }
        run(postgres.command("initdb").args(["--auth=trust", "--username=postgres", "-D"]).arg(&postgres.directory));
        let options = format!("-p {port} -k {} -c listen_addresses=127.0.0.1", directory.display());
        // Without a log file, the server would keep the pipe open to which `pg_ctl` writes.
        let log = directory.join("log");
        let mut start = postgres.command("pg_ctl");
        run(start.arg("-D").arg(&postgres.directory).arg("-l").arg(log).args(["-w", "-o", &options, "start"]));
        Some(postgres)
    }

    pub fn execute(&self, sql: &str) {
        run(self.client("psql").args(["-c", sql, "postgres"]));
    }

    /// Returns how often in a second pgbench runs `script`, with prepared statements. It tries again after a conflict.
    pub fn rate(&self, connections: usize, script: &str) -> f64 {
        let file = self.directory.with_file_name("script.sql");
        fs::write(&file, script).unwrap();
        let (connections, seconds) = (connections.to_string(), TIME.as_secs().to_string());
        let mut pgbench = self.client("pgbench");
        pgbench.args(["-n", "-M", "prepared", "--max-tries=0", "-c", &connections, "-T", &seconds, "-f"]).arg(file);
        let output = run(pgbench.arg("postgres"));
        let rate = output.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok());
        rate.unwrap_or_else(|| panic!("pgbench: {output}"))
    }

    fn client(&self, name: &str) -> Command {
        let mut command = self.command(name);
        command.args(["-h", "127.0.0.1", "-p", &self.port, "-U", "postgres"]);
        command
    }

    fn command(&self, name: &str) -> Command {
        let program = self.programs.join(name);
        if !is_root() {
            return Command::new(program);
        }
        let mut command = Command::new("setpriv");
        command.arg(format!("--reuid={USER}")).arg(format!("--regid={USER}")).arg("--clear-groups").arg(program);
        command
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        run(self.command("pg_ctl").arg("-D").arg(&self.directory).args(["-m", "immediate", "stop"]));
    }
}

fn is_root() -> bool {
    fs::metadata("/proc/self").unwrap().uid() == 0
}

/// Runs a command to its end, and returns what it has printed.
fn run(command: &mut Command) -> String {
    let output = command.stdin(Stdio::null()).stderr(Stdio::inherit()).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{command:?}: {text}");
    text
}
