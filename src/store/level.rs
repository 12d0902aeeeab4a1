//! Finds out whether all members know a higher level of format than the cluster has (`docs/design/levels.md`). Then
//! [`super::settings`] raises it, and nodes that don't know it are refused ([`crate::peer::identity`]).

use super::Store;
use crate::level::{self, FIRST, LEVEL};

impl Store {
    /// Returns the cluster's level of format.
    pub fn level(&self) -> u32 {
        level::named(self.observed.lock().level)
    }

    /// Returns the highest level that all members know, if the cluster's is lower.
    pub(super) fn next_level(&self) -> Option<u32> {
        let known = |id: &str| self.introduction(id).map_or(FIRST, |hello| level::named(hello.level));
        // A leader that is being removed isn't among the members.
        let next = self.members().iter().map(|member| known(&member.id)).min()?.min(LEVEL);
        (next > self.level()).then_some(next)
    }
}
