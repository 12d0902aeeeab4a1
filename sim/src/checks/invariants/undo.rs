//! An undo (`/db/restore`) reverts what it was asked to revert, and nothing else. If its answer says that it is
//! complete, it has reverted all of that.
//!
//! Source: `docs/guide/time-travel-and-undo.md`.

use std::collections::BTreeSet;

use generator::lines::Lines;
use generator::undo::{Coverage, table_of};

use crate::checks::operations::Target;
use crate::database::lines::difference;

/// The simulation's fixed tables, as opposed to those from the generator. Of these tables, the operations that get
/// undone write only to `ops`.
const OWN: [&str; 11] =
    ["ops", "kv", "trail", "noise", "counter", "parent", "child", "account", "register", "words", "filler"];

/// What an undo must have done, beyond keeping the later writes.
#[derive(Clone, Copy, Debug)]
pub struct Demands {
    /// Its answer says that it has reverted everything.
    pub is_complete: bool,
    /// It has answered, and no later operation was meant for the generated tables. So it has no reason to keep a row.
    pub is_unopposed: bool,
}

/// Checks an undo that has changed the state `now` into `result`. `before` is the state to go back to. `after` is the
/// state right after the undone write or, for a table, the state when the undo was requested.
pub fn check(target: &Target, [before, after, now, result]: [&Lines; 4], demands: Demands) -> Result<Coverage, String> {
    let same = |wanted: Lines, found: Lines, why: &str| -> Result<(), String> {
        ensure!(wanted == found, "{why}: {}", difference(&wanted, &found));
        Ok(())
    };
    let mut coverage = Coverage::default();
    match target {
        Target::Database(_) => same(before.visible(), result.visible(), "it isn't the earlier database")?,
        Target::Table(_, name) => {
            let rows = |lines: &Lines| select(&lines.only(&["row"]), |table| table == name);
            let others = |lines: &Lines| select(lines, |table| OWN.contains(&table));
            same(others(now), others(result), "other tables have changed")?;
            // A write that runs concurrently with the undo may be treated as a later write, and be kept. The table must
            // therefore match `before` only if nothing has changed it since the request.
            let is_judged = demands.is_complete && rows(after) == rows(now);
            coverage.count(is_judged);
            if is_judged {
                same(rows(before), rows(result), "it isn't the earlier table")?;
            }
        }
        Target::Write(..) => {
            // Ignore tables that were dropped or altered after the write: their lines don't show what the undo should
            // do to them.
            let tables = |lines: Lines| BTreeSet::from_iter(lines.iter().map(|(line, _)| table_of(&line).to_string()));
            let altered = tables(after.only(&["schema"]).step_to(&now.only(&["schema"])));
            let judged = |lines: &Lines| lines.iter().filter(|(line, _)| !altered.contains(table_of(line))).collect();
            let states: [Lines; 5] = [before, after, now, now, result].map(judged);
            coverage = generator::undo::check(states.each_ref(), demands.is_complete)?;
            coverage.skipped += tables(before.step_to(after)).intersection(&altered).count() as u64;
            let generated = |lines: &Lines| select(lines, |table| !OWN.contains(&table));
            if demands.is_unopposed && generated(after) == generated(now) && !is_key_taken([before, after, now]) {
                same(generated(before), generated(result), "nothing was in its way")?;
            }
        }
    }
    Ok(coverage)
}

/// Returns `after` as it looks to an undo that was planned in the state `sent`, in which its request began.
///
/// A row that was already back in that state gives the plan nothing to do. If a concurrent write then changes the row
/// again, that is a later write, which the undo keeps. If the undo was planned after that write, it can't tell the
/// write from the mistake, and reverts the row. Both outcomes are right.
pub fn as_planned([before, after, sent, now]: [&Lines; 4]) -> Lines {
    let is_rewritten = |line: &str| sent.count(line) == before.count(line) && now.count(line) != sent.count(line);
    after.iter().chain(after.step_to(before).iter().filter(|(line, _)| is_rewritten(line))).collect()
}

/// Whether the undone write had removed a row of `ops`, and a later operation has reused the key of that row. This can
/// happen if the undone write was itself an undo.
fn is_key_taken(states: [&Lines; 3]) -> bool {
    let [before, after, now] = states.map(|lines| select(&lines.only(&["row"]), |table| table == "ops"));
    let key = |line: &str| line.split('|').nth(2).map(String::from);
    before.without(&after).iter().any(|(gone, _)| now.iter().any(|(line, _)| key(&line) == key(&gone)))
}

