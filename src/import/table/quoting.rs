//! Which quotes mark a text. The reader and the shell's `.export` agree on this, so that an export comes back
//! unchanged.

pub use super::cell::are_needless;
use super::convert::Affinity;
use super::layout::is_total;
use super::{dates, numbers};

/// Whether `text` may be read as something else, unless its quotes mark it.
pub fn is_misleading(text: &str) -> bool {
    let is_date = dates::formats_of(text) != 0 && !dates::is_readable(text);
    let is_special = text == "\\N" || text == "\u{1a}" || text.starts_with("```") || is_total(text);
    numbers::is_number(text.trim()) || is_date || is_special
}

/// Whether an import into a column of the type `kind` takes texts for encoded BLOBs.
pub fn is_for_blobs(kind: &str) -> bool {
    Affinity::of(kind) == Affinity::Blob
}

/// Whether a column of the type `kind` takes a text only if its quotes mark it.
pub fn is_for_numbers(kind: &str) -> bool {
    let affinity = Affinity::of(kind);
    affinity.is_for_numbers() || affinity == Affinity::Boolean
}
