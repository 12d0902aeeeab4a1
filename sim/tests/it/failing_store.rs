//! The object store fails for a while, at exactly the request from whose answer a node draws a conclusion. Such a
//! failure may delay the node, but must not lead it to a wrong conclusion.

use std::sync::Arc;
use std::time::Duration;

use bucket::{Objects, Outcome};
use bytes::Bytes;
use parking_lot::Mutex;
use rqlite::backup::archive::archiver::SEGMENT_BYTES;
use serde_json::{Value, json};
use sim::cluster::object_store::BUCKET;
use sim::world::clock;
use tokio::time::{sleep, timeout};

use crate::script::{self, BACKUP, NAME, Node, Scene, page};

#[test]
fn the_log_is_kept_for_the_rest_of_a_backlog() {
    script::with_store("0..1", fail_within_a_backlog);
}

/// Before a timestamped backup, the leader reads what others have stored. That begins with the manifest and the record.
#[test]
fn the_archive_goes_on_while_the_leader_looks_for_the_backups_of_others() {
    script::with_store("0..1", async |scene: Scene| {
        scene.decide(|_, _| Some(Outcome::Done));
        let mut node = scene.start_first(&json!({"timestamp": true, "history": {"every": "1s"}})).await;
        node.write().await;
        node.wait_for_archive().await;
        node.wait_for_backup().await;
        let hangs = Arc::new(Mutex::new(false));
        let shared = hangs.clone();
        scene.decide(move |what, key| {
            let is_reading = what == "GetObject" && key.ends_with("/lineage.json");
            *shared.lock() |= is_reading;
            Some(if is_reading { Outcome::Never } else { Outcome::Done })
        });
        node.write().await;
        node.wait_for("a reading of the record", async |_| hangs.lock().then_some(())).await;
        node.write().await;
        timeout(Duration::from_secs(5), node.wait_for_archive()).await.expect("the upload doesn't wait");
    });
}

/// In a store that ignores conditions, another leader may write an older record back.
#[test]
fn an_idle_leader_records_its_backup_again_that_the_record_has_lost() {
    script::with_store("0..1", async |scene: Scene| {
        let back_up = async |node: &mut Node, parameters: &str, status: u16| {
            let path = format!("/auto-backup?timeout=30s{parameters}");
            let answer = node.client.post(&path, "", Duration::from_secs(60)).await.unwrap();
            assert_eq!(answer.status, status, "{}", answer.text());
        };
        scene.decide(|_, _| Some(Outcome::Done));
        let settings = json!({"timestamp": true, "interval": "1h"});
        let mut first = scene.start_first(&settings).await;
        first.write().await;
        back_up(&mut first, "", 200).await;
        let mut second = scene.start("second", scene.settings(true, NAME, &settings), BACKUP, 0).await;
        second.write().await;
        // This backup goes beside those of the first cluster.
        back_up(&mut second, "", 503).await;
        first.lose().await;
        second.write().await;
        sleep(Duration::from_secs(2)).await;
        back_up(&mut second, "&promote", 200).await;

        let name = format!("{NAME}.owner/lineage.json");
        let stored = scene.objects.get(BUCKET, &name).unwrap();
        let mut record: Value = serde_json::from_slice(&stored.body).unwrap();
        assert_eq!(record["lines"].as_array_mut().unwrap().pop().unwrap()["place"], "backups");
        scene.objects.put(BUCKET, &name, record.to_string(), stored.metadata);
        back_up(&mut second, "", 200).await;
        assert_eq!(scene.restored(NAME, &json!({"timestamp": true, "at": "latest"})).await, second.rows);
    });
}

