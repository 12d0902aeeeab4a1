//! Every acknowledged write is in the database. An answer with status 200 acknowledges a write, as in rqlite.
//! [`super::model`] checks that the write stays in the database.

use crate::checks::operations::Index;
use crate::database::ops::OpId;

/// Checks at an acknowledgement that the operation was applied, and at the index that the answer names. Returns that
/// index.
pub fn check(id: OpId, reported: Option<Index>, applied: Option<Index>) -> Result<Index, String> {
    match (reported, applied) {
        (_, None) => Err(format!("acknowledged: operation {id} was acknowledged but never applied")),
        (Some(reported), Some(applied)) if reported != applied => {
            Err(format!("acknowledged: operation {id} was applied at {applied}, the answer says {reported}"))
        }
        (_, Some(applied)) => Ok(applied),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acknowledged_write_that_was_not_applied_is_found() {
        assert!(check(1, Some(5), None).is_err());
        assert!(check(1, Some(5), Some(6)).is_err());
        assert_eq!(check(1, None, Some(6)), Ok(6));
    }
}
