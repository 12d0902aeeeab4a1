//! A transaction that a client has run in an overlay is committed only if no result that the client has seen has
//! changed since (`docs/design/transactions.md`). All nodes make the same decision.

use generator::random_sql::{Random, SCHEMA};
use rqlite::db::command::{Command, Kind, Limits, StreamState};

use crate::client::{Client, ending};
use crate::node::{Node, assert_equal, request, transaction};

fn node() -> Node {
    let mut node = Node::new();
    node.begin_digest();
    for sql in [
        "PRAGMA foreign_keys=1",
        "CREATE TABLE account(name PRIMARY KEY, balance INTEGER)",
        "INSERT INTO account VALUES ('a', 100), ('b', 100), ('c', 100)",
        "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, v UNIQUE, r DEFAULT (random()), at DEFAULT CURRENT_TIMESTAMP)",
        "CREATE TABLE setting(v)",
        "INSERT INTO setting VALUES (1)",
        "CREATE TABLE log(v)",
        "CREATE TRIGGER tr AFTER INSERT ON log BEGIN UPDATE log SET v = (SELECT v FROM setting) WHERE rowid = new.rowid; END",
        "CREATE TABLE p(id INTEGER PRIMARY KEY)",
        "CREATE TABLE c(p REFERENCES p(id) DEFERRABLE INITIALLY DEFERRED)",
        "INSERT INTO p VALUES (1)",
    ] {
        node.run(sql);
    }
    node
}

/// Runs `steps` in a transaction, applies the concurrent writes `meanwhile`, and then commits. Returns how the
/// transaction has ended.
fn with(node: &mut Node, steps: &[&str], meanwhile: &[&str]) -> String {
    let client = Client::begin(node);
    with_client(node, client, steps, meanwhile)
}

fn with_client(node: &mut Node, mut client: Client, steps: &[&str], meanwhile: &[&str]) -> String {
    for sql in steps {
        client.run(sql);
    }
    for sql in meanwhile {
        node.run(sql);
    }
    client.commit(node)
}

#[test]
fn only_what_the_client_has_seen_matters() {
    let transfer = ["SELECT balance FROM account WHERE name = 'a'", "UPDATE account SET balance = 90 WHERE name = 'a'"];
    check(&transfer, &[], "committed");
    check(&transfer, &["UPDATE account SET balance = 50 WHERE name = 'a'"], "conflict");
    // No conflict if another row has changed, or if the row has its old value again.
    check(&transfer, &["UPDATE account SET balance = 50 WHERE name = 'b'"], "committed");
    check(&transfer, &["UPDATE account SET balance = 7", "UPDATE account SET balance = 100"], "committed");
    // The UPDATE uses the balance at the time of the commit. That is no conflict, because the client hasn't read the
    // balance.
    check(&["UPDATE account SET balance = balance - 10"], &["UPDATE account SET balance = 50"], "committed");
    check(&["UPDATE account SET balance = 0 RETURNING name"], &["DELETE FROM account WHERE name = 'c'"], "conflict");

    // Phantoms: rows that didn't exist when the client's statement ran.
    let count = ["SELECT count(*) FROM account WHERE balance < 50", "INSERT INTO log VALUES (1)"];
    check(&count, &["INSERT INTO account VALUES ('d', 10)"], "conflict");
    check(&count, &["INSERT INTO account VALUES ('d', 60)"], "committed");
    check(
        &["UPDATE account SET balance = 1 WHERE balance > 100"],
        &["INSERT INTO account VALUES ('d', 101)"],
        "conflict",
    );

    // The client has seen the new row's id, which a concurrent insert changes.
    check(&["INSERT INTO t(v) VALUES (1)"], &["INSERT INTO t(v) VALUES (2)"], "conflict");
    check(&["INSERT INTO t(v) VALUES (1)"], &["INSERT INTO t(v) VALUES (2)", "DELETE FROM t"], "conflict");

    // An error that the client has seen counts as a result too.
    let insert = ["INSERT INTO account VALUES ('a', 1)", "INSERT INTO log VALUES (1)"];
    check(&insert, &["UPDATE account SET balance = 0"], "committed");
    check(&insert, &["DELETE FROM account"], "conflict");
    check(&["INSERT INTO p VALUES (7)"], &["INSERT INTO p VALUES (7)"], "conflict");

    // A trigger reads another table. A change there is a conflict only if the client has seen the trigger's effect.
    check(&["INSERT INTO log VALUES (0)"], &["UPDATE setting SET v = 2"], "committed");
    check(&["INSERT INTO log VALUES (0)", "SELECT * FROM log"], &["UPDATE setting SET v = 2"], "conflict");

    // The schema.
    check(&["SELECT * FROM setting", "INSERT INTO log VALUES (0)"], &["ALTER TABLE setting ADD COLUMN w"], "conflict");
    check(&["CREATE TABLE made(v)", "INSERT INTO made VALUES (1)"], &["CREATE TABLE other(v)"], "committed");
    check(&["CREATE TABLE made(v)", "INSERT INTO made VALUES (1)"], &["CREATE TABLE made(v)"], "conflict");
    check(&["PRAGMA user_version", "PRAGMA user_version=2"], &["PRAGMA user_version=5"], "conflict");

    // Foreign keys.
    check(&["INSERT INTO c VALUES (2)", "INSERT INTO p VALUES (2)"], &["INSERT INTO log VALUES (1)"], "committed");
    check(&["INSERT INTO c VALUES (1)"], &["DELETE FROM p"], "FOREIGN KEY constraint failed");

    #[track_caller]
    fn check(steps: &[&str], meanwhile: &[&str], want: &str) {
        for stream in [None, Some(StreamState { foreign_keys: true, ..StreamState::default() })] {
            let (mut node, mut without) = (node(), node());
            let client = Client::begin_with(&mut node, stream);
            assert_eq!(with_client(&mut node, client, steps, meanwhile), want, "{steps:?} beside {meanwhile:?}");
            meanwhile.iter().for_each(|sql| drop(without.run(sql)));
            let found = node.content();
            let without = without.content();
            assert_eq!(found == without, want != "committed", "{steps:?} beside {meanwhile:?}: {found}");
        }
    }
}

