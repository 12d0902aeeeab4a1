//! **Backups are isolated.** A backup is the database at the index in its response header, and contains every write
//! that was acknowledged before the backup was requested. Any response that arrives complete with status 200 must be a
//! valid backup.
//!
//! Source: `docs/reference/backup-and-restore.md`; `docs/design/hazards.md#s36`, `#s37`.

use crate::checks::operations::{DatabaseState, Index};
use crate::database::backup_form::{Form, Format};
use crate::database::content::Content;

/// Checks a backup that has the content `found` and claims to be at `index`. `state` is the state that the nodes had at
/// that index. `baseline` is the newest index that any client had seen when the backup was requested.
pub fn check(
    baseline: Index,
    index: Index,
    form: Form,
    found: Content,
    state: Option<DatabaseState>,
) -> Result<(), String> {
    ensure!(index >= baseline, "isolation: a backup at {index}, after index {baseline} was acknowledged");
    // Restoring an SQL dump may rebuild its full-text indexes, which changes the hash. Only the model can check a dump.
    if form.format == Format::Sql {
        return Ok(());
    }
    let hash = |content: Content| if form.keeps_rowids() { content.hash } else { content.without_rowids };
    let found = hash(found);
    let wanted = state.map(|state| hash(state.content));
    ensure!(wanted == Some(found), "isolation: a backup isn't the state at its index, {index}: {form:?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::history::History;
    use crate::checks::invariants::tests::{applied, state, two_writes, write};

    const VACUUMED: Form = Form { format: Format::Vacuum, ..Form::PLAIN };

    #[test]
    fn a_backup_of_another_index_is_found() {
        let (mut history, [first, second]) = two_writes();
        let content = state(&[first, second]).content;
        history.backup(Some(7), 8, Form::PLAIN, content);
        history.backup(Some(7), 8, VACUUMED, Content { hash: 0, ..content });
        assert_eq!(history.violation(), None);
        history.backup(Some(7), 7, Form::PLAIN, content);
        assert!(history.violation().unwrap().contains("the state at its index, 7"));

        for (form, found) in
            [(Form::PLAIN, Content { hash: 0, ..content }), (VACUUMED, Content { without_rowids: 0, ..content })]
        {
            assert!(check(7, 8, form, found, history.operations().state_at(8)).is_err(), "{form:?}");
        }
    }

    #[test]
    fn a_backup_that_misses_an_acknowledged_write_is_found() {
        let mut history = History::default();
        let first = write(&mut history);
        applied(&mut history, 7, &[first]);
        history.acknowledge(first, Some(7));
        history.backup(Some(history.baseline()), 6, Form::PLAIN, state(&[]).content);
        assert!(history.violation().unwrap().contains("after index 7 was acknowledged"));
    }

    /// A follower may apply committed entries before its leader does, and before any client is told of them. A backup
    /// of the follower's local data therefore doesn't oblige later answers to show these entries.
    #[test]
    fn what_a_follower_shows_of_its_own_is_no_promise_of_the_leader() {
        let (mut history, [first, second]) = two_writes();
        history.backup(None, 8, Form::PLAIN, state(&[first, second]).content);
        assert_eq!((history.violation(), history.baseline()), (None, 0));
        history.backup(Some(0), 8, Form::PLAIN, state(&[first, second]).content);
        assert_eq!(history.baseline(), 8);
    }
}
