//! Random databases are restored correctly from their dumps, whole and by table, both in a node and in `sqlite3`. Stock
//! SQLite creates the databases, and compares the results with the originals.
//!
//! `SEEDS=0..500 cargo test --workspace --test it -- random_dumps::` tries more databases. The files of a seed that
//! fails are kept.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::{env, fs};

use generator::{Generator, Key, Kind, Schema, Table, literal};
use harness::node::Node;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::dumps::{dump, file_of, load, load_into_new};
use crate::system_sqlite::{self, exactly};

/// The errors with which a generated write may fail.
const CONSTRAINTS: [&str; 2] = ["constraint failed", "datatype mismatch"];

/// Speeds up scripts with many transactions. It isn't put before a dump, because `sqlite3` allows writes to
/// shadow tables only if it recognises a dump by its first two statements.
const NO_SYNC: &str = "PRAGMA synchronous=OFF;\n";

fn seeds() -> Range<u64> {
    let Ok(seeds) = env::var("SEEDS") else { return 0..6 };
    let (first, end) = seeds.split_once("..").expect("SEEDS is a range such as 0..100");
    first.parse().unwrap()..end.parse().unwrap()
}

#[test]
#[cfg_attr(not(has_programs), ignore = "needs sqlite3: `cargo xtask test` runs it")]
fn random_databases_come_back() {
    let node = Node::started(&["-fk"]);
    for seed in seeds() {
        let files = tempfile::Builder::new().prefix(&format!("dump-seed-{seed}-")).tempdir().unwrap().keep();
        let mut case = Case::new(seed, &files);
        load(&node, &fs::read(&case.original).unwrap());
        let whole = dump(&node, "");
        assert!(whole == dump(&node, ""), "seed {seed}: two dumps differ");
        // The parameter `tables` can't name a table whose name has a comma.
        let mut named = case.generator.some_tables(&case.schema);
        named.retain(|table| !table.name.contains(','));
        let names: Vec<_> = named.iter().map(|table| table.name.to_ascii_uppercase()).collect();
        let some = dump(&node, &format!("&tables={}", utf8_percent_encode(&names.join(","), NON_ALPHANUMERIC)));

        if !named.is_empty() {
            let want = describe_some(&case.schema, &named, true);
            let got = describe_some(&case.schema, &named, false);
            case.check(&node, "some", &some, &want, &got);
        }
        let all = describe_all(&case.schema);
        let restored = case.check(&node, "whole", &whole, &all, &all);

        // Wrong AUTOINCREMENT counters or triggers only show in the effect of later writes. Foreign keys are off,
        // because SQLite doesn't define the order of their actions.
        let writes = format!("PRAGMA foreign_keys=OFF;\n{}", case.writes(30));
        let [want, got] = [&case.original, &restored].map(|file| {
            write(file, &writes);
            system_sqlite::run(file, &all)
        });
        assert_equal(&want, &got, 0, &format!("{} after more writes", restored.display()));
        fs::remove_dir_all(files).unwrap();
    }
}

