//! The object store is unavailable for minutes in the middle of a large transfer. Afterwards the transfer resumes, and
//! the parts that had arrived aren't sent again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bucket::Outcome;
use parking_lot::Mutex;
use serde_json::json;
use sim::cluster::object_store::BUCKET;
use tokio::time::{Instant, sleep};

use crate::script::{self, BACKUP, NAME, Node, Scene, page};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Makes the backup large enough for a multipart upload with three parts.
const LARGE: &str = "CREATE TABLE IF NOT EXISTS large AS SELECT zeroblob(17000000)";

/// Longer than any time limit that doesn't come from the settings.
const OUTAGE: Duration = Duration::from_secs(90);

#[test]
fn a_base_backup_outlives_lost_answers_to_segments() {
    script::with_store("0..1", lose_answers_beside_a_base);
}

/// The requests for the backup.
#[derive(Default)]
struct Requests {
    done: BTreeMap<String, u32>,
    /// An outage begins when this operation has been carried out this many times.
    trigger: Option<(&'static str, u32)>,
    is_down: bool,
}

/// Counts the requests for the backup, and refuses all of them during an outage.
fn watch(scene: &Scene, trigger: (&'static str, u32)) -> Arc<Mutex<Requests>> {
    let requests = Arc::new(Mutex::new(Requests { trigger: Some(trigger), ..Requests::default() }));
    let shared = requests.clone();
    scene.decide(move |what, key| {
        let mut requests = shared.lock();
        if key != NAME {
            return Some(Outcome::Done);
        }
        let done = requests.done.get(what).copied().unwrap_or(0);
        requests.is_down |= requests.trigger == Some((what, done));
        if requests.is_down {
            return Some(Outcome::Refused(503));
        }
        requests.done.insert(what.into(), done + 1);
        Some(Outcome::Done)
    });
    requests
}

async fn wait_until_shown(node: &mut Node) {
    node.wait_for("the outage in /status", async |client| {
        let backups = page(client, "/status?key=auto_backups").await?;
        backups["last_error"].as_str()?.starts_with("the store is unavailable: 503").then_some(())
    })
    .await;
}

#[test]
fn a_transfer_goes_on_after_each_outage() {
    script::with_store("0..1", async |scene| {
        let requests = watch(&scene, ("CreateMultipartUpload", 0));
        let mut node = scene.start_first(&json!({"interval": "1h", "no_compress": true})).await;
        node.post("/db/execute", json!([LARGE]), TIMEOUT).await;
        // The last outage interrupts the download that checks the backup.
        for next in [Some(("UploadPart", 1)), Some(("CompleteMultipartUpload", 0)), Some(("GetObject", 2)), None] {
            node.wait_for("an outage", async |_| requests.lock().is_down.then_some(())).await;
            sleep(OUTAGE).await;
            wait_until_shown(&mut node).await;
            let mut requests = requests.lock();
            requests.trigger = next;
            requests.is_down = false;
        }
        let checked = node.wait_for("a backup that was read back", async |client| {
            page(client, "/status?key=auto_backups").await.filter(|backups| backups["last_verified_age"] != "never")
        });
        assert_eq!(checked.await["last_error"], "");
        let done = requests.lock().done.clone();
        let count = |what: &str| done.get(what).copied().unwrap_or(0);
        let steps = ["CreateMultipartUpload", "UploadPart", "CompleteMultipartUpload", "AbortMultipartUpload"];
        assert_eq!(steps.map(count), [1, 3, 1, 0], "{done:?}");
        // The download is one request until the outage, and fetches the rest in ranges of 4 MiB.
        assert!((4..=5).contains(&count("GetObject")), "{done:?}");
    });
}

#[test]
fn an_upload_that_waits_ends_with_the_leadership() {
    script::with_store("0..1", async |scene| {
        watch(&scene, ("UploadPart", 1));
        let settings = scene.settings(true, NAME, &json!({"interval": "1h", "no_compress": true}));
        let mut nodes = scene.start_three(&settings, BACKUP).await;
        nodes[0].post("/db/execute", json!([LARGE]), TIMEOUT).await;
        let old = nodes.iter().position(Node::leads).expect("there is a leader");
        wait_until_shown(&mut nodes[old]).await;

        // From now on only the uploads of parts fail, so the old leader can abort its multipart upload.
        let aborted = Arc::new(Mutex::new(false));
        let seen = aborted.clone();
        scene.decide(move |what, key| {
            *seen.lock() |= key == NAME && what == "AbortMultipartUpload";
            // Also refuse the listing of multipart uploads, so that the next leader can't abort the old upload itself.
            let is_refused = what == "UploadPart" && key == NAME || what == "ListMultipartUploads";
            Some(if is_refused { Outcome::Refused(503) } else { Outcome::Done })
        });
        let new = &mut nodes[(old + 1) % 3];
        while !new.leads() {
            let to = json!({"id": new.name()});
            new.post("/leader?wait", to, TIMEOUT).await;
        }
        let began = Instant::now();
        new.wait_for("the end of the upload", async |_| aborted.lock().then_some(())).await;
        assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
    });
}

async fn lose_answers_beside_a_base(scene: Scene) {
    scene.decide(|_, _| Some(Outcome::Done));
    let mut node = scene.start_first(&json!({"interval": "1h", "history": {"every": "1s"}})).await;
    node.post("/db/execute", json!(["CREATE TABLE IF NOT EXISTS large AS SELECT randomblob(1900000)"]), TIMEOUT).await;
    node.wait_for_archive().await;
    // The database has eight pieces, so a base backup takes long enough for several concurrent log segments.
    node.slow_down("backup", Duration::from_secs(3));
    for _ in 0..3 {
        node.write().await;
        node.wait_for_archive().await;
    }
    // Remove a log segment. The resulting gap makes the leader start a base backup.
    let keys = scene.objects.names().into_iter().map(|(_, key)| key);
    scene.objects.remove(BUCKET, &keys.filter(|key| key.contains("/log/")).nth_back(1).unwrap());
    node.wait_for("the gap", async |client| {
        let gaps = page(client, "/status?key=auto_backups.history.gaps").await?;
        (!gaps.as_array()?.is_empty()).then_some(())
    })
    .await;
    sleep(Duration::from_secs(10)).await;
    scene.decide(|what, key| {
        Some(if what == "PutObject" && key.contains("/log/") { Outcome::ReplyLost } else { Outcome::Done })
    });
    let bases = scene.bases().len();
    let began = Instant::now();
    while scene.bases().len() == bases {
        assert!(began.elapsed() < Duration::from_secs(60), "no base backup is completed");
        node.write().await;
        sleep(Duration::from_secs(1)).await;
    }
    scene.decide(|_, _| Some(Outcome::Done));
    node.wait_for_archive().await;
    assert_eq!(scene.restored(NAME, &json!({})).await, node.rows);
}
