//! Makes sure that an undo leaves no row without the parent that it refers to, whether or not SQLite enforces foreign
//! keys. The dependencies between rows are recorded in the scratch table `needs`, which
//! [`dependents`](super::dependents) evaluates.

use super::cells::has_same_identity;
use super::fate::Fate;
use super::pairs::{Pair, Way};
use super::plan::Plan;
use super::schema::{KeyColumn, Table, column};
use super::states::{BEFORE, NOW, RESULT, State, States};
use super::{Error, Planner, Result, all, fingerprint, list, numbered};
use rqlite_base::sql::{identifier, literal};
use rqlite_db::undo::is_about_content;

/// A foreign key in one state.
pub(super) struct ForeignKey {
    child: String,
    parent: String,
    from: Vec<String>,
    to: Vec<KeyColumn>,
}

impl ForeignKey {
    /// Returns the condition that the row `parent` has these key `values`. It compares with the parent's affinity and
    /// collation, as SQLite does.
    fn finds(&self, parent: &str, values: impl Iterator<Item = String>) -> String {
        all(self.to.iter().zip(values).map(|(to, value)| format!("{}=+{value}", to.collated(parent))))
    }

    /// Returns the condition that the database `state` has a parent with these values.
    fn has_parent(&self, state: &str, values: impl Iterator<Item = String>) -> String {
        format!("EXISTS(SELECT 1 FROM {} parent WHERE {})", column(state, &self.parent), self.finds("parent", values))
    }

    fn from<'a>(&'a self, child: &'a str) -> impl Iterator<Item = String> + 'a {
        self.from.iter().map(move |name| column(child, name))
    }

    fn to<'a>(&'a self, parent: &'a str) -> impl Iterator<Item = String> + 'a {
        self.to.iter().map(move |to| to.of(parent))
    }

    /// Returns ` AND` and the condition that the undo gives the row `w` of `change` the reference of its old version
    /// `c`, and that the row doesn't have this reference now.
    fn and_is_new(&self, pair: &Pair, child: &Table) -> String {
        let now = pair.now.as_ref().filter(|now| pair.way != Way::Rebuild && now.columns == child.columns);
        let [old, new] = ["c", "n"].map(|alias| fingerprint::of(self.from(alias)));
        let lacks_it = now.map_or("TRUE".into(), |now| {
            format!("NOT EXISTS(SELECT 1 FROM {} n WHERE {} AND {old}={new})", now.path(), now.is_at("n", "w.n"))
        });
        format!(" AND {lacks_it} AND {}", self.goes_back(pair))
    }

    /// Returns the condition that, after the undo, the row `w` of `change` has the same reference as its old version
    /// `c`.
    fn goes_back(&self, pair: &Pair) -> String {
        let target = fingerprint::of(self.from.iter().map(|name| pair.target("c", name)));
        format!("(w.merged IS NULL OR {target}={})", fingerprint::of(self.from("c")))
    }

    /// Returns the condition that the row `c` refers to one of the keys that the query `keys` returns. With this form,
    /// SQLite scans the child table once at most.
    fn refers_to(&self, keys: &str) -> String {
        let from =
            self.from("c").zip(&self.to).map(|(from, to)| format!("{from} COLLATE {}", identifier(&to.collation)));
        format!("({}) IN ({keys})", list(from))
    }
}

