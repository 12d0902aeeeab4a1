//! Random SQL that uses many of the features which could give different results on different nodes: deep expressions,
//! views on views, triggers, full-text search, floating-point numbers, dates, JSON, and errors in the middle of
//! transactions.
//!
//! Unlike the rest of this crate, this SQL uses the clock and random numbers. It can therefore only be used to compare
//! nodes with each other, not with stock SQLite.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};

/// The schema that the statements need. They change and remove only some parts of it.
pub const SCHEMA: &[&str] = &[
    "CREATE TABLE n(i INTEGER PRIMARY KEY, x, y REAL)",
    "CREATE TABLE u(k UNIQUE, at DEFAULT CURRENT_TIMESTAMP, r DEFAULT (random()))",
    "CREATE TABLE p(id INTEGER PRIMARY KEY, g AS (id * 2), h AS (g || 'h'))",
    "CREATE TABLE c(p REFERENCES p(id) ON DELETE CASCADE)",
    "CREATE TABLE log(what, x)",
    "CREATE VIRTUAL TABLE f USING fts5(t)",
    "CREATE INDEX ny ON n(y)",
    "CREATE TRIGGER tn AFTER INSERT ON n WHEN new.i % 3 = 0 BEGIN
        INSERT INTO log VALUES ('n' || changes(), new.x); INSERT INTO f VALUES (new.i || ' words ' || new.y); END",
    "CREATE TRIGGER tu AFTER UPDATE ON n BEGIN
        INSERT INTO u(k) VALUES (new.i) ON CONFLICT DO UPDATE SET r = r + 1; END",
    "CREATE TRIGGER tr AFTER INSERT ON log WHEN new.what = 'again' AND new.x < 20 BEGIN
        INSERT INTO log VALUES ('again', new.x + 1); END",
    "INSERT INTO n(x, y) VALUES (1, 0.1), ('2026-02-28', 1e300), ('{\"a\":[1,2.5,null]}', -0.0), (x'00ff', 7)",
    "PRAGMA foreign_keys=1",
];

