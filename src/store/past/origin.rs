//! What a cluster's database began with. The replicated state stores this as a string, which is empty if the cluster
//! began empty. Otherwise it has these words:
//!
//! | word | meaning |
//! |---|---|
//! | `SHA256` | The checksum of the loaded file, or the incarnation of a takeover. It comes first, and may be empty. |
//! | `TIMELINE/INDEX` | The cluster was recovered from a log archive. |
//! | `RUN-TERM-INDEX` | One of [`Origin::marks`]. |
//! | `+CLUSTER`, `!CLUSTER` | A person has chosen this cluster, or passed it over. A promoted standby passes its production over. |

use std::fmt;

use super::ids::ClusterId;
use super::points::{Mark, TimelineEntry};

/// What a cluster's database was loaded from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Origin {
    /// SHA-256 of the loaded file. After a recovery from a log archive, it is that of the full backup beside the archive.
    pub sha256: String,
    /// The timeline and the entry with which that log archive ended.
    pub end: Option<TimelineEntry>,
    /// Entries that the recovered state has. The last of them is at or after its last write.
    pub marks: Vec<Mark>,
    /// The cluster that the setting `cluster` has named, and the other candidates of that recovery.
    pub chosen: Option<ClusterId>,
    pub passed_over: Vec<ClusterId>,
}

impl Origin {
    /// Returns the origin of a cluster that has taken over from rqlite. No file was loaded, so the name of the
    /// `incarnation` stands in for the checksum. It matches no backup, but shows that the cluster didn't begin empty.
    pub fn takeover(incarnation: &str) -> Self {
        Self { sha256: incarnation.into(), ..Self::default() }
    }

    /// Decodes the stored form, which `to_string` returns.
    pub fn parse(text: &str) -> Self {
        let mut words = text.split(' ');
        let mut origin = Self { sha256: words.next().unwrap_or_default().into(), ..Self::default() };
        for word in words {
            if let Some((timeline, index)) = word.split_once('/') {
                origin.end = index.parse().ok().map(|index| TimelineEntry { timeline: timeline.into(), index });
            } else if let Some(cluster) = word.strip_prefix('+') {
                origin.chosen = ClusterId::parse(cluster);
            } else if let Some(cluster) = word.strip_prefix('!') {
                origin.passed_over.extend(ClusterId::parse(cluster));
            } else {
                origin.marks.extend(Mark::parse(word));
            }
        }
        origin
    }

    /// Whether the cluster is a promoted standby.
    pub fn is_promotion(&self) -> bool {
        self.chosen.is_none() && !self.passed_over.is_empty()
    }

    /// Whether the cluster began without data.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.sha256)?;
        self.end.iter().try_for_each(|TimelineEntry { timeline, index }| write!(f, " {timeline}/{index}"))?;
        self.marks.iter().try_for_each(|mark| write!(f, " {mark}"))?;
        self.chosen.iter().try_for_each(|cluster| write!(f, " +{cluster}"))?;
        self.passed_over.iter().try_for_each(|cluster| write!(f, " !{cluster}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_keep_their_stored_form() {
        for stored in ["", "ab", "ab t/20", " t/20", "ab t/20 c-2-20 r-2-18 +c !d !e"] {
            assert_eq!(Origin::parse(stored).to_string(), stored);
        }
    }
}
