//! Tests the undo of rows that both the write and later writes have changed.

use super::*;

const PARTLY: &str = "some of its values were changed since; only the others go back";
const RETURNED: &str = "it was changed since, back to its old values, which may be by chance";

#[test]
fn values_go_back_whatever_has_happened_to_the_others() {
    let rows = "SELECT group_concat(concat_ws(' ', id, name, price, stock), ', ' ORDER BY id) FROM t";
    let free = "UPDATE t SET price=0";
    let both = "UPDATE t SET price=0, name='x'";
    let sold = "UPDATE t SET stock=4 WHERE id=1";
    for (key, options) in
        [("INTEGER PRIMARY KEY", ""), ("INT PRIMARY KEY", ""), ("PRIMARY KEY", "WITHOUT ROWID"), ("", "")]
    {
        check(
            &format!(
                "CREATE TABLE t(id {key}, name, price, stock, CHECK (price < 20 OR stock > 0)) {options};
                 INSERT INTO t VALUES(1, 'a', 10, 5), (2, 'b', 20, 5)"
            ),
            &[
                [free, sold, "t 0 0 2 0;", rows, "1 a 10 4, 2 b 20 5"],
                [
                    free,
                    "UPDATE t SET price=10, stock=4 WHERE id=1",
                    &format!("t 0 0 1 1, {RETURNED};"),
                    rows,
                    "1 a 10 4, 2 b 20 5",
                ],
                [
                    free,
                    "UPDATE t SET price=0.0 WHERE id=1",
                    "t 0 0 1 1, it was changed since;",
                    rows,
                    "1 a 0.0 5, 2 b 20 5",
                ],
                [both, "UPDATE t SET price=7 WHERE id=1", &format!("t 0 0 2 1, {PARTLY};"), rows, "1 a 7 5, 2 b 20 5"],
                [
                    free,
                    "UPDATE t SET stock=0",
                    "t 0 0 1 1, its old values would violate a constraint now, such as UNIQUE;",
                    rows,
                    "1 a 10 0, 2 b 0 0",
                ],
            ],
        );
    }
}

#[test]
fn a_row_that_was_only_moved_keeps_what_is_written_while_the_undo_is_planned() {
    let setup = "CREATE TABLE t(name UNIQUE); INSERT INTO t VALUES('a'), ('b'), ('c')";
    let write = "DELETE FROM t WHERE name='a'; REPLACE INTO t VALUES('b')";
    for (meanwhile, names) in
        [("DELETE FROM t WHERE name='b'", "a,c"), ("UPDATE t SET name='d' WHERE name='b'", "a,c,d")]
    {
        let mut fixture = Fixture::new(setup, write, Some(""));
        if fixture.restore_during(meanwhile).is_none() {
            fixture.restore(&[]).unwrap();
        }
        assert_eq!(fixture.value("SELECT group_concat(name ORDER BY name) FROM t"), names);
    }
}

#[test]
fn a_conflict_names_its_columns() {
    let setup = "CREATE TABLE t(id INTEGER PRIMARY KEY, a, b, c); INSERT INTO t VALUES(1, 1, 1, 1)";
    let report = Fixture::new(setup, "UPDATE t SET a=2, b=2", Some("UPDATE t SET b=3, c=3")).plan(&[]).unwrap().report;
    let table = &report.tables[0];
    let row = |values: [i64; 4]| values.map(Value::Integer).to_vec();
    assert_eq!((&table.samples[0].row, &table.samples[0].now), (&row([1, 1, 3, 3]), &Some(row([1, 2, 3, 3]))));
    assert_eq!((&table.kept[0].sample.row, &table.kept[0].columns), (&row([1, 2, 1, 3]), &vec!["b".to_string()]));
}

#[test]
fn a_new_row_with_an_old_number_gets_no_old_values() {
    let setup = "CREATE TABLE t(id INTEGER PRIMARY KEY, name, plan DEFAULT 'free'); CREATE TABLE other(a);
        INSERT INTO t VALUES(1, 'Ada', 'pro'), (2, 'Bo', 'pro'), (3, 'Cleo', 'pro')";
    let write = "UPDATE t SET plan='free'";
    let rows = "SELECT group_concat(name || ' ' || plan, ', ') FROM t";
    let another = "t 0 0 2 1, rows were deleted since, and it may be a new one that has got the same number;";
    let replaced = "DELETE FROM t WHERE id=3; INSERT INTO t(name) VALUES('Dan'); UPDATE t SET name='Ava' WHERE id=1";
    check(
        setup,
        &[
            [write, replaced, another, rows, "Ava pro, Bo pro, Dan free"],
            [
                write,
                "DELETE FROM other; UPDATE t SET name='Dan' WHERE id=3",
                "t 0 0 3 0;",
                rows,
                "Ada pro, Bo pro, Dan pro",
            ],
        ],
    );
}

