//! `cargo xtask licenses`: writes the file that `GET /licenses` shows. The file lists the crates that the programs
//! contain, each with its license, followed by the license texts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::Context;
use serde_json::Value;

use crate::step::{output, plain_cargo};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../src/http/endpoints/pages/licenses.txt");

const HEAD: &str = "rqlite, in Rust: MIT\nSQLite: public domain, https://sqlite.org/copyright.html\n";

pub fn run(_arguments: &[String]) -> anyhow::Result<()> {
    fs::write(FILE, document()?).context(FILE)
}

fn document() -> anyhow::Result<String> {
    let format = "{p}: {l}, {r}";
    let tree = ["tree", "--package=rqlite", "--edges=normal", "--target=all", "--prefix=none", "--format", format];
    let text = output(plain_cargo().args(tree))?;
    // `(*)` marks a crate that was listed before. Lines with a local path are our own packages.
    let is_foreign = |line: &&str| !line.is_empty() && !line.contains(" (/");
    let crates: BTreeSet<&str> = text.lines().map(|line| line.trim_end_matches(" (*)")).filter(is_foreign).collect();

    let metadata: Value = serde_json::from_str(&output(plain_cargo().args(["metadata", "--format-version=1"]))?)?;
    let mut texts = BTreeMap::<String, (String, Vec<String>)>::new();
    for package in metadata["packages"].as_array().context("cargo metadata lists no packages")? {
        let field = |name: &str| package[name].as_str().unwrap_or_default();
        let name = format!("{} v{}", field("name"), field("version"));
        if !crates.iter().any(|line| line.starts_with(&name) && line[name.len()..].starts_with([':', ' '])) {
            continue;
        }
        for text in licenses(Path::new(field("manifest_path")).parent().context("a manifest is in a folder")?)? {
            let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
            texts.entry(words).or_insert_with(|| (text, Vec::new())).1.push(name.clone());
        }
    }
    let mut texts: Vec<_> = texts.into_values().map(|(text, crates)| (crates.join(", "), text)).collect();
    texts.sort();
    let list = crates.into_iter().fold(HEAD.to_string(), |list, line| list + line + "\n");
    Ok(texts.into_iter().fold(list, |list, (crates, text)| format!("{list}\n──── {crates}\n\n{}\n", text.trim())))
}

/// Returns the license texts in a crate's folder: only the MIT license if the crate offers it, otherwise all of them.
fn licenses(folder: &Path) -> anyhow::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_uppercase();
        let is_license = ["LICENSE", "LICENCE", "COPYING", "NOTICE"].iter().any(|begin| name.starts_with(begin));
        if is_license && entry.path().is_file() {
            names.push((name, entry.path()));
        }
    }
    names.sort();
    if names.iter().any(|(name, _)| name.contains("MIT")) {
        names.retain(|(name, _)| name.contains("MIT"));
    }
    names.iter().map(|(_, path)| Ok(String::from_utf8_lossy(&fs::read(path)?).replace('\r', ""))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_is_that_of_the_dependencies_as_they_are() {
        let is_same = fs::read_to_string(FILE).unwrap() == document().unwrap();
        assert!(is_same, "src/http/endpoints/pages/licenses.txt is out of date: run `cargo xtask licenses`");
    }
}
