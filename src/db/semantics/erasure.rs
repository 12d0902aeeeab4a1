//! `PRAGMA secure_delete`: whether a page is filled with zeros when it becomes free.
//!
//! A Hrana stream has a setting of its own. In any other request, the pragma changes the cluster's setting, which is
//! replicated state. Pages are erased if either of the two is on.

use rusqlite::Switch;

use crate::binding::fault::Fault;
use crate::writes::writer::{Erasure, Writer};

impl Writer {
    /// Returns the cluster's setting, after the request that has just been applied.
    pub fn secure_delete(&mut self) -> bool {
        let Erasure { is_on_in_cluster, after_request } = &mut self.erasure;
        *is_on_in_cluster = after_request.take().unwrap_or(*is_on_in_cluster);
        *is_on_in_cluster
    }

    pub fn set_secure_delete(&mut self, is_on_in_cluster: bool) {
        self.erasure = Erasure { is_on_in_cluster, after_request: None };
    }

    /// Gives the connection the settings for the request that begins.
    pub(crate) fn begin_erasure(&mut self) -> Result<(), Fault> {
        self.erasure.after_request = None;
        let in_cluster = self.erasure.is_on_in_cluster;
        let own = self.stream.map_or(in_cluster, |stream| stream.secure_delete);
        let set = |switch, is_on| rusqlite::set_switch(&self.connection.raw, switch, is_on).map_err(Fault::of);
        set(Switch::Erases, own)?;
        set(Switch::ErasesForCluster, in_cluster && self.stream.is_some())
    }

    /// Called after a request that has had a pragma.
    pub(crate) fn note_erasure(&mut self) {
        if self.stream.is_none() {
            self.erasure.after_request = Some(rusqlite::has_switch(&self.connection.raw, Switch::Erases));
        }
    }
}
