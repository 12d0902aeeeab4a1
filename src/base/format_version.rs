//! The format version: one number that covers everything that one release writes and another may have to read, such as
//! messages between nodes, log entries and files. `docs/design/format-versions.md` lists the versions, and says how to
//! add one. In `/status` and in the protocols, the format version is called `level`.

/// The highest format version that this program knows.
pub const LATEST: u32 = RELEASES.len() as u32;

/// The format version of the previous release, and the oldest that this program writes. A node that doesn't know it is
/// refused, and a cluster with a lower version is raised to it before it takes a write. Older data is only read.
pub const OLDEST: u32 = 9;

/// The format version that is assumed for data without a version.
pub const FIRST: u32 = 1;

/// The first release that knows each format version, from [`FIRST`] on.
const RELEASES: [&str; 10] = ["0.1.0", "0.2.0", "0.2.0", "0.3.0", "0.3.0", "0.3.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"];

/// Returns the format version for the value in a message or file. The value 0 means that none was written, and becomes
/// [`FIRST`].
pub fn named(version: u32) -> u32 {
    version.max(FIRST)
}

/// Returns the first release that supports `version`. `version` must not be above [`LATEST`].
pub fn release(version: u32) -> &'static str {
    RELEASES[named(version) as usize - 1]
}

/// Data in a format version that this program doesn't know.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it needs rqlited {release} or later (format version {version}; this program knows versions up to {LATEST})")]
pub struct TooNew {
    version: u32,
    release: String,
}

/// Fails if this program doesn't know `version`. `release` is the first release that does, according to the data.
pub fn check(version: u32, release: &str) -> Result<(), TooNew> {
    if version <= LATEST { Ok(()) } else { Err(TooNew { version, release: release.into() }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_format_version_has_a_release() {
        assert_eq!(release(0), "0.1.0");
        assert_eq!(release(FIRST), "0.1.0");
        let (released, new) = RELEASES.split_at(OLDEST as usize);
        assert_eq!(released.last(), Some(&"0.5.0"));
        let upcoming = env!("CARGO_PKG_VERSION");
        assert!(new.iter().all(|release| *release == upcoming), "a new format version belongs to the upcoming release");
    }
}