/// Makes statements from a seed.
pub struct Random(ChaCha8Rng);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(ChaCha8Rng::seed_from_u64(seed))
    }

    pub fn below(&mut self, end: u32) -> u32 {
        self.0.next_u32() % end
    }

    pub fn percent(&mut self, percent: u32) -> bool {
        self.below(100) < percent
    }

    pub fn one<'a>(&mut self, of: &[&'a str]) -> &'a str {
        of[self.below(of.len() as u32) as usize]
    }

    /// Views on views. Together, their expressions have up to 12,000 levels.
    pub fn views(&mut self) -> Vec<String> {
        let mut sqls = vec!["CREATE VIEW v0 AS SELECT i AS x FROM n".to_string()];
        for n in 1..=14 {
            let levels = self.one(&["+1", "-1", "||''"]).repeat(1 + self.below(900) as usize);
            let distinct = if self.percent(20) { "DISTINCT" } else { "" };
            let same = self.one(&["", ", x AS a, x AS a, x AS a, x AS a, x AS a, x AS a, x AS a"]);
            sqls.push(format!("CREATE VIEW v{n} AS SELECT {distinct} x{levels} AS x{same} FROM v{}", n - 1));
        }
        sqls
    }

    /// Returns an SQL dump like those that tools write. Some of these dumps contain a statement that fails.
    pub fn text(&mut self, n: usize) -> String {
        let start = self.one(&[
            "PRAGMA defer_foreign_keys=TRUE;",
            "PRAGMA foreign_keys=OFF; BEGIN;",
            "PRAGMA user_version=7; PRAGMA defer_foreign_keys=1;",
            "",
        ]);
        let end = if start.ends_with("BEGIN;") { "COMMIT;" } else { "" };
        let parent = 1_000 + n;
        let fails = self.one(&["", "", "INSERT INTO nowhere VALUES (1);"]);
        format!(
            "{start} CREATE TABLE l{n}(x REFERENCES p(id)); INSERT INTO l{n} VALUES ({parent}); \
             INSERT INTO p VALUES ({parent}); {fails} PRAGMA optimize; DROP TABLE l{n}; {end}"
        )
    }

    pub fn statement(&mut self) -> String {
        let a = self.expression(3);
        let b = self.expression(2);
        let small = self.below(9) + 1;
        match self.below(38) {
            0..=5 => format!("INSERT INTO n(x, y) SELECT {a}, {b} FROM n ORDER BY i LIMIT {small}"),
            6..=8 => format!("UPDATE n SET x = {a} WHERE i % 9 = {small}"),
            9 => format!("UPDATE n SET y = {a}, x = {b} WHERE i = {small} RETURNING *"),
            10 => format!("INSERT INTO u(k) VALUES ({small}), ({}) RETURNING k", small + 1),
            11 => format!("INSERT OR {} INTO u(k) VALUES ({small}), (1)", self.one(&["FAIL", "ROLLBACK", "REPLACE"])),
            12 => format!("DELETE FROM n WHERE i % 7 = {small} AND i > 4"),
            13 => format!("DELETE FROM n WHERE {a} > {b} AND i > 50"),
            14 => format!("INSERT INTO p VALUES ({small}) ON CONFLICT DO NOTHING"),
            15 => format!("INSERT INTO c VALUES ({small})"),
            16 => format!("DELETE FROM p WHERE h = '{}h'", 2 * small),
            17 => format!("INSERT INTO f VALUES ('words {small} ' || {a})"),
            18 => format!("INSERT INTO log SELECT snippet(f, 0, '<', '>', '', 3), bm25(f) FROM f('words OR {small}')"),
            19 => format!("DELETE FROM f WHERE rowid % 5 = {small}"),
            20..=23 => {
                let more = self.one(&["+1", "||'x'"]).repeat(self.below(950) as usize);
                let view = self.below(15);
                let filter = self.one(&["", "WHERE x > 3", "ORDER BY x DESC"]);
                format!("INSERT INTO log SELECT 'deep', x{more} FROM v{view} {filter} LIMIT 2")
            }
            24 => format!("CREATE TABLE IF NOT EXISTS copy{small} AS SELECT * FROM v{} LIMIT 2", self.below(15)),
            25 => format!("DROP TABLE IF EXISTS copy{small}"),
            26 => self.one(&["ANALYZE", "PRAGMA optimize", "REINDEX", "VACUUM"]).into(),
            27 => self
                .one(&["PRAGMA defer_foreign_keys=1", "PRAGMA recursive_triggers=1 x", "PRAGMA user_version=3"])
                .into(),
            28 => self.one(&["BEGIN", "COMMIT", "SAVEPOINT s", "ROLLBACK TO s", "RELEASE s", "ROLLBACK"]).into(),
            29 => "INSERT INTO log VALUES ('again', 15)".into(),
            30 => "INSERT INTO log VALUES (total_changes(), last_insert_rowid())".into(),
            31 => self.one(&["INSERT INTO nowhere VALUES (1)", "SELECT abs(-9223372036854775808)", "nonsense"]).into(),
            32 => "DELETE FROM log WHERE rowid % 2".into(),
            33 => {
                let drop = self.one(&["DROP TABLE t", "DROP TABLE t", "SELECT nonsense", "SELECT 1"]);
                format!(
                    "CREATE TEMP TABLE t AS SELECT {a} AS x FROM n; INSERT INTO log SELECT 'temp', x FROM t LIMIT 3; {drop}"
                )
            }
            34 => self
                .one(&[
                    "CREATE TEMP TABLE log(what, x)",
                    "CREATE TEMP TRIGGER tt AFTER INSERT ON p BEGIN INSERT INTO log VALUES ('temp', new.id); END",
                    "PRAGMA temp.user_version=5",
                    "INSERT INTO log SELECT 'left', count(*) FROM sqlite_temp_schema",
                ])
                .into(),
            35 => self
                .one(&["PRAGMA auto_vacuum=INCREMENTAL", "PRAGMA auto_vacuum=NONE", "PRAGMA incremental_vacuum(3)"])
                .into(),
            36 => self
                .one(&[
                    "PRAGMA page_count",
                    "PRAGMA journal_mode=WAL",
                    "PRAGMA foreign_keys=0",
                    "PRAGMA foreign_keys=1",
                ])
                .into(),
            _ => format!("SELECT i, {a} FROM n ORDER BY i LIMIT 3"),
        }
    }

    /// An expression with the columns of the table `n`.
    fn expression(&mut self, depth: u32) -> String {
        if depth == 0 {
            let leaves = ["i", "x", "y", "0.1", "3", "-7.25e-5", "'2026-03-01 12:00'", "NULL", "'[1,{\"b\":2.5}]'"];
            return self.one(&leaves).into();
        }
        let a = self.expression(depth - 1);
        let b = self.expression(depth - 1);
        let template = self.one(&[
            "(# + @)",
            "(# * @)",
            "(# / @)",
            "(# || @)",
            "round(#, 3)",
            "sin(#)",
            "exp(# / 1e3)",
            "pow(abs(#), 0.3)",
            "atan2(#, @)",
            "log(2, abs(#) + 1)",
            "printf('%.17g %s', #, @)",
            "datetime(#, '+1 month')",
            "julianday(#)",
            "strftime('%J %f %W', 'now', '-' || abs(# % 100) || ' days')",
            "json_array(#, quote(@))",
            "json_extract('{\"a\":[1,2.5e-3]}', '$.a[' || abs(# % 2) || ']')",
            "CASE WHEN # > @ THEN # ELSE typeof(@) END",
            "coalesce(nullif(#, @), random() % 10)",
            "(SELECT total(y) + # FROM n)",
            "substr(hex(#), 1, 12)",
        ]);
        template.replace('#', &a).replace('@', &b)
    }
}
