//! Finds rows that depend on each other without a foreign key. There are two cases: a row and its copy in a virtual
//! table that triggers keep up to date, and two rows between which the write has moved a value. Such a virtual table is
//! called a *follower*, and the tables with the triggers are its *feeders*.

use super::cells::letter;
use super::fate::Fate;
use super::pairs::{Pair, Way};
use super::plan::Plan;
use super::schema::{Object, Schema, Table};
use super::states::{BEFORE, NOW, States};
use super::{Error, Planner, Result, fingerprint, list};

/// Whether `object` is a virtual table with rows of its own, such as an R*Tree, or a full-text index that stores its
/// texts.
fn has_own_rows(object: &Object) -> bool {
    object.is_table() && !object.is_stored() && object.content().is_none()
}

/// Returns the `wanted` tables, plus the virtual tables that their triggers have written to. The error is the reason
/// for refusing the undo.
pub(super) fn with_followers(states: &States, wanted: &[String]) -> Result<Vec<String>, String> {
    let [before, now] = [BEFORE, NOW].map(|state| states.schema(state));
    let is_wanted = |name: &str| wanted.iter().any(|wanted| wanted.eq_ignore_ascii_case(name));
    let mut all = wanted.to_vec();
    for follower in now.objects.iter().filter(|object| has_own_rows(object) && !is_wanted(&object.name)) {
        let feeders = [before.feeders(follower), now.feeders(follower)].concat();
        let Some(feeder) = feeders.iter().find(|name| is_wanted(name)) else { continue };
        if before.has(follower) && states.is_untouched(BEFORE, NOW, [&follower.name; 2]) {
            continue;
        }
        if !before.has(follower) || !feeders.iter().all(|name| is_wanted(name)) {
            return Err(format!(
                "triggers keep {0} in step with {feeder}, but it was created since, or other tables feed it too. Name {0} as well",
                follower.name
            ));
        }
        all.push(follower.name.clone());
    }
    Ok(all)
}