/// The generator produces every feature in the lists below, as stock SQLite confirms.
#[test]
#[cfg_attr(not(has_programs), ignore = "needs sqlite3: `cargo xtask test` runs it")]
fn the_generator_leaves_nothing_out() {
    let mut features = vec![
        ("UTF-8", "SELECT encoding = 'UTF-8' FROM pragma_encoding".to_string()),
        ("UTF-16le", "SELECT encoding = 'UTF-16le' FROM pragma_encoding".into()),
        ("UTF-16be", "SELECT encoding = 'UTF-16be' FROM pragma_encoding".into()),
        ("user_version", "SELECT user_version FROM pragma_user_version".into()),
        ("STRICT", "SELECT max(strict) FROM pragma_table_list".into()),
        ("WITHOUT ROWID", "SELECT max(wr) FROM pragma_table_list WHERE type = 'table'".into()),
        ("statistics", "SELECT count(*) FROM sqlite_schema WHERE name = 'sqlite_stat1'".into()),
        ("rowids with gaps", "SELECT max(rowid) > count(*) FROM audit".into()),
        ("a trigger that has fired", "SELECT count(*) FROM audit JOIN sqlite_schema ON name = note".into()),
    ];
    let of_tables = |pragma: &str, condition: &str| {
        format!("SELECT count(*) FROM sqlite_schema t, pragma_{pragma}(t.name) p WHERE rootpage AND {condition}")
    };
    for condition in
        ["hidden = 2", "hidden = 3", "pk = 2", "p.name = 'rowid'", "p.name GLOB '*\"*'", "t.name GLOB '*''*'"]
    {
        features.push((condition, of_tables("table_xinfo", condition)));
    }
    for action in ["CASCADE", "SET NULL", "SET DEFAULT", "RESTRICT", "NO ACTION"] {
        for event in ["on_delete", "on_update"] {
            features.push((action, of_tables("foreign_key_list", &format!("{event} = '{action}'"))));
        }
    }
    features.push(("a cycle", of_tables("foreign_key_list", "\"table\" = t.name COLLATE NOCASE")));
    for text in [
        "INTEGER PRIMARY KEY,",
        "AUTOINCREMENT",
        "PRIMARY KEY DESC",
        "TEXT PRIMARY KEY",
        "INT UNIQUE",
        "COLLATE NOCASE",
        "COLLATE RTRIM",
        "DEFERRED",
        "CHECK",
        "UNIQUE INDEX",
        "INSTEAD OF",
        "-- the end",
        "fts3",
        "fts4(\"",
        "fts5(body)",
        "content=''",
        "content = ",
        "content=searched",
        "rtree(",
        "rtree_i32(",
    ] {
        features.push((text, format!("SELECT count(*) FROM sqlite_schema WHERE instr(sql, {})", literal(text))));
    }
    let directory = tempfile::tempdir().unwrap();
    let values = [
        "real:8000000000000000",
        "real:7FF0000000000000",
        "real:0000000000000001",
        "text:4DFC6C6C6572",
        "text:00D8|",
        "text:6C696E650D0A",
        "text:00|",
        "blob:|",
    ];
    let mut values = BTreeSet::from(values);
    for seed in 0..200 {
        let case = Case::new(seed, directory.path());
        let script: String = features.iter().map(|(_, query)| format!("SELECT coalesce(({query}), 0);\n")).collect();
        let answers = system_sqlite::run(&case.original, script);
        let mut answers = answers.lines();
        features.retain(|_| answers.next() == Some("0"));
        let content = system_sqlite::run(&case.original, describe_all(&case.schema));
        values.retain(|value| !content.contains(value));
        if features.is_empty() && values.is_empty() {
            return;
        }
    }
    panic!("no database has {features:?} {values:?}");
}

/// The database of one seed.
struct Case {
    generator: Generator,
    schema: Schema,
    original: PathBuf,
}

impl Case {
    fn new(seed: u64, directory: &Path) -> Case {
        let mut generator = Generator::new(seed, system_sqlite::version());
        let schema = generator.schema();
        let original = directory.join("original.sqlite");
        system_sqlite::create(&original, format!("{NO_SYNC}{}\n;\n", schema.statements.join("\n;\n")));
        let mut case = Case { generator, schema, original };
        // Without foreign keys, rows can lose their parents. A dump has to restore that, too.
        let is_enforced = seed % 4 != 3;
        let end = ["", "ANALYZE;", "VACUUM;"][seed as usize % 3];
        let writes = format!("PRAGMA foreign_keys={is_enforced};\n{}{end}", case.writes(200));
        write(&case.original, &writes);
        case
    }

    fn writes(&mut self, count: usize) -> String {
        (0..count).map(|_| self.generator.write(&self.schema) + ";\n").collect()
    }

    /// Loads a dump into a new database, both in the node and in `sqlite3`. In each, the script `got` must print what
    /// the script `want` prints for the original. Returns the path of the node's database.
    fn check(&self, node: &Node, name: &str, dump: &[u8], want: &str, got: &str) -> PathBuf {
        let path = |end: &str| self.original.with_file_name(format!("{name}{end}"));
        let by_node = path("-by-node.sqlite");
        let by_stock = path("-by-stock.sqlite");
        fs::write(path(".sql"), dump).unwrap();
        assert!(str::from_utf8(dump).unwrap().ends_with("\nCOMMIT;\n"), "{}", path(".sql").display());
        load_into_new(node, dump);
        fs::write(&by_node, file_of(node)).unwrap();
        system_sqlite::create(&by_stock, dump);
        let want = system_sqlite::run(&self.original, want);
        for (file, tolerance) in [(&by_node, 0), (&by_stock, u64::from(!system_sqlite::reads_numbers_exactly()))] {
            assert_equal(&want, &system_sqlite::run(file, got), tolerance, &file.display().to_string());
        }
        by_node
    }
}

