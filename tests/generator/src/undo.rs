//! Checks the result of an undo, by comparing states of the database. The write that is undone is called the *mistake*.
//!
//! Each row is followed by its [number](crate::NUMBER), and judged value by value. Rows that can't be followed are
//! compared as whole lines, which is possible unless both the mistake and a later write have changed them.
//!
//! Source: `docs/design/undo.md`.

use std::collections::{BTreeMap, BTreeSet};

use crate::lines::Lines;

/// Of the tables that the mistake has changed, how many were judged completely, and how many were not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    pub judged: u64,
    pub skipped: u64,
}

impl Coverage {
    pub fn count(&mut self, is_judged: bool) {
        self.judged += u64::from(is_judged);
        self.skipped += u64::from(!is_judged);
    }
}

/// Checks the `result` of an undo.
///
/// The five states are: `before` and `after` the mistake; `unvacuumed`, which is `now` before a VACUUM has assigned new
/// rowids; `now`, just before the undo; and the `result`. `is_complete` says whether the undo has reported that it
/// reverted everything.
pub fn check(states: [&Lines; 5], is_complete: bool) -> Result<Coverage, String> {
    let [before, after, _, now, result] = states;
    let (altered, unreverted) = (altered_tables(before, after), altered_tables(before, result));
    let later = after.visible().step_to(&now.visible()).only(&["row", "schema"]);
    let written = BTreeSet::from_iter(later.iter().map(|(line, _)| table_of(&line).to_string()));
    let mut coverage = Coverage::default();
    let (mut added_rows, mut missing) = (0, None);
    for ((table, is_content), lines) in parts([before, after, now, result]) {
        let is_altered = is_content && altered.contains(&table);
        // These rows have to be converted between two definitions, so no state shows what they should look like.
        if is_altered && (written.contains(&table) || unreverted.contains(&table)) {
            coverage.count(false);
            continue;
        }
        let is_mistaken = lines[0].visible() != lines[1].visible();
        let followed = if is_mistaken && !is_altered { followed_rows(&lines) } else { BTreeMap::new() };
        for versions in followed.values() {
            let [old, new, present, got] = versions.each_ref().map(|rows| rows.first().map(|row| &row.cells[..]));
            if versions[3].len() > 1 || !is_row_undone([old, new, present, got], is_complete) {
                return Err(format!(
                    "a row of {table} is wrong (complete: {is_complete}); before, after, now, result: {versions:?}"
                ));
            }
            if old.is_some() && new.is_none() && got.is_none() {
                missing = Some(format!("{old:?} of {table}"));
            }
        }
        let is_other = |(line, _): &(String, i64)| !followed.contains_key(&Row::of(line).number);
        let others = lines.each_ref().map(|state| state.iter().filter(is_other).collect::<Lines>().visible());
        let is_judged = check_lines(others.each_ref(), is_complete)?;
        if is_mistaken {
            coverage.count(is_judged);
        }
        added_rows += lines[3].only(&["row"]).size() - lines[2].only(&["row"]).size();
    }
    if let Some(missing) = missing.filter(|_| added_rows < 0) {
        return Err(format!("rows are removed, although another hasn't come back: {missing}"));
    }
    check_integrity(states).map(|()| coverage)
}

/// Returns the name of the table that a line belongs to.
pub fn table_of(line: &str) -> &str {
    line.split('|').nth(1).unwrap_or_default().trim_start_matches('\'')
}

/// Returns the tables whose definitions differ between two states.
fn altered_tables(one: &Lines, other: &Lines) -> BTreeSet<String> {
    let is_table = |line: &str| line.split('|').nth(2).is_some_and(|kind| kind.trim_start_matches('\'') == "table");
    let step = one.only(&["schema"]).step_to(&other.only(&["schema"]));
    step.iter().filter(|(line, _)| is_table(line)).map(|(line, _)| table_of(&line).to_string()).collect()
}

/// Splits the states by table, and by whether a line shows the table's content or its definition.
fn parts(states: [&Lines; 4]) -> BTreeMap<(String, bool), [Lines; 4]> {
    let mut parts: BTreeMap<_, [Vec<(String, i64)>; 4]> = BTreeMap::new();
    for (at, state) in states.into_iter().enumerate() {
        for (is_content, kinds) in [(true, ["row", "found"]), (false, ["schema", "pragma"])] {
            for (line, count) in state.only(&kinds).iter() {
                let part = (table_of(&line).to_string(), is_content);
                parts.entry(part).or_default()[at].push((line, count));
            }
        }
    }
    parts.into_iter().map(|(part, states)| (part, states.map(Lines::from_iter))).collect()
}

#[derive(Clone, Debug)]
struct Row {
    cells: Vec<String>,
    number: Option<String>,
    /// What an undo identifies the row by: its primary key, or else its rowid.
    place: String,
}

