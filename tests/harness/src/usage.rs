//! The memory and CPU time that a process uses, as Linux reports them in `/proc`: see proc(5).

use std::sync::mpsc;
use std::time::Duration;
use std::{fs, mem, thread};

use ureq::Agent;

use crate::node::{Answer, Node, try_post};
use crate::wait::WAIT_TIMEOUT;

/// An idle node uses less CPU time than this within [`WAIT_TIMEOUT`].
const IDLE_TIME_MAX: Duration = Duration::from_secs(1);

impl Node {
    /// Returns the peak resident memory of the process in bytes, since its start or since [`Node::forget_peak_memory`].
    pub fn peak_memory(&self) -> u64 {
        self.memory("VmHWM:")
    }

    pub fn forget_peak_memory(&self) {
        // Writing 5 resets the peak to the current resident size.
        fs::write(format!("/proc/{}/clear_refs", self.process_id()), "5").unwrap();
    }

    /// Returns a number of bytes from the status of the process, such as `VmRSS:`.
    pub fn memory(&self, key: &str) -> u64 {
        memory(self.process_id(), key).expect("Linux gives this value")
    }

    /// Returns the CPU time that the node has used since its last start.
    pub fn processor_time(&self) -> Duration {
        processor_time(self.process_id())
    }

    /// Returns the number of context switches of all the node's threads.
    pub fn switches(&self) -> u64 {
        let count = |line: &str| line.split_once("ctxt_switches:")?.1.trim().parse::<u64>().ok();
        self.of_threads("status").iter().flat_map(|status| status.lines()).filter_map(count).sum()
    }

    /// Whether all its threads wait for an event. A thread that waits for a processor or for the disk isn't asleep.
    pub fn is_asleep(&self) -> bool {
        self.of_threads("stat").iter().all(|stat| stat.rsplit_once(") ").unwrap().1.starts_with('S'))
    }

    /// Like [`Node::post`], for a request that takes much computing. On a busy machine, such a request can take longer
    /// than any fixed time. The limit of [`WAIT_TIMEOUT`] therefore applies to the CPU time that the node uses, and to
    /// the time since the node was last seen computing.
    #[track_caller]
    pub fn post_expensive(&self, path: &str, body: String) -> Answer {
        let agent: Agent = Agent::config_builder().http_status_as_error(false).build().into();
        let url = self.url(path);
        let began = self.processor_time();
        let (sender, answers) = mpsc::channel();
        thread::spawn(move || sender.send(try_post(&agent, &url, body.as_bytes())));
        let mut used = Duration::ZERO;
        loop {
            if let Ok(answer) = answers.recv_timeout(WAIT_TIMEOUT) {
                return answer.unwrap_or_else(|error| panic!("POST {path}: {error}\n{}", self.log()));
            }
            let before = mem::replace(&mut used, self.processor_time() - began);
            assert!(used < WAIT_TIMEOUT, "POST {path} has used {used:?} of CPU time\n{}", self.log());
            assert!(used - before > IDLE_TIME_MAX, "POST {path} hangs\n{}", self.log());
        }
    }

    /// Reads this file of each thread.
    fn of_threads(&self, file: &str) -> Vec<String> {
        let threads = fs::read_dir(format!("/proc/{}/task", self.process_id())).unwrap();
        // A thread may end between the listing and the read.
        threads.filter_map(|thread| fs::read_to_string(thread.unwrap().path().join(file)).ok()).collect()
    }
}

/// Does the same as [`Node::memory`] for any process. Returns `None` if the process has ended.
pub fn memory(process_id: u32, key: &str) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{process_id}/status")).ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix(key))?;
    Some(value.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10)
}

/// Does the same as [`Node::processor_time`] for any process.
pub fn processor_time(process_id: u32) -> Duration {
    let stat = fs::read_to_string(format!("/proc/{process_id}/stat")).unwrap();
    sum_of_times(fields_from(&stat, 14).take(2))
}

/// Returns the processor time of a process and of its children, whether these still run or have ended.
pub fn processor_time_with_children(process_id: u32) -> Duration {
    // `self` and `thread-self` would count the calling process again.
    let processes = fs::read_dir("/proc").unwrap().flatten().filter(|entry| !entry.path().is_symlink());
    let stats = processes.filter_map(|entry| fs::read_to_string(entry.path().join("stat")).ok());
    let id = process_id.to_string();
    let is_in_family = |stat: &String| stat.split(' ').next() == Some(&id) || fields_from(stat, 4).next() == Some(&id);
    stats.filter(is_in_family).map(|stat| sum_of_times(fields_from(&stat, 14).take(4))).sum()
}

/// Returns the fields of a `stat` file from number `first` on. `first` must be at least 3, the field after the name.
fn fields_from(stat: &str, first: usize) -> impl Iterator<Item = &str> {
    // The name may contain spaces and parentheses.
    stat.rsplit_once(')').unwrap_or_default().1.split_whitespace().skip(first - 3)
}

/// Adds up time fields of a `stat` file, which are in hundredths of a second.
fn sum_of_times<'a>(fields: impl Iterator<Item = &'a str>) -> Duration {
    Duration::from_millis(10 * fields.map(|field| field.parse::<u64>().unwrap()).sum::<u64>())
}