#[test]
fn merged_rows_keep_their_references() {
    let setup = "CREATE TABLE p(id INTEGER PRIMARY KEY, children); CREATE TABLE c(id INTEGER PRIMARY KEY, p REFERENCES p, note);
        INSERT INTO p VALUES(1, 1), (2, 0); INSERT INTO c VALUES(1, 1, 'a')";
    let rows = "SELECT group_concat(concat_ws(' ', id, p, note), ', ') FROM c";
    check(
        setup,
        &[
            ["UPDATE c SET note='x'", "UPDATE c SET p=2; DELETE FROM p WHERE id=1", "c 0 0 1 0;", rows, "1 2 a"],
            [
                "INSERT INTO p VALUES(3, 0); UPDATE c SET note='x'",
                "UPDATE c SET p=3",
                "p 0 0 0 1, another row refers to it;c 0 0 1 0;",
                rows,
                "1 3 a",
            ],
            [
                "DELETE FROM c; UPDATE p SET children=0",
                "UPDATE p SET children=5 WHERE id=1",
                "p 0 0 0 1, it was changed since;c 1 0 0 0;",
                rows,
                "1 1 a",
            ],
        ],
    );
    check(
        "CREATE TABLE p(a, b, PRIMARY KEY(a, b)); CREATE TABLE c(id INTEGER PRIMARY KEY, a, b, FOREIGN KEY(a, b) REFERENCES p);
         INSERT INTO p VALUES(1, 1), (2, 1), (2, 2); INSERT INTO c VALUES(1, 1, 1)",
        &[["UPDATE c SET a=2", "UPDATE c SET b=2", "c 0 0 0 1, it was changed since;", "SELECT a || b FROM c", "22"]],
    );
}

#[test]
fn merged_rows_stay_in_step_with_their_full_text_index() {
    let setup = "CREATE TABLE t(id INTEGER PRIMARY KEY, title, body, views);
        CREATE VIRTUAL TABLE f USING fts5(title, body, content=t, content_rowid=id);
        INSERT INTO t VALUES(1, 'one', 'old words', 0), (2, 'two', 'old words', 0); INSERT INTO f(f) VALUES('rebuild');
        CREATE TRIGGER change AFTER UPDATE ON t BEGIN INSERT INTO f(f, rowid, title, body) VALUES('delete', old.id, old.title, old.body);
            INSERT INTO f(rowid, title, body) VALUES(new.id, new.title, new.body); END";
    let draft = "UPDATE t SET body='draft'";
    let titled = "UPDATE t SET title='new' WHERE id=1";
    let found = "SELECT group_concat(rowid) FROM f('old')";
    check(
        setup,
        &[
            [draft, "UPDATE t SET views=1 WHERE id=1", "t 0 0 2 0;", found, "1,2"],
            [draft, titled, "t 0 0 1 1, its text in a full-text index was changed since;", found, "2"],
            ["UPDATE t SET views=9", titled, "t 0 0 2 0;", "SELECT views FROM f('new') JOIN t ON id=f.rowid", "0"],
        ],
    );
}

