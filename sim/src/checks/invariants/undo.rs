//! An undo (`/db/restore`) reverts what it was asked to revert, and nothing else. If its answer says that it is
//! complete, it has reverted all of that.
//!
//! Source: `docs/guide/time-travel-and-undo.md`.

use std::collections::{BTreeMap, BTreeSet};

use generator::lines::Lines;
use serde_json::Value;

use crate::checks::operations::Target;
use crate::database::lines::difference;

/// The simulation's fixed tables, as opposed to those from the generator. Of these tables, the operations that get
/// undone write only to `ops`.
const OWN: [&str; 11] =
    ["ops", "kv", "trail", "noise", "counter", "parent", "child", "account", "register", "words", "filler"];

/// Checks an undo that has changed the state `now` into `result`. `before` is the state to go back to. `after` is the
/// state right after the undone write or, for a table, the state when the undo was requested.
pub fn check(target: &Target, [before, after, now, result]: [&Lines; 4], answer: Option<&Value>) -> Result<(), String> {
    let is_complete = answer.is_some_and(|answer| answer["complete"] == true);
    let same = |wanted: Lines, found: Lines, why: &str| {
        ensure!(wanted == found, "{why}: {}", difference(&wanted, &found));
        Ok(())
    };
    match target {
        Target::Database(_) => same(before.visible(), result.visible(), "it isn't the earlier database"),
        Target::Table(_, name) => {
            let rows = |lines: &Lines| select(&lines.only(&["row"]), |table| table == name);
            let others = |lines: &Lines| select(lines, |table| OWN.contains(&table));
            same(others(now), others(result), "other tables have changed")?;
            // A write that runs concurrently with the undo may be treated as a later write, and be kept. The table must
            // therefore match `before` only if nothing has changed it since the request.
            if is_complete && rows(after) == rows(now) {
                same(rows(before), rows(result), "it isn't the earlier table")
            } else {
                Ok(())
            }
        }
        Target::Write(..) => {
            // Ignore tables that were dropped or altered after the write: their lines don't show what the undo should
            // do to them.
            let altered = after.only(&["schema"]).step_to(&now.only(&["schema"]));
            let is_altered = |table: &str| altered.tables().iter().any(|name| name[1..] == *table);
            let coincidences = words_of_replaced_documents([before, after, now]);
            let is_judged = |line: &str| !is_altered(table_of(line)) && coincidences.count(line) == 0;
            let judged = |lines: &Lines| lines.iter().filter(|(line, _)| is_judged(line)).collect();
            let states: [Lines; 5] = [before, after, now, now, result].map(judged);
            generator::undo::fault(states.each_ref(), is_complete).map_or(Ok(()), Err)?;
            let generated = |lines: &Lines| select(lines, |table| !OWN.contains(&table));
            let is_untouched =
                generated(after) == generated(now) && answer.is_some() && !is_key_taken([before, after, now]);
            if is_untouched { same(generated(before), generated(result), "nothing was in its way") } else { Ok(()) }
        }
    }
}

