//! The step budget (the limit on SQLite's virtual machine steps) ends a statement at the same point on every node,
//! whatever the connection did before (`docs/design/hazards.md#h9`).

use rqlite::db::budget::STEPS_PER_CALL;
use rqlite::db::command::{Command, Limits, LoadContent, Parameter, Value};
use rqlite::raft::machine::Response;

use crate::node::{Node, from_statements, integer, limited, show, statement};

const COUNT: &str = "INSERT INTO t WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < ?1) \
                     SELECT count(*) FROM n";

fn steps(calls: u64) -> Limits {
    Limits { request_steps: calls * STEPS_PER_CALL as u64, ..Limits::default() }
}

fn count(to: i64, limits: Limits) -> Command {
    let command = from_statements(vec![statement(COUNT, vec![integer(to)])], false);
    Command { limits: Some(limits), ..command }
}

/// Returns the smallest count, from `from` on, at which the statement exceeds the budget `steps(2)`.
fn bound(node: &mut Node, from: i64) -> i64 {
    let mut low = from;
    let mut high = 40_000;
    while low < high {
        let middle = (low + high) / 2;
        match show(&node.apply(count(middle, steps(2)))).as_str() {
            "execute timeout" => high = middle,
            _ => low = middle + 1,
        }
    }
    low
}

fn node() -> Node {
    let mut node = Node::new();
    node.run("CREATE TABLE t(v)");
    node.run("CREATE VIRTUAL TABLE f USING fts5(x)");
    node
}

/// Finds the exact count at which the budget ends the statement. The count must be the same on a node that has just
/// restarted as on a node that has run any other statements before.
#[test]
fn a_budget_ends_a_statement_at_the_same_point() {
    let mut cold = node();
    cold.checkpoint();
    cold.restart();
    let want = bound(&mut cold, 1);

    let mut warm = node();
    for n in 0..50 {
        warm.apply(count(n, Limits::default()));
    }
    assert_eq!(bound(&mut warm, 1), want, "prepared and run before");
    for past in ["VACUUM", "PRAGMA foreign_keys=1", "PRAGMA foreign_keys=0", "CREATE TABLE u(v)", "ANALYZE"] {
        let mut low = want - 3;
        // Before each trial, the statement is prepared and cached. Then `past` invalidates it, so that SQLite has to
        // prepare it again.
        loop {
            warm.apply(count(1, Limits::default()));
            warm.run(past);
            if low == want {
                break;
            }
            assert_ne!(show(&warm.apply(count(low, steps(2)))), "execute timeout", "{past}: {low} of {want}");
            low += 1;
        }
        assert_eq!(show(&warm.apply(count(want, steps(2)))), "execute timeout", "{past}");
        warm.run("DROP TABLE IF EXISTS u");
    }
    warm.restart();
    assert_eq!(bound(&mut warm, 1), want, "after a restart");
}

/// FTS5 keeps its own statements prepared as long as the table is open. Their steps must still be counted from 0 in
/// each request.
#[test]
fn work_inside_a_virtual_table_is_charged_alike() {
    let sql = "INSERT INTO f WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 1500) \
               SELECT 'word' || n FROM n";
    // `past` is the number of earlier requests. If their steps were carried over, the budget would end the statement at
    // a different point for some of these numbers.
    let answers = [0, 300, 600, 900, 1200, 1500].map(|past| {
        let mut node = node();
        for _ in 0..past {
            node.run("INSERT INTO f SELECT 'a b c'");
        }
        node.run("DELETE FROM f");
        (1..8)
            .map(|calls| show(&node.apply(limited(&[sql], steps(calls)))).replace(char::is_numeric, ""))
            .collect::<Vec<_>>()
    });
    for warm in &answers {
        assert_eq!(*warm, answers[0]);
    }
    assert!(answers[0].contains(&"execute timeout".to_string()), "{answers:?}");
    assert!(answers[0].contains(&"/".to_string()), "{answers:?}");
}

/// FTS5's cursor keeps a statement of its own open as long as the outer loop runs. The steps of the loop must still be
/// counted.
#[test]
fn an_endless_loop_inside_a_virtual_table_has_an_end() {
    let mut node = node();
    node.run("INSERT INTO f SELECT 'a b c'");
    let endless = "INSERT INTO t WITH RECURSIVE n(n) AS (SELECT length(f.rowid) FROM f UNION ALL SELECT n + 1 FROM n) \
                   SELECT n.n FROM f, n WHERE f.f MATCH 'a' AND n.n < 0";
    assert_eq!(show(&node.apply(limited(&[endless], steps(5)))), "execute timeout");
    assert!(node.run("INSERT INTO t VALUES (1)").ends_with("/1"));
}

