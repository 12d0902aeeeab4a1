//! Loads SQL texts with /db/load: long texts, both into an empty database and into one that has tables, and texts in
//! the encodings and forms in which tools and people save them. Table files, such as CSV, are imported through the
//! console's endpoint.

use std::fmt::Write;
use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use harness::cluster::Cluster;
use harness::node::Node;

const DUMP: &str = "-- customers of the shop\nPRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n\
                    CREATE TABLE t(id INTEGER PRIMARY KEY, name TEXT);\nINSERT INTO t VALUES(1,'Zoë Müller');\n\
                    INSERT INTO t VALUES(2,'José García''s');\nCOMMIT;\n";

/// Each way of saving a dump gives either the same table, or an error that names the cause. After an error, the
/// database is unchanged.
#[test]
fn texts_as_tools_and_people_save_them() {
    let node = Node::started(&[]);
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    let gzip = |bytes: &[u8]| {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    };
    let windows_1252: Vec<u8> = DUMP.chars().map(|letter| u8::try_from(u32::from(letter)).unwrap()).collect();
    let recovered = DUMP.replace("PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;", {
        ".dbconfig defensive off\nBEGIN;\nPRAGMA writable_schema = on;\nPRAGMA encoding = 'UTF-8';\nPRAGMA page_size = '4096';\n\
         PRAGMA auto_vacuum = '0';\nPRAGMA user_version = '4';\nPRAGMA application_id = '0';"
    });
    let converted = DUMP.replace("PRAGMA foreign_keys=OFF", "PRAGMA synchronous = OFF;\nPRAGMA journal_mode = MEMORY");
    let latin = "/db/load?encoding=windows-1252";
    for (name, path, body) in [
        ("as it is", "/db/load", DUMP.as_bytes().to_vec()),
        ("with a byte-order mark", "/db/load", format!("\u{feff}{DUMP}").into()),
        ("as PowerShell's > writes it", "/db/load", utf16(&format!("\u{feff}{}", DUMP.replace('\n', "\r\n")))),
        ("in UTF-16 that is named", "/db/load?encoding=utf-16le", utf16(DUMP)),
        ("with the line ends of Windows", "/db/load", DUMP.replace('\n', "\r\n").into()),
        ("with the line ends of old Macs", "/db/load", DUMP.replace('\n', "\r").into()),
        ("with zero bytes behind the statements", "/db/load", DUMP.replace(";\n", ";\0\n").into()),
        ("compressed", "/db/load", gzip(DUMP.as_bytes())),
        ("compressed, in UTF-16", "/db/load", gzip(&utf16(&format!("\u{feff}{DUMP}")))),
        ("in a code page that is named", latin, windows_1252.clone()),
        ("from sqlite3's .recover", "/db/load", recovered.into()),
        ("from mysql2sqlite", "/db/load", converted.into()),
    ] {
        let answer = node.post(path, body).text();
        assert!(answer.starts_with(r#"{"results":[{"#) && !answer.contains("error"), "{name}: {answer}");
        let rows: Vec<String> = node.query("SELECT id, name FROM t").iter().map(ToString::to_string).collect();
        assert_eq!(rows, [r#"[1,"Zoë Müller"]"#, r#"[2,"José García's"]"#], "{name}");
        node.execute("DROP TABLE t");
    }

    let sent_with_d = DUMP.replace('\n', "");
    for (name, body, want) in [
        (
            "in a code page",
            windows_1252,
            "line 5 of the SQL text isn't UTF-8. If the text is in windows-1252, add ?encoding=",
        ),
        ("in UTF-16 without a mark", utf16(DUMP), "the file isn't text, or it is in UTF-32, or in UTF-16 without"),
        ("sent with curl -d", sent_with_d.into(), "the SQL text is a single line, and a comment in it hides the rest"),
        ("with comments only", b"-- nothing\n".to_vec(), "the SQL text has no statement"),
        ("cut while compressed", gzip(DUMP.as_bytes())[..60].to_vec(), "the gzip data is damaged or incomplete"),
        ("from MySQL", b"CREATE TABLE t(a int) ENGINE=InnoDB;".to_vec(), "line 1: this is SQL of MySQL or MariaDB"),
        ("from pg_dump -Fc", b"PGDMP\x01\x0f\0\x04\xff".to_vec(), "this is a dump of PostgreSQL"),
        ("from a web page", "CREATE\u{a0}TABLE t(a);".into(), "line 1: there is a no-break space"),
        ("from PostgreSQL", b"SET client_encoding = 'UTF8';".to_vec(), "line 1: this is SQL of PostgreSQL"),
    ] {
        let answer = node.post("/db/load", body);
        let text = answer.text();
        assert!(answer.status == 400 && text.starts_with(&format!("invalid SQLite data: {want}")), "{name}: {text}");
        assert!(node.query("SELECT name FROM sqlite_schema").is_empty(), "{name}");
    }
}

/// The nodes split a text into statements as `sqlite3_complete` does. Its rules differ from those of SQLite's parser,
/// and no statement may be lost through that difference.
#[test]
fn no_spelling_hides_a_statement() {
    let node = Node::started(&["-fk"]);
    node.execute("CREATE TABLE t(a)");
    let load =
        |text: &str| node.post("/db/load", format!("DELETE FROM t;\n{text}\nINSERT INTO t VALUES(1), (2);")).text();
    let trigger = "CREATE TRIGGER r AFTER UPDATE ON t BEGIN SELECT 1; END ;";
    for blank in ["\u{feff}", " \u{b}"] {
        for word in ["CREATE", "TRIGGER", "END", ";"] {
            let text = trigger.replace(&format!(" {word}"), word).replace(word, &format!(" {blank}{word}"));
            let answer = load(&text);
            assert!(answer.contains(r#""rows_affected":2"#), "{text:?}: {answer}");
            node.execute("DROP TRIGGER r");
        }
    }
    let answer = load("SELECT $a(';);");
    assert!(answer.contains("line 2: a parameter has punctuation in its name"), "{answer}");
    for (text, want) in [
        ("PRAGMA foreign_keys=256; DELETE FROM t;", "line 1: a load can't use this value"),
        ("VACUUM;", "only what a load skips: VACUUM"),
    ] {
        let answer = node.post("/db/load", text);
        assert!(answer.status == 400 && answer.text().contains(want), "{}", answer.text());
    }
    assert_eq!(node.query("SELECT count(*) FROM t")[0].to_string(), "[2]");
}

/// Migration tools rebuild a table with foreign keys switched off, but SQLite ignores that pragma inside a transaction.
/// The node must either honour the pragma or refuse the request, so that `DROP TABLE` never cascades.
#[test]
fn a_rebuild_never_deletes_rows_of_other_tables() {
    let node = Node::started(&["-fk"]);
    node.execute("CREATE TABLE users(id INTEGER PRIMARY KEY)");
    node.execute("CREATE TABLE posts(author INTEGER REFERENCES users(id) ON DELETE CASCADE)");
    node.execute("INSERT INTO users VALUES(1)");
    node.execute("INSERT INTO posts VALUES(1), (1)");
    let rebuild = [
        "PRAGMA foreign_keys=OFF",
        "CREATE TABLE new_users(id INTEGER PRIMARY KEY, name TEXT)",
        "INSERT INTO new_users(id) SELECT id FROM users",
        "DROP TABLE users",
        "ALTER TABLE new_users RENAME TO users",
        "PRAGMA foreign_keys=ON",
    ];
    let has_names = "SELECT count(*) FROM pragma_table_info('users') WHERE name = 'name'";
    let state =
        |node: &Node| (node.query("SELECT count(*) FROM posts")[0].to_string(), node.query(has_names)[0].to_string());
    for path in ["/db/execute?transaction", "/db/request?transaction"] {
        let answer = node.post(path, serde_json::to_string(&rebuild).unwrap()).text();
        assert!(!answer.contains("error"), "{answer}");
        assert_eq!(state(&node), ("[2]".into(), "[1]".into()));
        node.execute("ALTER TABLE users DROP COLUMN name");
    }
    let answer = node.post("/db/load", rebuild.join(";\n")).text();
    assert!(!answer.contains("error"), "{answer}");
    assert_eq!(state(&node), ("[2]".into(), "[1]".into()));
    assert_eq!(node.query("PRAGMA foreign_keys")[0].to_string(), "[1]");

    // Some tools first add a column to another table. In SQLite, the pragma would then come too late to have an effect.
    let late = format!("ALTER TABLE posts ADD title;\n{}", rebuild.join(";\n"));
    let answer = node.post("/db/load", &late).text();
    assert!(!answer.contains("error"), "{answer}");
    assert_eq!(state(&node), ("[2]".into(), "[1]".into()));
    assert_eq!(node.query("PRAGMA foreign_keys")[0].to_string(), "[1]");
    // Here, a statement before the pragma needs foreign keys.
    let answer = node.post("/db/load", late.replace("ALTER TABLE posts ADD title", "DELETE FROM users WHERE id = 7"));
    assert!(answer.status == 400 && answer.text().contains("line 2: PRAGMA foreign_keys=OFF has no effect here"));
    assert_eq!(state(&node).0, "[2]");
}

#[test]
fn a_script_cannot_switch_foreign_keys_in_a_transaction() {
    let node = Node::started(&["-fk"]);
    let directory = tempfile::tempdir().unwrap();
    let script = ".mode csv\nBEGIN; PRAGMA foreign_keys=OFF; COMMIT;\nPRAGMA foreign_keys;";
    std::fs::write(directory.path().join("script.sql"), script).unwrap();
    let shell = std::process::Command::new(harness::programs::rqlite())
        .args(["-H", "127.0.0.1", "-p", node.port(), ".read script.sql"])
        .current_dir(directory.path())
        .env("HOME", directory.path())
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&shell.stdout).lines().last(), Some("1"));
}

/// The console uploads a file unchanged. The node that receives it needn't be the leader.
#[test]
fn tables_are_read_and_imported_through_any_node() {
    let cluster = Cluster::form(3);
    let node = cluster.follower();
    let workbook = include_bytes!("../../fixtures/tables/crew.xlsx");
    let preview = node.post("/console/table", workbook).json();
    assert_eq!(preview["count"], 3, "{preview}");
    assert_eq!(preview["rows"][0].to_string(), r#"[1,"Zoë Müller","2024-03-20",3.5,"2024-03-20 20:15:00"]"#);

    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(b"id;pay;zip\n1;1,50;01067\n2;2,25;20095\n").unwrap();
    let answer = node.post("/console/table?table=pay", encoder.finish().unwrap());
    assert!(answer.is_success(), "{}", answer.text());
    let answer = node.post("/console/table?table=crew", workbook);
    assert!(answer.is_success(), "{}", answer.text());
    let rows = "SELECT name, pay.pay, zip FROM crew JOIN pay USING(id) ORDER BY id";
    let rows: Vec<String> = node.query(rows).iter().map(ToString::to_string).collect();
    assert_eq!(rows, [r#"["Zoë Müller",1.5,"01067"]"#, r#"["José García",2.25,"20095"]"#]);

    // The column types of an existing table are checked, even in a preview.
    let columns = "columns=%5B%5B%22zip%22,%22INTEGER%22,0,0%5D%5D";
    let answer = node.post(&format!("/console/table?{columns}"), "zip\n20095\n01067\n");
    assert!(answer.status == 400 && answer.text().starts_with("line 3: column zip has '01067'"), "{}", answer.text());

    // All rows are written, or none.
    node.execute("CREATE UNIQUE INDEX crew_id ON crew(id)");
    let answer = node.post("/console/table?table=crew", "id,name\n7,Hal\n1,Ada\n").text();
    assert!(answer.contains("UNIQUE constraint failed: crew.id"), "{answer}");
    assert_eq!(node.query("SELECT count(*) FROM crew")[0].to_string(), "[3]");
    // A file that isn't a table gets a 415. The console then restores it instead of importing it.
    assert_eq!(node.post("/console/table", DUMP).status, 415);
    let database = include_bytes!("../../fixtures/sqlite/chinook/chinook.sqlite");
    assert_eq!(node.post("/console/table", database).status, 415);
    let answer = node.post("/console/table", "day\n01/02/2024\n");
    assert!(answer.status == 400 && answer.text().contains("--dates dmy or --dates mdy decides"), "{}", answer.text());
}

/// Returns an SQL text of more than 16 MiB. Shorter ones are always a single entry of the log.
fn long_text(last: &str) -> String {
    let mut text =
        String::from("PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCREATE TABLE t(a INTEGER PRIMARY KEY, b);\n");
    for n in 1..=180 {
        writeln!(text, "INSERT INTO t VALUES({n},'{}');", "x".repeat(100_000)).unwrap();
    }
    text.push_str(last);
    text.push_str("COMMIT;\n");
    assert!(text.len() > 16 << 20);
    text
}

#[test]
fn a_long_text_is_loaded_whole_or_not_at_all() {
    let mut node = Node::started(&[]);
    node.execute("PRAGMA foreign_keys=ON");

    let answer = node.post("/db/load", long_text("INSERT INTO t VALUES(7,'again');\n")).text();
    assert_eq!(
        answer,
        r#"{"results":[{"error":"UNIQUE constraint failed: t.a","error_v2":{"message":"UNIQUE constraint failed: t.a","sqlite":{"code":19,"extended_code":1555}}}]}"#
    );
    assert!(node.query("SELECT name FROM sqlite_schema").is_empty());

    let text = long_text("INSERT INTO t(b) VALUES(datetime('now'));\n");
    assert_eq!(node.post("/db/load", &text).text(), r#"{"results":[{"last_insert_id":181,"rows_affected":1}]}"#);
    let check = "SELECT count(*), sum(length(b)), max(b) LIKE 'xxx%' FROM t";
    assert_eq!(node.query(check)[0].to_string(), "[181,18000019,1]");
    assert_eq!(node.query("PRAGMA foreign_keys")[0].to_string(), "[1]");
    let tables = |node: &Node| node.query("SELECT group_concat(name) FROM sqlite_schema")[0].to_string();

    // If the database has tables, the text is a single entry of the log, and still all or nothing.
    let other = text.replace(" t(", " u(").replace(" t ", " u ");
    let failing = other.replace("COMMIT;\n", "INSERT INTO nosuch VALUES(1);\nCOMMIT;\n");
    assert_eq!(
        node.post("/db/load", failing).text(),
        r#"{"results":[{"error":"no such table: nosuch","error_v2":{"message":"no such table: nosuch","sqlite":{"code":1,"extended_code":1}}}]}"#
    );
    assert_eq!(tables(&node), r#"["t"]"#);
    assert_eq!(node.post("/db/load", other).text(), r#"{"results":[{"last_insert_id":181,"rows_affected":1}]}"#);
    node.kill();
    node.start();
    assert_eq!(tables(&node), r#"["t,u"]"#);
    assert_eq!(node.query(check)[0].to_string(), "[181,18000019,1]");
    assert_eq!(node.query("PRAGMA foreign_keys")[0].to_string(), "[1]");
    node.execute("INSERT INTO t(b) VALUES('later')");
}