impl States {
    /// Returns the foreign keys of the table `child`. Keys whose parent table or parent columns don't exist are left
    /// out, because SQLite itself refuses to use them.
    fn foreign_keys(&self, state: State, child: &str) -> Result<Vec<ForeignKey>> {
        let parts: Vec<(i64, i64, String, String, Option<String>)> =
            self.rows(&format!("PRAGMA {state}.foreign_key_list({})", identifier(child)), |row| row.try_into())?;
        let mut keys = Vec::new();
        for parts in parts.chunk_by(|one, next| one.0 == next.0) {
            let Some(parent) = self.schema(state).table(&parts[0].2).filter(|parent| parent.is_stored()) else {
                continue;
            };
            let columns = self.columns(state, &parent.name)?;
            let to = |(_, position, _, _, to): &(i64, i64, String, String, Option<String>)| {
                let is_named = |name: &str| to.as_ref().is_some_and(|to| to.eq_ignore_ascii_case(name));
                let found =
                    columns.iter().find(|it| is_named(&it.name) || to.is_none() && it.key_position == position + 1)?;
                let (_, collation, ..) =
                    self.connection.raw.column_metadata(Some(state), &*parent.name, &*found.name).ok()?;
                Some(KeyColumn { name: found.name.clone(), collation: collation?.to_str().ok()?.into() })
            };
            if let Some(to) = parts.iter().map(to).collect() {
                let from = parts.iter().map(|part| part.3.clone()).collect();
                keys.push(ForeignKey { child: child.into(), parent: parent.name.clone(), from, to });
            }
        }
        Ok(keys)
    }

    /// Returns the condition that the parent `new` may be a different row than `old`, which had the same key in the
    /// `earlier` state.
    ///
    /// Without AUTOINCREMENT, SQLite reuses a rowid once that row and all rows with higher rowids are deleted. In the
    /// states, such a reuse looks like an UPDATE. It is therefore assumed if this row and all rows with higher rowids
    /// look like different rows. A row looks different if it has kept no unique text, and either a unique value or at
    /// least half of its values have changed.
    fn is_replaced(&self, key: &ForeignKey, [earlier, later]: [State; 2], [old, new]: [&str; 2]) -> Result<String> {
        let definition = self.schema(later).table(&key.parent).filter(|table| self.schema(earlier).has(table));
        if definition.is_none_or(|table| table.mentions("autoincrement")) {
            return Ok("FALSE".into());
        }
        let table = self.table(later, &key.parent)?;
        let rowid = &table.place[0];
        let others = Vec::from_iter(table.columns.iter().filter(|name| **name != rowid.name).take(100));
        if !table.has_rowid || others.is_empty() || key.to.iter().any(|to| to.name != rowid.name) {
            return Ok("FALSE".into());
        }
        let unique = self.unique_columns(later, &table.name)?;
        let differs = |old: &str, new: &str| {
            let each = others.iter().map(|name| format!("({} IS NOT {})", column(old, name), column(new, name)));
            let has_half = format!("2*({})>={}", Vec::from_iter(each).join("+"), others.len());
            let signs = unique.iter().map(|name| format!("{} IS NOT {}", column(old, name), column(new, name)));
            let signs = Vec::from_iter(signs.chain([has_half])).join(" OR ");
            format!("(({signs}) AND NOT {})", has_same_identity(&unique, old, new))
        };
        let last_survivor = format!(
            "SELECT {0} FROM {1} x CROSS JOIN {2} y ON {3}={0} WHERE NOT {4} ORDER BY 1 DESC LIMIT 1",
            rowid.of("x"),
            column(earlier, &table.name),
            table.path(),
            rowid.of("y"),
            differs("x", "y")
        );
        Ok(format!("({} AND coalesce({}>({last_survivor}),TRUE))", differs(old, new), rowid.of(old)))
    }

    fn has_columns<'a>(&self, state: State, table: &str, mut names: impl Iterator<Item = &'a String>) -> Result<bool> {
        let columns = self.columns(state, table)?;
        Ok(names.all(|name| columns.iter().any(|column| column.name.eq_ignore_ascii_case(name))))
    }
}

