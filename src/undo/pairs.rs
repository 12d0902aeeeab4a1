//! Matches each table that the write has changed with its versions in the other states, which gives a [`Pair`]. Also
//! decides in which [`Way`] the table's rows are reverted.

use std::cell::OnceCell;

use super::fate::Fate;
use super::migration::Reach;
use super::schema::{Object, Schema, Table};
use super::states::{BEFORE, NOW, State};
use super::{Error, Planner, Result};

/// How the rows of a table are reverted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// One by one, with an UPDATE for those that have changed.
    Update,
    /// One by one, but changed rows are deleted and inserted again. This works even if rows have to swap unique values,
    /// which an UPDATE would reject.
    Replace,
    /// The table is dropped, or created, or both.
    Rebuild,
    /// Nothing is written. The table already has its old definition again, and the undo only confirms that it has its
    /// old rows too.
    Confirm,
    /// The table is a virtual table that is dropped or created. Its rows are restored through its shadow tables, in
    /// which it keeps its data.
    Shadows,
}

/// The versions of one table, in each state that has the table.
pub(super) struct Pair {
    pub number: usize,
    pub before: Option<Table>,
    pub after: Option<Table>,
    pub now: Option<Table>,
    pub way: Way,
    /// If this is a shadow table that goes back with its virtual table: the name of that table.
    pub owner: Option<String>,
    /// If this is a shadow table whose rows are reverted in place of those of its virtual table: the name of that table.
    /// See [`super::modules`].
    pub stands_for: Option<String>,
    /// Whether the table is rebuilt although later writes have changed it. Their rows are [carried](super::carry) into
    /// the old definition.
    pub carries_rows: bool,
    /// The columns that the table has now, but didn't have before the write.
    pub new_columns: Vec<String>,
    /// The positions of the columns that the plan's UPDATE of this table sets. The first plan decides them, and later
    /// trials and the settlement use the same ones.
    pub updated_columns: OnceCell<Vec<usize>>,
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

    /// Whether the rows are reverted in a table whose definition stays different from the one before the write.
    pub(super) fn is_redefined(&self) -> bool {
        self.after.iter().chain(&self.now).any(|table| table.is_redefined)
    }

    /// Whether the table can only be reverted if it hasn't been written to since the write.
    pub(super) fn must_be_unwritten(&self) -> bool {
        let is_replaced = self.way == Way::Rebuild || self.is_renamed() && self.now.is_some();
        is_replaced && self.after.is_some() && !self.carries_rows
    }

    /// Returns the condition that selects the rows `w` of `change` that belong to this table and are reverted.
    pub(super) fn going(&self) -> String {
        format!("w.pair={} AND w.fate={}", self.number, Fate::GoesBack)
    }
}

/// A table before the write and after it.
type Candidate<'a> = (Option<&'a Object>, Option<&'a Object>, Way);

impl<'a> Planner<'a> {
    pub(super) fn find_pairs(&mut self) -> Result<()> {
        let states = self.states;
        let mut indexed = Vec::new();
        for schema in [BEFORE, states.after].map(|state| states.schema(state)) {
            let indexes = schema.objects.iter().filter(|object| object.content().is_some());
            indexed.extend(indexes.flat_map(|index| schema.feeders(index)));
        }
        for (old, new, way) in self.candidates() {
            let is_same = |(old, new): (&Object, &Object)| {
                old == new && states.is_untouched(BEFORE, states.after, [&old.name; 2])
            };
            if !old.zip(new).is_some_and(is_same) {
                let is_indexed = old.into_iter().chain(new).any(|table| indexed.contains(&&*table.name));
                match self.pair((old, new, way), is_indexed)? {
                    Some(pair) => self.pairs.push(pair),
                    None => self.left_out.extend(old.map(|table| table.name.clone())),
                }
            }
        }
        Ok(())
    }

