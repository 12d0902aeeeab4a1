//! The database that the clients use, and the statements that they send.

use generator::Schema;
use serde_json::{Value, json};

use super::execute::{Statement, statement};
use super::ops::{OpId, append};
use crate::random::Random;

/// The clients' schema. Every operation appends its number to `ops`. A trigger records the last updates in `trail`.
/// Values that depend on an entry's time and randomness are in `noise`.
const CREATE: &[&str] = &[
    "CREATE TABLE IF NOT EXISTS ops(seq INTEGER PRIMARY KEY AUTOINCREMENT, op INTEGER NOT NULL)",
    "CREATE TABLE IF NOT EXISTS kv(k TEXT PRIMARY KEY, v, n INTEGER NOT NULL DEFAULT 0)",
    "CREATE INDEX IF NOT EXISTS kvn ON kv(n, v)",
    "CREATE TABLE IF NOT EXISTS trail(seq INTEGER PRIMARY KEY AUTOINCREMENT, k, old)",
    "CREATE TRIGGER IF NOT EXISTS kvu AFTER UPDATE ON kv BEGIN
       INSERT INTO trail(k, old) VALUES (old.k, substr(old.v, 1, 20));
       DELETE FROM trail WHERE seq <= last_insert_rowid() - 20;
     END",
    "CREATE TABLE IF NOT EXISTS noise(op, r DEFAULT (random()), b DEFAULT (randomblob(8)),
       t DEFAULT CURRENT_TIMESTAMP, u DEFAULT (unixepoch('subsec')))",
    "CREATE TABLE IF NOT EXISTS counter(id INTEGER PRIMARY KEY, n)",
    "INSERT OR IGNORE INTO counter VALUES (1, 0)",
    "CREATE TABLE IF NOT EXISTS parent(id INTEGER PRIMARY KEY, name TEXT UNIQUE)",
    "CREATE TABLE IF NOT EXISTS child(id INTEGER PRIMARY KEY AUTOINCREMENT, parent REFERENCES parent(id), op)",
    "CREATE TABLE IF NOT EXISTS account(id INTEGER PRIMARY KEY, balance INTEGER NOT NULL CHECK (balance >= 0))",
    "INSERT OR IGNORE INTO account VALUES (0, 100), (1, 100), (2, 100), (3, 100)",
    "CREATE TABLE IF NOT EXISTS register(id INTEGER PRIMARY KEY, v)",
];

/// Sum of all accounts, which never changes.
pub const TOTAL: i64 = 400;

/// The operation that creates the schema. It also adds `filler_bytes` that nobody changes, which make a backup take
/// longer.
pub fn create(op: OpId, filler_bytes: u64, application: Option<&Schema>) -> Vec<Statement> {
    let mut statements: Vec<Statement> = CREATE.iter().map(|sql| statement(sql, vec![])).collect();
    if filler_bytes > 0 {
        statements.push(statement("CREATE TABLE IF NOT EXISTS filler(b)", vec![]));
        statements.push(statement("INSERT INTO filler VALUES (zeroblob(?))", vec![json!(filler_bytes)]));
    }
    statements.extend(application.iter().flat_map(|schema| &schema.statements).map(|sql| statement(sql, vec![])));
    statements.push(append(op));
    statements
}

/// Returns a random write, and whether it is one transaction.
pub fn write(op: OpId, random: &mut Random, value_bytes: u64) -> (Vec<Statement>, bool) {
    let mut statements = changes(op, random, value_bytes);
    statements.extend(with_added_functions(op));
    let transaction = random.chance(2, 3);
    if random.chance(1, 3) {
        statements.extend(if transaction {
            risky(op, random)
        } else if random.chance(1, 4) {
            // The pragma has no effect inside a transaction.
            vec![statement(random.one_of(["PRAGMA foreign_keys=ON", "PRAGMA foreign_keys=OFF"]), vec![])]
        } else {
            // Leave out transfers between accounts. Without a transaction each statement commits by itself, and half a
            // transfer would change the total.
            risky(op, random).into_iter().filter(|risky| !risky.sql.contains("account")).collect()
        });
    }
    // Add a statement that always fails. In a transaction, it rolls back all other statements. Otherwise the others
    // still take effect.
    if random.chance(1, 16) {
        let at = random.between(1, statements.len() as u64 + 1) as usize;
        statements.insert(at, statement(FAILING, vec![]));
    }
    (statements, transaction)
}

