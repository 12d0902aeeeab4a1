//! Several clusters back up to one object store, because somebody has copied the settings from one cluster to the next.
//! The newest state of each cluster can be restored at any time, and a restore never returns the state of another
//! cluster. The tests cover these cases:
//!
//! - A cluster, a copy of it for testing, and an unrelated cluster with the same settings run side by side.
//! - All backups of one cluster vanish, or everything in the bucket does.
//! - One cluster is lost, and another cluster continues its backups. Then the lost cluster comes back.
//! - A cluster of three nodes starts from a backup or a recovery point, while its leaders are killed one after the
//!   other.
//! - Somebody starts a node from a copy of another node's disk. Both clusters have the same id, but each gets its own
//!   timeline in the log archive, and both report the conflict until one is promoted.
//!
//! Clocks are a year ahead or behind, requests fail, and some accounts may not read. `SEEDS=0..300` plays that range of
//! seeds, and `SEEDS=7..8` plays only one seed. For a single seed, `TRACE=FILE` writes all its events.

use std::time::Duration;

use bucket::Outcome;
use serde_json::{Value, json};
use sim::clients::http::Client;
use sim::cluster::object_store::BUCKET;
use sim::random::Random;
use tokio::time::sleep;

use crate::script::{self, BACKUP, NAME, Node, SEEDS, Scene};

const YEAR_MS: i64 = 365 * 24 * 3_600_000;

#[test]
fn each_cluster_restores_its_own_newest_state() {
    script::with_store(SEEDS, share_a_store);
}

#[test]
fn a_cluster_begins_with_a_backup_although_its_leaders_are_killed() {
    script::with_store(SEEDS, begin_while_leaders_are_killed);
}

/// The joining node has no `-auto-restore`. If it became the leader, it would accept writes, and the backup would never
/// be loaded.
#[test]
fn a_node_that_joins_has_no_vote_until_the_backup_is_loaded() {
    script::with_store("0..1", async |scene: Scene| {
        let mut first = scene.start_first(&json!({})).await;
        first.write().await;
        first.wait_for_backup().await;
        first.lose().await;
        scene.decide(|what, _| (what == "GetObject").then_some(Outcome::Refused(503)));
        let settings = scene.settings(true, NAME, &json!({}));
        let restoring = scene.start("n1", settings, &["-auto-restore=/backup.json"], 0).await;
        let mut joiner = scene.join("n2", &restoring).await;
        sleep(Duration::from_secs(60)).await;
        assert_eq!(joiner.status("store.leader.node_id").await, "n1");
        assert_eq!(joiner.status("store.raft.voter").await, false);
        scene.decide(|_, _| None);
        joiner.wait_for_rows(&first.rows).await;
        sleep(Duration::from_secs(1)).await;
        assert_eq!(joiner.status("store.raft.voter").await, true);
    });
}

#[test]
fn a_stale_answer_that_there_is_no_heartbeat_gives_a_test_copy_no_backup_prefix() {
    script::with_store("0..1", async |scene: Scene| {
        scene.decide(|_, _| Some(Outcome::Done));
        let mut production = scene.start_first(&json!({})).await;
        production.write().await;
        production.wait_for_backup().await;
        production.pause();
        sleep(Duration::from_secs(1)).await;
        let heartbeat = || scene.objects.get(BUCKET, &format!("{NAME}.owner/sign")).unwrap().metadata;
        let of_production = heartbeat();

        let mut copy =
            scene.start("copy", scene.settings(true, NAME, &json!({})), &["-auto-restore=/backup.json"], 0).await;
        copy.wait_for_rows(&production.rows).await;
        // The store denies the heartbeat until the copy acts on that.
        let mut has_acted = false;
        scene.decide(move |what, key| {
            has_acted |= what == "PutObject" && key.ends_with("/sign");
            let is_stale = what == "HeadObject" && key.ends_with("/sign") && !has_acted;
            Some(if is_stale { Outcome::Refused(404) } else { Outcome::Done })
        });
        copy.flags = BACKUP;
        copy.start().await;
        sleep(Duration::from_secs(60)).await;
        assert_eq!(heartbeat(), of_production);
    });
}