impl Planner<'_> {
    /// Records in `needs` that the rows of a virtual table and of the tables that feed it are only reverted together.
    pub(super) fn tie_followers(&self) -> Result<()> {
        let states = self.states;
        let [before, after] = [BEFORE, states.after].map(|state| states.schema(state));
        let feeding = |names: Vec<&str>| {
            Vec::from_iter(
                self.pairs.iter().filter(|pair| names.contains(&&*pair.table().name) && pair.way != Way::Confirm),
            )
        };
        let target = &self.migration.target;
        for follower in target.objects.iter().filter(|object| has_own_rows(object) && !before.has(object)) {
            for pair in feeding(target.feeders(follower)) {
                if states.exists(&format!("main.change w WHERE {}", pair.going()))? {
                    let name = &follower.name;
                    let feeder = &pair.table().name;
                    return Err(Error::Refused(format!(
                        "{name} can't be kept in step with {feeder}: it was created since"
                    )));
                }
            }
        }
        for own in &self.pairs {
            let is_virtual = own.table().is_virtual && own.way == Way::Replace;
            let name = own.stands_for.as_ref().or(is_virtual.then(|| &own.table().name));
            let Some(follower) = name.and_then(|name| before.table(name)) else { continue };
            let names = [before.feeders(follower), after.feeders(follower)].concat();
            if let Some(feeder) = self.left_out.iter().find(|name| names.contains(&name.as_str()))
                && states.exists(&format!("main.change w WHERE {}", own.going()))?
            {
                let name = &follower.name;
                return Err(Error::Refused(format!("{name} can't be kept in step with {feeder}, whose rows stay")));
            }
            let feeders = feeding(names);
            let pairs = list(feeders.iter().chain([&own]).map(|pair| pair.number.to_string()));
            let rows = format!("main.change w WHERE pair IN ({pairs})");
            // Rows with the same value of `knot` form a group: if one is kept, all are. If the keys don't show which
            // rows belong together, all rows form one group.
            let knot = match feeders[..] {
                [] => continue,
                [feeder] if self.has_same_rowids(own, feeder)? => "coalesce(b0,a0)".into(),
                [feeder] if let Some(key) = self.shared_text_key(own, feeder)? => key,
                _ => "0".to_string(),
            };
            let knots = format!("SELECT id, min(id) OVER (PARTITION BY {knot}) AS first FROM {rows}");
            for ends in ["id, first", "first, id"] {
                let reason = Fate::Follows;
                states.run(&format!(
                    "INSERT OR IGNORE INTO main.needs SELECT {ends}, {reason} FROM ({knots}) WHERE id<>first"
                ))?;
            }
        }
        Ok(())
    }

    /// Refuses to restore a trigger that feeds a virtual table if the trigger's table has been written to while the
    /// trigger was missing. The virtual table lacks those writes. In a full-text index, the trigger would later remove
    /// words that were never added, which corrupts the index. If the table hasn't been written to, adds a check to the
    /// plan that it stays unchanged.
    pub(super) fn guard_feeding_triggers(&self, plan: &mut Plan<'_>) -> Result<()> {
        let states = self.states;
        let migration = &self.migration;
        let now = self.states.schema(NOW);
        let followers = now.objects.iter().filter(|object| object.is_table() && !object.is_stored());
        for follower in followers.filter(|follower| migration.target.has(follower)) {
            for feeder in migration.target.feeders(follower) {
                let renamed = migration.labels.iter().find(|(old, _)| old.name == feeder);
                let name = renamed.map_or(feeder, |(_, new)| &new.name);
                let triggers = |schema: &Schema, table: &str| {
                    let of_table =
                        schema.objects.iter().filter(|object| object.kind == "trigger" && object.is_on(table));
                    of_table.filter(|trigger| trigger.mentions(&follower.name)).count()
                };
                if now.table(name).is_none() || triggers(now, name) >= triggers(&migration.target, feeder) {
                    continue;
                }
                if !states.is_unwritten_since(states.after, name)? {
                    return Err(Error::Refused(format!(
                        "{name} has been written to without the triggers that keep {0} in step with it. Create them again, and fill {0} anew",
                        follower.name
                    )));
                }
                plan.check_table(name)?;
            }
        }
        Ok(())
    }

    /// Returns the expression for the key of a row `w` of either table, if the key of each changed row of a `follower` is a
    /// text that is also the primary key of a changed row of its `feeder`.
    fn shared_text_key(&self, follower: &Pair, feeder: &Pair) -> Result<Option<String>> {
        let key = |table: &Option<Table>, side: &str| {
            let table = table.as_ref()?;
            let [part] = &(if table.has_rowid { &table.key } else { &table.place })[..] else { return None };
            Some(format!("(SELECT {} FROM {} o WHERE {})", part.of("o"), table.path(), table.is_at("o", side)))
        };
        let (Some(old), Some(new)) = (key(&feeder.before, "w.b"), key(&feeder.after, "w.a")) else { return Ok(None) };
        let key = format!("iif(w.pair={},coalesce(w.b0,w.a0),coalesce({old},{new}))", follower.number);
        let keys = |pair: &Pair| format!("SELECT {key} FROM main.change w WHERE w.pair={}", pair.number);
        let unmatched = format!("({} EXCEPT {} AND typeof({key})='text')", keys(follower), keys(feeder));
        Ok((!self.states.exists(&unmatched)?).then_some(key))
    }

    /// Whether each changed row of a `follower` has the rowid, and one of the values, of a changed row of its `feeder`.
    fn has_same_rowids(&self, follower: &Pair, feeder: &Pair) -> Result<bool> {
        for (own, other, side) in [(&follower.before, &feeder.before, "w.b"), (&follower.after, &feeder.after, "w.a")] {
            let (Some(own), Some(other)) = (own, other.as_ref().filter(|other| other.has_rowid)) else {
                return Ok(false);
            };
            let values = list(other.values("o").into_iter().map(|value| format!("+{value}")));
            let shared = own.values("f").into_iter().take(100).map(|value| format!("+{value} IN ({values})"));
            let twin = format!(
                "SELECT 1 FROM {} o WHERE {} AND ({})",
                other.path(),
                other.is_at("o", side),
                Vec::from_iter(shared).join(" OR ")
            );
            let rows = format!("main.change w CROSS JOIN {} f ON {}", own.path(), own.is_at("f", side));
            if self.states.exists(&format!("{rows} WHERE w.pair={} AND NOT EXISTS({twin})", follower.number))? {
                return Ok(false);
            }
        }
        let own = format!("SELECT coalesce(b0,a0) FROM main.change WHERE pair={}", follower.number);
        let others = format!("SELECT coalesce(b0,a0) FROM main.change WHERE pair={}", feeder.number);
        let is_rekeyed = format!("main.change WHERE pair={} AND a0<>b0", feeder.number);
        Ok(!self.states.exists(&format!("({own} EXCEPT {others})"))? && !self.states.exists(&is_rekeyed)?)
    }

    /// Records in `needs` that a row is kept if the write has moved a text or a blob into it from another row that is
    /// kept. Reverting only the receiving row would destroy the last copy of that value. Numbers are ignored, because
    /// they are too often equal by chance.
    ///
    /// Each moved value gets a negative id in `needs`. That id depends on the rows that have lost the value, and the
    /// rows that have received the value depend on that id. Only the first call does anything.
    pub(super) fn tie_moved_values(&self) -> Result<()> {
        let states = self.states;
        if states.exists("main.sqlite_schema WHERE name='moved'")? {
            return Ok(());
        }
        states.run("CREATE TABLE main.moved(print, row, is_lost, PRIMARY KEY(print, is_lost, row)) WITHOUT ROWID")?;
        for pair in
            self.pairs.iter().filter(|pair| pair.owner.is_none() && matches!(pair.way, Way::Update | Way::Replace))
        {
            let (Some(old), Some(new)) = (&pair.before, &pair.after) else { continue };
            let join = |table: &Table, alias: &str| {
                format!("LEFT JOIN {} {alias} ON {}", table.path(), table.is_at(alias, &format!("w.{alias}")))
            };
            let rows = format!(
                "main.change w {} {} WHERE w.pair={} AND w.old NOT NULL",
                join(old, "b"),
                join(new, "a"),
                pair.number
            );
            for position in 0..old.columns.len() {
                let values = [old.value("b", position), new.value("a", position)];
                let may_differ = format!("(w.merged NOT NULL OR {} IS NOT 'n')", letter(position));
                let [lost, got] = values.clone().map(|value| fingerprint::of([value]));
                for (value, print, is_lost) in [(&values[0], &lost, true), (&values[1], &got, false)] {
                    let is_content = format!("typeof({value}) IN ('text','blob') AND octet_length({value})>0");
                    states.run(&format!(
                        "INSERT OR IGNORE INTO main.moved SELECT {print}, w.id, {is_lost} FROM {rows} AND {may_differ} AND {is_content} AND {lost}<>{got}"
                    ))?;
                }
            }
        }
        let numbered = "SELECT row, is_lost, -dense_rank() OVER (ORDER BY print) AS value FROM main.moved \
                        WHERE print IN (SELECT print FROM main.moved WHERE NOT is_lost)";
        let ends = "iif(is_lost,row,value), iif(is_lost,value,row)";
        let sql = format!("INSERT OR IGNORE INTO main.needs SELECT {ends}, {} FROM ({numbered})", Fate::HasMovedValue);
        states.run(&sql).map(drop)
    }
}
