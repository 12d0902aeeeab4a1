//! Judges the undo of a write by the states before and after both.

use crate::lines::Lines;

/// Returns what is wrong with the `result` of an undo, if anything is. `unvacuumed` is `now` before a VACUUM has given new rowids.
pub fn fault([before, after, unvacuumed, now, result]: [&Lines; 5], is_complete: bool) -> Option<String> {
    let first = |lines: Lines, why: &str| lines.iter().next().map(|(line, _)| format!("{why}: {line}"));
    let [old, new, present, got] = [before, after, now, result].map(Lines::visible);
    let is_wrong = |(line, owed): &(String, i64)| {
        // A later write may have done a part of it.
        let done = (present.count(line) - new.count(line)) * owed.signum();
        let undone = (got.count(line) - present.count(line)) * owed.signum();
        !(owed.abs() - done.max(0)..=owed.abs()).contains(&undone)
    };
    let all = new.step_to(&old);
    let extra = present.step_to(&got).iter().filter(|(line, _)| all.count(line) == 0).collect::<Lines>();
    let missed = all.iter().filter(is_wrong).chain(extra.iter()).filter(|_| is_complete).collect();
    let orphans = |lines: &Lines| lines.only(&["orphans"]);
    let sound = before.only(&["sound"]);
    let known = orphans(before).size() + orphans(unvacuumed).without(&orphans(before)).size();
    let has_rows_gone = present.without(&got).only(&["row"]).size() > got.without(&present).only(&["row"]).size();
    let is_owing = old.without(&new).without(&got).only(&["row"]).size() > 0;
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