async fn share_a_store(scene: Scene) {
    let seed = scene.seed;
    let may_read = (seed / 2).is_multiple_of(2);
    let wrong_ms = if seed % 3 == 2 { -YEAR_MS } else { YEAR_MS };
    // With a timestamp in its name, each backup is an object of its own.
    let settings = match seed % 2 {
        0 => json!({}),
        _ => json!({"timestamp": true, "latest": true, "keep": 2}),
    };
    let begin = async |name: &str, may_read, wrong_ms| {
        scene.start(name, scene.settings(may_read, NAME, &settings), BACKUP, wrong_ms).await
    };
    let begin_from = async |name: &str, original: &Node, settings: &Value, wrong_ms| {
        let flags = &["-auto-backup=/backup.json", "-auto-restore=/backup.json"];
        let mut cluster = scene.start(name, scene.settings(true, NAME, settings), flags, wrong_ms).await;
        cluster.rows.clone_from(&original.rows);
        cluster.write().await;
        cluster
    };
    let choosing = |own_prefix: &str| {
        let mut settings = settings.clone();
        settings["cluster"] = json!(own_prefix.rsplit('.').next());
        settings
    };
    let check = async |cluster: &mut Node, prefix: &str| {
        assert_eq!(cluster.wait_for_backup().await, prefix, "the backups of {} are elsewhere", cluster.name());
        let settings = if prefix == NAME { choosing(&cluster.own_prefix().await) } else { settings.clone() };
        assert_eq!(scene.restored(prefix, &settings).await, cluster.rows, "restored from {prefix}");
    };

    let mut first = begin("first", may_read, wrong_ms).await;
    first.write().await;
    check(&mut first, NAME).await;

    let mut copy = begin_from("copy", &first, &settings, -wrong_ms).await;
    let mut unrelated = begin("unrelated", true, 0).await;
    unrelated.write().await;
    first.write().await;
    let [first_prefix, copy_prefix, unrelated_prefix] =
        [first.own_prefix().await, copy.own_prefix().await, unrelated.own_prefix().await];
    check(&mut copy, &copy_prefix).await;
    check(&mut unrelated, &unrelated_prefix).await;
    check(&mut first, NAME).await;

    let vanished = [vec![NAME], vec![&*copy_prefix], vec![NAME, &*copy_prefix, &*unrelated_prefix]];
    let vanished = &vanished[((seed + seed / 4) % 3) as usize];
    scene.clean_up(vanished);
    if !may_read {
        // With a write-only account, this cluster can't see that its backups have vanished. It makes a backup only
        // after the next write.
        first.write().await;
    }
    for prefix in vanished {
        first.wait_for("another backup", async |_| scene.has_backup(prefix).then_some(())).await;
    }
    check(&mut copy, &copy_prefix).await;
    check(&mut first, NAME).await;

    first.lose().await;
    if !seed.is_multiple_of(4) {
        // An operator can remove the heartbeat so that the successor gets the name at once. Otherwise that takes five
        // minutes.
        scene.remove_heartbeat();
    }
    let mut successor = begin_from("successor", &first, &choosing(&first_prefix), -wrong_ms).await;
    while successor.wait_for_backup().await != NAME {
        sleep(Duration::from_secs(10)).await;
    }
    assert_eq!(scene.restored(NAME, &settings).await, successor.rows, "the choice has set the others aside");
    check(&mut successor, NAME).await;
    // The last backup of the lost cluster still exists: either as a copy, or among the timestamped backups.
    let mut wanted = settings.clone();
    let mut prefix = &*first_prefix;
    if seed % 2 == 1 {
        wanted = choosing(&first_prefix);
        wanted["at"] = json!("backup");
        prefix = NAME;
    }
    assert_eq!(scene.restored(prefix, &wanted).await, first.rows, "restored from {prefix}");
    copy.write().await;
    check(&mut copy, &copy_prefix).await;
    if may_read {
        first.start().await;
        first.write().await;
        check(&mut first, &first_prefix).await;
        successor.write().await;
        check(&mut successor, NAME).await;
    }
}

#[test]
fn the_backup_of_a_lost_cluster_stays_until_it_is_copied() {
    copy_although(|scene, aside| scene.refuse(None, aside));
}

