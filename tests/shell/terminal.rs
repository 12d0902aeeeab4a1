//! The shell at a terminal, as people use it.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;

use rexpect::session::{PtySession, spawn_command};

use crate::picture;
use crate::process::{Node, run, shell};
use crate::stub::{Reply, Stub, held};

/// Milliseconds that the shell may take to answer, also on a busy machine.
const TIMEOUT_MS: u64 = 60_000;

struct Terminal {
    session: PtySession,
    rows: u16,
    columns: u16,
    /// Everything that the shell has written.
    output: Vec<u8>,
    port: String,
}

impl Terminal {
    /// Starts a shell at a terminal of this size. Its pager is `sed`, which marks each line.
    fn start(directory: &Path, address: SocketAddr, (rows, columns): (u16, u16), arguments: &[&str]) -> Terminal {
        let port = address.port().to_string();
        let shell = shell(directory, &[&["-H", "localhost", "-p", &port], arguments].concat());
        let mut command = Command::new("sh");
        command.args(["-c", &format!("stty rows {rows} columns {columns}; exec \"$0\" \"$@\"")]);
        command.arg(shell.get_program()).args(shell.get_args()).current_dir(directory);
        command.env("HOME", directory).env("TERM", "xterm-256color").env("PAGER", "sed s/^/paged:/");
        command.env_remove("RQLITE_HOST").env_remove("RQLITE_HISTFILESIZE").env_remove("NO_COLOR");
        // The terminal is inherited.
        command.stdin(Stdio::inherit()).stdout(Stdio::inherit()).stderr(Stdio::inherit());
        let session = spawn_command(command, Some(TIMEOUT_MS)).unwrap();
        let mut terminal = Terminal { session, rows, columns, output: Vec::new(), port };
        terminal.shows_prompt();
        terminal
    }

    /// Types lines, and waits until the shell has printed `want`.
    #[track_caller]
    fn types(&mut self, lines: &str, want: &str) {
        self.session.send_line(lines).unwrap();
        self.shows(want);
    }

    /// Types lines, and waits for the next prompt.
    #[track_caller]
    fn runs(&mut self, lines: &str) {
        self.session.send_line(lines).unwrap();
        // The editor redraws the current prompt while the lines are typed. Wait for the line break that ends them
        // first, so that a redrawn prompt isn't mistaken for the next one.
        self.shows("\r\n");
        self.shows_prompt();
    }

    #[track_caller]
    fn shows(&mut self, want: &str) {
        let before = self.session.exp_string(want).unwrap_or_else(|error| panic!("{want}: {error}"));
        self.keep(&before);
        self.keep(want);
    }

    #[track_caller]
    fn shows_prompt(&mut self) {
        let prompt = format!("localhost:{}> ", self.port);
        self.shows(&prompt);
    }

    /// Appends `text` to the output. rexpect returns each byte as a separate character, so the characters are converted
    /// back to bytes.
    fn keep(&mut self, text: &str) {
        self.output.extend(text.chars().map(|byte| byte as u8));
    }

    fn presses(&mut self, control: char) {
        self.session.send_control(control).unwrap();
    }

    /// Ends the shell. Returns what the terminal shows then.
    fn exits(mut self) -> vt100::Parser {
        self.types(".exit", "bye~");
        let rest = self.session.exp_eof().unwrap();
        self.keep(&rest);
        let output = String::from_utf8(self.output).unwrap().replace(&format!(":{}", self.port), ":14001");
        let mut parser = vt100::Parser::new(self.rows, self.columns, 0);
        parser.process(output.as_bytes());
        parser
    }
}

