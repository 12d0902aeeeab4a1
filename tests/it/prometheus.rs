//! A real Prometheus that scrapes nodes.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Child, Command, Stdio};

use harness::node::{Node, free_address};
use serde_json::{Value, json};
use tempfile::TempDir;

pub const ALERTS: &str = include_str!("../../docs/monitoring/alerts.yaml");

/// `cargo xtask servers` unpacks Prometheus at this path.
const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/prometheus/usr/bin/prometheus");

/// A running Prometheus, which is killed when it goes out of scope.
pub struct Prometheus {
    process: Child,
    address: String,
    _directory: TempDir,
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Prometheus {
    /// Starts Prometheus with these alerting `rules`. The nodes of each group get the group's name as their label
    /// `cluster`.
    pub fn start(rules: &str, groups: &[(&str, Vec<&Node>)]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("alerts.yaml"), rules).unwrap();
        let group = |(name, nodes): &(&str, Vec<&Node>)| json!({"labels": {"cluster": name}, "targets": nodes.iter().map(|node| node.http()).collect::<Vec<_>>()});
        let config = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["alerts.yaml"],
            "scrape_configs": [{"job_name": "rqlite", "static_configs": groups.iter().map(group).collect::<Vec<_>>()}],
        });
        fs::write(directory.path().join("prometheus.yaml"), config.to_string()).unwrap();
        let address = free_address();
        let process = Command::new(PROGRAM)
            .args(["--config.file=prometheus.yaml", "--storage.tsdb.path=series"])
            .arg(format!("--web.listen-address={address}"))
            .current_dir(directory.path())
            .stderr(Stdio::null())
            .spawn()
            .unwrap_or_else(|error| panic!("{PROGRAM}: {error}; `cargo xtask servers` installs it"));
        Self { process, address, _directory: directory }
    }

    /// Returns the series of a query. There are none while Prometheus starts.
    pub fn query(&self, query: &str) -> Vec<Value> {
        let request = ureq::get(format!("http://{}/api/v1/query", self.address)).query("query", query);
        let answer = request.config().proxy(None).build().call().and_then(|mut answer| answer.body_mut().read_to_vec());
        let answer: Value = answer.map_or(Value::Null, |body| serde_json::from_slice(&body).unwrap());
        answer["data"]["result"].as_array().cloned().unwrap_or_default()
    }

    /// Returns the group and the name of each alert that fires now.
    pub fn firing(&self) -> BTreeSet<(String, String)> {
        self.alerts(r#"ALERTS{alertstate="firing"}"#)
    }

    /// Returns the same for each alert that has fired at any time.
    pub fn fired(&self) -> BTreeSet<(String, String)> {
        self.alerts(r#"count_over_time(ALERTS{alertstate="firing"}[1h])"#)
    }

    fn alerts(&self, query: &str) -> BTreeSet<(String, String)> {
        let label = |series: &Value, name: &str| series["metric"][name].as_str().unwrap_or_default().to_string();
        self.query(query).iter().map(|series| (label(series, "cluster"), label(series, "alertname"))).collect()
    }
}
