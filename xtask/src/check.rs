//! `cargo xtask check`: a quicker version of the checks of CI. Run it before a commit. It writes nothing but build
//! output.

use crate::step::cargo;
use crate::{cache, test};

pub fn run(_arguments: &[String]) -> anyhow::Result<()> {
    cargo(&["fmt", "--all", "--check"])?;
    cache::around(&cache::target(), || cargo(&["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"]))?;
    test::run(&[])?;
    cargo(&["xtask", "sim", "--seeds", "0..4"])
}
