//! Transactions in the shell: who sees what, and what is left when one breaks off.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout};

use crate::process::{Node, Ran, run_exact, shell};
use crate::stub::{Reply, Stub};

/// Runs a script with `arguments`. Results are printed without column names and table borders.
fn run(address: SocketAddr, directory: &Path, arguments: &[&str], script: &str) -> Ran {
    run_exact(directory, address, arguments, &format!(".mode list\n.headers off\n{script}"))
}

/// A program that runs the shell, and decides by its answers what to do next.
struct Driver {
    child: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
}

impl Driver {
    fn start(port: u16, directory: &Path) -> Driver {
        let mut child = shell(directory, &["-p", &port.to_string()]).spawn().unwrap();
        let mut stdin = child.stdin.take().unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        stdin.write_all(b".mode list\n.headers off\n").unwrap();
        Driver { child, stdin, stdout }
    }

    /// Sends a line, and returns the next line of the answer.
    fn ask(&mut self, line: &str) -> String {
        writeln!(self.stdin, "{line}").unwrap();
        let mut answer = String::new();
        self.stdout.read_line(&mut answer).unwrap();
        answer.trim_end().into()
    }

    /// Sends the last lines, and returns what else is printed.
    fn end(mut self, lines: &str) -> (Option<i32>, String) {
        writeln!(self.stdin, "{lines}").unwrap();
        drop(self.stdin);
        let ran = self.child.wait_with_output().unwrap();
        (ran.status.code(), String::from_utf8(ran.stderr).unwrap())
    }
}

#[test]
fn a_script_sees_what_it_has_written() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let run = |arguments: &[&str], script: &str| {
        let ran = run(node.address, directory.path(), arguments, script);
        format!("{}{}code {}", ran.stdout, ran.stderr, ran.code)
    };
    fs::write(directory.path().join("more.csv"), "id,name\n8,Hal\n9,Ida\n").unwrap();
    fs::write(directory.path().join("twice.csv"), "id,name\n3,Cy\n8,Ivy\n").unwrap();
    run(&[], "CREATE TABLE crew(id INTEGER PRIMARY KEY, name); INSERT INTO crew VALUES(1, 'Ada');");

    let script = "BEGIN;\nINSERT INTO crew(name) VALUES('Bo');\nSELECT last_insert_rowid(), count(*) FROM crew;\n\
        CREATE TABLE fresh(a);\n.tables\nROLLBACK;\n.tables\nSELECT count(*) FROM crew;";
    assert_eq!(run(&[], script), "1 row affected\n2|2\n0 row affected\ncrew\nfresh\ncrew\n1\ncode 0");

    // A savepoint can begin a transaction, too.
    let script = "SAVEPOINT a; DELETE FROM crew; SAVEPOINT b; INSERT INTO crew VALUES(5, 'Ed'); SELECT count(*) FROM crew;\n\
        ROLLBACK TO b; SELECT count(*) FROM crew; ROLLBACK TO a; RELEASE a; SELECT count(*) FROM crew;";
    assert!(run(&[], script).ends_with("\n1\n0 row affected\n0\n0 row affected\n1\ncode 0"), "{}", run(&[], script));

    // After an error, nothing of the transaction is written, whether the shell has already sent its statements (because
    // of a read) or has buffered them until COMMIT.
    for read in ["", "SELECT 'read';\n"] {
        let script = format!(
            "BEGIN;\nINSERT INTO crew VALUES(2, 'Bo');\nINSERT INTO crew VALUES(1, 'Cy');\n{read}\
             DELETE FROM crew;\nCOMMIT;\nSELECT count(*) FROM crew;"
        );
        let ended = run(&["--keep-going"], &script);
        assert!(ended.starts_with("1\nError: line "), "{ended}");
        assert!(ended.contains("UNIQUE constraint failed: crew.id"), "{ended}");
        assert!(ended.ends_with("nothing of the transaction was written\ncode 1"), "{ended}");
    }

    let script = "BEGIN;\n.headers on\n.import more.csv crew\n.headers off\nSELECT count(*) FROM crew;\nCOMMIT;\nSELECT max(id) FROM crew;";
    let format = "a text in UTF-8 with commas between the values\n  3 lines read: names in line 1, 2 rows\n  columns: id INTEGER, name";
    assert_eq!(run(&[], script), format!("2 rows imported\n3\n9\nmore.csv: {format}\ncode 0"));
    let script = "BEGIN;\nDELETE FROM crew WHERE id = 9;\n.headers on\n.import twice.csv crew\nCOMMIT;";
    let why = "UNIQUE constraint failed: crew.id; nothing of the transaction was written; nothing was imported";
    let want = format!("1 row affected\ntwice.csv: {format}\nError: line 6: twice.csv:3: {why}\ncode 1");
    assert_eq!(run(&[], script), want);

    let script = "BEGIN;\nDELETE FROM crew;\nSELECT count(*) FROM crew;\n.backup copy.db\n.stepdown\n";
    let ended = run(&["--keep-going"], script);
    assert_eq!(ended, {
        "3 rows affected\n0\nbackup file written successfully\n\
         The copy lacks the changes of the open transaction, which isn't committed yet.\n\
         ERR! line 7: .stepdown can't be part of a transaction; type COMMIT or ROLLBACK first\n\
         ERR! there was no COMMIT, so 1 statement had no effect\ncode 1"
    });
    assert_eq!(run(&[], "SELECT count(*) FROM crew;"), "3\ncode 0");
}

