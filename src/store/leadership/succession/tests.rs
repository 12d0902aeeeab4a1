use super::*;

/// Each row has what is wrong with the leader and with the voters `a` and `b`, and who leads next.
#[test]
fn a_leader_gives_way_only_to_a_node_that_does_better() {
    for (own, others, want) in [
        ("", ["", ""], None),
        ("slow", ["", ""], None),
        ("late", ["ahead", "ahead"], None),
        // Space.
        ("full", ["slow", "full"], Some("a")),
        ("full", ["full", "full"], None),
        ("full", ["hung", "damaged"], None),
        ("full", ["crawls", "crawls"], None),
        // Disks.
        ("crawls", ["", ""], None),
        ("hung", ["crawls", "full"], Some("a")),
        ("hung late stuck", ["", "full"], Some("a")),
        ("slow late", ["", "slow"], Some("a")),
        ("slow late", ["slow", "slow"], None),
        ("hung late stuck", ["full", "isolated"], None),
        // Connections.
        ("isolated", ["", "isolated"], Some("a")),
        ("isolated", ["isolated", "isolated"], None),
        // Distance.
        ("distant", ["", ""], None),
        ("remote", ["remote", ""], Some("b")),
        ("remote", ["distant", "remote"], Some("a")),
        ("remote", ["remote", "remote"], None),
        ("remote", ["slow", "full"], None),
        ("remote", ["lags", "unmeasured"], None),
        // A long statement, which the others run too, or have finished.
        ("slow late stuck", ["lags", "lags"], None),
        ("late stuck", ["lags", "lags ahead"], None),
        ("late stuck", ["ahead", "lags"], Some("a")),
        // The others keep up, but neither is ahead.
        ("late stuck", ["", ""], None),
        // Damage and upgrades.
        ("damaged", ["full lags", "waiting"], Some("a")),
        ("damaged", ["waiting", "damaged"], Some("a")),
        ("damaged", ["isolated", "damaged"], None),
        ("waiting", ["other-sqlite", "waiting"], Some("a")),
        ("other-sqlite", ["other-sqlite", "waiting"], None),
        ("other-sqlite", ["", "other-sqlite"], Some("a")),
    ] {
        let next = leader(own).shortfall().and_then(|shortfall| choose(others, Some(shortfall)));
        assert_eq!(next.as_deref(), want, "{own:?} with {others:?}");
    }
}

#[test]
fn a_leader_that_has_to_go_takes_the_lesser_evil() {
    let ranking = ["ahead", "", "slow", "lags", "full", "isolated", "other-sqlite", "waiting", "damaged", "hung"];
    for pair in ranking.windows(2) {
        assert_eq!(choose([pair[0], pair[1]], None).as_deref(), Some("a"), "{pair:?}");
        assert_eq!(choose([pair[1], pair[0]], None).as_deref(), Some("b"), "{pair:?}");
    }
}

fn choose([a, b]: [&str; 2], shortfall: Option<Shortfall>) -> Option<String> {
    successor(&[candidate("a", a), candidate("b", b)], shortfall).map(|it| it.id.to_string())
}

fn leader(faults: &str) -> Leader {
    let Candidate { database, has_space, is_connected: is_reachable, disk, sync_time, .. } = candidate("", faults);
    let is_late = faults.contains("late");
    let is_stuck = faults.contains("stuck");
    Leader { database, has_space, is_reachable, is_late, is_stuck, disk, sync_time, round_trip: round_trip(faults) }
}

fn round_trip(faults: &str) -> Duration {
    let known = [("distant", 400), ("remote", 900)].into_iter().find(|it| faults.contains(it.0));
    Duration::from_millis(known.map_or(1, |it| it.1))
}

fn candidate(id: &str, faults: &str) -> Candidate {
    let has = |fault| faults.contains(fault);
    let databases =
        [("damaged", Database::Damaged), ("waiting", Database::Waiting), ("other-sqlite", Database::OtherSqlite)];
    let sync_ms =
        [("hung", 9_000), ("crawls", 1_500), ("slow", 600)].into_iter().find(|it| has(it.0)).map_or(2, |it| it.1);
    let sync_time = Duration::from_millis(sync_ms);
    Candidate {
        id: NodeId::from(id),
        database: databases.into_iter().find(|it| has(it.0)).map_or(Database::Current, |it| it.1),
        is_connected: !has("isolated"),
        has_space: !has("full"),
        keeps_up: !has("lags"),
        is_ahead: has("ahead"),
        disk: Disk::of(sync_time, Duration::from_secs(1)),
        sync_time,
        quorum_call: (!has("unmeasured")).then(|| 2 * round_trip(faults)),
        applied: has("ahead").into(),
    }
}

#[test]
fn raised_timeouts_do_not_make_a_slow_disk_fast() {
    let disk = |sync_ms, timeout_secs| Disk::of(Duration::from_millis(sync_ms), Duration::from_secs(timeout_secs));
    assert_eq!([disk(200, 1), disk(300, 1)], [Disk::Fast, Disk::Slow]);
    assert_eq!([disk(300, 3), disk(700, 3), disk(700, 30)], [Disk::Fast, Disk::Slow, Disk::Slow]);
}