/// Returns a statement for some operations. It isn't among the [`changes`], which are also written to logs of rqlite.
fn with_added_functions(op: OpId) -> Option<Statement> {
    let sql = match op % 16 {
        0 => "INSERT INTO noise(op, b) VALUES (?, uuid())",
        1 => {
            "UPDATE kv SET n = n + 1 WHERE k REGEXP '^k[1-3]*[0-2]$' AND n < (SELECT median(value) FROM generate_series(? % 9, 0, -2))"
        }
        _ => return None,
    };
    Some(statement(sql, vec![json!(op)]))
}

/// Reads whose answers other writes change, some more often than others.
pub const READS: [&str; 5] = [
    "SELECT n FROM counter",
    "SELECT id, balance FROM account ORDER BY id",
    "SELECT id FROM account ORDER BY balance DESC, id",
    "SELECT count(*) FROM kv",
    "SELECT k FROM kv ORDER BY n DESC, k LIMIT 2",
];

/// A statement that always violates a constraint.
pub const FAILING: &str = "INSERT INTO counter VALUES (1, 0)";

/// Returns the statements of a transaction that reads and writes. None of them depends on the pragmas of its stream.
pub fn transaction(op: OpId, random: &mut Random, value_bytes: u64) -> Vec<Statement> {
    let mut statements = changes(op, random, value_bytes);
    if random.chance(1, 3) {
        statements.extend(risky(op, random).into_iter().filter(|risky| !risky.sql.contains("parent")));
    }
    statements.extend(random.chance(1, 10).then(|| statement(FAILING, vec![])));
    for _ in 0..random.below(3) {
        let at = if random.chance(1, 2) { 0 } else { random.below(statements.len() as u64 + 1) as usize };
        statements.insert(at, statement(random.one_of(READS), vec![]));
    }
    statements
}

/// Whether a transaction may continue after this statement has failed. It must not after half a transfer, which would
/// change the total of the accounts, or without its row in `ops`.
pub fn may_fail(statement: &Statement) -> bool {
    !statement.sql.contains("account ") && !statement.sql.contains("INTO ops")
}

/// Counts up to a number, which may take longer than `db_timeout` allows. The statement must time out either on all
/// nodes or on none. [`super::lines`] leaves out the column that it writes, because the model has no timeout and always
/// completes the statement.
pub const LONG: &str =
    "UPDATE noise SET b = (WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?)
    SELECT max(i) FROM n) WHERE rowid = (SELECT max(rowid) FROM noise)";

/// The error message of a write that has timed out.
pub const TIMEOUT: &str = "execute timeout";

/// Returns a write that may time out.
pub fn long(op: OpId, random: &mut Random) -> Vec<Statement> {
    vec![append(op), statement(LONG, vec![json!(random.between(500, 8_000))])]
}

/// Returns a statement that stores SQLite's change counters in a row. The counters must cover only this statement's
/// request, even if other requests share its transaction.
pub fn count(op: OpId) -> Statement {
    let sql = "INSERT INTO noise(op, b) VALUES (?, changes() || ' ' || total_changes() || ' ' || last_insert_rowid())";
    statement(sql, vec![json!(op)])
}

/// Returns statements that belong together and may fail, because an account has too little money, or a parent row or a
/// table is missing.
fn risky(op: OpId, random: &mut Random) -> Vec<Statement> {
    let parent = json!(random.below(8));
    match random.below(8) {
        0..3 => {
            let from = random.below(4);
            let to = random.below(4);
            let amount = json!(random.between(1, 80));
            vec![
                statement("UPDATE account SET balance = balance + ? WHERE id = ?", vec![amount.clone(), json!(to)]),
                statement("UPDATE account SET balance = balance - ? WHERE id = ?", vec![amount, json!(from)]),
            ]
        }
        3 => vec![statement("INSERT INTO parent(id, name) VALUES (?, ?)", vec![parent.clone(), parent])],
        4 => vec![statement("INSERT INTO child(parent, op) VALUES (?, ?) RETURNING id, op", vec![parent, json!(op)])],
        5 => vec![statement("DELETE FROM parent WHERE id = ?", vec![parent])],
        6 => vec![statement("INSERT INTO words(text) VALUES (?)", vec![value(op, random, 200)])],
        _ if random.chance(1, 4) => vec![statement("DROP TABLE words", vec![])],
        _ => vec![statement("CREATE VIRTUAL TABLE words USING fts5(text)", vec![])],
    }
}

/// Statements that succeed.
pub fn changes(op: OpId, random: &mut Random, value_bytes: u64) -> Vec<Statement> {
    let mut statements = vec![append(op)];
    let count = if random.chance(1, 4) { random.between(2, 6) } else { 1 };
    for _ in 0..count {
        statements.push(change(op, random, value_bytes));
    }
    statements
}

/// An SQL text to load.
pub struct Text {
    pub text: String,
    /// What the text does, in one transaction. `None`: it is invalid.
    pub statements: Option<Vec<Statement>>,
}

