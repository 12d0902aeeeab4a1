//! What happens around the handler of every endpoint: permissions, headers, limits on memory, forwarding to the leader,
//! and retries.

pub(crate) mod checks;
mod contained_body;
pub(crate) mod headers;
pub mod memory;
pub(crate) mod origin;
pub(crate) mod proxy;
pub(crate) mod recording;
pub(crate) mod resend;
pub(crate) mod trace;
