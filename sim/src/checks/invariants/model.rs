//! The model: a plain SQLite database outside of the server, which applies the clients' operations in the order of the
//! log. Every observation of the run is compared with the model: the answers to writes, reads, backups, dumps, recovery
//! points, undos, delivered changes, and the initial data of another cluster.
//!
//! The model runs once, at the end of the run. It doesn't know the time and the random seed of an entry, so it can't
//! check values that depend on them. [`super::replay`] checks that such values are the same whenever the entry is
//! applied. Requests that share a transaction on the server must get the same results as in the model, where they run
//! separately (`docs/design/hazards.md#h4`).

use std::collections::{BTreeMap, BTreeSet};

use generator::lines::Lines;
use generator::undo::Coverage;
use rqlite::world::Event;

use super::answers;
use super::changes::Replica;
use super::undo::{self, Demands};
use crate::checks::history::History;
use crate::checks::operations::{Claim, Index, Operation, Operations, Outcome, Seen, Target, Work};
use crate::database::execute::{Statement, StatementResult, execute, roll_back};
use crate::database::ops::{self, OpId};
use crate::database::scratch::{Database, Scratch};
use crate::database::{generated, lines};
use crate::reached::Reached;

type Failure = Box<dyn std::error::Error>;

/// Checks the whole history of a cluster.
pub fn judge(history: &mut History, scratch: &Scratch) -> Result<(), String> {
    let mut claims = std::mem::take(&mut history.claims);
    claims.sort_by_key(|claim| *claim.indexes.start());
    let judged = Model::new(history, scratch).and_then(|model| model.run(&claims));
    history.reached.merge(&judged.map_err(|failure| failure.to_string())?);
    Ok(())
}

/// Returns the initial data of a cluster as a claim about the cluster that the data comes from. That cluster's model
/// must have the same state at the index `promised` or later.
pub fn inherited(history: &History, promised: Index, scratch: &Scratch) -> Result<Claim, String> {
    let index = history.inherited_at.ok_or("overwrite: the cluster never got its data")?;
    let what = "overwrite: the data that another cluster began with".into();
    let database = scratch.open(&history.operations().changes[&index]);
    let claim = database.and_then(|found| Claim::of_database(what, promised..=Index::MAX, &found.connection, false));
    claim.map_err(|error| format!("overwrite: the first data can't be read: {error}"))
}

struct Model<'a> {
    history: &'a History,
    operations: &'a Operations,
    scratch: &'a Scratch,
    database: Database,
    /// The rows that a consumer of the delivered changes has.
    replica: Option<Replica>,
    /// The undos that may have taken effect, and haven't been found in the log yet.
    restores: Vec<(OpId, &'a Target)>,
    /// The earlier states that these undos refer to: `around` has the states before and after an operation, and `at`
    /// the state at an index.
    around: BTreeMap<OpId, [Lines; 2]>,
    at: BTreeMap<Index, Lines>,
    /// The operations in `around` after which another one was meant for the generated tables. It may have changed a
    /// row and changed it back, which is a conflict that no state shows.
    opposed: BTreeSet<OpId>,
    reached: Reached,
}

impl<'a> Model<'a> {
    fn new(history: &'a History, scratch: &'a Scratch) -> Result<Self, Failure> {
        let operations = history.operations();
        let database = scratch.open(b"")?;
        database.enforce_foreign_keys(history.has_foreign_keys)?;
        let restores = operations.by_id.iter().filter_map(|(op, operation)| match &operation.work {
            Work::Undo(target) if operation.outcome != Outcome::Refused => Some((*op, target)),
            _ => None,
        });
        let replica = (history.deliveries.last() > 0).then(Replica::default);
        let restores = restores.collect();
        let around = BTreeMap::new();
        let at = BTreeMap::new();
        let (opposed, reached) = Default::default();
        Ok(Self { history, operations, scratch, database, replica, restores, around, at, opposed, reached })
    }

