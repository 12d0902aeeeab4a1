//! Finds the schema changes that the write has made, and plans how to revert them.
//!
//! A table keeps its pages if only names have changed in its definition. Any other table that differs is dropped and
//! created again. Views, triggers and virtual tables have no pages of their own, so they are restored by editing their
//! rows in `sqlite_schema`.

use std::collections::{BTreeMap, BTreeSet};

use super::plan::Plan;
use super::schema::{Key, Object, Schema};
use super::states::{BEFORE, NOW, State, States};
use super::{Change, Error, Result, SchemaChange, list};
use rqlite_base::sql::{identifier, literal, words};

/// The values in the file's header that applications set.
const PRAGMAS: [&str; 2] = ["user_version", "application_id"];

/// Which schema changes are reverted. The parts of a migration depend on each other in ways that the schema doesn't
/// show, so a migration is reverted as a whole or not at all. The exception is a dropped table: it can always be
/// restored by itself, because that removes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    All,
    /// Tables and views that don't exist any more, with their indexes and triggers.
    DroppedTables,
    /// No schema change is reverted, only rows.
    Rows,
}

pub(super) struct Migration<'a> {
    states: &'a States,
    /// The tables that the client has named. Empty means all tables.
    pub wanted: &'a [String],
    pub reach: Reach,
    /// Tables and indexes that keep their pages, each with its definition before and after the write.
    pub linked: Vec<(&'a Object, &'a Object)>,
    /// `old` has the objects of `before` that differ or are missing in `after`. `new` has those of `after` that differ
    /// or are missing in `before`.
    pub old: Vec<&'a Object>,
    pub new: Vec<&'a Object>,
    /// The work to do: the linked objects that get their old names back (`labels`), and the objects to drop and to
    /// create. Objects that a later write has already changed back aren't listed.
    pub labels: Vec<(&'a Object, &'a Object)>,
    pub dropped: Vec<&'a Object>,
    pub created: Vec<&'a Object>,
    /// The schema after the undo.
    pub target: Schema,
}

struct ChangedPragma {
    name: &'static str,
    before: i64,
    is_changed_since: bool,
}

impl<'a> Migration<'a> {
    pub(super) fn find(states: &'a States, wanted: &'a [String], reach: Reach) -> Result<Self> {
        let [before, after] = [BEFORE, states.after].map(|state| states.schema(state));
        if let Some(unknown) = wanted.iter().find(|name| before.table(name).or(after.table(name)).is_none()) {
            return Err(Error::Invalid(match before.named(unknown).or(after.named(unknown)) {
                Some(other) => format!("the {} {unknown} is no table", other.kind),
                None => format!("there is no table {unknown}, neither now nor at this recovery point"),
            }));
        }
        let mut owners = wanted.iter().filter_map(|name| before.table(name).or(after.table(name))?.owner.as_ref());
        if let Some(owner) = owners.find(|owner| !wanted.iter().any(|name| name.eq_ignore_ascii_case(owner))) {
            return Err(Error::Invalid(format!(
                "name the virtual table {owner}, not a table in which it keeps its data"
            )));
        }
        let mut migration = Self {
            states,
            wanted,
            reach,
            linked: Default::default(),
            old: Default::default(),
            new: Default::default(),
            labels: Default::default(),
            dropped: Default::default(),
            created: Default::default(),
            target: Default::default(),
        };
        for name in wanted {
            let mut possible = [before, after].into_iter().flat_map(|schema| schema.possible_shadows(name));
            if let Some(other) = possible.find(|table| !migration.wants(&table.name)) {
                return Err(Error::Invalid(format!(
                    "the virtual table {name} may keep data in {}: name that table too, or name no table",
                    other.name
                )));
            }
        }
        migration.link()?;
        migration.find_work();
        Ok(migration)
    }

    /// Whether the client has asked to restore this table.
    pub(super) fn wants(&self, table: &str) -> bool {
        self.wanted.is_empty() || self.wanted.iter().any(|name| name.eq_ignore_ascii_case(table))
    }