/// Whether a row that the write has inserted or updated isn't in the state `now` as the write has left it.
pub fn lacks_a_written_row(states: [&Lines; 3]) -> bool {
    let [before, after, now] = states.map(|lines| lines.only(&["row"]).visible());
    after.iter().any(|(line, count)| count > before.count(&line) && count > now.count(&line))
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

/// Returns an earlier `state` with the rowids that a VACUUM has given its rows. `around` has the states before and after
/// that VACUUM, which keeps the order of each table's rows.
///
/// The checks recognise a changed row by its rowid. With the old rowids, they would take one row for another.
pub fn renumbered(state: &Lines, around: [&Lines; 2]) -> Lines {
    let split = |line: &str| {
        let (values, rowid) = line.rsplit_once('@').filter(|_| line.starts_with("row|"))?;
        Some((values.to_string(), (table_of(line).to_string(), rowid.parse::<i64>().ok()?)))
    };
    let rowids = |lines: &Lines| BTreeSet::from_iter(lines.iter().filter_map(|(line, _)| Some(split(&line)?.1)));
    let [old, new] = around.map(rowids);
    let moves = BTreeMap::from_iter(old.into_iter().zip(new));
    let renumber = |line: String| match split(&line) {
        Some((values, old)) if moves.contains_key(&old) => format!("{values}@{}", moves[&old].1),
        // The row was deleted before the VACUUM, and another one may have its rowid now. 0 stands for no rowid.
        Some((_, (_, rowid))) if rowid != 0 => format!("{line} gone"),
        _ => line,
    };
    state.iter().map(|(line, count)| (renumber(line), count)).collect()
}

/// Returns the search results that a document of the undone write has in common with a later document under the same
/// rowid. A search result names only a word and a rowid, so it looks as if the write's document were still there.
fn words_of_replaced_documents(states: [&Lines; 3]) -> Lines {
    let [before, after, now] = states.map(|lines| lines.only(&["found"]));
    let document = |line: &str| (table_of(line).to_string(), line.rsplit('|').next().map(String::from));
    let documents = |lines: &Lines| lines.iter().map(|(line, _)| document(&line)).collect::<BTreeSet<_>>();
    let replaced = &documents(&after.step_to(&now)) - &documents(&before);
    after.iter().filter(|(line, _)| now.count(line) > 0 && replaced.contains(&document(line))).collect()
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

fn table_of(line: &str) -> &str {
    line.split('|').nth(1).unwrap_or_default().trim_start_matches('\'')
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_undo_that_does_too_little_or_too_much_is_found() {
        let rows = |values: &str| values.chars().map(|value| (format!("row|t|{value}@1"), 1)).collect::<Lines>();
        let before = rows("ab");
        let after = rows("");
        let now = rows("c");
        let complete = json!({"complete": true});
        let check = |result, answer| check(&Target::Write(1, 0), [&before, &after, &now, &rows(result)], answer);
        assert!(check("abc", Some(&complete)).is_ok() && check("ac", None).is_ok());
        assert!(check("ac", Some(&complete)).is_err() && check("ab", None).is_err() && check("aabc", None).is_err());
    }

    #[test]
    fn a_row_may_stay_deleted_only_if_it_was_back_when_the_undo_began() {
        let rows =
            |values: &str| values.chars().map(|value| (format!("row|ops|{value}@{value}"), 1)).collect::<Lines>();
        let (before, gone) = (rows("ab"), rows(""));
        let check = |sent, result| {
            let after = as_planned([&before, &gone, &rows(sent), &gone]);
            check(&Target::Write(1, 0), [&before, &after, &gone, &rows(result)], Some(&json!({"complete": true})))
        };
        assert_eq!(check("a", "b"), Ok(()));
        assert!(check("", "b").is_err() && check("a", "").is_err());
    }

    #[test]
    fn a_row_is_merged_although_a_later_write_has_copied_it() {
        let rows = |rows: &[&str]| rows.iter().map(|row| (format!("row|t|{row}"), 1)).collect::<Lines>();
        let [before, after, now] = [rows(&["4|a@1"]), rows(&["3|a@1"]), rows(&["3|b@1", "3|a@2"])];
        let check = |result| check(&Target::Write(1, 0), [&before, &after, &now, &rows(result)], None);
        assert_eq!(check(&["4|b@1", "3|a@2"]), Ok(()));
        assert!(check(&["4|a@1", "3|a@2"]).is_err() && check(&["4|b@1"]).is_err());
    }

    /// With the old rowids, it would look as if a later write had copied the mistake's row and changed the original.
    #[test]
    fn a_row_is_not_taken_for_the_one_that_had_its_rowid_before_a_vacuum() {
        let rows = |rows: &[&str]| rows.iter().map(|row| (format!("row|t|{row}"), 1)).collect::<Lines>();
        let (unvacuumed, now) = (rows(&["1|later@1", "2|wrong@2"]), rows(&["1|later@2", "2|wrong@3"]));
        let earlier = [rows(&["1|a@1", "2|old@2", "3|b@3"]), rows(&["1|a@1", "2|wrong@2", "3|b@3"])];
        let [before, after] = earlier.map(|state| renumbered(&state, [&unvacuumed, &now]));
        assert_eq!(before, rows(&["1|a@2", "2|old@3", "3|b@3 gone"]));
        let complete = json!({"complete": true});
        let check = |result| check(&Target::Write(1, 0), [&before, &after, &now, &rows(result)], Some(&complete));
        assert_eq!(check(&["1|later@2", "2|old@3"]), Ok(()));
        assert!(check(&["1|later@2", "2|wrong@3"]).is_err() && check(&["1|a@2", "2|old@3"]).is_err());
    }

    #[test]
    fn a_merge_must_keep_the_later_value_and_name_a_conflict() {
        let row = |values: &str| [(format!("row|t|7|{values}@7"), 1)].into_iter().collect::<Lines>();
        let complete = json!({"complete": true});
        let check = |now, result, answer| {
            check(&Target::Write(1, 0), [&row("a|a|a"), &row("b|b|a"), &row(now), &row(result)], answer)
        };
        assert!(check("b|b|c", "a|a|c", Some(&complete)).is_ok() && check("b|c|a", "a|c|a", None).is_ok());
        assert!(check("b|b|c", "a|a|a", None).is_err() && check("b|b|c", "b|b|c", Some(&complete)).is_err());
        assert!(check("b|c|a", "a|c|a", Some(&complete)).is_err() && check("b|c|a", "a|a|a", None).is_err());
    }

    #[test]
    fn one_of_two_equal_rows_can_be_merged() {
        let rows = |one: &str, two: &str| [format!("row|t|{one}@1"), format!("row|t|{two}@2")].map(|row| (row, 1));
        let [before, after, now, merged, overwritten] =
            [("1|a", "1|b"), ("1|x", "1|x"), ("1|x", "2|x"), ("1|a", "2|b"), ("1|a", "1|b")]
                .map(|(one, two)| Lines::from_iter(rows(one, two)));
        assert_eq!(check(&Target::Write(1, 0), [&before, &after, &now, &merged], None), Ok(()));
        assert!(check(&Target::Write(1, 0), [&before, &after, &now, &overwritten], None).is_err());
    }

    /// The undo has kept the first row. Its values would also fit the merge of the second one.
    #[test]
    fn a_kept_row_is_not_taken_for_a_merged_one_with_the_same_first_value() {
        let rows = |one: &str, two: &str| [format!("row|t|{one}@1"), format!("row|t|{two}@2")].map(|row| (row, 1));
        let states = [("1|a|p", "1|b|q"), ("1|x|p", "1|x|q"), ("2|x|p", "2|x|q"), ("2|x|p", "2|b|q")]
            .map(|(one, two)| Lines::from_iter(rows(one, two)));
        assert_eq!(check(&Target::Write(1, 0), states.each_ref(), None), Ok(()));
    }

    /// A later write has changed both rows of a table without rowids. The undone write had changed only the second.
    #[test]
    fn rows_that_share_only_their_last_value_are_different_rows() {
        let rows =
            |one: &str, two: &str| [format!("row|t|1|{one}|8@0"), format!("row|t|2|{two}|8@0")].map(|row| (row, 1));
        let states = [("k|p", "a|q"), ("k|p", "b|q"), ("k|x", "b|x"), ("k|x", "a|x")]
            .map(|(one, two)| Lines::from_iter(rows(one, two)));
        assert_eq!(check(&Target::Write(1, 0), states.each_ref(), Some(&json!({"complete": true}))), Ok(()));
    }

    /// An undo removes no rows unless it can bring back all old rows.
    #[test]
    fn a_row_of_ops_is_in_the_way_only_with_the_same_key() {
        let rows = |rows: &[&str]| rows.iter().map(|row| (format!("row|{row}@1"), 1)).collect::<Lines>();
        let before = rows(&["ops|7|1"]);
        let after = rows(&["t|a"]);
        let partial = json!({"complete": false});
        let check = |now| check(&Target::Write(1, 0), [&before, &after, &now, &now], Some(&partial));
        assert!(check(rows(&["ops|7|2", "t|a"])).is_ok() && check(rows(&["ops|8|2", "t|a"])).is_err());
    }

    #[test]
    fn a_generated_table_is_judged_although_its_name_begins_like_that_of_a_fixed_one() {
        let document = |value: &str| {
            Lines::from_iter([(format!("row|accounts|{value}@1"), 1), ("found|search|apple|1@0".to_string(), 1)])
        };
        let partial = json!({"complete": false});
        let check = |now| check(&Target::Write(1, 0), [&Lines::default(), &document("a"), now, now], Some(&partial));
        let (changed, same) = (document("b"), document("a"));
        assert_eq!(check(&changed), Ok(()));
        assert!(check(&same).is_err());
    }

    /// The write has replaced a row, and so has a later one. All three rows have had the same hidden rowid.
    #[test]
    fn rows_with_different_primary_keys_are_no_conflict() {
        let complete = json!({"complete": true});
        let check = |keyed: i64| {
            let state = |rows: &[&str]| -> Lines {
                let rows = rows.iter().map(|row| (format!("row|t|{row}"), 1));
                rows.chain([("keyed|t|@0".into(), keyed)]).collect()
            };
            let states = [&state(&["a@1"]), &state(&["b@1"]), &state(&["c@1"]), &state(&["c@1", "a@2"])];
            check(&Target::Write(1, 0), states, Some(&complete))
        };
        assert_eq!(check(1), Ok(()));
        assert!(check(0).is_err_and(|why| why.contains("a value was changed again")));
    }

    /// The write has deleted a row and inserted another, and so has a later one. All three have the same first value.
    #[test]
    fn rows_with_different_rowids_are_no_conflict() {
        let complete = json!({"complete": true});
        let check = |mistake: &str| {
            let rows = |rows: &[&str]| rows.iter().map(|row| (format!("row|t|NULL|{row}"), 1)).collect::<Lines>();
            let states = [&rows(&["a@1"]), &rows(&[mistake]), &rows(&["c@3"]), &rows(&["a@1", "c@3"])];
            check(&Target::Write(1, 0), states, Some(&complete))
        };
        assert_eq!(check("b@2"), Ok(()));
        assert!(check("b@1").is_err_and(|why| why.contains("a value was changed again")));
    }

    #[test]
    fn a_later_document_may_have_the_rowid_and_a_word_of_one_that_is_gone() {
        let found = |words: &[&str]| words.iter().map(|word| (format!("found|t|{word}|2@0"), 1)).collect::<Lines>();
        let (after, later) = (found(&["apple", "cherry"]), found(&["apple", "running"]));
        let complete = json!({"complete": true});
        let check = |now, result| check(&Target::Write(1, 0), [&found(&[]), &after, now, result], Some(&complete));
        assert_eq!(check(&later, &later), Ok(()));
        assert!(check(&after, &after).is_err() && check(&later, &after).is_err());
    }

    #[test]
    fn an_undo_may_only_orphan_the_rows_that_the_write_has_given_a_parent() {
        let orphans = |count| [("orphans|t|NULL|0@0".to_string(), count)].into_iter().collect::<Lines>();
        let check =
            |result| check(&Target::Write(1, 0), [&orphans(3), &orphans(1), &orphans(2), &orphans(result)], None);
        assert!(check(4).is_ok() && check(5).is_err());
    }

    #[test]
    fn a_new_row_is_no_conflict_with_one_that_is_reverted_already() {
        let rows = |rows: &[&str]| rows.iter().map(|row| (format!("row|t|{row}"), 1)).collect::<Lines>();
        let now = rows(&["7|old@1", "7|another@2"]);
        let states = [&rows(&["7|old@1"]), &rows(&["7|wrong@1"]), &now, &now];
        assert_eq!(check(&Target::Write(1, 0), states, Some(&json!({"complete": true}))), Ok(()));
    }
}
