//! The parameters in the URL of a stream's request.

use crate::params::{Forwarding, parameters};
use rqlite_base::go;
use rqlite_store::query::ConsistencyLevel;

parameters! {
    pub(crate) struct StreamParams {
        /// The consistency level of reads outside of a transaction.
        pub level: ConsistencyLevel,
        /// Time limit for each statement outside of a transaction.
        pub db_timeout: Option<go::Duration>,
        pub forwarding: Forwarding,
    }
}
