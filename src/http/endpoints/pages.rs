//! The endpoints with fixed content: the console, the licenses, and the description of the API.

pub(crate) mod console;
pub(crate) mod licenses;
pub(crate) mod openapi;
