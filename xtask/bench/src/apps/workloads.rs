//! The tables and statements of the benchmark. They are the same for SQLite and PostgreSQL, and all parameters are
//! integers.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

const BRANCHES: i64 = 16;
const TELLERS: i64 = 160;
const ACCOUNTS: i64 = 100_000;

const DISTRICTS: i64 = 160;
const CUSTOMERS: i64 = 30_000;
const ITEMS: i64 = 100_000;
const ORDER_LINES: i64 = 10;

/// Number of tables of a simulated web application, and number of rows in each. Each row refers to a row in the
/// previous table.
const APP_TABLES: usize = 300;
const APP_ROWS: i64 = 200;

/// Number of queries that one web page needs.
const PAGE_QUERIES: usize = 20;

/// What an application does in one transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// TPC-B: three updates, a read and an insert. The branches and tellers are few, so all clients update the same
    /// rows.
    Transfer,
    /// Like the transaction "new order" of TPC-C: 45 statements, for an order with ten lines.
    NewOrder,
    /// Twenty different joins of five tables, each with a parameter.
    Page,
    /// A query that does nothing. It shows what a request costs.
    Nothing,
    /// One insert.
    Insert,
}

/// How the statements are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// One request for each statement, in a transaction that takes the write lock. PostgreSQL uses row locks in all
    /// forms.
    Locking,
    /// The same with `BEGIN CONCURRENT`.
    Concurrent,
    /// A whole transaction in one request.
    Batch,
    /// Queries in one request, without a transaction.
    Queries,
    /// Writes in one request, without a transaction.
    Writes,
}

/// A workload. It gives two lines of the result table, one for each number of `clients`.
#[derive(Clone, Copy)]
pub struct Workload {
    pub name: &'static str,
    pub work: Work,
    pub form: Form,
    pub clients: [usize; 2],
    /// Whether the README's chart has it.
    pub is_drawn: bool,
}

pub const ALL: [Workload; 8] = {
    const fn workload(name: &'static str, work: Work, form: Form) -> Workload {
        Workload { name, work, form, clients: [1, 16], is_drawn: true }
    }
    [
        Workload { clients: [1, 64], ..workload("single write", Work::Insert, Form::Writes) },
        workload("TPC-B, batch", Work::Transfer, Form::Batch),
        workload("TPC-B, concurrent", Work::Transfer, Form::Concurrent),
        workload("TPC-B, lock", Work::Transfer, Form::Locking),
        Workload { is_drawn: false, ..workload("new order, concurrent", Work::NewOrder, Form::Concurrent) },
        Workload { is_drawn: false, ..workload("new order, lock", Work::NewOrder, Form::Locking) },
        workload("page of joins", Work::Page, Form::Queries),
        Workload { is_drawn: false, ..workload("empty query", Work::Nothing, Form::Queries) },
    ]
};

/// A statement with a `?` for each of its arguments.
pub struct Statement {
    pub sql: &'static str,
    pub arguments: Vec<i64>,
}

/// Chooses at random the rows that a client works on.
#[derive(Default)]
pub struct Random {
    hasher: RandomState,
    count: u64,
}

impl Random {
    /// Returns a number from 1 to `max`.
    fn up_to(&mut self, max: i64) -> i64 {
        self.count += 1;
        1 + (self.hasher.hash_one(self.count) % max as u64) as i64
    }
}

impl Work {
    pub fn statements(self, random: &mut Random) -> Vec<Statement> {
        match self {
            Work::Transfer => transfer(random),
            Work::NewOrder => new_order(random),
            Work::Page => page_queries().iter().map(|sql| statement(sql, &[random.up_to(APP_ROWS / 2)])).collect(),
            Work::Nothing => vec![statement("SELECT 1", &[])],
            Work::Insert => vec![statement("INSERT INTO event(name) VALUES('fiona')", &[])],
        }
    }
}

fn statement(sql: &'static str, arguments: &[i64]) -> Statement {
    Statement { sql, arguments: arguments.to_vec() }
}

fn transfer(random: &mut Random) -> Vec<Statement> {
    let [account, teller, branch, amount] = [ACCOUNTS, TELLERS, BRANCHES, 5_000].map(|max| random.up_to(max));
    vec![
        statement("UPDATE account SET balance = balance + ? WHERE id = ?", &[amount, account]),
        statement("SELECT balance FROM account WHERE id = ?", &[account]),
        statement("UPDATE teller SET balance = balance + ? WHERE id = ?", &[amount, teller]),
        statement("UPDATE branch SET balance = balance + ? WHERE id = ?", &[amount, branch]),
        statement(
            "INSERT INTO history(teller, branch, account, amount, time) VALUES(?, ?, ?, ?, CURRENT_TIMESTAMP)",
            &[teller, branch, account, amount],
        ),
    ]
}

