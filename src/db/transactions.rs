//! Interactive transactions. A client first runs its statements in a private overlay on the leader. At the commit,
//! every node runs them again and compares the results.

pub mod ledger;
pub mod outcome;
pub mod overlay;
pub(crate) mod overlays;
pub mod rowids;
pub mod scratch;
pub mod session;
pub mod table_set;
pub mod transaction;
