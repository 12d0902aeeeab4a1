//! Containers without a container engine: processes with their own host name, address, files and network interface.
//!
//! They are made of Linux namespaces, which root can always create, and other users on most systems.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use harness::programs::{self, program};
use harness::wait::WAIT_TIMEOUT;
use serde_json::Value;
use tempfile::TempDir;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/containers");

/// A network for containers, with a DNS server.
pub struct Network {
    process: Child,
    directory: TempDir,
}

/// What a container engine knows about a container.
#[derive(Clone)]
pub struct Container {
    pub name: String,
    /// The last number of the address.
    pub host: u8,
    /// The lines of `/etc/hosts` and `/etc/resolv.conf`.
    pub hosts: String,
    pub resolver: String,
    pub environment: Vec<(String, String)>,
    pub command: Vec<String>,
}

/// A container that runs. It is killed when it goes out of scope.
pub struct Running {
    process: Child,
    root: PathBuf,
}

impl Network {
    pub fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut make = program("unshare");
        if !is_root() {
            make.args(["--user", "--map-root-user"]);
        }
        let names = directory.path().join("names");
        let log = directory.path().join("log");
        fs::write(&names, "{}").unwrap();
        make.args(["--net", &format!("{SCRIPTS}/network.sh")]).arg(names);
        let said = File::create(&log).unwrap();
        make.stdin(Stdio::null()).stdout(said.try_clone().unwrap()).stderr(said);
        let mut network = Self { process: make.spawn().unwrap(), directory };
        wait("the network", || {
            let said = fs::read_to_string(&log).unwrap();
            let ended = network.process.try_wait().unwrap();
            assert!(
                ended.is_none(),
                "this test needs namespaces of Linux; run it as root, or allow them to users: {said}"
            );
            said.contains("ready")
        });
        network
    }

    /// Sets the names that the DNS server knows, with their addresses or targets.
    pub fn set_names(&self, names: &Value) {
        let new = self.directory.path().join("new");
        fs::write(&new, names.to_string()).unwrap();
        fs::rename(new, self.directory.path().join("names")).unwrap();
    }

    /// Returns the address of a container.
    pub fn address(host: u8) -> String {
        format!("10.88.0.{host}")
    }

    /// Returns the root directory of the container with this name. At first it has the files of our image. It is kept
    /// when the container ends.
    pub fn files(&self, name: &str) -> PathBuf {
        let root = self.directory.path().join(name);
        if !root.exists() {
            for directory in ["bin", "etc", "tmp", "rqlite/file", "opt/extensions"] {
                fs::create_dir_all(root.join(directory)).unwrap();
            }
            symlink("/usr/bin/sh", root.join("bin/sh")).unwrap();
            for name in ["rqlite", "rqlited"] {
                symlink(format!("/programs/{name}"), root.join("bin").join(name)).unwrap();
            }
            let entrypoint = root.join("bin/docker-entrypoint.sh");
            fs::copy(concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/entrypoint.sh"), &entrypoint).unwrap();
            fs::set_permissions(entrypoint, fs::Permissions::from_mode(0o755)).unwrap();
        }
        root
    }

    pub fn run(&self, container: &Container) -> Running {
        let root = self.files(&container.name);
        fs::write(root.join("etc/hosts"), &container.hosts).unwrap();
        fs::write(root.join("etc/resolv.conf"), &container.resolver).unwrap();
        fs::write(root.join("etc/nsswitch.conf"), "hosts: files dns\n").unwrap();

        let mut command = self.enter(&self.process, &[]);
        command.args(["unshare", "--net", "--uts", "--mount", &format!("{SCRIPTS}/run.sh")]);
        command.args([&self.process.id().to_string(), &Self::address(container.host), &container.name]);
        command.arg(&root).arg(programs::rqlited().parent().unwrap());
        // The container lacks the file that this machine's variable may name.
        command.env_remove("AWS_CA_BUNDLE");
        command.args(&container.command).envs(container.environment.iter().cloned());
        let log = File::options().create(true).append(true).open(root.join("log")).unwrap();
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        Running { process: command.spawn().unwrap(), root }
    }

    /// Sends a request from another machine of the network. Returns the status (0 if there is no answer) and the body.
    pub fn curl(&self, arguments: &[&str]) -> (u16, String) {
        let mut command = self.enter(&self.process, &["--net"]);
        let output = command.args(["curl", "-s", "-m", "10", "-w", "\n%{http_code}"]).args(arguments).output().unwrap();
        let output = String::from_utf8(output.stdout).unwrap();
        let (body, status) = output.rsplit_once('\n').expect("curl prints the status");
        (status.parse().unwrap(), body.into())
    }

    /// Runs a program in a container, and returns whether it succeeds, and what it prints.
    pub fn exec(&self, container: &Running, command: &[&str]) -> (bool, String) {
        let mut entered = self.enter(&container.process, &["--net", "--uts", "--mount", "--root", "--wd"]);
        let output = entered.args(command).env("PATH", "/bin:/usr/bin").output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
    }

    /// Waits until the container answers this path with 200.
    #[track_caller]
    pub fn wait_until_ready(&self, container: &mut Running, host: u8, path: &str) {
        let url = format!("http://{}:4001{path}", Self::address(host));
        wait(&url, || {
            let ended = container.process.try_wait().unwrap();
            assert!(ended.is_none(), "{url}: the container ended\n{}", container.log());
            self.curl(&[&url]).0 == 200
        });
    }

    /// A command in the namespaces of a process of this network.
    fn enter(&self, process: &Child, namespaces: &[&str]) -> Command {
        let mut command = program("nsenter");
        command.args(["--target", &process.id().to_string()]);
        if !is_root() {
            command.args(["--user", "--preserve-credentials"]);
        }
        command.args(namespaces);
        command
    }
}

impl Running {
    pub fn log(&self) -> String {
        fs::read_to_string(self.root.join("log")).unwrap()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        end(&mut self.process);
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        end(&mut self.process);
    }
}

fn end(process: &mut Child) {
    // It may have ended by itself.
    let _ = process.kill();
    let _ = process.wait();
}

fn is_root() -> bool {
    fs::metadata("/proc/self").unwrap().uid() == 0
}

#[track_caller]
fn wait(what: &str, mut is_so: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is_so() {
        assert!(started.elapsed() < WAIT_TIMEOUT, "waited too long for {what}");
        thread::sleep(Duration::from_millis(50));
    }
}
