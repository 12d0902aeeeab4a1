//! The *fate* of a row that the write has changed: whether the row is reverted, and if not, why. It is stored as a
//! number in the column `fate` of the scratch table `change`.

use std::fmt;

/// What the undo does with a row. `GoesBack`: the row is reverted. `IsBack`: the row is already as it was before the
/// write. All other variants are reasons why the row is kept; [`Fate::REASONS`] describes them in the same order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    GoesBack,
    IsBack,
    Changed,
    Deleted,
    MayBeAnother,
    KeyTaken,
    RowidTaken,
    HasTwin,
    DeletedAgain,
    TableGone,
    Rejected,
    ParentGone,
    ParentStays,
    ParentReplaced,
    Referenced,
    Follows,
    Reindexed,
    MayBeMoved,
    HasMovedValue,
}

/// The SQL condition that a row of `change` is kept as it is now.
pub(super) const STAYS: &str = "fate > 1";

/// The SQL condition that a row of `change`, or one of its values, can't be reverted.
pub(super) const CONFLICTS: &str = "(fate > 1 OR fate = 0 AND cells GLOB '*x*')";

/// The SQL condition that a later write has changed a value of a row of `change` back to the old one. There is nothing
/// left to revert, but the undo isn't exact: that write may not have been a correction, as when a counter goes down for an
/// order, and up for a return.
pub(super) const HAS_RETURNED: &str = "returned GLOB '*x*'";

impl Fate {
    /// The description of each fate for clients. The first one is shown for a row that is reverted except for some of
    /// its values.
    pub(super) const REASONS: [&str; 19] = [
        "some of its values were changed since; only the others go back",
        "it was changed since, back to its old values, which may be by chance",
        "it was changed since",
        "it was deleted since",
        "rows were deleted since, and it may be a new one that has got the same number",
        "another row has its key now",
        "another row has its rowid now, by which a full-text index knows it",
        "an equal row was added since, perhaps by an earlier undo",
        "it was inserted again since, and then deleted again",
        "its table was dropped or renamed, or has other columns now",
        "its old values would violate a constraint now, such as UNIQUE",
        "the row that it refers to is gone",
        "the row that it refers to can't go back",
        "the row that it refers to may be another one now, which has got the same number",
        "another row refers to it",
        "triggers keep it in step with a row that can't go back",
        "its text in a full-text index was changed since",
        "it may be the only copy of a row that can't go back",
        "it may have the only copy of a value from a row that can't go back",
    ];
}

impl fmt::Display for Fate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (*self as u8).fmt(f)
    }
}
