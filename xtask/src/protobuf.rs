//! `cargo xtask protobuf`: rewrites the generated code of the protobuf messages. The generator is the package
//! `xtask/protobuf`, so that neither xtask nor a release build has to compile it.

use crate::cache;
use crate::step::{cargo_for_tests, run_shown};

pub fn run(_arguments: &[String]) -> anyhow::Result<()> {
    // This builds none of the server's crates, which may not compile with their old messages.
    let mut cargo = cargo_for_tests("test");
    cargo.args(["--test", "protobuf"]).env("UPDATE_PROTOBUF", "1");
    cache::around(&cache::target(), || run_shown("generate the protobuf messages", &mut cargo))
}
