//! Facts about the machine and the process, from the operating system.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags as Flags;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::stat::{Mode, umask};
use tokio_rustls::rustls::pki_types::CertificateDer;

use super::{memory, profile};
use rqlite_base::world::host::{Facts, Host, Interface, Profile, Recording};

pub(crate) struct Machine;

/// Raises the soft limit on open files to the hard limit. The soft limit only protects programs that call `select`,
/// which this one doesn't.
pub fn raise_descriptors() {
    if let Ok((_, most)) = getrlimit(Resource::RLIMIT_NOFILE)
        && let Err(error) = setrlimit(Resource::RLIMIT_NOFILE, most, most)
    {
        tracing::warn!(
            "cannot raise the limit on open files to {most}, so fewer connections and reads are possible: {error}"
        );
    }
}

/// Makes files and directories that this process creates from now on readable for its user only.
pub fn keep_files_private() {
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
}

/// Ends the process at once, without waiting for any of its threads.
pub fn end_now(code: i32) -> ! {
    // SAFETY: the call takes no pointers and doesn't return.
    unsafe { libc::_exit(code) }
}

impl Host for Machine {
    fn descriptors(&self) -> usize {
        getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(limit, _)| usize::try_from(limit).unwrap_or(usize::MAX))
    }

    fn memory(&self) -> u64 {
        memory::limit()
    }

    fn memory_left(&self) -> u64 {
        memory::left()
    }

    fn env(&self, name: &str) -> Option<String> {
        std::env::var(name).ok()
    }

    fn print(&self, text: &[u8]) -> io::Result<()> {
        let mut stdout = io::stdout().lock();
        stdout.write_all(text)?;
        stdout.flush()
    }

    fn report_started(&self) {
        // systemd gives this variable to services with `Type=notify`. Source: sd_notify(3).
        let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return };
        let address = match name.as_encoded_bytes().strip_prefix(b"@") {
            Some(name) => SocketAddr::from_abstract_name(name),
            None => SocketAddr::from_pathname(&name),
        };
        let send = |address| UnixDatagram::unbound()?.send_to_addr(b"READY=1", &address);
        if let Err(error) = address.and_then(send) {
            tracing::warn!("cannot tell the service manager that the node has started: {error}");
        }
    }

    fn authorities(&self) -> Vec<CertificateDer<'static>> {
        let found = rustls_native_certs::load_native_certs();
        for error in &found.errors {
            tracing::warn!(
                "cannot load some of this machine's CA certificates, so automatic backups over HTTPS may fail: {error}"
            );
        }
        found.certs
    }

    fn record(&self, profile: Profile) -> Result<Box<dyn Recording>, String> {
        profile::record(profile)
    }

    fn facts(&self) -> Facts {
        Facts {
            executable: std::env::current_exe().map_or_else(|_| String::new(), |path| path.display().to_string()),
            arguments: std::env::args_os().map(|argument| argument.to_string_lossy().into_owned()).collect(),
            hostname: nix::unistd::gethostname().map_or_else(|_| String::new(), |name| name.to_string_lossy().into()),
            pid: std::process::id(),
            parent_pid: std::os::unix::process::parent_id(),
            page_size: nix::unistd::sysconf(nix::unistd::SysconfVar::PAGE_SIZE).ok().flatten().unwrap_or(0) as usize,
            cpus: std::thread::available_parallelism().map_or(1, usize::from),
            threads: std::fs::read_dir("/proc/self/task").map_or(0, Iterator::count),
            in_kubernetes: std::env::var_os("KUBERNETES_SERVICE_HOST").is_some_and(|host| !host.is_empty()),
            interfaces: interfaces(),
        }
    }
}

/// Returns the network interfaces. `getifaddrs` returns one record per address, and also a record for an interface
/// without an address.
fn interfaces() -> Vec<Interface> {
    let mut interfaces: BTreeMap<String, Interface> = BTreeMap::new();
    for line in getifaddrs().into_iter().flatten() {
        let interface = interfaces.entry(line.interface_name.clone()).or_insert_with(|| Interface {
            name: line.interface_name.clone(),
            flags: flags(line.flags),
            ..Interface::default()
        });
        if let Some(hardware) = line.address.as_ref().and_then(|address| address.as_link_addr()?.addr())
            && hardware != [0; 6]
        {
            interface.hardware_address = hardware.map(|byte| format!("{byte:02x}")).join(":");
        }
        interface.addresses.extend(address(&line));
    }
    interfaces.into_values().collect()
}

fn address(line: &InterfaceAddress) -> Option<String> {
    let ip = |storage: &nix::sys::socket::SockaddrStorage| -> Option<IpAddr> {
        let v4 = storage.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        v4.or_else(|| storage.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
    };
    let bits = match ip(line.netmask.as_ref()?)? {
        IpAddr::V4(mask) => mask.to_bits().count_ones(),
        IpAddr::V6(mask) => mask.to_bits().count_ones(),
    };
    Some(format!("{}/{bits}", ip(line.address.as_ref()?)?))
}

/// Writes flags as Go's `net.Flags.String` does.
fn flags(flags: Flags) -> String {
    let names = [
        (Flags::IFF_UP, "up"),
        (Flags::IFF_BROADCAST, "broadcast"),
        (Flags::IFF_LOOPBACK, "loopback"),
        (Flags::IFF_POINTOPOINT, "pointtopoint"),
        (Flags::IFF_MULTICAST, "multicast"),
        (Flags::IFF_RUNNING, "running"),
    ];
    let set: Vec<_> = names.into_iter().filter(|(flag, _)| flags.contains(*flag)).map(|(_, name)| name).collect();
    if set.is_empty() { "0".into() } else { set.join("|") }
}