    /// Applies all operations, and confirms the `claims` on the way. Returns what was checked.
    fn run(mut self, claims: &[Claim]) -> Result<Reached, Failure> {
        let Operations { by_index, changes, marks, .. } = self.operations;
        let delivered = &self.history.deliveries.by_index;
        let steps: BTreeSet<Index> = by_index.keys().chain(changes.keys()).chain(delivered.keys()).copied().collect();
        let mut claims = claims.iter().peekable();
        let mut open = Vec::new();
        for index in steps.into_iter().chain([Index::MAX]) {
            open.extend(std::iter::from_fn(|| claims.next_if(|claim| *claim.indexes.start() < index)));
            open = self.confirm(open, index)?;
            let wanted = self.restores.iter().flat_map(|(_, target)| target.indexes()).copied();
            for wanted in wanted.filter(|wanted| *wanted < index).collect::<Vec<_>>() {
                if !self.at.contains_key(&wanted) {
                    self.at.insert(wanted, self.lines()?);
                }
            }
            // Stop comparing the consumer's rows after the last delivery: if the cluster was lost in a disaster, its
            // last changes never arrive.
            if index > self.history.deliveries.last() {
                self.compare_replica(index)?;
                self.replica = None;
            }
            self.apply(index)?;
            let mark = ops::mark(&self.database.connection)?;
            let found = marks.get(&index).copied().unwrap_or(mark);
            if found != mark {
                return Err(format!("model: at {index} the model has {mark:?}, the nodes {found:?}").into());
            }
        }
        self.reached.add(Event::ChangeCompared, delivered.values().map(|events| events.len() as u64).sum());
        Ok(self.reached)
    }

    /// Notes that a later write may have changed the rows of all operations in `around`.
    fn oppose_undos(&mut self) {
        self.opposed.extend(self.around.keys().copied());
    }

