//! The same index always has the same state, also when its entry is applied again after a restart.
//!
//! Source: `docs/design/hazards.md#h1`, `#h3`, `#h8`, `#h11`.

use crate::checks::operations::{DatabaseState, Index};

/// Checks that the state after the entry at `index` equals the state `before`, which is known if any node has applied
/// the entry earlier.
pub fn check(index: Index, before: Option<DatabaseState>, now: DatabaseState) -> Result<(), String> {
    match before {
        Some(before) if before != now => Err(format!(
            "replay: index {index} gave {:016x} {:?}, and now {:016x} {:?}",
            before.content.hash, before.mark, now.content.hash, now.mark
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use crate::checks::invariants::tests::{applied, state, two_writes};

    #[test]
    fn a_replay_that_differs_is_found() {
        let (mut history, [first, second]) = two_writes();
        applied(&mut history, 7, &[first]);
        assert_eq!(history.violation(), None);
        let mut different = state(&[first, second]);
        different.content.hash += 1;
        history.apply("n1", 8, &[], different);
        assert!(history.violation().unwrap().starts_with("replay: index 8"));
    }
}
