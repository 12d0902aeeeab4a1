//! Keeps the tables of flags, parameters and metrics in `docs/reference` equal to what the server says.
//!
//! `INSTA_UPDATE=always cargo test --workspace --test guides tables` rewrites them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use harness::node::{Node, get, write_config};
use harness::programs;
use regex_lite::Regex;
use serde_json::json;

const BEGIN: &str = "<!-- begin of the generated table -->\n";
const END: &str = "<!-- end of the generated table -->";

/// Metrics that only a leader with backups, a log archive and a follower has, and that appear only some time after its
/// start.
const LATE_METRICS: [&str; 3] = ["rqlite_backup_age", "rqlite_history_age", "rqlite_node_silence"];

#[test]
fn flags() {
    let help = Command::new(programs::rqlited()).arg("-help").output().unwrap();
    let help = String::from_utf8(help.stderr).unwrap();
    let flag = Regex::new(r"(?m)^  (-\S+) ?(\w*)\n +\t(.*?)(?: \(default (.*)\))?$").unwrap();
    assert_eq!(flag.find_iter(&help).count(), help.matches("\n  -").count(), "a flag has an unknown form:\n{help}");

    let mut table = header(&["flag", "type", "default", "meaning"]);
    for found in flag.captures_iter(&help) {
        let kind = if found[2].is_empty() { "bool" } else { &found[2] };
        let default = found.get(4).map(|default| code(default.as_str().trim_matches('"')));
        table += &row(&[&code(&found[1]), kind, &default.unwrap_or_default(), &found[3]]);
    }
    check("docs/reference/flags.md", &table);
}

#[test]
fn parameters() {
    let description = get(&Node::started(&[]), "/openapi.json").json();
    let mut rows = BTreeMap::<_, BTreeSet<_>>::new();
    for (path, operations) in description["paths"].as_object().unwrap() {
        let lists = operations.as_object().unwrap().values().map(|operation| &operation["parameters"]);
        for parameter in lists.flat_map(|list| list.as_array().unwrap()) {
            let schema = &parameter["schema"];
            let kind = match (schema["type"].as_str(), schema["enum"].as_array()) {
                (Some("boolean"), _) => "flag".into(),
                (Some("integer"), _) => "number".into(),
                (_, Some(all)) => all.iter().map(|one| code(one.as_str().unwrap())).collect::<Vec<_>>().join(", "),
                _ if schema.get("pattern").is_some() => "duration".into(),
                _ => "text".into(),
            };
            let [name, meaning] = ["name", "description"].map(|key| parameter[key].as_str().unwrap());
            rows.entry((name, kind, meaning)).or_default().insert(code(path));
        }
    }
    let mut table = header(&["parameter", "type", "endpoints", "meaning"]);
    for ((name, kind, meaning), paths) in rows {
        table += &row(&[&code(name), &kind, &Vec::from_iter(paths).join(", "), meaning]);
    }
    check("docs/reference/parameters.md", &table);
}

#[test]
fn metrics() {
    let page = page_with_all_metrics();
    let family = Regex::new(r"(?m)^# HELP (\S+) (.*)\n# TYPE \S+ (\w+)\n(.*)").unwrap();
    assert_eq!(
        family.find_iter(&page).count(),
        page.matches("# TYPE ").count(),
        "a family has an unknown form:\n{page}"
    );
    let label = Regex::new(r#"(\w+)=""#).unwrap();

    let mut described = header(&["metric", "type", "labels", "help"]);
    let mut groups = BTreeMap::<&str, Group>::new();
    for found in family.captures_iter(&page) {
        let (_, [name, help, kind, first_sample]) = found.extract();
        if let Some((group, key)) = debug_variable(name, help, kind) {
            let group = groups.entry(group).or_default();
            let keys = if kind == "counter" { &mut group.counters } else { &mut group.gauges };
            keys.push(code(key));
        } else {
            let labels: Vec<String> = label.captures_iter(first_sample).map(|label| code(&label[1])).collect();
            described += &row(&[&code(name), kind, &labels.join(", "), help]);
        }
    }
    let mut grouped = header(&["group", "counters", "gauges"]);
    for (name, group) in groups {
        grouped += &row(&[&code(name), &group.counters.join(", "), &group.gauges.join(", ")]);
    }
    check("docs/reference/metrics.md", &format!("{described}\n{grouped}"));
}

/// The keys of a group in `/debug/vars`.
#[derive(Default)]
struct Group {
    counters: Vec<String>,
    gauges: Vec<String>,
}

/// Returns the group and the key of a metric from `/debug/vars`, if its name follows the rule that the page states.
fn debug_variable<'a>(name: &str, help: &'a str, kind: &str) -> Option<(&'a str, &'a str)> {
    let (path, _) = help.split_once(" in /debug/vars")?;
    let mut expected = format!("rqlite_{}", path.replace('.', "_"));
    if kind == "counter" && !expected.ends_with("_total") {
        expected += "_total";
    }
    path.rsplit_once('.').filter(|_| name == expected)
}

fn page_with_all_metrics() -> String {
    let [leader_directory, replica_directory, backups] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let sub = json!({"dir": backups.path(), "name": "db.sqlite"});
    let config = json!({"version": 1, "type": "file", "interval": "1s", "history": {"every": "1s"}, "sub": sub});
    let config = write_config(leader_directory.path(), "backups.json", &config);
    let mut leader = Node::new(leader_directory.path(), &["-auto-backup", &config]);
    leader.start();
    leader.execute("CREATE TABLE t(a)");
    let mut replica =
        Node::new(replica_directory.path(), &["-node-id", "2", "-join", &leader.raft(), "-raft-non-voter"]);
    replica.start();
    leader.wait_until(|leader| {
        let page = get(leader, "/metrics").text();
        LATE_METRICS.iter().all(|name| page.contains(name))
    });
    get(&leader, "/metrics").text()
}

fn header(titles: &[&str]) -> String {
    format!("{}{}|\n", row(titles), "|---".repeat(titles.len()))
}

fn row(cells: &[&str]) -> String {
    let cells: Vec<String> = cells.iter().map(|cell| cell.replace('|', r"\|")).collect();
    format!("| {} |\n", cells.join(" | "))
}

fn code(text: &str) -> String {
    format!("`{text}`")
}

/// Checks that `page` has `table` between its marks, or writes it there with `INSTA_UPDATE=always`.
#[track_caller]
fn check(page: &str, table: &str) {
    let path = Path::new(super::ROOT).join(page);
    let text = fs::read_to_string(&path).unwrap();
    let (before, rest) = text.split_once(BEGIN).expect("the page marks where its table begins");
    let (shown, after) = rest.split_once(END).expect("the page marks where its table ends");
    if env::var("INSTA_UPDATE").is_ok_and(|update| update == "always") {
        fs::write(path, format!("{before}{BEGIN}\n{table}\n{END}{after}")).unwrap();
        return;
    }
    let lines_only_in = |one: &str, other: &str| {
        let lines = one.lines().filter(|line| !line.is_empty() && !other.lines().any(|known| known == *line));
        lines.collect::<Vec<_>>().join("\n")
    };
    assert!(
        shown.trim() == table.trim(),
        "{page} is out of date; run `INSTA_UPDATE=always cargo test --workspace --test guides tables`\n\
         only in the page:\n{}\nonly in the server:\n{}",
        lines_only_in(shown, table),
        lines_only_in(table, shown),
    );
}