#[test]
fn statements_of_a_request_share_its_budget() {
    let mut node = node();
    let to = bound(&mut node, 1) * 2 / 3;
    let statements = vec![statement(COUNT, vec![integer(to)]); 3];
    let command = Command { limits: Some(steps(2)), ..from_statements(statements, false) };
    let answer = show(&node.apply(command));
    assert!(answer.ends_with("execute timeout; execute timeout"), "{answer}");
    assert!(node.run("INSERT INTO t VALUES (1)").ends_with("/1"));
}

/// This statement has few steps, but each works on megabytes. If only steps were counted, it could run for minutes.
#[test]
fn large_values_are_charged_alike() {
    let sql = "INSERT INTO t WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < ?1) \
               SELECT sum(length(hex(zeroblob(5000000 + n)))) FROM n";
    let run = |node: &mut Node, count: i64| {
        let command = from_statements(vec![statement(sql, vec![integer(count)])], false);
        show(&node.apply(Command { limits: Some(steps(100)), ..command }))
    };
    let mut cold = node();
    let mut warm = node();
    assert!(run(&mut warm, 1).ends_with("/1"));
    warm.run("INSERT INTO t SELECT randomblob(9000000)");
    warm.run("DELETE FROM t");
    let answers = |node: &mut Node| (1..12).map(|count| run(node, count).contains("timeout")).collect::<Vec<_>>();
    let want = answers(&mut cold);
    assert!(!want[0] && want[10], "{want:?}");
    assert_eq!(answers(&mut warm), want);
    assert!(run(&mut cold, 1_000_000).contains("execute timeout"));
}

/// A statement may hold half a gigabyte of large values at once, and not more, whatever the node did before.
#[test]
fn what_a_statement_holds_is_bounded_alike() {
    const MOST: i64 = (512 << 20) / 3;
    let run = |node: &mut Node, bytes: i64| node.run(&format!("INSERT INTO t SELECT length(hex(zeroblob({bytes})))"));
    let mut cold = node();
    let mut warm = node();
    warm.run("CREATE TABLE u(v)");
    warm.run("INSERT INTO u SELECT randomblob(9000000) UNION ALL SELECT randomblob(9000000)");
    warm.run("UPDATE u SET v = v || v");
    for node in [&mut cold, &mut warm] {
        assert!(run(node, MOST - 10).ends_with("/1"));
        let refused = run(node, MOST + 10);
        assert_eq!(refused, "out of memory: the statement needs more than 512 MiB at once");
        assert!(run(node, 1).ends_with("/1"));
    }
}

/// If such a statement never ended, no node would ever get past its entry.
#[test]
fn an_endless_statement_of_a_loaded_text_has_an_end() {
    let mut node = node();
    let text = "CREATE TABLE u(v); INSERT INTO u WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n) \
                SELECT count(*) FROM n";
    let Ok(Response::Executed(executed)) = node.try_load(text.into(), LoadContent::Sql, None) else {
        panic!("the load has no answer")
    };
    assert_eq!(show(&executed), "interrupted");
    assert_eq!(node.value("SELECT count(*) FROM sqlite_schema WHERE name = 'u'"), "0");
}

/// The planner copies the value of a parameter, and large copies count against the budget. But whether a statement is
/// planned again depends on its previous run on this connection, so the planner's copies must not count.
#[test]
fn planning_for_new_values_is_not_charged() {
    const SQL: &str = "INSERT INTO t SELECT a.v FROM t a JOIN t b ON a.v = b.v WHERE a.rowid < 0 AND a.v = ?";
    let mut node = node();
    let large = Parameter { value: Some(Value::Blob(vec![0; 3 << 20].into())), name: String::new(), is_spelled: false };
    let mut run = |value: Parameter| {
        show(
            &node
                .apply(Command { limits: Some(steps(2)), ..from_statements(vec![statement(SQL, vec![value])], false) }),
        )
    };
    // A change from 1 to any other value needs a new plan.
    let answers = [large.clone(), large.clone(), integer(1), large].map(&mut run);
    assert!(answers.iter().all(|answer| *answer == answers[2]), "{answers:?}");
}

/// An undo replays entries while it watches their rows. They must have the result that they had on the nodes.
#[test]
fn watching_the_rows_costs_no_steps() {
    let mut node = node();
    node.run("INSERT INTO t SELECT value FROM generate_series(1, 50000)");
    node.machine().watch_changes().unwrap();
    node.apply(limited(&["DELETE FROM t", "INSERT INTO t VALUES(1)"], steps(2)));
    assert_eq!(node.value("SELECT count(*) FROM t"), "1");
    assert_eq!(node.machine().watched_changes().unwrap().len(), 1);
}
