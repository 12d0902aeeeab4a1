//! `cargo xtask sbom`: lists all dependencies of the programs for a release, in the format of CycloneDX.

use std::fs;
use std::path::Path;

use anyhow::Context;
use serde_json::Value;

use crate::step::{ROOT, output, plain_cargo};
use crate::tool;

const FILE: &str = "target/rqlite.cdx.json";

pub fn run(_arguments: &[String]) -> anyhow::Result<()> {
    let root = fs::canonicalize(ROOT)?;
    let options = ["--format", "json", "--spec-version", "1.5", "--no-build-deps", "--manifest-path", "Cargo.toml"];
    tool::run("cyclonedx", "0.5.10", &options, &[])?;
    let written = root.join("rqlite.cdx.json");
    // The entries of our own crates contain the path of the checkout. Replace it by a fixed path.
    let list = fs::read_to_string(&written)?.replace(&format!("file://{}", root.display()), "file:///rqlite");
    fs::write(root.join(FILE), list)?;
    // cargo-cyclonedx writes a list beside the manifest of each package of the workspace. Remove these lists.
    let workspace = output(plain_cargo().args(["metadata", "--no-deps", "--format-version=1"]))?;
    let workspace: Value = serde_json::from_str(&workspace)?;
    for package in workspace["packages"].as_array().context("cargo metadata lists no packages")? {
        let field = |name: &str| package[name].as_str().unwrap_or_default();
        let list = Path::new(field("manifest_path")).with_file_name(format!("{}.cdx.json", field("name")));
        if list.exists() {
            fs::remove_file(list)?;
        }
    }
    println!("{FILE}");
    Ok(())
}
