//! What a script passes on to be run.

#[derive(Debug, PartialEq)]
pub(crate) enum Runnable {
    Statement(String),
    /// A read inside a transaction, with the number of statements buffered before it.
    Read(String, usize),
    Transaction(Vec<String>),
    /// A transaction that was rolled back before a node had it, with its number of statements.
    Discarded(usize),
    /// Enough statements are buffered to send them to the node that has the transaction.
    Flush,
    /// The end of a transaction that is open on a node.
    Commit,
    Rollback,
    /// A statement of an aborted transaction.
    Refused,
}
