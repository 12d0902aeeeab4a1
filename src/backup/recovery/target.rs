//! The state that a recovery is asked for, and where that state comes from.

use std::str::FromStr;

use crate::archive::restoring::recovery_point::RecoveryPoint;
use rqlite_base::point_name;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// The newest state in the object store.
    Latest,
    /// The newest state that this source has.
    Only(RecoverySource),
    Point(RecoveryPoint),
    /// The recovery point with this name.
    Named(String),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RecoverySource {
    #[default]
    Backup,
    Archive,
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "latest" => Ok(Self::Latest),
            "backup" => Ok(Self::Only(RecoverySource::Backup)),
            name if point_name::is_valid(name) => Ok(Self::Named(name.into())),
            point => point.parse().map(Self::Point),
        }
    }
}
