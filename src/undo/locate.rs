//! Finds the rows that the write has changed in the state `now`, and gives each its initial [`Fate`].

use super::fate::Fate;
use super::pairs::{Pair, Way};
use super::schema::{Object, Table};
use super::states::{NOW, PLANNED};
use super::{Error, Planner, Result, numbered};

/// Which rows of `change` are processed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    All,
    /// Only the rows that were written to after the plan was made. The search for them starts from their places in the
    /// state `planned`.
    Touched,
}

impl Scope {
    /// Returns the condition for the rows `w` of `pair` in this scope.
    pub(super) fn rows(self, pair: &Pair) -> String {
        format!("w.pair={}{}", pair.number, if self == Self::Touched { " AND w.planned NOT NULL" } else { "" })
    }
}

impl Planner<'_> {
    /// Compares the rows with the present.
    pub(super) fn find_conflicts(&self) -> Result<()> {
        let states = self.states;
        for pair in &self.pairs {
            let name = &pair.after.as_ref().unwrap_or(pair.table()).name;
            let shown = pair.owner.as_ref().unwrap_or(name);
            if pair.must_be_unwritten() && !states.is_unwritten_since(states.after, name)? {
                return Err(Error::Refused(format!("the table {shown} has been written to since")));
            }
            if pair.way == Way::Shadows || !states.exists(&format!("main.change WHERE pair={}", pair.number))? {
                continue;
            }
            let is_plain = pair.owner.is_none() && !pair.table().is_virtual && pair.way != Way::Confirm;
            match &pair.now {
                _ if pair.way == Way::Rebuild && !pair.carries_rows => {}
                Some(now) => self.locate(pair, now, Scope::All)?,
                None if !is_plain && states.schema(NOW).table(name).is_some() => {
                    return Err(Error::Refused(format!(
                        "the columns of {name} have changed since, or the rest of its definition"
                    )));
                }
                None => {
                    states.run(&format!(
                        "UPDATE main.change SET fate={} WHERE pair={}",
                        Fate::TableGone,
                        pair.number
                    ))?;
                }
            }
            let has_open_rows =
                || states.exists(&format!("main.change WHERE pair={} AND fate<>{}", pair.number, Fate::IsBack));
            if pair.way == Way::Confirm && has_open_rows()? {
                return Err(Error::Refused(format!("the table {shown} has its old definition again, but other rows")));
            }
            let is_special = |table: &Object| ["languageid", "locale"].iter().any(|option| table.mentions(option));
            if pair.table().is_virtual && states.schema(NOW).table(name).is_some_and(is_special) && has_open_rows()? {
                return Err(Error::Refused(format!("the rows of {name} have languages, which can't be restored")));
            }
        }
        Ok(())
    }

    /// Finds the rows in `now`, and sets their fates.
    pub(super) fn locate(&self, pair: &Pair, now: &Table, scope: Scope) -> Result<()> {
        use Fate::{Changed, Deleted, GoesBack, IsBack, KeyTaken};
        let states = self.states;
        let number = pair.number;
        let places = numbered("n", now.place.len());
        let update = |other: &Table, prefix: &str, fate: String, place: String, condition: &str| {
            states.run(&format!(
                "UPDATE main.change AS w SET cells=NULL, merged=NULL, returned=NULL, \
                 (fate,{places})=(SELECT {fate},{place} FROM {} o LEFT JOIN {} n ON {} WHERE {}) WHERE {} AND {condition}",
                other.path(),
                now.path(),
                now.is_same("n", other, "o"),
                other.is_at("o", prefix),
                scope.rows(pair)
            ))
        };
        let is_found = now.is_found("n");
        let print = now.print("n");
        if let Some(after) = &pair.after {
            // A table that is rebuilt needs all its rows inserted, including those that already have their old values
            // again. `IsBack` must not match them.
            let old = if pair.way == Way::Rebuild { "NULL" } else { "w.old" };
            let fate = format!(
                "CASE WHEN NOT {is_found} THEN iif(w.old IS NULL,{IsBack},{Deleted}) \
                 ELSE CASE {print} WHEN w.new THEN iif({},{Changed},{GoesBack}) WHEN {old} THEN {IsBack} ELSE {Changed} END END",
                states.is_rewritten(now, None)
            );
            let (last_seen, prefix) = match scope {
                Scope::All => (after.clone(), "w.a"),
                Scope::Touched => (Table { state: PLANNED, ..now.clone() }, "w.n"),
            };
            update(&last_seen, prefix, fate, now.place("n"), "new NOT NULL")?;
        }
        let before = pair.table();
        let is_indexed = !now.hides_rowid && states.table(NOW, &now.name)?.hides_rowid;
        let taken = if is_indexed { Fate::RowidTaken } else { KeyTaken };
        let fate = format!(
            "CASE WHEN NOT {is_found} THEN {GoesBack} WHEN {print}=w.old THEN {IsBack} WHEN {} THEN {GoesBack} ELSE {taken} END",
            now.is_anonymous("n")
        );
        update(before, "w.b", fate, vec!["NULL"; now.place.len()].join(","), "new IS NULL")?;
        if now.hides_rowid && pair.way != Way::Rebuild {
            // The write has changed only the hidden rowid of these rows, and another row has their old rowid now. There
            // is nothing left to revert.
            let is_taken = format!("EXISTS(SELECT 1 FROM {} n WHERE {})", now.path(), now.is_at("n", "w.b"));
            let is_freed = format!("b0<>n0 AND b0 IN (SELECT n0 FROM main.change w WHERE {})", pair.going());
            states.run(&format!(
                "UPDATE main.change AS w SET fate={IsBack} WHERE {} AND old=new AND {is_taken} AND NOT coalesce({is_freed},0)",
                pair.going()
            ))?;
            if scope == Scope::All {
                self.locate_anonymous(pair, now)?;
            }
        } else if is_indexed
            && states.may_have_other_rowids
            && states.exists(&format!("main.change WHERE pair={number} AND fate<>{GoesBack}"))?
        {
            return Err(Error::Refused(format!(
                "a full-text index knows the rows of {} by their rowids, which a VACUUM may have changed since",
                now.name
            )));
        }
        self.locate_rekeyed(pair, now)?;
        self.leave_out_comebacks(pair)?;
        self.merge(pair, now, scope)
    }

    /// Looks again for inserted rows that seem to have been deleted since. If a new row has the same values apart from
    /// its key, a later write may only have changed the key or the hidden rowid. The row then counts as changed.
    fn locate_rekeyed(&self, pair: &Pair, now: &Table) -> Result<()> {
        let states = self.states;
        let gone = format!("w.pair={} AND w.old IS NULL AND w.fate={}", pair.number, Fate::IsBack);
        let is_key = |name: &&String| now.place.iter().chain(&now.key).any(|part| part.name == **name);
        let rest = Table { columns: now.columns.iter().filter(|name| !is_key(name)).cloned().collect(), ..now.clone() };
        // After a VACUUM, skip the tables without a key, because `locate_anonymous` searches for their rows.
        let most = now.columns.len() - usize::from(states.may_have_other_rowids);
        let Some(after) = pair.after.as_ref().filter(|_| (1..=most).contains(&rest.columns.len())) else {
            return Ok(());
        };
        if !states.exists(&format!("main.change w WHERE {gone}"))? {
            return Ok(());
        }
        let Some(arrived) = states.differing(now, Some(after))? else { return Ok(()) };
        let own = pair.number;
        let is_old = format!("SELECT 1 FROM {} a WHERE {}", after.path(), after.is_same("a", now, "n"));
        let arrived = format!(
            "SELECT {} FROM {arrived} r CROSS JOIN {} n ON {} WHERE NOT EXISTS({is_old}) \
             AND r.print NOT IN (SELECT old FROM main.change WHERE pair={own} AND old NOT NULL)",
            rest.print("n"),
            now.path(),
            now.is_at("n", "r.p")
        );
        let then = Table { columns: rest.columns, ..after.clone() };
        let left = format!("SELECT {} FROM {} a WHERE {}", then.print("a"), after.path(), after.is_at("a", "w.a"));
        states
            .run(&format!(
                "UPDATE main.change AS w SET fate={} WHERE {gone} AND ({left}) IN ({arrived})",
                Fate::Changed
            ))
            .map(drop)
    }

    /// Looks for rows without a key by their values, because a VACUUM or an earlier undo may have given them other
    /// rowids.
    fn locate_anonymous(&self, pair: &Pair, now: &Table) -> Result<()> {
        use Fate::{GoesBack, HasTwin, IsBack};
        let states = self.states;
        let own = format!("w.pair={}", pair.number);
        let anonymous = |table: &Table, prefix: &str| {
            format!(
                "EXISTS(SELECT 1 FROM {} o WHERE {} AND {})",
                table.path(),
                table.is_at("o", prefix),
                table.is_anonymous("o")
            )
        };
        let may_have_moved = states.may_have_other_rowids;
        let added = format!("{own} AND w.new IS NULL AND {}", anonymous(pair.table(), "w.b"));
        let lost = pair.after.as_ref().filter(|_| may_have_moved).map(|after| {
            (after, format!("{own} AND w.new NOT NULL AND w.fate<>{GoesBack} AND {}", anonymous(after, "w.a")))
        });
        if !states
            .exists(&format!("main.change w WHERE {added} OR {}", lost.as_ref().map_or("FALSE", |(_, lost)| lost)))?
        {
            return Ok(());
        }
        let ranked = |print: &str, condition: &str| {
            let rank = format!("row_number() OVER (PARTITION BY {print} ORDER BY fate DESC, id) AS rank");
            format!("(SELECT id, fate, b0, {print} AS print, {rank} FROM main.change w WHERE {condition})")
        };
        if let Some(after) = &pair.after {
            // A deleted and an inserted row with equal values mean that the write has only changed the row's rowid.
            // Such a change is either reverted exactly, or dropped from the undo.
            let removed = ranked("new", &format!("{own} AND w.old IS NULL AND {}", anonymous(after, "w.a")));
            let is_taken = format!("EXISTS(SELECT 1 FROM {} n WHERE {})", now.path(), now.is_at("n", "a.b"));
            let pairs = format!(
                "SELECT a.id, r.id FROM {} a JOIN {removed} r USING(print, rank) WHERE {may_have_moved} OR r.fate<>{GoesBack} OR {is_taken}",
                ranked("old", &added)
            );
            states.run(&format!("WITH p(a, r) AS MATERIALIZED ({pairs}) DELETE FROM main.change WHERE id IN (SELECT a FROM p UNION SELECT r FROM p)"))?;
        }
        let surplus = states.surplus(pair.after.as_ref(), now)?;
        if let Some((after, lost)) = lost
            && let Some(arrived) = states.differing(now, Some(after))?
        {
            let found = format!(
                "(SELECT p0, print, row_number() OVER (PARTITION BY print ORDER BY p0) AS rank FROM {arrived})"
            );
            // If fewer rows have these values now, there is no way to tell which of them was deleted, so none of them
            // is matched.
            states.run(&format!(
                "UPDATE main.change SET fate={GoesBack}, n0=f.p0 FROM {} r JOIN {found} f USING(print, rank) \
                 WHERE change.id=r.id AND r.print NOT IN (SELECT print FROM {surplus} WHERE more<0)",
                ranked("new", &lost)
            ))?;
        }
        // For each fingerprint, the number of rows with those values that were added since the write. Changes to the
        // write's other rows are factored out.
        let twins = format!(
            "(SELECT print, sum(more) AS more FROM (SELECT * FROM {surplus} \
             UNION ALL SELECT new, 1 FROM main.change w WHERE {own} AND new NOT NULL AND fate<>{GoesBack} \
             UNION ALL SELECT old, -1 FROM main.change w WHERE {own} AND new NOT NULL AND fate={IsBack}) GROUP BY print)"
        );
        // After a VACUUM, an equal row at the old rowid doesn't prove that the row was restored.
        let fate = format!(
            "CASE WHEN rank<=more THEN iif(r.fate={IsBack},{IsBack},{HasTwin}) ELSE iif({may_have_moved},{GoesBack},r.fate) END"
        );
        let rows = format!("{} r LEFT JOIN {twins} USING(print)", ranked("old", &added));
        states.run(&format!("UPDATE main.change SET fate={fate} FROM {rows} WHERE change.id=r.id"))?;
        let is_rewritten = states.is_rewritten(now, None);
        let row =
            format!("SELECT 1 FROM {} n WHERE {} AND {}", now.path(), now.is_at("n", "w.n"), now.is_anonymous("n"));
        let rewritten = format!("{} AND EXISTS({row} AND {is_rewritten})", pair.going());
        states.run(&format!("UPDATE main.change AS w SET fate={} WHERE {rewritten}", Fate::Changed)).map(drop)
    }
}
