//! How this program names its version, operating system and processor, in the form that rqlite uses.
//!
//! The program has two versions: the version of rqlite that it replaces, which clients and tools check, and its own
//! release.

/// The version of rqlite that this program replaces. It is shown in headers, `/status`, `/nodes`, the shell and
/// `-version`.
pub const RQLITE_VERSION: &str = "10";

/// The release of this program. It is the version of the crate and of packages, and has a section in `CHANGELOG.md`.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The version of the compiler that has built this program, such as `1.95.0`.
pub const RUST: &str = env!("RQLITE_RUSTC_VERSION");

/// The commit that was built, if the variable `RQLITE_COMMIT` was set for the build.
pub const COMMIT: &str = match option_env!("RQLITE_COMMIT") {
    Some(commit) => commit,
    None => "unknown",
};

/// Returns the line that `rqlited -version` prints, without a line break. Tools match rqlite's wording, so this
/// program's release is appended at the end.
pub fn line() -> String {
    let os = os();
    let arch = arch();
    let sqlite = rusqlite::version();
    format!(
        "rqlited {RQLITE_VERSION} {os} {arch} rust{RUST} sqlite{sqlite} (commit {COMMIT}, compiler rustc) \
         release {RELEASE}"
    )
}

/// Returns Go's name for the operating system.
pub fn os() -> &'static str {
    match std::env::consts::OS {
        "macos" => "darwin",
        other => other,
    }
}

/// Returns Go's name for the processor.
pub fn arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_changelog_has_a_section_for_this_release() {
        let changelog = include_str!("../../CHANGELOG.md");
        let newest = changelog.lines().find_map(|line| line.strip_prefix("## "));
        assert_eq!(newest, Some(RELEASE));
    }
}
