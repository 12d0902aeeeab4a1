//! A leader hands over while it uploads the whole database to the history. Its upload is completed all the same, and the next leader
//! goes on with it.

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use serde_json::{Value, json};
use sim::clients::http::Manner;
use tokio::time::sleep;

use crate::shared_store::play;
use crate::shared_store::scene::{Cluster, NAME, Scene};

#[test]
fn a_base_outlives_its_leader() {
    play("handed_over::a_base_outlives_its_leader", hand_over);
}

async fn call(node: &mut Cluster, method: Method, path: &str, body: Value) -> Value {
    let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
    node.wait_for(path, async |client| {
        let answer = client.call(method.clone(), path, body.clone(), Manner::quick(Duration::from_secs(20))).await;
        let answer = answer.ok().filter(|answer| answer.status == 200)?;
        Some(answer.json().unwrap_or_default()).filter(|found| found["error"].is_null())
    })
    .await
}

async fn hand_over(scene: Scene) {
    let settings = scene.settings(true, NAME, &json!({"history": {"every": "1s"}}));
    let mut nodes = scene.start_three(&settings, &["-auto-backup=/backup.json"]).await;
    for node in &mut nodes {
        call(node, Method::GET, "/readyz?sync", Value::Null).await;
        // A piece of the database takes this long, and there are eight.
        node.slow_down("backup", Duration::from_secs(3));
    }
    let first = [
        "CREATE TABLE IF NOT EXISTS large AS SELECT randomblob(1900000)",
        "CREATE TABLE IF NOT EXISTS t(a PRIMARY KEY)",
    ];
    call(&mut nodes[0], Method::POST, "/db/execute", json!(first)).await;
    assert!(change_leader(&scene, &mut nodes).await, "the history has no base");

    // With most seeds, each write is followed by another base.
    call(&mut nodes[0], Method::POST, "/db/execute", json!(["CREATE TABLE IF NOT EXISTS more(a)"])).await;
    change_leader(&scene, &mut nodes).await;
}

/// Lets another node lead while a base is on its way. Returns whether a base follows, which must be that one.
async fn change_leader(scene: &Scene, nodes: &mut [Cluster; 3]) -> bool {
    let before = scene.bases();
    sleep(Duration::from_secs(15)).await;
    assert_eq!(scene.bases(), before, "the base is still on its way");

    let old = nodes.iter().position(Cluster::leads).expect("there is a leader");
    let rows = std::mem::take(&mut nodes[old].rows);
    let new = &mut nodes[(old + 1) % 3];
    new.rows = rows;
    new.write().await;
    call(new, Method::GET, "/readyz?sync", Value::Null).await;
    let written = call(new, Method::GET, "/db/log?limit=1", Value::Null).await["writes"][0]["index"].as_u64().unwrap();
    while !new.leads() {
        let to = json!({"id": new.name()});
        call(new, Method::POST, "/leader?wait", to).await;
    }
    new.write().await;
    let moment = new.wait_for_history().await;
    sleep(Duration::from_secs(60)).await;
    let next = scene.bases().get(before.len()).copied();
    assert!(next.is_none_or(|next| next < written), "the next base is at {next:?}, after the write at {written}");
    assert_eq!(scene.restored(NAME, &json!({"at": moment})).await, new.rows);
    next.is_some()
}