fn new_order(random: &mut Random) -> Vec<Statement> {
    let [district, customer] = [DISTRICTS, CUSTOMERS].map(|max| random.up_to(max));
    let mut statements = vec![
        statement("SELECT name, discount FROM customer WHERE id = ?", &[customer]),
        statement("SELECT tax FROM district WHERE id = ?", &[district]),
        statement("UPDATE district SET last_order = last_order + 1 WHERE id = ?", &[district]),
        statement("SELECT last_order FROM district WHERE id = ?", &[district]),
        statement(
            "INSERT INTO orders(district, number, customer) SELECT id, last_order, ? FROM district WHERE id = ?",
            &[customer, district],
        ),
    ];
    // The items are sorted, so that all transactions lock their rows in the same order. Otherwise PostgreSQL would have
    // deadlocks.
    let mut items: Vec<i64> = (0..ORDER_LINES).map(|_| random.up_to(ITEMS)).collect();
    items.sort_unstable();
    for item in items {
        let quantity = random.up_to(10);
        statements.extend([
            statement("SELECT name, price FROM item WHERE id = ?", &[item]),
            statement("SELECT quantity FROM stock WHERE id = ?", &[item]),
            statement("UPDATE stock SET quantity = quantity - ? WHERE id = ?", &[quantity, item]),
            statement(
                "INSERT INTO order_line(district, number, item, quantity) SELECT id, last_order, ?, ? FROM district WHERE id = ?",
                &[item, quantity, district],
            ),
        ]);
    }
    statements
}

/// Returns the queries of a page. Each finds two rows through an index, and follows their references through four more
/// tables.
fn page_queries() -> &'static [String] {
    static QUERIES: LazyLock<Vec<String>> = LazyLock::new(|| {
        let query = |number: usize| {
            let [a, b, c, d, e] = [4, 3, 2, 1, 0].map(|offset| number * (APP_TABLES / PAGE_QUERIES) + offset);
            format!(
                "SELECT a.id, a.name, b.name, c.name, d.name, e.name FROM app_{a} a JOIN app_{b} b ON b.id = a.owner \
                 JOIN app_{c} c ON c.id = b.owner JOIN app_{d} d ON d.id = c.owner JOIN app_{e} e ON e.id = d.owner \
                 WHERE a.kind = ? ORDER BY a.created DESC"
            )
        };
        (0..PAGE_QUERIES).map(query).collect()
    });
    &QUERIES
}

/// Returns the SQL that creates and fills all tables, and collects statistics. `serial` is the column type for a key
/// that the database generates.
pub fn schema(serial: &str) -> String {
    let fill = |table: &str, count: i64, values: &str| {
        format!(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count}) \
             INSERT INTO {table} SELECT i, {values} FROM n;"
        )
    };
    let filler = format!("'{}'", "x".repeat(80));
    let mut sql = format!(
        "CREATE TABLE event(id {serial} PRIMARY KEY, name TEXT);
         CREATE TABLE history(id {serial} PRIMARY KEY, teller INTEGER, branch INTEGER, account INTEGER, amount INTEGER, time TIMESTAMP);
         CREATE TABLE district(id INTEGER PRIMARY KEY, tax INTEGER, last_order INTEGER);
         CREATE TABLE customer(id INTEGER PRIMARY KEY, name TEXT, discount INTEGER);
         CREATE TABLE item(id INTEGER PRIMARY KEY, name TEXT, price INTEGER);
         CREATE TABLE stock(id INTEGER PRIMARY KEY, quantity INTEGER, filler TEXT);
         CREATE TABLE orders(id {serial} PRIMARY KEY, district INTEGER, number INTEGER, customer INTEGER, UNIQUE(district, number));
         CREATE TABLE order_line(id {serial} PRIMARY KEY, district INTEGER, number INTEGER, item INTEGER, quantity INTEGER);
         CREATE INDEX order_line_order ON order_line(district, number);"
    );
    for (table, count) in [("branch", BRANCHES), ("teller", TELLERS), ("account", ACCOUNTS)] {
        sql += &format!("CREATE TABLE {table}(id INTEGER PRIMARY KEY, balance BIGINT, filler TEXT);");
        sql += &fill(table, count, &format!("0, {filler}"));
    }
    sql += &fill("district", DISTRICTS, "19, 0");
    sql += &fill("customer", CUSTOMERS, "'customer ' || i, i % 20");
    sql += &fill("item", ITEMS, "'item ' || i, i % 1000");
    sql += &fill("stock", ITEMS, &format!("1000000, {filler}"));
    for number in 0..APP_TABLES {
        let table = format!("app_{number}");
        sql += &format!(
            "CREATE TABLE {table}(id INTEGER PRIMARY KEY, owner INTEGER NOT NULL, kind INTEGER NOT NULL, created INTEGER, \
             name VARCHAR(200) NOT NULL, slug VARCHAR(50) NOT NULL UNIQUE, body TEXT);
             CREATE INDEX {table}_owner ON {table}(owner); CREATE INDEX {table}_kind ON {table}(kind, created);"
        );
        sql += &fill(
            &table,
            APP_ROWS,
            &format!("1 + i * 7 % {APP_ROWS}, (i + 1) / 2, i, 'name ' || i, 's' || i, {filler}"),
        );
    }
    sql + "ANALYZE;"
}
