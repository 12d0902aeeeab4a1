//! The state of the cluster's timeline. The replicated state stores it as one string, which only this module encodes
//! and decodes.

use super::points::TimelineEntry;
use crate::ids::TimelineId;

/// How far the cluster has got with its timeline in the log archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimelineState {
    /// The cluster has no timeline. Stored as the empty string.
    None,
    /// The first base backup is being uploaded, so the cluster keeps its log although the archive has no timeline yet.
    /// `after` is the end of the previous timeline, which another leader needs to restart the upload. Stored as the
    /// placeholder `-TIMELINE-INDEX`, or `-` if there is no previous timeline.
    Beginning { after: TimelineEntry },
    /// The archive has the timeline with this name. Stored as the name.
    Begun(TimelineId),
}

impl TimelineState {
    pub fn decode(stored: &TimelineId) -> Self {
        match stored.strip_prefix('-') {
            Some(previous) => {
                let after = previous.rsplit_once('-').and_then(|(timeline, index)| {
                    Some(TimelineEntry { timeline: timeline.into(), index: index.parse().ok()? })
                });
                Self::Beginning { after: after.unwrap_or_default() }
            }
            None if stored.is_empty() => Self::None,
            None => Self::Begun(stored.clone()),
        }
    }

    pub fn encode(&self) -> TimelineId {
        match self {
            Self::None => TimelineId::default(),
            Self::Beginning { after } if after.timeline.is_empty() => "-".into(),
            Self::Beginning { after } => format!("-{}-{}", after.timeline, after.index).into(),
            Self::Begun(name) => name.clone(),
        }
    }

    pub fn is_beginning(&self) -> bool {
        matches!(self, Self::Beginning { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_keep_their_stored_form() {
        for (stored, state) in [
            ("", TimelineState::None),
            ("-", TimelineState::Beginning { after: TimelineEntry::default() }),
            ("-ab-17", TimelineState::Beginning { after: TimelineEntry { timeline: "ab".into(), index: 17 } }),
            ("ab", TimelineState::Begun("ab".into())),
        ] {
            assert_eq!(TimelineState::decode(&stored.into()), state);
            assert_eq!(state.encode(), stored);
        }
    }
}
