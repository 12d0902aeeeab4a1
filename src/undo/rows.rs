//! Finds the rows that the write has changed. Each of them becomes a row of the scratch table `change`:
//!
//! ```text
//! pair          the number of the row's table
//! old, b0, …    the row's fingerprint and place before the write; NULL if the write has inserted the row
//! new, a0, …    its fingerprint and place after the write; NULL if the write has deleted the row
//! n0, …         its place now
//! fate          a `Fate`
//! cells         if the write has updated the row: one letter for each value (see the module `cells`)
//! merged        if a later write has changed that row too: its fingerprint after the undo
//! returned      if later writes have changed values back to the old ones: an `x` for each of them, else `n`
//! planned       if the row was written to after the plan was made: the fingerprint of its cells and place
//!               in the plan (see the module `late`)
//! ```

use super::pairs::{Pair, Way};
use super::schema::Table;
use super::states::NOW;
use super::{Planner, Result, numbered};

impl Planner<'_> {
    pub(super) fn find_rows(&self) -> Result<()> {
        let states = self.states;
        let tables = self.pairs.iter().flat_map(|pair| [&pair.before, &pair.after]).flatten();
        let width = tables.map(|table| table.place.len()).max().unwrap_or(1);
        let [b, a, n] = ["b", "a", "n"].map(|prefix| numbered(prefix, width));
        states.run(&format!(
            "CREATE TABLE main.change(id INTEGER PRIMARY KEY, pair, fate DEFAULT 0, old, new, cells, merged, returned, planned, {b}, {a}, {n})"
        ))?;
        self.pairs.iter().try_for_each(|pair| self.note_rows(pair))?;
        states.run(&format!("CREATE INDEX main.by_before ON change(pair, {b})"))?;
        states.run(&format!("CREATE INDEX main.by_now ON change(pair, {n})")).map(drop)
    }

    fn note_rows(&self, pair: &Pair) -> Result<()> {
        let states = self.states;
        let Pair { number, before, after, way, .. } = pair;
        let is_alike = matches!(way, Way::Update | Way::Replace);
        // If the table's definition has changed and its rows aren't carried, the old and the new rows are matched only
        // for the report. Matching by place is enough for that.
        let same = |own: &Table, alias: &str, other: &Table, other_alias: &str| match is_alike || pair.carries_rows {
            true => own.is_same(alias, other, other_alias),
            false if own.has_rowid && other.has_rowid || own.place == other.place => {
                own.is_beside(alias, other, other_alias)
            }
            false => "FALSE".into(),
        };
        if let Some(old) = before
            && let Some(rows) = states.differing(old, after.as_ref().filter(|_| is_alike))?
        {
            let mut columns = numbered("b", old.place.len());
            let mut values = numbered("r.p", old.place.len());
            let mut join = String::new();
            if let Some(new) = after {
                columns += &format!(",new,{}", numbered("a", new.place.len()));
                values += &format!(",iif({},{},NULL),{}", new.is_found("a"), new.print("a"), new.place("a"));
                join = format!(
                    "CROSS JOIN {} b ON {} LEFT JOIN {} a ON {}",
                    old.path(),
                    old.is_at("b", "r.p"),
                    new.path(),
                    same(new, "a", old, "b")
                );
            }
            states.run(&format!(
                "INSERT INTO main.change(pair,old,{columns}) SELECT {number},r.print,{values} FROM {rows} r {join}"
            ))?;
        }
        if let Some(new) = after
            && let Some(rows) = states.differing(new, before.as_ref().filter(|_| is_alike))?
        {
            let unmatched = before.as_ref().map_or(String::new(), |old| {
                let matched = format!("SELECT 1 FROM {} b WHERE {}", old.path(), same(old, "b", new, "a"));
                format!("CROSS JOIN {} a ON {} WHERE NOT EXISTS({matched})", new.path(), new.is_at("a", "r.p"))
            });
            let [columns, values] = ["a", "r.p"].map(|prefix| numbered(prefix, new.place.len()));
            states.run(&format!(
                "INSERT INTO main.change(pair,new,{columns}) SELECT {number},r.print,{values} FROM {rows} r {unmatched}"
            ))?;
        }
        if is_alike && (states.after == NOW || pair.is_redefined()) {
            // Ignore rows that differ only in their hidden rowid. Another file, or a table that was created again, may
            // have the same rows under other rowids.
            states.run(&format!("DELETE FROM main.change WHERE pair={number} AND old=new"))?;
        }
        Ok(())
    }
}
