//! The level of format: one number for all that one version of the program writes and another may have to read, such as
//! messages between nodes, entries of the log, and files. `docs/design/levels.md` says what each level brought, and how to
//! add one.

/// The highest level that this program knows.
pub const LEVEL: u32 = RELEASES.len() as u32;

/// The level of whatever doesn't name one.
pub const FIRST: u32 = 1;

/// The first release that knows each level, from [`FIRST`] on.
const RELEASES: [&str; 4] = ["0.1.0", "0.2.0", "0.2.0", "0.2.0"];

/// Returns the level that a message or file names. 0 means that it names none.
pub fn named(level: u32) -> u32 {
    level.max(FIRST)
}

/// Returns the first release that knows `level`, which this program must know.
pub fn release(level: u32) -> &'static str {
    RELEASES[named(level) as usize - 1]
}

/// Data of a level that this program doesn't know.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it needs rqlited {release} or later (level {level} of format; this program knows levels up to {LEVEL})")]
pub struct TooNew {
    pub(crate) level: u32,
    pub(crate) release: String,
}

/// Fails if this program doesn't know `level`. `release` is the first release that does, as the data says.
pub fn check(level: u32, release: &str) -> Result<(), TooNew> {
    if level <= LEVEL { Ok(()) } else { Err(TooNew { level, release: release.into() }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_level_has_a_release() {
        assert_eq!(release(0), "0.1.0");
        assert_eq!(release(FIRST), "0.1.0");
        assert_eq!(release(LEVEL), env!("CARGO_PKG_VERSION"), "a new level belongs to the release in the making");
    }
}
