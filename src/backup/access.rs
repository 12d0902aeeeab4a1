//! Reads and writes single objects, and explains an object store's errors and shortcomings.

pub(crate) mod document;
pub(crate) mod embedded;
pub(crate) mod identity;
pub(crate) mod pending_object;
pub(crate) mod store_checks;
pub mod store_errors;
pub(crate) mod unpack;
pub(crate) mod window;
