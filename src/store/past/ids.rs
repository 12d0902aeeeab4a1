//! The ids of clusters, timelines and runs. They become parts of the names of objects, so they consist of letters and
//! digits, and those that come from an object store are checked when they are decoded.

use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Serialize};

#[derive(Debug, thiserror::Error)]
#[error("it has an invalid id")]
pub struct InvalidId;

macro_rules! id {
    ($(#[$comment:meta])* $name:ident) => {
        $(#[$comment])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String")]
        pub struct $name(String);

        impl $name {
            pub fn parse(text: &str) -> Option<Self> {
                Self::try_from(text.to_string()).ok()
            }
        }

        impl TryFrom<String> for $name {
            type Error = InvalidId;

            fn try_from(text: String) -> Result<Self, InvalidId> {
                let is_valid = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric());
                if is_valid { Ok(Self(text)) } else { Err(InvalidId) }
            }
        }

        impl Deref for $name {
            type Target = str;

            fn deref(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

id! {
    /// Drawn when a cluster is formed. Copies of a node's disk share it.
    ClusterId
}

id! {
    TimelineId
}

id! {
    /// Names a sequence of writes, usually those of one term ([`rqlite_raft::runs`]). Where terms are unknown, the id of
    /// the cluster or of the timeline stands for all its writes.
    RunId
}

impl From<u64> for RunId {
    fn from(id: u64) -> Self {
        Self(format!("{id:016x}"))
    }
}

impl From<&ClusterId> for RunId {
    fn from(id: &ClusterId) -> Self {
        Self(id.0.clone())
    }
}

impl From<&TimelineId> for RunId {
    fn from(id: &TimelineId) -> Self {
        Self(id.0.clone())
    }
}
