//! Accidents in a shop are undone while its customers keep writing, both before and during the undo. Stock SQLite
//! computes the expected result: it runs the same writes without the accident. An undo is *exact* if the database then
//! equals that result. An undo that reports `complete` must be exact.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::{env, fs, thread};

use generator::random::Random;
use harness::node::Node;
use serde_json::{Value, json};

use super::content;
use crate::dumps::{file_of, load};
use crate::system_sqlite;

/// Number of rows with which each table begins.
const ROWS: usize = 300;

/// The ways to declare the key of a table, and what follows its columns.
const KEYS: [(&str, &str); 4] = [
    ("id INTEGER PRIMARY KEY", ""),
    ("id INTEGER PRIMARY KEY AUTOINCREMENT", ""),
    ("id INT PRIMARY KEY", ""),
    ("id INT PRIMARY KEY", "WITHOUT ROWID"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Update,
    Delete,
    Migration,
}

/// Each accident is one request. `#` stands for a random condition.
const ACCIDENTS: [(Kind, &str); 12] = [
    (Kind::Update, "UPDATE products SET price = 0 #"),
    (Kind::Update, "UPDATE products SET price = price * 100, name = upper(name) #"),
    (Kind::Update, "UPDATE users SET plan = 'free' #"),
    (Kind::Update, "UPDATE users SET email = 'nobody' || id #"),
    (Kind::Update, "UPDATE orders SET product = 1 #"),
    (Kind::Delete, "DELETE FROM orders #"),
    (Kind::Delete, "DELETE FROM users #"),
    (Kind::Delete, "DELETE FROM carts #"),
    (Kind::Migration, "ALTER TABLE users DROP COLUMN plan"),
    (Kind::Migration, "ALTER TABLE products ADD COLUMN weight DEFAULT 1; UPDATE products SET price = 0"),
    (Kind::Migration, "DROP TABLE carts"),
    (Kind::Migration, "CREATE TABLE copy AS SELECT * FROM orders; DELETE FROM orders"),
];

#[test]
#[cfg_attr(not(has_programs), ignore = "needs sqlite3: `cargo xtask test` runs it")]
fn accidents_are_undone_while_others_write() {
    let seeds = env::var("SEEDS").unwrap_or("0..24".into());
    let (first, end) = seeds.split_once("..").expect("SEEDS is a range such as 0..100");
    let node = Node::started(&[]);
    let mut outcomes = BTreeMap::<Kind, Vec<bool>>::new();
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        let (kind, accident) = ACCIDENTS[seed as usize % ACCIDENTS.len()];
        outcomes.entry(kind).or_default().push(is_undone_exactly(&node, seed, accident));
    }
    let exact = |outcomes: &[bool]| outcomes.iter().filter(|is_exact| **is_exact).count();
    for (kind, outcomes) in &outcomes {
        println!("{kind:?}: {} of {} accidents were undone exactly", exact(outcomes), outcomes.len());
    }
    let of_rows = Vec::from_iter(outcomes.range(..Kind::Migration).flat_map(|(_, outcomes)| outcomes).copied());
    // Nine in ten undos should be exact. Which writes come before the undo depends on the machine's timing, so a short
    // run needs only seven in ten.
    assert!(exact(&of_rows) * 10 >= of_rows.len() * if of_rows.len() < 100 { 7 } else { 9 });
}

