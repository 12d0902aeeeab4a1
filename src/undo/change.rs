//! The kinds of changes that an undo makes, as clients see them.

/// What an undo does with a row, or with a part of the schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The undo restores something that the write has removed.
    Added,
    Removed,
    Changed,
}

/// What an undo does with a table, an index, a view, a trigger, or anything else that isn't a row.
#[derive(Clone, Debug, PartialEq)]
pub struct SchemaChange {
    pub change: Change,
    pub kind: String,
    pub name: String,
}

impl SchemaChange {
    pub(super) fn changed(kind: &str, name: &str) -> Self {
        Self { change: Change::Changed, kind: kind.into(), name: name.into() }
    }
}
