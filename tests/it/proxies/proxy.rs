//! nginx or HAProxy as a process.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::{env, fs, thread};

use harness::node::free_address;
use harness::wait::eventually;
use tempfile::TempDir;

const GUIDE: &str = include_str!("../../../docs/guide/proxies.md");

const PLAIN_NGINX: &str = "server { listen 4001; location / { proxy_pass http://10.0.0.1:4001; } }";

/// What a system's `nginx.conf` has around the guide's settings. It keeps nginx in one process, and in its own
/// directory.
const NGINX_CONF: &str = "daemon off; master_process off; pid nginx.pid; events {}
    http {
        access_log off;
        client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
        SETTINGS
    }";

#[derive(Clone, Copy, PartialEq)]
pub enum Settings {
    /// Nothing but `proxy_pass`.
    PlainNginx,
    /// As in the guide.
    Nginx,
    /// As in the guide.
    Haproxy,
}

/// A running proxy. It is killed when it goes out of scope.
pub struct Proxy {
    pub address: String,
    process: Child,
    directory: TempDir,
}

impl Settings {
    /// Returns the path of the proxy's program.
    pub fn program(self) -> PathBuf {
        let name = self.name();
        let path = env::var_os("PATH").unwrap_or_default();
        let directories = [self.unpacked().join("usr/sbin")].into_iter().chain(env::split_paths(&path));
        let found = directories.map(|directory| directory.join(name)).find(|program| program.is_file());
        found.unwrap_or_else(|| panic!("{name} is missing: `cargo xtask servers` installs it"))
    }

    fn name(self) -> &'static str {
        if self == Self::Haproxy { "haproxy" } else { "nginx" }
    }

    /// Returns the directory into which `cargo xtask servers` unpacks Debian's packages.
    fn unpacked(self) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("target").join(self.name())
    }

    fn text(self) -> String {
        let (_, rest) = GUIDE.split_once(&format!("```{}\n", self.name())).expect("the guide has the settings");
        let (block, _) = rest.split_once("```").expect("the block ends");
        match self {
            Self::PlainNginx => NGINX_CONF.replace("SETTINGS", PLAIN_NGINX),
            Self::Nginx => NGINX_CONF.replace("SETTINGS", block),
            Self::Haproxy => block.into(),
        }
    }
}

impl Proxy {
    /// Starts `program` in front of the nodes at these addresses, and waits until it listens.
    pub fn start(program: &Path, settings: Settings, nodes: [&String; 3]) -> Self {
        let address = free_address();
        let directory = tempfile::tempdir().unwrap();
        let mut text = settings.text();
        for (number, node) in (1..).zip(nodes) {
            text = text.replace(&format!("10.0.0.{number}:4001"), node);
        }
        let text = text.replace("listen 4001", &format!("listen {address}")).replace(" :4001", &format!(" {address}"));
        assert!(
            !text.contains(":4001") && !text.contains(" 4001") && !text.contains("10.0.0."),
            "an address of the guide is left:\n{text}"
        );
        let file = directory.path().join("settings");
        fs::write(&file, text).unwrap();

        let mut command = Command::new(program);
        if settings == Settings::Haproxy {
            let libraries = settings.unpacked().join(format!("usr/lib/{}-linux-gnu", env::consts::ARCH));
            command.env("LD_LIBRARY_PATH", libraries).args(["-db", "-f"]).arg(file);
        } else {
            command.args(["-e", "stderr", "-p"]).arg(directory.path()).arg("-c").arg(file);
        }
        command.stderr(fs::File::create(directory.path().join("log")).unwrap());
        let proxy = Self { address, process: command.spawn().unwrap(), directory };
        eventually("the proxy listens", || TcpStream::connect(&proxy.address).is_ok());
        proxy
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        if thread::panicking() {
            eprintln!(
                "the proxy's log:\n{}",
                fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
            );
        }
    }
}