#[test]
fn a_session_at_a_terminal() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::start(directory.path(), node.address, (24, 80), &[]);
    let open = format!("{}*> ", terminal.port);
    terminal.types("CREATE TABLE t(a);", "0 row affected");
    terminal.types("INSERT INTO t\nVALUES (1), (2);", "2 rows affected");
    terminal.types("SELEC;", "syntax error");
    terminal.types("BEGIN;", &open);
    terminal.types("DELETE FROM t WHERE TRUE;", "2 rows affected");
    terminal.types("SELECT count(*) AS n FROM t;", " 0 ");
    terminal.runs("COMMIT;");
    terminal.types("CREATE TABLE holidays(destination TEXT);", "affected");
    // Tab completes a word of SQL, a table and a column.
    terminal.types("DELE\t FROM holi\t WHERE desti\t = 'x';", "0 row affected");
    terminal.shows_prompt();
    terminal.session.send("SELECT 'unfinished").unwrap();
    terminal.session.flush().unwrap();
    terminal.shows("unfinished");
    terminal.presses('c');
    terminal.shows_prompt();
    terminal.exits();
    let history = fs::read_to_string(directory.path().join(".rqlite_history")).unwrap();
    assert!(history.contains("VALUES (1), (2);"), "{history}");
    assert!(!history.contains("unfinished"), "{history}");
}

/// As in sqlite3, a transaction continues after an error. If the error has rolled it back, later statements that were
/// meant for the transaction must not run outside of it.
#[test]
fn errors_in_a_transaction() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    fs::write(
        directory.path().join("more.sql"),
        "INSERT INTO t VALUES(3);\nINSERT INTO t VALUES(3);\nINSERT INTO t VALUES(4);",
    )
    .unwrap();
    let mut terminal = Terminal::start(directory.path(), node.address, (24, 80), &[]);
    let open = format!("{}*> ", terminal.port);
    let aborted = format!("{}!> ", terminal.port);
    terminal.runs("CREATE TABLE t(a UNIQUE);");
    terminal.types("BEGIN IMMEDIATE;", &open);
    terminal.types("INSERT INTO t VALUES(1); INSERT INTO t VALUES(1); INSERT INTO t VALUES(2);", "1 row affected");
    terminal.shows("Error: UNIQUE constraint failed: t.a");
    terminal.shows(&open);
    terminal.types(".read more.sql", "Error: more.sql:2: UNIQUE constraint failed: t.a");
    terminal.shows(&open);
    terminal.types("SELECT 'sum', sum(a) FROM t;", " 8 ");
    terminal.types("INSERT OR ROLLBACK INTO t VALUES(1);", "nothing of the transaction was written");
    terminal.shows(&aborted);
    terminal.types("INSERT INTO t VALUES(9);", "type ROLLBACK, and begin again");
    terminal.types("COMMIT;", "nothing to commit");
    terminal.shows_prompt();
    terminal.types("SELECT 'rows', count(*) FROM t;", " 0 ");
    terminal.types("BEGIN;", &open);
    terminal.types("INSERT INTO t VALUES(1);", "1 row affected");
    terminal.types("ROLLBACK;", "\r\n");
    terminal.shows_prompt();
    terminal.types("BEGIN;", &open);
    terminal.types("INSERT INTO t VALUES(1);", "1 row affected");
    terminal.types(".quit", "there was no COMMIT, so 1 statement had no effect");
    terminal.session.exp_eof().unwrap();
    assert!(run(directory.path(), node.address, &[], "SELECT 'rows' || count(*) FROM t").stdout.contains("rows0"));
}

#[test]
fn a_database_is_replaced_only_after_a_yes() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let database = rusqlite::Connection::open(directory.path().join("new.sqlite")).unwrap();
    database.execute_batch("CREATE TABLE new(a)").unwrap();
    drop(database);
    let mut terminal = Terminal::start(directory.path(), node.address, (24, 80), &[]);
    terminal.types("CREATE TABLE old(a);", "affected");
    terminal.types(".restore new.sqlite", "[y/N] ");
    terminal.types("", "nothing was changed");
    terminal.types(".boot new.sqlite", "[y/N] ");
    terminal.types("no", "nothing was changed");
    terminal.types(".tables", " old ");
    terminal.types(".restore new.sqlite", "[y/N] ");
    terminal.types("y", "Database restored successfully.");
    terminal.types(".tables", " new ");
    terminal.exits();
    let mut terminal = Terminal::start(directory.path(), node.address, (24, 80), &["--yes"]);
    terminal.types(".restore new.sqlite", "Database restored successfully.");
    terminal.exits();
}

