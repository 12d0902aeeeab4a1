//! Records which fault has hit which node, and for how long. A check is excused only by such a record, or by one in the
//! object store's ledger.

use std::ops::Range;
use std::time::Duration;

/// A state of a node in which it can't keep some of its promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// Its wall clock has jumped away from the true time.
    WrongClock,
    /// Its disk is small, or is a [`Trouble::FilledDisk`], or has refused a write of the present process for lack of
    /// space.
    FullDisk,
    /// Another program has taken most of the free space on its disk.
    FilledDisk,
    /// Its disk has failed an operation of the present process, or has [`Trouble::WrongBytes`].
    BadDisk,
    /// Its disk has silently corrupted a file. The node may copy such bytes, so this lasts until it has restarted with
    /// another database.
    WrongBytes,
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
    /// Records whether the `node` `has` this `trouble` from `now` on.
    pub fn set(&mut self, trouble: Trouble, node: &str, has: bool, now: Duration) {
        let lasts = |fault: &Fault| fault.trouble == trouble && fault.during.end == Duration::MAX && fault.node == node;
        match (self.0.iter().rposition(lasts), has) {
            (None, true) => self.0.push(Fault { trouble, node: node.into(), during: now..Duration::MAX }),
            (Some(at), false) => self.0[at].during.end = now,
            _ => {}
        }
    }

    /// Whether the `node` had this `trouble` at some time in the `interval`, including both of its ends.
    pub fn had(&self, trouble: Trouble, node: &str, interval: Range<Duration>) -> bool {
        self.nodes_with(trouble, interval).any(|troubled| troubled == node)
    }

    /// Returns the node of each fault with this `trouble` that touches the `interval`.
    pub fn nodes_with(&self, trouble: Trouble, interval: Range<Duration>) -> impl Iterator<Item = &str> {
        let touches = move |fault: &&Fault| {
            fault.trouble == trouble && fault.during.start <= interval.end && interval.start <= fault.during.end
        };
        self.0.iter().filter(touches).map(|fault| fault.node.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_concerns_one_node_for_a_while() {
        let at = Duration::from_secs;
        let mut faults = NodeFaults::default();
        for (second, has) in [(1, false), (2, true), (3, true), (4, false), (8, true)] {
            faults.set(Trouble::FullDisk, "n1", has, at(second));
        }
        let had = |from, to| faults.had(Trouble::FullDisk, "n1", at(from)..at(to));
        assert_eq!([had(0, 1), had(1, 2), had(4, 5), had(5, 7), had(99, 99)], [false, true, true, false, true]);
        assert!(!faults.had(Trouble::FullDisk, "n2", at(0)..at(9)));
        assert!(!faults.had(Trouble::BadDisk, "n1", at(0)..at(9)));
    }
}
