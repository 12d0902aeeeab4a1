//! Named recovery points, which retention must keep. The tests use an object store whose listings lag.

use std::time::Duration;

use bucket::{Listings, Outcome};
use hyper::Method;
use serde_json::{Value, json};
use sim::clients::http::Client;
use sim::cluster::object_store::BUCKET;
use tokio::time::sleep;

use crate::retention::{FLAGS, work};
use crate::script::{self, NAME, Node, Scene, page};

/// Gives the current state a name, and returns its rows. The request is retried until it succeeds, or until the answer
/// shows that an earlier attempt has succeeded.
async fn name(node: &mut Node, name: &str) -> Vec<String> {
    let path = format!("/recovery-points?name={name}");
    node.wait_for(name, async |client| {
        let answer = client.post(&path, String::new(), Duration::from_secs(60)).await.ok()?;
        (answer.status == 200 || answer.text().contains("was given to the state of")).then_some(())
    })
    .await;
    node.rows.clone()
}

/// Returns the rows that a time-travel query finds at a name.
async fn rows_at(node: &mut Node, name: &str) -> Value {
    let path = format!("/db/query?at={name}&q=SELECT%20json_group_array(a%20ORDER%20BY%20rowid)%20FROM%20t");
    let answer = node.wait_for(name, async |client| page(client, &path).await).await;
    serde_json::from_str(answer["results"][0]["values"][0][0].as_str().unwrap_or_else(|| panic!("{answer}"))).unwrap()
}

fn count(scene: &Scene, part: &str) -> usize {
    scene.objects.names().iter().filter(|(_, key)| key.contains(part)).count()
}

#[test]
fn a_named_point_outlasts_retention_failovers_and_a_recovery() {
    script::with_store("0..1", async |scene: Scene| {
        scene.objects.set_listings(Listings { lag: Duration::from_secs(2), cut_after: Some(20) });
        let more = json!({"history": {"every": "1s", "base_every": "6s", "keep": "10s"}, "if_exists": true});
        let settings = scene.settings(true, NAME, &more);
        let mut nodes = scene.start_three(&settings, &["-auto-backup=/backup.json"]).await;
        let mut rows = Vec::new();
        let mut named = Vec::new();
        for point in ["first", "second"] {
            nodes[0].wait_for("a leader", async |client| page(client, "/leader").await).await;
            let leader = nodes.iter().position(Node::leads).unwrap();
            let follower = (leader + 1) % 3;
            nodes[follower].rows = rows;
            work(&mut nodes[follower], 4).await;
            named.push((point, name(&mut nodes[follower], point).await));
            // The leader dies right after its answer.
            nodes[leader].kill().await;
            work(&mut nodes[follower], 50).await;
            nodes[leader].start().await;
            assert_eq!(rows_at(&mut nodes[follower], "first").await, json!(named[0].1));
            let back_up = async |client: &mut Client| {
                client
                    .post("/auto-backup", String::new(), Duration::from_secs(60))
                    .await
                    .ok()
                    .filter(|answer| answer.status == 200)
            };
            nodes[follower].wait_for("everything in the store", back_up).await;
            rows = nodes[follower].rows.clone();
        }
        for node in &nodes {
            node.lose().await;
        }
        scene.remove_heartbeat();

        let mut successor = scene.start("successor", settings, FLAGS, 0).await;
        successor.rows = rows;
        work(&mut successor, 100).await;
        assert_eq!(count(&scene, "/kept/"), 2, "{:?}", scene.objects.names());
        let old = scene
            .objects
            .names()
            .into_iter()
            .find_map(|(_, key)| Some(key.split_once("/kept/")?.0.to_string()))
            .unwrap();
        assert_eq!(count(&scene, &format!("{old}/log/")), 0, "retention has removed the rest of the first cluster");
        for (point, rows) in &named {
            assert_eq!(rows_at(&mut successor, point).await, json!(rows));
            assert_eq!(&scene.restored(NAME, &json!({"at": point})).await, rows);
        }

        successor.call(Method::DELETE, "/recovery-points?name=first", "").await.unwrap();
        sleep(Duration::from_secs(30)).await;
        assert_eq!(count(&scene, "/kept/"), 1);

        // A named recovery point must survive the loss of the manifest.
        successor.kill().await;
        scene.objects.remove(BUCKET, &format!("{NAME}.owner/manifest.json"));
        successor.start().await;
        work(&mut successor, 40).await;
        assert_eq!(scene.restored(NAME, &json!({"at": "second"})).await, named[1].1);
    });
}

#[test]
fn a_named_point_is_restored_although_retention_moves_it_meanwhile() {
    script::with_store("0..1", async |scene: Scene| {
        scene.decide(|_, _| Some(Outcome::Done));
        let mut node = scene.start_first(&json!({"history": {"every": "1s"}})).await;
        for point in ["first", "second"] {
            node.write().await;
            name(&mut node, point).await;
        }
        node.pause();
        sleep(Duration::from_secs(1)).await;

        // The base backup of the first name is the oldest one. It moves when the restore wants to read it.
        let objects = scene.objects.clone();
        let (_, oldest) = objects.names().into_iter().find(|(_, key)| key.contains("/base/")).unwrap();
        scene.decide(move |what, key| {
            if let Some(root) = objects.get(BUCKET, key).filter(|_| what == "GetObject" && key == oldest) {
                objects.put(BUCKET, &key.replace("/base/", "/kept/"), root.body, root.metadata);
                objects.remove(BUCKET, key);
            }
            Some(Outcome::Done)
        });
        assert_eq!(node.recover("first").await, Ok(()));
        assert_eq!(count(&scene, "/kept/"), 1);
    });
}
