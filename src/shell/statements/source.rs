//! The scripts that are being read, and the position of a statement in them.

use std::sync::Arc;

/// A file or a pipe that is being read.
#[derive(Default)]
pub(crate) struct ScriptSource {
    pub(crate) line: u64,
    /// Where the current statement begins.
    pub(crate) start: ScriptLine,
    /// Whether foreign keys were enforced until this script switched them off.
    pub had_foreign_keys: bool,
}

/// A line of a script, for messages.
#[derive(Clone, Default)]
pub(crate) struct ScriptLine {
    /// The name of the file. `None`: standard input.
    name: Option<Arc<str>>,
    pub(crate) line: u64,
}

impl ScriptSource {
    pub(crate) fn file(name: String) -> ScriptSource {
        ScriptSource { start: ScriptLine { name: Some(name.into()), line: 0 }, ..ScriptSource::default() }
    }
}

impl std::fmt::Display for ScriptLine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{name}:{}: ", self.line),
            None => write!(f, "line {}: ", self.line),
        }
    }
}
