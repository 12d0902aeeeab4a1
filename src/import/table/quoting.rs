//! The rules by which quotes *mark* a CSV value as a string, so that it isn't read as a number or a date. The reader
//! and the shell's `.export` share these rules, so that importing an export gives the same values.

pub use super::cell::are_needless;
use super::convert::Affinity;
use super::layout::is_total;
use super::{dates, numbers};

/// Whether an import could take the string `text` for something else, such as a number, unless quotes mark it as a
/// string.
pub fn is_misleading(text: &str) -> bool {
    let is_date = dates::formats_of(text) != 0 && !dates::is_readable(text);
    let is_special = text == "\\N" || text == "\u{1a}" || text.starts_with("```") || is_total(text);
    numbers::is_number(text.trim()) || is_date || is_special
}

/// Whether an import into a column of the type `kind` decodes strings as BLOBs.
pub fn is_for_blobs(kind: &str) -> bool {
    Affinity::of(kind) == Affinity::Blob
}

/// Whether a column of the type `kind` accepts a string only if quotes mark it as one.
pub fn is_for_numbers(kind: &str) -> bool {
    let affinity = Affinity::of(kind);
    affinity.is_for_numbers() || affinity == Affinity::Boolean
}