/// A new leader reads the last segment to find the end of the timeline. It must not wait for one that stays unreadable.
#[test]
fn the_archive_goes_on_if_its_last_segment_is_cold() {
    script::with_store("0..1", async |scene: Scene| {
        let mut nodes =
            scene.start_three(&scene.settings(true, NAME, &json!({"history": {"every": "1s"}})), BACKUP).await;
        nodes[0].write().await;
        let leader = nodes.iter().position(Node::leads).unwrap();
        nodes[leader].wait_for_archive().await;
        nodes[0].write().await;
        nodes[leader].wait_for_archive().await;
        let names = scene.objects.names().into_iter().map(|(_, name)| name);
        names.filter(|name| name.contains("/log/")).for_each(|name| scene.objects.make_cold(&name));
        let before = nodes[leader].wait_for_archive().await;
        nodes[leader].post("/leader?wait", json!({}), Duration::from_secs(10)).await;
        nodes[0].write().await;
        let leader = nodes.iter_mut().find(|node| node.leads()).unwrap();
        let after = leader.wait_for_archive().await;
        assert_ne!(before.split('/').next(), after.split('/').next(), "the timeline is the same");
        leader.end_invariants();
    });
}

/// The node must not retry the upload blindly: an object store that ignores conditions would let the retry replace the
/// segment that another leader has written.
#[test]
fn a_segment_is_not_sent_again_after_somebody_else_has_written_it() {
    script::with_store("0..1", async |scene: Scene| {
        let mut first = scene.start_first(&json!({"history": {"every": "1s"}})).await;
        first.write().await;
        first.wait_for_archive().await;
        let puts = Arc::new(Mutex::new(Vec::new()));
        let seen = puts.clone();
        scene.decide(move |what, key| {
            let is_segment = what == "PutObject" && key.contains("/log/");
            seen.lock().extend(is_segment.then(|| key.to_string()));
            Some(if is_segment { Outcome::Never } else { Outcome::Done })
        });
        first.write().await;
        sleep(Duration::from_secs(5)).await;
        let name = puts.lock()[0].clone();
        scene.objects.put(BUCKET, &name, "of another leader", Default::default());
        sleep(Duration::from_secs(30)).await;
        assert_eq!(puts.lock().iter().filter(|other| **other == name).count(), 1);
        first.end_invariants();
    });
}

#[test]
fn a_late_segment_is_not_taken_for_a_longer_one() {
    script::with_store("0..2", delay_a_pack);
}

/// Every HEAD request for the probe object fails, however often the node retries, until the node has decided whether
/// its account may read. It must not conclude that the account is write-only.
#[test]
fn backups_are_checked_although_the_first_reads_fail() {
    script::with_store("0..2", async |scene| {
        let probe = format!("{NAME}.probe");
        scene.decide(move |what, key| {
            Some(if what == "HeadObject" && key == probe { Outcome::Refused(503) } else { Outcome::Done })
        });
        let mut cluster = scene.start_first(&json!({})).await;
        cluster.write().await;
        let decided = cluster.wait_for("the test of the store", async |client| {
            page(client, "/status?key=auto_backups").await?["may_read"].as_bool()
        });
        assert!(decided.await, "the account counts as write-only");
        scene.decide(|_, _| None);
        let checked = cluster.wait_for("a backup that was read back", async |client| {
            let backups = page(client, "/status?key=auto_backups").await?;
            assert_ne!(backups["may_read"], false, "the account counts as write-only");
            (backups["last_verified_age"].as_str()? != "never").then_some(())
        });
        checked.await;
    });
}

/// Another node finishes its own probe of the object store, and removes the shared test object. That happens before the
/// second request of this node's probe, or before the third.
#[test]
fn conditions_are_used_although_another_node_removes_the_test_object() {
    script::with_store("0..2", async |scene| {
        remove_before(&scene, format!("{NAME}.probe"), ["PutObject", "HeadObject"][scene.seed as usize % 2]);
        let mut cluster = scene.start_first(&json!({})).await;
        cluster.write().await;
        cluster.wait_for_backup().await;
        assert_usual_abilities(&mut cluster).await;
    });
}

/// An operator removes the backup while the next backup is being uploaded.
#[test]
fn an_account_may_still_read_after_its_backup_was_removed() {
    script::with_store("0..2", async |scene| {
        scene.decide(|_, _| Some(Outcome::Done));
        let mut cluster = scene.start_first(&json!({})).await;
        cluster.write().await;
        cluster.wait_for_backup().await;
        remove_before(&scene, NAME.into(), "PutObject");
        cluster.write().await;
        cluster.wait_for_backup().await;
        assert_usual_abilities(&mut cluster).await;
    });
}

