//! How long a text may be that the shell keeps in memory.

use super::error::Error;

/// Number of bytes that a line, a statement or a transaction may have.
pub(crate) const LENGTH_MAX: usize = 64 << 20;

pub(crate) fn too_long(what: &str) -> Error {
    Error::Usage(format!("the {what} is longer than {} MiB; .restore takes SQL text of any length", LENGTH_MAX >> 20))
}