#[test]
fn a_long_result_opens_in_the_pager() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::start(directory.path(), node.address, (12, 40), &[]);
    terminal.types("CREATE TABLE t(a);", "affected");
    terminal.types("INSERT INTO t VALUES (1), (2), (3), (4), (5), (6);", "affected");
    terminal.runs("SELECT a, hex(zeroblob(100)) FROM t;");
    terminal.types("INSERT INTO t SELECT a + 6 FROM t;", "affected");
    terminal.types("SELECT * FROM t;", "paged:");
    terminal.shows(" 12 ");
    terminal.shows_prompt();
    let output = String::from_utf8_lossy(&terminal.output).into_owned();
    assert_eq!(output.matches("paged:").count(), 16, "only the longer result has a pager: {output}");
    terminal.exits();
}

#[test]
fn a_wide_table_is_shown_as_records() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::start(directory.path(), node.address, (24, 80), &[]);
    // The continuation line of a statement has a different prompt.
    terminal.types("SELECT 40 +", "...> ");
    terminal.types("2 AS sum;", " 42 ");
    let columns: Vec<String> = (1..=9).map(|n| format!("{n} * 1111111 AS column{n}")).collect();
    terminal.types(&format!("SELECT {};", columns.join(", ")), "column9 = 9999999");
    terminal.exits();
}

#[test]
fn ctrl_c_ends_a_statement() {
    let (reply, release) = held(Reply { missing: 1, ..Reply::ok("{") });
    let (asked, was_asked) = mpsc::channel();
    let mut reply = Some(reply);
    let stub = Stub::start(move |request| match request.target.as_str() {
        "/status" => Reply::ok("{}"),
        _ => {
            asked.send(()).unwrap();
            reply.take().unwrap_or_else(|| Reply::ok(r#"{"results":[{"rows_affected":7}]}"#))
        }
    });
    let directory = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::start(directory.path(), stub.address, (24, 80), &[]);
    terminal.session.send_line("SELECT endless;").unwrap();
    was_asked.recv().unwrap();
    terminal.presses('c');
    terminal.shows("interrupted");
    // The stub answers one request at a time, so the held reply must end before the next statement.
    drop(release);
    for (answer, want) in [("n", "nothing was changed"), ("y", "7 rows affected")] {
        terminal.types("DELETE FROM t;", "This has no WHERE, so it deletes all rows of t. Continue? [y/N]");
        terminal.types(answer, want);
    }
    terminal.exits();
}

/// The same commands in every mode, at a terminal and in a pipe.
#[test]
fn every_mode() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::start(directory.path(), node.address, (400, 60), &[]);
    terminal.runs("CREATE TABLE crew(id INTEGER PRIMARY KEY, name TEXT, note TEXT);");
    terminal.runs("CREATE INDEX names ON crew(name);");
    let note = "writes the first program, long before there is a computer";
    terminal.runs(&format!("INSERT INTO crew(name, note) VALUES ('Ada', '{note}'), ('日本語', NULL);"));
    let modes = ["box", "table", "column", "markdown", "csv", "json", "jsonl", "line", "insert crew", "quote"];
    let commands = ["SELECT * FROM crew;", ".tables", ".indexes", "DELETE FROM crew WHERE 0;"];
    let lines: Vec<String> = modes
        .iter()
        .flat_map(|mode| std::iter::once(format!(".mode {mode}")).chain(commands.map(String::from)))
        .collect();
    lines.iter().for_each(|line| terminal.runs(line));
    insta::assert_snapshot!("every_mode_at_a_terminal", terminal.exits().screen().contents());
    let ran = run(directory.path(), node.address, &[], &lines.join("\n"));
    insta::assert_snapshot!("every_mode_in_a_pipe", ran.stdout);
}

/// The picture in the guide must match what the shell shows. `INSTA_UPDATE=always` redraws the picture.
#[test]
fn the_picture_in_the_guide() {
    let node = Node::start();
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("crew.csv"), "id,name,joined\n1,Ada,1843\n2,Grace,1944\n").unwrap();
    let mut terminal = Terminal::start(directory.path(), node.address, (30, 76), &[]);
    terminal.runs("CREATE TABLE crew(id INTEGER PRIMARY KEY, name, joined);");
    terminal.runs(".import crew.csv crew");
    terminal.runs("SELECT name, joined, 2000 - joined AS years FROM crew;");
    terminal.types("BEGIN;", "*> ");
    terminal.types("DELETE FROM crew WHERE name = 'Ada';", "affected");
    terminal.types("SELECT name FROM crew;", "Grace");
    terminal.shows("*> ");
    terminal.runs("ROLLBACK;");
    terminal.runs("SELECT count(*) AS left FORM crew;");
    let picture = picture::of(terminal.exits().screen());
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/guide/shell.svg");
    if std::env::var("INSTA_UPDATE").is_ok_and(|update| update == "always") {
        fs::write(&path, &picture).unwrap();
    }
    assert_eq!(fs::read_to_string(path).unwrap(), picture, "INSTA_UPDATE=always draws docs/guide/shell.svg again");
}