/// A proxy may answer 403, and so does S3 while credentials are renewed.
#[test]
fn the_backup_of_a_lost_cluster_is_copied_after_a_passing_403() {
    copy_although(|scene, aside| {
        let aside = aside.to_string();
        let mut left = 0..2;
        scene.decide(move |what, key| {
            (what == "PutObject" && key == aside && left.next().is_some()).then_some(Outcome::Refused(403))
        });
    });
}

/// Lets a new cluster continue the backups of a lost cluster, and checks that the lost cluster's backup is copied
/// first. `disturb` injects the faults, and gets the name of that copy.
fn copy_although(disturb: fn(&Scene, &str)) {
    script::with_store(SEEDS, async move |scene| {
        let settings = scene.settings(true, NAME, &json!({}));
        let mut first = scene.start("first", settings.clone(), BACKUP, 0).await;
        first.write().await;
        first.wait_for_backup().await;
        let aside = first.own_prefix().await;
        first.lose().await;
        scene.remove_heartbeat();
        disturb(&scene, &aside);

        let flags = &["-auto-backup=/backup.json", "-auto-restore=/backup.json"];
        let mut successor = scene.start("successor", settings, flags, 0).await;
        successor.write().await;
        assert_eq!(successor.wait_for_backup().await, NAME);
        assert!(scene.has_backup(&aside), "the lost cluster's backup is gone");
        assert_eq!(scene.restored(&aside, &json!({})).await, first.rows);
    });
}

/// The restore takes a fraction of a second, so some of the leaders are killed before it, some during the download, and
/// some while the backup is loaded.
async fn begin_while_leaders_are_killed(scene: Scene) {
    let mut first = scene.start_first(&json!({"history": {"every": "1s"}})).await;
    for _ in 0..3 {
        first.write().await;
    }
    first.wait_for_backup().await;
    let point = first.wait_for_archive().await;
    first.lose().await;

    let from = if scene.seed.is_multiple_of(2) { json!({}) } else { json!({"at": point}) };
    let mut nodes = scene.start_three(&scene.settings(true, NAME, &from), &["-auto-restore=/backup.json"]).await;
    let mut random = Random::new(scene.seed).fork("kills");
    let mut terms = 0;
    for _ in 0..5 {
        nodes[0].wait_for_leader(terms).await;
        terms = nodes[0].terms();
        sleep(Duration::from_millis(random.below(500))).await;
        let leader = nodes.iter().position(Node::leads).expect("there was a leader");
        nodes[leader].lose().await;
        for node in &mut nodes {
            // A node that answers has the whole backup already.
            if let Some(read) = node.read("weak").await {
                assert_eq!(read.as_ref(), Ok(&first.rows), "{} answers before the backup is there", node.name());
            }
        }
        sleep(Duration::from_millis(random.below(1_000))).await;
        nodes[leader].start().await;
    }
    for node in &mut nodes {
        node.wait_for_rows(&first.rows).await;
    }
}

#[test]
fn copies_of_a_disk_have_timelines_of_their_own() {
    script::with_store(SEEDS, async |scene| {
        let settings = json!({"history": {"every": "1s"}});
        let mut original = scene.start("original", scene.settings(true, NAME, &settings), BACKUP, YEAR_MS).await;
        original.write().await;
        assert_eq!(original.wait_for_backup().await, NAME);
        original.wait_for_archive().await;
        let mut copy = scene.copy("copy", &original, BACKUP, -YEAR_MS).await;
        for _ in 0..3 {
            copy.write().await;
            original.write().await;
            for cluster in [&mut original, &mut copy] {
                let point = cluster.wait_for_archive().await;
                assert_eq!(scene.restored(NAME, &json!({"at": point})).await, cluster.rows, "restored {point}");
            }
        }
        for cluster in [&mut original, &mut copy] {
            cluster.wait_for_backup().await;
            assert_eq!(cluster.status("auto_backups.standing").await, "conflict");
        }
        let promote = async |client: &mut Client| {
            let answer = client.post("/auto-backup?promote", "", Duration::from_secs(60)).await.ok()?;
            (answer.status == 200).then_some(())
        };
        original.wait_for("the promotion", promote).await;
        copy.write().await;
        copy.wait_for_archive().await;
        assert_eq!(scene.restored(NAME, &json!({})).await, original.rows);
    });
}
