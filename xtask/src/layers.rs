//! Checks the rules of layering that the compiler doesn't: that the files of a crate form no import cycle, that crates
//! and modules have no forbidden dependencies, and that the table of crates in ARCHITECTURE.md is true.

mod imports;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::step::ROOT;
use imports::Crate;

/// Dependencies, and the only crates of the product that may have them. Tests may have more.
const ONLY_FOR: [(&str, &[&str]); 6] = [
    ("openraft", &["raft"]),
    ("openraft-rt", &["raft"]),
    ("openraft-rt-tokio", &["raft"]),
    ("raft", &["rqlite", "store"]),
    ("shell", &["rqlite"]),
    ("os", &["rqlite", "shell"]),
];

/// Groups of crates, and the crates that they must not depend on. `sqlite` is our build of `rusqlite`.
const NEVER: [(&[&str], &[&str]); 4] = [
    (&["raft", "store", "cluster", "backup", "http"], &["sqlite", "rusqlite"]),
    (&["auth", "net", "objects", "otlp", "peer"], &["db", "store", "http"]),
    (&["db", "raft"], &["import", "undo"]),
    (&["shell"], &["peer", "store", "cluster", "backup", "config", "http"]),
];

/// The order of the modules in crates that cover several subjects. A module may use only the modules after it.
const ORDERS: [(&str, &[&str]); 3] = [
    (
        "base",
        &[
            "metrics",
            "reload",
            "world",
            "trust",
            "sql",
            "escape",
            "secret",
            "go",
            "format_version",
            "version",
            "unix_time",
        ],
    ),
    ("db", &["writes", "changes", "command"]),
    ("net", &["tls", "web"]),
];

/// Modules that use no other module, and no other crate of the product.
const SELF_CONTAINED: [(&str, &[&str]); 2] =
    [("base", &["world", "sql", "secret", "go", "format_version", "version", "unix_time"]), ("db", &["command"])];

/// Returns the packages of the workspace, as cargo describes them.
fn packages() -> Vec<Value> {
    let arguments = ["metadata", "--no-deps", "--offline", "--format-version=1"];
    let output = Command::new(env!("CARGO")).args(arguments).current_dir(ROOT).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice::<Value>(&output.stdout).unwrap()["packages"].as_array().unwrap().clone()
}

/// Returns the crates of the product with their normal dependencies. The names are without `rqlite-`.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let name = |package: &Value| package["name"].as_str().unwrap().trim_start_matches("rqlite-").to_string();
    let product = packages().into_iter().filter(|package| package["name"].as_str().unwrap().starts_with("rqlite"));
    let row = |package: Value| {
        let normal = package["dependencies"].as_array().unwrap().iter().filter(|it| it["kind"].is_null());
        (name(&package), normal.map(name).collect())
    };
    product.map(row).collect()
}

fn library(name: &str) -> Crate {
    Crate::read(&Path::new(ROOT).join("src").join(name).join("lib.rs"))
}

/// This holds for all libraries and programs of the workspace. [`Crate::cycles`] has the exact rule.
#[test]
fn the_files_of_a_crate_form_no_cycle() {
    let mut cycles = Vec::new();
    for target in packages().iter().flat_map(|package| package["targets"].as_array().unwrap()) {
        if target["kind"][0] == "lib" || target["kind"][0] == "bin" {
            let found = Crate::read(Path::new(target["src_path"].as_str().unwrap())).cycles();
            cycles.extend(found.iter().map(|import| format!("{}: {import}", target["name"].as_str().unwrap())));
        }
    }
    assert!(cycles.is_empty(), "these imports are part of a cycle:\n{}", cycles.join("\n"));
}

#[test]
fn crates_dont_depend_on_what_they_must_not_know() {
    let crates = dependencies();
    for (dependency, allowed) in ONLY_FOR {
        for (name, _) in crates.iter().filter(|(_, dependencies)| dependencies.contains(dependency)) {
            assert!(allowed.contains(&name.as_str()), "{name} depends on {dependency}");
        }
    }
    for (names, never) in NEVER {
        for name in names {
            assert_eq!(never.iter().find(|it| crates[*name].contains(**it)), None, "{name} depends on it");
        }
    }
}

#[test]
fn modules_dont_use_what_they_must_not_know() {
    for (name, order) in ORDERS {
        let library = library(name);
        for (at, module) in order.iter().enumerate() {
            let used = library.used_by(module);
            assert_eq!(order[..at].iter().find(|it| used.contains(**it)), None, "{module} uses it");
        }
    }
    for (name, modules) in SELF_CONTAINED {
        let library = library(name);
        for module in modules {
            let mut used = library.used_by(module);
            // A point in time is a basic type like `Duration`, which any module may use.
            used.remove("unix_time");
            assert_eq!(used, BTreeSet::new(), "{module} uses these");
        }
    }
    let used = library("rqlite").used_by("extensions");
    assert!(!used.contains("store") && !used.contains("http"), "extensions uses {used:?}");
}

/// The last column lists the crates of the product that a crate depends on, except for `base`.
#[test]
fn the_table_of_crates_is_true() {
    let crates = dependencies();
    let page = fs::read_to_string(Path::new(ROOT).join("ARCHITECTURE.md")).unwrap();
    let section = page.split("\n## ").find(|section| section.starts_with("Crates\n")).expect("a section on crates");
    let mut rows = BTreeMap::new();
    let table = section.split("\n\n").find(|paragraph| paragraph.starts_with('|')).expect("a table");
    for line in table.lines().skip(2) {
        let columns: Vec<&str> = line.split('|').map(str::trim).collect();
        let name = columns[1].trim_matches('`');
        let uses = columns[3];
        let uses: BTreeSet<&str> = match uses {
            "all" => crates.keys().map(String::as_str).filter(|other| ![name, "base"].contains(other)).collect(),
            _ => uses.split('`').skip(1).step_by(2).collect(),
        };
        rows.insert(name, uses);
    }
    for (name, dependencies) in &crates {
        let ours = dependencies.iter().map(String::as_str).filter(|it| crates.contains_key(*it) && *it != "base");
        assert_eq!(rows.remove(name.as_str()), Some(ours.collect()), "the row of {name}");
    }
    for (name, uses) in rows {
        let is_crate = Path::new(ROOT).join("src/stand-ins").join(name).join("Cargo.toml").exists();
        assert!(is_crate && uses.is_empty(), "the row of {name}");
    }
}
