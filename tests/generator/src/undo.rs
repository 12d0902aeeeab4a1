//! Checks the result of an undo, by comparing states of the database. The write that is undone is called the *mistake*.

use crate::lines::Lines;

/// Returns a description of what is wrong with the `result` of an undo, or `None` if it is correct.
///
/// The five states are: `before` and `after` the mistake; `unvacuumed`, which is `now` before a VACUUM has assigned new
/// rowids; `now`, just before the undo; and the `result`. `is_complete` says whether the undo has reported that it
/// reverted everything.
pub fn fault([before, after, unvacuumed, now, result]: [&Lines; 5], is_complete: bool) -> Option<String> {
    let first = |lines: Lines, why: &str| lines.iter().next().map(|(line, _)| format!("{why}: {line}"));
    let [old, new, present, got] = match without_merges([before, after, now, result], is_complete) {
        Ok(states) => states,
        Err(why) => return Some(why),
    };
    let is_wrong = |(line, owed): &(String, i64)| {
        // `owed` is the change in the line's count that a complete undo must make. A later write may already have made
        // a part of that change.
        let done = (present.count(line) - new.count(line)) * owed.signum();
        let undone = (got.count(line) - present.count(line)) * owed.signum();
        !(owed.abs() - done.max(0)..=owed.abs()).contains(&undone)
    };
    let all = new.step_to(&old);
    let extra = present.step_to(&got).iter().filter(|(line, _)| all.count(line) == 0).collect::<Lines>();
    let missed = all.iter().filter(is_wrong).chain(extra.iter()).filter(|_| is_complete).collect();
    let orphans = |lines: &Lines| lines.only(&["orphans"]);
    let sound = before.only(&["sound"]);
    // The orphans from before may come back, beside those of later writes. In a table without rowids all orphans have
    // the same line, so one that the mistake has given a parent must not be taken for a later one.
    let lasting = orphans(before).without(&orphans(before).without(after));
    let known = orphans(before).size() + orphans(unvacuumed).without(&lasting).size();
    let has_rows_gone = present.without(&got).only(&["row"]).size() > got.without(&present).only(&["row"]).size();
    // A row that the mistake has only updated still exists, so it doesn't count as deleted.
    let updated = rows(&after.without(before));
    let is_deleted = |row: &Row| !updated.iter().any(|other| other.may_be(row));
    let owed = old.without(&new).without(&got);
    let is_owing = rows(&before.without(after)).iter().any(|row| owed.count(&row.line()) > 0 && is_deleted(row));
    first(
        present.without(&got).without(&after.without(before).visible()),
        "gone, although the mistake hasn't written it",
    )
    .or_else(|| {
        first(got.without(&present).without(&before.without(after).visible()), "added, although it wasn't there before")
    })
    .or_else(|| first(present.without(&new).without(&got), "a later write is lost"))
    .or_else(|| first(missed, "the undo says that it is complete"))
    .or_else(|| first(result.only(&["damage"]).without(now), "damaged"))
    .or_else(|| first(sound.without(&sound.without(now)).without(result), "this index was sound"))
    .or_else(|| (orphans(result).size() > known).then(|| "more rows refer to nothing".into()))
    .or_else(|| (has_rows_gone && is_owing).then(|| "rows are removed, although others haven't come back".into()))
}

/// The line of a row, split into `row`, its table and its values.
#[derive(Clone)]
struct Row {
    cells: Vec<String>,
    rowid: String,
}

impl Row {
    fn line(&self) -> String {
        self.cells.join("|")
    }

    /// Whether the two rows, from different states, may be the same row: they have the same rowid, or the same first
    /// value.
    fn may_be(&self, other: &Self) -> bool {
        let has_rowid = !["", "0"].contains(&&*self.rowid) && self.rowid == other.rowid;
        let has_own_rowid =
            |row: &Self| row.cells.last().and_then(|last| last.rsplit_once('/')).map(|(_, rowid)| rowid.to_string());
        let is_virtual = has_own_rowid(self).is_some() && has_own_rowid(self) == has_own_rowid(other);
        self.cells[1] == other.cells[1] && (has_rowid || is_virtual || self.cells.get(2) == other.cells.get(2))
    }
}

fn rows(lines: &Lines) -> Vec<Row> {
    let row = |line: &str| {
        let (cells, rowid) = line.split_once('@').unwrap_or((line, ""));
        Row { cells: cells.split('|').map(String::from).collect(), rowid: rowid.into() }
    };
    lines.only(&["row"]).iter().flat_map(|(line, count)| vec![row(&line); count as usize]).collect()
}

/// Checks that `result` is the three-way merge of the row's other states. Returns `None` if it isn't. Otherwise returns
/// whether there was a conflict: a value that the mistake had changed was changed again by a later write.
fn merge([before, after, now, result]: [&Row; 4]) -> Option<bool> {
    let mut has_conflict = false;
    [after, now, result].iter().all(|row| row.cells.len() == before.cells.len()).then_some(())?;
    for position in (0..before.cells.len()).filter(|position| !before.cells[*position].starts_with('=')) {
        let [old, new, present, got] = [before, after, now, result].map(|row| &row.cells[position]);
        (got == if present == new { old } else { present }).then_some(())?;
        has_conflict |= old != new && present != new && present != old;
    }
    Some(has_conflict)
}

