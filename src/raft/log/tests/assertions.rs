//! Tests that the log panics if a caller would make it lose entries or mix them up.

use super::*;
use crate::types::Vote;

/// Runs `misuse` on a log with the entries 0 to 9 of term 2, which are committed up to 5 and in a checkpoint up to 3.
fn with_log(misuse: impl AsyncFnOnce(&mut Log)) {
    run(async {
        let fixture = Fixture::new();
        let mut log = fixture.opened();
        log.save_vote(&Vote::new(2, "a".into())).await.unwrap();
        append(&mut log, entries(2, 0..=9)).await;
        log.save_committed(Some(log_id(2, 5))).await.unwrap();
        log.allow_purge(Some(log_id(2, 3)));
        misuse(&mut log).await;
    });
}

#[test]
fn the_limits_themselves_are_allowed() {
    with_log(async |log| {
        log.save_vote(&Vote::new_committed(2, "b".into())).await.unwrap();
        log.truncate_after(Some(log_id(2, 5))).await.unwrap();
        log.purge_durably(log_id(2, 3)).await.unwrap();
        assert_eq!(all(log).await, entries(2, 4..=5));
    });
}

#[test]
#[should_panic(expected = "hole in the log")]
fn a_hole_is_a_bug() {
    with_log(async |log| append(log, entries(2, 11..=11)).await);
}

#[test]
#[should_panic(expected = "lower term")]
fn a_term_never_falls() {
    with_log(async |log| append(log, entries(1, 10..=10)).await);
}

#[test]
#[should_panic(expected = "committed entry 5")]
fn a_committed_entry_is_never_truncated() {
    with_log(async |log| log.truncate_after(Some(log_id(2, 4))).await.unwrap());
}

#[test]
#[should_panic(expected = "beyond the last checkpoint")]
fn only_what_a_checkpoint_covers_is_purged() {
    with_log(async |log| log.purge_durably(log_id(2, 4)).await.unwrap());
}

#[test]
#[should_panic(expected = "go back to term 1")]
fn a_vote_never_goes_back() {
    with_log(async |log| log.save_vote(&Vote::new_committed(1, "a".into())).await.unwrap());
}

#[test]
#[should_panic(expected = "vote twice in term 2")]
fn a_node_votes_once_in_a_term() {
    with_log(async |log| log.save_vote(&Vote::new(2, "b".into())).await.unwrap());
}
