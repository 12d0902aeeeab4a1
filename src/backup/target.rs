//! Which state a recovery is asked for, and where a state comes from.

use std::str::FromStr;

use super::history::moment::Moment;

/// Which state to recover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// The newest state in the store.
    Latest,
    /// The newest state that this source has.
    Only(Source),
    Moment(Moment),
}

/// Where a state comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Backup,
    Archive,
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "latest" => Ok(Self::Latest),
            "backup" => Ok(Self::Only(Source::Backup)),
            moment => moment.parse().map(Self::Moment),
        }
    }
}
