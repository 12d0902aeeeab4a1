//! The state that a recovery is asked for, and where that state comes from.

use std::str::FromStr;

use crate::archive::restoring::recovery_point::RecoveryPoint;
use rqlite_base::point_name;
use rqlite_base::world::Clock;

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

impl Target {
    /// Parses the value of `-at`. Unlike a file, which is read again on other days, it may have a time such as `10m`.
    pub fn parse(text: &str, clock: &dyn Clock) -> Result<Self, String> {
        match text.parse() {
            Ok(Self::Point(_)) | Err(_) => RecoveryPoint::parse_unambiguous(text, clock).map(Self::Point),
            target => target,
        }
    }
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
