//! Sends random statements to a node with little memory, while other clients read. Whatever the statements do, the node
//! must keep running, and must have the same content after a kill.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use harness::node::{Node, try_post};
use serde_json::json;

/// Number of statements between two kills.
const LIFE: usize = 5_000;

/// The parameters of a run.
struct Run {
    count: usize,
    /// Number of clients that read beside the writes.
    readers: u64,
    /// Argument of `ulimit`.
    memory: &'static str,
}

#[test]
fn two_thousand_random_statements_end_no_node() {
    run(1, &Run { count: 2_000, readers: 0, memory: "-d 1258291" });
}

#[test]
#[ignore = "slow: `cargo xtask ci limits` runs it"]
fn a_hundred_thousand_random_statements_end_no_node() {
    // The seed changes each day, so that repeated runs cover more cases. A failure prints the seed.
    let seed = std::env::var("SEED").ok().and_then(|seed| seed.parse().ok());
    let today = || std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() / 86_400;
    // 512 MiB.
    run(seed.unwrap_or_else(today), &Run { count: 100_000, readers: 2, memory: "-d 524288" });
}

fn run(seed: u64, &Run { count, readers, memory }: &Run) {
    println!("SEED={seed}");
    let mut node = Node::temporary(&[]);
    node.set_limits(&[memory]);
    node.start();
    let mut random = Random(seed.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let mut sent = 0;
    while sent < count {
        let until = count.min(sent + LIFE);
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            let _end = End(&is_over);
            for reader in 1..=readers {
                let node = &node;
                let is_over = &is_over;
                let random = Random(random.0 ^ reader);
                scope.spawn(move || read(node, random, is_over));
            }
            while sent < until {
                sent += write(&node, &mut random).unwrap_or_else(|error| {
                    panic!("SEED={seed}, after {sent} statements: {error}\n{}", node.log());
                });
            }
        });
        let before = dump(&node);
        node.kill();
        node.start();
        assert!(before == dump(&node), "SEED={seed}: the content differs after a kill, {sent} statements");
    }
}

/// Stops the readers when it is dropped, even if the test panics.
struct End<'a>(&'a AtomicBool);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Sends a request with some statements, and returns their number.
fn write(node: &Node, random: &mut Random) -> Result<usize, String> {
    let statements: Vec<_> = (0..1 + random.below(8)).map(|_| random.statement()).collect();
    let path = random.pick(&["execute", "execute", "execute", "query", "request", "request"]);
    let options = random.pick(&["", "&transaction", "&level=strong", "&associative"]);
    let url = node.url(&format!("/db/{path}?db_timeout=100ms{options}"));
    let body = json!(statements).to_string();
    let answered = try_post(&node.agent(), &url, body.as_bytes());
    answered.map(|_| statements.len()).map_err(|error| format!("{error}\n{path}{options} {body}"))
}

/// Reads until `is_over`. Each request must get an answer, even if that only says that the node is too busy.
fn read(node: &Node, mut random: Random, is_over: &AtomicBool) {
    let agent = node.agent();
    let url = node.url("/db/query?level=none&db_timeout=100ms");
    while !is_over.load(Ordering::Relaxed) {
        let large = format!("SELECT hex(zeroblob({}))", random.pick(&[1, 1_000_000, 30_000_000]));
        let body = json!([random.statement(), large]).to_string();
        if let Err(error) = try_post(&agent, &url, body.as_bytes()) {
            panic!("{error}\n{body}\n{}", node.log());
        }
    }
}

fn dump(node: &Node) -> Vec<u8> {
    let answer = node.request("GET", "/db/backup?fmt=sql", &[], Vec::new());
    assert_eq!(answer.status(), 200, "{}", node.log());
    answer.into_body()
}

/// A random generator: xorshift.
struct Random(u64);

