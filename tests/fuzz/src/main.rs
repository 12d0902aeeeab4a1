//! The program that `cargo xtask fuzz` runs. `FUZZ_TARGET` is the name of the target that gets the input.
#![no_main]
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::sync::LazyLock;

static RUN: LazyLock<fn(&[u8])> = LazyLock::new(|| {
    let name = std::env::var("FUZZ_TARGET").expect("FUZZ_TARGET is set");
    fuzz::TARGETS.iter().find(|(known, _)| *known == name).expect("there is such a target").1
});

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| RUN(bytes));
