//! Finds the rows that the write has changed, and which of them can go back. Each is a row of the scratch table `change`:
//!
//! ```text
//! pair          the number of its table
//! old, b0, …    its fingerprint and its place before the write; NULL if the write has inserted it
//! new, a0, …    the same after the write; NULL if the write has deleted it
//! n0, …         its place now
//! fate          a `Fate`
//! ```

use std::fmt;

use super::schema::{Object, Table};
use super::states::{BEFORE, NOW, State};
use super::{Error, Result, Undo, numbered};

/// What becomes of a row. All but the first two are reasons for which it stays as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    GoesBack,
    IsBack,
    Changed,
    Deleted,
    KeyTaken,
    RowidTaken,
    HasTwin,
    TableGone,
    Rejected,
    ParentGone,
    ParentStays,
    ParentReplaced,
    Referenced,
    Follows,
    MayBeMoved,
    HasMovedValue,
}

/// The condition that a row of `change` stays as it is.
pub(super) const STAYS: &str = "fate > 1";

impl Fate {
    /// The reasons for clients, from [`Fate::Changed`] on.
    pub(super) const REASONS: [&str; 14] = [
        "it was changed since",
        "it was deleted since",
        "another row has its key now",
        "another row has its rowid now, by which a full-text index knows it",
        "an equal row was added since, perhaps by an earlier undo",
        "its table was dropped or renamed since",
        "its old values would violate a constraint now, such as UNIQUE",
        "the row that it refers to is gone",
        "the row that it refers to can't go back",
        "the row that it refers to may be another one now, which has got the same number",
        "another row refers to it",
        "triggers keep it in step with a row that can't go back",
        "it may be the only copy of a row that can't go back",
        "it may have the only copy of a value from a row that can't go back",
    ];
}

impl fmt::Display for Fate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (*self as u8).fmt(f)
    }
}

/// How the rows of a table go back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// One by one, with an UPDATE for those that have changed.
    Update,
    /// One by one, but changed rows are deleted and inserted. So they can swap unique values.
    Replace,
    /// The table is dropped, or created, or both.
    Rebuild,
    /// Not at all: the table has its old definition again, and has to have its old rows too.
    Confirm,
    /// With the tables in which it keeps its data: it is a virtual table that is dropped or created.
    Shadows,
}

/// A table in the states that have it.
pub(super) struct Pair {
    pub number: usize,
    pub before: Option<Table>,
    pub after: Option<Table>,
    pub now: Option<Table>,
    pub way: Way,
    /// The virtual table that keeps its data there.
    pub owner: Option<String>,
}

impl Pair {
    pub(super) fn table(&self) -> &Table {
        self.before.as_ref().or(self.after.as_ref()).expect("one of the states has it")
    }

    /// Whether the write has renamed the table or its columns.
    pub(super) fn is_renamed(&self) -> bool {
        let both = self.before.as_ref().zip(self.after.as_ref());
        both.is_some_and(|(old, new)| (&old.name, &old.columns) != (&new.name, &new.columns))
    }

    /// Returns the condition for its rows `w` in `change` that go back.
    pub(super) fn going(&self) -> String {
        format!("w.pair={} AND w.fate={}", self.number, Fate::GoesBack)
    }
}

