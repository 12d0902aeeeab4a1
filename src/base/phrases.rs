//! The parts of a node's error messages that the shell has to recognise.
//!
//! rqlite's HTTP API has no error codes, so a message is all that a client gets. The server builds these messages from
//! the constants below, and `src/shell/node_error.rs` turns them back into variants. Because both sides use the same
//! constants, rewording a message can't silently change what the shell does. The shell also talks to older nodes and
//! to rqlite, so the constants themselves must stay as they are.

/// The whole message of a node that has no leader, and has therefore done nothing.
pub const LEADER_NOT_FOUND: &str = "leader not found";

/// The beginning of the message of a node that couldn't connect to its leader, and has therefore done nothing.
pub const DIAL_FAILED: &str = "dial tcp";

/// The whole message for a pragma that only the cluster itself may run, such as `journal_mode`.
pub const DISALLOWED_PRAGMA: &str = "disallowed pragma";

/// Follows the name of a pragma that would change only the node that runs it.
pub const PRAGMA_REFUSED: &str = "is refused";

/// The whole message for a write that was sent as a query.
pub const WRITE_IN_QUERY: &str = "attempt to change database via query operation";

/// Part of each message about a transaction that has certainly failed.
pub const NOTHING_WRITTEN: &str = "nothing was written";

/// The beginning of the advice to preview an undo, which follows the reason why the undo was refused.
pub const COMPARE_ADVICE: &str = "; /db/compare shows";

/// The beginning of the advice to restore a table under another name, which follows the reason why an undo was refused.
pub const BESIDE_ADVICE: &str = ". Any table can still be restored beside the present one";