impl Planner<'_> {
    fn pair_of(&self, name: &str, side: fn(&Pair) -> &Option<Table>) -> Option<(&Pair, &Table)> {
        self.pairs.iter().find_map(|pair| Some((pair, side(pair).as_ref().filter(|table| table.name == name)?)))
    }

    /// Returns the foreign keys in which a table of the undo is the child, as they were before the write.
    fn outgoing(&self) -> Result<Vec<(&Pair, &Table, ForeignKey)>> {
        let mut found = Vec::new();
        for (pair, child) in self.pairs.iter().filter_map(|pair| Some((pair, pair.before.as_ref()?))) {
            found.extend(self.states.foreign_keys(BEFORE, &child.name)?.into_iter().map(|key| (pair, child, key)));
        }
        Ok(found)
    }

    /// Returns the present foreign keys in which a table of the undo is the parent.
    fn incoming(&self) -> Result<Vec<(&Pair, &Table, ForeignKey)>> {
        let is_dropped =
            |name: &str| self.pair_of(name, |pair| &pair.now).is_some_and(|(pair, _)| pair.way == Way::Rebuild);
        let tables =
            self.states.schema(NOW).objects.iter().filter(|object| object.is_stored() && object.mentions("references"));
        let mut found = Vec::new();
        for child in tables.filter(|child| !is_dropped(&child.name)) {
            for key in self.states.foreign_keys(NOW, &child.name)? {
                found.extend(self.pair_of(&key.parent, |pair| &pair.now).map(|(pair, parent)| (pair, parent, key)));
            }
        }
        Ok(found)
    }

    /// Returns the names of the tables at the other ends of the outgoing and the incoming foreign keys.
    pub(super) fn relatives(&self) -> Result<Vec<String>> {
        let parents = self.outgoing()?.into_iter().map(|(_, _, key)| key.parent);
        Ok(parents.chain(self.incoming()?.into_iter().map(|(_, _, key)| key.child)).collect())
    }

    /// Returns SQL for a `FROM` that selects the parent rows `p` in `now` whose key the undo removes or changes, each
    /// with its row `w` of `change`.
    fn losing(&self, pair: &Pair, parent: &Table, key: &ForeignKey) -> Result<String> {
        let states = self.states;
        let names = || key.to.iter().map(|to| &to.name);
        let keeps = match &pair.before {
            Some(old) if states.has_columns(BEFORE, &old.name, names())? => {
                let is_replaced = match states.files.deletions.in_step.may_contain(&key.parent) {
                    true => states.is_replaced(key, [BEFORE, states.after], ["b", "p"])?,
                    false => "FALSE".into(),
                };
                let has_key = key.finds("b", key.to("p"));
                let keeps_key = pair.keeps("w", names());
                match pair.way {
                    Way::Rebuild => format!(
                        "({keeps_key} OR EXISTS(SELECT 1 FROM {} b WHERE {has_key} AND NOT {is_replaced}))",
                        old.path()
                    ),
                    _ => format!(
                        "EXISTS(SELECT 1 FROM {} b WHERE {} AND ({has_key} OR {keeps_key}) AND NOT {is_replaced})",
                        old.path(),
                        old.is_at("b", "w.b")
                    ),
                }
            }
            _ => "FALSE".into(),
        };
        let place = parent.is_at("p", present_place(pair));
        Ok(format!("main.change w CROSS JOIN {} p ON {place} WHERE {} AND NOT {keeps}", parent.path(), pair.going()))
    }

    pub(super) fn find_dependencies(&self) -> Result<()> {
        let states = self.states;
        states.run(
            "CREATE TABLE IF NOT EXISTS main.needs(other INTEGER, row INTEGER, reason, PRIMARY KEY(other, row)) WITHOUT ROWID",
        )?;
        // Insert a placeholder with the id 0. A row that depends on this placeholder is kept unconditionally.
        states.run(&format!("INSERT INTO main.change(id, fate) VALUES(0, {})", Fate::IsBack))?;
        for (pair, child, key) in self.outgoing()? {
            self.need_parents(pair, child, &key)?;
        }
        for (pair, parent, key) in self.incoming()? {
            self.need_children(pair, parent, &key)?;
        }
        states.run(&format!(
            "UPDATE main.change SET fate=reason FROM main.needs WHERE other=0 AND row=id AND fate={}",
            Fate::GoesBack
        ))?;
        states.run("DELETE FROM main.change WHERE id=0").map(drop)
    }

    /// Records in `needs` that a row's old reference is restored only if the parent that it referred to exists after
    /// the undo.
    fn need_parents(&self, pair: &Pair, child: &Table, key: &ForeignKey) -> Result<()> {
        let states = self.states;
        let mut rows = format!(
            "main.change w CROSS JOIN {} c ON {} CROSS JOIN {} p ON {}",
            child.path(),
            child.is_at("c", "w.b"),
            column(BEFORE, &key.parent),
            key.finds("p", key.from("c"))
        );
        if key.from.len() > 1 {
            // Keep a row whose merge would mix old and later values in a key of several columns. The mixture would
            // refer to a row that no write has meant.
            let keeps_it = pair.keeps("w", key.from.iter());
            let is_mixed = format!(
                "SELECT 1 FROM {} c WHERE {} AND NOT {}",
                child.path(),
                child.is_at("c", "w.b"),
                key.goes_back(pair)
            );
            states.run(&format!(
                "UPDATE main.change AS w SET fate={} WHERE {} AND w.merged NOT NULL AND NOT {keeps_it} AND EXISTS({is_mixed})",
                Fate::Changed,
                pair.going()
            ))?;
        }
        let mut restored = "NULL";
        if let Some((parents, parent)) = self.pair_of(&key.parent, |pair| &pair.before) {
            let place = parent.is_noted("p", "o.b");
            let has_lost_key = self.has_lost_key(parents, key)?;
            rows += &format!(" LEFT JOIN main.change o ON o.pair={} AND {place} AND {has_lost_key}", parents.number);
            restored = "o.id";
        }
        rows += &format!(" WHERE {}", pair.going());
        rows += &key.and_is_new(pair, child);
        // If the write has renamed the parent's table or columns, the parent counts as present: such a table is only
        // reverted if it hasn't been written to since.
        let is_renamed = |(pair, old): (&Pair, &Table)| {
            pair.after.as_ref().is_none_or(|new| (&old.name, &old.columns) != (&new.name, &new.columns))
        };
        let is_there = match self.pair_of(&key.parent, |pair| &pair.before).is_some_and(is_renamed) {
            true => "TRUE".into(),
            false if states.has_columns(NOW, &key.parent, key.to.iter().map(|to| &to.name))? => {
                key.has_parent(NOW, key.from("c"))
            }
            false => "FALSE".into(),
        };
        let deletions = states.files.deletions;
        let has_deletions =
            if states.after == NOW { deletions.in_step } else { deletions.since }.may_contain(&key.parent);
        let is_replaced = match states.is_replaced(key, [BEFORE, NOW], ["p", "parent"])? {
            differs if has_deletions && differs != "FALSE" => {
                let place = key.finds("parent", key.from("c"));
                format!("EXISTS(SELECT 1 FROM {} parent WHERE {place} AND {differs})", column(NOW, &key.parent))
            }
            _ => "FALSE".into(),
        };
        let reason = format!(
            "CASE WHEN {restored} NOT NULL THEN {} WHEN {is_there} THEN {} ELSE {} END",
            Fate::ParentStays,
            Fate::ParentReplaced,
            Fate::ParentGone
        );
        let sql = format!(
            "SELECT coalesce({restored},0), w.id, {reason} FROM {rows} AND ({restored} NOT NULL OR NOT {is_there} OR {is_replaced})"
        );
        states.run(&format!("INSERT OR IGNORE INTO main.needs {sql}")).map(drop)
    }

    /// Returns the condition that the write has removed or changed the key of the old parent `p`, whose row in `change`
    /// is `o`. If the write has only changed other columns of the parent, the children don't depend on whether the
    /// parent is reverted.
    fn has_lost_key(&self, parents: &Pair, key: &ForeignKey) -> Result<String> {
        let states = self.states;
        let Some(after) = parents.after.as_ref().filter(|_| parents.way != Way::Rebuild && !parents.is_renamed())
        else {
            return Ok("TRUE".into());
        };
        if !states.has_columns(after.state, &after.name, key.to.iter().map(|to| &to.name))? {
            return Ok("TRUE".into());
        }
        let is_replaced = match states.files.deletions.in_step.may_contain(&key.parent) {
            true => states.is_replaced(key, [BEFORE, states.after], ["p", "a"])?,
            false => "FALSE".into(),
        };
        let place = after.is_at("a", "o.a");
        let has_key = key.finds("a", key.to("p"));
        Ok(format!("NOT EXISTS(SELECT 1 FROM {} a WHERE {place} AND {has_key} AND NOT {is_replaced})", after.path()))
    }

    /// Records in `needs` that the undo must not remove a parent's key while a child refers to that key which didn't
    /// refer to it before the write.
    fn need_children(&self, pair: &Pair, parent: &Table, key: &ForeignKey) -> Result<()> {
        let states = self.states;
        let losing = self.losing(pair, parent, key)?;
        if !states.exists(&losing)? {
            return Ok(());
        }
        let children = self.pair_of(&key.child, |pair| &pair.now);
        let child = children.map_or_else(|| states.table(NOW, &key.child), |(_, child)| Ok(child.clone()))?;
        let mut rows = format!(
            "{} c CROSS JOIN {} p ON {} CROSS JOIN main.change w ON w.pair={} AND {}",
            child.path(),
            parent.path(),
            key.finds("p", key.from("c")),
            pair.number,
            parent.is_noted("p", present_place(pair))
        );
        let mut restored = "0".to_string();
        if let Some((children, _)) = children {
            let place = child.is_noted("c", "o.n");
            rows += &format!(
                " LEFT JOIN main.change o ON o.pair={} AND {place} AND o.fate<>{} AND NOT {}",
                children.number,
                Fate::IsBack,
                children.keeps("o", key.from.iter())
            );
            restored = "coalesce(o.id,0)".into();
        }
        rows += &format!(" WHERE {}", key.refers_to(&format!("SELECT {} FROM {losing}", list(key.to("p")))));
        let was_there = states.schema(BEFORE).table(&key.child).is_some_and(|old| states.schema(NOW).has(old));
        let old = children
            .and_then(|(pair, _)| pair.before.clone())
            .or(was_there.then(|| Table { state: BEFORE, ..child.clone() }));
        if let Some(old) = old.filter(|old| old.columns == child.columns) {
            let [then, now] = ["b", "c"].map(|alias| fingerprint::of(key.from(alias)));
            rows += &format!(
                " AND NOT EXISTS(SELECT 1 FROM {} b WHERE {} AND {then}={now})",
                old.path(),
                old.is_same("b", &child, "c")
            );
        }
        if pair.way == Way::Rebuild && !pair.carries_rows {
            states.run(&format!(
                "CREATE INDEX IF NOT EXISTS main.by_after_{} ON change({})",
                pair.number,
                numbered("a", parent.place.len())
            ))?;
        }
        states
            .run(&format!("INSERT OR IGNORE INTO main.needs SELECT {restored}, w.id, {} FROM {rows}", Fate::Referenced))
            .map(drop)
    }

    /// Adds a check to the plan that the number of children that refer to the removed keys hasn't changed since the
    /// trial.
    pub(super) fn guard_children(&self, plan: &mut Plan<'_>) -> Result<()> {
        for (number, (pair, parent, key)) in self.incoming()?.into_iter().enumerate() {
            let losing =
                format!("SELECT {},{} FROM {}", pair.id_in_plan(), parent.place("p"), self.losing(pair, parent, &key)?);
            let Some(places) = plan.table(&format!("losing_{number}"), parent.place.len(), &losing)? else {
                continue;
            };
            let keys = format!(
                "SELECT {} FROM {places} r CROSS JOIN {} p ON {}",
                list(key.to("p")),
                parent.on_node(),
                parent.is_at("p", "r.c")
            );
            plan.check(&format!(
                "SELECT count(*) FROM {} c WHERE {}",
                column("main", &key.child),
                key.refers_to(&keys)
            ))?;
        }
        Ok(())
    }

    /// Returns a query for the keys of the parents that the reverted rows had before the write, and need again after
    /// the undo.
    fn needed_parents(&self, pair: &Pair, child: &Table, key: &ForeignKey) -> String {
        let mut rows = format!(
            "main.change w CROSS JOIN {} c ON {} WHERE {}",
            child.path(),
            child.is_at("c", "w.b"),
            pair.going()
        );
        rows += &key.and_is_new(pair, child);
        let values = key.from("c").enumerate().map(|(number, value)| format!("+{value} COLLATE BINARY AS c{number}"));
        format!("SELECT DISTINCT {} FROM {rows} AND {}", list(values), key.has_parent(BEFORE, key.from("c")))
    }

    /// Adds a check to the plan that the parents which the reverted rows need exist at the end.
    pub(super) fn guard_parents(&self, plan: &mut Plan<'_>) -> Result<()> {
        for (number, (pair, child, key)) in self.outgoing()?.into_iter().enumerate() {
            let id = fingerprint::of(columns_of("r").take(key.to.len()));
            let needed = format!("SELECT {id},r.* FROM ({}) r", self.needed_parents(pair, child, &key));
            if let Some(keys) = plan.table(&format!("parents_{number}"), key.to.len(), &needed)? {
                plan.check(&format!(
                    "SELECT count(*) FROM {keys} r WHERE {}",
                    key.has_parent("main", columns_of("r"))
                ))?;
            }
        }
        Ok(())
    }

    /// Refuses the undo if a row in the trial's result has lost its parent.
    pub(super) fn check_foreign_keys(&self) -> Result<()> {
        let states = self.states;
        let refuse = |key: &ForeignKey| {
            Err(Error::Refused(format!("rows of {} would refer to nothing in {}", key.child, key.parent)))
        };
        for (pair, child, key) in self.outgoing()? {
            let needed = format!("({}) r", self.needed_parents(pair, child, &key));
            if states.exists(&needed)?
                && states.exists(&format!("{needed} WHERE NOT {}", key.has_parent(RESULT, columns_of("r"))))?
            {
                return refuse(&key);
            }
        }
        for (pair, parent, key) in self.incoming()? {
            let losing = self.losing(pair, parent, &key)?;
            let orphans = |state: State| {
                let has = |table, names: Vec<&String>| states.has_columns(state, table, names.into_iter());
                if !has(&key.child, key.from.iter().collect())?
                    || !has(&key.parent, key.to.iter().map(|to| &to.name).collect())?
                {
                    return Ok(0);
                }
                let refers = key.refers_to(&format!("SELECT {} FROM {losing}", list(key.to("p"))));
                let has_parent = key.has_parent(state, key.from("c"));
                states.value::<i64>(&format!(
                    "SELECT count(*) FROM {} c WHERE {refers} AND NOT {has_parent}",
                    column(state, &key.child)
                ))
            };
            let left = if states.exists(&losing)? { orphans(RESULT)? } else { 0 };
            if left > 0 && left > orphans(BEFORE)? {
                return refuse(&key);
            }
        }
        // In these tables, rows become subject to foreign keys that they have never had, so the whole table is checked.
        for pair in self.pairs.iter().filter(|pair| pair.carries_rows || pair.is_redefined()) {
            let name = &pair.table().name;
            if self.orphans(RESULT, name)? > self.orphans(NOW, name)? + self.orphans(BEFORE, name)? {
                return Err(Error::Refused(format!("rows of {name} would refer to nothing")));
            }
        }
        Ok(())
    }

    /// Returns the number of references in a table that have no parent. Returns 0 if SQLite can't use the table's
    /// foreign keys, and so can't check them.
    fn orphans(&self, state: State, table: &str) -> Result<i64> {
        match self.states.value(&format!("SELECT count(*) FROM pragma_foreign_key_check({},'{state}')", literal(table)))
        {
            Err(Error::Sql(error)) if is_about_content(&error) => Ok(0),
            count => count,
        }
    }
}

fn columns_of(alias: &str) -> impl Iterator<Item = String> {
    (0..).map(move |number| format!("{alias}.c{number}"))
}

/// Returns the prefix of the columns in `change` that have a row's place now.
fn present_place(pair: &Pair) -> &'static str {
    // The rows of a table that is rebuilt without carried rows aren't located in `now`, so their place after the write
    // is used. That place is still valid: the table hasn't been written to since, and a table with a key keeps its
    // rowids.
    if pair.way == Way::Rebuild && !pair.carries_rows { "w.a" } else { "w.n" }
}
