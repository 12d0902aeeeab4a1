//! Facts about the machine and the process for /status, and the process's environment.

use std::io;

use tokio_rustls::rustls::pki_types::CertificateDer;

/// Access to the machine and the process.
pub trait Host: Send + Sync {
    /// Returns the facts as they are now.
    fn facts(&self) -> Facts;
    /// Returns how many files and connections this process may have open at once.
    fn descriptors(&self) -> usize;
    /// Returns how many bytes of memory this process may use.
    fn memory(&self) -> u64 {
        u64::MAX
    }
    /// Returns how many more bytes of memory this process may reserve under its resource limits. Limits of cgroups are
    /// ignored here, because they count only memory that is used, not memory that is reserved.
    fn memory_left(&self) -> u64 {
        u64::MAX
    }
    /// Returns the value of an environment variable.
    fn env(&self, name: &str) -> Option<String>;
    /// Writes to the standard output.
    fn print(&self, text: &[u8]) -> io::Result<()>;
    /// Tells the program that supervises this process, such as systemd, that the start has succeeded.
    fn report_started(&self) {}
    /// Returns the certificates of the authorities that the machine trusts.
    fn authorities(&self) -> Vec<CertificateDer<'static>> {
        Vec::new()
    }
    /// Begins to record a profile of this process. There can be only one of each kind at a time.
    fn record(&self, _profile: Profile) -> Result<Box<dyn Recording>, String> {
        Err("this machine can't record profiles".into())
    }
}

/// What a profile is about.
#[derive(Clone, Copy, Debug)]
pub enum Profile {
    /// Which functions use the processors.
    Cpu,
    /// Which functions allocate memory, and how much of it is still in use.
    Memory,
}

/// A profile that is being recorded, until it is finished or dropped.
pub trait Recording: Send {
    /// Returns the profile, in the format of the program `pprof`. This can take seconds.
    fn finish(self: Box<Self>) -> Result<Vec<u8>, String>;
}

/// What /status shows about the machine and the process.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub executable: String,
    /// The command line, beginning with the program.
    pub arguments: Vec<String>,
    pub hostname: String,
    pub pid: u32,
    pub parent_pid: u32,
    pub page_size: usize,
    pub cpus: usize,
    /// Number of threads of this process.
    pub threads: usize,
    pub in_kubernetes: bool,
    /// Sorted by name.
    pub interfaces: Vec<Interface>,
}

/// A network interface.
#[derive(Clone, Debug, Default)]
pub struct Interface {
    pub name: String,
    /// As Go writes them, such as `up|loopback|running`.
    pub flags: String,
    /// Such as `02:00:00:00:00:01`; empty if there is none.
    pub hardware_address: String,
    /// Such as `127.0.0.1/8`.
    pub addresses: Vec<String>,
}
