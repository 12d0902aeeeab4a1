//! When all faults are healed, every node reaches the same index. [`super::replay`] checks that the same index means
//! the same state.

use std::collections::BTreeMap;

use crate::checks::operations::Index;

/// Compares the applied indexes of all nodes, a long time after all faults were healed.
pub fn check(applied: &BTreeMap<String, Option<Index>>) -> Result<(), String> {
    let highest = applied.values().max().copied().flatten();
    match applied.iter().find(|(_, index)| **index != highest || index.is_none()) {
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
            indexes.iter().enumerate().map(|(n, index)| (format!("n{n}"), *index)).collect::<BTreeMap<_, _>>()
        };
        assert!(check(&nodes(&[Some(7), Some(7)])).is_ok());
        assert!(check(&nodes(&[Some(7), Some(6)])).is_err());
        assert!(check(&nodes(&[Some(7), None])).is_err());
        assert!(check(&nodes(&[None])).is_err());
    }
}
