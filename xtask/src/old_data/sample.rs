//! A sample database whose content depends on many SQL functions and features. If another version computes any of them
//! differently, the content differs.

use harness::node::Node;
use serde_json::json;

const SCHEMA: &[&str] = &[
    "PRAGMA foreign_keys=ON",
    "CREATE TABLE customers(id INTEGER PRIMARY KEY, name TEXT NOT NULL COLLATE NOCASE UNIQUE, since TEXT DEFAULT CURRENT_TIMESTAMP)",
    "CREATE TABLE orders(id INTEGER PRIMARY KEY AUTOINCREMENT, \
     customer INTEGER NOT NULL REFERENCES customers(id) ON DELETE CASCADE, \
     price REAL, amount INTEGER CHECK (amount > 0), \
     total REAL GENERATED ALWAYS AS (round(price * amount, 2)) STORED, \
     tax REAL GENERATED ALWAYS AS (price * amount * 0.19) VIRTUAL, \
     token BLOB DEFAULT (randomblob(16)), at REAL DEFAULT (julianday('now')))",
    "CREATE INDEX large ON orders(total) WHERE total > 100",
    "CREATE TABLE prices(product TEXT, day TEXT, price REAL, PRIMARY KEY(product, day)) WITHOUT ROWID",
    "CREATE TABLE typed(i INT, r REAL, t TEXT, b BLOB, a ANY) STRICT",
    "CREATE VIRTUAL TABLE notes USING fts5(title, body, tokenize = 'porter unicode61')",
    "CREATE VIRTUAL TABLE places USING rtree(id, west, east, south, north)",
    "CREATE TABLE log(id INTEGER PRIMARY KEY, what TEXT, at TEXT)",
    "CREATE TRIGGER ordered AFTER INSERT ON orders BEGIN \
     INSERT INTO log(what, at) VALUES (format('%d for %!.17g, %d', new.id, new.total, random()), strftime('%Y-%m-%dT%H:%M:%fZ', 'now', '+1 month', 'weekday 1')); \
     INSERT INTO notes VALUES ('Order ' || new.id, 'ordering orders of customer ' || new.customer); END",
    "CREATE VIEW sums AS SELECT name, sum(total) AS sum, avg(price) AS mean FROM orders JOIN customers ON customer = customers.id GROUP BY name",
];

const FIRST: &[&str] = &[
    "INSERT INTO customers(name) VALUES ('Fiona'), ('Sinéad'), ('李雷'), ('O''Brien')",
    "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 60) \
     INSERT INTO orders(customer, price, amount) SELECT n % 4 + 1, n * 1.1 + 0.005, n % 7 + 1 FROM n",
    "INSERT INTO places VALUES (1, -6.3, -6.2, 53.3, 53.4), (2, 13.1, 13.7, 52.3, 52.7)",
    "INSERT INTO typed VALUES (9223372036854775807, 1e308, 'text', x'00ff', 0.1), (NULL, -0.0, '', zeroblob(9000), 'any')",
];

/// The writes after the last checkpoint, which a node has to replay after a crash. The cluster fixture also runs them
/// while one node is down.
pub const MORE: &[&str] = &[
    "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 40) \
     INSERT INTO prices SELECT 'tea', date('2024-01-31', '+' || n || ' months'), exp(sin(n)) + sqrt(n) / 3 FROM n WHERE true ON CONFLICT DO UPDATE SET price = excluded.price",
    "INSERT INTO orders(customer, price, amount) SELECT customer, mean * 1.07, abs(random() % 9) + 1 FROM orders, sums WHERE orders.id < 20 AND sum > 0 LIMIT 30",
    "UPDATE orders SET price = price / 3 WHERE id % 5 = 0",
    "INSERT INTO log(what, at) SELECT group_concat(title, '; '), datetime('now', 'localtime') FROM (SELECT title FROM notes WHERE notes MATCH 'order' ORDER BY rank LIMIT 5)",
    "DELETE FROM customers WHERE id = 3",
    "INSERT INTO log(what) SELECT json_object('sums', json_group_array(json_array(name, sum, mean))) FROM sums",
    "INSERT INTO log(what) VALUES (hex(randomblob(8)) || lower(unixepoch('now')))",
];

/// Fills an empty database. A checkpoint is made midway, so the later writes are only in the log.
pub fn fill(node: &Node) {
    write(node, SCHEMA);
    write(node, FIRST);
    let answer = node.post("/snapshot", "");
    assert_eq!(answer.status, 200, "{}", answer.text());
    write(node, MORE);
    for name in ["Aoife", "Bríd", "Ciarán"] {
        let insert = json!([["INSERT INTO customers(name) VALUES (?)", name]]);
        assert!(node.post("/db/execute", insert.to_string()).is_success());
    }
    let update = json!([["UPDATE typed SET r = r * ?, a = ? WHERE i IS NOT NULL", 0.1, 1.5]]);
    assert!(node.post("/db/execute?transaction", update.to_string()).is_success());
}

fn write(node: &Node, statements: &[&str]) {
    let answer = node.post("/db/execute", json!(statements).to_string());
    assert!(answer.is_success(), "{}", answer.text());
}
