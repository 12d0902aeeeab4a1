use bytes::Bytes;
use tempfile::TempDir;

use super::*;
use crate::testing;

/// The seed of a request to rqlite v10.11, whose values are in [`a_seed_gives_the_random_values_of_rqlite`].
const SEED: &str = "2abf63dee6f275c59534099750465a2c26bff4e4d675ab8989aa87fb4afc04c8";

/// A replay in a database with the empty table `t`.
struct Fixture {
    replay: Replay,
    _directory: TempDir,
}

impl Fixture {
    fn new(guess: &Guess) -> Self {
        testing::initialize();
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("db");
        testing::writer(&path).internal("CREATE TABLE t(v UNIQUE)").unwrap();
        let rules = Rules { foreign_keys: false, guess: guess.clone() };
        Self { replay: Replay::open_with_vfs(testing::VFS, &path, rules).unwrap(), _directory: directory }
    }

    fn run(&mut self, request: &Request) -> &mut Self {
        self.replay.run(request, 0, &[0; 32]).unwrap();
        self
    }

    fn value(&self, sql: &str) -> String {
        self.replay.connection.value(sql).unwrap()
    }

    fn rows(&self) -> String {
        self.value("SELECT ifnull(group_concat(quote(v), ' ' ORDER BY rowid), '') FROM t")
    }
}

fn old(texts: &[&str]) -> Request {
    let text = |sql: &&str| Text { sql: Bytes::from(sql.to_string()), ..Text::default() };
    Request { texts: texts.iter().map(text).collect(), ..Request::default() }
}

fn seeded(texts: &[&str]) -> Request {
    let seed: Vec<u8> = (0..32).map(|n| u8::from_str_radix(&SEED[2 * n..2 * n + 2], 16).unwrap()).collect();
    let mut request = Request { seed: Some(seed.into()), stamp: Stamp::Seed, ..old(texts) };
    for (text, n) in request.texts.iter_mut().zip(0..) {
        text.time_ms = Some(1_600_000_000_250 + n * 1000);
    }
    request
}

fn present() -> Fixture {
    Fixture::new(&Guess::new(Release::V10_11))
}

#[test]
fn a_seed_gives_the_random_values_of_rqlite() {
    let mut fixture = present();
    fixture.run(&seeded(&[
        "INSERT INTO t(rowid, v) VALUES(9223372036854775807, random())",
        "SELECT randomblob(2)",
        "INSERT INTO t VALUES(hex(randomblob('3')) || ' ' || random())",
    ]));
    assert_eq!(fixture.rows(), "'D7BA9E 4234329051501109508' -3383900802974180323");
    assert_eq!(fixture.value("SELECT min(rowid) || '' FROM t"), "831633671989203456");
}

#[test]
fn a_seed_of_another_length_fails_the_request() {
    let request = Request { seed: Some(Bytes::from_static(b"short")), ..seeded(&["INSERT INTO t VALUES(1)"]) };
    assert_eq!(present().run(&request).rows(), "");
}

#[test]
fn each_text_sees_its_own_time() {
    let insert = "INSERT INTO t VALUES(strftime('%f'))";
    assert_eq!(present().run(&seeded(&[insert, insert])).rows(), "'40.250' '41.250'");
}

#[test]
fn only_a_request_with_its_times_and_its_seed_is_exact() {
    let insert = ["INSERT INTO t VALUES(1)"];
    assert!(seeded(&insert).is_exact());
    assert!(old(&["PRAGMA analysis_limit=1000", r#"ANALYZE "main"."t""#, "VACUUM"]).is_exact());
    assert!(!old(&["VACUUM; INSERT INTO t VALUES(1)"]).is_exact());
    assert!(!Request { seed: None, ..seeded(&insert) }.is_exact());
}

#[test]
fn commits_are_counted_as_in_the_wal() {
    let mut fixture = present();
    for (sql, commits) in [
        ("ANALYZE t", 1),
        ("ANALYZE t", 0),
        ("INSERT INTO t VALUES(1) RETURNING v", 1),
        ("INSERT INTO t VALUES(1)", 0),
        ("INSERT OR FAIL INTO t VALUES(2), (1)", 1),
        ("DELETE FROM t WHERE 0", 0),
        ("BEGIN; INSERT INTO t VALUES(3); INSERT INTO t VALUES(4); COMMIT", 1),
        ("CREATE TABLE large AS SELECT zeroblob(5000000); INSERT INTO t VALUES(5); SELECT 1", 2),
    ] {
        let before = fixture.replay.commits();
        assert_eq!(fixture.run(&seeded(&[sql])).replay.commits() - before, commits, "{sql}");
    }
    assert_eq!(fixture.value("SELECT group_concat(name) FROM sqlite_schema WHERE name LIKE '%stat%'"), "sqlite_stat1");
}

#[test]
fn the_tables_can_be_read_in_the_middle_of_a_text() {
    let mut fixture = present();
    fixture.replay.watch(1);
    fixture.run(&seeded(&["INSERT INTO t VALUES(1); INSERT INTO t VALUES(2)"]));
    let first = present().run(&seeded(&["INSERT INTO t VALUES(1)"])).replay.contents().unwrap();
    assert_eq!(fixture.replay.take_watched(), Some(first));
}

#[test]
fn a_rule_is_open_unless_the_entry_or_the_directory_shows_it() {
    let unprepared = ["INSERT INTO t VALUES(1)", "INSERT INTO nowhere VALUES(1)"];
    let reading = ["SELECT 1; INSERT INTO t VALUES(1); INSERT INTO t VALUES(2)"];
    // Each rule with its texts, and the rows under v10.2 and under v10.11.
    let cases: [(Rule, &[&str], &str, &str); 5] = [
        (Rule::RollsBackUnprepared, &unprepared, "1", ""),
        (Rule::NeedsArguments, &["INSERT INTO t VALUES(?)"], "NULL", ""),
        (Rule::ListsPragmas, &["INSERT INTO t VALUES(1); PRAGMA cache_size=-20000"], "1", ""),
        (Rule::RefusesAttach, &["INSERT INTO t VALUES(1); ATTACH ':memory:' AS other"], "1", ""),
        (Rule::RunsWholeQuery, &reading, "2", "1 2"),
    ];
    for (rule, texts, before, now) in cases {
        let rows = |guess: &Guess, request: Request| {
            Fixture::new(guess).run(&Request { may_read: true, is_transaction: true, ..request }).rows()
        };
        let guess = Guess::new(Release::V10_2);
        assert_eq!(rows(&guess, old(texts)), before, "{rule:?}");
        assert!(guess.open_rules().is_empty(), "{rule:?}");

        let guess = Guess::new(Release::V10_11);
        assert_eq!(rows(&guess, seeded(texts)), now, "{rule:?}");
        assert_eq!(guess.open_rules().contains(&rule), rule == Rule::ListsPragmas, "{rule:?}");

        assert_eq!(rows(&guess, old(texts)), now, "{rule:?}");
        let others: Vec<_> = guess.alternatives().iter().map(|other| rows(other, old(texts))).collect();
        assert_eq!(others, [before], "{rule:?}");
    }
}

#[test]
fn pragmas_fail_as_in_rqlite() {
    for (pragma, is_allowed) in [
        ("user_version=7", true),
        ("table_info(t)", true),
        ("CACHE_SIZE", true),
        ("cache_size=7", false),
        ("shrink_memory", false),
        ("no_such_pragma", false),
    ] {
        let request = seeded(&[&format!("PRAGMA {pragma}; INSERT INTO t VALUES(1)")]);
        assert_eq!(present().run(&request).rows() == "1", is_allowed, "{pragma}");
    }
}