/// Returns the visible lines of the four states, without the rows that the undo has correctly merged with later writes.
///
/// The caller compares whole lines, so it can't check a row of which only some values were reverted. For the same
/// reason, a table is left out if the mistake has altered its definition and later writes have changed it too.
fn without_merges(states: [&Lines; 4], is_complete: bool) -> Result<[Lines; 4], String> {
    let [before, after, now, result] = states;
    let mut visible = states.map(Lines::visible);
    let name = |table: &str| table.trim_start_matches('\'').to_string();
    let tables = |lines: Lines| lines.tables().into_iter().map(name).collect::<Vec<_>>();
    let is_table = |(line, _): &(String, i64)| {
        line.starts_with("schema|") && line.split('|').nth(2).is_some_and(|kind| name(kind) == "table")
    };
    let altered = tables(visible[0].step_to(&visible[1]).iter().filter(is_table).collect());
    let mut ignored = tables(visible[1].step_to(&visible[2]).only(&["row", "schema"]));
    // Also ignore an altered table whose definition the undo hasn't reverted: its old rows come back in the new form.
    ignored.extend(tables(visible[0].step_to(&visible[3]).iter().filter(is_table).collect()));
    ignored.retain(|table| altered.contains(table));
    let mut merged_tables = Vec::new();

    let only_in = |one: &Lines, other: &Lines| {
        let surplus = one.visible().without(&other.visible());
        Vec::from_iter(rows(one).into_iter().filter(|row| surplus.count(&row.line()) > 0))
    };
    let old = only_in(before, after);
    let mut new = only_in(after, before);
    let mut results = rows(result);
    let present = visible[2].clone();
    let keyed = now.only(&["keyed"]);
    // Rows that have kept their rowid are paired first. Otherwise another row with the same first value could be paired
    // with their old row and their result.
    let mut changed = only_in(now, after);
    let has_merge_by_rowid = |later: &Row| {
        let find =
            |rows: &[Row]| rows.iter().find(|row| row.cells[1] == later.cells[1] && row.rowid == later.rowid).cloned();
        let states = find(&old).zip(find(&new)).zip(find(&results));
        states.is_some_and(|((old, new), got)| merge([&old, &new, later, &got]).is_some())
    };
    changed.sort_by_cached_key(|later| !has_merge_by_rowid(later));
    for later in changed {
        // A table without a key may have several equal rows, of which a later write has changed only one.
        // If a later write has copied the row before it was changed, only the rowid shows that.
        let is_changed =
            |new: &Row| !["", "0"].contains(&&*new.rowid) && new.rowid == later.rowid && new.line() != later.line();
        let is_gone = |new: &Row| present.count(&new.line()) < visible[1].count(&new.line()) || is_changed(new);
        // The undo has either left the row alone, or made a row that wasn't there. An equal row that it has found in
        // the table is no result of a merge.
        let is_new = |got: &Row| visible[3].count(&got.line()) > visible[2].count(&got.line());
        let is_result = |got: &Row| got.cells[1] == later.cells[1] && (got.line() == later.line() || is_new(got));
        // If a later write has already brought the old row back, another row with its first value isn't that row.
        let is_open =
            |old: &Row| old.line() == later.line() || visible[2].count(&old.line()) < visible[0].count(&old.line());
        // A primary key identifies a row. An old row that has come back beside the later one is therefore another row,
        // even if the later one has reused its hidden rowid. Without such a key, the same holds if the mistake's row
        // didn't have the old row's rowid.
        let is_keyed = keyed.tables().contains(&&*later.cells[1]);
        let is_other = |old: &Row, new: &Row| {
            (is_keyed || old.rowid != new.rowid) && is_new(old) && visible[3].count(&later.line()) > 0
        };
        let candidates = new.iter().enumerate().filter(|(_, new)| new.may_be(&later) && is_gone(new));
        let merges = candidates.flat_map(|(position, new)| {
            let triples =
                old.iter().filter(|old| old.may_be(new) && is_open(old) && !is_other(old, new)).flat_map(|old| {
                    results.iter().enumerate().filter(|(_, got)| is_result(got)).map(move |got| (old, got))
                });
            let found = triples
                .filter_map(|(old, (at, got))| Some((merge([old, new, &later, got])?, old.line(), position, at)));
            found.collect::<Vec<_>>()
        });
        let Some((has_conflict, old, position, at)) = merges.min() else { continue };
        if has_conflict && is_complete && !ignored.contains(&later.cells[1]) {
            return Err(format!("the undo says that it is complete, but a value was changed again: {}", later.line()));
        }
        let lines = [old, new.remove(position).line(), later.line(), results.remove(at).line()];
        for (state, line) in visible.iter_mut().zip(lines) {
            *state = state.without(&[(line, 1)].into_iter().collect());
        }
        merged_tables.push(later.cells[1].clone());
    }
    let is_judged = |(line, _): &(String, i64)| {
        let kind = line.split('|').next();
        let table = name(line.split('|').nth(1).unwrap_or_default());
        !(kind != Some("schema") && ignored.contains(&table) || kind == Some("found") && merged_tables.contains(&table))
    };
    Ok(visible.map(|state| state.iter().filter(is_judged).collect()))
}
