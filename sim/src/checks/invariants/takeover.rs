//! A takeover never damages rqlite's files. Whenever a node starts, one of two things is true. Either all of rqlite's
//! files are in place and unchanged, so rqlite could start again. Or a guard file keeps rqlite from starting, and all
//! of its files have been set aside unchanged.
//!
//! Source: `docs/design/takeover.md`.

use generator::rqlite::Files;

/// Checks the data directory of `node`, which had rqlite's `files`. `content` reads a file in it.
pub fn check(node: &str, files: &Files, content: impl Fn(&str) -> Option<Vec<u8>>) -> Result<(), String> {
    let is_guarded = !files.is_empty() && content("raft.db").is_some_and(|guard| guard.starts_with(b"This is"));
    let place = if is_guarded { "takeover/rqlite/" } else { "" };
    let lost = files.iter().find(|(name, bytes)| content(&format!("{place}{name}")).as_ref() != Some(bytes));
    lost.map_or(Ok(()), |(name, _)| Err(format!("takeover: {node} has lost rqlite's file {place}{name}")))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_file_that_is_in_neither_place_is_found() {
        let files = vec![("raft.db".to_string(), b"log".to_vec())];
        assert!(super::check("n1", &files, |_| Some(b"log".into())).is_ok());
        assert!(super::check("n1", &files, |name| (name == "raft.db").then(|| b"This is".into())).is_err());
    }
}
