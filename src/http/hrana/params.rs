//! The parameters in the URL of a stream's request.

use std::time::Duration;

use crate::requests::params::{Forwarding, parameters};
use rqlite_base::go;
use rqlite_store::query::ConsistencyLevel;

parameters! {
    pub(crate) struct StreamParams {
        /// The consistency level of reads outside of a transaction.
        pub level: ConsistencyLevel,
        /// Time limit for each statement outside of a transaction, and for a transaction that comes whole.
        pub db_timeout: Option<go::Duration>,
        pub forwarding: Forwarding,
    }
}

impl StreamParams {
    pub(crate) fn time_limit(&self) -> Option<Duration> {
        self.db_timeout.and_then(|limit| limit.positive())
    }
}