    /// Compares `claims` with the model's current state, which lasts until the index `next`. Returns the claims that
    /// don't match yet, but that a later state may still confirm.
    fn confirm<'c>(&self, claims: Vec<&'c Claim>, next: Index) -> Result<Vec<&'c Claim>, Failure> {
        let connection = &self.database.connection;
        let mut open = Vec::new();
        let mark = ops::mark(connection)?;
        let mut own = None;
        for claim in claims {
            let confirmed = match &claim.seen {
                _ if claim.mark.is_some_and(|seen| seen != mark) => {
                    Err(format!("it has {:?}, the model {mark:?}", claim.mark))
                }
                Seen::Database { lines, has_rowids } => {
                    let own = if let Some(own) = &own { own } else { &*own.insert(lines::of(connection)?) };
                    let [own, seen] =
                        [own, lines].map(|all| if *has_rowids { all.clone() } else { lines::without_rowids(all) });
                    if own == seen { Ok(()) } else { Err(lines::difference(&own, &seen)) }
                }
                Seen::Results { statements, foreign_keys, results } => {
                    answers::check(statements, &self.transact(statements, *foreign_keys, false)?, results)
                }
            };
            match confirmed {
                Err(why)
                    if *claim.indexes.end() < next
                        || next == Index::MAX
                        || is_last_chance(claim, mark, self.operations, next) =>
                {
                    return Err(format!("{} isn't the model's at {:?}: {why}", claim.what, claim.indexes).into());
                }
                Err(_) => open.push(claim),
                Ok(()) => {}
            }
        }
        Ok(open)
    }

    /// Applies the entry at `index`.
    fn apply(&mut self, index: Index) -> Result<(), Failure> {
        let ops = self.operations.by_index.get(&index).map_or(&[][..], Vec::as_slice);
        let works = || ops.iter().map(|op| &self.operations.by_id[op].work);
        if self.operations.changes.contains_key(&index) || works().any(|work| matches!(work, Work::Undo(_))) {
            return self.explain(index, ops.first().copied());
        }
        let is_captured = works().all(Replica::captures);
        if !is_captured {
            self.compare_replica(index)?;
        }
        for op in ops {
            let is_wanted =
                self.restores.iter().any(|(_, target)| matches!(target, Target::Write(wanted, _) if wanted == op));
            let before = is_wanted.then(|| self.lines()).transpose()?;
            self.execute(&self.operations.by_id[op])
                .map_err(|why| format!("answers: operation {op} at {index}: {why}"))?;
            match &self.operations.by_id[op].work {
                Work::Execute { statements, .. } | Work::Stream { statements, .. }
                    if !generated::is_write(statements) => {}
                _ => self.oppose_undos(),
            }
            if let Some(before) = before {
                self.around.insert(*op, [before, self.lines()?]);
            }
        }
        self.deliver(index, is_captured)
    }

    fn execute(&mut self, operation: &Operation) -> Result<(), Failure> {
        let (statements, expected) = match &operation.work {
            Work::Execute { statements, transaction } => {
                (statements, execute(&self.database.connection, statements, *transaction)?)
            }
            Work::Stream { statements, foreign_keys } => (statements, self.transact(statements, *foreign_keys, true)?),
            Work::Load { file, .. } => return self.replace(self.scratch.open(file)?, self.history.has_foreign_keys),
            Work::BadLoad | Work::Undo(_) => return Err("it can't have added to `ops`".into()),
        };
        Ok(operation.answer.iter().try_for_each(|answer| answers::check(statements, &expected, &answer.results))?)
    }

    /// Runs `statements` in a transaction in which a failed statement doesn't abort the others. Rolls the transaction
    /// back unless `commits` is set.
    fn transact(
        &self,
        statements: &[Statement],
        foreign_keys: Option<bool>,
        commits: bool,
    ) -> Result<Vec<StatementResult>, Failure> {
        let connection = &self.database.connection;
        let usual = self.has_foreign_keys()?;
        let set = |is_on: bool| {
            foreign_keys.filter(|own| *own != usual).map_or(Ok(()), |_| self.database.enforce_foreign_keys(is_on))
        };
        set(!usual)?;
        connection.execute_batch("BEGIN")?;
        let results = execute(connection, statements, false)?;
        if commits {
            connection.execute_batch("COMMIT")?
        } else {
            roll_back(connection)?
        }
        set(usual)?;
        Ok(results)
    }

    /// Finds the reason for an entry that has changed the database without adding an operation: inherited data, a
    /// VACUUM or an undo. The model then continues with the node's database after that entry. `named` is the undo whose
    /// answer reported this index, if there is one.
    fn explain(&mut self, index: Index, named: Option<OpId>) -> Result<(), Failure> {
        let found = self.operations.changes.get(&index).map(|file| self.scratch.open(file)).transpose()?;
        let now = self.lines()?;
        let result = found.as_ref().map_or(Ok(now.clone()), |found| lines::with_checks(&found.connection))?;
        let is_inherited = self.history.inherited_at == Some(index);
        let is_vacuum = named.is_none() && now.visible() == result.visible();
        let restore =
            if is_inherited || is_vacuum { None } else { Some(self.find_restore(index, named, &now, &result)?) };
        let is_whole = is_inherited || matches!(restore, Some((_, Target::Database(_), _)));
        let is_captured = restore.is_some() && !is_whole && now.only(&["schema"]) == result.only(&["schema"]);
        if !is_captured {
            self.compare_replica(index)?;
        }
        let foreign_keys = if is_whole { self.history.has_foreign_keys } else { self.has_foreign_keys()? };
        found.into_iter().try_for_each(|found| self.replace(found, foreign_keys))?;
        self.database.enforce_foreign_keys(foreign_keys)?;
        if let Some((op, _, Coverage { judged, skipped })) = restore {
            for table in 0..judged + skipped {
                self.reached.tally("undo: a table is reverted", table >= judged);
            }
            self.oppose_undos();
            self.restores.retain(|(other, _)| *other != op);
            self.around.insert(op, [now, result]);
        }
        self.deliver(index, is_captured)
    }

    /// Returns the undo that has changed the state `now` into `result`. That is the `named` undo if there is one, and
    /// otherwise any fitting undo whose outcome is unknown.
    fn find_restore(
        &self,
        index: Index,
        named: Option<OpId>,
        now: &Lines,
        result: &Lines,
    ) -> Result<(OpId, &'a Target, Coverage), String> {
        let mut why = format!("model: no client has asked for entry {index}: {}", lines::difference(now, result));
        for &(op, target) in &self.restores {
            let answer = self.operations.by_id[&op].answer.as_ref();
            let states = match target {
                _ if named.map_or(answer.is_some(), |named| named != op) => None,
                Target::Write(write, _) => self.around.get(write).map(|[before, after]| [before, after]),
                Target::Table([at, sent], _) => self.at.get(at).zip(self.at.get(sent)).map(<[_; 2]>::from),
                Target::Database(at) => self.at.get(at).map(|before| [before, now]),
            };
            let Some([before, after]) = states else { continue };
            let is_opposed = matches!(target, Target::Write(write, _) if self.opposed.contains(write));
            let demands = Demands {
                is_complete: answer.is_some_and(|answer| answer.results[0]["complete"] == true),
                is_unopposed: answer.is_some() && !is_opposed,
            };
            let check = |after| undo::check(target, [before, after, now, result], demands);
            let as_planned = match target {
                Target::Write(_, sent) => self.at.get(sent).map(|sent| undo::as_planned([before, after, sent, now])),
                _ => None,
            };
            match check(after).or_else(|wrong| as_planned.iter().find_map(|after| check(after).ok()).ok_or(wrong)) {
                Ok(coverage) => return Ok((op, target, coverage)),
                Err(wrong) => why = format!("undo: operation {op} at {index}, of {target:?}: {wrong}"),
            }
        }
        Err(why)
    }

    fn replace(&mut self, database: Database, foreign_keys: bool) -> Result<(), Failure> {
        self.database = database;
        Ok(self.database.enforce_foreign_keys(foreign_keys)?)
    }

    /// Gives the consumer the changes of the entry at `index`. If the captured changes don't describe all that the
    /// entry did, the consumer reads the tables again instead.
    fn deliver(&mut self, index: Index, is_captured: bool) -> Result<(), Failure> {
        let Some(replica) = &mut self.replica else { return Ok(()) };
        if !is_captured {
            *replica = Replica::of(&self.database.connection)?;
            return Ok(());
        }
        let events = self.history.deliveries.by_index.get(&index).into_iter().flatten();
        Ok(events.into_iter().try_for_each(|event| replica.apply(event, index))?)
    }

    fn compare_replica(&self, index: Index) -> Result<(), Failure> {
        let Some(replica) = &self.replica else { return Ok(()) };
        Ok(replica.check(&Replica::of(&self.database.connection)?, index)?)
    }

    fn has_foreign_keys(&self) -> rusqlite::Result<bool> {
        self.database.connection.prepare_cached("SELECT * FROM pragma_foreign_keys")?.query_row([], |row| row.get(0))
    }

    fn lines(&self) -> rusqlite::Result<Lines> {
        lines::with_checks(&self.database.connection)
    }
}