impl Undo<'_> {
    pub(super) fn find_rows(&mut self) -> Result<()> {
        let (states, migration) = (self.states, &self.migration);
        let [before, after] = [BEFORE, states.after].map(|state| states.schema(state));
        let mut tables = Vec::new();
        for (old, new) in migration.linked.iter().copied().filter(|(old, _)| old.is_table()) {
            let is_virtual = |owner: &String| before.table(owner) == after.table(owner);
            let is_covered = old.owner.as_ref().is_some_and(is_virtual) && !old.name.ends_with("_config");
            if old != new && !migration.is_pending(new) {
                tables.push((Some(old), None, Way::Confirm));
            } else if !is_covered {
                tables.push((Some(old), Some(new), Way::Update));
            }
        }
        let is_unlinked = |object: &&&Object, side: fn(&(&Object, &Object)) -> *const Object| {
            object.is_table()
                && object.content().is_none()
                && !migration.linked.iter().any(|link| side(link) == **object)
        };
        let new: Vec<&Object> =
            migration.new.iter().filter(|object| is_unlinked(object, |link| link.1)).copied().collect();
        let mut added = new.clone();
        for old in migration.old.iter().filter(|object| is_unlinked(object, |link| link.0)) {
            let new = new.iter().copied().find(|new| new.key() == old.key());
            added.retain(|added| Some(*added) != new);
            tables.push(match migration.is_pending(old) {
                true if old.is_stored() || new.is_some_and(Object::is_stored) => (Some(*old), new, Way::Rebuild),
                true => (Some(*old), new, Way::Shadows),
                // An application has created a dropped table again.
                false if new.is_none() && old.owner.is_none() && old.is_stored() => (Some(*old), None, Way::Update),
                false => (Some(*old), None, Way::Confirm),
            });
        }
        let added = added.into_iter().filter(|new| migration.is_pending(new));
        tables.extend(added.map(|new| (None, Some(new), if new.is_stored() { Way::Rebuild } else { Way::Shadows })));
        for table in before.objects.iter().filter(|table| table.is_table() && !table.is_stored() && after.has(table)) {
            let has_rows = table.content().is_none() && !before.shadows(&table.name).is_empty();
            tables.extend((has_rows && migration.wants(&table.name)).then_some((
                Some(table),
                Some(table),
                Way::Replace,
            )));
        }
        let shadows =
            self.searches.iter().filter(|search| search.is_unwritten).flat_map(|search| before.shadows(&search.name));
        let shadows = shadows.filter(|shadow| !shadow.name.ends_with("_config"));
        tables.extend(shadows.map(|shadow| (Some(shadow), Some(shadow), Way::Update)));
        // They are in one vector, so this is the order of their creation.
        tables.sort_by_key(|(old, new, _)| (old.is_none(), old.or(*new).map(std::ptr::from_ref)));

        let indexes = [before, after]
            .map(|schema| {
                schema
                    .objects
                    .iter()
                    .filter(|object| object.content().is_some())
                    .flat_map(|index| schema.feeders(index))
                    .collect::<Vec<_>>()
            })
            .concat();
        for (old, new, way) in tables {
            let is_same = |(old, new): (&Object, &Object)| {
                old == new && states.is_untouched(BEFORE, states.after, [&old.name; 2])
            };
            if old.zip(new).is_some_and(is_same) {
                continue;
            }
            // A full-text index knows these rows by their rowids.
            let is_indexed = old.into_iter().chain(new).any(|table| indexes.contains(&&*table.name));
            let describe = |state: State, object: Option<&Object>| {
                let table = object.map(|object| states.table(state, &object.name)).transpose()?;
                Ok::<_, Error>(table.map(|table| {
                    if is_indexed { Table { hides_rowid: false, key: Vec::new(), ..table } } else { table }
                }))
            };
            let now = new
                .or(old.filter(|_| matches!(way, Way::Update | Way::Confirm)))
                .filter(|table| states.schema(NOW).has(table));
            let (before, after, now) = (describe(BEFORE, old)?, describe(states.after, new)?, describe(NOW, now)?);
            let owner = old.or(new).and_then(|table| table.owner.clone());
            self.pairs.push(Pair { number: self.pairs.len(), before, after, now, way, owner });
        }
        let tables = self.pairs.iter().flat_map(|pair| [&pair.before, &pair.after]).flatten();
        let width = tables.map(|table| table.place.len()).max().unwrap_or(1);
        let [b, a, n] = ["b", "a", "n"].map(|prefix| numbered(prefix, width));
        states.run(&format!(
            "CREATE TABLE main.change(id INTEGER PRIMARY KEY, pair, fate DEFAULT 0, old, new, {b}, {a}, {n})"
        ))?;
        self.pairs.iter().try_for_each(|pair| self.note_rows(pair))?;
        states.run(&format!("CREATE INDEX main.by_before ON change(pair, {b})"))?;
        states.run(&format!("CREATE INDEX main.by_now ON change(pair, {n})")).map(drop)
    }

    fn note_rows(&self, Pair { number, before, after, way, .. }: &Pair) -> Result<()> {
        let states = self.states;
        let is_alike = matches!(way, Way::Update | Way::Replace);
        // Rows of tables with other definitions are only matched for the report.
        let same = |own: &Table, alias: &str, other: &Table, other_alias: &str| match is_alike {
            true => own.is_same(alias, other, other_alias),
            false if own.has_rowid && other.has_rowid || own.place == other.place => {
                own.is_beside(alias, other, other_alias)
            }
            false => "FALSE".into(),
        };
        if let Some(old) = before
            && let Some(rows) = states.differing(old, after.as_ref().filter(|_| is_alike))?
        {
            let (mut columns, mut values) = (numbered("b", old.place.len()), numbered("r.p", old.place.len()));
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
        if is_alike && states.after == NOW {
            // Another file may have the same rows under other hidden rowids.
            states.run(&format!("DELETE FROM main.change WHERE pair={number} AND old=new"))?;
        }
        Ok(())
    }

    /// Compares the rows with the present.
    pub(super) fn find_conflicts(&self) -> Result<()> {
        let states = self.states;
        for pair in &self.pairs {
            let name = &pair.after.as_ref().unwrap_or(pair.table()).name;
            let is_replaced = pair.way == Way::Rebuild || pair.is_renamed();
            if is_replaced && pair.after.is_some() && !states.is_unwritten_since(states.after, name)? {
                return Err(Error::Refused(format!(
                    "the table {} has been written to since",
                    pair.owner.as_ref().unwrap_or(name)
                )));
            }
            if pair.way == Way::Shadows || !states.exists(&format!("main.change WHERE pair={}", pair.number))? {
                continue;
            }
            match (&pair.now, pair.way) {
                (_, Way::Rebuild) => {}
                (Some(now), _) => self.locate(pair, now)?,
                (None, _) if states.schema(NOW).table(name).is_some() => {
                    return Err(Error::Refused(format!(
                        "the columns of {name} have changed since, or the rest of its definition"
                    )));
                }
                (None, _) => {
                    _ = states.run(&format!(
                        "UPDATE main.change SET fate={} WHERE pair={}",
                        Fate::TableGone,
                        pair.number
                    ))?
                }
            }
            let has_open_rows =
                || states.exists(&format!("main.change WHERE pair={} AND fate<>{}", pair.number, Fate::IsBack));
            if pair.way == Way::Confirm && has_open_rows()? {
                let name = pair.owner.as_ref().unwrap_or(name);
                return Err(Error::Refused(format!("the table {name} has its old definition again, but other rows")));
            }
            let is_special = |table: &Object| ["languageid", "locale"].iter().any(|option| table.mentions(option));
            if pair.table().is_virtual && states.schema(NOW).table(name).is_some_and(is_special) && has_open_rows()? {
                return Err(Error::Refused(format!("the rows of {name} have languages, which can't be restored")));
            }
        }
        Ok(())
    }

    /// Finds the rows in `now`, and sets their fates.
    fn locate(&self, pair: &Pair, now: &Table) -> Result<()> {
        use Fate::{Changed, Deleted, GoesBack, IsBack, KeyTaken};
        let (states, number, places) = (self.states, pair.number, numbered("n", now.place.len()));
        let update = |other: &Table, prefix: &str, fate: String, place: String, condition: &str| {
            states.run(&format!(
                "UPDATE main.change AS w SET (fate,{places})=(SELECT {fate},{place} FROM {} o LEFT JOIN {} n ON {} WHERE {}) \
                 WHERE pair={number} AND {condition}",
                other.path(),
                now.path(),
                now.is_same("n", other, "o"),
                other.is_at("o", prefix)
            ))
        };
        let (is_found, print) = (now.is_found("n"), now.print("n"));
        if let Some(after) = &pair.after {
            let fate = format!(
                "CASE WHEN NOT {is_found} THEN iif(w.old IS NULL,{IsBack},{Deleted}) \
                 ELSE CASE {print} WHEN w.new THEN {GoesBack} WHEN w.old THEN {IsBack} ELSE {Changed} END END"
            );
            update(after, "w.a", fate, now.place("n"), "new NOT NULL")?;
        }
        let before = pair.table();
        let is_indexed = !now.hides_rowid && states.table(NOW, &now.name)?.hides_rowid;
        let taken = if is_indexed { Fate::RowidTaken } else { KeyTaken };
        let fate = format!(
            "CASE WHEN NOT {is_found} THEN {GoesBack} WHEN {print}=w.old THEN {IsBack} WHEN {} THEN {GoesBack} ELSE {taken} END",
            now.is_anonymous("n")
        );
        update(before, "w.b", fate, vec!["NULL"; now.place.len()].join(","), "new IS NULL")?;
        if now.hides_rowid {
            // Only the hidden rowid of these has changed, and it can't go back any more.
            let is_taken = format!("EXISTS(SELECT 1 FROM {} n WHERE {})", now.path(), now.is_at("n", "w.b"));
            let is_freed = format!("b0<>n0 AND b0 IN (SELECT n0 FROM main.change w WHERE {})", pair.going());
            states.run(&format!("UPDATE main.change AS w SET fate={IsBack} WHERE {} AND old=new AND {is_taken} AND NOT coalesce({is_freed},0)", pair.going()))?;
            self.locate_anonymous(pair, now)?;
        } else if is_indexed
            && self.may_have_other_rowids()?
            && states.exists(&format!("main.change WHERE pair={number} AND fate<>{GoesBack}"))?
        {
            return Err(Error::Refused(format!(
                "a full-text index knows the rows of {} by their rowids, which a VACUUM may have changed since",
                now.name
            )));
        }
        self.locate_rekeyed(pair, now)
    }

    /// A row that the write has added isn't gone if it has only got another key since, or another hidden rowid.
    fn locate_rekeyed(&self, pair: &Pair, now: &Table) -> Result<()> {
        let states = self.states;
        let gone = format!("w.pair={} AND w.old IS NULL AND w.fate={}", pair.number, Fate::IsBack);
        let is_key = |name: &&String| now.place.iter().chain(&now.key).any(|part| part.name == **name);
        let rest = Table { columns: now.columns.iter().filter(|name| !is_key(name)).cloned().collect(), ..now.clone() };
        // After a VACUUM, `locate_anonymous` has looked for rows without a key.
        let most = now.columns.len() - usize::from(self.may_have_other_rowids()?);
        let Some(after) = pair.after.as_ref().filter(|_| (1..=most).contains(&rest.columns.len())) else {
            return Ok(());
        };
        if !states.exists(&format!("main.change w WHERE {gone}"))? {
            return Ok(());
        }
        let Some(arrived) = states.differing(now, Some(after))? else { return Ok(()) };
        let (own, is_old) =
            (pair.number, format!("SELECT 1 FROM {} a WHERE {}", after.path(), after.is_same("a", now, "n")));
        let arrived = format!(
            "SELECT {} FROM {arrived} r CROSS JOIN {} n ON {} WHERE NOT EXISTS({is_old}) \
             AND r.print NOT IN (SELECT old FROM main.change WHERE pair={own} AND old NOT NULL)",
            rest.print("n"),
            now.path(),
            now.is_at("n", "r.p")
        );
        let left = format!("SELECT {} FROM {} a WHERE {}", rest.print("a"), after.path(), after.is_at("a", "w.a"));
        states
            .run(&format!(
                "UPDATE main.change AS w SET fate={} WHERE {gone} AND ({left}) IN ({arrived})",
                Fate::Changed
            ))
            .map(drop)
    }

    /// Each VACUUM that gives new rowids also raises the version of the schema.
    fn may_have_other_rowids(&self) -> Result<bool> {
        let version = |state: State| self.states.value::<i64>(&format!("PRAGMA {state}.schema_version"));
        Ok(version(self.states.after)? != version(NOW)?)
    }

    /// Looks for rows without a key by their values, because a VACUUM or an earlier undo may have given them other rowids.
    fn locate_anonymous(&self, pair: &Pair, now: &Table) -> Result<()> {
        use Fate::{GoesBack, HasTwin, IsBack};
        let (states, own) = (self.states, format!("w.pair={}", pair.number));
        let anonymous = |table: &Table, prefix: &str| {
            format!(
                "EXISTS(SELECT 1 FROM {} o WHERE {} AND {})",
                table.path(),
                table.is_at("o", prefix),
                table.is_anonymous("o")
            )
        };
        let may_have_moved = self.may_have_other_rowids()?;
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
            // The write has only given these rows other rowids. That is undone exactly, or not at all.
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
            // If fewer rows have these values now, nobody knows which one is gone.
            states.run(&format!(
                "UPDATE main.change SET fate={GoesBack}, n0=f.p0 FROM {} r JOIN {found} f USING(print, rank) \
                 WHERE change.id=r.id AND r.print NOT IN (SELECT print FROM {surplus} WHERE more<0)",
                ranked("new", &lost)
            ))?;
        }
        // So many rows with these values have come since, apart from what has happened to the write's other rows.
        let twins = format!(
            "(SELECT print, sum(more) AS more FROM (SELECT * FROM {surplus} \
             UNION ALL SELECT new, 1 FROM main.change w WHERE {own} AND new NOT NULL AND fate<>{GoesBack} \
             UNION ALL SELECT old, -1 FROM main.change w WHERE {own} AND new NOT NULL AND fate={IsBack}) GROUP BY print)"
        );
        // After a VACUUM, an equal row at the old rowid proves nothing.
        let fate = format!(
            "CASE WHEN rank<=more THEN iif(r.fate={IsBack},{IsBack},{HasTwin}) ELSE iif({may_have_moved},{GoesBack},r.fate) END"
        );
        let rows = format!("{} r LEFT JOIN {twins} USING(print)", ranked("old", &added));
        states.run(&format!("UPDATE main.change SET fate={fate} FROM {rows} WHERE change.id=r.id")).map(drop)
    }

    /// Lets everything stay that depends on a row that stays.
    pub(super) fn keep_dependents(&self) -> Result<()> {
        let states = self.states;
        if !states.exists(&format!("main.change WHERE {STAYS}"))? {
            return Ok(());
        }
        if !self.has_moved_values.replace(true) {
            self.tie_moved_values()?;
        }
        let own =
            super::list(self.pairs.iter().filter(|pair| pair.owner.is_none()).map(|pair| pair.number.to_string()));
        let dependents = format!(
            "WITH RECURSIVE staying(id, reason) AS (SELECT id, fate FROM main.change WHERE {STAYS} \
             UNION SELECT row, needs.reason FROM staying CROSS JOIN main.needs ON other=id) \
             UPDATE main.change SET fate=reason FROM staying WHERE change.id=staying.id AND fate={}",
            Fate::GoesBack
        );
        // Nobody knows where the write has moved the values of a row.
        let copies = format!(
            "UPDATE main.change SET fate={} WHERE fate={} AND old IS NULL AND pair IN ({own}) \
             AND EXISTS(SELECT 1 FROM main.change WHERE {STAYS} AND old NOT NULL)",
            Fate::MayBeMoved,
            Fate::GoesBack
        );
        while states.run(&dependents)? + states.run(&copies)? > 0 {}
        if self.migration.changes_tables() {
            return Err(Error::Refused("tables are only created, dropped or renamed if all rows can go back".into()));
        }
        Ok(())
    }
}
