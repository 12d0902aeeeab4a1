//! What a process uses of the machine, as Linux tells it: see proc(5).

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use crate::node::Node;

impl Node {
    /// The most memory that the process has had, in bytes, since it began or since [`Node::forget_peak_memory`].
    pub fn peak_memory(&self) -> u64 {
        self.memory("VmHWM:")
    }

    pub fn forget_peak_memory(&self) {
        // 5 sets the peak to what the process has now.
        fs::write(format!("/proc/{}/clear_refs", self.process_id()), "5").unwrap();
    }

    /// Returns a number of bytes from the status of the process, such as `VmRSS:`.
    pub fn memory(&self, key: &str) -> u64 {
        memory(self.process_id(), key).expect("Linux gives this value")
    }

    /// How long processors have worked for this run of the node.
    pub fn processor_time(&self) -> Duration {
        name_and_time(&fs::read_to_string(format!("/proc/{}/stat", self.process_id())).unwrap()).1
    }

    /// The same for its threads, by their names.
    pub fn thread_times(&self) -> BTreeMap<String, Duration> {
        let mut threads = BTreeMap::new();
        for stat in self.of_threads("stat") {
            let (name, time) = name_and_time(&stat);
            *threads.entry(name.to_owned()).or_default() += time;
        }
        threads
    }

    /// How often its threads were switched to or from.
    pub fn switches(&self) -> u64 {
        let count = |line: &str| line.split_once("ctxt_switches:")?.1.trim().parse::<u64>().ok();
        self.of_threads("status").iter().flat_map(|status| status.lines()).filter_map(count).sum()
    }

    /// Whether all its threads wait for an event. A thread that waits for a processor or for the disk isn't asleep.
    pub fn is_asleep(&self) -> bool {
        self.of_threads("stat").iter().all(|stat| stat.rsplit_once(") ").unwrap().1.starts_with('S'))
    }

    /// Reads this file of each thread.
    fn of_threads(&self, file: &str) -> Vec<String> {
        let threads = fs::read_dir(format!("/proc/{}/task", self.process_id())).unwrap();
        // A thread may end in between.
        threads.filter_map(|thread| fs::read_to_string(thread.unwrap().path().join(file)).ok()).collect()
    }
}

/// Does the same as [`Node::memory`] for any process. Returns `None` if that has ended.
pub fn memory(process_id: u32, key: &str) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{process_id}/status")).ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix(key))?;
    Some(value.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10)
}

/// Returns the name and the processor time of a process or thread: fields 2, 14 and 15.
fn name_and_time(stat: &str) -> (&str, Duration) {
    // The name may contain spaces and parentheses.
    let (start, fields) = stat.rsplit_once(')').unwrap();
    // In hundredths of a second.
    let ticks: u64 = fields.split_whitespace().skip(11).take(2).map(|field| field.parse::<u64>().unwrap()).sum();
    (start.split_once('(').unwrap().1, Duration::from_millis(10 * ticks))
}
