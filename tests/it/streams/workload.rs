//! Makes the requests of a seed.
//!
//! It leaves out three cases in which the server is known to differ from SQLite:
//!
//! - Outside of a transaction, a write that can't be prepared or has nothing to do gets `SQLITE_BUSY` or
//!   `SQLITE_READONLY`. SQLite looks at the statement first.
//! - `BEGIN IMMEDIATE` inside a transaction just fails. SQLite first takes the write lock, and keeps it.
//! - A COMMIT succeeds after `PRAGMA query_only=ON`. In SQLite it fails if a search index still has to be written.

use generator::random_sql::Random;
use generator::{Generator, Query, Schema};
use rusqlite::types::Value;

use super::connection::PRAGMAS;
use super::request::{Arguments, Condition, Form, Request, Statement};

/// Tables in addition to those of the generator. They have few distinct keys, so that different streams often touch the
/// same rows.
const TABLES: &[&str] = &[
    "CREATE TABLE parent(id INTEGER PRIMARY KEY, name UNIQUE, n NOT NULL DEFAULT 0 CHECK (n < 12))",
    "CREATE TABLE child(id INTEGER PRIMARY KEY AUTOINCREMENT, parent REFERENCES parent ON DELETE CASCADE ON UPDATE CASCADE)",
    "CREATE TABLE late(parent REFERENCES parent DEFERRABLE INITIALLY DEFERRED)",
    "CREATE TABLE chain(n)",
    "CREATE VIRTUAL TABLE notes USING fts5(body)",
    "CREATE TRIGGER longer AFTER INSERT ON chain WHEN new.n % 4 BEGIN INSERT INTO chain VALUES(new.n + 1); END",
    "CREATE TRIGGER ends BEFORE INSERT ON chain WHEN new.n = 7 BEGIN SELECT raise(ROLLBACK, 'seven'); END",
    "CREATE TRIGGER noted AFTER DELETE ON parent BEGIN INSERT INTO notes VALUES('gone ' || old.id); END",
    "CREATE TABLE extra0(id INTEGER PRIMARY KEY, parent REFERENCES parent)",
    "INSERT INTO parent(id, name) VALUES(1, 1), (2, 2), (3, 3), (4, 4)",
];

/// In these lists, `#` stands for a small number, `%` for a conflict clause, and `~` for the name of a table that is
/// created and dropped during the run.
const WRITES: &[&str] = &[
    "INSERT% INTO parent(id, name) VALUES(#, #)",
    "INSERT% INTO parent(name) VALUES(#), (#), (#)",
    "INSERT% INTO parent(name, n) VALUES(#, nullif(#, 1)) RETURNING id, name AS called",
    "INSERT INTO parent(id) VALUES(#) ON CONFLICT DO UPDATE SET n = n + 1 RETURNING *",
    "REPLACE INTO parent(id, name) VALUES(#, #)",
    "UPDATE% parent SET n = n + # WHERE id >= #",
    "UPDATE% parent SET id = # WHERE id = # RETURNING id",
    "DELETE FROM parent WHERE id = #",
    "INSERT% INTO child(parent) VALUES(#), (#)",
    "INSERT INTO child(parent) VALUES(last_insert_rowid())",
    "DELETE FROM child WHERE parent = # RETURNING id",
    "INSERT INTO late VALUES(#)",
    "DELETE FROM late WHERE parent NOT IN (SELECT id FROM parent)",
    "DELETE FROM late",
    "INSERT INTO chain VALUES(#)",
    "INSERT INTO chain VALUES(4 * changes())",
    "INSERT INTO notes VALUES('note # and #')",
    "UPDATE notes SET body = 'changed #' WHERE rowid = #",
    "DELETE FROM notes WHERE notes MATCH '#'",
];

/// These statements may already fail when they are prepared, depending on the schema.
const MIGRATIONS: &[&str] = &[
    "CREATE TABLE ~(id INTEGER PRIMARY KEY, parent REFERENCES parent ON DELETE SET NULL)",
    "CREATE TABLE IF NOT EXISTS ~(id INTEGER PRIMARY KEY, parent REFERENCES ~ ON DELETE CASCADE)",
    "CREATE TABLE ~ AS SELECT id, parent FROM child",
    "CREATE UNIQUE INDEX index# ON ~(parent)",
    "DROP INDEX index#",
    "DROP TABLE ~",
    "ALTER TABLE ~ ADD COLUMN c# DEFAULT #",
    "ALTER TABLE ~ RENAME TO ~",
    "INSERT% INTO ~(parent) VALUES(#)",
    "INSERT% INTO ~(parent) VALUES(#) RETURNING *",
    "PRAGMA user_version=#",
];

const READS: &[&str] = &[
    "SELECT last_insert_rowid()",
    "SELECT changes()",
    "SELECT total_changes()",
    "SELECT * FROM parent WHERE id = #",
    "SELECT name, n FROM parent ORDER BY id; -- all",
    "SELECT count(*), max(id) FROM child",
    "SELECT count(*) FROM chain",
    "SELECT rowid, body FROM notes WHERE notes MATCH '#' ORDER BY rank, rowid",
    "SELECT * FROM ~ ORDER BY id",
    "SELECT name, sql FROM sqlite_schema WHERE name GLOB 'extra*' ORDER BY name",
    "PRAGMA user_version",
    "PRAGMA foreign_key_check(late)",
];

