//! Merges, value by value, a row that the write has updated with what later writes have done to the same row. The
//! column `cells` of the scratch table `change` records the result, with one letter for each column of the row:
//!
//! ```text
//!     before   after   now
//! b     1        2      2     the value is reverted to 1
//! n     1        1      3     the write hasn't changed the value, so it stays as it is now
//! n     1        2      1     a later write has changed it back: it stays, and is noted in `returned` as a conflict
//! x     1        2      3     a later write has changed it again: a conflict, and it stays as it is now
//! x     1        2      2     the same, if later writes have changed it and changed it back (see `rewrites`)
//! ```

use super::fate::Fate;
use super::locate::Scope;
use super::pairs::{Pair, Way};
use super::schema::{Table, column};
use super::states::{NOW, States};
use super::{Planner, Result, all, fingerprint, list};

/// Maximum number of arguments in one call of `concat()`.
const ARGUMENTS_MAX: usize = 100;

/// Returns an SQL expression that concatenates the expressions in `texts`.
pub(super) fn joined(texts: impl IntoIterator<Item = String>) -> String {
    let texts = Vec::from_iter(texts);
    match texts.len() {
        0..=ARGUMENTS_MAX => format!("concat({})", list(texts)),
        _ => joined(texts.chunks(ARGUMENTS_MAX).map(<[String]>::to_vec).map(joined).collect::<Vec<_>>()),
    }
}

/// Returns the condition that the rows `one` and `other` have the same text or blob in one of the `unique` columns. A
/// value such as an address or a product code identifies a row, whatever has happened to its rowid. Numbers don't
/// count, because they are often reused, like rowids.
pub(super) fn has_same_identity(unique: &[String], one: &str, other: &str) -> String {
    let each = unique.iter().map(|name| {
        let [one, other] = [one, other].map(|alias| column(alias, name));
        format!("typeof({one}) IN ('text','blob') AND {one} IS {other}")
    });
    format!("({})", Vec::from_iter(each.chain(["FALSE".into()])).join(" OR "))
}

/// Returns the SQL expression for the letter of the column at `position`, in the row `w` of `change`.
pub(super) fn letter(position: usize) -> String {
    format!("substr(w.cells,{},1)", position + 1)
}

/// SQL expressions for a row `w` of `change` that is reverted.
impl Pair {
    /// Returns the expression for the value of the column `name` after the undo. `alias` is the row before the write.
    pub(super) fn target(&self, alias: &str, name: &str) -> String {
        let old = column(alias, name);
        let Some((now, position)) = self.now.as_ref().zip(self.table().position(name)) else { return old };
        let Some(value) = self.counterpart(now, position, "present") else { return old };
        let present = format!("(SELECT {value} FROM {} present WHERE {})", now.path(), now.is_at("present", "w.n"));
        format!("iif(w.merged NOT NULL AND {}<>'b',{present},{old})", letter(position))
    }

    pub(super) fn targets(&self, alias: &str) -> Vec<String> {
        self.table().columns.iter().map(|name| self.target(alias, name)).collect()
    }

    /// Returns the condition that the undo doesn't change the columns `names` of the row `alias` of `change`. `names`
    /// are the columns' present names.
    pub(super) fn keeps<'a>(&self, alias: &str, names: impl Iterator<Item = &'a String>) -> String {
        let table = self.now.as_ref().filter(|_| self.way != Way::Rebuild).unwrap_or(self.table());
        let kept = names.map(|name| match table.position(name) {
            Some(position) => format!("substr({alias}.cells,{},1)<>'b'", position + 1),
            None => "FALSE".into(),
        });
        format!("coalesce({},FALSE)", all(kept))
    }

    /// Returns the expression for the column of `table` that corresponds to the old column at `position`, in the row
    /// `alias`.
    fn counterpart(&self, table: &Table, position: usize, alias: &str) -> Option<String> {
        Some(table.value(alias, self.position_in(table, position)?))
    }

    /// Returns the position in `table` of the old column at `position`.
    fn position_in(&self, table: &Table, position: usize) -> Option<usize> {
        if self.way == Way::Rebuild { table.position(&self.table().columns[position]) } else { Some(position) }
    }
}

