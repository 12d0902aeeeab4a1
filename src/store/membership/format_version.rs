//! Finds out to which format version the cluster is to be raised (`docs/design/format-versions.md`).
//! [`super::settings`] raises it. From then on, nodes that don't support it are refused ([`rqlite_peer::identity`]).

use std::sync::Arc;

use super::members::Members;
use crate::lifecycle::core::Core;
use rqlite_base::format_version::{self, OLDEST};

/// The cluster's format version, and the next one that its members support.
pub(crate) struct FormatVersion {
    pub(crate) core: Arc<Core>,
    pub(crate) members: Arc<Members>,
}

impl FormatVersion {
    /// Returns the cluster's format version.
    pub(crate) fn current(&self) -> u32 {
        format_version::named(self.core.observed.get().applied.format_version)
    }

    /// Returns [`OLDEST`] if the cluster's version is lower. That version needs no member's consent, because the
    /// handshake refuses every node that doesn't know it.
    pub(crate) fn overdue(&self) -> Option<u32> {
        (self.current() < OLDEST).then_some(OLDEST)
    }

    /// Returns the highest format version that all members support, if the cluster's is lower.
    pub(crate) fn next(&self) -> Option<u32> {
        let known = |id: &str| self.members.introduction(id).map_or(OLDEST, |hello| hello.format_version);
        // Also limit the version to this node's own, because a leader that is being removed isn't among the members.
        let next = self.members.list().iter().map(|member| known(&member.id)).min()?.min(known(self.members.id()));
        (next > self.current()).then_some(next)
    }
}