const BEGINS: &[&str] =
    &["BEGIN", "BEGIN", "BEGIN DEFERRED", "BEGIN IMMEDIATE", "BEGIN EXCLUSIVE TRANSACTION", "SAVEPOINT a"];

const SAVEPOINTS: &[&str] =
    &["SAVEPOINT a", "SAVEPOINT b", "SAVEPOINT b", "RELEASE a", "RELEASE b", "ROLLBACK TO a", "ROLLBACK TO b"];

const CONFLICTS: &[&str] = &["", "", "", " OR ROLLBACK", " OR FAIL", " OR IGNORE", " OR REPLACE", " OR ABORT"];

pub(super) struct Workload {
    pub random: Random,
    generator: Generator,
    schema: Schema,
}

/// The state of the stream that sends the next request.
#[derive(Clone, Copy)]
pub(super) struct Situation {
    pub is_autocommit: bool,
    pub has_lock: bool,
    /// Whether another stream has the write lock.
    pub is_locked_out: bool,
    pub is_query_only: bool,
    /// Whether the statement is the only one of its request. If not, the other statements may change the state before
    /// it runs.
    pub is_alone: bool,
}

impl Situation {
    fn may_write(self) -> bool {
        !self.is_locked_out && !self.is_query_only
    }
}

impl Workload {
    pub(super) fn new(seed: u64) -> Self {
        let mut generator = Generator::new(seed, rusqlite::version_number() as u32);
        Self { random: Random::new(seed), schema: generator.schema(), generator }
    }

    /// Returns the statements that make the database.
    pub(super) fn setup(&mut self) -> Vec<String> {
        let mut statements = self.schema.statements.clone();
        statements.extend(TABLES.iter().map(|sql| sql.to_string()));
        statements.extend((0..40).map(|_| self.generator.write(&self.schema)));
        statements
    }

    pub(super) fn all_queries(&self) -> Vec<Statement> {
        let notes = Statement::new("SELECT rowid, body, rank FROM notes WHERE notes MATCH 'note OR gone OR changed'");
        self.schema.tables.iter().flat_map(|table| &table.queries).map(select).chain([notes]).collect()
    }

    pub(super) fn request(&mut self, situation: Situation) -> Request {
        let form = [Form::Pipeline, Form::Batch, Form::Batch, Form::Sequence][self.random.below(4) as usize];
        let mut request = match self.random.below(100) {
            0..20 if situation.is_autocommit => self.whole_transaction(form, situation),
            20..30 => {
                let statements = (0..2 + self.random.below(3)).map(|at| {
                    let condition = (form == Form::Batch && at > 0).then(|| self.condition(at, 2));
                    Statement { condition, ..self.statement(form, Situation { is_alone: false, ..situation }) }
                });
                Request::new(form, statements.collect())
            }
            _ => Request::new(Form::Pipeline, vec![self.statement(Form::Pipeline, situation)]),
        };
        request.closes = self.random.percent(2);
        request
    }

    fn whole_transaction(&mut self, form: Form, situation: Situation) -> Request {
        let begin = self.random.one(BEGINS);
        let mut statements = vec![Statement::new(begin)];
        let inside = Situation { is_autocommit: false, is_alone: false, ..situation };
        if situation.may_write() && self.random.percent(8) {
            // Some tools for migrations send the pragma too late.
            statements.extend(
                [Statement::new("PRAGMA foreign_keys=OFF"), self.fill(&["DROP TABLE ~"])]
                    .map(|one| Statement { wants_rows: false, ..one }),
            );
        }
        for _ in 0..=self.random.below(4) {
            let statement = self.statement(form, inside);
            if !statement.commits() && statement.sql != "ROLLBACK" {
                statements.push(statement);
            }
        }
        statements.push(Statement::new(if begin == "SAVEPOINT a" { "RELEASE a" } else { "COMMIT" }));
        if form == Form::Batch {
            // This is how libSQL's libraries send a transaction.
            for (before, statement) in statements[1..].iter_mut().enumerate() {
                statement.condition = Some(Condition::Ok(before));
            }
            let has_failed = Condition::Not(Box::new(Condition::Ok(statements.len() - 1)));
            statements.push(Statement { condition: Some(has_failed), ..Statement::new("ROLLBACK") });
        }
        Request::new(form, statements)
    }

    /// Returns a condition on the first `steps` of a batch.
    fn condition(&mut self, steps: u32, depth: u32) -> Condition {
        let step = self.random.below(steps) as usize;
        match self.random.below(if depth == 0 { 4 } else { 7 }) {
            0 | 1 => Condition::Ok(step),
            2 => Condition::Error(step),
            3 => Condition::IsAutocommit,
            4 => Condition::Not(Box::new(self.condition(steps, depth - 1))),
            5 => Condition::And((0..2).map(|_| self.condition(steps, depth - 1)).collect()),
            _ => Condition::Or((0..2).map(|_| self.condition(steps, depth - 1)).collect()),
        }
    }