impl States {
    /// Whether SQLite may give the rowid of a deleted row of this table to a new one.
    pub(super) fn reuses_rowids(&self, now: &Table) -> bool {
        now.has_rowid && !self.schema(NOW).table(&now.name).is_some_and(|table| table.mentions("autoincrement"))
    }

    /// Returns the condition that no row with a higher rowid than the row `n` has stayed unchanged since the write.
    pub(super) fn is_among_the_last(&self, after: &Table, now: &Table) -> Result<String> {
        let last_unchanged: Option<i64> = self.value(&format!(
            "SELECT (SELECT {} FROM {} a CROSS JOIN {} n ON {} WHERE {}={} ORDER BY 1 DESC LIMIT 1)",
            after.place("a"),
            after.path(),
            now.path(),
            now.is_beside("n", after, "a"),
            after.print("a"),
            now.print("n")
        ))?;
        Ok(last_unchanged.map_or("TRUE".into(), |last| format!("{}>{last}", now.place("n"))))
    }
}

impl Planner<'_> {
    /// Decides for each value of the rows that the write has updated whether it is reverted, and stores that in
    /// `cells`. A row that a later write has changed too is reverted as far as possible.
    pub(super) fn merge(&self, pair: &Pair, now: &Table, scope: Scope) -> Result<()> {
        use Fate::{Changed, GoesBack, IsBack};
        let (Some(before), Some(after)) = (&pair.before, &pair.after) else { return Ok(()) };
        let states = self.states;
        let own = format!("{} AND w.old NOT NULL AND w.n0 NOT NULL", scope.rows(pair));
        let about_row = |value: &str| {
            let sides = [(before, "b"), (after, "a"), (now, "n")];
            let tables = list(sides.map(|(table, alias)| format!("{} {alias}", table.path())));
            let places = all(sides.map(|(table, alias)| table.is_at(alias, &format!("w.{alias}"))));
            format!("(SELECT {value} FROM {tables} WHERE {places})")
        };
        let letters = (0..before.columns.len()).map(|position| {
            let values = [(after, "a"), (now, "n")].map(|(table, alias)| pair.counterpart(table, position, alias));
            let [Some(new), Some(present)] = values else { return "'b'".into() };
            let [old, new, present] = [before.value("b", position), new, present].map(|it| fingerprint::of([it]));
            let name = pair.position_in(now, position).map(|at| &*now.columns[at]);
            let is_rewritten = states.is_rewritten(now, name);
            format!(
                "CASE WHEN {old}={new} THEN 'n' WHEN w.fate={GoesBack} THEN 'b' \
                 ELSE CASE {present} WHEN {new} THEN iif({is_rewritten},'x','b') WHEN {old} THEN 'n' ELSE 'x' END END"
            )
        });
        // A VACUUM may renumber hidden rowids. For a row without a key, the row that has the same rowid now may then be
        // a different one, and must not be merged.
        let may_merge = if pair.stands_for.is_some() {
            // A module may derive some values of its row from others.
            "FALSE".into()
        } else if states.may_have_other_rowids {
            about_row(&format!("NOT {}", after.is_anonymous("a")))
        } else {
            "TRUE".into()
        };
        states.run(&format!(
            "UPDATE main.change AS w SET cells={} WHERE {own} AND (fate={Changed} AND {may_merge} OR fate={GoesBack} AND {})",
            about_row(&joined(letters)),
            pair.is_updated()
        ))?;
        let is_needed = pair.way == Way::Rebuild;
        let changed = format!("{own} AND fate={Changed} AND cells NOT NULL");
        if let Some(is_suspect) = self.may_be_another(after, now, &changed)? {
            let rows = format!("{changed} AND ({is_needed} OR cells GLOB '*b*') AND {}", about_row(&is_suspect));
            states.run(&format!("UPDATE main.change AS w SET fate={} WHERE {rows}", Fate::MayBeAnother))?;
        }
        let fate = format!(
            "CASE WHEN {is_needed} OR cells GLOB '*b*' THEN {GoesBack} WHEN cells GLOB '*x*' THEN {Changed} ELSE {IsBack} END"
        );
        let values = (0..before.columns.len()).map(|position| {
            let old = before.value("b", position);
            let present = pair.counterpart(now, position, "n");
            present.map_or(old.clone(), |present| format!("iif({}='b',{old},{present})", letter(position)))
        });
        let merged = about_row(&fingerprint::of(values));
        states.run(&format!("UPDATE main.change AS w SET fate={fate}, merged={merged} WHERE {changed}"))?;
        // The data of a module, such as the number of its rows, isn't written by clients.
        if pair.owner.is_none() && pair.stands_for.is_none() {
            let letters = (0..before.columns.len()).map(|position| {
                let values = [(after, "a"), (now, "n")].map(|(table, alias)| pair.counterpart(table, position, alias));
                let [Some(new), Some(present)] = values else { return "'n'".into() };
                let [old, new, present] = [before.value("b", position), new, present].map(|it| fingerprint::of([it]));
                format!("iif({old}<>{new} AND {old}={present},'x','n')")
            });
            let rows = format!("{own} AND w.new NOT NULL AND (fate={IsBack} OR merged NOT NULL)");
            states
                .run(&format!("UPDATE main.change AS w SET returned={} WHERE {rows}", about_row(&joined(letters))))?;
        }
        self.keep_new_values(pair, now, scope)
    }

    /// Returns the condition that the row `n` may be a new row that has merely reused the rowid of the row `a`. Returns
    /// `None` if that is impossible for all of the `rows`.
    ///
    /// Without AUTOINCREMENT, SQLite reuses a rowid once that row and all rows with higher rowids are deleted. An
    /// unchanged row with a higher rowid shows that this hasn't happened. An unchanged text in a unique column also
    /// shows that it is still the same row.
    fn may_be_another(&self, after: &Table, now: &Table, rows: &str) -> Result<Option<String>> {
        let states = self.states;
        let is_possible = states.reuses_rowids(now) && states.files.deletions.since.may_contain(&now.name);
        if !is_possible || !states.exists(&format!("main.change w WHERE {rows}"))? {
            return Ok(None);
        }
        let has_only_rowid = if now.key.is_empty() { "TRUE".into() } else { now.is_anonymous("n") };
        let is_later = states.is_among_the_last(after, now)?;
        let mut unique = states.unique_columns(NOW, &now.name)?;
        let earlier = states.unique_columns(after.state, &after.name)?;
        unique.retain(|name| earlier.contains(name));
        Ok(Some(all([has_only_rowid, is_later, format!("NOT {}", has_same_identity(&unique, "a", "n"))])))
    }

    /// Returns the condition that a later write may have stored a value in one of the new columns of the row `n`.
    /// `after` is the table in which the same row is `a`, if the row existed after the write.
    pub(super) fn has_new_values(&self, pair: &Pair, now: &Table, after: Option<&Table>) -> Result<String> {
        let earlier = after.map(|after| self.states.table(after.state, &after.name)).transpose()?;
        let differs = |(name, default): (String, String)| {
            let present = column("n", &name);
            match earlier.as_ref().and_then(|after| after.position(&name)) {
                Some(_) => format!("{}<>{}", fingerprint::of([present]), fingerprint::of([column("a", &name)])),
                None => format!("{present} IS NOT {default}"),
            }
        };
        let each = self.states.defaults(NOW, &now.name, &pair.new_columns)?.into_iter().map(differs);
        Ok(format!("{} GLOB '*1*'", joined(each.chain(["''".into()]))))
    }

    /// Keeps the rows whose undo would destroy values that later writes have stored in new columns.
    fn keep_new_values(&self, pair: &Pair, now: &Table, scope: Scope) -> Result<()> {
        let Some(after) = pair.after.as_ref().filter(|_| !pair.new_columns.is_empty()) else { return Ok(()) };
        let loses_them = if pair.way == Way::Rebuild { "w.merged NOT NULL" } else { "w.old IS NULL" };
        let has_them = format!(
            "EXISTS(SELECT 1 FROM {} a, {} n WHERE {} AND {} AND {})",
            after.path(),
            now.path(),
            after.is_at("a", "w.a"),
            now.is_at("n", "w.n"),
            self.has_new_values(pair, now, Some(after))?
        );
        let rows = format!("{} AND fate={} AND {loses_them} AND {has_them}", scope.rows(pair), Fate::GoesBack);
        self.states.run(&format!("UPDATE main.change AS w SET fate={} WHERE {rows}", Fate::Changed)).map(drop)
    }
}
