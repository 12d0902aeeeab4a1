//! Measures what it costs a node to keep its recent past for time-travel queries (`-recent-past`), by comparing writes
//! with and without it. There are two workloads: inserts, which overwrite few pages, and scattered updates, which
//! overwrite many.

use std::path::Path;

use super::client::{self, Request};
use super::server::{self, TIME, create};
use super::{MANY, inserts, verdict};
use crate::Options;

const FILL: &str = r#"["CREATE TABLE stock AS WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 500000) SELECT 0 AS a, zeroblob(190) AS b FROM n"]"#;
const UPDATE: &str = r#"["UPDATE stock SET a = a + 1 WHERE rowid = (SELECT abs(random() % 500000))"]"#;

/// Runs the benchmark if it is chosen.
pub async fn run(directory: &Path, options: &Options) {
    if !options.is_chosen("recent") {
        return;
    }
    let without = server::start(&directory.join("1"), &["-recent-past", "0s"]);
    let with = server::start(&directory.join("2"), &[]);
    for node in [&without, &with] {
        create(node);
        assert!(node.post("/db/execute", FILL).is_success());
    }
    for (what, body) in [("inserts", inserts(1)), ("scattered updates", UPDATE.into())] {
        let write = Request::post("/db/execute", body);
        let mut rounds = Vec::new();
        for _ in 0..options.rounds {
            let (theirs, _) = client::rate_and_p99_us(without.http(), MANY, &write, TIME).await;
            let (ours, _) = client::rate_and_p99_us(with.http(), MANY, &write, TIME).await;
            rounds.push((ours / theirs, ours, theirs));
        }
        rounds.sort_by(|one, other| one.0.total_cmp(&other.0));
        let (ratio, with, without) = rounds[options.rounds / 2];
        let verdict = verdict(ratio >= 0.95);
        println!(
            "recent past, {what:<18} {with:>6.0}/s   without it {without:>6.0}/s   ratio {ratio:.2}, at least 0.95  {verdict}"
        );
    }
}
