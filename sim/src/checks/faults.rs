//! Records which fault has hit which node, and for how long. A check is excused only by such a record, or by one in the
//! object store's ledger.

use std::ops::Range;
use std::time::Duration;

/// A state of a node in which it can't keep some of its promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// Its wall clock has jumped away from the true time.
    WrongClock,
    /// Its disk has refused a write for lack of space.
    FullDisk,
    /// Its disk has failed an operation, or returns wrong bytes.
    BadDisk,
}

#[derive(Clone, Debug)]
struct Fault {
    trouble: Trouble,
    node: String,
    /// In the time since the start of the run. It ends at [`Duration::MAX`] while the fault lasts.
    during: Range<Duration>,
}

/// The faults of a cluster's nodes.
#[derive(Clone, Debug, Default)]
pub struct NodeFaults(Vec<Fault>);

impl NodeFaults {
    /// Records that the `node` has this `trouble` from `now` on.
    pub fn begin(&mut self, trouble: Trouble, node: &str, now: Duration) {
        self.0.push(Fault { trouble, node: node.into(), during: now..Duration::MAX });
    }

    /// Records that the `node` no longer has this `trouble`.
    pub fn end(&mut self, trouble: Trouble, node: &str, now: Duration) {
        for fault in self.0.iter_mut().filter(|fault| fault.trouble == trouble && fault.node == node) {
            fault.during.end = fault.during.end.min(now);
        }
    }

    /// Whether the `node` had this `trouble` at some time in the `interval`, including both of its ends.
    pub fn had(&self, trouble: Trouble, node: &str, interval: Range<Duration>) -> bool {
        self.0.iter().any(|fault| {
            let Range { start, end } = fault.during;
            fault.trouble == trouble && fault.node == node && start <= interval.end && interval.start <= end
        })
    }
}