    /// Returns the tables whose rows may differ, in the order of their creation.
    fn candidates(&self) -> Vec<Candidate<'a>> {
        let states = self.states;
        let migration = &self.migration;
        let [before, after] = [BEFORE, states.after].map(|state| states.schema(state));
        let mut tables = Vec::new();
        for (old, new) in migration.linked.iter().copied().filter(|(old, _)| old.is_table()) {
            let is_virtual = |owner: &String| before.table(owner) == after.table(owner) && before.shows_its_data(owner);
            let is_covered = old.owner.as_ref().is_some_and(is_virtual) && !old.name.ends_with("_config");
            // The old rows of a shadow table mean something else under another definition of their virtual table.
            let stays_redefined =
                |owner: &Object| has_rows(before, owner) && !after.has(owner) && !migration.is_pending(owner);
            if old == new && old.owner.as_ref().and_then(|owner| before.table(owner)).is_some_and(stays_redefined) {
                continue;
            }
            if old != new && !migration.is_pending(new) && states.schema(NOW).has(old) {
                tables.push((Some(old), None, Way::Confirm));
            } else if !is_covered {
                tables.push((Some(old), Some(new), Way::Update));
            }
        }
        let is_unlinked = |object: &&&Object, schema: &Schema, side: fn(&(&Object, &Object)) -> *const Object| {
            (object.is_stored() || has_rows(schema, object))
                && !migration.linked.iter().any(|link| side(link) == **object)
        };
        let new: Vec<&Object> =
            migration.new.iter().filter(|object| is_unlinked(object, after, |link| link.1)).copied().collect();
        let mut added = new.clone();
        for old in migration.old.iter().filter(|object| is_unlinked(object, before, |link| link.0)) {
            let new = new.iter().copied().find(|new| new.key() == old.key());
            added.retain(|added| Some(*added) != new);
            tables.push(match migration.is_pending(old) {
                true if old.is_stored() || new.is_some_and(Object::is_stored) => (Some(*old), new, Way::Rebuild),
                true => (Some(*old), new, Way::Shadows),
                // The table's definition isn't reverted, or the application has created the dropped table again.
                false if is_plain(old) && new.is_none_or(is_plain) => (Some(*old), new, Way::Update),
                false => (Some(*old), None, Way::Confirm),
            });
        }
        let added = added.into_iter().filter(|new| migration.is_pending(new));
        tables.extend(added.map(|new| (None, Some(new), if new.is_stored() { Way::Rebuild } else { Way::Shadows })));
        for table in before.objects.iter().filter(|table| table.is_table() && !table.is_stored() && after.has(table)) {
            if has_rows(before, table) && before.shows_its_data(&table.name) && migration.wants(&table.name) {
                tables.push((Some(table), Some(table), Way::Replace));
            }
        }
        let shadows =
            self.searches.iter().filter(|search| search.is_unwritten).flat_map(|search| before.shadows(&search.name));
        let shadows = shadows.filter(|shadow| !shadow.name.ends_with("_config"));
        tables.extend(shadows.map(|shadow| (Some(shadow), Some(shadow), Way::Update)));
        // The objects of a schema are in one vector in the order of their creation, so sorting by address gives that
        // order.
        tables.sort_by_key(|(old, new, _)| (old.is_none(), old.or(*new).map(std::ptr::from_ref)));
        tables
    }

    /// Builds the pair for a candidate. Returns `None` if the write has dropped or altered the table, that change isn't
    /// reverted, and the old rows don't fit into the present schema.
    fn pair(&self, (old, new, way): Candidate<'_>, is_indexed: bool) -> Result<Option<Pair>> {
        let states = self.states;
        let migration = &self.migration;
        let present = self.states.schema(NOW);
        let describe = |state: State, object: Option<&Object>| {
            let table = object.map(|object| states.table(state, &object.name)).transpose()?;
            // A full-text index refers to these rows by their rowids, so the rowids must be restored exactly.
            let by_rowid =
                |table| if is_indexed { Table { hides_rowid: false, key: Vec::new(), ..table } } else { table };
            Ok::<_, Error>(table.map(by_rowid))
        };
        let unchanged = new.or(old.filter(|_| matches!(way, Way::Update | Way::Confirm))).filter(|it| present.has(it));
        let [earlier, later] = [BEFORE, states.after].map(|state| states.schema(state));
        let owner = old.or(new).and_then(|table| table.owner.clone());
        let stands_for =
            owner.clone().filter(|owner| !earlier.shows_its_data(owner) && earlier.table(owner) == later.table(owner));
        let mut pair = Pair {
            number: self.pairs.len(),
            before: describe(BEFORE, old)?,
            after: describe(states.after, new)?,
            now: describe(NOW, unchanged)?,
            way,
            owner: owner.filter(|_| stands_for.is_none()),
            stands_for,
            carries_rows: false,
            new_columns: Vec::new(),
            updated_columns: OnceCell::new(),
        };
        let (Some(old), Some(before)) = (old, pair.before.clone()) else { return Ok(Some(pair)) };
        // Without a key, only the rowid identifies a row. ALTER TABLE keeps the rowids, and also the root page. With
        // another root page the table may be a copy, in which the same rowid can belong to any other row.
        let has_same_rows = |other: &Table, object: &Object| {
            let is_keyed = !before.key.is_empty() || before.columns.contains(&before.place[0].name);
            is_plain(old) && is_plain(object) && before.has_key_of(other) && (is_keyed || old.root == object.root)
        };
        let after_has_same_rows = pair.after.as_ref().zip(new).map(|(after, new)| has_same_rows(after, new));
        let is_linked = new == Some(old) || migration.linked.iter().any(|(linked, _)| *linked == old);
        match way {
            Way::Rebuild => {
                if let Some(now) = &pair.now {
                    pair.new_columns = before.lacks(&now.columns);
                    let has_moved = now.hides_rowid && now.key.is_empty() && states.may_have_other_rowids;
                    pair.carries_rows = after_has_same_rows == Some(true)
                        && !has_moved
                        && !states.is_unwritten_since(states.after, &now.name)?;
                }
            }
            Way::Update if is_linked && pair.is_renamed() => {
                if !new.is_some_and(|new| migration.is_pending(new)) {
                    pair.now = None;
                }
            }
            Way::Update if pair.now.is_none() || new.is_some() && !is_linked => {
                let now = describe(NOW, present.table(&old.name).filter(|now| is_plain(now) && is_plain(old)))?;
                // A column that a later write has dropped needs no old values. But if the table also has new columns,
                // the missing column may only have been renamed, so it can't be ignored.
                let has_only_lost_columns = |now: &&Table| new == Some(old) && before.lacks(&now.columns).is_empty();
                let before = match now.as_ref().filter(has_only_lost_columns) {
                    Some(now) => {
                        let columns =
                            before.columns.iter().filter(|name| now.position(name).is_some()).cloned().collect();
                        Table { columns, ..before }
                    }
                    None => before,
                };
                let fits = |now: &Table| before.has_key_of(now) && now.lacks(&before.columns).is_empty();
                match now.filter(|now| fits(now) && (is_linked || after_has_same_rows != Some(false))) {
                    Some(now) => {
                        pair.new_columns = before.lacks(&now.columns);
                        if let Some(after) = pair.after.take() {
                            let absent = states.defaults(NOW, &now.name, &after.lacks(&before.columns))?;
                            let columns = before.columns.clone();
                            pair.after = Some(Table { columns, absent, is_redefined: !is_linked, ..after });
                        }
                        pair.now = Some(Table { columns: before.columns.clone(), is_redefined: true, ..now });
                        pair.before = Some(before);
                    }
                    None if is_linked => {}
                    None if present.has(old) => {
                        pair.after = None;
                        pair.now = describe(NOW, Some(old))?;
                        pair.way = Way::Confirm;
                    }
                    None => return Ok(None),
                }
            }
            Way::Confirm if pair.now.is_none() && migration.reach != Reach::All => return Ok(None),
            Way::Update | Way::Replace | Way::Confirm | Way::Shadows => {}
        }
        Ok(Some(pair))
    }
}

/// Whether `table` is a virtual table that stores rows. Others compute their rows, maybe without end, or show those of
/// another table.
fn has_rows(schema: &Schema, table: &Object) -> bool {
    table.is_table() && table.content().is_none() && !schema.shadows(&table.name).is_empty()
}

/// Whether `table` is an ordinary table: neither a virtual table, nor a shadow table of one.
fn is_plain(table: &Object) -> bool {
    table.is_stored() && table.owner.is_none()
}
