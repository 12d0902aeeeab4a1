//! What a node uses during one step, as Linux reports it in `/proc`.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::Context;
use harness::node::Node;

use super::line;
use crate::measure::timed;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

pub struct Cost {
    pub took: Duration,
    pub processor_time: Duration,
    /// Includes reads from the operating system's cache.
    pub read_bytes: u64,
    pub written_bytes: u64,
    /// The largest sample of the disk space.
    pub disk_bytes: u64,
    /// The peak of the resident memory.
    pub memory_bytes: u64,
}

impl Cost {
    /// Measures `node` while `work` runs.
    pub fn of<R>(node: &Node, work: impl FnOnce() -> anyhow::Result<R>) -> anyhow::Result<Self> {
        node.forget_peak_memory();
        let processor_time = node.processor_time();
        let read = io_counter(node, "rchar: ")?;
        let written = io_counter(node, "write_bytes: ")?;
        let (took, disk_bytes) = thread::scope(|scope| {
            let (working, ended) = mpsc::channel::<()>();
            let sampler = scope.spawn(move || {
                let mut peak = 0;
                while ended.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    peak = peak.max(disk_usage(node));
                }
                peak.max(disk_usage(node))
            });
            let took = timed(work);
            drop(working);
            (took, sampler.join().expect("the sampler doesn't panic"))
        });
        Ok(Self {
            took: took?,
            processor_time: node.processor_time() - processor_time,
            read_bytes: io_counter(node, "rchar: ")? - read,
            written_bytes: io_counter(node, "write_bytes: ")? - written,
            disk_bytes,
            memory_bytes: node.peak_memory(),
        })
    }

    pub fn print_time_and_memory(&self) {
        line("time, s", self.took.as_secs_f64(), None);
        line("processor time, s", self.processor_time.as_secs_f64(), None);
        line("peak memory, MiB", (self.memory_bytes >> 20) as f64, None);
    }
}

fn io_counter(node: &Node, key: &str) -> anyhow::Result<u64> {
    let counters = fs::read_to_string(format!("/proc/{}/io", node.process_id()))?;
    Ok(counters.lines().find_map(|line| line.strip_prefix(key)).context("Linux doesn't count I/O")?.parse()?)
}

/// Returns the allocated bytes of the data directory, and of the files that the node has removed but keeps open. A file
/// with several names counts once.
fn disk_usage(node: &Node) -> u64 {
    let named = files(&node.data_dir).into_iter();
    let open = fs::read_dir(format!("/proc/{}/fd", node.process_id())).into_iter().flatten().flatten();
    let removed = open.filter_map(|entry| entry.path().metadata().ok()).filter(|file| file.nlink() == 0);
    let blocks: BTreeMap<_, _> = named.chain(removed).map(|file| ((file.dev(), file.ino()), file.blocks())).collect();
    blocks.values().sum::<u64>() * 512
}

/// Returns the files below `directory`, except for those that are removed meanwhile.
fn files(directory: &Path) -> Vec<Metadata> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { path.metadata().into_iter().collect() }).collect()
}