impl Row {
    fn of(line: &str) -> Self {
        let (values, rowid) = line.split_once('@').unwrap_or((line, ""));
        let cells: Vec<String> = values.split('|').skip(2).map(String::from).collect();
        let number = cells.iter().find(|cell| cell.starts_with('#') && !cell.to_lowercase().starts_with("#null"));
        let key: String = cells.iter().filter(|cell| cell.starts_with('*')).map(String::as_str).collect();
        Self { number: number.cloned(), place: if key.is_empty() { rowid.into() } else { key }, cells }
    }
}

/// Returns the rows of a table that can be followed through its four `states`, with their versions in each.
///
/// An undo knows nothing of the numbers. It agrees with them on which rows are the same if a row has kept its place,
/// and has never shared that place with another.
fn followed_rows(states: &[Lines; 4]) -> BTreeMap<Option<String>, [Vec<Row>; 4]> {
    let mut rows: BTreeMap<Option<String>, [Vec<Row>; 4]> = BTreeMap::new();
    let mut holders: BTreeMap<String, BTreeSet<Option<String>>> = BTreeMap::new();
    for (at, state) in states.iter().enumerate() {
        for (line, count) in state.iter() {
            let row = Row::of(&line);
            if at < 3 {
                holders.entry(row.place.clone()).or_default().insert(row.number.clone());
            }
            let versions = rows.entry(row.number.clone()).or_default();
            versions[at].extend(vec![row; count as usize]);
        }
    }
    rows.retain(|number, versions| {
        let places = BTreeSet::from_iter(versions[..3].iter().flatten().map(|row| &row.place));
        let has_own_place = places.len() == 1 && places.iter().all(|place| holders[*place].len() == 1);
        // Each state has the row at most once. If the mistake has deleted it, no other undo has brought it back.
        let counts = versions.each_ref().map(Vec::len);
        number.is_some() && has_own_place && counts[..3].iter().all(|count| *count <= 1) && counts[..3] != [1, 0, 1]
    });
    rows
}

/// Whether an undo has done the right thing with a row. `None` stands for a state that doesn't have the row.
fn is_row_undone([before, after, now, result]: [Option<&[String]>; 4], is_complete: bool) -> bool {
    let is_kept = result == now;
    match (before, after, now) {
        _ if before == after => is_kept,
        (None, ..) if now != after => is_kept,
        (None, ..) | (_, None, _) => result == before || is_kept && !is_complete,
        (_, _, None) => is_kept && !is_complete,
        (Some(before), Some(after), Some(now)) => result.is_some_and(|result| {
            let mut stored = (0..before.len()).filter(|column| !before[*column].starts_with('='));
            stored.all(|column| is_value_undone([before, after, now, result].map(|row| row.get(column)), is_complete))
        }),
    }
}

fn is_value_undone([before, after, now, result]: [Option<&String>; 4], is_complete: bool) -> bool {
    let is_reverted = now == after && result == before;
    let is_owed = before != after && now != before;
    is_reverted || result == now && !(is_owed && is_complete)
}

/// Checks lines that have no identity. Returns false if that is impossible, because both the mistake and a later write
/// have changed some.
fn check_lines([before, after, now, result]: [&Lines; 4], is_complete: bool) -> Result<bool, String> {
    if before != after && after != now {
        return Ok(false);
    }
    let (written, removed) = (after.without(before), before.without(after));
    none_of(now.without(result).without(&written), "gone, although the mistake hasn't written it")?;
    none_of(result.without(now).without(&removed), "added, although the mistake hasn't removed it")?;
    if is_complete && before != after {
        none_of(before.step_to(result), "the undo says that it is complete")?;
    }
    Ok(true)
}

/// Checks that the undo has broken no index and no foreign key.
fn check_integrity([before, after, unvacuumed, now, result]: [&Lines; 5]) -> Result<(), String> {
    none_of(result.only(&["damage"]).without(now), "damaged")?;
    let sound = before.only(&["sound"]);
    none_of(sound.without(&sound.without(now)).without(result), "this index was sound")?;
    let orphans = |lines: &Lines| lines.only(&["orphans"]);
    // The orphans from before may come back, beside those of later writes. In a table without rowids all orphans have
    // the same line, so one that the mistake has given a parent must not be taken for a later one.
    let lasting = orphans(before).without(&orphans(before).without(after));
    let known = orphans(before).size() + orphans(unvacuumed).without(&lasting).size();
    if orphans(result).size() > known { Err("more rows refer to nothing".into()) } else { Ok(()) }
}

fn none_of(lines: Lines, why: &str) -> Result<(), String> {
    let first = lines.iter().next();
    first.map_or(Ok(()), |(line, _)| Err(format!("{why}: {line}")))
}
