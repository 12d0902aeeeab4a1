//! What a script hands on to be run.

/// What can run now.
#[derive(Debug, PartialEq)]
pub(crate) enum Ready {
    Statement(String),
    /// A read inside a transaction. That many statements before it still wait.
    Read(String, usize),
    Transaction(Vec<String>),
    /// A transaction that was rolled back before a node had it, with its number of statements.
    Forgotten(usize),
    /// Enough statements wait for the node that has the transaction.
    Steps,
    /// The ends of a transaction that a node has.
    Commit,
    Rollback,
    /// A statement of a transaction that was undone.
    Refused,
}