    fn objects(&self, state: State) -> Vec<&'a Object> {
        let objects = self.states.schema(state).objects.iter();
        objects.filter(|object| self.wants(object.owner.as_ref().unwrap_or(&object.table))).collect()
    }

    fn link(&mut self) -> Result<()> {
        let states = self.states;
        let old = self.objects(BEFORE);
        let new = self.objects(states.after);
        let [before, after] = [BEFORE, states.after].map(|state| states.schema(state));
        let by_root: BTreeMap<u32, &Object> = new.iter().map(|object| (object.root, *object)).collect();
        let successor = |object: &Object| by_root.get(&object.root).copied().filter(|next| next.kind == object.kind);
        let tables = || old.iter().copied().filter(|object| object.is_stored());
        let mut renames = BTreeSet::new();
        for (table, next) in tables().filter_map(|table| Some((table, successor(table).filter(|next| *next != table)?)))
        {
            let columns =
                states.columns(BEFORE, &table.name)?.into_iter().zip(states.columns(states.after, &next.name)?);
            let names = columns.map(|(old, new)| (old.name, new.name)).chain([(table.name.clone(), next.name.clone())]);
            renames.extend(names.map(|(old, new)| (old.to_ascii_lowercase(), new.to_ascii_lowercase())));
        }
        let renamed = |object: &Object| successor(object).filter(|next| is_renamed(&object.sql, &next.sql, &renames));
        let same = |object: &Object| after.get(&object.key()).filter(|next| *next == object);
        let link = |table: &'a Object| Some((table, same(table).or(renamed(table).filter(|next| !before.has(next)))?));
        self.linked = tables().filter_map(link).collect();
        let tables: BTreeMap<Key, &Object> = self.linked.iter().map(|(old, new)| (old.key(), *new)).collect();
        for index in old.iter().filter(|object| object.kind == "index") {
            let Some(table) = tables.get(&Key::named(&index.table)) else { continue };
            let next = match index.name.rsplit_once('_').filter(|_| index.sql.is_empty()) {
                Some((_, number)) => after.named(&format!("sqlite_autoindex_{}_{number}", table.name)),
                None => same(index).or(renamed(index).filter(|next| next.name == index.name)),
            };
            self.linked.extend(next.filter(|next| next.is_on(&table.name)).map(|next| (*index, next)));
        }
        self.old = old.into_iter().filter(|object| !after.has(object)).collect();
        self.new = new.into_iter().filter(|object| !before.has(object)).collect();
        Ok(())
    }

    /// Whether the object with this name is to be reverted, and is unchanged since the write.
    pub(super) fn is_pending(&self, object: &Object) -> bool {
        let [after, now] = [self.states.after, NOW].map(|state| self.states.schema(state));
        let is_dropped = |table: &String| {
            let is_renamed =
                || self.linked.iter().any(|(old, _)| old.is_on(table) || old.owner.as_ref() == Some(table));
            after.named(table).or(now.named(table)).is_none() && !is_renamed()
        };
        let is_within_reach = match self.reach {
            Reach::All => true,
            Reach::DroppedTables => is_dropped(object.owner.as_ref().unwrap_or(&object.table)),
            Reach::Rows => false,
        };
        is_within_reach && now.get(&object.key()) == after.get(&object.key())
    }

    /// Whether the object with this name is as it was before the write.
    fn is_back(&self, object: &Object) -> bool {
        self.states.schema(NOW).get(&object.key()) == self.states.schema(BEFORE).get(&object.key())
    }

    fn find_work(&mut self) {
        let [before, now] = [BEFORE, NOW].map(|state| self.states.schema(state));
        self.labels = self.linked.iter().copied().filter(|(old, new)| old != new && self.is_pending(new)).collect();
        let linked = self.linked.iter().filter(|(old, new)| old != new);
        let (old_keys, new_keys): (BTreeSet<Key>, BTreeSet<Key>) =
            linked.map(|(old, new)| (old.key(), new.key())).unzip();
        let pending = |objects: &[&'a Object], linked: &BTreeSet<Key>| {
            let objects = objects.iter().filter(|object| self.is_pending(object));
            objects.map(|object| object.key()).filter(|key| !linked.contains(key)).collect::<BTreeSet<Key>>()
        };
        let mut created = pending(&self.old, &old_keys);
        let mut dropped = pending(&self.new, &new_keys);
        // Indexes and triggers are dropped and created together with their table. The order of a table's triggers
        // decides the order in which they fire, so if one is restored, all of them are created again.
        let renamed = self.labels.iter().filter(|(old, new)| old.name != new.name).map(|(_, new)| new.key());
        let leaving: BTreeSet<Key> = dropped.iter().cloned().chain(renamed).collect();
        let table = |object: &Object| Key::named(&object.table);
        let reordered: BTreeSet<Key> =
            created.iter().filter(|key| key.is_trigger).filter_map(|key| before.get(key)).map(table).collect();
        for object in before.objects.iter().filter(|object| now.has(object) && object.key() != table(object)) {
            if leaving.contains(&table(object)) || object.kind == "trigger" && reordered.contains(&table(object)) {
                created.extend(Some(object.key()).filter(|key| !old_keys.contains(key)));
                dropped.extend(Some(object.key()).filter(|key| !new_keys.contains(key)));
            }
        }
        self.created = before.objects.iter().filter(|object| created.contains(&object.key())).collect();
        self.dropped = now.objects.iter().filter(|object| dropped.contains(&object.key())).collect();
        dropped.extend(self.labels.iter().map(|(_, new)| new.key()));
        let staying = now.objects.iter().filter(|object| !dropped.contains(&object.key()));
        self.target = staying
            .chain(self.labels.iter().map(|(old, _)| *old))
            .chain(self.created.iter().copied())
            .cloned()
            .collect();
    }

    /// Whether the undo drops or creates a virtual table. A restored virtual table gets all its old data, so all rows
    /// that feed it have to be reverted too.
    pub(super) fn changes_virtual_tables(&self) -> bool {
        self.created.iter().chain(&self.dropped).any(|object| object.is_table() && !object.is_stored())
    }

    /// Refuses the undo if reverting the schema would break a schema change that was made after the write.
    pub(super) fn check(&self) -> Result<()> {
        if self.reach == Reach::All {
            self.check_unchanged()?;
        }
        self.check_target()
    }

    fn check_unchanged(&self) -> Result<()> {
        let [before, now] = [BEFORE, NOW].map(|state| self.states.schema(state));
        if let Some(object) =
            self.old.iter().chain(&self.new).find(|object| !self.is_pending(object) && !self.is_back(object))
        {
            return Err(Error::Refused(format!("the {} {} has been changed since", object.kind, object.name)));
        }
        let after = self.states.schema(self.states.after);
        for gone in self.new.iter().filter(|object| object.is_table() && now.get(&object.key()).is_none()) {
            let is_successor = |table: &&Object| {
                let names = [(gone.name.to_ascii_lowercase(), table.name.to_ascii_lowercase())].into();
                let is_new = [before, after].iter().all(|schema| schema.get(&table.key()).is_none());
                is_new && (table.is_stored() && table.root == gone.root || is_renamed(&gone.sql, &table.sql, &names))
            };
            if let Some(table) = now.objects.iter().find(is_successor) {
                return Err(Error::Refused(format!(
                    "the table {} may have been renamed to {} since",
                    gone.name, table.name
                )));
            }
        }
        if let Some((old, new)) = self.linked.iter().find(|(old, new)| self.is_pending(old) != self.is_pending(new)) {
            return Err(Error::Refused(format!(
                "{} can't get the name {} back: one of the two was changed since",
                new.name, old.name
            )));
        }
        Ok(())
    }

    fn check_target(&self) -> Result<()> {
        let [before, now] = [BEFORE, NOW].map(|state| self.states.schema(state));
        let renamed = self.labels.iter().filter(|(old, new)| old.name != new.name).map(|(_, new)| new);
        let leaving: Vec<_> = self.dropped.iter().chain(renamed).filter(|object| object.is_on(&object.name)).collect();
        for object in &self.target.objects {
            let is_newer = !before.has(object);
            if let Some(table) = leaving.iter().find(|table| is_newer && object.is_on(&table.name)) {
                return Err(Error::Refused(format!(
                    "the {} {} was added to {} since",
                    object.kind, object.name, table.name
                )));
            }
            let origin = if is_newer { NOW } else { BEFORE };
            if (is_newer || !now.has(object))
                && let Some(name) = self.lacking(object, origin)?
            {
                return Err(Error::Refused(format!(
                    "the {} {} needs {name}, which would be missing",
                    object.kind, object.name
                )));
            }
        }
        Ok(())
    }

    /// Returns a table or a column that `object` mentions, and that exists in the state `origin` but would be missing
    /// after the undo.
    fn lacking(&self, object: &Object, origin: State) -> Result<Option<String>> {
        let schema = self.states.schema(origin);
        let mentioned = words(&object.sql).filter_map(|word| schema.named(&word.name()?));
        for table in mentioned.filter(|table| table.kind != "index" && !self.target.has(table)) {
            let Some(successor) = self.target.named(&table.name) else { return Ok(Some(table.name.clone())) };
            if table.is_stored() && successor.is_stored() {
                let state = if self.states.schema(NOW).has(successor) { NOW } else { BEFORE };
                let left = self.states.columns(state, &table.name)?;
                let is_left = |name: &str| left.iter().any(|column| column.name.eq_ignore_ascii_case(name));
                let mut columns = self.states.columns(origin, &table.name)?.into_iter().map(|column| column.name);
                if let Some(column) = columns.find(|name| !is_left(name) && object.mentions(name)) {
                    return Ok(Some(format!("the column {column} of {}", table.name)));
                }
            }
        }
        Ok(None)
    }

    /// Returns the pragmas that the write has set, and that don't have their old values again.
    fn changed_pragmas(&self) -> Result<Vec<ChangedPragma>> {
        let mut found = Vec::new();
        for name in PRAGMAS.into_iter().filter(|_| self.wanted.is_empty()) {
            let value = |state: State| self.states.value::<i64>(&format!("PRAGMA {state}.{name}"));
            let before = value(BEFORE)?;
            let after = value(self.states.after)?;
            let now = value(NOW)?;
            if before != after && now != before {
                found.push(ChangedPragma { name, before, is_changed_since: now != after });
            }
        }
        Ok(found)
    }

    /// Returns the schema changes that the undo makes, for the report.
    pub(super) fn shown(&self) -> Result<Vec<SchemaChange>> {
        let is_whole = self.reach == Reach::All;
        self.describe(|object| is_whole || self.is_pending(object), is_whole)
    }

    /// Returns the schema changes that the undo doesn't make, because they are outside its [`Reach`].
    pub(super) fn kept(&self) -> Result<Vec<SchemaChange>> {
        let is_whole = self.reach == Reach::All;
        self.describe(|object| !is_whole && !self.is_pending(object), !is_whole)
    }

    fn describe(&self, is_wanted: impl Fn(&Object) -> bool, has_pragmas: bool) -> Result<Vec<SchemaChange>> {
        let [before, after] = [BEFORE, self.states.after].map(|state| self.states.schema(state));
        let is_in =
            |schema: &Schema, object: &Object| schema.get(&object.key()).is_some_and(|other| other.kind == object.kind);
        let back =
            self.old.iter().map(|object| (if is_in(after, object) { Change::Changed } else { Change::Added }, object));
        let gone = self.new.iter().filter(|object| !is_in(before, object)).map(|object| (Change::Removed, object));
        let is_shown = |object: &Object| object.owner.is_none() && !object.sql.is_empty() && !self.is_back(object);
        let objects = back.chain(gone).filter(|(_, object)| is_shown(object) && is_wanted(object));
        let objects = objects.map(|(change, object)| SchemaChange {
            change,
            kind: object.kind.clone(),
            name: object.name.clone(),
        });
        let pragmas = self.changed_pragmas()?.into_iter().filter(|_| has_pragmas);
        Ok(objects.chain(pragmas.map(|pragma| SchemaChange::changed("pragma", pragma.name))).collect())
    }

    /// Adds the steps that set the pragmas.
    pub(super) fn write_pragmas(&self, plan: &mut Plan<'_>) -> Result<()> {
        for pragma in self.changed_pragmas()?.iter().filter(|_| self.reach == Reach::All) {
            if pragma.is_changed_since {
                return Err(Error::Refused(format!("the {} has been changed since", pragma.name)));
            }
            plan.check(&format!("PRAGMA main.{}", pragma.name))?;
            plan.write(&format!("PRAGMA main.{}={}", pragma.name, pragma.before))?;
        }
        Ok(())
    }

    /// Adds the schema steps that must come before the steps for the rows.
    pub(super) fn write(&self, plan: &mut Plan<'_>) -> Result<()> {
        let is_row = |object: &&&Object| object.root == 0;
        let mut edits = Vec::new();
        for Object { kind, name, .. } in self.dropped.iter().filter(is_row) {
            edits.push(format!(
                "DELETE FROM main.sqlite_schema WHERE type={} AND name={}",
                literal(kind),
                literal(name)
            ));
        }
        for kind in ["index", "table"] {
            let objects =
                self.dropped.iter().filter(|object| object.kind == kind && object.root > 0 && !object.sql.is_empty());
            edits.extend(objects.map(|object| format!("DROP {kind} main.{}", identifier(&object.name))));
        }
        if !self.labels.is_empty() {
            // One statement, because two tables may swap their names.
            let label = |(old, new): &(&Object, &Object)| {
                format!("({})", list([&new.name, &old.name, &old.table, &old.sql].map(|text| literal(text))))
            };
            let labels = format!("FROM (VALUES {}) WHERE name=column1", list(self.labels.iter().map(label)));
            edits.push(format!(
                "UPDATE main.sqlite_schema SET name=column2, tbl_name=column3, sql=nullif(column4,'') {labels} AND type<>'trigger'"
            ));
            if self.states.has_counters(NOW)? {
                edits.push(format!("UPDATE main.sqlite_sequence SET name=column2 {labels}"));
            }
        }
        plan.edit_schema(edits)?;
        self.created.iter().filter(|object| object.is_stored()).try_for_each(|table| plan.write(&table.sql))?;
        let insert = |Object { kind, name, table, sql, .. }: &&Object| {
            format!(
                "INSERT INTO main.sqlite_schema VALUES({},0,{})",
                list([kind, name, table].map(|text| literal(text))),
                literal(sql)
            )
        };
        plan.edit_schema(self.created.iter().filter(is_row).map(insert).collect())
    }

    /// Adds the steps that create indexes. They follow the steps for the rows.
    pub(super) fn write_indexes(&self, plan: &mut Plan<'_>) -> Result<()> {
        let mut indexes = self.created.iter().filter(|object| object.kind == "index" && !object.sql.is_empty());
        indexes.try_for_each(|index| plan.write(&index.sql))
    }
}

/// Whether two definitions differ only by these `renames`, and by how their names are quoted.
fn is_renamed(old: &str, new: &str, renames: &BTreeSet<(String, String)>) -> bool {
    words(old).count() == words(new).count()
        && words(old).zip(words(new)).all(|(old, new)| {
            let names =
                old.name().zip(new.name()).map(|(old, new)| (old.to_ascii_lowercase(), new.to_ascii_lowercase()));
            old.text == new.text || names.is_some_and(|names| renames.contains(&names))
        })
}