fn is_undone_exactly(node: &Node, seed: u64, accident: &str) -> bool {
    let mut random = Random::new(seed);
    let directory = tempfile::tempdir().unwrap();
    let [judged, result] = ["judged", "result"].map(|name| directory.path().join(name));
    load(node, &system_sqlite::create(&judged, shop(&mut random)));
    node.execute("PRAGMA foreign_keys=ON");
    let accident = accident.replace('#', random.one(&["", "", "WHERE id % 3 > 0", "WHERE id < 200"]));
    let index = node.post("/db/execute?raft_index", json!([accident]).to_string()).json()["raft_index"].take();

    let earlier = random.one(&[1, 5, 20, 60]);
    let is_over = AtomicBool::new(false);
    let (has_written, written) = mpsc::channel();
    let (writes, answer) = thread::scope(|scope| {
        let customers = scope.spawn(|| {
            let has_written = has_written;
            let mut writes = String::from("PRAGMA foreign_keys=ON;\n");
            for number in (ROWS + 1..).take_while(|_| !is_over.load(Ordering::Relaxed)).take(2000) {
                let sql = customer(&mut random, number);
                let result = node.post("/db/execute", json!([sql]).to_string()).json()["results"][0].take();
                // Record only the writes that had an effect. A customer whose row was missing has been told so, and has
                // written nothing.
                if result["error"].is_null() && result["rows_affected"].as_u64() > Some(0) {
                    writes += &format!("{sql};\n");
                }
                let _ = has_written.send(());
            }
            writes
        });
        written.iter().take(earlier).count();
        let answer = node.post(&format!("/db/restore?write={index}&partial"), "");
        is_over.store(true, Ordering::Relaxed);
        (customers.join().unwrap(), answer)
    });
    assert!(answer.status == 200 || answer.text().starts_with("nothing was changed"), "seed {seed}: {}", answer.text());
    let answer = if answer.status == 200 { answer.json() } else { json!({"refusal": answer.text()}) };

    fs::write(&result, file_of(node)).unwrap();
    let wanted = content::read(&judged, &writes);
    let found = content::read(&result, "");
    let what = format!("seed {seed}: {accident}");
    assert_eq!(found.only(&["orphans", "damage"]).size(), 0, "{what}");
    let difference = wanted.visible().step_to(&found.visible());
    assert!(
        answer["complete"] != true || difference.size() == 0,
        "{what} isn't complete: {:.2000}",
        format!("{difference:#?}")
    );
    // A row that differs is two lines: the one that is there, and the one that should be.
    let kept: i64 = answer["tables"].as_array().into_iter().flatten().filter_map(|table| table["kept"].as_i64()).sum();
    let is_explained =
        answer["refusal"].is_string() || !answer["kept_schema"].is_null() || difference.size() <= 2 * kept;
    assert!(is_explained, "{what}: only {kept} rows stay: {:.2000}", format!("{difference:#?}"));
    if difference.size() > 0 {
        println!("{what}: {} lines differ: {}", difference.size(), first_reason(&answer));
    }
    difference.size() == 0
}

fn first_reason(answer: &Value) -> &Value {
    let rows = answer["tables"].as_array().into_iter().flatten().map(|table| &table["kept_rows"][0]["reason"]);
    let mut reasons = [&answer["refusal"], &answer["kept_schema"]["reason"]].into_iter().chain(rows);
    reasons.find(|reason| reason.is_string()).unwrap_or(&Value::Null)
}

/// Returns the SQL that makes the shop.
fn shop(random: &mut Random) -> String {
    let tables = [
        ("users", "email TEXT UNIQUE, plan TEXT, seen INT", "'user' || n, iif(n % 2, 'pro', 'team'), 0"),
        ("products", "name TEXT, price INT, stock INT CHECK (stock >= 0)", "'product ' || n, 100 + n, 5000"),
        (
            "orders",
            "user REFERENCES users ON DELETE CASCADE, product REFERENCES products, state TEXT",
            "n, n * 7 % 300 + 1, 'new'",
        ),
        ("carts", "user REFERENCES users ON DELETE CASCADE, items INT", "n, 1"),
    ];
    let numbers =
        format!("WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < {ROWS})");
    let create = |(name, columns, values): (&str, &str, &str)| {
        let (key, options) = random.one(&KEYS);
        format!(
            "CREATE TABLE {name}({key}, {columns}) {options};\n{numbers} INSERT INTO {name} SELECT n, {values} FROM numbers;\n"
        )
    };
    format!("PRAGMA synchronous=OFF;\n{}", tables.map(create).concat())
}

/// Returns a write of a customer, or sometimes of the staff. The write never derives a value from one that an accident
/// has changed, because no undo could detect that. `number` is different in each call.
fn customer(random: &mut Random, number: usize) -> String {
    let [row, other] = [(); 2].map(|()| 1 + random.below(ROWS));
    match random.below(100) {
        0..25 => format!("UPDATE users SET seen = {number} WHERE id = {row}"),
        25..50 => format!("UPDATE products SET stock = stock - 1 WHERE id = {row}"),
        50..62 => format!("INSERT INTO orders(id, user, product, state) VALUES({number}, {row}, {other}, 'new')"),
        62..72 => format!("UPDATE orders SET state = 'sent' WHERE id = {row}"),
        72..78 => format!("INSERT INTO users(id, email, seen) VALUES({number}, 'user{number}', 0)"),
        78..84 => format!("INSERT INTO carts(id, user, items) VALUES({number}, {row}, 1)"),
        84..90 => format!("UPDATE carts SET items = items + 1 WHERE id = {row}"),
        90..94 => format!("DELETE FROM carts WHERE id = {row}"),
        94..96 => format!("UPDATE products SET price = 1000000 + {number} WHERE id = {row}"),
        96..98 => format!("UPDATE users SET email = 'moved{number}' WHERE id = {row}"),
        98 => format!("DELETE FROM orders WHERE id = {row}"),
        _ => format!("DELETE FROM users WHERE id = {row}"),
    }
}