/// Whether the current state is the last one that has the claim's mark. No later state can confirm the claim then, and
/// the difference from this state makes the most useful error message.
fn is_last_chance(claim: &Claim, mark: ops::Mark, operations: &Operations, next: Index) -> bool {
    let comes_again = || operations.marks.range(next..).any(|(_, later)| *later == mark);
    claim.mark == Some(mark) && !operations.marks.is_empty() && !comes_again()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::execute::statement;

    /// Checks a history with a backup that has the rows which `sql` inserts, and that claims to be at `index`.
    fn judged(index: Index, sql: &str) -> Result<(), String> {
        let scratch = Scratch::new();
        let mut history = History::default();
        for (at, sql) in (4..).zip(["CREATE TABLE t(a)", "INSERT INTO t VALUES (1)", "INSERT INTO t VALUES (2)"]) {
            let op = history.call(Work::Execute { statements: vec![statement(sql, vec![])], transaction: true });
            history.place(op, at);
        }
        let found = scratch.open(b"").unwrap();
        found.connection.execute_batch(&format!("CREATE TABLE t(a); {sql}")).unwrap();
        history.claim(Claim::of_database("a backup".into(), index..=index, &found.connection, true).unwrap());
        judge(&mut history, &scratch)
    }

    #[test]
    fn a_state_that_plain_sqlite_would_not_make_is_found() {
        assert_eq!(judged(5, "INSERT INTO t VALUES (1)"), Ok(()));
        assert!(judged(4, "INSERT INTO t VALUES (1)").is_err());
        assert!(judged(6, "INSERT INTO t VALUES (1)").is_err());
        assert!(judged(5, "INSERT INTO t VALUES ('1')").unwrap_err().contains("2 lines differ"));
    }
}