/// Returns a random SQL text that is the operation `op`. Half of these texts contain an error, and must not take effect
/// at all.
pub fn text(op: OpId, random: &mut Random, value_bytes: u64) -> Text {
    let statements: Vec<_> = changes(op, random, value_bytes).into_iter().map(inlined).collect();
    let mut lines: Vec<String> = statements.iter().map(|statement| format!("{};\n", statement.sql)).collect();
    if random.chance(1, 3) {
        lines.insert(random.between(1, lines.len() as u64 + 1) as usize, "SAVEPOINT s; -- a part;\n".into());
        lines.push("RELEASE s;\n".into());
    }
    let is_good = random.chance(1, 2);
    if !is_good {
        let wrong = random.one_of([
            "INSERT INTO counter VALUES (1, 0);\n",
            "nonsense;\n",
            "SELECT * FROM nowhere;\n",
            "ROLLBACK;\n",
            "COMMIT;\n",
            "PRAGMA schema_version=7;\n",
        ]);
        lines.insert(random.between(1, lines.len() as u64 + 1) as usize, wrong.into());
    }
    match random.below(4) {
        0 => lines.insert(0, "PRAGMA foreign_keys=OFF;\n".into()),
        // A valid text may have a transaction around it, as dumps do.
        1 if is_good => {
            lines.insert(0, "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n".into());
            lines.push("COMMIT;\n".into());
        }
        // An invalid text may begin a transaction that it doesn't end. If the error is a COMMIT, that would end the
        // transaction and make the text valid.
        1 if !lines.iter().any(|line| line == "COMMIT;\n") => lines.insert(0, "BEGIN;\n".into()),
        _ => {}
    }
    Text { text: lines.concat(), statements: is_good.then_some(statements) }
}

/// Returns the statement with its parameters written into the SQL.
pub fn inlined(statement: Statement) -> Statement {
    if statement.parameters.is_empty() {
        return statement;
    }
    let mut parts = statement.sql.split('?');
    let mut sql = parts.next().unwrap_or_default().to_string();
    for (part, parameter) in parts.zip(&statement.parameters) {
        match parameter {
            Value::String(text) => sql += &format!("'{}'", text.replace('\'', "''")),
            number => sql += &number.to_string(),
        }
        sql += part;
    }
    Statement { sql, parameters: Vec::new() }
}

fn change(op: OpId, random: &mut Random, value_bytes: u64) -> Statement {
    let key = json!(format!("k{}", random.below(40)));
    match random.below(16) {
        0..5 => {
            let sql = "INSERT INTO kv(k, v) VALUES (?, ?) ON CONFLICT (k) DO UPDATE SET v = excluded.v";
            statement(sql, vec![key, value(op, random, value_bytes)])
        }
        5 => {
            // Few of these random reals survive a conversion to text and back that loses precision.
            let real = f64::from_bits(random.between(0x3f00 << 48, 0x4200 << 48));
            statement("UPDATE kv SET v = ? WHERE k = ?", vec![json!(real), key])
        }
        6..8 => {
            let sql = "UPDATE kv SET v = ?, n = n + 1 WHERE k = ?";
            statement(sql, vec![value(op, random, value_bytes), key])
        }
        8 => statement("REPLACE INTO kv(k, v, n) SELECT ? || '+', v, n FROM kv WHERE k = ?", vec![key.clone(), key]),
        9 => statement("DELETE FROM kv WHERE k = ?", vec![key]),
        10 => statement("UPDATE kv SET n = n + 1 WHERE n < ?", vec![json!(random.below(6))]),
        11 => statement("UPDATE counter SET n = n + 1", vec![]),
        12 => statement("UPDATE counter SET n = n + 1 RETURNING n, id", vec![]),
        13 if random.chance(1, 2) => count(op),
        13 => statement("INSERT INTO noise(op) SELECT ? FROM kv ORDER BY random() LIMIT 3", vec![json!(op)]),
        14 if random.chance(1, 8) => {
            statement("UPDATE kv SET v = zeroblob(?) WHERE k = ?", vec![json!(random.below(300_000)), key])
        }
        14 => statement("DELETE FROM noise WHERE op < ?", vec![json!(op.saturating_sub(20))]),
        _ => statement("INSERT INTO noise(op) VALUES (?)", vec![json!(op)]),
    }
}

/// Returns random text, mostly short.
fn value(op: OpId, random: &mut Random, value_bytes: u64) -> Value {
    let length = if random.chance(1, 8) { random.below(value_bytes) } else { random.below(40) };
    let mut text = format!("{op}:");
    while text.len() < length as usize {
        text.push_str(&format!("{:016x}", random.next()));
    }
    json!(text)
}