/// Within a transaction, results arrive through Hrana. They must be printed exactly like other results.
#[test]
fn results_look_the_same_in_a_transaction() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let query =
        "SELECT id, v, typeof(v) AS \"a <b>\" FROM v ORDER BY id;\nSELECT 1 AS none WHERE 0;\nSELECT day FROM v;\n";
    let rows =
        "(1), (2.0), (1e100), (1e20), (-0.5), (9007199254740993), (NULL), (x'00ff41'), (x''), (''), ('a <b> & \"c\"'),
        ('日本語'), (char(13, 10)), ('[1,2]')";
    let setup =
        format!("CREATE TABLE v(id INTEGER PRIMARY KEY, v, day DATE DEFAULT 1927);\nINSERT INTO v(v) VALUES{rows};\n");
    run(node.address, directory.path(), &[], &setup);
    let modes =
        ["box", "table", "column", "markdown", "csv", "json", "jsonl", "line", "list", "tabs", "insert v", "quote"];
    for mode in modes.into_iter().chain(["json\n.blobarray on"]) {
        let outside = run(node.address, directory.path(), &[], &format!(".headers on\n.mode {mode}\n{query}"));
        let script = format!(".headers on\n.mode {mode}\nBEGIN;\n{query}ROLLBACK;\n");
        let inside = run(node.address, directory.path(), &[], &script);
        assert!(outside.stdout.len() > 100 && outside.stderr.is_empty(), "{}", outside.stderr);
        assert_eq!((inside.stdout, inside.stderr.as_str()), (outside.stdout, ""), "{mode}");
    }
}

#[test]
fn a_conflict_is_reported_and_nothing_is_written() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let run = |script: &str| run(node.address, directory.path(), &[], script).stdout;
    run("CREATE TABLE account(id, balance); INSERT INTO account VALUES(1, 100), (2, 0);");
    let mut driver = Driver::start(node.address.port(), directory.path());
    assert_eq!(driver.ask("BEGIN; SELECT balance FROM account WHERE id = 1;"), "100");
    assert_eq!(
        driver.ask("UPDATE account SET balance = 0 WHERE id = 1; SELECT sum(balance) FROM account;"),
        "1 row affected"
    );
    // Other clients neither see the uncommitted change nor wait for the transaction to end.
    assert_eq!(
        run("SELECT sum(balance) FROM account; UPDATE account SET balance = 50 WHERE id = 1;"),
        "100\n1 row affected\n"
    );
    assert_eq!(driver.end("UPDATE account SET balance = 100 WHERE id = 2;\nCOMMIT;"), {
        let why = "Error: line 6: conflict: another write has changed what this transaction has read";
        (Some(1), format!("{why}; nothing was written, so run it again\n"))
    });
    assert_eq!(run("SELECT * FROM account;"), "1|50\n2|0\n");
}

#[test]
fn the_node_gets_the_kind_of_a_transaction() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let run = |script: &str| run(node.address, directory.path(), &[], script).stderr;
    let said = run("BEGIN TRANSACTION READONLY; CREATE TABLE t(a); SELECT 1; COMMIT;");
    assert!(said.contains("attempt to write a readonly database"), "{said}");

    let stub = Stub::start(|request| {
        let is_immediate = String::from_utf8_lossy(&request.body).contains("BEGIN IMMEDIATE");
        Reply::status("400 Bad Request", if is_immediate { "takes the lock" } else { "takes none" })
    });
    let said = run_exact(directory.path(), stub.address, &[], "begin immediate; SELECT 1;").stderr;
    assert!(said.contains("takes the lock"), "{said}");
}

#[test]
fn a_transaction_ends_with_its_node() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let mut driver = Driver::start(node.address.port(), directory.path());
    assert_eq!(driver.ask("BEGIN; SELECT 7;"), "7");
    drop(node);
    let (code, said) = driver.end("CREATE TABLE t(a);\nSELECT * FROM t;");
    assert!(code == Some(1) && said.ends_with("; nothing of the transaction was written\n"), "{said}");
    assert_eq!(said.lines().count(), 1, "{said}");
}

