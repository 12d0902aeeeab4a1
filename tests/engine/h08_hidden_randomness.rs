//! SQLite has a random generator of its own, and some of its numbers end up in the data. They must be the same on every
//! node (`docs/design/hazards.md#h8`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rqlite::db::authorizer::Role;
use rqlite::db::connection::Connection;

use crate::node::{Node, assert_equal, request, show};

const DRAWS: &[&str] = &[
    "INSERT INTO t VALUES ('after the last rowid')",
    "CREATE TABLE c AS SELECT 1 a, 1 a, 1 a, 1 a, 1 a, 1 a, 1 a",
    "INSERT INTO l SELECT fts5_locale('en_US', 'text')",
    "INSERT INTO t SELECT hex(randomblob(9)) || random()",
    "DROP TABLE c",
];

fn tables(mut node: Node) -> Node {
    node.run("CREATE TABLE t(v)");
    node.run("CREATE TABLE l(v)");
    node.run("INSERT INTO t(rowid, v) VALUES (9223372036854775807, 'last')");
    node
}

/// Runs the statements of `DRAWS`, which use SQLite's random generator, in one entry. The commit of the first statement
/// may start a new WAL, for which SQLite also draws random numbers, before the other statements draw theirs.
fn draw(node: &mut Node) {
    let answer = show(&node.apply(request(DRAWS)));
    assert_eq!(answer.matches('/').count(), DRAWS.len(), "{answer}");
    assert!(node.run("CREATE TABLE IF NOT EXISTS d AS SELECT 1 a, 1 a, 1 a, 1 a, 1 a, 1 a, 1 a").contains('/'));
}

/// Compares a node that runs without interruption with a node that has a small cache, checkpoints and restarts.
#[test]
fn hidden_random_numbers_come_from_the_entry() {
    let mut plain = tables(Node::new());
    draw(&mut plain);
    draw(&mut plain);

    let mut restarted = tables(Node::with_cache(5));
    restarted.checkpoint();
    restarted.restart();
    draw(&mut restarted);
    restarted.checkpoint();
    restarted.restart();
    restarted.restart();
    draw(&mut restarted);
    assert_equal(&mut plain, &mut restarted);
}

/// After a checkpoint, SQLite draws a salt for the next WAL from the same generator.
#[test]
fn a_checkpoint_does_not_shift_the_draws() {
    let mut plain = tables(Node::new());
    draw(&mut plain);

    let mut checkpointed = tables(Node::new());
    let path = checkpointed.main_path();
    let reader = Connection::open(&path, checkpointed.world().disk.sqlite_vfs(), Role::Internal).unwrap();
    // This reader has the newest state, so the checkpoint can copy all pages, but it can't truncate the WAL.
    reader.inspect(|reader| reader.execute_batch("BEGIN; SELECT count(*) FROM t").unwrap());
    checkpointed.checkpoint();
    reader.inspect(|reader| reader.execute_batch("COMMIT").unwrap());
    drop(reader);
    draw(&mut checkpointed);
    assert_equal(&mut plain, &mut checkpointed);

    let mut background = tables(Node::new());
    let copy = background.machine().begin_background().unwrap().unwrap();
    copy.copy().unwrap();
    background.machine().end_background(copy).unwrap();
    draw(&mut background);
    assert_equal(&mut plain, &mut background);
}

/// All connections of the process share SQLite's generator.
#[test]
fn readers_do_not_disturb_the_draws() {
    let mut plain = tables(Node::new());
    let mut disturbed = tables(Node::new());
    let stop = Arc::new(AtomicBool::new(false));
    let path = disturbed.main_path();
    let hammer = std::thread::spawn({
        let stop = stop.clone();
        let vfs = disturbed.world().disk.sqlite_vfs().to_owned();
        move || {
            let reader = Connection::open(&path, &vfs, Role::Reader).unwrap();
            while !stop.load(Ordering::Relaxed) {
                reader.inspect(|reader| {
                    reader.query_row("SELECT hex(randomblob(99)), random()", [], |_| Ok(())).unwrap()
                });
            }
        }
    });
    for n in 0..200 {
        let insert = format!("INSERT INTO t VALUES ({n})");
        for node in [&mut plain, &mut disturbed] {
            node.apply(request(&[
                &insert,
                "CREATE TABLE c AS SELECT 1 a, 1 a, 1 a, 1 a, 1 a, 1 a",
                "INSERT INTO l SELECT sql FROM sqlite_schema WHERE name = 'c'",
                "DROP TABLE c",
            ]));
        }
    }
    stop.store(true, Ordering::Relaxed);
    hammer.join().unwrap();
    assert_equal(&mut plain, &mut disturbed);
}
