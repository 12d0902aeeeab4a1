//! PostgreSQL, to compare with. Debian's package `postgresql` has all that is needed.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use harness::node::free_address;

/// The user that runs PostgreSQL if this process runs as root. PostgreSQL refuses to run as root.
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
        let postgres = Self::prepare(programs, directory);
        run(postgres.command("initdb").args(["--auth=trust", "--username=postgres", "-D"]).arg(&postgres.directory));
        postgres.launch("");
        Some(postgres)
    }

    /// Starts a standby server, which replicates this server through `address`.
    pub fn start_standby(&self, directory: &Path, address: &str) -> Self {
        let standby = Self::prepare(self.programs.clone(), directory);
        run(self.client("pg_basebackup").args(["--checkpoint=fast", "-D"]).arg(&standby.directory));
        run(standby.as_owner("touch").arg(standby.directory.join("standby.signal")));
        standby.launch(&format!("-c primary_conninfo=postgresql://postgres@{address}"));
        standby
    }

    fn prepare(programs: PathBuf, directory: &Path) -> Self {
        fs::create_dir_all(directory).unwrap();
        if is_root() {
            run(Command::new("chown").arg(USER).arg(directory));
        }
        let address = free_address();
        let (_, port) = address.split_once(':').unwrap();
        Self { programs, directory: directory.join("data"), port: port.into() }
    }

    fn launch(&self, more_options: &str) {
        let options =
            format!("-p {} -c unix_socket_directories= -c listen_addresses=127.0.0.1 {more_options}", self.port);
        // Without a log file, the server would inherit the output pipe of `pg_ctl` and keep it open, so `run` would
        // never return.
        let log = self.directory.with_file_name("log");
        let mut start = self.command("pg_ctl");
        run(start.arg("-D").arg(&self.directory).arg("-l").arg(log).args(["-w", "-o", &options, "start"]));
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns the CPU time of all processes of the server. PostgreSQL has a process for each connection.
    pub fn processor_time(&self) -> Duration {
        let file = fs::read_to_string(self.directory.join("postmaster.pid")).unwrap();
        harness::usage::processor_time_with_children(file.lines().next().unwrap().parse().unwrap())
    }

    pub fn execute(&self, sql: &str) {
        let file = self.directory.with_file_name("statements.sql");
        fs::write(&file, sql).unwrap();
        run(self.client("psql").args(["-v", "ON_ERROR_STOP=1", "-f"]).arg(file).arg("postgres"));
    }

    fn client(&self, name: &str) -> Command {
        let mut command = self.command(name);
        command.args(["-h", "127.0.0.1", "-p", &self.port, "-U", "postgres"]);
        command
    }

    fn command(&self, name: &str) -> Command {
        self.as_owner(self.programs.join(name))
    }

    /// Returns a command that runs as the owner of the server's files.
    fn as_owner(&self, program: impl AsRef<OsStr>) -> Command {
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
