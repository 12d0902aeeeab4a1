//! Compares the directory `generated` of each crate with what `xtask/protobuf/build.rs` has generated. With
//! `UPDATE_PROTOBUF` in the environment, as `cargo xtask protobuf` sets it, the test first rewrites these directories.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::{env, fs};

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../src");

#[test]
fn the_generated_code_is_that_of_the_protobuf_files() {
    let crates: Vec<_> = fs::read_dir(env!("OUT_DIR")).unwrap().map(Result::unwrap).collect();
    assert!(!crates.is_empty(), "nothing was generated");
    for entry in crates {
        let generated = files(&entry.path());
        let directory = Path::new(SOURCE).join(entry.file_name()).join("generated");
        // Files that are up to date keep their time, so that their crate isn't compiled again.
        if env::var_os("UPDATE_PROTOBUF").is_some() && files(&directory) != generated {
            // A new crate doesn't have the directory yet.
            let _ = fs::remove_dir_all(&directory);
            fs::create_dir(&directory).unwrap();
            for (name, code) in &generated {
                fs::write(directory.join(name), code).unwrap();
            }
        }
        let is_same = files(&directory) == generated;
        assert!(is_same, "src/{}/generated is out of date: run `cargo xtask protobuf`", entry.file_name().display());
    }
}

/// Returns the texts of the files in `directory` by their names. A directory that is missing has none.
fn files(directory: &Path) -> BTreeMap<OsString, String> {
    let entries = fs::read_dir(directory).into_iter().flatten().map(Result::unwrap);
    entries.map(|entry| (entry.file_name(), fs::read_to_string(entry.path()).unwrap())).collect()
}