/// Removes the object `name` once, right before the request `operation` reaches it. The account may not list objects,
/// so the object store answers 403 instead of 404 for the missing object.
fn remove_before(scene: &Scene, name: String, operation: &'static str) {
    let objects = scene.objects.clone();
    let mut is_due = true;
    scene.decide(move |what, key| {
        if key == name && what == operation && objects.get(BUCKET, key).is_some() && std::mem::take(&mut is_due) {
            objects.remove(BUCKET, key);
        }
        let is_hidden = key == name && what == "HeadObject" && objects.get(BUCKET, key).is_none();
        Some(if is_hidden { Outcome::Refused(403) } else { Outcome::Done })
    });
}

async fn assert_usual_abilities(cluster: &mut Node) {
    let backups = cluster.wait_for("the status", async |client| page(client, "/status?key=auto_backups").await).await;
    assert!(backups["conditional_writes"] == true && backups["may_read"] == true, "{backups}");
}

#[test]
fn a_damaged_backup_is_replaced_although_uploads_fail() {
    script::with_store("0..2", async |scene| {
        let mut cluster = scene.start_first(&json!({"interval": "1s", "verify": "5s"})).await;
        cluster.write().await;
        cluster.wait_for_backup().await;

        let backup = scene.objects.get(BUCKET, NAME).unwrap();
        let mut damaged = backup.body.to_vec();
        damaged[backup.body.len() / 2] ^= 0xff;
        scene.objects.put(BUCKET, NAME, damaged.clone(), backup.metadata);
        scene.refuse(Some("PutObject"), NAME);
        let is_replaced = || scene.objects.get(BUCKET, NAME).is_some_and(|backup| backup.body != damaged);
        cluster.wait_for("a sound backup", async |_| is_replaced().then_some(())).await;
        assert_eq!(scene.restored(NAME, &json!({})).await, cluster.rows);
    });
}

/// The HEAD request for the full backup gets a 403 twice. If the restore gave up on that backup, it would mistake the
/// end of the log archive for the newest state.
#[test]
fn a_restore_asks_again_for_a_backup_that_was_forbidden() {
    script::with_store("0..2", async |scene| {
        let mut cluster = scene.start_first(&json!({"history": {"every": "1s"}})).await;
        cluster.write().await;
        cluster.wait_for_archive().await;
        scene.decide(|_, key| key.contains(".history/").then_some(Outcome::Refused(400)));
        cluster.write().await;
        cluster.wait_for_backup().await;
        cluster.lose().await;

        let mut left = 0..2;
        scene.decide(move |what, key| {
            let is_refused = what == "HeadObject" && key == NAME && left.next().is_some();
            Some(if is_refused { Outcome::Refused(403) } else { Outcome::Done })
        });
        assert_eq!(scene.restored(NAME, &json!({})).await, cluster.rows);
    });
}

#[test]
fn a_restore_waits_for_the_newest_segment() {
    script::with_store("0..4", async |scene| {
        let mut cluster = scene.start_first(&json!({"history": {"every": "1s"}})).await;
        for _ in 0..3 {
            cluster.write().await;
            cluster.wait_for_archive().await;
        }
        cluster.lose().await;
        // Without a full backup, a cluster starts from the end of the log archive.
        scene.clean_up(&[NAME]);
        // The simulation adds base backups at random. Remove them, so that only the log segments have the last writes.
        let bases = scene.objects.names().into_iter().filter(|(_, key)| key.contains("/base/"));
        for (bucket, key) in bases.skip(1) {
            scene.objects.remove(&bucket, &key);
        }
        // After a 503, the request is retried until the object store is back. After a 403, the request fails, and the
        // whole restore starts over.
        let status = [403, 503][scene.seed as usize % 2];
        let newest = segments(&scene.objects).pop().unwrap();
        let until = clock::elapsed() + Duration::from_secs(60);
        scene.decide(move |_, key| {
            Some(if key == newest && clock::elapsed() < until { Outcome::Refused(status) } else { Outcome::Done })
        });
        assert_eq!(scene.restored(NAME, &json!({})).await, cluster.rows);
    });
}