#[test]
fn later_writes_are_carried_into_the_old_definition() {
    let rows = "SELECT group_concat(concat_ws(' ', id, email, seen), ', ' ORDER BY id) FROM t";
    let dropped = "ALTER TABLE t DROP COLUMN email";
    let added = "ALTER TABLE t ADD COLUMN extra DEFAULT 7; UPDATE t SET email='x'";
    let later = "UPDATE t SET seen=1 WHERE id=1; INSERT INTO t(id, seen) VALUES(3, 1)";
    let used = "the schema stays: later writes to t have used its new columns: extra;t 0 0 2 0;";
    for (key, options) in
        [("INTEGER PRIMARY KEY AUTOINCREMENT", ""), ("INT PRIMARY KEY", ""), ("PRIMARY KEY", "WITHOUT ROWID"), ("", "")]
    {
        check(
            &format!(
                "CREATE TABLE t(id {key}, seen, email DEFAULT '-') {options}; INSERT INTO t VALUES(1, 0, 'a'), (2, 0, 'b')"
            ),
            &[
                [dropped, later, "t 0 0 2 0;", rows, "1 a 1, 2 b 0, 3 - 1"],
                [dropped, "DELETE FROM t WHERE id=1", "t 0 0 1 1, it was deleted since;", rows, "2 b 0"],
                [added, later, "t 0 0 2 0;", rows, "1 a 1, 2 b 0, 3 - 1"],
                [added, "UPDATE t SET extra=8 WHERE id=1", used, rows, "1 a 0, 2 b 0"],
            ],
        );
    }
    let setup =
        "CREATE TABLE t(id INTEGER PRIMARY KEY, seen, email NOT NULL); INSERT INTO t VALUES(1, 0, 'a'), (2, 0, 'b')";
    let unfit = "later rows of t don't fit its old definition";
    let again = "ALTER TABLE t ADD COLUMN email; INSERT INTO t VALUES(3, 0, 'c')";
    let stays = "the schema stays: the table t has been changed since;t 0 0 2 0;";
    check(
        setup,
        &[[dropped, later, unfit, "SELECT count(*) FROM t", "3"], [dropped, again, stays, rows, "1 a 0, 2 b 0, 3 c 0"]],
    );
}

#[test]
fn rows_go_back_although_the_schema_does_not() {
    let setup = "CREATE TABLE p(id INTEGER PRIMARY KEY, name, note NOT NULL); CREATE TABLE archive(id, p);
        CREATE TABLE c(id INTEGER PRIMARY KEY, p REFERENCES p ON DELETE CASCADE);
        INSERT INTO p VALUES(1, 'a', 'x'); INSERT INTO c VALUES(1, 1), (2, 1)";
    let rebuild = "CREATE TABLE n(id INTEGER PRIMARY KEY, name); INSERT INTO n SELECT id, name FROM p; DROP TABLE p; ALTER TABLE n RENAME TO p";
    let children = "SELECT count(*) FROM c";
    let unfit = "the schema stays: later rows of p don't fit its old definition;";
    let again =
        "CREATE TABLE c(id INTEGER PRIMARY KEY, p REFERENCES p ON DELETE CASCADE); INSERT INTO c(p) VALUES(NULL)";
    let copy = "it may be the only copy of a row that can't go back";
    check(
        setup,
        &[
            [rebuild, "UPDATE p SET name='b'", "p 0 0 1 0;c 2 0 0 0;", "SELECT name || note FROM p", "bx"],
            [rebuild, "INSERT INTO p VALUES(2, 'b')", &format!("{unfit}c 2 0 0 0;"), children, "2"],
            [
                &format!("INSERT INTO archive SELECT id, note FROM p; {rebuild}"),
                "INSERT INTO p VALUES(2, 'b')",
                &format!("{unfit}archive 0 0 0 1, {copy};c 2 0 0 0;"),
                "SELECT p FROM archive",
                "x",
            ],
            ["DROP TABLE c", again, "c 1 0 0 1, another row has its key now;", children, "2"],
            [
                "DROP TABLE c",
                "CREATE TABLE c(id INTEGER PRIMARY KEY, p, more)",
                "the schema stays: the table c has been changed since;c 2 0 0 0;",
                children,
                "2",
            ],
            [
                "DROP TABLE c; CREATE TABLE new(a)",
                "INSERT INTO new VALUES(1)",
                "the schema stays: the table new has been written to since;c 2 0 0 0;",
                children,
                "2",
            ],
        ],
    );
}

#[test]
fn a_virtual_table_does_not_go_back_without_the_table_that_feeds_it() {
    let by_command = "INSERT INTO f(f, rowid, a) VALUES('delete', 1, 'some words')";
    for (options, removal) in
        [("content=t, content_rowid=id", by_command), ("content=''", by_command), ("tokenize=ascii", "DELETE FROM f")]
    {
        let setup = format!(
            "CREATE TABLE t(id INTEGER PRIMARY KEY, a, note NOT NULL); CREATE VIRTUAL TABLE f USING fts5(a, {options});
             CREATE TRIGGER come AFTER INSERT ON t BEGIN INSERT INTO f(rowid, a) VALUES(new.id, new.a); END;
             CREATE TABLE other(a); INSERT INTO other VALUES(1); INSERT INTO t VALUES(1, 'some words', 'x')"
        );
        // The later write keeps the schema as it is, so `t` doesn't get its column back, and its rows stay too.
        let migration = "ALTER TABLE t DROP COLUMN note; CREATE TABLE new(a)";
        let later = "INSERT INTO new VALUES(1)";
        let obstacle = "the table new has been written to since";
        let found = "SELECT group_concat(rowid) FROM f('words')";
        check(
            &setup,
            &[
                [&format!("INSERT INTO t VALUES(2, 'new words', 'y'); {migration}"), later, obstacle, found, "1,2"],
                [&format!("DELETE FROM t; {removal}; {migration}"), later, obstacle, found, ""],
                [
                    &format!("DELETE FROM other; {migration}"),
                    later,
                    &format!("the schema stays: {obstacle};other 1 0 0 0;"),
                    found,
                    "1",
                ],
            ],
        );
    }
}