/// Each case gives two endings: without the state of a stream, as in entries of older versions, and with it. Entries
/// without that state must keep their old behaviour.
#[test]
fn the_state_of_a_stream_narrows_the_check() {
    let cascade = "CREATE TABLE d(p REFERENCES p(id) ON DELETE CASCADE)";
    check(&["DELETE FROM p"], &[cascade, "INSERT INTO d VALUES (1)"], ["conflict", "committed"]);
    check(&["INSERT INTO c VALUES (1)"], &["PRAGMA foreign_keys=0"], ["conflict", "committed"]);
    check(
        &["INSERT INTO c VALUES (1)"],
        &["PRAGMA foreign_keys=0", "DELETE FROM p"],
        ["conflict", "FOREIGN KEY constraint failed"],
    );
    // The error tells the client what is missing: first the table, but at the commit only the column.
    let missing = ["SELECT w FROM made", "INSERT INTO log VALUES (0)"];
    check(&missing, &["CREATE TABLE made(v)"], ["committed", "conflict"]);

    #[track_caller]
    fn check(steps: &[&str], meanwhile: &[&str], want: [&str; 2]) {
        let found = [None, Some(StreamState { foreign_keys: true, ..StreamState::default() })].map(|stream| {
            let mut node = node();
            let client = Client::begin_with(&mut node, stream);
            with_client(&mut node, client, steps, meanwhile)
        });
        assert_eq!(found, want, "{steps:?} beside {meanwhile:?}");
    }
}

/// Two clients move money between the same accounts, again and again.
#[test]
fn no_money_is_lost() {
    let mut node = node();
    let mut random = Random::new(1);
    let mut committed = 0;
    for _ in 0..200 {
        let mut clients: Vec<_> =
            (0..2).map(|_| (Client::begin(&mut node), random.one(&["a", "b"]), random.one(&["b", "c"]))).collect();
        for (client, from, to) in &mut clients {
            let balance = |client: &mut Client, name: &str| -> i64 {
                let found = client.run(&format!("SELECT balance FROM account WHERE name = '{name}'"));
                found.trim_matches(['[', ']']).parse().unwrap()
            };
            let left = balance(client, from) - 1;
            client.run(&format!("UPDATE account SET balance = {left} WHERE name = '{from}'"));
            let more = balance(client, to) + 1;
            client.run(&format!("UPDATE account SET balance = {more} WHERE name = '{to}'"));
        }
        for (client, ..) in clients {
            committed += usize::from(client.commit(&mut node) == "committed");
        }
        assert_eq!(node.value("SELECT sum(balance) FROM account"), "300");
    }
    assert!((200..400).contains(&committed), "{committed}");
}

#[test]
fn a_savepoint_is_undone_in_the_entry_too() {
    let mut node = node();
    let steps = [
        "INSERT INTO log VALUES (1)",
        "SAVEPOINT s",
        "DELETE FROM log",
        "DELETE FROM account",
        "ROLLBACK TO s",
        "RELEASE s",
    ];
    assert_eq!(with(&mut node, &steps, &["UPDATE setting SET v = 2"]), "committed");
    assert_eq!(node.value("SELECT (SELECT count(*) FROM log) || (SELECT count(*) FROM account)"), "13");
}