/// Returns the lines that an application can see, for the tables that `is_wanted` selects.
fn select(lines: &Lines, is_wanted: impl Fn(&str) -> bool) -> Lines {
    lines.visible().iter().filter(|(line, _)| is_wanted(table_of(line))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTIAL: Demands = Demands { is_complete: false, is_unopposed: false };
    const COMPLETE: Demands = Demands { is_complete: true, is_unopposed: false };
    const UNOPPOSED: Demands = Demands { is_complete: false, is_unopposed: true };

    /// Returns a state with these rows, which are separated by spaces.
    fn state(rows: &str) -> Lines {
        rows.split_whitespace().map(|row| (format!("row|{row}"), 1)).collect()
    }

    fn judge(states: [&str; 4], demands: Demands) -> Result<Coverage, String> {
        check(&Target::Write(1, 0), states.map(state).each_ref(), demands)
    }

    #[test]
    fn a_numbered_row_is_judged_value_by_value() {
        let row = |values: &str| if values.is_empty() { String::new() } else { format!("t|*7|{values}|#1@7") };
        // The four states, and whether they are right for a partial and for a complete undo.
        for (states, expected) in [
            (["a|a|a", "b|b|a", "b|b|c", "a|a|c"], [true, true]),
            (["a|a|a", "b|b|a", "b|b|c", "b|b|c"], [true, false]),
            (["a|a|a", "b|b|a", "b|b|c", "a|a|a"], [false, false]),
            (["a|a|a", "b|b|a", "b|c|a", "a|c|a"], [true, false]),
            (["a|a|a", "b|b|a", "b|c|a", "a|a|a"], [false, false]),
            (["a|=a", "b|=b", "b|=b", "a|=a"], [true, true]),
            (["a", "b", "", ""], [true, false]),
            (["a", "b", "", "a"], [false, false]),
            (["a", "b", "b", ""], [false, false]),
            (["a", "", "", "a"], [true, true]),
            (["a", "", "", ""], [true, false]),
            (["", "a", "a", ""], [true, true]),
            (["", "a", "a", "a"], [true, false]),
            (["", "a", "b", ""], [false, false]),
        ] {
            let rows = states.map(row);
            let verdicts = [PARTIAL, COMPLETE].map(|it| judge(rows.each_ref().map(String::as_str), it).is_ok());
            assert_eq!(verdicts, expected, "{states:?}");
        }
    }

    #[test]
    fn other_rows_are_judged_unless_both_writes_have_changed_some() {
        let (judged, skipped) = (Some((1, 0)), Some((0, 1)));
        for (states, expected) in [
            (["t|a@1 t|a@2", "", "", "t|a@1 t|a@2"], judged),
            (["t|a@1 t|a@2", "", "", "t|a@1"], None),
            (["t|a@1", "", "", "t|a@1 t|a@2"], None),
            (["t|a@1", "", "t|b@1", "t|b@1"], skipped),
            (["t|a@1", "", "u|b@1", "t|a@1"], None),
            // The later row has a number and a place of its own.
            (["t|a|#NULL@1", "", "t|b|#2@2", "t|a|#NULL@1 t|b|#2@2"], judged),
            (["t|a|#NULL@1", "", "t|b|#2@2", "t|a|#NULL@1"], None),
            // It has the key of the deleted one.
            (["t|*1|#1@1", "", "t|*1|#2@2", "t|*1|#2@2"], skipped),
            // A VACUUM has moved the row.
            (["t|a|#1@5", "t|b|#1@5", "t|b|#1@1", "t|a|#1@1"], judged),
        ] {
            let coverage = judge(states, COMPLETE).ok().map(|coverage| (coverage.judged, coverage.skipped));
            assert_eq!(coverage, expected, "{states:?}");
        }
    }

    #[test]
    fn no_row_is_removed_while_an_old_one_is_missing() {
        let (old, new) = ("t|*1|#1@1", "u|*1|#2@1");
        assert!(judge([old, new, new, new], PARTIAL).is_ok() && judge([old, new, new, ""], PARTIAL).is_err());
    }

    #[test]
    fn a_row_may_stay_deleted_only_if_it_was_back_when_the_undo_began() {
        let (a, b) = ("ops|*1|#1@1", "ops|*2|#2@2");
        let (before, gone) = (state(&format!("{a} {b}")), state(""));
        let is_right = |sent, result| {
            let after = as_planned([&before, &gone, &state(sent), &gone]);
            check(&Target::Write(1, 0), [&before, &after, &gone, &state(result)], COMPLETE).is_ok()
        };
        assert!(is_right(a, b) && !is_right("", b) && !is_right(a, ""));
    }

    /// An undo removes no rows unless it can bring back all old rows.
    #[test]
    fn a_row_of_ops_is_in_the_way_only_with_the_same_key() {
        let is_right = |now| judge(["ops|*7|#1@7", "t|a@1", now, now], UNOPPOSED).is_ok();
        assert!(is_right("ops|*7|#2@7 t|a@1") && !is_right("ops|*8|#2@8 t|a@1"));
    }

    #[test]
    fn an_undo_may_only_orphan_the_rows_that_the_write_has_given_a_parent() {
        let orphans = |count| [("orphans|t|NULL|0@0".to_string(), count)].into_iter().collect::<Lines>();
        let check =
            |result| check(&Target::Write(1, 0), [&orphans(3), &orphans(1), &orphans(2), &orphans(result)], PARTIAL);
        assert!(check(4).is_ok() && check(5).is_err());
    }
}
