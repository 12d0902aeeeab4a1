//! Fuzz tests: all parsers of data from outside get random bytes. They must not panic, hang, or take much memory.
//!
//! `cargo xtask fuzz` looks for new inputs. An input that makes a parser fail is stored in `fixtures/fuzz/TARGET`, and
//! the test below runs all inputs there. To add a target, add a module, a row in [`TARGETS`], and such a directory with
//! an input.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod configuration;
pub mod database;
pub mod flags;
pub mod http;
pub mod log;
pub mod messages;
pub mod snapshot;
pub mod sql;
pub mod takeover;

mod directory;

/// Name and function of a target.
pub type Target = (&'static str, fn(&[u8]));

/// All targets.
pub const TARGETS: [Target; 9] = [
    ("configuration", configuration::run),
    ("database", database::run),
    ("flags", flags::run),
    ("http", http::run),
    ("log", log::run),
    ("messages", messages::run),
    ("snapshot", snapshot::run),
    ("sql", sql::run),
    ("takeover", takeover::run),
];

#[cfg(test)]
mod tests {
    use std::fs;
    use std::panic::catch_unwind;
    use std::path::Path;

    use super::TARGETS;

    #[test]
    fn all_known_inputs_pass() {
        for (name, run) in TARGETS {
            let directory = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../fixtures/fuzz")).join(name);
            let mut count = 0;
            for file in fs::read_dir(&directory).unwrap() {
                let path = file.unwrap().path();
                let bytes = fs::read(&path).unwrap();
                assert!(catch_unwind(|| run(&bytes)).is_ok(), "{}", path.display());
                count += 1;
            }
            assert!(count > 0, "{name} has no inputs");
        }
    }
}