/// The values that the client has received are the values that are stored, even if they are random or depend on the
/// time.
#[test]
fn the_client_has_seen_what_is_stored() {
    let mut node = node();
    let mut client = Client::begin(&mut node);
    assert_ne!(client.run("SELECT random()"), client.run("SELECT random()"));
    let seen = client.run("INSERT INTO t(v) VALUES (hex(randomblob(8))) RETURNING v || r || at");
    node.run("INSERT INTO log VALUES ('something else')");
    assert_eq!(client.commit(&mut node), "committed");
    assert_eq!(node.value("SELECT '[' || v || r || at || ']' FROM t"), seen);
}

#[test]
fn a_full_disk_is_no_conflict() {
    let mut node = node();
    let mut client = Client::begin(&mut node);
    client.run("INSERT INTO setting SELECT hex(zeroblob(3000000))");
    let command = client.command();
    let limits = Some(Limits { growth_bytes: 1 << 20, ..Limits::default() });
    assert_eq!(ending(node.respond(Command { limits, ..command })), "database or disk is full");
    assert_eq!(node.value("SELECT count(*) FROM setting"), "1");
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig { cases: 24, failure_persistence: None, ..Default::default() })]
    /// Without a concurrent write, every transaction gives the same results in its entry as it gave to the client, and
    /// so commits. With a concurrent write, nodes that differ in their cache, checkpoints and restarts make the same
    /// decision.
    #[test]
    fn all_nodes_decide_alike(seed in 0_u64..1_000_000) {
        let mut random = Random::new(seed);
        let mut one = Node::new();
        let mut other = Node::with_cache(5);
        for node in [&mut one, &mut other] {
            node.begin_digest();
            SCHEMA.iter().for_each(|sql| drop(node.run(sql)));
        }
        for _ in 0..8 {
            let mut client = Client::begin(&mut one);
            for _ in 0..=random.below(5) {
                let sql = random.statement();
                let controls = ["BEGIN", "COMMIT", "ROLLBACK"].contains(&sql.as_str());
                if controls || client.overlay.is_rolled_back() || client.overlay.has_deferred_violations() {
                    break;
                }
                client.run(&sql);
            }
            if client.overlay.is_rolled_back() {
                continue;
            }
            let meanwhile = (random.below(3) == 0).then(|| request(&[&random.statement()]));
            let is_alone = meanwhile.is_none();
            // This no-op write keeps the commit from skipping the steps that only read. It changes nothing that a
            // client sees.
            let meanwhile = meanwhile.unwrap_or_else(|| transaction(&["UPDATE log SET x = x WHERE 0"]));
            let violates = client.overlay.has_deferred_violations();
            let command = client.command();
            if random.percent(30) {
                one.restart();
            }
            if random.percent(30) {
                other.checkpoint();
            }
            let has_rows = matches!(&command.kind, Some(Kind::Transaction(transaction)) if !transaction.steps.is_empty());
            let endings = [&mut one, &mut other].map(|node| {
                node.respond(meanwhile.clone());
                ending(node.respond(command.clone()))
            });
            proptest::prop_assert_eq!(&endings[0], &endings[1]);
            proptest::prop_assert!(!is_alone || violates || !has_rows || endings[0] == "committed", "{:?}: {}", command, endings[0]);
        }
        proptest::prop_assert_eq!(one.digest(), other.digest());
        assert_equal(&mut one, &mut other);
    }
}

/// A conflict rolls back the SQLite transaction that the entries share. The entries before the conflict must still take
/// effect exactly once.
#[test]
fn transactions_that_are_applied_together_end_as_they_would_alone() {
    let [mut alone, mut together] = [Node::new(), Node::with_cache(5)];
    let schema = "CREATE TABLE n(v); INSERT INTO n VALUES (0); CREATE VIRTUAL TABLE words USING fts5(text)";
    for node in [&mut alone, &mut together] {
        node.begin_digest();
        node.run(schema);
    }
    let increment = "UPDATE n SET v = v + 1";
    let commands = [
        &[increment][..],
        &[increment, "SAVEPOINT s", increment, "ROLLBACK TO s"],
        &[increment],
        &["SELECT v FROM n", increment],
        &[increment, "INSERT INTO words VALUES ('one')"],
        &[increment],
        &[increment, "CREATE TABLE other(v)"],
        &[increment],
    ]
    .map(|steps| {
        let mut client = Client::begin(&mut alone);
        steps.iter().for_each(|sql| drop(client.run(sql)));
        client.command()
    });
    let want = commands.clone().map(|command| alone.respond(command));
    assert_eq!(together.respond_together(commands.into()), want);
    assert_eq!(want.map(ending).iter().position(|ending| ending != "committed"), Some(3));
    assert_eq!((together.value("SELECT v FROM n"), together.digest()), ("7".into(), alone.digest()));
    crate::node::assert_equal(&mut alone, &mut together);
}