/// With rqlite and older nodes, statements are buffered until COMMIT, and a SELECT doesn't see them.
#[test]
fn a_node_without_interactive_transactions() {
    let stub = Stub::start(|request| match request.target.as_str() {
        "/v3/cursor" => Reply::status("404 Not Found", ""),
        target if target.contains("transaction") => {
            Reply::ok(r#"{"results":[{"rows_affected":2},{"rows_affected":1}]}"#)
        }
        _ => Reply::ok(r#"{"results":[{"columns":["n"],"types":["integer"],"values":[[3]]}]}"#),
    });
    let directory = tempfile::tempdir().unwrap();
    let script = "BEGIN;\nDELETE FROM t;\nSELECT 3;\n.tables\nDELETE FROM u;\nSELECT 3;\nCOMMIT;\n\
        BEGIN;\nDELETE FROM t;\nDELETE FROM u;\nCOMMIT;\nBEGIN;\n.import nosuch.csv t\n";
    let ran = run(stub.address, directory.path(), &["-u", "a:b"], script);
    assert_eq!(ran.stdout, "3\n3\n3\n2 rows affected\n1 row affected\n2 rows affected\n1 row affected\n");
    let note = "This doesn't show the changes of the transaction: they happen at COMMIT.\n";
    let refused = "ERR! line 15: .import can't be part of a transaction; type COMMIT or ROLLBACK first\n";
    assert_eq!(ran.stderr, format!("{note}{note}{refused}"));
    let requests = stub.requests();
    let targets: Vec<&str> = requests.lines().map(|line| line.split([' ', '?']).nth(1).unwrap()).collect();
    let transaction = ["/v3/cursor", "/db/request", "/db/query", "/db/request", "/db/execute"];
    // The second transaction reads nothing, so the shell doesn't probe `/v3/cursor` for it.
    //
    // Transactions are sent to `/db/execute`, because rqlite's `/db/request` would commit the rest of a transaction in
    // which a statement doesn't compile.
    assert_eq!(targets, [&transaction[..], &["/db/execute", "/v3/cursor"]].concat());
    assert!(requests.lines().all(|line| line.contains("AUTH=Basic YTpi")), "{requests}");
}

#[test]
fn a_large_transaction_with_a_read() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let script = "CREATE TABLE t(a);\nBEGIN;\nINSERT INTO t SELECT zeroblob(10000000) FROM json_each('[1,2,3,4,5,6,7,8,9,10]');\n\
        SELECT count(*) FROM t;\nCOMMIT;\nSELECT count(*) FROM t;";
    let ran = run(node.address, directory.path(), &[], script);
    assert_eq!((ran.stdout.as_str(), ran.stderr.as_str()), ("0 row affected\n10 rows affected\n10\n10\n", ""));
}

/// Hrana streams enforce foreign keys by default, but the shell's stream must follow the cluster's setting. Otherwise
/// adding a `SELECT`, which moves the transaction to a stream, would change what the `DELETE` does.
#[test]
fn a_transaction_on_the_node_treats_foreign_keys_like_other_statements() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let children_after = |first: &str, inside: &str| {
        let script = format!(
            "{first}; CREATE TABLE IF NOT EXISTS p(id INTEGER PRIMARY KEY); CREATE TABLE IF NOT EXISTS c(p REFERENCES p ON DELETE CASCADE);
             BEGIN; {inside}; INSERT INTO p VALUES (1); INSERT INTO c VALUES (1); DELETE FROM p; SELECT count(*) FROM c; ROLLBACK;"
        );
        run(node.address, directory.path(), &[], &script).stdout.lines().last().map(String::from)
    };
    assert_eq!(children_after("SELECT 1", "SELECT 1").as_deref(), Some("1"));
    assert_eq!(children_after("PRAGMA foreign_keys=ON", "SELECT 1").as_deref(), Some("0"));
    assert_eq!(children_after("PRAGMA foreign_keys=ON", "PRAGMA foreign_keys=OFF").as_deref(), Some("1"));
}

#[test]
fn a_script_can_switch_auto_vacuum_on() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let ran = run(node.address, directory.path(), &[], "PRAGMA auto_vacuum=INCREMENTAL;\nVACUUM;\nPRAGMA auto_vacuum;");
    assert_eq!(ran.stdout.lines().last(), Some("2"));
}

/// If the answer to a COMMIT is lost, the shell sends the same request once more. The node then repeats its earlier
/// answer.
#[test]
fn a_commit_without_an_answer() {
    for (answers, want) in [(1, ""), (2, "ERR! line 5: transfer incomplete: end of file before message length reached")]
    {
        let mut lost = 0;
        let stub = Stub::start(move |request| {
            let is_lost = request.body.windows(6).any(|word| word == b"COMMIT") && lost < answers;
            lost += i32::from(is_lost);
            let lines = "{\"baton\":\"b\",\"base_url\":null}\n{\"type\":\"step_begin\",\"step\":0,\"cols\":[]}\n\
                {\"type\":\"step_end\",\"affected_row_count\":1,\"last_insert_rowid\":null}\n";
            Reply { missing: usize::from(is_lost), ..Reply::ok(lines) }
        });
        let directory = tempfile::tempdir().unwrap();
        let ran = run(stub.address, directory.path(), &[], "BEGIN;\nSELECT 1;\nCOMMIT;\n");
        let outcome = "; the transaction was written as a whole, or not at all\n";
        assert_eq!(ran.stderr, if want.is_empty() { String::new() } else { format!("{want}{outcome}") });
        let requests = stub.requests();
        let commits: Vec<&str> = requests.lines().skip(2).collect();
        assert!(commits.len() == 2 && commits[0] == commits[1], "{requests}");
    }
}
