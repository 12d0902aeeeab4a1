//! **A restore overwrites.** A load replaces the whole database with exactly the loaded file. A cluster that starts
//! with the data of another cluster serves no request before it has that data. [`super::model`] checks the content of
//! the inherited data, and restores of an earlier state.
//!
//! Source: `docs/design/hazards.md#s50`.

use crate::checks::operations::Index;
use crate::database::ops::OpId;

/// Checks the load `op`, which was applied at `index`. `file` is the hash of the loaded file's content, and `applied`
/// is the hash of the database after the load.
pub fn check(op: OpId, index: Index, file: u64, applied: u64) -> Result<(), String> {
    ensure!(
        file == applied,
        "overwrite: operation {op} at {index} loaded {file:016x}, the database has {applied:016x}"
    );
    Ok(())
}

/// Checks that a cluster which has just run a client's statements is not still waiting for its inherited data.
pub fn check_served(awaits_data: bool) -> Result<(), String> {
    ensure!(!awaits_data, "overwrite: a request was served before the cluster had its data");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_that_mixes_is_found() {
        assert!(check(1, 7, 5, 5).is_ok());
        assert!(check(1, 7, 5, 6).is_err());
        assert!(check_served(true).is_err());
    }
}
