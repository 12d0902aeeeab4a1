//! The texts that are being read, and where a statement stands in them.

use std::sync::Arc;

/// A text that is being read.
#[derive(Default)]
pub(crate) struct Source {
    pub(crate) line: u64,
    /// Where the current statement begins.
    pub(crate) start: Place,
    /// Whether foreign keys were enforced until this text switched them off.
    pub had_foreign_keys: bool,
}

/// A line of a text, for messages.
#[derive(Clone, Default)]
pub(crate) struct Place {
    /// The name of the file. `None`: standard input.
    name: Option<Arc<str>>,
    pub(crate) line: u64,
}

impl Source {
    pub(crate) fn file(name: String) -> Source {
        Source { start: Place { name: Some(name.into()), line: 0 }, ..Source::default() }
    }
}

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{name}:{}: ", self.line),
            None => write!(f, "line {}: ", self.line),
        }
    }
}