/// SQL functions, each with its number of arguments. Some generated calls deliberately get a different number.
const FUNCTIONS: &[(&str, u64)] = &[
    ("abs", 1),
    ("char", 3),
    ("coalesce", 2),
    ("concat_ws", 3),
    ("count", 1),
    ("date", 2),
    ("format", 3),
    ("glob", 2),
    ("group_concat", 2),
    ("hex", 1),
    ("iif", 3),
    ("instr", 2),
    ("json", 1),
    ("json_array", 3),
    ("json_extract", 2),
    ("json_group_array", 1),
    ("json_insert", 3),
    ("json_object", 2),
    ("json_patch", 2),
    ("json_quote", 1),
    ("json_set", 3),
    ("jsonb", 1),
    ("length", 1),
    ("like", 3),
    ("lower", 1),
    ("ltrim", 2),
    ("max", 2),
    ("min", 1),
    ("nullif", 2),
    ("octet_length", 1),
    ("pow", 2),
    ("quote", 1),
    ("replace", 3),
    ("round", 2),
    ("rtrim", 2),
    ("soundex", 1),
    ("strftime", 2),
    ("substr", 3),
    ("sum", 1),
    ("total", 1),
    ("trim", 2),
    ("typeof", 1),
    ("unhex", 1),
    ("unicode", 1),
    ("upper", 1),
];

/// `?` stands for an expression, `#` for a table, `&` for a column and `@` for a number.
const EXPRESSIONS: &[&str] = &[
    "(? + ?)",
    "(? * ?)",
    "(? / ?)",
    "(? || ?)",
    "(? = ?)",
    "(? < ?)",
    "(? IS NOT ?)",
    "(? AND ?)",
    "(? OR ?)",
    "(NOT ?)",
    "(- ?)",
    "(~ ?)",
    "(? << ?)",
    "(? -> ?)",
    "(? ->> ?)",
    "(? LIKE ?)",
    "(? GLOB ?)",
    "(? BETWEEN ? AND ?)",
    "(? IN (?, ?, ?))",
    "(? IN (SELECT & FROM #))",
    "CASE ? WHEN ? THEN ? ELSE ? END",
    "CAST(? AS TEXT)",
    "CAST(? AS BLOB)",
    "CAST(? AS INTEGER)",
    "(? COLLATE NOCASE)",
    "(SELECT ? FROM # WHERE ? LIMIT 1)",
    "(SELECT group_concat(&, ?) FROM #)",
    "EXISTS (SELECT 1 FROM # WHERE ?)",
    "sum(?) OVER (ORDER BY ?)",
    "group_concat(?) OVER (ORDER BY & ROWS 3 PRECEDING)",
    "count(*) FILTER (WHERE ?)",
];

const VALUES: &[&str] = &[
    "NULL",
    "0",
    "1",
    "-1",
    "9223372036854775807",
    "-9223372036854775808",
    "1e308",
    "0.1",
    "''",
    "'a'",
    "'%a%_'",
    "'[a-z]*'",
    "'{\"a\":[1,2,{\"b\":null}]}'",
    "'$.a[1]'",
    "'2026-01-01'",
    "'äöü€😀'",
    "x''",
    "x'00ff80'",
    "random()",
    "randomblob(@)",
    "zeroblob(@)",
    "format('%*d', @, 1)",
    "replace(hex(zeroblob(@)), '00', 'ab')",
    "hex(randomblob(@))",
];

