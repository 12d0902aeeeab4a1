//! Generates the code of the protobuf messages, in a directory of `OUT_DIR` for each crate. `compare.rs` uses it.
#![allow(clippy::disallowed_methods)]

use std::path::Path;
use std::{env, fs};

/// The crates in `src` that have protobuf files, with these files.
const CRATES: [(&str, &[&str]); 5] = [
    ("cluster", &["cluster.proto"]),
    ("db", &["command/command.proto", "files/state.proto", "changes/changes.proto"]),
    ("otlp", &["otlp.proto"]),
    ("peer", &["peer.proto"]),
    ("raft", &["raft.proto", "rpc.proto"]),
];

fn main() {
    let out = env::var_os("OUT_DIR").expect("cargo sets OUT_DIR");
    // An earlier run may have left the code of a file that no longer exists.
    fs::remove_dir_all(&out).expect("OUT_DIR can be emptied");
    for (name, files) in CRATES {
        let source = Path::new("../../src").join(name);
        for file in files {
            println!("cargo::rerun-if-changed={}", source.join(file).display());
        }
        let target = Path::new(&out).join(name);
        fs::create_dir_all(&target).expect("OUT_DIR can be written to");
        let descriptors = protox::compile(files, [source]).expect("the protobuf files are valid");
        prost_build::Config::new()
            .out_dir(target)
            // Fields of type `bytes` become `Bytes`, which share the buffer that they were read into instead of copying it.
            .bytes(["."])
            // This type is written by hand: a password must not be printed.
            .extern_path(".rqlite.cluster.Credentials", "rqlite_auth::Credentials")
            // This type is written by hand: its statements stay encoded until they are used.
            .extern_path(".rqlite.command.Execute", "crate::command::Execute")
            // This field is large. Without a box, every kind of request would take as much memory as a snapshot request.
            .boxed(".rqlite.raft.InstallSnapshot.applied")
            .compile_fds(descriptors)
            .expect("the protobuf files compile");
    }
}
