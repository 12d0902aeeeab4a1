//! When all faults are healed, every node reaches the same index. [`super::replay`] checks that the same index means
//! the same state.

use std::collections::BTreeMap;

use crate::checks::operations::Index;

/// The index that each node has applied. `None`: it doesn't answer.
pub type Applied = BTreeMap<String, Option<Index>>;

/// Checks that every node has `now` applied what any node had applied `earlier`.
pub fn check(earlier: &Applied, now: &Applied) -> Result<(), String> {
    let highest = earlier.values().max().copied().flatten();
    match now.iter().find(|(_, index)| **index < highest || index.is_none()) {
        None => Ok(()),
        Some((node, index)) => {
            Err(format!("convergence: {node} has applied {index:?}, others {highest:?}, after all faults were healed"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_stays_behind_is_found() {
        let nodes = |indexes: &[Option<Index>]| {
            indexes.iter().enumerate().map(|(n, index)| (format!("n{n}"), *index)).collect::<Applied>()
        };
        let passes = |earlier, now| check(&nodes(earlier), &nodes(now)).is_ok();
        assert!(passes(&[Some(7), Some(6)], &[Some(7), Some(7)]));
        assert!(passes(&[Some(7), Some(6)], &[Some(9), Some(8)]));
        assert!(!passes(&[Some(7), Some(6)], &[Some(7), Some(6)]));
        assert!(!passes(&[Some(7), Some(7)], &[Some(7), None]));
        assert!(!passes(&[None], &[None]));
    }
}