/// The prompt names the recovery point, and nothing is replaced before the user has typed the confirmation.
#[test]
fn time_travel_at_a_terminal() {
    let stub = Stub::start(|request| match request.target.split('?').next().unwrap() {
        "/db/compare" => Reply::ok(r#"{"tables":[{"name":"orders","added":2}]}"#),
        "/db/restore" => Reply::ok(r#"{"tables":[{"name":"orders","added":2}],"undo":"/db/restore?write=57"}"#),
        _ if request.target.contains("at=%3F") => Reply::status("400 Bad Request", "at: ? is not a recovery point"),
        _ => Reply::ok(r#"{"results":[{"columns":["1"],"types":["integer"],"values":[[1]]}]}"#),
    });
    let directory = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::start(directory.path(), stub.address, (24, 80), &[]);
    let prompt = format!("{} at x/8> ", terminal.port);
    terminal.types(".at x/8", &prompt);
    terminal.types(".restore orders", "Type restore to continue: ");
    terminal.types("yes", "nothing was changed");
    terminal.shows(&prompt);
    assert!(!stub.requests().contains("POST /db/restore"), "{}", stub.requests());
    terminal.types(".restore orders", "Type restore to continue: ");
    terminal.types("restore", "To undo this: .undo 57");
    terminal.shows_prompt();
    assert!(stub.requests().contains("POST /db/restore?at=x%2F8&table=orders&complete "), "{}", stub.requests());
    for word in ["undo", "restore"] {
        terminal.types(".undo 56", "Type undo to continue: ");
        terminal.types(word, "To undo this: .undo 57");
        terminal.shows_prompt();
    }
    terminal.exits();
}

#[test]
fn undo_offers_the_last_write_of_this_shell() {
    let directory = tempfile::tempdir().unwrap();
    let node = Node::start_with(&[]);
    let other = |lines: &str| run(directory.path(), node.address, &[], lines).stdout;
    other("CREATE TABLE t(a)");
    let mut terminal = Terminal::start(directory.path(), node.address, (24, 200), &[]);
    terminal.types(".undo", "somebody else's");
    terminal.shows("Type undo to continue: ");
    terminal.types("no", "nothing was changed");
    terminal.shows_prompt();
    terminal.types("INSERT INTO t VALUES('mine');", "1 row affected");
    terminal.shows_prompt();
    other("INSERT INTO t VALUES('theirs')");
    terminal.types(".undo", "The last write of this shell");
    terminal.shows("Type undo to continue: ");
    terminal.types("undo", "Done.");
    terminal.shows_prompt();
    terminal.exits();
    assert_eq!(other(".mode list\nSELECT a FROM t"), "a\ntheirs\n");
}

#[test]
fn a_file_replaces_an_empty_database_without_a_question() {
    for tables in [0, 1] {
        let stub = Stub::start(move |request| match request.target.split('?').next().unwrap() {
            "/db/load" => Reply::ok(r#"{"results":[]}"#),
            _ => Reply::ok(format!(r#"{{"results":[{{"columns":["n"],"types":["integer"],"values":[[{tables}]]}}]}}"#)),
        });
        let directory = tempfile::tempdir().unwrap();
        let mut terminal = Terminal::start(directory.path(), stub.address, (24, 200), &[]);
        let command = concat!(".restore ", env!("CARGO_MANIFEST_DIR"), "/fixtures/sqlite/chinook/chinook.sqlite");
        terminal.types(command, ["Database restored successfully.", "Continue?"][tables]);
    }
}