const STATEMENTS: &[&str] = &[
    "SELECT ?, ? FROM # WHERE ?",
    "SELECT ?, & FROM #, # AS other WHERE ? ORDER BY ? LIMIT 10",
    "SELECT ? FROM # GROUP BY ? HAVING ?",
    "SELECT ? UNION SELECT ? EXCEPT SELECT ? ORDER BY 1",
    "SELECT * FROM # AS x LEFT JOIN # AS y ON ? LIMIT 5",
    "WITH RECURSIVE n(i) AS (SELECT ? UNION ALL SELECT i + 1 FROM n WHERE i < @) SELECT count(*), ? FROM n",
    "SELECT * FROM json_each(?), json_tree(?) LIMIT 20",
    "SELECT ?",
    "INSERT INTO # VALUES (?, ?, ?)",
    "INSERT INTO # VALUES (?, ?, ?), (?, ?, ?)",
    "INSERT INTO # SELECT &, ?, ? FROM # LIMIT 10",
    "INSERT OR REPLACE INTO # VALUES (?, ?, ?)",
    "INSERT OR ROLLBACK INTO # VALUES (?, ?, ?)",
    "INSERT INTO # VALUES (?, ?, ?) ON CONFLICT DO UPDATE SET & = ? RETURNING *",
    "INSERT INTO #(&) VALUES (?)",
    "UPDATE # SET & = ? WHERE ?",
    "UPDATE OR IGNORE # SET & = ?, & = ? WHERE ? RETURNING &",
    "DELETE FROM # WHERE ?",
    "DELETE FROM # WHERE rowid > 30",
    "DELETE FROM # WHERE length(&) > 100000",
    "CREATE TABLE #(a, b, c)",
    "CREATE TABLE #(a INTEGER PRIMARY KEY, b TEXT DEFAULT (?), c CHECK (?))",
    "CREATE TABLE #(a UNIQUE, b REFERENCES #(a) ON DELETE CASCADE, c AS (?))",
    "CREATE TABLE #(a PRIMARY KEY, b, c) WITHOUT ROWID",
    "CREATE TABLE # AS SELECT ? AS a, ? AS b, ? AS c",
    "CREATE VIRTUAL TABLE # USING fts5(a, b, c)",
    "CREATE VIRTUAL TABLE # USING rtree(a, b, c)",
    "CREATE VIEW # AS SELECT ? AS a, ? AS b, ? AS c FROM #",
    "CREATE INDEX i@ ON #(&, ?)",
    "CREATE UNIQUE INDEX i@ ON #(&) WHERE ?",
    "CREATE TRIGGER g@ AFTER INSERT ON # BEGIN UPDATE # SET & = ? WHERE ?; END",
    "CREATE TRIGGER g@ BEFORE UPDATE ON # WHEN ? BEGIN INSERT INTO # VALUES (new.&, ?, ?); SELECT raise(IGNORE); END",
    "CREATE TRIGGER g@ INSTEAD OF DELETE ON # BEGIN DELETE FROM # WHERE ?; END",
    "DROP TABLE #",
    "DROP VIEW #",
    "DROP TRIGGER g@",
    "DROP INDEX i@",
    "ALTER TABLE # ADD COLUMN d DEFAULT 1",
    "ALTER TABLE # RENAME TO #",
    "ALTER TABLE # RENAME COLUMN & TO &",
    "ALTER TABLE # DROP COLUMN &",
    "ANALYZE",
    "REINDEX",
    "VACUUM",
    "PRAGMA foreign_keys=1",
    "PRAGMA foreign_keys=0",
    "PRAGMA recursive_triggers=1",
    "PRAGMA optimize",
    "PRAGMA integrity_check",
    "PRAGMA table_info(#)",
    "BEGIN",
    "COMMIT",
    "ROLLBACK",
    "SAVEPOINT s",
    "RELEASE s",
    "BEGIN; INSERT INTO # VALUES (?, ?, ?); CREATE TABLE #(a, b, c); ROLLBACK",
    "SELECT * FROM # WHERE # MATCH ?",
];

impl Random {
    fn below(&mut self, n: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % n
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len() as u64) as usize]
    }

    fn statement(&mut self) -> String {
        let template = self.pick(STATEMENTS);
        let depth = self.pick(&[0, 1, 1, 2, 2, 3, 4]);
        let statement = self.fill(template, depth);
        match self.below(20) {
            0 | 1 => format!("EXPLAIN {statement}"),
            2 => format!("EXPLAIN QUERY PLAN {statement}"),
            // Cuts the statement off at a random place.
            3 => statement.chars().take(self.below(statement.len() as u64 + 1) as usize).collect(),
            _ => statement,
        }
    }

    fn fill(&mut self, template: &str, depth: u64) -> String {
        let mut filled = String::new();
        for c in template.chars() {
            match c {
                '?' => filled += &self.expression(depth),
                '#' => filled += self.pick(&["t0", "t1", "t2", "t3", "t4"]),
                '&' => filled += self.pick(&["a", "a", "b", "c"]),
                // Long values are rare.
                '@' => filled += self.pick(&["1", "2", "3", "4", "10", "100", "3000", "20000", "500000"]),
                c => filled.push(c),
            }
        }
        filled
    }

    fn expression(&mut self, depth: u64) -> String {
        if depth == 0 || self.below(4) == 0 {
            let value = if self.below(2) == 0 { "&" } else { self.pick(VALUES) };
            return self.fill(value, 0);
        }
        if self.below(2) == 0 {
            let template = self.pick(EXPRESSIONS);
            return self.fill(template, depth - 1);
        }
        let (name, arguments) = self.pick(FUNCTIONS);
        let count = if self.below(20) == 0 { self.below(5) } else { arguments };
        let arguments: Vec<_> = (0..count).map(|_| self.expression(depth - 1)).collect();
        format!("{name}({})", arguments.join(", "))
    }
}
