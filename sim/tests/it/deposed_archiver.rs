//! Rounds of the log archive that go on after their leader was deposed.

use std::sync::Arc;
use std::time::Duration;

use bucket::Outcome;
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::sleep;

use crate::script::{self, BACKUP, NAME, Scene, hand_over};

/// How far the script has come. Each step names what the object store waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    /// The first leader reads its base backup back. That fails, so the leader doesn't commit the timeline's name.
    ReadBack,
    /// In its next round, the leader finds that base backup, and lists its segments. That request hangs.
    Listing,
    /// Another leader begins a timeline of its own, because it can't read the first base backup.
    OtherTimeline,
    Nothing,
}

/// A round is held up by the object store, and continues when its node leads for the second time. What the round has read
/// in the first term is outdated by then.
#[test]
fn a_round_from_an_earlier_term_does_not_replace_the_timeline_of_a_later_leader() {
    script::with_store("0..1", async |scene: Scene| {
        let next = Arc::new(Mutex::new(Next::ReadBack));
        let shared = next.clone();
        let mut first_root = String::new();
        scene.decide(move |what, key| {
            let mut next = shared.lock();
            Some(match (*next, what) {
                // After a full backup, the leader would list the segments too, in order to write the first manifest.
                (Next::ReadBack | Next::Listing, "PutObject") if key == NAME => Outcome::Refused(400),
                (Next::ReadBack, "GetObject") if key.ends_with(".root.gz") => {
                    first_root = key.into();
                    *next = Next::Listing;
                    Outcome::Stale
                }
                (Next::Listing, "ListObjectsV2") if key.ends_with("/log/") => {
                    *next = Next::OtherTimeline;
                    Outcome::Never
                }
                (Next::OtherTimeline, "GetObject") if key == first_root => Outcome::Stale,
                _ => Outcome::Done,
            })
        });
        let settings = scene.settings(true, NAME, &json!({"interval": "1h", "history": {"every": "1s"}}));
        let mut nodes = scene.start_three(&settings, BACKUP).await;
        nodes[0].write().await;
        let leader = nodes.iter().position(script::Node::leads).expect("there is a leader");
        nodes.rotate_left(leader);
        let [mut first, mut second, _third] = nodes;
        first.wait_for("the listing", async |_| (*next.lock() == Next::OtherTimeline).then_some(())).await;

        first.write().await;
        hand_over(&mut first.client, second.name()).await;
        let before = second.wait_for_archive().await;
        *next.lock() = Next::Nothing;
        hand_over(&mut second.client, first.name()).await;
        // The request times out, and its repetition succeeds.
        sleep(Duration::from_secs(60)).await;
        first.write().await;
        let after = first.wait_for_archive().await;

        assert_eq!(timeline(&after), timeline(&before));
    });
}

/// With a slow state machine, a round goes on for a while after a quorum has last confirmed its leader. By then, that
/// node may have applied entries of its successor.
#[test]
fn a_slow_leader_that_is_deposed_does_not_end_the_timeline() {
    script::with_store("0..1", async |scene: Scene| {
        const JOB: Duration = Duration::from_millis(500);
        // After a stale answer, the leader reads the record again, and has a quorum confirm it before it writes.
        let is_stale = Arc::new(Mutex::new(false));
        let shared = is_stale.clone();
        scene.decide(move |what, key| {
            let is_check = what == "HeadObject" && key.ends_with("/lineage.json");
            Some(if is_check && std::mem::take(&mut *shared.lock()) { Outcome::Stale } else { Outcome::Done })
        });
        let settings = scene.settings(true, NAME, &json!({"interval": "1h", "history": {"every": "1s"}}));
        let mut nodes = scene.start_three(&settings, BACKUP).await;
        nodes[0].write().await;
        let leader = nodes.iter().position(script::Node::leads).expect("there is a leader");
        nodes.rotate_left(leader);
        let [mut first, mut slow, _third] = nodes;
        let before = first.wait_for_archive().await;
        // Depose the slow leader at each step of the round that archives its first write.
        for jobs in 0..16 {
            hand_over(&mut first.client, slow.name()).await;
            sleep(Duration::from_secs(3)).await;
            slow.write().await;
            *is_stale.lock() = true;
            slow.slow_down("writer", JOB);
            sleep(jobs * JOB).await;
            slow.post("/leader", json!({"id": first.name()}), Duration::from_secs(30)).await;
            first.write().await;
            // Let the slow node reach the object store before its successor does.
            first.slow_down("writer", 3 * JOB);
            sleep(20 * JOB).await;
            first.speed_up();
            slow.speed_up();
            first.write().await;
            assert_eq!(timeline(&first.wait_for_archive().await), timeline(&before), "after {jobs} jobs");
        }
    });
}

/// Returns the timeline of a recovery point.
fn timeline(point: &str) -> &str {
    point.split('/').next().unwrap()
}