    fn statement(&mut self, form: Form, situation: Situation) -> Statement {
        let may_migrate = situation.may_write() || (situation.is_alone && !situation.is_autocommit);
        let ends = if situation.has_lock { 22 } else { 14 };
        let statement = match self.random.below(100) {
            0..22 if situation.is_autocommit && situation.is_alone => Statement::new(self.random.one(BEGINS)),
            0..22 if situation.is_autocommit => Statement::new(self.random.one(&["BEGIN", "SAVEPOINT a"])),
            choice if choice < ends => Statement::new(self.random.one(&["COMMIT", "COMMIT", "END", "ROLLBACK"])),
            0..22 => self.read(),
            22 => Statement::new(self.random.one(&["BEGIN", "COMMIT", "ROLLBACK", "RELEASE a", "SELECT FROM"])),
            23..31 if !situation.is_autocommit => Statement::new(self.random.one(SAVEPOINTS)),
            31..37 => self.pragma(situation),
            37..52 => self.fill(WRITES),
            52..63 => self.generated_write(),
            63..69 if may_migrate => self.fill(MIGRATIONS),
            69..75 if form != Form::Sequence => self.with_arguments(),
            _ => self.read(),
        };
        let wants_rows = form != Form::Sequence && self.random.percent(92);
        // In a sequence, the comment would hide the semicolon.
        let sql = if form == Form::Sequence { statement.sql.replace("; -- all", "") } else { statement.sql };
        Statement { sql, wants_rows, is_stored: self.random.percent(10), ..statement }
    }

    fn read(&mut self) -> Statement {
        if self.random.percent(80) {
            return self.fill(READS);
        }
        let table = &self.schema.tables[self.random.below(self.schema.tables.len() as u32) as usize];
        select(&table.queries[self.random.below(table.queries.len() as u32) as usize])
    }

    fn pragma(&mut self, situation: Situation) -> Statement {
        if situation.is_query_only {
            return Statement::new("PRAGMA query_only=OFF");
        }
        let name = self.random.one(&PRAGMAS);
        let may_change = name != "query_only" || (situation.is_alone && !situation.has_lock);
        let value = if may_change { self.random.one(&["", "=ON", "=ON", "=OFF", "=OFF"]) } else { "" };
        Statement::new(format!("PRAGMA {name}{value}"))
    }

    fn generated_write(&mut self) -> Statement {
        let sql = self.generator.write(&self.schema);
        match sql.split_once(' ') {
            Some((verb @ ("INSERT" | "UPDATE"), rest)) => {
                Statement::new(format!("{verb}{} {rest}", self.random.one(CONFLICTS)))
            }
            _ => Statement::new(sql),
        }
    }

    fn with_arguments(&mut self) -> Statement {
        let [one, other] = [(); 2].map(|()| match self.random.below(8) {
            0 => Value::Null,
            1 => Value::Integer(i64::MIN),
            2 => Value::Real(f64::from(self.random.below(30)) / 10.0),
            3 => Value::Text(self.random.one(&["", "2", "it's", "é\0😀"]).into()),
            4 => Value::Blob(vec![0xfe; self.random.below(4) as usize]),
            _ => Value::Integer(self.random.below(8).into()),
        });
        let (sql, arguments) = match self.random.below(8) {
            0 => ("SELECT ?, typeof(?)", Arguments::Positional(vec![one, other])),
            1 => ("SELECT ?2, * FROM parent WHERE name = ?1", Arguments::Positional(vec![one, other])),
            2 => ("SELECT :a, @b, :a", Arguments::Named(vec![("@b", one), (":a", other)])),
            3 => ("INSERT INTO parent(name) VALUES(?) RETURNING name, ?", Arguments::Positional(vec![one, other])),
            4 => (
                "UPDATE parent SET name = $name WHERE id = :id",
                Arguments::Named(vec![(":id", one), ("$name", other)]),
            ),
            5 => ("INSERT INTO child(parent) VALUES(:parent)", Arguments::Positional(vec![one])),
            6 => ("SELECT ?, ?", Arguments::Positional(vec![one])),
            _ => ("SELECT :a", Arguments::Named(vec![(":b", one)])),
        };
        Statement { arguments, ..Statement::new(sql) }
    }

    /// Returns one of the `patterns`, with its placeholders replaced.
    fn fill(&mut self, patterns: &[&str]) -> Statement {
        let pattern = self.random.one(patterns);
        let parts = pattern.chars().map(|character| match character {
            '#' => self.random.below(8).to_string(),
            '%' => self.random.one(CONFLICTS).into(),
            '~' => format!("extra{}", self.random.below(2)),
            other => other.into(),
        });
        Statement::new(parts.collect::<String>())
    }
}

fn select(query: &Query) -> Statement {
    Statement::new(format!("SELECT {} FROM {}", query.columns.join(", "), query.from))
}