fn write(file: &Path, writes: &str) {
    let (_, errors) = system_sqlite::try_run(file, format!("{NO_SYNC}{writes}"));
    // The errors aren't split by lines, because a name in a message can contain a line break.
    let unexpected =
        errors.split("error near line ").skip(1).find(|error| !CONSTRAINTS.iter().any(|text| error.contains(text)));
    assert_eq!(unexpected, None, "{}", file.display());
}

/// Returns a script that prints all that a dump of the whole database has to restore.
fn describe_all(schema: &Schema) -> String {
    let mut script = describe(&schema.tables.iter().collect::<Vec<_>>(), "1");
    script += "PRAGMA user_version; PRAGMA application_id;\n";
    // `ANALYZE sqlite_schema` creates `sqlite_stat1` if that table is missing.
    script + "BEGIN; ANALYZE sqlite_schema; SELECT * FROM sqlite_stat1 ORDER BY 1, 2; ROLLBACK;\n"
}

/// Returns a script that prints what a dump of the `named` tables has to restore. Unless it `skips_others`, it also
/// prints the schema of any other table.
fn describe_some(schema: &Schema, named: &[&Table], skips_others: bool) -> String {
    // The dump of a view doesn't include the view's tables, but the dump of a full-text index includes its content
    // table.
    let sources = named.iter().filter(|table| table.kind != Kind::View).flat_map(|table| &table.sources);
    let names: Vec<&String> = named.iter().map(|table| &table.name).chain(sources).collect();
    let is_readable =
        |table: &&Table| names.contains(&&table.name) && table.sources.iter().all(|name| names.contains(&name));
    let tables: Vec<_> = schema.tables.iter().filter(is_readable).collect();
    let is_named = |name: &&String| format!("instr(lower(tbl_name) || '_', lower({}) || '_') = 1", literal(name));
    let condition = if skips_others { names.iter().map(is_named).collect::<Vec<_>>().join(" OR ") } else { "1".into() };
    describe(&tables, &condition)
}

fn describe(tables: &[&Table], condition: &str) -> String {
    // An FTS4 index may lag behind its content, which newer versions report.
    // A statement that ends in a comment gets a line break before its semicolon.
    let mut script = format!(
        "SELECT * FROM pragma_integrity_check WHERE integrity_check <> 'ok' AND integrity_check NOT LIKE '%FTS4%';\n\
         PRAGMA encoding;\n\
         SELECT type, name, tbl_name, rtrim(sql, char(10)) FROM sqlite_schema \
         WHERE name NOT GLOB 'sqlite_s*' AND ({condition}) ORDER BY type, name;\n"
    );
    for table in tables {
        writeln!(script, "SELECT {};", literal(&table.name)).unwrap();
        for query in &table.queries {
            let columns: Vec<_> = query.columns.iter().map(|column| exactly(column)).collect();
            writeln!(script, "SELECT {} FROM {};", columns.join(", "), query.from).unwrap();
        }
        if matches!(table.kind, Kind::Ordinary { key: Key::Autoincrement, .. }) {
            writeln!(script, "SELECT seq FROM sqlite_sequence WHERE name = {};", literal(&table.name)).unwrap();
        }
    }
    script
}

/// Fails unless two outputs are equal. Real numbers may differ by `tolerance` in their last place.
#[track_caller]
fn assert_equal(want: &str, got: &str, tolerance: u64, what: &str) {
    let bits = |value: &str| u64::from_str_radix(value.strip_prefix("real:")?, 16).ok();
    let is_near = |(want, got): (&str, &str)| {
        want == got || bits(want).zip(bits(got)).is_some_and(|(want, got)| want.abs_diff(got) <= tolerance)
    };
    for (want, got) in want.lines().zip(got.lines()) {
        let is_equal =
            want.matches('|').count() == got.matches('|').count() && want.split('|').zip(got.split('|')).all(is_near);
        assert!(is_equal, "{what}:\nwant {want:.600}\n got {got:.600}");
    }
    assert_eq!(want.lines().count(), got.lines().count(), "{what}");
}
