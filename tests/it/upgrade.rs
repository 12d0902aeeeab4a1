//! A cluster's SQLite fingerprint changes while clients write. The tests change it by adding an extension, because
//! extensions are a part of the fingerprint that all voters must share.

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use harness::cluster::Cluster;
use harness::node::{Node, get, try_post};
use harness::wait::eventually;
use serde_json::json;

use crate::extensions;

fn fingerprint(node: &Node) -> String {
    get(node, "/status?key=store.sqlite3.engine").text()
}

/// The test waits only for `/readyz`, because a tool that restarts the nodes may check nothing else.
#[test]
fn the_last_old_node_is_not_needed_once_the_others_are_ready() {
    let built = tempfile::tempdir().unwrap();
    let extension = extensions::build(built.path());
    let mut cluster = Cluster::form(3);
    cluster.nodes[0].execute("CREATE TABLE t(v)");
    let writes = |node: &Node| {
        eventually("writes go on", || node.post("/db/execute", r#"["INSERT INTO t VALUES(1)"]"#).is_success());
    };
    for at in 0..2 {
        cluster.nodes[at].signal(libc::SIGTERM);
        cluster.nodes[at].wait();
        writes(&cluster.nodes[2]);
        cluster.nodes[at].add_flags(&["-extensions-path", &extension]);
        cluster.nodes[at].start();
    }
    cluster.nodes[2].kill();
    writes(&cluster.nodes[0]);
}

#[test]
fn nodes_are_restarted_one_by_one_with_another_sqlite() {
    let built = tempfile::tempdir().unwrap();
    let extension = extensions::build(built.path());
    let mut cluster = Cluster::form(3);
    cluster.nodes[0].execute("CREATE TABLE t(v INTEGER PRIMARY KEY)");
    let before = fingerprint(&cluster.nodes[0]);

    let targets: Vec<_> = cluster.nodes.iter().map(|node| (node.agent(), node.url("/db/execute"))).collect();
    let written = Mutex::new((Vec::new(), Instant::now(), Duration::ZERO));
    let is_running = Arc::new(());
    let runs = Arc::downgrade(&is_running);
    thread::scope(|scope| {
        // The writer stops when this is dropped, which also happens on a panic. Otherwise the scope would wait for the
        // writer for ever.
        let _is_running = is_running;
        scope.spawn(|| {
            for value in 0.. {
                if runs.strong_count() == 0 {
                    return;
                }
                let (agent, url) = &targets[value % targets.len()];
                let body = json!([["INSERT INTO t VALUES (?)", value]]).to_string();
                let is_written = try_post(agent, url, body.as_bytes())
                    .is_ok_and(|answer| answer.status == 200 && !answer.text().contains("error"));
                if is_written {
                    let (values, last, longest) = &mut *written.lock().unwrap();
                    values.push(value);
                    *longest = (*longest).max(last.elapsed());
                    *last = Instant::now();
                }
            }
        });
        let count = || written.lock().unwrap().0.len();
        for node in &mut cluster.nodes {
            let so_far = count();
            eventually("writes go on", || count() > so_far + 20);
            node.signal(libc::SIGTERM);
            node.wait();
            node.add_flags(&["-extensions-path", &extension]);
            node.start();
        }
        let so_far = count();
        eventually("writes go on", || count() > so_far + 20);
    });

    let (values, _, longest) = written.into_inner().unwrap();
    println!("{} writes were acknowledged. The longest time without one was {longest:?}", values.len());
    for node in &cluster.nodes {
        eventually("the node has everything", || get(node, "/readyz?sync").status == 200);
        assert_ne!(fingerprint(node), before, "{}", node.log());
        let found = get(node, "/db/query?level=none&q=SELECT+v+FROM+t+ORDER+BY+v").json();
        let found: Vec<usize> = serde_json::from_value(found["results"][0]["values"].clone())
            .map(|rows: Vec<[usize; 1]>| rows.into_iter().map(|[value]| value).collect())
            .unwrap();
        let lost: Vec<_> = values.iter().filter(|value| found.binary_search(value).is_err()).collect();
        assert!(lost.is_empty(), "lost {lost:?}\n{}", node.log());
    }
    let contents = |node: &Node| get(node, "/db/query?level=none&q=SELECT+count(*),sum(v),twice(max(v))+FROM+t").text();
    assert_eq!(contents(&cluster.nodes[0]), contents(&cluster.nodes[1]));
    assert_eq!(contents(&cluster.nodes[0]), contents(&cluster.nodes[2]));
}
