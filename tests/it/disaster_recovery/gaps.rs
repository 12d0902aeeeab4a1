//! Somebody removes or damages a segment in the middle of the log archive.

use harness::node::get;
use harness::wait::eventually;
use serde_json::json;

use super::{BUCKET, Site, insert, rows};

/// Returns the first and the last recovery point of each gapless range that `-history` lists, each both by entry and by
/// time.
fn offered(site: &Site) -> Vec<String> {
    let (is_ok, said) = site.run("-history", json!({}), &[]);
    assert!(is_ok, "{said}");
    let ends = |line: &str| {
        let words: Vec<&str> = line.split([' ', '(', ')']).filter(|word| !word.is_empty()).collect();
        [3, 5, 7, 9].map(|at| format!("{}/{}", words[1], words[at]))
    };
    said.lines().filter(|line| line.starts_with("line ") && line.contains(" from ")).flat_map(ends).collect()
}

/// Returns the last row at each recovery point that is offered.
fn last_rows(site: &Site) -> Vec<i64> {
    offered(site).iter().map(|at| *site.restore(at, json!({})).unwrap().last().unwrap()).collect()
}

/// Returns the key of the log segment that is `back` places before the newest one. Each write has its own segment.
fn segment(site: &Site, back: usize) -> String {
    site.keys("/log/").into_iter().nth_back(back).unwrap()
}

#[test]
fn a_gap_is_reported_and_healed() {
    let removed = |site: &Site, key: &str| site.store.objects.remove(BUCKET, key);
    let cut = |site: &Site, key: &str| {
        let body = site.store.objects.get(BUCKET, key).unwrap().body;
        site.store.objects.put(BUCKET, key, body.slice(..body.len() - 3), Default::default());
    };
    let site = Site::new();
    let mut node = site.production(&[2, 3, 4, 5, 6, 7]);
    // After the restart, the leader knows only what is in the object store.
    node.kill();
    let first = segment(&site, 3);
    removed(&site, &first);
    assert_eq!(last_rows(&site), [1, 1, 3, 3]);
    node.start();
    let is_healed = |gaps: usize| {
        let history = node.status("auto_backups.history");
        history["gaps"].as_array().unwrap().len() == gaps && history["last_error"] == ""
    };
    eventually("the first gap is healed", || is_healed(1) && site.keys("/base/").len() == 2);
    node.expect_log(&format!("the log archive has a gap: {first}"));

    insert(&node, &[8, 9, 10, 11, 12]);
    cut(&site, &segment(&site, 3));
    eventually("the second gap is healed", || is_healed(2) && site.keys("/base/").len() == 3);
    assert!(get(&node, "/metrics").text().contains("\nrqlite_history_gaps 2\n"));
    insert(&node, &[13]);
    assert_eq!(last_rows(&site), [1, 1, 3, 3, 7, 7, 8, 8, 12, 12, 13, 13]);
    assert_eq!(site.latest(), Ok((1..=13).collect()));
}

#[test]
fn a_recovery_takes_an_older_state_only_if_it_is_told_to() {
    let site = Site::new();
    site.production(&[2, 3, 4]).kill();
    let missing = segment(&site, 1);
    site.store.objects.remove(BUCKET, &missing);

    let mut node = site.node(&["-auto-restore"], json!({}));
    node.spawn();
    assert_eq!(node.wait().code(), Some(1));
    let (is_ok, drilled) = site.run("-drill", json!({}), &[]);
    assert!(!is_ok && drilled.contains("result  a recovery fails: "), "{drilled}");
    for said in [node.log(), drilled, site.latest().unwrap_err()] {
        assert!(said.contains(&missing), "{said}");
        let advised = said.split("\"at\": \"").skip(1).map(|rest| rest.split('"').next().unwrap());
        assert!(advised.map(|at| site.restore(at, json!({})).unwrap()).eq([vec![1, 2], vec![1]]), "{said}");
    }

    let mut node = site.node(&["-auto-restore"], json!({"continue_on_failure": true}));
    node.start();
    assert_eq!(rows(&node), [1, 2]);
}
