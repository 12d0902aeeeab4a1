//! SQL gives the same results, to the last bit, on every processor and with every C library and compiler.
//!
//! The snapshot has the bits of each result. If a machine differs, its nodes can't be in a cluster with others. If a
//! change of SQLite or of a library changes a result, `RULES_VERSION` (`src/db/semantics/rules.rs`) has to be raised.

use std::fmt::Write;

use sqlite::Connection;
use sqlite::types::Value;

/// Expressions that are computed for each of [`ARGUMENTS`].
const EXPRESSIONS: &[&str] = &[
    "acos(x / 1e3)",
    "acosh(abs(x))",
    "asin(x / 1e3)",
    "asinh(x)",
    "atan(x)",
    "atan2(x, 0.7)",
    "atanh(x / 1e3)",
    "ceil(x)",
    "cos(x)",
    "cosh(x)",
    "degrees(x)",
    "exp(x)",
    "floor(x)",
    "ln(abs(x))",
    "log(3, abs(x))",
    "log10(abs(x))",
    "log2(abs(x))",
    "mod(x, 0.7)",
    "pow(abs(x), 1.7)",
    "radians(x)",
    "sin(x)",
    "sinh(x)",
    "sqrt(abs(x))",
    "tan(x)",
    "tanh(x)",
    "trunc(x)",
    "round(x, 3)",
    "x * 1.1 + 0.3",
    "x / 3",
    "CAST(x * 1e17 AS INTEGER)",
    "CAST(CAST(x AS TEXT) AS REAL)",
    "printf('%!.20g %.3f %e', x, x, x)",
    "julianday(x * 1e5)",
    "geopoly_area(geopoly_regular(x, 0, 10, 7))",
];

const ARGUMENTS: &[f64] =
    &[-718.28, -31.7, -1.5, -0.1, 1e-300, 1e-9, 0.3, 0.999, 1.0, 2.0, 2.7, 9.42, 31.4, 355.0, 999.9];

/// Queries that compute with several rows. `t` has the numbers above.
const QUERIES: &[&str] = &[
    "SELECT sum(x), avg(x), total(x) FROM t",
    "SELECT sum(x * 0.1) OVER (ORDER BY x ROWS 3 PRECEDING) FROM t",
    "SELECT rank FROM f WHERE f MATCH 'fox' ORDER BY rank",
    "SELECT geopoly_area(geopoly_group_bbox(geopoly_regular(x, x, 10, 5))) FROM t",
];

#[test]
fn results_have_the_same_bits_on_every_machine() {
    let connection = Connection::open_in_memory().unwrap();
    let setup = "CREATE TABLE t(x REAL); CREATE VIRTUAL TABLE f USING fts5(text);
                 INSERT INTO f VALUES('a fox'), ('a fox and a dog'), ('fox, fox, fox'), ('a dog'), ('a cat'), ('a hen')";
    connection.execute_batch(setup).unwrap();
    for x in ARGUMENTS {
        connection.execute("INSERT INTO t VALUES(?)", [x]).unwrap();
    }
    let expressions = EXPRESSIONS.iter().map(|expression| format!("SELECT {expression} FROM t ORDER BY rowid"));
    let mut results = String::new();
    for sql in expressions.chain(QUERIES.iter().map(|sql| sql.to_string())) {
        writeln!(results, "{sql}").unwrap();
        let mut statement = connection.prepare(&sql).unwrap();
        let columns = statement.column_count();
        let mut rows = statement.query([]).unwrap();
        while let Some(row) = rows.next().unwrap() {
            for column in 0..columns {
                match row.get(column).unwrap() {
                    Value::Real(real) => writeln!(results, "  {:016x} {real:e}", real.to_bits()),
                    other => writeln!(results, "  {other:?}"),
                }
                .unwrap();
            }
        }
    }
    insta::assert_snapshot!(results);
}
