//! Keeps a spreadsheet from running texts of the database as formulas, when it opens a file that the shell has written.
//!
//! Such a text gets an apostrophe before it, and is always quoted. `.import` drops the apostrophe only in quotes.

use std::borrow::Cow;
use std::cell::Cell;

use rqlite_base::escape;

/// Escapes the cells of a file, and counts them.
#[derive(Default)]
pub(crate) struct Formulas {
    count: Cell<u64>,
}

impl Formulas {
    /// Returns the escaped text, or `None` if `text` is harmless.
    pub(crate) fn escape(&self, text: &str) -> Option<String> {
        let Cow::Owned(escaped) = escape::cell(text) else { return None };
        self.count.set(self.count.get() + 1);
        Some(escaped)
    }

    /// Says how many cells of the file `name` were escaped, if there are any.
    pub(crate) fn report(&self, name: &str) {
        let count = self.count.get();
        if count > 0 {
            let cells = if count == 1 { "cell" } else { "cells" };
            notice!(
                "{name}: {count} {cells} escaped with an apostrophe, so that a spreadsheet runs no formula; --raw \
                 writes cells exactly"
            );
        }
    }
}

/// Whether an import would drop the first apostrophe of `text`, if it is in quotes.
pub(crate) fn looks_escaped(text: &str) -> bool {
    escape::unescaped_cell(text).len() < text.len()
}

/// Whether a formula begins within `text` for a spreadsheet that also splits CSV at semicolons and tabs.
pub(crate) fn has_inner_formula(text: &str) -> bool {
    text.split([';', '\t']).skip(1).any(|part| escape::cell(part) != part)
}
