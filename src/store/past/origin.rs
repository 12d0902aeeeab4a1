//! What a cluster's database began with. The replicated state stores this as a string, in `Applied::loaded_sha256`:
//!
//! | string | meaning |
//! |---|---|
//! | empty | The cluster began empty. |
//! | `SHA256` | A file was loaded. |
//! | `SHA256 TIMELINE/INDEX` | The cluster was recovered from a log archive. The checksum may be empty. |
//! | `INCARNATION` | The cluster has taken over from rqlite. |

use std::fmt;

use super::points::TimelineEntry;

/// What a cluster's database was loaded from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// SHA-256 of the loaded file. After a recovery from a log archive, it is the SHA-256 of the full backup beside the
    /// archive, which allows the cluster to replace that backup.
    pub sha256: String,
    /// The timeline and the entry with which that log archive ended.
    pub end: Option<TimelineEntry>,
}

impl Origin {
    /// Returns the origin of a cluster that has taken over from rqlite. No file was loaded, so the name of the
    /// `incarnation` stands in for the checksum. It matches no backup, but shows that the cluster didn't begin empty.
    pub fn takeover(incarnation: &str) -> Self {
        Self { sha256: incarnation.into(), end: None }
    }

    /// Decodes the stored form, which `to_string` returns.
    pub fn parse(text: &str) -> Self {
        let (sha256, end) = text.split_once(' ').unwrap_or((text, ""));
        let end = end.split_once('/').and_then(|(timeline, index)| {
            Some(TimelineEntry { timeline: timeline.into(), index: index.parse().ok()? })
        });
        Self { sha256: sha256.into(), end }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.sha256)?;
        self.end.iter().try_for_each(|TimelineEntry { timeline, index }| write!(f, " {timeline}/{index}"))
    }
}