#[test]
fn a_settlement_has_only_what_has_changed() {
    let setup = "CREATE TABLE t(id INTEGER PRIMARY KEY, body, views);
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500) INSERT INTO t SELECT i, randomblob(2000), 0 FROM n";
    let mut fixture = Fixture::new(setup, "UPDATE t SET body='draft'", Some(""));
    let mut states = fixture.open();
    let Proved { plan: Some(plan), findings: Some(findings), .. } = prove(&states, &[]).unwrap() else {
        panic!("no plan")
    };
    fixture.write_later("UPDATE t SET views=1; UPDATE t SET body='new' WHERE id % 50 = 0");
    let settled = settle(&mut states, findings, &plan, fixture.present().0, fixture.deletions).unwrap();
    let Settled::Revised(report, Some(settlement)) = settled else { panic!("it isn't settled") };
    let settlement = fs::read(settlement).unwrap();
    assert!(settlement.len() < 20_000 && fixture.apply_settled(PlanSource::File(&plan), &settlement));
    assert_eq!(report.tables[0].counts, Counts { added: 0, removed: 0, changed: 490, kept: 10 });
    assert_eq!(fixture.value("SELECT sum(length(body) = 2000) || ' ' || sum(views) FROM t"), "490 500");
}

#[test]
fn a_unique_text_tells_whether_a_row_is_still_the_same() {
    let setup = "CREATE TABLE u(id INTEGER PRIMARY KEY, email UNIQUE, a DEFAULT 0, b DEFAULT 0);
        CREATE TABLE card(id INTEGER PRIMARY KEY AUTOINCREMENT, u REFERENCES u);
        INSERT INTO u(email) VALUES('ann'), ('bob'); INSERT INTO card(u) VALUES(2)";
    let owner = "SELECT email FROM card JOIN u ON u=u.id";
    let sum = "SELECT sum(a) FROM u";
    let replaced = "card 0 0 0 1, the row that it refers to may be another one now, which has got the same number;";
    let logs_in = "DELETE FROM u WHERE id=1; UPDATE u SET b=1";
    check(
        setup,
        &[
            ["DELETE FROM card", "DELETE FROM u WHERE id=2; INSERT INTO u(email) VALUES('eve')", replaced, owner, ""],
            ["DELETE FROM card", &format!("{logs_in}, a=1"), "card 1 0 0 0;", owner, "bob"],
            ["UPDATE u SET a=7 WHERE id=2", logs_in, "u 0 0 1 0;", sum, "0"],
        ],
    );
}

#[test]
fn a_column_that_was_dropped_later_holds_no_row_back() {
    let setup = "CREATE TABLE t(id INTEGER PRIMARY KEY, phone, name); INSERT INTO t VALUES(1, 1, 'a'), (2, 2, 'b')";
    let later = "ALTER TABLE t DROP COLUMN phone";
    let names = "SELECT group_concat(name) FROM t";
    check(
        setup,
        &[
            ["UPDATE t SET name='x', phone=0", later, "t 0 0 2 0;", names, "a,b"],
            ["DELETE FROM t", later, "t 2 0 0 0;", names, "a,b"],
        ],
    );
}

#[test]
fn a_trigger_does_not_come_back_to_an_index_that_has_missed_writes() {
    let setup =
        "CREATE TABLE t(id INTEGER PRIMARY KEY, a); CREATE VIRTUAL TABLE f USING fts5(a, content=t, content_rowid=id);
        CREATE TRIGGER feed AFTER INSERT ON t BEGIN INSERT INTO f(rowid, a) VALUES(new.id, new.a); END";
    let refusal = |later| Fixture::new(setup, "DROP TRIGGER feed", Some(later)).plan(&[]).err();
    assert_eq!(refusal(""), None);
    assert!(refusal("INSERT INTO t(a) VALUES('kiwi')").unwrap().contains("without the triggers that keep f in step"));
}