async fn fail_within_a_backlog(scene: Scene) {
    /// After uploading this many log segments, the leader reports its progress to the cluster.
    const SEGMENTS: usize = 16;
    let mut cluster = scene.start_first(&json!({"interval": "1h", "history": {"every": "1s"}})).await;
    cluster.write().await;
    let began = cluster.wait_for_archive().await;
    let before = segments(&scene.objects).len();

    limit_segments(&scene, before);
    let fills_a_segment = json!([["DELETE FROM t WHERE ? IS NULL", "x".repeat(SEGMENT_BYTES)]]);
    let fills_a_segment = Bytes::from(fills_a_segment.to_string());
    for _ in 0..SEGMENTS {
        post(&mut cluster, "/db/execute", &fills_a_segment).await;
    }
    cluster.write().await;
    cluster.write().await;
    // Wait until any upload attempt that began before these writes has failed.
    sleep(Duration::from_secs(10)).await;

    limit_segments(&scene, before + SEGMENTS);
    let is_uploaded = || segments(&scene.objects).len() == before + SEGMENTS;
    cluster.wait_for("most of the backlog", async |_| is_uploaded().then_some(())).await;
    cluster.write().await;
    post(&mut cluster, "/snapshot?trailing_logs=1", &Bytes::new()).await;
    sleep(Duration::from_secs(5)).await;

    limit_segments(&scene, usize::MAX);
    let ended = cluster.wait_for_archive().await;
    assert_eq!(ended.split('/').next(), began.split('/').next(), "the log archive has a gap");
}

/// The upload of a log segment seems to have failed, but arrives late after all. It arrives just before the next upload
/// under the same name, which has more entries.
async fn delay_a_pack(scene: Scene) {
    let mut cluster = scene.start_first(&json!({"interval": "1h", "history": {"every": "1s"}})).await;
    cluster.write().await;
    cluster.wait_for_archive().await;

    let objects = scene.objects.clone();
    let before = segments(&scene.objects).len();
    scene.decide(move |what, key| {
        if segments(&objects).len() > before {
            return Some(Outcome::Refused(503));
        }
        Some(if what == "PutObject" && key.contains("/log/") { Outcome::ReplyLost } else { Outcome::Done })
    });
    cluster.write().await;
    let name = cluster.wait_for("a log segment", async |_| segments(&scene.objects).into_iter().nth(before)).await;
    scene.decide(|_, _| Some(Outcome::Refused(503)));
    let late = scene.objects.get(BUCKET, &name).unwrap();
    scene.objects.remove(BUCKET, &name);
    cluster.write().await;
    // Wait until any upload attempt that began before this write has failed.
    sleep(Duration::from_secs(20)).await;

    let objects = scene.objects.clone();
    scene.decide(move |what, key| {
        if what == "PutObject" && key == name && objects.get(BUCKET, key).is_none() {
            objects.put(BUCKET, key, late.body.to_vec(), late.metadata.clone());
        }
        Some(Outcome::Done)
    });
    let point = cluster.wait_for_archive().await;
    assert_eq!(scene.restored(NAME, &json!({"at": point})).await, cluster.rows);
}

/// Once the object store has `most` log segments, makes it refuse the request that precedes each further segment. No
/// other request fails.
fn limit_segments(scene: &Scene, most: usize) {
    let objects = scene.objects.clone();
    scene.decide(move |what, key| {
        let is_refused = what == "HeadObject" && key.contains("/log/") && segments(&objects).len() >= most;
        Some(if is_refused { Outcome::Refused(503) } else { Outcome::Done })
    });
}

/// Returns the names of the log segments, the oldest first.
fn segments(objects: &Objects) -> Vec<String> {
    objects.names().into_iter().map(|(_, key)| key).filter(|key| key.contains("/log/")).collect()
}

async fn post(cluster: &mut Node, path: &str, body: &Bytes) {
    let answered =
        cluster.wait_for(path, async |client| client.post(path, body.clone(), Duration::from_secs(30)).await.ok());
    let answer = answered.await;
    let text = answer.text();
    assert!((answer.status == 200 || answer.status == 204) && !text.contains("error"), "{path}: {text}");
}
